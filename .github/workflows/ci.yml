name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-latest
    container:
      image: golang:1.27-bookworm # Debian as root, where .ci/run can install programs and change the user
      options: --privileged # some tests create network namespaces and mount small disks
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the compatibility tests extract earlier releases from the history
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v3 # for Python, kube-apiserver, SeaweedFS and age
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: micromamba create --yes --prefix /opt/python -c conda-forge "python=$(cat .python-version)"
      - run: PATH="$PATH:/opt/python/bin" bash .ci/run

  test:
    runs-on: ubuntu-latest
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14", "3.15"]
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.python }}
      - if: matrix.python == '3.15' # no LevelDB binding has a wheel for it, so make builds one
        run: sudo apt-get update && sudo apt-get install --yes g++ libleveldb-dev
      - run: make test PYTHON=python${{ matrix.python }}
        env:
          CI: "" # as on a user's machine, a test that needs root is skipped
