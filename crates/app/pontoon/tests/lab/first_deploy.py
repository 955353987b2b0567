"""Scenarios that follow the README from a laptop, on different kinds of server.

They only run the README's commands, and commands that Pontoon prints. The support table in the
install guide lists their results.
"""

import contextlib
import shutil
import tarfile
import textwrap
from collections.abc import Iterator
from pathlib import Path

from clusters import CURL, certificate_authority
from downloads import DOWNLOAD_HOST, DOWNLOAD_TEXT, DOWNLOAD_URL, REGISTRY_OPTIONS, download_server
from laptop import CLUSTER_PORTS, Laptop, client_binary, laptop_for, open_ports, provider_firewall
from machines import HOST, Server, run, until
from published_ports import NFT, SAVE_NFTABLES
from servers import REPOSITORY, SHARE, Lab, check, check_equal, say

DOMAIN = "app.example.com"
#: Each version repeats the download, because the step before it changes.
DOCKERFILE = f"""FROM busybox
WORKDIR /www
COPY version .
RUN timeout 30 wget -q -O download {DOWNLOAD_URL}
EXPOSE 8000
CMD trap exit TERM; echo "$LOG_LEVEL" > log-level; echo listening; httpd -f -p 8000 & wait
"""
#: Like the rules in Oracle Cloud's Ubuntu images, these only allow SSH, and forward nothing.
ORACLE_RULES = """*filter
-A INPUT -m state --state RELATED,ESTABLISHED -j ACCEPT
-A INPUT -p icmp -j ACCEPT
-A INPUT -i lo -j ACCEPT
-A INPUT -p tcp -m state --state NEW -m tcp --dport 22 -j ACCEPT
-A INPUT -j REJECT --reject-with icmp-host-prohibited
-A FORWARD -j REJECT --reject-with icmp-host-prohibited
COMMIT
"""


@contextlib.contextmanager
def internet(lab: Lab, server: Server) -> Iterator[Path]:
    """Runs a name server, a CA, a registry and a download server. Yields the CA's certificate."""
    with certificate_authority(lab, server) as root, download_server(lab):
        record = f'{{"host": "{DOWNLOAD_HOST}.", "addresses": ["{HOST}"]}}'
        run(*CURL, "--data", record, f"http://{HOST}:8055/add-a")
        yield root


@contextlib.contextmanager
def disposable(lab: Lab, server: Server) -> Iterator[Server]:
    """Boots a new server, and removes it unless the scenario fails."""
    client_binary()
    yield lab.fresh(server)
    lab.down()


def show(command: str, output: str) -> str:
    say(f"$ {command}\n{textwrap.indent(output, '    ')}".rstrip())
    return output


def in_terminal(server: Server, command: str) -> str:
    """Runs a command in a terminal on the server, and answers yes if it asks a question."""
    return show(command, run(*server.ssh("-tt"), f"TERM=dumb {command}", stdin="y\n"))


def on_laptop(laptop: Laptop, command: str) -> str:
    return show(command, laptop.sh(command))


def page(laptop: Laptop, path: str, options: str = "") -> str:
    """Requests a page by the site's domain, and verifies its certificate."""
    return laptop.sh(f"curl -fsS --max-time 10 {options} https://{DOMAIN}/{path}")


def deploy(laptop: Laptop, version: str, options: str = "") -> None:
    (laptop.project / "Dockerfile").write_text(DOCKERFILE)
    (laptop.project / "version").write_text(version)
    output = on_laptop(laptop, f"pontoon deploy {options}")
    check(f"https://{DOMAIN}" in output, "`deploy` didn't print the URL")
    check("warning" not in output.lower(), "`deploy` printed a warning")

    served = until("the site has a certificate", lambda: page(laptop, "version"), timeout=120)
    check_equal("the version", served, version)
    check_equal("the build's download", page(laptop, "download"), DOWNLOAD_TEXT)


def manage(laptop: Laptop) -> None:
    on_laptop(laptop, "pontoon env set LOG_LEVEL=debug")
    check_equal("the variable", page(laptop, "log-level"), "debug")
    on_laptop(laptop, "pontoon scale web=3")
    check("listening" in on_laptop(laptop, "pontoon logs web"), "the app's log line is missing")
    download = laptop.sh(f"pontoon exec web -- timeout 30 wget -q -O - {DOWNLOAD_URL}")
    check(DOWNLOAD_TEXT in download, f"the app can't download: {download}")


def check_health(server: Server, laptop: Laptop) -> None:
    server.sh("pontoon doctor")
    # After a reboot, the downtime stays in the list for a while as "recovering".
    _, *problems = on_laptop(laptop, "pontoon problems").splitlines()
    check(all(" recovering " in row for row in problems), "the cluster has problems")
    check_equal("open cluster ports", open_ports(server, *CLUSTER_PORTS), [])


def follow_readme(lab: Lab, server: Server, second: Server | None = None, save: str = "") -> None:
    """Installs and deploys, and deploys again after a reboot. Then adds the second server.

    `save` is the script that keeps the firewall's new rules, if Pontoon asks the user to do that.
    """
    with internet(lab, server) as root, laptop_for(server, root) as laptop:
        in_terminal(server, f"/lab/pontoon install {REGISTRY_OPTIONS}")
        authority = f"--server https://{HOST}:14000/dir --ca-file /lab/pebble.pem"
        in_terminal(server, f"pontoon acme enable --accept-terms {authority}")

        on_laptop(laptop, "pontoon login root@my-server")
        deploy(laptop, "one", f"--host {DOMAIN}")
        manage(laptop)
        check_health(server, laptop)

        if save:
            server.sh(save)
        server.reboot()
        until("the site is back after a reboot", lambda: page(laptop, "version"), timeout=300)
        deploy(laptop, "two")
        check_health(server, laptop)

        if second:
            add_server(server, second, laptop)


def add_server(first: Server, second: Server, laptop: Laptop) -> None:
    """Step 3 of the README. The new server must serve the site, and close its cluster ports."""
    in_terminal(first, f"pontoon firewall allow --node {second.address}")
    token = first.sh("pontoon join-token --quiet worker")
    join = f"--join {token}@{first.address}:2377"
    in_terminal(second, f"/lab/pontoon install {join} {REGISTRY_OPTIONS}")

    deploy(laptop, "three")
    check(second.name in on_laptop(laptop, "pontoon ps -o wide"), "the new server has no replica")
    at_second = f"--resolve {DOMAIN}:443:{second.address}"
    for _ in range(6):
        # The requests take turns between the replicas, so some go to the other server.
        check_equal("the version", page(laptop, "version", at_second), "three")
    check_health(second, laptop)


def behind_firewall(lab: Lab, enable: str, list_rules: str, save: str = "") -> None:
    """Follows the README on two servers that each run the script `enable` first."""
    with disposable(lab, lab.servers[0]) as first:
        second = lab.up(2)[1]
        for server in (first, second):
            server.sh(enable)
        rules = first.sh(list_rules)
        follow_readme(lab, first, second, save)

        output = in_terminal(first, "pontoon uninstall --purge --force")
        check("warning" not in output, "`uninstall` printed a warning")
        check_equal("the rules after `uninstall`", first.sh(list_rules), rules)


def deploy_ufw(lab: Lab) -> None:
    """The README from a laptop, with ufw that only allows SSH, at a limited rate."""
    behind_firewall(lab, "ufw limit ssh; ufw --force enable", "ufw status verbose")


def deploy_firewalld(lab: Lab) -> None:
    """The README from a laptop, with firewalld's default zone."""
    enable = "systemctl enable --now firewalld; firewall-cmd --state"
    behind_firewall(lab, enable, "firewall-cmd --permanent --list-all-zones")


def deploy_iptables(lab: Lab) -> None:
    """The README from a laptop, with iptables rules like Oracle Cloud's."""
    enable = f"""
        tar -C / --keep-directory-symlink -xf iptables-persistent.tar
        mkdir -p /etc/iptables
        printf %s '{ORACLE_RULES}' > /etc/iptables/rules.v4
        systemctl enable --now netfilter-persistent
        iptables -S | grep REJECT
    """
    behind_firewall(lab, enable, "iptables -S; cat /etc/iptables/rules.v4")


def deploy_nftables(lab: Lab) -> None:
    """The README from a laptop, with an nftables.conf that only allows SSH."""
    behind_firewall(lab, NFT.enable, "nft list table inet filter", save=SAVE_NFTABLES)


def deploy_unprivileged(lab: Lab) -> None:
    """The README from a laptop, in a user namespace like that of an unprivileged LXC container."""
    with disposable(lab, lab.unprivileged) as server, provider_firewall():
        id_map = server.sh("cat /proc/self/uid_map").split()
        check_equal("the server's user IDs", id_map, ["0", str(server.root_id), "65536"])
        follow_readme(lab, server)


def deploy_openrc(lab: Lab) -> None:
    """The README from a laptop, with OpenRC and an sshd that forwards no ports."""
    with disposable(lab, lab.openrc) as server, provider_firewall():
        follow_readme(lab, server)


def share_release() -> Path:
    """Packages the two binaries as /lab/release, and signs them with a new key."""
    release = SHARE / "release"
    shutil.rmtree(release, ignore_errors=True)
    build = ["env", "DPKG_DEB_COMPRESSOR_TYPE=none", str(REPOSITORY / "packaging/build")]
    run(*build, "--program", SHARE / "pontoon", release)

    version = run(client_binary(), "--version").split()[1]
    name = f"pontoon-client-{version}-linux-x86_64"
    with tarfile.open(release / f"{name}.tar.gz", "w:gz", compresslevel=1) as archive:
        archive.add(client_binary(), f"{name}/pontoon")

    key = Path("release.key")
    key.unlink(missing_ok=True)
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
    run(REPOSITORY / "packaging/sign", key, f"http://{DOWNLOAD_HOST}", release)
    return release


def release(lab: Lab) -> None:
    """The release workflow's smoke tests, on a server that runs Docker, as GitHub's runners do."""
    with disposable(lab, lab.servers[0]) as server, internet(lab, server):
        smoke_tests = REPOSITORY / "packaging/smoke"
        show("smoke/client.py", run(smoke_tests / "client.py", share_release()))

        shutil.copy(smoke_tests / "deploy", SHARE / "smoke-deploy")
        server.mount_share()
        server.sh("systemctl start docker")
        command = f"/lab/smoke-deploy /lab/release {DOWNLOAD_URL} {REGISTRY_OPTIONS}"
        show(command, server.sh(f"{command} 2>&1"))
