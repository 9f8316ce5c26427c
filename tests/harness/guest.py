"""An emulated Linux machine with systemd, for tests that set the clock, kernel parameters or hard limits.

A namespace isolates none of those. The guest has no network device and keeps its files in memory. It mounts the host's
/usr, Python and this work tree read-only, and has the `trioetcd` command, user and unit that the tutorial installs.
"""

import json
import platform
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.harness.installs import guest_kernel
from tests.harness.servers import REPOSITORY
from tests.harness.tiers import Unavailable, require

_SHARES = {
    "/usr": "/usr",
    "/opt/python": sys.base_prefix,
    "/opt/packages": sysconfig.get_path("purelib"),
    "/opt/source/trioetcd": str(REPOSITORY / "trioetcd"),
    "/opt/source/tests": str(REPOSITORY / "tests"),
}
_MODULE_FOLDERS = ("drivers/virtio", "fs/9p", "fs/fscache", "fs/netfs", "net/9p")

_INIT = f"""#!/busybox sh
set -e
/busybox mkdir /bin /new /proc
/busybox --install -s /bin
export PATH=/bin
mount -t proc proc /proc
depmod
modprobe -a virtio_pci 9pnet_virtio 9p
mount -t tmpfs -o mode=755 none /new
cd /new
for share in {" ".join(_SHARES)}; do
    mkdir -p .$share
    mount -t 9p -o ro,trans=virtio,cache=loose,msize=512000 $share .$share
done
mount -t tmpfs -o mode=755 none usr/local/bin
cp /commands/* usr/local/bin
cp -r /etc .
ln -s usr/bin usr/sbin usr/lib usr/lib64 .
mkdir -p dev proc run sys tmp var/lib var/tmp
chmod 1777 tmp var/tmp
export SYSTEMD_UNIT_PATH=/etc/systemd/system  # none of the host's units
exec switch_root /new /usr/lib/systemd/systemd --unit=agent.service
"""

_AGENT = """#!/usr/local/bin/python
import json, subprocess, sys, tempfile, tty

tty.setraw(0)
print("null", flush=True)
for line in sys.stdin:
    with tempfile.TemporaryFile("w+") as output:  # a background job would keep a pipe open
        status = subprocess.call(json.loads(line), stdin=subprocess.DEVNULL, stdout=output, stderr=output, cwd="/tmp")
        output.seek(0)
        print(json.dumps([status, output.read()]), flush=True)
"""

_FILES = {
    "init": _INIT,
    "commands/agent": _AGENT,
    "commands/python": (
        "#!/bin/sh\nexport PYTHONPATH=/opt/source:/opt/packages LD_LIBRARY_PATH=/opt/python/lib\n"
        f'exec /opt/python/bin/python{sysconfig.get_python_version()} "$@"\n'
    ),
    "commands/trioetcd": '#!/bin/sh\nexec /usr/local/bin/python -m trioetcd "$@"\n',
    "etc/passwd": "root:x:0:0::/tmp:/bin/sh\ntrioetcd:x:999:999::/var/lib/trioetcd:/usr/sbin/nologin\n",
    "etc/group": "root:x:0:\ntrioetcd:x:999:\n",
    "etc/hosts": "127.0.0.1 localhost\n",
    "etc/machine-id": f"{1:032}\n",
    "etc/systemd/system/sysinit.target": "[Unit]\n",
    "etc/systemd/system/agent.service": (
        "[Unit]\nFailureAction=poweroff-immediate\n"
        "[Service]\nExecStart=/usr/local/bin/agent\nStandardInput=tty\nTTYPath=/dev/ttyS1\n"
        "StandardError=file:/dev/console\n"
    ),
    "etc/systemd/system/trioetcd.service": (REPOSITORY / "contrib/systemd/trioetcd.service").read_text(),
}


class Guest:
    def __init__(self, qemu: subprocess.Popen[str], console: Path) -> None:
        self._qemu = qemu
        self._console = console
        self._receive()

    def run(self, script: str, *, fails: bool = False) -> str:
        """Run a shell script as root, check whether it failed, and return its output."""
        print(json.dumps(["timeout", "--foreground", "600", "bash", "-ec", script]), file=self._qemu.stdin, flush=True)
        status, output = self._receive()
        assert status != 124, f"timed out: {script}\n{output}"
        assert bool(status) == fails, f"status {status}: {script}\n{output}"
        return output

    def _receive(self):
        line = self._qemu.stdout.readline()
        assert line, f"the guest has stopped:\n{self._console.read_text(errors='replace')}"
        return json.loads(line)


@contextmanager
def booted(folder: Path) -> Iterator[Guest]:
    """Boot a guest, and discard it after the block. Raises `Unavailable`."""
    command = [require("qemu-system-x86_64"), "-nodefaults", "-display", "none", "-no-reboot", "-m", "1536"]
    require("systemd-analyze")
    if platform.machine() != "x86_64" or platform.freedesktop_os_release()["ID"] != "debian":
        raise Unavailable("the guest runs the host's programs, so it needs Debian on x86-64")
    kernel, console = guest_kernel(), folder / "console"
    # The guest cannot cache bytecode, and compiles it very slowly.
    subprocess.run([sys.executable, "-m", "compileall", "-q", REPOSITORY / "trioetcd"], check=True)
    command += ["-cpu", "Nehalem", "-kernel", next(kernel.glob("boot/vmlinuz-*")), "-initrd", _initrd(kernel, folder)]
    # On a busy host, the kernel's check of the timer interrupt can time out.
    command += ["-append", "console=ttyS0 quiet panic=-1 mitigations=off no_timer_check"]
    command += ["-serial", f"file:{console}", "-serial", "stdio"]
    for number, (tag, path) in enumerate(_SHARES.items()):
        command += ["-fsdev", f"local,id=fs{number},path={path},security_model=none,readonly=on,multidevs=remap"]
        command += ["-device", f"virtio-9p-pci,fsdev=fs{number},mount_tag={tag}"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as qemu:
        try:
            yield Guest(qemu, console)
        finally:
            qemu.kill()


def _initrd(kernel: Path, folder: Path) -> Path:
    root = folder / "root"
    for name, text in _FILES.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
        (root / name).chmod(0o755 if text.startswith("#!") else 0o644)
    shutil.copy(next(kernel.glob("**/bin/busybox")), root)
    modules = next(kernel.glob("**/lib/modules/*"))
    for name in _MODULE_FOLDERS:
        for found in modules.glob(f"kernel/{name}"):
            shutil.copytree(found, root / "lib/modules" / modules.name / name)
    subprocess.run("find . | ./busybox cpio -o -H newc -R 0:0 > ../initrd", shell=True, cwd=root, check=True)
    return folder / "initrd"
