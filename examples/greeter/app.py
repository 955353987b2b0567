"""A site that greets its visitors, and names the task that has answered."""

import html
import os
import signal
import socket
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

PAGE = """<!doctype html>
<title>Greeter</title>
<h1>{greeting}, world!</h1>
<p>Served by {task}.</p>
"""


class Greeter(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        greeting = html.escape(os.environ.get("GREETING", "Hello"))
        body = PAGE.format(greeting=greeting, task=socket.gethostname()).encode()

        self.send_response(200)
        self.send_header("Content-Type", "text/html; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class Server(ThreadingHTTPServer):
    # Requests in progress are answered before the program ends.
    daemon_threads = False


if __name__ == "__main__":
    # The first process of a container ignores SIGTERM unless it has a handler.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    with Server(("0.0.0.0", 8000), Greeter) as server:
        server.serve_forever()
