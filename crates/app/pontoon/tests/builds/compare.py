#!/usr/bin/env python3
"""Compares the images that `docker build` makes at $DOCKER_HOST with those of a real BuildKit.

`record` needs dockerd with containerd's image store, and buildx. Run it after a change of the
cases. `check` works with buildx and with DOCKER_BUILDKIT=0. Both need `docker` and a static
`busybox` in PATH, and no network.
"""

import argparse
import hashlib
import io
import json
import os
import posixpath
import shutil
import subprocess
import sys
import tarfile
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import IO, Any

from cases import ARCHIVES, BASE, CONTEXT, MTIME, Case, Entry, directory, generate, pack, symlink
from cases import text as text_file

#: What an image has: a description for each path, and for each `config.FIELD`.
Facts = dict[str, str]

RECORDING = Path(__file__).with_name("recorded.json")
SEED = 1
CASES = 25
PARALLEL_BUILDS = 3
COMMAND_TIMEOUT_SECONDS = 300
APPLETS = "awk cat chmod chown cp env false find grep id ln ls mkdir mkfifo mv rm sh sort stat"
APPLETS += " touch true"


class DockerError(Exception):
    """A command of the client failed."""


def docker(*arguments: str, stdin: bytes = b"") -> bytes:
    command = ["docker", *arguments]
    done = subprocess.run(
        command, input=stdin, capture_output=True, timeout=COMMAND_TIMEOUT_SECONDS
    )
    if done.returncode != 0:
        output = (done.stdout + done.stderr).decode(errors="replace").splitlines()
        raise DockerError("\n".join([f"{' '.join(command)} failed:", *output[-20:]]))
    return done.stdout


def digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:10]


def import_base(busybox: bytes) -> None:
    directories = "bin dev etc home opt opt/tree proc root run srv srv/old sys var"
    entries = [
        *(directory(name) for name in directories.split()),
        directory("tmp", 0o1777),
        directory("home/app", 0o750, 1000),
        directory("shared", 0o2775, 50),
        symlink("var/run", "/run"),
        Entry("bin/busybox", busybox, 0o755),
        *(symlink(f"bin/{name}", "busybox") for name in APPLETS.split()),
        Entry("etc/passwd", b"root:x:0:0::/root:/bin/sh\napp:x:1000:1001::/home/app:/bin/sh\n"),
        Entry("etc/group", b"root:x:0:\nstaff:x:50:app\napp:x:1001:\n"),
        *map(text_file, ["etc/issue", "etc/motd", "opt/tree/leaf", "srv/old/one", "srv/old/two"]),
    ]
    changes = ["ENV PATH=/bin", "LABEL inherited=yes", 'CMD ["sh"]']
    docker("import", *(f"--change={line}" for line in changes), "-", BASE, stdin=pack(entries))


def write_context(root: Path, case: Case) -> None:
    entries = [*CONTEXT, Entry("Dockerfile", case.dockerfile.encode())]
    if case.dockerignore:
        entries.append(Entry(".dockerignore", case.dockerignore.encode()))
    for entry in entries:
        path = root / entry.name
        if entry.type == tarfile.SYMTYPE:
            path.symlink_to(entry.data.decode())
            continue
        if entry.type == tarfile.DIRTYPE:
            path.mkdir()
        else:
            path.write_bytes(entry.data)
        # Owners in the context have no effect on the image.
        if os.geteuid() == 0:
            os.chown(path, entry.owner, entry.owner)
        path.chmod(entry.mode)
        os.utime(path, (MTIME, MTIME))


def read(archive: tarfile.TarFile, member: str | tarfile.TarInfo) -> IO[bytes]:
    file = archive.extractfile(member)
    assert file, f"{member} is no file"
    return file


def absolute(name: str) -> str:
    return posixpath.normpath("/" + name.lstrip("/"))


def describe(layer: tarfile.TarFile, member: tarfile.TarInfo, known: dict[str, str]) -> str:
    owner = f"{member.uid}:{member.gid}"
    if member.issym():
        return f"link {owner} {member.linkname}"
    access = f"{member.mode & 0o7777:o} {owner}"
    if member.isdir():
        return f"dir {access}"
    if not member.isreg():
        return f"{'fifo' if member.isfifo() else 'device'} {access}"
    content = digest(read(layer, member).read())
    return f"file {access} {known.get(content, content)}{' old' * (int(member.mtime) == MTIME)}"


def apply_layer(files: Facts, layer: tarfile.TarFile, known: dict[str, str]) -> None:
    def remove_below(path: str) -> None:
        for name in [name for name in files if name.startswith(path.rstrip("/") + "/")]:
            del files[name]

    added: Facts = {}
    for member in layer:
        path = absolute(member.name)
        parent, name = posixpath.split(path)
        if name == ".wh..wh..opq":
            remove_below(parent)
        elif name.startswith(".wh."):
            path = posixpath.join(parent, name.removeprefix(".wh."))
            files.pop(path, None)
            remove_below(path)
        elif member.islnk():
            added[path] = added.get(absolute(member.linkname), "hard link out of the layer")
        elif name:
            if not member.isdir() and files.get(path, "").startswith("dir"):
                remove_below(path)
            added[path] = describe(layer, member, known)
    files.update(added)


def read_image(image: str, known: dict[str, str]) -> Facts:
    """Reads the files and the configuration. `known` has names for digests of contents."""
    facts: Facts = {}
    with tarfile.open(fileobj=io.BytesIO(docker("save", image))) as saved:
        manifest = json.load(read(saved, "manifest.json"))[0]
        for name in manifest["Layers"] or []:
            with tarfile.open(fileobj=read(saved, name)) as layer:
                apply_layer(facts, layer, known)
        config = json.load(read(saved, manifest["Config"]))
    for key, value in {**config["config"], "author": config.get("author")}.items():
        if value:
            facts[f"config.{key}"] = json.dumps(value, sort_keys=True)
    return facts


def build(case: Case, base: Facts, known: dict[str, str]) -> Facts:
    """Returns how the case's image differs from the base, or the error."""
    image = f"builds-case:{case.name}"
    with tempfile.TemporaryDirectory() as context:
        write_context(Path(context), case)
        try:
            docker("build", "--tag", image, *case.options, context)
            facts = read_image(image, known)
            docker("rmi", image)
        except DockerError as error:
            return {"error": str(error)}
    changed = {key: value for key, value in facts.items() if base.get(key) != value}
    return changed | {key: "removed" for key in base if key not in facts}


def build_all(cases: list[Case]) -> list[Facts]:
    program = shutil.which("busybox")
    if not program:
        sys.exit("busybox is not in PATH")
    busybox = Path(program).read_bytes()
    import_base(busybox)
    # These differ between computers.
    known = {digest(busybox): "busybox"} | {digest(file.data): file.name for file in ARCHIVES}
    base = read_image(BASE, known)
    with ThreadPoolExecutor(PARALLEL_BUILDS) as pool:
        return list(pool.map(lambda case: build(case, base, known), cases))


def fingerprint(cases: list[Case]) -> str:
    return digest("".join(map(str, cases)).encode())


def record(path: Path, seed: int, count: int) -> int:
    cases = generate(seed, count)
    results = build_all(cases)
    failed = [(case, new) for case, new in zip(cases, results, strict=True) if "error" in new]
    for case, facts in failed:
        print(f"=== case {case.name}\n{case}{facts['error']}\n")
    if failed:
        return 1
    engine = docker("version", "--format", "{{.Server.Version}}").decode().strip()
    peer = f"BuildKit in dockerd {engine}"
    head = json.dumps({"peer": peer, "seed": seed, "fingerprint": fingerprint(cases)})
    lines = (json.dumps(facts, sort_keys=True, separators=(",", ":")) for facts in results)
    path.write_text(head[:-1] + ', "images": [\n' + ",\n".join(lines) + "\n]}\n")
    print(f"recorded {count} images of {peer}")
    return 0


def differences(expected: Facts, actual: Facts) -> list[str]:
    if "error" in actual:
        return [actual["error"]]
    return [
        f"{key}: BuildKit: {expected.get(key, 'no change')}; here: {actual.get(key, 'no change')}"
        for key in sorted(expected | actual)
        if expected.get(key) != actual.get(key)
    ]


def check(path: Path) -> int:
    recording: dict[str, Any] = json.loads(path.read_text())
    cases = generate(recording["seed"], len(recording["images"]))
    if fingerprint(cases) != recording["fingerprint"]:
        sys.exit(f"the cases have changed since {path} was made: run `compare.py record`")
    failures = 0
    for case, expected, actual in zip(cases, recording["images"], build_all(cases), strict=True):
        if lines := differences(expected, actual):
            failures += 1
            print(f"=== case {case.name}\n{case}--- differences", *lines, "", sep="\n")
    print(f"{len(cases) - failures} of {len(cases)} images equal those of {recording['peer']}")
    return 1 if failures else 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("action", choices=["record", "check"])
    parser.add_argument("--file", type=Path, default=RECORDING, help="the recording")
    parser.add_argument("--seed", type=int, default=SEED, help="for `record`")
    parser.add_argument("--cases", type=int, default=CASES, help="for `record`")
    arguments = parser.parse_args()
    if not os.environ.get("DOCKER_HOST"):
        parser.error("set DOCKER_HOST to the engine that is to build")
    try:
        if arguments.action == "record":
            return record(arguments.file, arguments.seed, arguments.cases)
        return check(arguments.file)
    except DockerError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    sys.exit(main())
