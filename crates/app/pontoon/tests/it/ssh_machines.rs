//! Servers as machines: `pontoon machine create --ssh-host` with Debian's sshd. Then `install`,
//! `upgrade` and `uninstall` on such a server. It is a set of namespaces (`tests/ssh/server`), so
//! that an installation does not change the host.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{require, scenario};
use crate::world::{CommandOutput, WAIT_TIMEOUT, binary, in_network, text, wait_until};

scenario!(one_server: set_up => [
    machines_are_listed,
    a_name_is_used_once,
    the_docker_api_comes_to_the_client,
    the_kubeconfig_comes_to_the_client,
    commands_and_files_arrive_unchanged,
    the_node_is_stopped_and_started,
    removal_ends_the_node (after the_kubeconfig_comes_to_the_client),
    a_node_is_installed_upgraded_and_uninstalled (after removal_ends_the_node),
]);

/// A server with sshd, and a client in its network.
struct SshServer {
    /// The server's files, and those of the client.
    dir: TempDir,
    /// The process that keeps its namespaces.
    holder: Child,
}

impl SshServer {
    /// Starts it; `None` if the test is skipped.
    fn start() -> Option<Self> {
        if !pontoon_test_support::is_root() {
            return None;
        }
        for program in ["sshd", "ssh", "scp", "ssh-keygen", "ip"] {
            require(program);
        }
        let dir = tempfile::tempdir().unwrap();
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/ssh/server");
        let holder = Command::new("unshare")
            .args(["--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"])
            .arg(script)
            .arg(dir.path())
            .stdin(Stdio::null())
            .spawn()
            .unwrap();
        let mut server = Self { dir, holder };
        server.write_client();
        wait_until("the server listens", || {
            assert!(server.is_running(), "the server has exited");
            let pid = server.pid();
            let known_hosts = server.dir.path().join("known_hosts");
            let connect = || std::net::TcpStream::connect("127.0.0.1:2222").ok().map(drop);
            known_hosts.exists().then(|| in_network(pid, connect)).flatten()
        });
        Some(server)
    }

    /// Writes an `ssh` that knows this server, for the client's PATH.
    fn write_client(&self) {
        let known_hosts = self.dir.path().join("known_hosts");
        let script = format!(
            "#!/bin/sh\nexec {} -F none -o UserKnownHostsFile={} \"$@\"\n",
            require("ssh").display(),
            known_hosts.display()
        );
        fs::create_dir(self.dir.path().join("bin")).unwrap();
        let path = self.dir.path().join("bin/ssh");
        fs::write(&path, script).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn is_running(&mut self) -> bool {
        matches!(self.holder.try_wait(), Ok(None))
    }

    fn pid(&self) -> u64 {
        u64::from(self.holder.id())
    }

    /// The client's `--data-dir`.
    fn data_dir(&self) -> PathBuf {
        self.dir.path().join("client")
    }

    /// Runs `pontoon machine` as the client.
    fn machine(&self, args: &[&str]) -> CommandOutput {
        let mut command = Command::new(binary());
        let path = std::env::var("PATH").unwrap();
        command.env("PATH", format!("{}/bin:{path}", self.dir.path().display()));
        command.arg("--data-dir").arg(self.data_dir()).arg("machine").args(args);
        command.stdin(Stdio::null());
        in_network(self.pid(), move || crate::world::run(command))
    }

    /// Runs a script on the server.
    fn run(&self, script: &str) -> CommandOutput {
        let dir = self.dir.path();
        let mut command = Command::new(dir.join("bin/ssh"));
        command.arg("-i").arg(dir.join("key")).args(["-p", "2222", "root@127.0.0.1", script]);
        command.stdin(Stdio::null());
        in_network(self.pid(), move || crate::world::run(command))
    }

    /// The JSON output of `pontoon machine`.
    fn json(&self, args: &[&str]) -> Value {
        let output = self.machine(&[args, &["--output", "json"]].concat()).expect_ok().out;
        serde_json::from_str(&output).unwrap()
    }

    /// Makes the server a machine with this name.
    fn create(&self, name: &str) -> CommandOutput {
        let key = self.dir.path().join("key").display().to_string();
        let address = ["--ssh-host", "127.0.0.1", "--ssh-port", "2222", "--ssh-user", "root"];
        self.machine(
            &[&["create", "--driver", "ssh"], &address[..], &["--ssh-key", &key, name]].concat(),
        )
    }

    /// The state of a machine in the list.
    fn state(&self, name: &str) -> String {
        let list = self.json(&["ls"]);
        let machines = list["machines"].as_array().unwrap();
        let machine = machines.iter().find(|machine| machine["name"] == name).unwrap();
        assert_eq!(machine["driver"], "ssh");
        text(&machine["state"])
    }
}

impl Drop for SshServer {
    fn drop(&mut self) {
        // The client's relay to Docker's API, and the node's cgroups, would outlive the server.
        if self.is_running() && self.data_dir().join("machines/far").exists() {
            self.machine(&["rm", "--purge", "--force", "far"]);
        }
        self.holder.kill().ok();
        self.holder.wait().ok();
    }
}

/// The server is the machine `far`, and also the machine `same`.
fn set_up() -> Option<SshServer> {
    let server = SshServer::start()?;
    let created = server.create("far").expect_ok();
    assert!(created.out.contains("far runs at 127.0.0.1"), "{}", created.out);
    let same = server.create("same").expect_ok();
    assert!(same.out.contains("Pontoon runs on same already"), "{}", same.out);
    Some(server)
}

fn a_name_is_used_once(server: &SshServer) {
    assert!(server.create("far").expect_error().contains("already exists"));
}

fn machines_are_listed(server: &SshServer) {
    assert_eq!(server.state("far"), "running");
    assert_eq!(server.machine(&["ls", "--quiet"]).expect_ok().out, "far\nsame\n");
    assert_eq!(server.machine(&["ip", "far"]).expect_ok().out, "127.0.0.1\n");
}

fn the_node_is_stopped_and_started(server: &SshServer) {
    server.machine(&["stop", "far"]).expect_ok();
    assert_eq!(server.state("far"), "stopped");
    server.machine(&["start", "far"]).expect_ok();
    assert_eq!(server.state("far"), "running");
    assert!(server.machine(&["kill", "far"]).expect_error().contains("only local machines"));
}

fn removal_ends_the_node(server: &SshServer) {
    // It is the only manager, so it does not leave its cluster without being forced.
    assert!(server.machine(&["rm", "far"]).expect_error().contains("--force"));
    server.machine(&["rm", "--purge", "far"]).expect_ok();
    // The server has no node any more.
    assert_eq!(server.state("same"), "stopped");
    let error = server.machine(&["rm", "same"]).expect_error();
    assert!(error.contains("--force"), "{error}");
    server.machine(&["rm", "--force", "same"]).expect_ok();
    assert!(!server.data_dir().join("machines").exists());
}

/// Installs a node by hand, upgrades it, returns to the previous binary, and removes it.
fn a_node_is_installed_upgraded_and_uninstalled(server: &SshServer) {
    require("cmp");
    let current = binary().display();
    let install = format!("{current} install --node-name far --advertise-addr 192.0.2.7");
    let installed = server.run(&install).expect_ok().out;
    for text in ["(far) is the first manager", "pontoon deploy", "install --join PNTN-1-"] {
        assert!(installed.contains(text), "{installed}");
    }
    let json = |command: &str| -> Value {
        let output = server.run(&format!("pontoon {command} --output json")).out;
        serde_json::from_str(&output).unwrap_or_default()
    };
    wait_until("the node is ready", || {
        let is_ready = json("node ls")["nodes"][0]["status"] == "Ready";
        (is_ready && json("status")["ready"] == true).then_some(())
    });
    let cluster = text(&json("status")["cluster"]);

    // The same binary with one more byte.
    let next = server.dir.path().join("next");
    fs::copy(binary(), &next).unwrap();
    fs::OpenOptions::new().append(true).open(&next).unwrap().write_all(b"\n").unwrap();
    let next = next.display();
    let upgraded = server.run(&format!("pontoon upgrade {next} --all")).expect_ok().out;
    assert!(upgraded.contains("`pontoon upgrade --rollback` returns"), "{upgraded}");
    server.run(&format!("cmp {next} /usr/local/bin/pontoon")).expect_ok();
    server.run("pontoon upgrade --rollback").expect_ok();
    server.run(&format!("cmp {current} /usr/local/bin/pontoon")).expect_ok();
    assert_eq!(text(&json("status")["cluster"]), cluster);

    let removed = server.run("pontoon uninstall").expect_ok().out;
    assert!(removed.contains("state and your images are still in /var/lib/pontoon"), "{removed}");
    assert!(removed.contains("run `rm -r /var/lib/pontoon`"), "{removed}");
    server.run("test ! -e /usr/local/bin/pontoon && test -e /var/lib/pontoon").expect_ok();
}

fn the_docker_api_comes_to_the_client(server: &SshServer) {
    let docker_host = text(&server.json(&["env", "far"])["DOCKER_HOST"]);
    let ping = || {
        let mut stream = UnixStream::connect(docker_host.strip_prefix("unix://").unwrap()).unwrap();
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        stream.write_all(b"GET /_ping HTTP/1.0\r\nHost: docker\r\n\r\n").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    };
    for _ in 0..2 {
        let response = ping();
        assert!(response.contains(" 200 OK") && response.ends_with("OK"), "{response}");
    }
}

/// Makes the server the only manager of a cluster.
fn the_kubeconfig_comes_to_the_client(server: &SshServer) {
    let environment = server.json(&["env", "far"]);
    assert!(environment["KUBECONFIG"].is_null(), "it is in no cluster yet");
    let docker_host = text(&environment["DOCKER_HOST"]);
    let init = ["ssh", "far", "--", "pontoon", "init", "--advertise-addr", "192.0.2.7"];
    server.machine(&init).expect_ok();
    let environment = server.json(&["env", "far"]);
    assert_eq!(text(&environment["DOCKER_HOST"]), docker_host);
    let kubeconfig = fs::read_to_string(text(&environment["KUBECONFIG"])).unwrap();
    assert!(kubeconfig.contains("https://192.0.2.7:6443"), "{kubeconfig}");
}

fn commands_and_files_arrive_unchanged(server: &SshServer) {
    let file = server.dir.path().join("a file");
    fs::write(&file, "content").unwrap();
    server.machine(&["scp", "-q", file.to_str().unwrap(), "far:/root/a copy"]).expect_ok();
    let copy = server.machine(&["ssh", "far", "--", "cat", "/root/a copy"]).expect_ok();
    assert_eq!(copy.out, "content");
    // One word is a script. The directories of the installation are gone.
    let script = "echo $DOCKER_HOST; ls $HOME/pontoon.* | wc -l";
    let out = server.machine(&["ssh", "far", script]).expect_ok().out;
    assert_eq!(out, "unix:///run/pontoon/docker.sock\n0\n");
    assert_eq!(server.machine(&["ssh", "far", "--", "sh", "-c", "exit 7"]).code, Some(7));
}
