name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "0 3 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  ci:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    runs-on: ubuntu-latest
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the compatibility tests extract earlier releases from the history
      - uses: actions/setup-python@v7
        with:
          python-version: |
            3.15
            3.14
      # Some tests create network namespaces and change the user.
      - run: sudo --preserve-env env "PATH=$PATH" bash .ci/run
        env:
          CI_BASE: ${{ github.event.pull_request.base.sha }}

  all-tests:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4]
    container:
      image: golang:1.27-bookworm # some tests need Debian's packages, and root
      options: --privileged --init # for namespaces and mounts, and to reap orphans
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/cache@v5
        with:
          path: ~/.cache/trioetcd-tests
          key: programs-${{ matrix.shard }}-${{ hashFiles('tests/third_party/**/*.go', 'tests/third_party/**/go.sum', 'tests/harness/installs.py') }}
          restore-keys: programs-${{ matrix.shard }}-
      - uses: mamba-org/setup-micromamba@v3 # for Python, kube-apiserver, SeaweedFS and age
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: micromamba create --yes --prefix /opt/python -c conda-forge "python=$(cat .python-version)"
      - run: apt-get update && xargs --arg-file tests/debian-packages.txt apt-get install --yes --no-install-recommends
      - run: PATH="$PATH:/opt/python/bin" make docs test-all PYTEST_ARGS=--shard=${{ matrix.shard }}/4
