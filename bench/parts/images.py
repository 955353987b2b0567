"""Writes image archives like those of `docker save`, which Pontoon and containerd both load."""

import hashlib
import io
import json
import platform
import random
import tarfile
from collections.abc import Iterable
from pathlib import Path

ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
# Exits immediately on SIGTERM, which a shell without a trap ignores as process 1.
WEB_SERVER = ["sh", "-c", "trap exit TERM; httpd -f -p 8080 -h /www & wait"]
PORT = 8080
FILE_BYTES = 100_000
LAYER_MB = 100


def tar_of(files: Iterable[tuple[str, bytes]], links: Iterable[tuple[str, str]] = ()) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, content in files:
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(content), 0o755
            tar.addfile(entry, io.BytesIO(content))
        for name, target in links:
            entry = tarfile.TarInfo(name)
            entry.type, entry.linkname = tarfile.SYMTYPE, target
            tar.addfile(entry)
    return buffer.getvalue()


def filler_layer(number: int) -> bytes:
    """A layer of files that compress to about half their size, as programs do."""
    seeded = random.Random(number)
    names = (f"lib/{number}/{index}" for index in range(LAYER_MB * 1_000_000 // FILE_BYTES))
    return tar_of((name, seeded.randbytes(FILE_BYTES // 2).hex().encode()) for name in names)


def write_archive(path: Path, commands: dict[str, list[str]], megabytes: int = 0) -> None:
    """Images of busybox and a page, padded to about this size. `commands` has each by its name."""
    programs = [("bin/busybox", Path("/bin/busybox").read_bytes()), ("www/index.html", b"hello")]
    applets = [(f"bin/{applet}", "busybox") for applet in ("httpd", "sh", "sleep")]
    layers = [*map(filler_layer, range(megabytes // LAYER_MB)), tar_of(programs, applets)]

    digests = [hashlib.sha256(layer).hexdigest() for layer in layers]
    rootfs = {"type": "layers", "diff_ids": [f"sha256:{digest}" for digest in digests]}
    files, manifest = list(zip(digests, layers, strict=True)), []
    for number, (name, command) in enumerate(commands.items()):
        config = {"Env": ["PATH=/bin"], "Cmd": command}
        image = {"architecture": ARCHITECTURE, "os": "linux", "config": config, "rootfs": rootfs}
        files.append((f"{number}.json", json.dumps(image).encode()))
        manifest.append({"Config": f"{number}.json", "RepoTags": [name], "Layers": digests})
    path.write_bytes(tar_of([*files, ("manifest.json", json.dumps(manifest).encode())]))
