"""A stand-in for Cloudflare's API with the zone example.com, served by pebble's DNS server.

Arguments: ADDRESS PORT DIRECTORY URL_OF_THE_DNS_SERVER. The first answer to a new record is an
error, although the record was made. `GET /records` lists all records.
"""

import itertools
import json
import ssl
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl
from urllib.request import ProxyHandler, build_opener

ADDRESS, PORT, DIRECTORY, DNS = sys.argv[1:]
RECORDS_PATH = "/client/v4/zones/z1/dns_records"
ZONES = [{"id": "z1", "name": "example.com", "status": "active"}]

numbers = itertools.count(1)
records = [
    {"id": "0", "type": "TXT", "name": "_acme-challenge.try.example.com", "content": '"other"'}
]


class Api(BaseHTTPRequestHandler):
    def answer(self, status, result=None, error=None):
        errors = [{"code": 1, "message": error}] if error else []
        body = json.dumps({"success": not error, "errors": errors, "result": result}).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def handle_request(self):
        path, _, query = self.path.partition("?")
        wanted = {pair for pair in parse_qsl(query) if pair[0] != "per_page"}
        lists = {"/client/v4/zones": ZONES, RECORDS_PATH: records}
        found = [record for record in records if path == f"{RECORDS_PATH}/{record['id']}"]

        if path == "/records":
            self.answer(200, [record["content"] for record in records])
        elif self.headers["Authorization"] != "Bearer right-token":
            self.answer(403, error="Invalid access token")
        elif self.command == "GET" and path in lists:
            self.answer(200, [item for item in lists[path] if wanted <= item.items()])
        elif self.command == "POST" and path == RECORDS_PATH:
            self.create(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        elif self.command == "DELETE" and found:
            records.remove(found[0])
            self.answer(200, {"id": found[0]["id"]})
        else:
            self.answer(404, error="No route for that URI")

    def create(self, record):
        if any(record.items() <= other.items() for other in records):
            self.answer(400, error="An identical record already exists.")
            return

        record["id"] = str(next(numbers))
        records.append(record)
        # The CA cannot validate this zone's other names.
        if record["name"].endswith(".try.example.com"):
            text = {"host": record["name"] + ".", "value": json.loads(record["content"])}
            build_opener(ProxyHandler({})).open(f"{DNS}/set-txt", json.dumps(text).encode()).close()

        if record["id"] == "1":
            self.answer(502, error="Bad gateway")
        else:
            self.answer(200, record)

    do_GET = do_POST = do_DELETE = handle_request  # noqa: N815


tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain(f"{DIRECTORY}/server.pem", f"{DIRECTORY}/server.key")
server = ThreadingHTTPServer((ADDRESS, int(PORT)), Api)
server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
server.serve_forever()
