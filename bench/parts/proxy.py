"""The ingress proxy beside nginx, haproxy, Traefik and Caddy: requests per second on one core, the
time until a new route answers, and memory.

The proxies run in turn on the first core of one machine, with the same backend, key and headers.
The client and the backend, an nginx, share the second core."""

# The proxies take turns on one core. Each load has rows that compare Pontoon with the faster of
# nginx and haproxy, with Traefik, and with Caddy. The client keeps 64 requests in flight and shares
# the second core with the backend, which limits the TLS connection rate.
#
# - Access logs are off, except in the rows that mention them. Those rows use Pontoon's default, and
#   leave out haproxy. nginx writes the `combined` format through a 64 KiB buffer.
# - `proxy_peers.py` describes the settings of Traefik and Caddy.
# - All proxies use X25519 for the TLS key exchange. The p99 latency for TLS includes the initial
#   handshakes.
# - nginx has one server block per route. Memory is the total for the master and worker processes
#   after the reloads.
# - The browser test adds 12 request headers and 6 response headers, and uses a 2 KiB body.
# - For large bodies, nginx uses four 64 KiB buffers and no temporary files, and haproxy uses
#   splicing.
# - In the "connection each" tests, the client sends `Connection: close`.
# - Debian and conda-forge both build nginx with `--with-debug`, but debug logging is off.
#
# New TLS connections take less CPU time than in nginx, but the benchmark's client limits the rate.
# The cause of the higher p99 latency isn't known. If a client chooses P-384 instead of X25519,
# Pontoon is slower than nginx.

# The other parts have no annotations.
# mypy: allow-untyped-calls

import argparse
import concurrent.futures
import contextlib
import dataclasses
import functools
import http.client
import ipaddress
import math
import os
import pathlib
import re
import shutil
import signal
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from typing import Any

from cluster import Cluster, comm
from load import Cgroup, CpuOfOthers
from memory import cpu_seconds, memory_mb
from parked import wait_until_idle
from peers import has_peer
from proxy_peers import Caddy, Peer, Traefik
from table import Table, series, summary

HOST = "bench.test"
INGRESSES = "/apis/networking.k8s.io/v1/namespaces/default/ingresses"
BACKEND_PORT = 8081
CONNECTIONS = 64
# The routes beside which a new one is added, and those for the memory.
ROUTES, MANY_ROUTES = 3000, 5000
NEW_ROUTES = 20
# The time without changes before memory is read.
SETTLE_SECONDS = 5
PORTS = {"Pontoon": (80, 443), "nginx": (8080, 8443), "haproxy": (9080, 9443)}
BROWSER, LARGE = "a browser's headers", "bodies of 256 KiB"
LOADS = ("plain", BROWSER, LARGE, "TLS", "HTTP/2", "a connection each", "a TLS connection each")
# These loads are also measured with access logs, as by default. nginx has a port for that.
LOGGED_LOADS = ("plain", BROWSER)
NGINX_LOGGED_PORT = 8082
# A system's settings can make OpenSSL prefer a group whose key exchange takes most of a handshake.
TLS_GROUP = "X25519"
OPENSSL_CONFIG = f"""openssl_conf = init
[init]
ssl_conf = ssl
[ssl]
system_default = defaults
[defaults]
Groups = {TLS_GROUP}
"""
# The backend's files for these loads, with their sizes. All other responses have five bytes.
FILES = {BROWSER: ("page", 2048), LARGE: ("large", 256 << 10)}
BROWSER_HEADERS = (
    'sec-ch-ua: "Chromium";v="140", "Not=A?Brand";v="24", "Google Chrome";v="140"',
    "sec-ch-ua-mobile: ?0",
    'sec-ch-ua-platform: "Linux"',
    "User-Agent: Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 Chrome/140.0.0.0 Safari/537.36",
    "Accept: text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,image/webp,*/*;q=0.8",
    "Sec-Fetch-Site: same-origin",
    "Sec-Fetch-Mode: navigate",
    "Sec-Fetch-Dest: document",
    f"Referer: https://{HOST}/articles/",
    "Accept-Encoding: gzip, deflate, br, zstd",
    "Accept-Language: en-US,en;q=0.9",
    "Cookie: session=3f9a1c7e5b2d48f6a0c4e8b1d7f3a592; theme=dark; consent=1",
)
# A page has six more headers: these three, and Last-Modified, ETag and Accept-Ranges.
NGINX_BACKEND = """
    server {{
        listen {port} backlog=4096; root {dir}/files; open_file_cache max=8;
        location / {{ return 200 hello; }}
        location = /large {{ sendfile on; tcp_nopush on; }}
        location = /page {{
            add_header Cache-Control "private, max-age=0"; add_header Vary Accept-Encoding;
            add_header X-Content-Type-Options nosniff;
        }}
    }}
"""
NGINX = """
daemon off; worker_processes 1; pid {dir}/{name}.pid; error_log {dir}/{name}.log;
user nobody nogroup;
events {{ worker_connections 8192; }}
http {{
    access_log off; keepalive_requests 100000000; server_names_hash_max_size 65536;
    client_body_temp_path {dir}; proxy_temp_path {dir}; fastcgi_temp_path {dir};
    uwsgi_temp_path {dir}; scgi_temp_path {dir};
    {body}
}}
"""
NGINX_PROXY = """
    upstream web {{ server {backend}; keepalive 256; keepalive_requests 100000000; }}
    ssl_protocols TLSv1.3; proxy_http_version 1.1; proxy_set_header Connection '';
    proxy_max_temp_file_size 0; proxy_buffers 4 64k;
    proxy_set_header Host $http_host; proxy_set_header X-Forwarded-Host $http_host;
    proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Real-IP $remote_addr;
    proxy_set_header X-Forwarded-Proto $scheme; proxy_set_header X-Forwarded-Port $server_port;
    server {{ listen 8080 default_server backlog=4096; return 404; }}
    server {{
        listen 8080; listen 8443 ssl http2 backlog=4096; server_name {host};
        ssl_certificate {dir}/site.pem; ssl_certificate_key {dir}/site.pem;
        location / {{ proxy_pass http://web; }}
    }}
    server {{
        listen 8082 backlog=4096; access_log {dir}/access.log combined buffer=64k flush=1s;
        location / {{ proxy_pass http://web; }}
    }}
"""
NGINX_ROUTE = (
    "server {{ listen 8080; server_name {host}; location / {{ proxy_pass http://web; }} }}\n"
)
HAPROXY = """
global
    nbthread 1
    maxconn 4000
defaults
    mode http
    timeout connect 5s
    timeout client 30s
    timeout server 30s
    http-reuse always
    option splice-response
frontend site
    bind :9080
    bind :9443 ssl crt {dir}/site.pem alpn h2,http/1.1
    http-request set-header X-Forwarded-For %[src]
    http-request set-header X-Real-IP %[src]
    http-request set-header X-Forwarded-Host %[req.hdr(host)]
    http-request set-header X-Forwarded-Port %[dst_port]
    http-request set-header X-Forwarded-Proto %[ssl_fc,iif(https,http)]
    use_backend web if {{ req.hdr(host),field(1,:) -i {host} }}
backend web
    server web {backend}
"""


@dataclasses.dataclass
class Site:
    """A machine with a backend. `address` is its own in the pod network."""

    cluster: Cluster
    dir: pathlib.Path
    address: str
    stack: contextlib.ExitStack

    def command(self, core: int, *args: str) -> list[str]:
        init = str(self.cluster.machine(self.cluster.names[0])["pid"])
        openssl = ["env", f"OPENSSL_CONF={self.dir}/openssl.cnf"]
        return ["nsenter", "-t", init, "-n", "taskset", "-c", str(core), *openssl, *args]

    def describe_tls(self, port: int) -> str:
        """What a client negotiates with the proxy at this port. It must be the pinned group."""
        client = ["openssl", "s_client", "-brief", "-connect", f"{self.address}:{port}"]
        result = subprocess.run(
            self.command(1, *client), input="", capture_output=True, text=True, check=False
        )
        found = re.findall(
            r"^(?:Protocol version|Ciphersuite|.* Temp Key): (.*)", result.stderr, re.M
        )
        if not any(text.startswith(TLS_GROUP) for text in found):
            raise RuntimeError(f"port {port} does not use {TLS_GROUP}: {result.stderr}")
        return ", ".join(found)

    def spawn(self, core: int, *args: str) -> int:
        process = self.stack.enter_context(subprocess.Popen(self.command(core, *args)))
        self.stack.callback(process.terminate)
        return process.pid

    def start(self, kind: type[Peer], is_logged: bool = False) -> tuple[Peer, int]:
        """Starts Traefik or Caddy on the proxies' core. Also returns its process."""
        peer = kind(self.dir, HOST, f"{self.address}:{BACKEND_PORT}", is_logged)
        pid = self.spawn(0, *peer.prepare())
        self.wait_for(HOST, peer.ports[0])
        return peer, pid

    def fill(self, text: str, **more: str) -> str:
        return text.format(
            dir=self.dir, host=HOST, backend=f"{self.address}:{BACKEND_PORT}", **more
        )

    def write_nginx(self, name: str, body: str) -> str:
        path = self.dir / f"{name}.conf"
        path.write_text(self.fill(NGINX, name=name, body=body))
        return str(path)

    def write_backend(self) -> str:
        files = self.dir / "files"
        files.mkdir()
        for name, size in FILES.values():
            (files / name).write_bytes(b"a" * size)
        # nginx reads them as another user.
        for path in (self.dir, files, *files.iterdir()):
            path.chmod(0o755)
        return self.write_nginx("backend", self.fill(NGINX_BACKEND, port=str(BACKEND_PORT)))

    def write_routes(self, count: int) -> str:
        routes = "".join(NGINX_ROUTE.format(host=f"r{number}.test") for number in range(count))
        return self.write_nginx("proxy", self.fill(NGINX_PROXY) + routes)

    def create(self, path: str, name: str, **fields: object) -> None:
        body = {"metadata": {"name": name}, **fields}
        self.cluster.api(self.cluster.names[0], "POST", path, body=body)

    def create_route(self, number: int) -> None:
        self.create(INGRESSES, f"r{number}", spec={"rules": [rule(f"r{number}.test")]})

    def create_routes(self, first: int, count: int) -> None:
        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            list(pool.map(self.create_route, range(first, count)))

    def wait_for(self, host: str, port: int, names: list[str] | None = None) -> None:
        for address in [addresses(self.cluster)[name] for name in names or self.cluster.names[:1]]:
            self.cluster.wait_until(Answers(address, port, host), f"{host} answers", pause=0.001)

    def start_access_log(self) -> None:
        node = self.cluster.names[0]
        self.cluster.on(node, "settings", "set", "ingress-access-log=true")
        request = Answers(addresses(self.cluster)[node], 80, HOST)
        log = self.cluster.dir / "machines" / node / "data/ingress/access.log"
        self.cluster.wait_until(lambda: request() and log.stat().st_size, "requests are logged")

    def proxy(self) -> int:
        return next(
            pid
            for pid in children(self.cluster.daemon(self.cluster.names[0]))
            if comm(pid) == "pontoon-proxy"
        )


@dataclasses.dataclass
class Answers:
    """Whether a proxy serves a host."""

    address: str
    port: int
    host: str

    def __call__(self) -> bool:
        with contextlib.closing(http.client.HTTPConnection(self.address, self.port, 10)) as client:
            client.request("GET", "/", headers={"Host": self.host})
            return client.getresponse().status == http.client.OK


@functools.cache
def addresses(cluster: Cluster) -> dict[str, str]:
    return {name: cluster.machine(name)["address"] for name in cluster.names}


def children(pid: int) -> list[int]:
    lists = pathlib.Path(f"/proc/{pid}/task").glob("*/children")
    return [int(child) for path in lists for child in path.read_text().split()]


def rule(host: str) -> dict[str, Any]:
    backend = {"service": {"name": "web", "port": {"number": 80}}}
    return {
        "host": host,
        "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]},
    }


@contextlib.contextmanager
def site(options: argparse.Namespace, workers: int, cores: set[int]) -> Iterator[Site]:
    """A cluster on these cores that serves HOST."""
    own_cores = os.sched_getaffinity(0)
    with contextlib.ExitStack() as stack:
        os.sched_setaffinity(0, cores)
        stack.callback(os.sched_setaffinity, 0, own_cores)
        cluster = stack.enter_context(Cluster(options, 1, workers=workers, own_programs=True))
        os.sched_setaffinity(0, own_cores)
        directory = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        first = cluster.names[0]
        pod_range = cluster.api(first, "GET", f"/api/v1/nodes/{first}")["spec"]["podCIDR"]
        made = Site(cluster, directory, str(ipaddress.ip_network(pod_range)[1]), stack)
        key, certificate = directory / "key.pem", directory / "certificate.pem"
        request = [
            "openssl",
            "req",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:P-256",
        ]
        request += ["-nodes", "-subj", f"/CN={HOST}", "-keyout", str(key), "-out", str(certificate)]
        subprocess.run(request, check=True, capture_output=True)
        (directory / "site.pem").write_text(certificate.read_text() + key.read_text())
        (directory / "openssl.cnf").write_text(OPENSSL_CONFIG)
        made.spawn(1, "nginx", "-e", "stderr", "-c", made.write_backend())
        cluster.on(first, "settings", "set", "ingress-access-log=false")
        core = "/api/v1/namespaces/default"
        data = {"tls.crt": certificate.read_text(), "tls.key": key.read_text()}
        made.create(f"{core}/secrets", "site", stringData=data)
        made.create(f"{core}/services", "web", spec={"ports": [{"port": 80}]})
        subset = {"addresses": [{"ip": made.address}], "ports": [{"port": BACKEND_PORT}]}
        made.create(f"{core}/endpoints", "web", subsets=[subset])
        meta = {
            "name": "site",
            "annotations": {"nginx.ingress.kubernetes.io/ssl-redirect": "false"},
        }
        # The rule without a host gives the certificate to clients that name none.
        spec = {"rules": [rule(HOST), {}], "tls": [{"secretName": "site"}]}
        made.create(INGRESSES, "site", metadata=meta, spec=spec)
        made.wait_for(HOST, 80, cluster.names)
        yield made


def run_load(made: Site, load: str, ports: tuple[int, int], seconds: int) -> tuple[float, float]:
    """Returns the requests per second, and the 99th percentile of their times in ms."""
    is_secure = "TLS" in load or load == "HTTP/2"
    url = (
        f"https://{made.address}:{ports[1]}/" if is_secure else f"http://{made.address}:{ports[0]}/"
    )
    url += FILES[load][0] if load in FILES else ""
    if load == "HTTP/2":
        log = made.dir / "times"
        log.unlink(missing_ok=True)
        args = ["h2load", "-c8", f"-m{CONNECTIONS // 8}", f"-D{seconds}", f"-H:authority: {HOST}"]
        subprocess.run(
            made.command(1, *args, f"--log-file={log}", url), check=True, capture_output=True
        )
        lines = [line.split() for line in log.read_text().splitlines()]
        if any(line[1] != "200" for line in lines):
            raise RuntimeError(f"requests to {url} have failed")
        times = [int(line[2]) / 1e3 for line in lines]
        return len(times) / seconds, statistics.quantiles(times, n=100)[-1]
    args = ["wrk", "-t1", f"-c{CONNECTIONS}", f"-d{seconds}", "--latency", "-H", f"Host: {HOST}"]
    args += ["-H", "Connection: close"] if "connection" in load else []
    args += [f"-H{header}" for header in BROWSER_HEADERS] if load == BROWSER else []
    out = subprocess.run(
        made.command(1, *args, url), check=True, capture_output=True, text=True
    ).stdout
    found = re.search(r"99% +([\d.]+)(us|ms|s).*Requests/sec: +([\d.]+)", out, re.DOTALL)
    if not found or "Non-2xx" in out or "Socket errors" in out:
        raise RuntimeError(f"requests to {url} have failed: {out}")
    return float(found[3]), float(found[1]) * {"us": 1e-3, "ms": 1, "s": 1e3}[found[2]]


@dataclasses.dataclass
class Comparison:
    """Runs loads on the proxies in turn. `pids` has each proxy's worker process."""

    options: argparse.Namespace
    rows: Table
    group: Cgroup
    made: Site
    pids: dict[str, int]

    def run(self, name: str, load: str, ports: tuple[int, int]) -> tuple[float, float, float]:
        """Returns the requests per second, their p99 in ms, and the CPU time of each in µs."""
        seconds, before = math.ceil(self.options.seconds), cpu_seconds(self.pids[name])
        rate, p99 = run_load(self.made, load, ports, seconds)
        if not rate:
            raise RuntimeError(f"{name} has answered no request of `{load}`; raise --seconds")
        return rate, p99, (cpu_seconds(self.pids[name]) - before) / (rate * seconds) * 1e6

    def add_rows(self, title: str, load: str, ports: dict[str, tuple[int, int]]) -> None:
        """Compares Pontoon with the other proxies in `ports`."""
        runs: dict[str, list[tuple[float, ...]]] = {name: [] for name in ports}
        with CpuOfOthers(self.group) as others:
            for name in list(ports) * self.options.repeats:
                runs[name].append(self.run(name, load, ports[name]))
        medians = {
            name: list(map(statistics.median, zip(*runs[name], strict=True))) for name in ports
        }
        print(f"   {title}: requests/s, p99 in ms, CPU in µs: {medians}", flush=True)

        fastest = max(ports.keys() & {"nginx", "haproxy"}, key=medians.__getitem__)
        what = f"proxy on one core: {title}"
        for peer in [fastest, *(name for name in ports if name not in PORTS)]:
            sides = ("Pontoon", peer)
            rates = ([run[0] for run in runs[name]] for name in sides)
            ours, theirs = (summary(values, "req/s", others) for values in rates)
            self.rows.add(what, ours, peer, theirs, more_is_better=True)
            for column, detail, unit in ((1, "p99", "ms"), (2, "CPU time per request", "µs")):
                ours, theirs = (series([medians[name][column]], unit, others) for name in sides)
                self.rows.add(f"{what}: {detail}", ours, peer, theirs)

    def start_peers(self, kinds: list[type[Peer]], is_logged: bool) -> dict[str, tuple[int, int]]:
        """Returns their ports."""
        ports = {}
        for kind in kinds:
            peer, self.pids[kind.name] = self.made.start(kind, is_logged)
            ports[kind.name] = peer.ports
        return ports


def throughput(
    options: argparse.Namespace, rows: Table, group: Cgroup, kinds: list[type[Peer]]
) -> None:
    with site(options, 0, {0}) as made:
        (made.dir / "haproxy.cfg").write_text(made.fill(HAPROXY))
        master = made.spawn(0, "nginx", "-e", "stderr", "-c", made.write_routes(0))
        pids = {
            "Pontoon": made.proxy(),
            "haproxy": made.spawn(0, "haproxy", "-db", "-f", str(made.dir / "haproxy.cfg")),
        }
        comparison = Comparison(options, rows, group, made, pids)
        ports = PORTS | comparison.start_peers(kinds, is_logged=False)
        for name, (plain, secure) in ports.items():
            made.wait_for(HOST, plain)
            print(f"   {name} negotiates {made.describe_tls(secure)}", flush=True)
        pids["nginx"] = children(master)[0]

        for load in LOADS:
            comparison.add_rows(load, load, ports)

        made.start_access_log()
        ports = {"Pontoon": PORTS["Pontoon"], "nginx": (NGINX_LOGGED_PORT, 0)}
        ports |= comparison.start_peers(kinds, is_logged=True)
        for load in LOGGED_LOADS:
            comparison.add_rows(f"{load}, with access logs", load, ports)


def routes_of_peer(made: Site, kind: type[Peer]) -> tuple[list[float], list[float]]:
    """Returns the ms until each new route answers, and the MB without and with many routes."""
    peer, pid = made.start(kind)

    def reload(count: int) -> float:
        peer.stage_routes(count)
        wait_until_idle(pid)
        time.sleep(peer.seconds_between_reloads)
        began = time.monotonic()
        peer.reload(pid)
        made.wait_for(f"r{count - 1}.test", peer.ports[0])
        return (time.monotonic() - began) * 1e3

    def memory() -> float:
        time.sleep(SETTLE_SECONDS)
        return float(memory_mb(pid)[1])

    idle = memory()
    reload(ROUTES)
    times = [reload(ROUTES + number + 1) for number in range(NEW_ROUTES)]
    reload(MANY_ROUTES)
    return times, [idle, memory()]


def routes(
    options: argparse.Namespace, rows: Table, group: Cgroup, kinds: list[type[Peer]]
) -> None:
    with site(options, 2, os.sched_getaffinity(0)) as made, CpuOfOthers(group) as others:
        master = made.spawn(0, "nginx", "-e", "stderr", "-c", made.write_routes(0))

        def reload(count: int) -> float:
            made.write_routes(count)
            began = time.monotonic()
            os.kill(master, signal.SIGHUP)
            made.wait_for(f"r{count - 1}.test", 8080)
            return (time.monotonic() - began) * 1e3

        def memory() -> tuple[float, float]:
            time.sleep(SETTLE_SECONDS)
            return memory_mb(made.proxy())[1], sum(
                memory_mb(pid)[1] for pid in [master, *children(master)]
            )

        made.wait_for(HOST, 8080)
        idle = memory()
        made.create_routes(0, ROUTES)
        ours, theirs = [], []
        for number in range(ROUTES, ROUTES + NEW_ROUTES):
            for name in made.cluster.names:
                wait_until_idle(made.cluster.daemon(name))
            began = time.monotonic()
            made.create_route(number)
            made.wait_for(f"r{number}.test", 80, made.cluster.names)
            ours.append((time.monotonic() - began) * 1e3)
            theirs.append(reload(number + 1))
        made.create_routes(ROUTES + NEW_ROUTES, MANY_ROUTES)
        made.wait_for(f"r{MANY_ROUTES - 1}.test", 80)
        reload(MANY_ROUTES)
        our_sizes, their_sizes = zip(idle, memory(), strict=True)
        peers = {"nginx": (theirs, list(their_sizes))}
        peers |= {kind.name: routes_of_peer(made, kind) for kind in kinds}

    for name, (times, sizes) in peers.items():
        what = f"a new route answers on 3 nodes, beside {ROUTES:,} others"
        peer = f"a reload of one {name}"
        rows.add(what, summary(ours, "ms", others), peer, summary(times, "ms", others))
        what = f"the proxy's memory (PSS) with 1 · {MANY_ROUTES:,} routes"
        rows.add(what, series(our_sizes, "MB", others), name, series(sizes, "MB", others))


def measure(options: argparse.Namespace, rows: Table, group: Cgroup) -> None:
    if not all(map(shutil.which, ("nginx", "haproxy", "wrk", "h2load", "openssl"))):
        print(
            "   skipped: needs the Debian packages nginx, haproxy, wrk, nghttp2-client and openssl"
        )
        return
    known: list[type[Peer]] = [Traefik, Caddy]
    kinds = [kind for kind in known if has_peer(options, kind.name, [kind.program])]
    throughput(options, rows, group, kinds)
    routes(options, rows, group, kinds)
