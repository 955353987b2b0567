//! Network partitions between one node of three and the others, in one or both directions.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Instant;

use pontoon_network::Partitions;
use serde_json::json;

use super::consul::curl;
use super::failure::{other_names, wait_for_leader};
use super::traffic::{run_hello, spread_hello};
use crate::harness::{require, scenario};
use crate::workload::Workload;
use crate::world::{World, cluster_of_managers, text, wait_until};

const NAMES: [&str; 3] = ["a", "b", "c"];

scenario!(three_nodes: start_cluster => [
    a_partitioned_leader_recovers,
    a_follower_that_cannot_send_recovers,
    a_partitioned_worker_recovers,
]);

/// Three managers with the application `hello`.
struct Cluster {
    world: World,
    /// A pod for requests to services, by node.
    client_pods: BTreeMap<String, String>,
}

fn start_cluster() -> Option<Cluster> {
    let world = cluster_of_managers(&NAMES)?;
    let client_pods = start_client_pods(&world);
    run_hello(&world, "a");
    Some(Cluster { world, client_pods })
}

fn a_partitioned_leader_recovers(Cluster { world, client_pods }: &Cluster) {
    require("curl");
    let leader = wait_for_leader(world, "a");
    assert_eq!(anonymous_readiness(world, &leader), "ok200");
    partition_and_heal(world, &leader, client_pods);
}

fn a_partitioned_worker_recovers(Cluster { world, client_pods }: &Cluster) {
    world.pontoon("a", &["node", "demote", "c"]).expect_ok();
    wait_until("c is a worker", || {
        (world.json_or_null("c", &["status"])["role"] == "worker").then_some(())
    });
    world.wait_for_nodes("a", 3);
    partition_and_heal(world, "c", client_pods);
}

/// The response to `/readyz` for a client without a certificate: the body, and directly after it
/// the status code.
fn anonymous_readiness(world: &World, at: &str) -> String {
    curl(world, at, &["-k", "-w", "%{http_code}", "https://127.0.0.1:6443/readyz"]).expect_ok().out
}

/// Disconnects a node, and checks that the others replace its pods and that it recovers.
fn partition_and_heal(world: &World, lost: &str, client_pods: &BTreeMap<String, String>) {
    spread_hello(world, "a");
    let role = text(&world.json(lost, &["status"])["role"]);
    let [remaining, _] = other_names(lost);
    world.pontoon_on_host(&["machine", "disconnect", lost]).expect_ok();
    let disconnected_at = Instant::now();
    let machines = world.pontoon_on_host(&["machine", "ls"]).expect_ok().out;
    let is_disconnected = |line: &&str| line.contains("running, disconnected");
    let disconnected: Vec<&str> = machines.lines().filter(is_disconnected).collect();
    assert!(disconnected.len() == 1 && disconnected[0].starts_with(lost), "{machines}");
    let written_without_it = format!("written-without-the-{role}");
    wait_until("the other managers accept writes", || {
        world.create_config_map(remaining, &written_without_it).ok()
    });
    println!(
        "{lost} is disconnected: the others accept writes after {:?}",
        disconnected_at.elapsed()
    );
    wait_until("six pods run on the other nodes", || {
        let pods = world.ready_pods(remaining, "hello");
        (pods.len() == 6 && pods.iter().all(|(_, node)| node != lost)).then_some(())
    });
    println!(
        "{lost} is disconnected: its pods run elsewhere after {:?}",
        disconnected_at.elapsed()
    );
    let is_manager = role == "manager";
    if is_manager {
        assert_refused_writes(world, lost);
    }
    world.pontoon_on_host(&["machine", "connect", lost]).expect_ok();
    let connected_at = Instant::now();
    wait_for_recovery(world, lost, client_pods);
    println!(
        "{lost} is connected again: all nodes have recovered after {:?}",
        connected_at.elapsed()
    );
    if is_manager {
        wait_until("the partitioned manager has caught up", || {
            (world.config_map_names(lost)? == world.config_map_names(remaining)?).then_some(())
        });
    }
    let names = world.config_map_names(remaining).unwrap();
    assert!(names.contains(&written_without_it) && !names.contains("from-minority"), "{names:?}");
}

/// A manager without a quorum refuses writes with the reason.
fn assert_refused_writes(world: &World, lost: &str) {
    wait_until("it has noticed the partition", || {
        (world.json_or_null(lost, &["status"])["leader"] == "none").then_some(())
    });
    let error = world.create_config_map(lost, "from-minority").unwrap_err();
    let missing_quorum = "3 managers, 1 reachable; 2 are needed";
    assert!(error.contains(missing_quorum), "{error}");
    assert!(error.contains("can be neither read nor changed"), "{error}");
    // Clients without a certificate get no information about the managers.
    let message = anonymous_readiness(world, lost);
    assert!(message.ends_with("500") || message.ends_with("503"), "{message}");
    assert!(!message.contains("managers") && !message.contains("reachable"), "{message}");
    let status = world.json(lost, &["status"]);
    assert!(text(&status["problem"]).contains(missing_quorum), "{status}");
    // Lists are still printed, with a warning.
    let nodes = world.pontoon(lost, &["node", "ls"]).expect_ok();
    assert!(nodes.err.contains("this list may be outdated"), "{}", nodes.err);
    assert!(NAMES.iter().all(|name| nodes.out.contains(name)), "{}", nodes.out);
    let members = world.pontoon(lost, &["members"]).expect_ok();
    assert!(members.err.contains(missing_quorum), "{}", members.err);
}

/// Checks that the node that was lost runs exactly its assigned pods, and not those that were
/// replaced; and that requests to the service from every node reach exactly the ready pods.
fn wait_for_recovery(world: &World, lost: &str, client_pods: &BTreeMap<String, String>) {
    let [manager, _] = other_names(lost);
    world.wait_for_nodes(manager, 3);
    wait_until("the replaced pods are gone", || {
        let assigned = assigned_pod_count(world, manager, lost)?;
        (world.pod_processes(lost).len() == assigned).then_some(())
    });
    let ready_pods: BTreeSet<String> =
        world.ready_pods(manager, "hello").into_iter().map(|(pod, _)| pod).collect();
    assert_eq!(ready_pods.len(), 6);
    for node in NAMES {
        wait_until(&format!("DNS and services work on {node}"), || {
            // The service balances over its pods in turn, so that each gets two requests.
            let request_count = 12;
            let client_pod = &client_pods[node];
            let responders =
                world.responding_pods(manager, client_pod, "http://hello/", request_count);
            (responders.into_iter().collect::<BTreeSet<_>>() == ready_pods).then_some(())
        });
    }
}

/// The number of pods that are bound to a node, as the manager `at` lists them.
pub(super) fn assigned_pod_count(world: &World, at: &str, node: &str) -> Option<usize> {
    let pods = world.json_or_null(at, &["ps", "-A"]);
    let pods = pods["items"].as_array()?.iter();
    Some(pods.filter(|pod| pod["spec"]["nodeName"] == node).count())
}

/// Starts a client pod on each node for requests to services, and returns the pods by node. They
/// belong to a DaemonSet, so they are not replaced when a node is lost.
fn start_client_pods(world: &World) -> BTreeMap<String, String> {
    let path = "/apis/apps/v1/namespaces/default/daemonsets";
    let labels = json!({ "app": "observer" });
    let container = json!({ "name": "observer", "image": "pontoon.local/hello" });
    let template =
        json!({ "metadata": { "labels": labels }, "spec": { "containers": [container] } });
    let spec = json!({ "selector": { "matchLabels": labels }, "template": template });
    let daemon_set = json!({ "apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": { "name": "observer" }, "spec": spec });
    world.api_create("a", path, &daemon_set);
    let pods = world.wait_for_pods("a", "observer", 3);
    pods.into_iter().map(|(pod, node)| (node, pod)).collect()
}

/// Packets of one follower, `muted`, do not reach the other nodes, but it receives theirs. The
/// others must replace its pods, and still accept writes.
fn a_follower_that_cannot_send_recovers(Cluster { world, client_pods }: &Cluster) {
    spread_hello(world, "a");
    let leader_name = wait_for_leader(world, "a");
    let [muted, _] = other_names(&leader_name);
    // Packets from the first to the second address of each pair are dropped. Those in the other
    // direction arrive.
    let dropped_pairs =
        other_names(muted).map(|other| (world.address(muted), world.address(other)));
    let partition = OneWayPartition::start(dropped_pairs.into());
    wait_until("the pods run on connected nodes", || {
        let pods = world.ready_pods(&leader_name, "hello");
        (pods.len() == 6 && pods.iter().all(|(_, node)| node != muted)).then_some(())
    });
    let revision = || world.json(&leader_name, &["status"])["revision"].as_u64();
    let revision_before = revision();
    world.run_app(&leader_name, "more", &Workload::hello());
    assert!(revision() > revision_before, "the store accepts writes");
    drop(partition);
    let connected_at = Instant::now();
    wait_for_recovery(world, muted, client_pods);
    println!(
        "{muted} is connected again: all nodes have recovered after {:?}",
        connected_at.elapsed()
    );
}

/// Packet filter rules on the host, through which the packets of machines pass. They are removed
/// when this is dropped.
struct OneWayPartition {
    runtime: tokio::runtime::Runtime,
    partitions: Partitions,
}

impl OneWayPartition {
    fn start(dropped_pairs: BTreeSet<(Ipv4Addr, Ipv4Addr)>) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        // Other tests of this process have tables, too, and each replaces its whole table.
        let table = format!("pontoon-it-one-way-{}", std::process::id());
        let partitions = Partitions::new(&table).unwrap();
        runtime.block_on(partitions.set(dropped_pairs)).unwrap();
        OneWayPartition { runtime, partitions }
    }
}

impl Drop for OneWayPartition {
    fn drop(&mut self) {
        if let Err(error) = self.runtime.block_on(self.partitions.set(BTreeSet::new())) {
            eprintln!("remove the packet filter rules: {error}");
        }
    }
}
