//! Containers of `docker run`, with the unpatched command line of Docker. They run busybox, as the
//! image `box:1`.

use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use pontoon_testing::skip_or_fail;
use serde_json::Value;

use super::kubectl::{BUSYBOX, box_archive, is_installed, split_words};
use crate::api::send_request;
use crate::world::{CommandOutput, World, cluster_of_managers, run_with_input, wait_until};

/// The timeout of a request to a container, also on a loaded machine.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// The versions of `docker` on this computer: the installed one, and that of Debian 11, which CI
/// has beside its Consul.
pub(super) fn docker_programs() -> &'static [PathBuf] {
    static PROGRAMS: OnceLock<Vec<PathBuf>> = OnceLock::new();
    let works = |program: &PathBuf| {
        let version = Command::new(program).arg("--version").output();
        version.is_ok_and(|version| version.status.success())
    };
    PROGRAMS.get_or_init(|| {
        let consul = std::env::var_os("PONTOON_CONSUL").map(PathBuf::from);
        let of_debian = consul.map(|consul| consul.with_file_name("docker"));
        [Some("docker".into()), of_debian].into_iter().flatten().filter(works).collect()
    })
}

/// Runs `docker` with the node's socket. Arguments with spaces are in single quotes.
fn docker_with_input(world: &World, line: &str, input: &str) -> CommandOutput {
    let mut command = Command::new(&docker_programs()[0]);
    let socket = world.run_dir("a").join("docker.sock");
    command.env("DOCKER_HOST", format!("unix://{}", socket.display()));
    command.args(split_words(line));
    run_with_input(command, input)
}

fn docker(world: &World, line: &str) -> CommandOutput {
    docker_with_input(world, line, "")
}

/// The output of a command that must succeed.
#[track_caller]
fn output(world: &World, line: &str) -> String {
    docker(world, line).expect_ok().out
}

#[test]
fn containers_run_as_in_docker() {
    if !is_installed(BUSYBOX) {
        return;
    }
    if docker_programs().is_empty() {
        return skip_or_fail("`docker run` is not tested: docker is not installed");
    }
    let Some(world) = cluster_of_managers(&["a"]) else { return };
    let imported = output(&world, &format!("import {} box:1", box_archive(&world)));
    assert!(imported.starts_with("sha256:"), "{imported}");
    check_exit_codes(&world);
    check_files(&world);
    check_networks(&world);
    check_states(&world);
    let all = output(&world, "ps --all --quiet");
    assert_eq!(all, "", "all containers were removed");
    // Their pods, too.
    wait_until("no pod is left", || {
        let path = "/api/v1/namespaces/default/pods";
        let (_, pods) = world.api_request("a", "GET", path, &Value::Null).ok()?;
        pods["items"].as_array()?.is_empty().then_some(())
    });
}

/// Clients get all output and the exit code, however short the program is.
fn check_exit_codes(world: &World) {
    for _ in 0..3 {
        let ended = docker(world, "run --rm box:1 sh -c 'echo out; echo err >&2; exit 7'");
        assert_eq!((ended.code, &*ended.out, &*ended.err), (Some(7), "out\n", "err\n"));
    }
    let typed = docker_with_input(world, "run --rm --interactive box:1 cat", "typed\n");
    assert_eq!((typed.code, &*typed.out), (Some(0), "typed\n"));
    let missing = docker(world, "run --rm box:1 nosuch");
    assert!(missing.code == Some(127) && missing.err.contains("not found"), "{}", missing.err);
    let wrong = docker(world, "run --rm --cpuset-cpus 0 box:1 true");
    assert!(wrong.code == Some(125) && wrong.err.contains("CpusetCpus"), "{}", wrong.err);
}

/// A container keeps its files until it is removed, and a volume longer.
fn check_files(world: &World) {
    output(world, "run --detach --name files --volume data:/data box:1 sleep 600");
    let host_file = world.machine_dir("a").join("copied");
    std::fs::write(&host_file, "from the host\n").unwrap();
    output(world, &format!("cp {} files:/tmp/copied", host_file.display()));
    output(world, "exec files sh -c 'cat /tmp/copied > /data/kept'");
    output(world, "restart -t 0 files");
    assert_eq!(output(world, "exec files cat /tmp/copied"), "from the host\n");
    output(world, "exec files busybox ln -s copied /tmp/link");
    output(world, &format!("cp --follow-link files:/tmp/link {}.link", host_file.display()));
    assert!(host_file.with_extension("link").is_file());
    output(world, "kill files");
    // Now the container is stopped.
    wait_until("the container has ended", || {
        output(world, "ps --all --filter status=exited").contains("files").then_some(())
    });
    output(world, &format!("cp files:/tmp/copied {}.back", host_file.display()));
    let back = std::fs::read_to_string(host_file.with_extension("back")).unwrap();
    assert_eq!(back, "from the host\n");
    assert!(output(world, "diff files").contains("A /tmp/copied"));
    output(world, "rm files");
    assert_eq!(output(world, "run --rm --volume data:/data box:1 cat /data/kept"), back);
    output(world, "volume rm data");
}

/// A published port is reached from outside, and a container by its name in their network.
fn check_networks(world: &World) {
    output(world, "network create back");
    let serve = "'echo served > /tmp/index.html; exec busybox httpd -f -p 80 -h /tmp'";
    let options = "--detach --name server --network back --publish 8080:80";
    output(world, &format!("run {options} box:1 sh -c {serve}"));
    let port = SocketAddr::from((world.address("a"), 8080));
    let served = wait_until("the published port responds", || {
        let stream = TcpStream::connect_timeout(&port, REQUEST_TIMEOUT).ok()?;
        stream.set_read_timeout(Some(REQUEST_TIMEOUT)).ok()?;
        Some(send_request(stream, "server", "GET", "/", "").ok()?.1)
    });
    assert_eq!(served, "served\n");
    // The static busybox cannot resolve names in other applets.
    let fetch = r#"'address=$(busybox nslookup server | busybox sed -n "s/^Address: //p")
        printf "GET / HTTP/1.0\r\n\r\n" | busybox nc -w 5 $address 80'"#;
    wait_until("a container reaches another one by its name", || {
        let fetched = docker(world, &format!("run --rm --network back box:1 sh -c {fetch}"));
        fetched.out.ends_with("served\n").then_some(())
    });
    output(world, "rm --force server");
}

fn check_states(world: &World) {
    output(world, "create --name state box:1 sh -c 'echo started; exec sleep 600'");
    output(world, "start state");
    wait_until("the container has written its log", || {
        (output(world, "logs state") == "started\n").then_some(())
    });
    output(world, "pause state");
    let refused = docker(world, "exec state true").expect_error();
    assert!(refused.contains("is paused"), "{refused}");
    output(world, "unpause state");
    assert_eq!(docker(world, "exec state sh -c 'exit 6'").code, Some(6));
    assert!(output(world, "top state").contains("sleep 600"));
    output(world, "update --memory 64m --memory-swap 96m --pids-limit 50 state");
    wait_until("the running container has its first limits", || {
        let usage = output(world, "stats --no-stream --format '{{.MemUsage}}' state");
        usage.contains("/ 64MiB").then_some(())
    });
    // The container goes on while the daemon does not run, and is known afterwards.
    let id = output(world, "ps --quiet --no-trunc");
    world.kill_daemon("a");
    wait_until("the next daemon knows the container", || {
        (docker(world, "ps --quiet --no-trunc").out == id).then_some(())
    });
    wait_until("commands run in it again", || {
        (docker(world, "exec state echo again").out == "again\n").then_some(())
    });
    output(world, "rm --force state");
}
