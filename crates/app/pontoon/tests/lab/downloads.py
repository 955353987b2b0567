"""A web server that replaces the internet for builds: it serves a file and the image `busybox`."""

import contextlib
import gzip
import hashlib
import io
import json
import tarfile
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from machines import HOST, run
from servers import Lab

DOWNLOAD_HOST = "downloads.example.com"
PORT = 5000
DOWNLOAD_URL = f"http://{DOWNLOAD_HOST}:{PORT}/file"
DOWNLOAD_TEXT = "hello from the download server"
#: The options that make a server pull its images from here instead of Docker Hub.
REGISTRY_OPTIONS = f"--default-registry {HOST}:{PORT} --insecure-registry {HOST}:{PORT}"
OCI = "application/vnd.oci.image"


@dataclass
class File:
    media_type: str
    content: bytes

    def digest(self) -> str:
        return f"sha256:{hashlib.sha256(self.content).hexdigest()}"

    def descriptor(self) -> dict[str, object]:
        return {"mediaType": self.media_type, "digest": self.digest(), "size": len(self.content)}


def busybox_layer(busybox: Path) -> bytes:
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w", dereference=True) as archive:
        archive.add(busybox, "bin/busybox")
        for command in set(run(busybox, "--list").split()) - {"busybox"}:
            link = tarfile.TarInfo(f"bin/{command}")
            link.type = tarfile.SYMTYPE
            link.linkname = "busybox"
            archive.addfile(link)
    return layer.getvalue()


def registry_files(busybox: Path) -> dict[str, File]:
    """The registry's files, by the last part of their paths: a tag or a digest."""
    unpacked = File(f"{OCI}.layer.v1.tar", busybox_layer(busybox))
    layer = File(f"{OCI}.layer.v1.tar+gzip", gzip.compress(unpacked.content, compresslevel=1))

    settings = {
        "architecture": "amd64",
        "os": "linux",
        "config": {"Env": ["PATH=/bin"]},
        "rootfs": {"type": "layers", "diff_ids": [unpacked.digest()]},
    }
    config = File(f"{OCI}.config.v1+json", json.dumps(settings).encode())

    media_type = f"{OCI}.manifest.v1+json"
    contents = {
        "schemaVersion": 2,
        "mediaType": media_type,
        "config": config.descriptor(),
        "layers": [layer.descriptor()],
    }
    manifest = File(media_type, json.dumps(contents).encode())
    return {"latest": manifest} | {file.digest(): file for file in (layer, config, manifest)}


@contextlib.contextmanager
def download_server(lab: Lab) -> Iterator[None]:
    files = registry_files(lab.tool("bin/busybox"))
    files["v2"] = File("application/json", b"{}")
    files["file"] = File("text/plain", DOWNLOAD_TEXT.encode())

    class Handler(BaseHTTPRequestHandler):
        def do_HEAD(self) -> None:
            self.send_head()

        def do_GET(self) -> None:
            if file := self.send_head():
                self.wfile.write(file.content)

        def send_head(self) -> File | None:
            file = files.get(Path(self.path).name)
            if not file:
                self.send_error(404)
                return None
            self.send_response(200)
            self.send_header("Content-Type", file.media_type)
            self.send_header("Content-Length", str(len(file.content)))
            self.send_header("Docker-Content-Digest", file.digest())
            self.end_headers()
            return file

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer((HOST, PORT), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()
