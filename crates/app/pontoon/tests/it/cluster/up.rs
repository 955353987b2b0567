//! `pontoon up`, a daemon that also creates or joins a cluster: on a new node, on a member, and
//! with other ports. In most cases it is a second daemon in a machine, with the node name `second`.

use std::fs;
use std::process::Command;

use super::misuse::{ListenerProtocol, occupy_port};
use crate::harness::{require, tests};
use crate::terminal::Background;
use crate::workload::Workload;
use crate::world::{World, machines_with_variables, text, wait_until};

tests![a_node_can_join_with_other_ports];

/// `pontoon up` instead of a machine's own daemon.
pub(super) struct CreatedByUp {
    machine: &'static str,
    process: Background,
}

impl CreatedByUp {
    /// Creates a cluster with a range of its own for pods.
    pub(super) fn start(world: &World, machine: &'static str) -> Self {
        world.keep_daemon_down(machine);
        wait_until("the daemon is down", || (!world.is_up(machine)).then_some(()));
        let cgroup = world.cgroup_parent(machine);
        let pod_range = "10.50.0.0/20";
        let up = ["machine", "ssh", machine, "--", "pontoon", "up", "--node-name", machine];
        let options = ["--cgroup-parent", &cgroup, "--cluster-cidr", pod_range];
        let mut up = world.pontoon_on_host_command(&[&up[..], &options].concat());
        let process = Background::spawn(&mut up);
        let line = process.out.next_line().unwrap_or_else(|| process.err.remaining());
        assert!(line.contains(&format!("This node ({machine}) is the first manager")), "{line}");
        assert_eq!(world.json(machine, &["status"])["clusterCidr"], pod_range);
        Self { machine, process }
    }

    /// Ends it. The machine's own daemon, which runs `pontoon daemon`, continues with its state.
    pub(super) fn replace_by_daemon(self, world: &World) {
        let Self { machine, process } = self;
        world.run_inside(machine, &["pkill", "-TERM", "-f", "pontoon.* up"]).expect_ok();
        process.finish().expect_ok();
        world.let_daemon_restart(machine);
        wait_until("the daemon leads the cluster", || {
            (world.json_or_null(machine, &["status"])["leader"] == machine).then_some(())
        });
    }
}

/// `TOKEN@ADDRESS`, with which `pontoon up --join` joins the cluster of this manager.
pub(super) fn join_target(world: &World, manager: &str, role: &str) -> String {
    let token = world.json(manager, &["join-token", role]);
    format!("{}@{}", text(&token["token"]), text(&token["address"]))
}

/// A `pontoon up` command for the second daemon in a machine, with its own directories.
/// `join_target` is the value of `--join`.
fn up(world: &World, machine: &str, join_target: &str) -> Command {
    let dir = world.machine_dir(machine);
    let (second_data_dir, second_run_dir) = (dir.join("data2"), dir.join("run2"));
    let args = ["machine", "ssh", machine, "--", "pontoon", "--data-dir"];
    let mut command = world.pontoon_on_host_command(&args);
    command.arg(second_data_dir).arg("--run-dir").arg(second_run_dir);
    command.args(["up", "--node-name", "second", "--cgroup-parent"]);
    command.arg(world.cgroup_parent(machine)).args(["--join", join_target]);
    command
}

/// Ends the second daemon in a machine.
fn stop_second_daemon(world: &World, machine: &str) {
    world.run_inside(machine, &["pkill", "-TERM", "-f", "up --node-name second"]).expect_ok();
}

/// Runs `pontoon up` until it prints a line, which says whether it has joined, and returns the
/// line. Checks meanwhile that the join token is not in the process list, and afterwards that the
/// log is readable text.
fn first_line(world: &World, machine: &str, mut up: Command) -> String {
    let daemon = Background::spawn(&mut up);
    let Some(line) = daemon.out.next_line() else { panic!("{:?}", daemon.finish()) };
    // The daemon replaces the token in its command line. Otherwise all users could see it.
    let processes = world.run_inside(machine, &["pgrep", "-a", "-f", "up --node-name second"]);
    let token_prefix = "PNTN-";
    assert!(!processes.expect_ok().out.contains(token_prefix), "the token is in the process list");
    stop_second_daemon(world, machine);
    let log = daemon.finish().err;
    assert!(log.contains(" INFO the daemon listens"), "{log}");
    assert!(!log.contains('{') && !log.contains("Some("), "the log has JSON or Rust values: {log}");
    line
}

/// A second daemon in b, which itself is in no cluster, joins the cluster of a by `up`, and reports
/// its membership when it is started again. `other_cluster` is the [`join_target`] of another one.
pub(super) fn assert_second_daemon_joins(world: &World, other_cluster: &str) {
    let cluster_of_a = join_target(world, "a", "worker");
    let joined = first_line(world, "b", up(world, "b", &cluster_of_a));
    assert!(joined.contains("(second) is a worker of the cluster."), "{joined}");
    // Again, with the token in a file.
    let (token, address_of_a) = cluster_of_a.split_once('@').unwrap();
    let token_file = world.machine_dir("b").join("token");
    fs::write(&token_file, token).unwrap();
    let mut up_with_token_file = up(world, "b", address_of_a);
    up_with_token_file.arg("--token-file").arg(token_file);
    let second_join = first_line(world, "b", up_with_token_file);
    assert!(second_join.contains("already a worker of that cluster"), "{second_join}");
    // The token can also be the standard input. This one is invalid.
    let join = ["join", "--token-file", "-", address_of_a];
    let result = world.pontoon_with_input("b", &join, "hello\n");
    assert!(result.expect_error().contains("must begin with PNTN-1-"));
    // A member of one cluster cannot join another.
    let output = Background::spawn(&mut up(world, "b", other_cluster)).finish();
    let message = output.err;
    assert_eq!(output.code, Some(1), "{message}");
    assert!(
        message.contains("another cluster's") && message.contains("pontoon leave"),
        "{message}"
    );
}

/// Some ports are the same on all nodes, such as those of the Kubernetes API and of VXLAN. Each
/// node can have its own ports for managers, gossip and the node API.
fn a_node_can_join_with_other_ports() {
    require("pkill");
    let variables = [("PONTOON_KUBE_PORT", "16443"), ("PONTOON_VXLAN_PORT", "14789")];
    let Some(world) = machines_with_variables(&["a", "b"], &variables) else { return };
    world.pontoon("a", &["init"]).expect_ok();
    let cluster_of_a = join_target(&world, "a", "manager");
    // Another program uses the default ports.
    let _occupied = [2377, 7946, 10250]
        .map(|port| occupy_port(&world, "b", port, ListenerProtocol::Tcp).unwrap());
    let _occupied_by_udp = occupy_port(&world, "b", 4789, ListenerProtocol::Udp).unwrap();
    let ports = ["--manager-port", "12377", "--gossip-port", "17946", "--node-api-port", "11250"];
    let vxlan_port = ["--vxlan-port", "4789"];
    let refused = Background::spawn(up(&world, "b", &cluster_of_a).args(ports).args(vxlan_port));
    let message = refused.finish().expect_error();
    assert!(
        message.contains("--vxlan-port 4789: all nodes of this cluster use port 14789"),
        "{message}"
    );
    assert_eq!(world.json("a", &["node", "ls"])["nodes"].as_array().unwrap().len(), 1);

    let second_daemon = Background::spawn(up(&world, "b", &cluster_of_a).args(ports));
    world.wait_for_nodes("a", 2);
    wait_until("it is a manager with the protocol version of the other", || {
        let nodes = world.json_or_null("a", &["node", "ls"]);
        let nodes = nodes["nodes"].as_array()?;
        let second = nodes.iter().find(|node| node["name"] == "second")?;
        let is_same_version = nodes.iter().all(|node| node["protocol"] == second["protocol"]);
        (second["managerStatus"] == "Reachable" && is_same_version).then_some(())
    });
    // Waits until `exec` works in the pods. On the second node it needs the node API, and so that
    // node's own port.
    world.run_app("a", "hello", &Workload::hello().replicas(2).port(80, 8080));
    let pods = world.wait_for_pods("a", "hello", 2);
    assert_ne!(pods[0].1, pods[1].1, "each node has a pod");
    world.wait_for_adoption("a", pods.iter().map(|(pod, _)| pod));
    wait_until("the pod of the other node responds", || {
        let responding = world.responding_pods("a", &pods[0].0, "http://hello/", 10);
        responding.contains(&pods[1].0).then_some(())
    });
    let endpoints = world.api_get("a", "/api/v1/namespaces/default/endpoints/kubernetes").unwrap();
    assert_eq!(endpoints["subsets"][0]["ports"][0]["port"], 16443);
    stop_second_daemon(&world, "b");
    second_daemon.finish();
}
