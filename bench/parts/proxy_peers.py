"""Traefik and Caddy as peers of the `proxy` benchmark."""

# Both have their defaults, with these exceptions:
#
# - They keep up to 256 idle connections to the backend, as nginx does.
# - They use the benchmark's certificate, and never call out for certificates, updates or telemetry.
# - Traefik buffers 100 lines of its access log, as its docs suggest. Caddy has no such buffer, and
#   doesn't rotate its log here. The process that writes access logs is a separate one.
#
# Traefik reads routes from a watched directory, and its experimental `fastProxy` is off. Caddy
# reads its native JSON, which saves it the conversion of a Caddyfile. Go uses one thread for
# goroutines, because the process is pinned to one core.

import abc
import json
import os
import signal
from pathlib import Path
from typing import Any

IDLE_CONNECTIONS = 256
Config = dict[str, Any]


class Peer(abc.ABC):
    """A proxy for `host`, with the key and certificate in `site.pem` of the site's directory."""

    name: str
    program: str
    first_port: int
    # A reload that comes sooner after the last one is delayed on purpose.
    seconds_between_reloads = 0.0

    def __init__(self, site: Path, host: str, backend: str, is_logged: bool) -> None:
        self.host, self.backend, self.is_logged = host, backend, is_logged
        self.pem = str(site / "site.pem")
        port = self.first_port + (2 if is_logged else 0)
        self.ports = (port, port + 1)
        self.dir = site / f"{self.program}-{port}"
        self.staged = self.dir / "staged"
        # Traefik needs this suffix, and JSON is valid YAML.
        self.routes = self.dir / "routes/all.yml"

    def prepare(self) -> list[str]:
        """Writes the configuration, and returns the command that starts the proxy."""
        self.routes.parent.mkdir(parents=True)
        self.stage_routes(0)
        self.staged.replace(self.routes)
        return self.command()

    def stage_routes(self, count: int) -> None:
        """Writes a configuration with this many more hosts, for `reload`."""
        hosts = [f"r{number}.test" for number in range(count)]
        self.staged.write_text(json.dumps(self.config(hosts)))

    @abc.abstractmethod
    def reload(self, pid: int, /) -> None: ...

    @abc.abstractmethod
    def command(self) -> list[str]: ...

    @abc.abstractmethod
    def config(self, more_hosts: list[str]) -> Config: ...


class Traefik(Peer):
    name = "Traefik"
    program = "traefik"
    first_port = 10080
    # Its `providersThrottleDuration` is two seconds.
    seconds_between_reloads = 2.5

    def command(self) -> list[str]:
        static: Config = {
            "global": {"checkNewVersion": False, "sendAnonymousUsage": False},
            "entryPoints": {
                "web": {"address": f":{self.ports[0]}", "asDefault": True},
                "websecure": {"address": f":{self.ports[1]}"},
            },
            "providers": {"file": {"directory": str(self.routes.parent), "watch": True}},
            "serversTransport": {"maxIdleConnsPerHost": IDLE_CONNECTIONS},
            "log": {"level": "ERROR"},
        }
        if self.is_logged:
            static["accessLog"] = {"filePath": str(self.dir / "access.log"), "bufferingSize": 100}
        path = self.dir / "traefik.yml"
        path.write_text(json.dumps(static))
        return [self.program, f"--configFile={path}"]

    def reload(self, _pid: int) -> None:
        self.staged.replace(self.routes)

    def config(self, more_hosts: list[str]) -> Config:
        routers: Config = {
            host.replace(".", "-"): {"rule": f"Host(`{host}`)", "service": "web"}
            for host in [self.host, *more_hosts]
        }
        site = routers[self.host.replace(".", "-")]
        routers["secure"] = site | {"entryPoints": ["websecure"], "tls": {}}
        service = {"loadBalancer": {"servers": [{"url": f"http://{self.backend}"}]}}
        certificate = {"certFile": self.pem, "keyFile": self.pem}
        return {
            "http": {"routers": routers, "services": {"web": service}},
            "tls": {"stores": {"default": {"defaultCertificate": certificate}}},
        }


class Caddy(Peer):
    name = "Caddy"
    program = "caddy"
    first_port = 11080

    def command(self) -> list[str]:
        homes = [f"XDG_{kind}_HOME={self.dir}" for kind in ("CONFIG", "DATA")]
        return ["env", *homes, self.program, "run", f"--config={self.routes}"]

    def reload(self, pid: int) -> None:
        self.staged.replace(self.routes)
        os.kill(pid, signal.SIGUSR1)

    def server(self, port: int, hosts: list[str]) -> Config:
        proxy = {
            "handler": "reverse_proxy",
            "upstreams": [{"dial": self.backend}],
            "transport": {
                "protocol": "http",
                "keep_alive": {"max_idle_conns_per_host": IDLE_CONNECTIONS},
            },
        }
        routes = [
            {"match": [{"host": [host]}], "handle": [proxy], "terminal": True} for host in hosts
        ]
        # Without this, an unknown host gets an empty 200, which looks like a route that works.
        unknown = {"handle": [{"handler": "static_response", "status_code": 404}]}
        return {
            "listen": [f":{port}"],
            "routes": [*routes, unknown],
            "automatic_https": {"disable": True},
            **({"logs": {}} if self.is_logged else {}),
        }

    def config(self, more_hosts: list[str]) -> Config:
        # The clients name no host in the handshake, so a tag selects the certificate.
        certificate = {"certificate": self.pem, "key": self.pem, "tags": ["site"]}
        policy = {"certificate_selection": {"any_tag": ["site"]}}
        secure = self.server(self.ports[1], [self.host]) | {"tls_connection_policies": [policy]}
        servers = {"plain": self.server(self.ports[0], [self.host, *more_hosts]), "secure": secure}

        logs: Config = {"default": {"level": "ERROR", "exclude": ["http.log.access"]}}
        if self.is_logged:
            writer = {"output": "file", "filename": str(self.dir / "access.log"), "roll": False}
            logs["access"] = {"writer": writer, "include": ["http.log.access"]}
        return {
            "admin": {"disabled": True, "config": {"persist": False}},
            "logging": {"logs": logs},
            "apps": {
                "http": {"servers": servers},
                "tls": {"certificates": {"load_files": [certificate]}},
            },
        }
