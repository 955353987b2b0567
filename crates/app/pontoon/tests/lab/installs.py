"""Scenarios about the service on one server: install, upgrade, uninstall and the .deb."""

from pathlib import Path

from machines import Server, run, until
from servers import REPOSITORY, SHARE, Lab, check, check_equal, has_binary, say
from workloads import APPS, create, exists, template

#: A binary that passes the checks before an upgrade, but whose daemon does not start.
BROKEN_BINARY = """#!/bin/sh
case "$*" in *--help) exit ;; esac
case $1 in
--version) echo pontoon 9.9.9 ;;
install) new=/usr/local/bin/pontoon.new && cp "$0" $new && mv $new /usr/local/bin/pontoon ;;
*) exit 1 ;;
esac
"""
OWN_UNIT = """[Unit]
After=network-online.target
[Service]
Type=notify
Environment=PONTOON_MAX_PODS=50
ExecStart=/usr/local/bin/pontoon daemon --node-name first
TimeoutStartSec=5min
KillMode=process
Restart=always
[Install]
WantedBy=multi-user.target
"""
FILES = "find /usr/local /opt /etc /sys/fs/cgroup -name '*pontoon*'"


def hello_process(server: Server) -> str:
    """Waits until the pod runs. Its status alone may be older than the start of the daemon."""
    script = "pontoon ps | grep '^hello.* 1/1 .*Running' > /dev/null; pgrep -of '^/pontoon hello'"
    return until("hello runs", lambda: server.sh(script))


def run_hello(server: Server) -> str:
    if not exists(server, f"{APPS}/deployments", "hello"):
        pod = {"containers": [{"name": "hello", "image": "pontoon.local/hello"}]}
        create(server, f"{APPS}/deployments", "hello", template("hello", pod))
    return hello_process(server)


def check_nothing_runs(server: Server) -> None:
    left = "pgrep -a pontoon; ip -brief link | grep pontoon; nft list tables | grep pontoon"
    check_equal("left behind", server.sh(f"set +e; {left}; true"), "")


def service(lab: Lab) -> None:
    """`install` keeps its options, and pods survive a restart and stop gracefully at a reboot."""
    server = lab.bare(1)[0]
    server.sh(
        """
        /lab/pontoon doctor
        /lab/pontoon install --label disk=ssd --max-pods 50
        systemctl is-active pontoon
        systemctl is-active pontoon-pods
        systemctl is-enabled pontoon
        grep max-pods=50 /etc/default/pontoon
        """
    )
    before = run_hello(server)
    server.sh("systemctl restart pontoon")
    check_equal("the pod's process after a restart", hello_process(server), before)
    server.sh("/lab/pontoon install; grep disk=ssd /etc/default/pontoon")
    say("the pod has survived a restart, and a second install has kept the options")

    server.reboot()
    hello_process(server)
    log = server.sh("pontoon logs --previous $(pontoon ps | awk '/^hello/ { print $1 }')")
    check("stopped" in log, f"the pod was not stopped gracefully:\n{log}")
    order = server.sh("journalctl -b -1 -o cat -u pontoon-pods -u pontoon | grep '^Stopped '")
    check("stop of Pontoon's pods" in order.splitlines()[-2], f"the daemon stopped first:\n{order}")
    say("the pod runs again after a reboot, which stopped it gracefully and before the daemon")


def rollback(lab: Lab) -> None:
    """Pods survive an upgrade of one server, its rollback, and an upgrade that fails."""
    server = lab.installed()
    before = run_hello(server)

    def check_runs(binary: str) -> None:
        check(has_binary(server, binary), f"{binary} is not installed")
        server.sh("systemctl is-active pontoon")
        check_equal("the pod's process", hello_process(server), before)
        check_equal("kept files", server.sh("ls /usr/local/lib/pontoon"), "previous")

    (SHARE / "next").write_bytes((SHARE / "pontoon").read_bytes() + b"\n")
    for argument, binary in [
        ("/lab/next", "/lab/next"),
        ("--rollback", "/lab/pontoon"),
        ("--rollback", "/lab/next"),
    ]:
        server.sh(f"pontoon upgrade {argument}")
        check_runs(binary)
        say(f"the pod has survived `upgrade {argument}`")

    (SHARE / "broken").write_text(BROKEN_BINARY)
    server.refusal("pontoon upgrade /lab/broken")
    check_runs("/lab/next")
    say("a broken upgrade was rolled back, and the pod has survived it")


def uninstall(lab: Lab) -> None:
    """`uninstall` leaves only the cluster's state, and `--purge` nothing."""
    server = lab.installed()
    run_hello(server)
    cluster_id = "pontoon status | awk '/^Cluster/ { print $2 }'"
    before = server.sh(cluster_id)

    server.sh("pontoon uninstall")
    check_nothing_runs(server)
    check_equal("files left", server.sh(FILES), "")
    check_equal("units left", server.sh("systemctl list-units --all --no-legend 'pontoon*'"), "")
    server.sh("/lab/pontoon install")
    check_equal("the cluster", server.sh(cluster_id), before)
    hello_process(server)
    say("`uninstall` has kept the state for the next install")

    server.sh("pontoon uninstall --purge; test ! -e /var/lib/pontoon")
    check_nothing_runs(server)
    say("`uninstall --purge` has removed the data")


def own_unit(lab: Lab) -> None:
    """`install` replaces a unit that was written by hand, and moves to another prefix."""
    server = lab.bare(1)[0]
    server.sh("install /lab/pontoon /usr/local/bin/pontoon")
    server.sh("cat > /etc/systemd/system/pontoon.service", stdin=OWN_UNIT)
    server.sh("systemctl daemon-reload; systemctl start pontoon; pontoon init")
    before = run_hello(server)

    server.sh("/lab/pontoon install")
    server.sh("grep node-name=first /etc/default/pontoon; grep MAX_PODS /etc/default/pontoon")
    check_equal("the pod's process", hello_process(server), before)
    say("the unit's options were migrated")

    server.sh("/lab/pontoon install --prefix /opt/pontoon; test ! -e /usr/local/bin/pontoon")
    server.sh("/opt/pontoon/bin/pontoon uninstall --purge")
    server.sh("rm /etc/systemd/system/pontoon.service.old")
    check_equal("files left", server.sh(FILES), "")
    say("the installation was moved to another prefix, and removed")


def package(lab: Lab) -> None:
    """The .deb is installed, reinstalled, removed and purged."""
    build = ["env", "DPKG_DEB_COMPRESSOR_TYPE=none", str(REPOSITORY / "packaging/build")]
    packages = run(*build, "--program", SHARE / "pontoon", "packages")
    Path(packages.splitlines()[-1]).replace(SHARE / "pontoon.deb")

    server = lab.bare(1)[0]
    server.sh("dpkg -i /lab/pontoon.deb")
    check(not server.succeeds("systemctl is-active pontoon"), "the package has started the daemon")
    server.sh("pontoon install --label disk=hdd")
    run_hello(server)
    server.sh("dpkg -i /lab/pontoon.deb")
    hello_process(server)
    say("the package was installed twice")

    server.sh("systemctl stop pontoon; systemctl mask --runtime pontoon; dpkg --remove pontoon")
    check_nothing_runs(server)
    server.sh("grep disk=hdd /etc/default/pontoon; systemctl unmask --runtime pontoon")
    say("the package was removed while the daemon could not start")

    server.sh("dpkg -i /lab/pontoon.deb; pontoon install")
    hello_process(server)
    server.sh("dpkg --purge pontoon; test ! -e /var/lib/pontoon; test ! -e /etc/default/pontoon")
    check_nothing_runs(server)
    say("the package was purged")
