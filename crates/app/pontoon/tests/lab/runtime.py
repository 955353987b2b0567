"""A scenario that boots only a kernel, which takes seconds even when it is emulated."""

import json
import lzma
import os
import shutil
from pathlib import Path

from machines import KERNEL_OPTIONS, MEMORY_MIB, accelerator, qemu, run
from servers import REPOSITORY, Lab, check, say

#: A container cannot leave the initial file system with `pivot_root`, so the tests get another.
INIT = """#!/bin/busybox sh
set -e
/bin/busybox --install -s /bin
insmod /overlay.ko
mount -t tmpfs -o mode=755 tmpfs /root
cp -a /bin /lifecycle /root
cd /root
mkdir dev etc proc run sys tmp
mount -t devtmpfs devtmpfs dev
mkdir dev/pts dev/shm
mount -t devpts devpts dev/pts
mount -t proc proc proc
mount -t sysfs sysfs sys
mount -t cgroup2 -o nsdelegate cgroup2 sys/fs/cgroup
ip link set lo up
exec switch_root . /bin/sh -c 'CI=true /lifecycle; echo "exit status $?"; poweroff -f'
"""


def build_tests() -> Path:
    """Builds with the features of the whole workspace, as `cargo xtask test` does."""
    cargo = ["cargo", "test", "--workspace", "--locked", "--no-run"]
    cargo += ["--test", "lifecycle", "--message-format=json"]
    built = map(json.loads, run("env", "-C", REPOSITORY, *cargo, timeout=3600).splitlines())
    tests = (item for item in built if item.get("target", {}).get("name") == "lifecycle")
    return Path(next(test["executable"] for test in tests if test.get("executable")))


def make_initramfs(lab: Lab, tests: Path) -> Path:
    root = Path("initramfs").absolute()
    shutil.rmtree(root, ignore_errors=True)
    for directory in ("bin", "root"):
        (root / directory).mkdir(parents=True)

    busybox = shutil.copy(lab.tool("bin/busybox"), root / "bin")
    module = (lab.directory / "qemu/overlay.ko.xz").read_bytes()
    (root / "overlay.ko").write_bytes(lzma.decompress(module))
    run("strip", "-o", root / "lifecycle", tests)
    (root / "init").write_text(INIT)
    (root / "init").chmod(0o755)

    archive = root.with_suffix(".cpio")
    files = "".join(f"{path.relative_to(root)}\n" for path in sorted(root.rglob("*")))
    run("env", "-C", root, busybox, "cpio", "-o", "-H", "newc", "-F", archive, stdin=files)
    shutil.rmtree(root)
    return archive


def runtime(lab: Lab) -> None:
    """The container runtime's own tests, with cgroup v2 alone: limits, devices, pauses, shims."""
    lab.require_kernel()
    tests = os.environ.get("PONTOON_LIFECYCLE_TESTS") or build_tests()
    console = run(
        *qemu(lab.directory),
        *accelerator(lab.directory),
        *("-m", str(MEMORY_MIB), "-no-reboot", "-serial", "stdio"),
        *("-kernel", lab.directory / "qemu/vmlinuz", "-initrd", make_initramfs(lab, Path(tests))),
        *("-append", f"{KERNEL_OPTIONS} panic=-1"),
    )
    passed = console.count(" ... ok")
    check(passed and "exit status 0" in console and "skipped: " not in console, console)
    say(f"{passed} tests have passed")
