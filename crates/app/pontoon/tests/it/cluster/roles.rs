//! Promotion, demotion and removal of managers, and pods that move from and to nodes.

use std::collections::BTreeMap;

use serde_json::json;

use super::removal::{gossip_key, wait_for_removal};
use crate::harness::{require, scenario};
use crate::terminal::Background;
use crate::workload::Workload;
use crate::world::{
    ContainerStart, World, cluster_of_managers, machines_with_variable, text, wait_until,
};

scenario!(two_workers: set_up_workers => [
    an_unknown_node_is_reported,
    a_promoted_worker_keeps_its_pods,
    a_demoted_manager_keeps_its_pods (after a_promoted_worker_keeps_its_pods),
    a_drain_waits_for_the_disruption_budget,
    an_activated_node_gets_pods (after a_drain_waits_for_the_disruption_budget),
]);

scenario!(three_managers: set_up_managers => [
    the_first_manager_is_demoted_and_promoted,
    a_dead_manager_is_replaced,
    the_last_manager_is_not_demoted,
]);

/// The manager a and the workers b and c, with five pods of `hello`.
struct Cluster {
    world: World,
    /// The first starts of the pods.
    starts: BTreeMap<String, ContainerStart>,
    /// The ids of their processes on b.
    processes: Vec<String>,
}

fn set_up_workers() -> Option<Cluster> {
    require("pgrep");
    // This is the only cluster in which pods are rebalanced.
    let world = machines_with_variable(&["a", "b", "c"], "PONTOON_NO_REBALANCE", "false")?;
    world.pontoon("a", &["init"]).expect_ok();
    for worker in ["b", "c"] {
        world.join(worker, "a", "worker").expect_ok();
    }
    world.wait_for_nodes("a", 3);
    world.run_app("a", "hello", &Workload::hello().replicas(5).port(80, 8080));
    world.wait_for_pods("a", "hello", 5);
    let starts = world.container_starts("a", "hello");
    assert_eq!(starts.len(), 5);
    let processes = world.pod_processes("b");
    assert!(!processes.is_empty());
    Some(Cluster { world, starts, processes })
}

/// No pod was interrupted, as this manager sees it.
fn assert_same_pods(Cluster { world, starts, processes }: &Cluster, at: &str) {
    world.wait_for_pods(at, "hello", 5);
    world.wait_for_adoption(at, starts.keys());
    assert_eq!(world.container_starts(at, "hello"), *starts, "a container was restarted");
    assert_eq!(world.pod_processes("b"), *processes);
}

fn a_promoted_worker_keeps_its_pods(cluster: &Cluster) {
    let world = &cluster.world;
    world.pontoon("a", &["node", "promote", "b"]).expect_ok();
    wait_until("b is a manager", || {
        (world.json_or_null("b", &["node", "ls"])["nodes"].as_array()?.len() == 3).then_some(())
    });
    wait_until("b is a voting manager", || {
        (node(world, "b")?["managerStatus"] == "Reachable").then_some(())
    });
    world.wait_for_nodes("b", 3);
    assert_same_pods(cluster, "b");
    // b does the work of a manager: it accepts writes, and has an administrator's kubeconfig.
    assert_eq!(world.create_config_map("b", "created-at-b"), Ok(()));
    let kubeconfig = world.pontoon("b", &["kubeconfig", "--server", "a"]).expect_ok().out;
    let contexts = ["current-context: pontoon\n", "name: pontoon-b\n"];
    assert!(contexts.iter().all(|context| kubeconfig.contains(context)), "{kubeconfig}");
    // Two managers tolerate no more failures than one, and are more likely to fail.
    let status = world.json("a", &["status"]);
    assert!(text(&status["warning"]).contains("two managers"), "{status}");
    assert_eq!(status["managers"][1]["reachable"], true, "{status}");
}

fn a_demoted_manager_keeps_its_pods(cluster: &Cluster) {
    let world = &cluster.world;
    let demoted = world.pontoon("a", &["node", "demote", "b"]).expect_ok();
    assert!(demoted.err.contains("warning: one manager is left"), "{}", demoted.err);
    wait_until("b is a worker", || {
        (world.json_or_null("b", &["status"])["role"] == "worker").then_some(())
    });
    world.wait_for_nodes("a", 3);
    assert_same_pods(cluster, "a");
    assert!(!world.data_dir("b").join("store").exists(), "a worker has no store");
    let error = world.pontoon("a", &["node", "demote", "a"]).expect_error();
    assert!(error.contains("only manager"), "{error}");
    assert!(world.config_map_names("a").unwrap().contains("created-at-b"));
}

/// All commands for a node report an unknown name in the same way.
fn an_unknown_node_is_reported(Cluster { world, .. }: &Cluster) {
    for command in ["promote", "demote", "drain", "activate", "inspect", "rm"] {
        let result = world.pontoon("a", &["node", command, "nobody"]);
        assert_eq!(result.code, Some(1));
        let expected = "error: node \"nobody\" not found; see `pontoon node ls`\n";
        assert_eq!(result.err, expected, "{command}");
    }
}

/// `pontoon node drain` names the disruption budget that it waits for.
fn a_drain_waits_for_the_disruption_budget(Cluster { world, .. }: &Cluster) {
    let budgets = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    let budget = json!({
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": { "name": "all" },
        "spec": { "minAvailable": 5, "selector": { "matchLabels": { "app": "hello" } } },
    });
    world.api_create("a", budgets, &budget);
    let start_drain = || {
        let mut command = world.pontoon_on_host_command(&["--run-dir"]);
        command.arg(world.run_dir("a")).args(["node", "drain", "b"]);
        let drain = Background::spawn(&mut command);
        wait_until("the drain names the budget", || {
            let line = drain.err.next_line().expect("the drain waits");
            line.contains("The disruption budget all ").then_some(())
        });
        drain
    };
    let canceled = start_drain();
    world.pontoon("a", &["node", "activate", "b"]).expect_ok();
    assert_eq!(canceled.finish().code, Some(1));

    // The drain continues without its client, and the next client follows it.
    drop(start_drain());
    let drain = start_drain();
    let operations = world.pontoon("a", &["operations"]).expect_ok().out;
    assert_eq!(operations.matches("drain node b").count(), 2, "{operations}");
    let (code, response) =
        world.api_request("a", "DELETE", &format!("{budgets}/all"), &json!(null)).unwrap();
    assert_eq!(code, 200, "{response}");
    drain.finish().expect_ok();
    assert_eq!(node(world, "b").unwrap()["availability"], "Drained");
    wait_until("all pods run on a and c", || {
        let pods = world.ready_pods("a", "hello");
        (pods.len() == 5 && pods.iter().all(|(_, node)| node != "b")).then_some(())
    });
    wait_until("the node's history has the drain and the moves", || {
        let changes = world.pontoon("a", &["changes", "b"]).expect_ok().out;
        let expected = ["cordoned", "activated", "drained", "moved from b to"];
        expected.iter().all(|what| changes.contains(what)).then_some(())
    });
}

/// A drained node gets no pods until it is activated. Then it gets new pods, and also running ones,
/// which are rebalanced when all nodes have been ready for a minute.
fn an_activated_node_gets_pods(Cluster { world, .. }: &Cluster) {
    world.pontoon("a", &["node", "activate", "b"]).expect_ok();
    world.run_app("a", "more", &Workload::hello().replicas(4));
    for app in ["more", "hello"] {
        wait_until(&format!("a pod of {app} runs on b"), || {
            world.ready_pods("a", app).iter().any(|(_, node)| node == "b").then_some(())
        });
    }
}

fn set_up_managers() -> Option<World> {
    cluster_of_managers(&["a", "b", "c"])
}

fn the_last_manager_is_not_demoted(world: &World) {
    wait_until("b can be demoted", || {
        world.pontoon("a", &["node", "demote", "b"]).ok.then_some(())
    });
    wait_until("b is a worker", || {
        (world.json_or_null("b", &["status"])["role"] == "worker").then_some(())
    });
    // Demote the last two managers at the same time. One of them must remain.
    let [is_a_demoted, is_c_demoted] = std::thread::scope(|scope| {
        let threads = ["a", "c"]
            .map(|name| scope.spawn(move || world.pontoon("a", &["node", "demote", name]).ok));
        threads.map(|thread| thread.join().unwrap())
    });
    assert!(!(is_a_demoted && is_c_demoted), "both were demoted");
    let remaining = if is_a_demoted { "c" } else { "a" };
    wait_until("the remaining manager leads", || {
        (world.json_or_null(remaining, &["status"])["leader"] == remaining).then_some(())
    });
    assert_eq!(world.create_config_map(remaining, "goes-on"), Ok(()));
}

/// The first manager is demoted, and promoted again. The first log entry has a raft membership with
/// only that manager. If it rejoined with its old raft id and an empty log, it would elect itself.
fn the_first_manager_is_demoted_and_promoted(world: &World) {
    world.run_app("a", "hello", &Workload::hello().replicas(6));
    let pods = world.wait_for_pods("a", "hello", 6);
    let has_role =
        |role: &str| (world.json_or_null("a", &["status"])["role"] == role).then_some(());
    world.pontoon("b", &["node", "demote", "a"]).expect_ok();
    wait_until("the first manager is a worker", || has_role("worker"));
    assert!(
        !world.data_dir("a").join("admin.kubeconfig").exists(),
        "a worker has no administrator's kubeconfig"
    );
    let revision_before = world.json("b", &["status"])["revision"].as_u64();
    wait_until("it can be promoted again", || {
        world.pontoon("b", &["node", "promote", "a"]);
        has_role("manager")
    });
    wait_until("the first manager votes and is ready again", || {
        let nodes = world.json_or_null("b", &["node", "ls"]);
        let node = nodes["nodes"].as_array()?.iter().find(|node| node["name"] == "a")?;
        let is_voter = ["Leader", "Reachable"].iter().any(|word| node["managerStatus"] == *word);
        (is_voter && node["role"] == "manager" && node["status"] == "Ready").then_some(())
    });
    for machine in ["a", "b", "c"] {
        wait_until("every manager has the state", || {
            let status = world.json_or_null(machine, &["status"]);
            let nodes = world.json_or_null(machine, &["node", "ls"]);
            let has_all_nodes = nodes["nodes"].as_array().is_some_and(|nodes| nodes.len() == 3);
            (has_all_nodes && status["revision"].as_u64() >= revision_before).then_some(())
        });
    }
    assert_eq!(world.ready_pods("b", "hello"), pods, "no pod was replaced");
}

/// While c is off, b is needed for the quorum. c is removed, deletes its store when it returns, and
/// joins again.
fn a_dead_manager_is_replaced(world: &World) {
    let old_key = gossip_key(world, "a");
    world.kill("c");
    wait_until("c is not ready", || (node(world, "c")?["status"] == "NotReady").then_some(()));
    let error = world.pontoon("a", &["node", "demote", "b"]).expect_error();
    assert!(error.contains("no quorum") && error.contains("start c again"), "{error}");
    assert_eq!(node(world, "b").unwrap()["role"], "manager", "the demotion did not start");
    // The command fails as long as gossip considers c alive.
    wait_until("the dead manager is removed", || {
        world.pontoon("a", &["node", "rm", "c", "--yes"]).ok.then_some(())
    });
    assert!(world.data_dir("c").join("store").exists());
    assert!(world.data_dir("c").join("admin.kubeconfig").exists());
    world.start("c");
    wait_for_removal(world, "c");
    assert!(!world.data_dir("c").join("store").exists(), "the store is deleted");
    assert!(!world.data_dir("c").join("admin.kubeconfig").exists());
    // The other two nodes stay connected while their gossip key is rotated.
    world.wait_for_nodes("a", 2);
    wait_until("both nodes have the new key", || {
        let new_key = gossip_key(world, "a");
        (new_key != old_key && new_key == gossip_key(world, "b")).then_some(())
    });
    let members = world.json("a", &["members"]);
    let alive = members["members"].as_array().unwrap().iter().filter(|m| m["status"] == "alive");
    assert_eq!(alive.count(), 2, "{members}");
    world.join("c", "a", "manager").expect_ok();
    world.wait_for_nodes("a", 3);
}

/// The entries of `pontoon node ls` by name.
fn nodes(world: &World) -> BTreeMap<String, serde_json::Value> {
    let nodes = world.json_or_null("a", &["node", "ls"]);
    let nodes = nodes["nodes"].as_array().cloned().unwrap_or_default();
    nodes.into_iter().map(|node| (text(&node["name"]), node)).collect()
}

/// The entry of `pontoon node ls` for a node. `None` if there is no such node, or manager a does
/// not respond.
fn node(world: &World, name: &str) -> Option<serde_json::Value> {
    nodes(world).remove(name)
}
