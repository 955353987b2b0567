"""What Pontoon itself uses on one server with ten typical apps, with HTTPS and backups on.

`$PONTOON_IMAGES` is the directory with the archives that `crates/app/pontoon/tests/images/make`
builds from Debian's packages.
"""

# This is closer to what you'll see. The server runs three Miniflux apps with PostgreSQL, two
# WordPress sites with MariaDB, two nginx sites with Redis, and three more nginx sites, all with
# HTTPS. The benchmark takes a backup, waits 60 s, and then measures for 60 s without traffic. The
# results exclude the apps' own processes.

# The other parts have no annotations.
# mypy: allow-untyped-calls

import contextlib
import http.client
import os
import ssl
import time
from argparse import Namespace
from functools import partial
from pathlib import Path

from cluster import Cluster, comm
from load import Cgroup, CpuOfOthers
from memory import cpu_seconds, memory_mb
from proxy import children
from table import Table

ARCHIVES = ("mariadb", "miniflux", "nginx", "postgres", "redis", "wordpress")
# Long enough for what a daemon does once a minute.
REST_SECONDS, MEASURED_SECONDS = 60, 60
FEEDS = """
  web:
    image: miniflux/miniflux:2.3.3
    x-ports: ["{host}:8080/https"]
    environment: {{RUN_MIGRATIONS: 1}}
    healthcheck: {{test: [CMD, /usr/bin/miniflux, -healthcheck, auto], start_period: 2m}}
"""
BLOG = """
  web:
    image: wordpress:7.1
    x-ports: ["{host}:80/https"]
    environment:
      {{WORDPRESS_DB_HOST: db, WORDPRESS_DB_USER: wordpress, WORDPRESS_DB_PASSWORD: secret}}
    volumes: ["site:/var/www/html"]
    depends_on: {{db: {{condition: service_healthy}}}}
  db:
    image: mariadb:11.8
    environment:
      MARIADB_ROOT_PASSWORD: secret
      MARIADB_DATABASE: wordpress
      MARIADB_USER: wordpress
      MARIADB_PASSWORD: secret
    volumes: ["db:/var/lib/mysql"]
    # Only for the start: WordPress returns 500 until MariaDB is ready, which fails the deploy.
    healthcheck:
      test: [CMD, healthcheck.sh, --connect, --innodb_initialized]
      interval: 24h
      start_period: 2m
volumes: {{site: {{}}, db: {{}}}}
"""
SITE = """
  web:
    image: nginx:1.30
    x-ports: ["{host}:80/https"]
    volumes: ["./site.conf:/etc/nginx/conf.d/site.conf:ro"]
"""
SITE_WITH_CACHE = f"""{SITE}  cache:
    image: redis:8.2
    volumes: ["cache:/data"]
volumes: {{{{cache: {{{{}}}}}}}}
"""
APPS = [FEEDS] * 3 + [BLOG] * 2 + [SITE_WITH_CACHE] * 2 + [SITE] * 3


def responds(address: str, host: str) -> bool:
    """Whether the app itself responds. A new WordPress redirects to its setup."""
    # The certificate is the cluster's own.
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    with contextlib.closing(http.client.HTTPSConnection(address, timeout=10, context=tls)) as https:
        https.request("GET", "/", headers={"Host": host})
        return https.getresponse().status < http.client.INTERNAL_SERVER_ERROR


def deploy(cluster: Cluster, directory: Path, services: str) -> None:
    node, name = cluster.names[0], directory.name
    directory.mkdir()
    compose = f"name: {name}\nservices:{services.format(host=f'{name}.test')}"
    (directory / "compose.yaml").write_text(compose)
    (directory / "site.conf").write_text("server { listen 80; return 200 hello; }\n")
    if services == FEEDS:
        cluster.on(node, "db", "add", "postgres:17", "--stack", name)
    cluster.on(node, "deploy", str(directory))
    is_up = partial(responds, cluster.machine(node)["address"], f"{name}.test")
    cluster.wait_until(is_up, f"{name} responds", pause=0.5)


def measure(options: Namespace, rows: Table, group: Cgroup) -> None:
    archives = os.environ.get("PONTOON_IMAGES")
    if not archives:
        raise FileNotFoundError("set PONTOON_IMAGES, which `cargo xtask setup --env` prints")

    password = {"RESTIC_PASSWORD": "a password for the benchmark"}
    with Cluster(options, 1, environment=password, own_programs=True) as cluster:
        node = cluster.names[0]
        for name in ARCHIVES:
            cluster.on(node, "image", "load", str(Path(archives, f"{name}.tar").resolve()))
        cluster.on(node, "backup", "setup", str(options.scratch / "backups-of-apps"))
        for number, services in enumerate(APPS):
            deploy(cluster, options.scratch / f"app{number}", services)
        cluster.on(node, "backup", "now")
        time.sleep(REST_SECONDS)

        daemon, shims = cluster.daemon(node), cluster.shims()
        proxy = next(pid for pid in children(daemon) if comm(pid) == "pontoon-proxy")
        processes = [daemon, proxy, *shims]
        with CpuOfOthers(group) as others:
            before = sum(map(cpu_seconds, processes))
            time.sleep(MEASURED_SECONDS)
            share = (sum(map(cpu_seconds, processes)) - before) / MEASURED_SECONDS * 100
        rss, anonymous = memory_mb(daemon, ("Rss", "Anonymous"))
        pss = sum(memory_mb(pid)[1] for pid in processes)

    what = f"one server with {len(APPS)} apps and backups, idle"
    text = f"{rss:.1f} MB ({anonymous:.1f} anonymous)"
    rows.add(f"{what}: the daemon's RSS", (rss, text, others))
    text = f"{pss:.1f} MB, {share:.2f} % of a core"
    rows.add(f"{what}: PSS of the daemon, the proxy and {len(shims)} shims", (pss, text, others))
