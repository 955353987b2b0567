//! Containers of `docker run`, with the unpatched command line of Docker. They run busybox, as the
//! image `box:1`.

use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use super::kubectl::clients::{DEADLINE, with_deadline};
use super::kubectl::{box_archive, split_words};
use crate::api::send_request;
use crate::harness::{require, scenario};
use crate::world::{CommandOutput, World, cluster_of_managers, run_with_input, wait_until};

/// The timeout of a request to a container, also on a loaded machine.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs `docker` with the node's socket. Arguments with spaces are in single quotes.
fn docker_with_input(world: &World, line: &str, input: &str) -> CommandOutput {
    let mut command = Command::new(require("docker"));
    let socket = world.run_dir("a").join("docker.sock");
    command.env("DOCKER_HOST", format!("unix://{}", socket.display()));
    command.args(split_words(line));
    run_with_input(with_deadline(&command, DEADLINE), input)
}

fn docker(world: &World, line: &str) -> CommandOutput {
    docker_with_input(world, line, "")
}

/// The output of a command that must succeed.
#[track_caller]
fn output(world: &World, line: &str) -> String {
    docker(world, line).expect_ok().out
}

scenario!(one_node: set_up => [
    clients_get_output_and_exit_codes,
    files_and_volumes_are_kept,
    logs_outlive_a_crash_and_their_container,
    ports_and_names_are_reached,
    states_change_and_outlive_the_daemon (after logs_outlive_a_crash_and_their_container),
    removed_containers_leave_no_pods (after
        clients_get_output_and_exit_codes,
        files_and_volumes_are_kept,
        ports_and_names_are_reached,
        states_change_and_outlive_the_daemon
    ),
]);

fn set_up() -> Option<World> {
    require("busybox");
    require("docker");
    let world = cluster_of_managers(&["a"])?;
    let imported = output(&world, &format!("import {} box:1", box_archive(&world)));
    assert!(imported.starts_with("sha256:"), "{imported}");
    Some(world)
}

/// Clients get all output and the exit code, however short the program is.
fn clients_get_output_and_exit_codes(world: &World) {
    for _ in 0..3 {
        let ended = docker(world, "run --rm box:1 sh -c 'echo out; echo err >&2; exit 7'");
        assert_eq!((ended.code, &*ended.out, &*ended.err), (Some(7), "out\n", "err\n"));
    }
    let typed = docker_with_input(world, "run --rm --interactive box:1 cat", "typed\n");
    assert_eq!((typed.code, &*typed.out), (Some(0), "typed\n"));
    let missing = docker(world, "run --rm box:1 nosuch");
    assert!(missing.code == Some(127) && missing.err.contains("not found"), "{}", missing.err);
    let denied = docker(world, "run --rm box:1 /bin");
    assert!(denied.code == Some(126) && denied.err.contains("is a directory"), "{}", denied.err);
    let wrong = docker(world, "run --rm --blkio-weight 300 box:1 true");
    assert!(wrong.code == Some(125) && wrong.err.contains("BlkioWeight"), "{}", wrong.err);
}

/// A container keeps its files until it is removed, and a volume longer.
fn files_and_volumes_are_kept(world: &World) {
    output(world, "run --detach --name files --volume data:/data box:1 sleep 600");
    let host_file = world.machine_dir("a").join("copied");
    std::fs::write(&host_file, "from the host\n").unwrap();
    output(world, &format!("cp {} files:/tmp/copied", host_file.display()));
    output(world, "exec files sh -c 'cat /tmp/copied > /data/kept'");
    output(world, "exec files busybox chmod +x /data/kept");
    for (command, cause) in
        [("files /data/kept", "exec format error"), ("-w /absent files true", "directory /absent")]
    {
        let failed = docker(world, &format!("exec {command}"));
        let printed = format!("{}{}", failed.out, failed.err);
        assert!(failed.code == Some(126) && printed.contains(cause), "{printed}");
    }
    output(world, "restart -t 0 files");
    assert_eq!(output(world, "exec files cat /tmp/copied"), "from the host\n");
    output(world, "exec files busybox ln -s copied /tmp/link");
    output(world, &format!("cp --follow-link files:/tmp/link {}.link", host_file.display()));
    assert!(host_file.with_extension("link").is_file());
    output(world, "kill files");
    let exited = output(world, "ps --all --filter status=exited");
    assert!(exited.contains("files"), "`kill` waits for the end: {exited}");
    output(world, &format!("cp files:/tmp/copied {}.back", host_file.display()));
    let back = std::fs::read_to_string(host_file.with_extension("back")).unwrap();
    assert_eq!(back, "from the host\n");
    assert!(output(world, "diff files").contains("A /tmp/copied"));
    output(world, "rm files");
    assert_eq!(output(world, "run --rm --volume data:/data box:1 cat /data/kept"), back);
    the_only_node_keeps_scheduled_snapshots(world, "data");
    output(world, "volume rm data");
}

fn the_only_node_keeps_scheduled_snapshots(world: &World, volume: &str) {
    let set = wait_until("the volume has a claim", || {
        Some(world.pontoon("a", &["volume", "set", volume, "--snapshots", "1h"])).filter(|it| it.ok)
    });
    assert!(set.err.contains("on the same disk as the volume"), "{set:?}");
    wait_until("the schedule has taken a snapshot", || {
        world.run_leader_job("copy-schedules");
        let listed = world.pontoon("a", &["volume", "ls", "--snapshots"]).expect_ok().out;
        listed.contains(" schedule ").then_some(())
    });
    let problems = world.pontoon("a", &["problems"]).out;
    assert!(!problems.contains("no other node"), "{problems}");
}

fn logs_outlive_a_crash_and_their_container(world: &World) {
    let script = "[ -e /again ] && echo recovered && exec sleep 600; echo crashed; >/again; exit 1";
    output(world, &format!("run -d --name talker --restart on-failure box:1 sh -c '{script}'"));
    let has_both_runs = |line: &str| {
        let log = world.pontoon("a", &split_words(line)).out;
        log.matches("crashed").count() == 1 && log.matches("recovered").count() == 1
    };
    let pod = wait_until("its pod is listed", || {
        let pods = world.api_get("a", "/api/v1/namespaces/default/pods")?;
        let mut names = pods["items"].as_array()?.iter().map(|pod| &pod["metadata"]["name"]);
        names.find_map(|name| name.as_str().filter(|it| it.starts_with("talker"))).map(String::from)
    });
    wait_until("the log of its previous run is read", || {
        has_both_runs(&format!("logs {pod} --previous")).then_some(())
    });

    output(world, "stop -t 0 talker");
    assert!(has_both_runs("logs talker --since 1h"));
    output(world, "start talker");
    output(world, "rm --force talker");
    let found = world.pontoon("a", &split_words("logs talker --grep crashed")).expect_ok().out;
    assert_eq!(found.lines().count(), 1, "{found}");
}

/// A published port is reached from outside, and a container by its name in their network.
fn ports_and_names_are_reached(world: &World) {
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

fn states_change_and_outlive_the_daemon(world: &World) {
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
    let update = "update --memory 64m --memory-swap 96m --pids-limit 50 --restart on-failure state";
    assert_eq!(output(world, update).trim(), "state", "no warning follows the name");
    let usage = output(world, "stats --no-stream --format '{{.MemUsage}}' state");
    assert!(usage.contains("/ 64MiB"), "{usage}");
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

fn removed_containers_leave_no_pods(world: &World) {
    let all = output(world, "ps --all --quiet");
    assert_eq!(all, "", "all containers were removed");
    wait_until("no pod is left", || {
        let path = "/api/v1/namespaces/default/pods";
        let (_, pods) = world.api_request("a", "GET", path, &Value::Null).ok()?;
        pods["items"].as_array()?.is_empty().then_some(())
    });
}
