//! A cluster of the older binary is upgraded node by node, while its pods talk to each other.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;

use super::run;
use super::upgrade::previous_binary;
use crate::harness::scenario;
use crate::world::{PodConnection, World, binary, machines, wait_until};

const NODES: [&str; 3] = ["a", "b", "c"];

scenario!(plain: plain_cluster => [
    connections_survive_and_become_direct,
    a_rollback_returns_to_the_overlay (after connections_survive_and_become_direct),
], if previous_binary().is_some());

scenario!(encrypted: encrypted_cluster => [
    connections_survive_in_the_tunnel,
], if previous_binary().is_some());

fn plain_cluster() -> Option<World> {
    old_cluster("encryption=false")
}

fn encrypted_cluster() -> Option<World> {
    old_cluster("encryption=true")
}

fn connections_survive_and_become_direct(world: &World) {
    for (node, connection) in NODES.iter().zip(upgrade_all(world)) {
        wait_until("the connection is direct", || connection.is_direct(world, node).then_some(()));
    }
}

fn a_rollback_returns_to_the_overlay(world: &World) {
    let connection = PodConnection::open(world, "a", "b");
    install(world, "b", &fs::canonicalize(previous_binary().unwrap()).unwrap());

    PodConnection::open(world, "a", "b").exchange();

    // The older daemon would not notice if its pods' packets were lost on a direct route.
    let filter = "add table outer; add chain outer in { type filter hook prerouting priority 0; }
        add rule outer in iifname eth0 ip saddr 10.244.0.0/16 drop";
    world.run_inside("a", &["nft", filter]).expect_ok();
    connection.exchange();
}

fn connections_survive_in_the_tunnel(world: &World) {
    for (node, connection) in NODES.iter().zip(upgrade_all(world)) {
        wait_until("the node has measured its paths", || {
            let status = world.json_or_null(node, &["status"]);
            let paths = status["paths"].as_object()?.values();
            let up = paths.filter(|path| path["state"] == "up" && path["route"] == "wireguard");
            (up.count() == NODES.len() - 1).then_some(())
        });
        assert!(!connection.is_direct(world, node));
    }
}

/// A manager and two workers, with a pod on each.
fn old_cluster(setting: &str) -> Option<World> {
    let (previous, world) = (previous_binary()?, machines(&NODES)?);
    for node in NODES {
        world.kill(node);
        fs::remove_dir_all(world.data_dir(node)).unwrap();
        fs::create_dir(world.data_dir(node)).unwrap();
        run(Command::new("cp").arg(&previous).arg(installed(&world, node)));
        let start = world.pontoon_on_host_command(&["machine", "start", node]);
        run(Command::new(installed(&world, node)).args(start.get_args()));
    }
    world.form_cluster(&["a"]);
    let program = installed(&world, "a");
    world.run_inside("a", &[program.to_str().unwrap(), "settings", "set", setting]).expect_ok();
    for node in &NODES[1..] {
        world.join(node, "a", "worker").expect_ok();
    }

    let labels = json!({"app": "hello"});
    let pod = json!({"containers": [{"name": "hello", "image": "pontoon.local/hello"}]});
    let template = json!({"metadata": {"labels": labels}, "spec": pod});
    let spec = json!({"selector": {"matchLabels": labels}, "template": template});
    let set = json!({"metadata": {"name": "hello"}, "spec": spec});
    world.api_create("a", "/apis/apps/v1/namespaces/default/daemonsets", &set);
    world.wait_for_pods("a", "hello", NODES.len());
    Some(world)
}

/// The file that a machine's init starts as the daemon.
fn installed(world: &World, node: &str) -> PathBuf {
    world.machine_dir(node).join("pontoon")
}

/// Returns a connection from each node's pod to that of the next, which was busy all the time.
fn upgrade_all(world: &World) -> [PodConnection; 3] {
    let connect = || {
        [("a", "b"), ("b", "c"), ("c", "a")].map(|(from, to)| PodConnection::open(world, from, to))
    };
    let (connections, starts) = (connect(), world.container_starts("a", "hello"));

    for node in NODES {
        std::thread::scope(|scope| {
            let upgrade = scope.spawn(|| install(world, node, binary()));
            wait_until(&format!("{node} is upgraded"), || {
                connections.iter().for_each(PodConnection::exchange);
                upgrade.is_finished().then_some(())
            });
        });
        connect().iter().for_each(PodConnection::exchange);
    }

    assert_eq!(world.container_starts("a", "hello"), starts);
    connections
}

/// Restarts a node's daemon from another binary.
fn install(world: &World, node: &str, program: &Path) {
    let pods = world.wait_for_pods("a", "hello", NODES.len());
    fs::remove_file(installed(world, node)).unwrap();
    symlink(program, installed(world, node)).unwrap();
    world.kill_daemon(node);

    wait_until("the new daemon runs", || {
        let script = "readlink /proc/$(pgrep -nf '^[^ ]*pontoon daemon')/exe";
        let running = world.run_inside(node, &["sh", "-c", script]).out;
        (Path::new(running.trim()) == fs::canonicalize(program).unwrap()).then_some(())
    });
    world.wait_for_adoption("a", pods.iter().map(|(pod, _)| pod));
    world.wait_for_nodes("a", NODES.len());
}
