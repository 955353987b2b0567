"""A proxy with a login, and a registry, a forge, a bucket and a webhook behind it.

egress.py DIRECTORY ADDRESS prints a port for HTTP, which is also the proxy's, and one for HTTPS.
The proxy serves only the name outside.test, which nobody else knows. While the file busy exists,
the registry answers 429. The forge answers its first request with 503.
"""

import base64
import contextlib
import gzip
import hashlib
import io
import json
import os
import platform
import re
import select
import socket
import ssl
import subprocess
import sys
import tarfile
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit

ROOT, ADDRESS = sys.argv[1:]
LOGIN = "Basic " + base64.b64encode(b"ann:p@ss").decode()
OCI = "application/vnd.oci.image"
MANIFEST = f"{OCI}.manifest.v1+json"


def digest(content):
    return "sha256:" + hashlib.sha256(content).hexdigest()


def make_image():
    """The manifest and the blobs, by tag and by digest."""

    def describe(kind, content):
        return {"mediaType": f"{OCI}.{kind}", "digest": digest(content), "size": len(content)}

    files = io.BytesIO()
    with tarfile.open(fileobj=files, mode="w") as archive:
        archive.addfile(tarfile.TarInfo("app"))
    layer = gzip.compress(files.getvalue())

    settings = {
        "os": "linux",
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
        "config": {"Cmd": ["/app"]},
        "rootfs": {"type": "layers", "diff_ids": [digest(files.getvalue())]},
    }
    config = json.dumps(settings).encode()
    parts = {
        "schemaVersion": 2,
        "mediaType": MANIFEST,
        "config": describe("config.v1+json", config),
        "layers": [describe("layer.v1.tar+gzip", layer)],
    }
    manifest = json.dumps(parts).encode()
    return {"1": manifest} | {digest(content): content for content in (manifest, config, layer)}


IMAGE = make_image()
objects = {}
forge_is_up = threading.Event()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, format, *args):
        """Nobody reads the log, whose pipe would fill."""

    def handle(self):
        with contextlib.suppress(OSError):
            super().handle()

    def answer(self, status, body=b"", headers=None):
        self.send_response(status)
        for name, value in {"Content-Length": len(body), "ETag": '"1"', **(headers or {})}.items():
            self.send_header(name, str(value))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def proxy_refusal(self, host):
        if self.headers.get("Proxy-Authorization") != LOGIN:
            return 407
        return None if host == "outside.test" else 403

    def do_CONNECT(self):
        host, port = self.path.split(":")
        if status := self.proxy_refusal(host):
            return self.answer(status)

        self.close_connection = True
        with socket.create_connection((ADDRESS, int(port))) as server:
            server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
            peers = {self.connection: server, server: self.connection}
            while True:
                source = select.select(list(peers), [], [])[0][0]
                if not (data := source.recv(65536)):
                    return
                peers[source].sendall(data)

    def do_GET(self):
        url = urlsplit(self.path)
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if url.hostname and (status := self.proxy_refusal(url.hostname)):
            return self.answer(status)
        if not url.hostname and "Proxy-Authorization" in self.headers:
            return self.answer(400, b"the proxy's login has reached a server")

        service, _, path = url.path[1:].partition("/")
        if service == "v2":
            self.registry(path)
        elif service == "git":
            self.forge(path, body)
        elif service == "bucket" and path:
            self.bucket(path, body)
        elif service == "bucket":
            self.list_bucket(parse_qs(url.query).get("prefix", [""])[0])
        else:
            self.answer(200 if service == "hook" else 404)

    do_HEAD = do_POST = do_PUT = do_DELETE = do_GET

    def registry(self, path):
        if not path:
            return self.answer(200, b"{}", {"Docker-Distribution-API-Version": "registry/2.0"})
        if os.path.exists(f"{ROOT}/busy"):
            return self.answer(429, headers={"Retry-After": 0})

        content = IMAGE[path.rpartition("/")[2]]
        kind = MANIFEST if "/manifests/" in path else "application/octet-stream"
        self.answer(200, content, {"Content-Type": kind, "Docker-Content-Digest": digest(content)})

    def forge(self, path, body):
        if not forge_is_up.is_set():
            forge_is_up.set()
            return self.answer(503, headers={"Retry-After": 1})
        if not path.startswith("moved/"):
            location = "/git/moved/info/refs?service=git-upload-pack"
            return self.answer(301, headers={"Location": location})

        options = [] if body else ["--advertise-refs"]
        command = ["git", "upload-pack", "--stateless-rpc", *options, ROOT]
        variables = os.environ | {"GIT_PROTOCOL": self.headers["Git-Protocol"]}
        done = subprocess.run(command, input=body, env=variables, capture_output=True)
        kind = "result" if body else "advertisement"
        self.answer(200, done.stdout, {"Content-Type": f"application/x-git-upload-pack-{kind}"})

    def bucket(self, key, body):
        if self.command == "PUT":
            objects[key] = body
            return self.answer(200)
        if self.command == "DELETE":
            objects.pop(key, None)
            return self.answer(204)
        if (content := objects.get(key)) is None:
            return self.answer(404)

        headers = {"Last-Modified": self.date_time_string()}
        if not (asked := re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers.get("Range", ""))):
            return self.answer(200, content, headers)
        first, last = int(asked[1]), min(int(asked[2]), len(content) - 1)
        headers["Content-Range"] = f"bytes {first}-{last}/{len(content)}"
        self.answer(206, content[first : last + 1], headers)

    def list_bucket(self, prefix):
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        rows = "".join(
            f"<Contents><Key>{key}</Key><Size>{len(content)}</Size>"
            f"<LastModified>{now}</LastModified></Contents>"
            for key, content in sorted(objects.items())
            if key.startswith(prefix)
        )
        self.answer(200, f"<ListBucketResult>{rows}</ListBucketResult>".encode())


plain, secure = (ThreadingHTTPServer((ADDRESS, 0), Handler) for _ in range(2))
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(f"{ROOT}/server.pem", f"{ROOT}/server.key")
secure.socket = context.wrap_socket(secure.socket, server_side=True, do_handshake_on_connect=False)
print(plain.server_port, secure.server_port, sep="\n", flush=True)
threading.Thread(target=secure.serve_forever, daemon=True).start()
plain.serve_forever()
