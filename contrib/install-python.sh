#!/bin/sh
# Installs conda-forge's newest Python 3.14 in /opt/python3.14, or updates it, for every user of a Debian host.
# Run it as root. It links /usr/local/bin/python3.14, and leaves the distribution's own python3 as it is.
set -eu
umask 022 # a service's user must be able to read the files

apt-get update -qq
apt-get install -y -qq python3-venv </dev/null

work=$(mktemp -d -p /opt) # /tmp may forbid executable files
trap 'rm -rf "$work"' EXIT

# Debian packages no conda client. rattler is the conda project's library for installing its packages.
python3 -m venv "$work/installer"
"$work/installer/bin/pip" install --quiet py-rattler==0.28.0
RATTLER_CACHE_DIR=$work/cache "$work/installer/bin/python" <<'END'
import asyncio
import os

from rattler import VirtualPackage, install, solve

wanted = ["python>=3.14.5,<3.15", "python-gil", "pip"]  # python-gil excludes the free-threaded build
packages = asyncio.run(solve(["conda-forge"], wanted, virtual_packages=VirtualPackage.detect()))
asyncio.run(install(packages, "/opt/python3.14", show_progress=False))
os._exit(0)  # rattler's threads can crash an interpreter that is shutting down (pyo3-async-runtimes issue 40)
END

ln -sf /opt/python3.14/bin/python3.14 /usr/local/bin/python3.14
/usr/local/bin/python3.14 --version
