"""Serves the repositories in a directory over HTTPS, by Git's own backend, to one token."""

import base64
import os
import ssl
import subprocess
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

ROOT, ADDRESS, TOKEN = sys.argv[1:]


class Git(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        login = self.headers.get("Authorization", "").removeprefix("Basic ")
        if base64.b64decode(login).decode() != f"git:{TOKEN}":
            self.answer(401, ['WWW-Authenticate: Basic realm="git"'], b"")
            return

        path, _, query = self.path.partition("?")
        variables = {
            "PATH": os.environ["PATH"],
            "GIT_PROJECT_ROOT": ROOT,
            "GIT_HTTP_EXPORT_ALL": "1",
            "GIT_PROTOCOL": self.headers.get("Git-Protocol", ""),
            "CONTENT_TYPE": self.headers.get("Content-Type", ""),
            "REQUEST_METHOD": self.command,
            "PATH_INFO": path,
            "QUERY_STRING": query,
        }
        backend = ["git", "http-backend"]
        done = subprocess.run(backend, input=body, env=variables, capture_output=True)
        head, _, content = done.stdout.partition(b"\r\n\r\n")
        self.answer(404 if b"Status: 404" in head else 200, head.decode().split("\r\n"), content)

    do_POST = do_GET

    def log_message(self, format: str, *args: object) -> None:
        """Nobody reads the log, whose pipe would fill."""

    def answer(self, status: int, headers: list[str], content: bytes) -> None:
        self.send_response(status)
        for header in headers:
            self.send_header(*header.split(": ", 1))
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)


server = ThreadingHTTPServer((ADDRESS, 0), Git)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(f"{ROOT}/server.pem", f"{ROOT}/key.pem")
server.socket = context.wrap_socket(server.socket, server_side=True)
print(server.server_port, flush=True)
server.serve_forever()
