//! Nodes that leave or are removed clean up their hosts, also those that a manager cannot reach
//! when it removes them. Each removal also rotates the gossip key, so that the removed node can no
//! longer take part.

use std::collections::BTreeSet;
use std::fs;

use serde_json::Value;

use super::hostile::assert_pods_are_restricted;
use super::joining::{NFTABLES_TABLES, cgroups, host_state, nftables_tables};
use super::outage::gossip_status;
use crate::harness::{require, scenario};
use crate::workload::Workload;
use crate::world::{World, machines, text, wait_until};

scenario!(two_nodes: set_up => [
    a_node_has_tables_and_cgroups,
    pods_are_restricted,
    a_worker_that_leaves_cleans_up,
    a_partitioned_worker_cleans_up_later (after a_worker_that_leaves_cleans_up),
    the_last_manager_leaves_by_force (after a_worker_that_leaves_cleans_up),
]);

/// Waits until a node knows that it was removed, and checks that its status says so.
pub(super) fn wait_for_removal(world: &World, machine: &str) {
    let status = wait_until(&format!("{machine} is in no cluster"), || {
        let status = world.json_or_null(machine, &["status"]);
        (status["node"].is_string() && status["cluster"].is_null()).then_some(status)
    });
    let problem = text(&status["problem"]);
    assert!(
        problem.contains("was removed from cluster") && problem.contains("join again"),
        "{problem}"
    );
}

/// The gossip key in a node's membership file.
pub(super) fn gossip_key(world: &World, machine: &str) -> String {
    let bytes = fs::read(world.data_dir(machine).join("node.json")).unwrap();
    text(&serde_json::from_slice::<Value>(&bytes).unwrap()["gossip_key"])
}

/// Runs four pods of an application. At least one is on node b.
fn run_pods(world: &World, app: &str) {
    world.run_app("a", app, &Workload::hello().replicas(4).port(80, 8080));
    let pods = world.wait_for_pods("a", app, 4);
    assert!(pods.iter().any(|(_, node)| node == "b"), "{pods:?}");
}

/// The manager a and the worker b with pods of `hello`, and their [`host_state`] before that.
struct Cluster {
    world: World,
    clean_state_of_a: BTreeSet<String>,
    clean_state_of_b: BTreeSet<String>,
}

fn set_up() -> Option<Cluster> {
    for program in ["ip", "nft", "ps"] {
        require(program);
    }
    let world = machines(&["a", "b"])?;
    let [clean_state_of_a, clean_state_of_b] = ["a", "b"].map(|name| host_state(&world, name));
    world.pontoon("a", &["init"]).expect_ok();
    world.join("b", "a", "worker").expect_ok();
    world.wait_for_nodes("a", 2);
    run_pods(&world, "hello");
    Some(Cluster { world, clean_state_of_a, clean_state_of_b })
}

/// [`host_state`] sees each kind of thing that a node must remove later.
fn a_node_has_tables_and_cgroups(Cluster { world, clean_state_of_b, .. }: &Cluster) {
    assert_eq!(nftables_tables(world, "b"), NFTABLES_TABLES);
    assert!(!cgroups(world, "b").is_empty());
    let state = host_state(world, "b");
    let added: Vec<&String> = state.difference(clean_state_of_b).collect();
    for command in ["ip: ", "cat: ", "ps: "] {
        assert!(added.iter().any(|line| line.starts_with(command)), "{command}{added:?}");
    }
}

fn pods_are_restricted(Cluster { world, .. }: &Cluster) {
    assert_pods_are_restricted(world, "b");
}

/// `pontoon members` shows how the machine that is asked, here a, sees the others.
fn a_worker_that_leaves_cleans_up(Cluster { world, clean_state_of_b, .. }: &Cluster) {
    world.pontoon("b", &["leave"]).expect_ok();
    assert_clean_host(world, "b", clean_state_of_b);
    assert!(world.json("b", &["status"])["cluster"].is_null());
    wait_until("b has left", || (gossip_status(world, "a", "b")? == "left").then_some(()));
    wait_until("the pods run on the remaining node", || {
        let pods = world.ready_pods("a", "hello");
        (pods.len() == 4 && pods.iter().all(|(_, node)| node == "a")).then_some(())
    });
    let nodes = world.json("a", &["node", "ls"]);
    assert_eq!(nodes["nodes"].as_array().unwrap().len(), 1, "{nodes}");
}

/// The last manager leaves only by force, because the cluster ends with it.
fn the_last_manager_leaves_by_force(Cluster { world, clean_state_of_a, .. }: &Cluster) {
    let last_manager_error = world.pontoon("a", &["leave"]).expect_error();
    assert!(last_manager_error.contains("last manager"), "{last_manager_error}");
    let cluster = world.json("a", &["status"])["cluster"].as_str().unwrap().to_owned();
    let snapshot = world.data_dir("a").join(format!("backups/a-{cluster}-20200101T000000Z.snap"));
    fs::create_dir_all(snapshot.parent().unwrap()).unwrap();
    fs::write(&snapshot, "").unwrap();
    let left = world.pontoon("a", &["leave", "--force"]).expect_ok();
    assert!(left.err.contains("former-state-") && snapshot.exists(), "{left:?}");

    let mut expected = clean_state_of_a.clone();
    let is_kept = |path: &String| {
        ["former-state-", "backups", "store"]
            .iter()
            .any(|name| path.contains(&format!("/data/{name}")))
    };
    expected.extend(host_state(world, "a").into_iter().filter(is_kept));
    assert_clean_host(world, "a", &expected);
}

/// Checks that only what was there before is left on a machine.
fn assert_clean_host(world: &World, machine: &str, clean_state: &BTreeSet<String>) {
    let cgroups = cgroups(world, machine);
    assert!(cgroups.is_empty(), "{cgroups:?}");
    assert_eq!(host_state(world, machine), *clean_state);
}

/// The worker b joins, and is removed while it is partitioned: its pods keep running, and it cannot
/// learn that. Once it reaches a manager again, it cleans up.
fn a_partitioned_worker_cleans_up_later(Cluster { world, clean_state_of_b, .. }: &Cluster) {
    world.join("b", "a", "worker").expect_ok();
    world.wait_for_nodes("a", 2);
    run_pods(world, "more");
    let old_key = gossip_key(world, "b");
    assert_eq!(gossip_key(world, "a"), old_key);
    wait_until("b is alive", || (gossip_status(world, "a", "b")? == "alive").then_some(()));
    world.pontoon_on_host(&["machine", "disconnect", "b"]).expect_ok();
    // Record each change of the status, and end with `failed`.
    let mut statuses = Vec::new();
    wait_until("b has failed", || {
        let status = gossip_status(world, "a", "b")?;
        if statuses.last() != Some(&status) {
            statuses.push(status.clone());
        }
        (status == "failed").then_some(())
    });
    assert!(statuses.ends_with(&["suspect".to_owned(), "failed".to_owned()]), "{statuses:?}");
    wait_until("the lost node is removed", || {
        world.pontoon("a", &["node", "rm", "b", "--yes"]).ok.then_some(())
    });
    assert!(world.json("b", &["status"])["cluster"].is_string(), "b does not know it yet");
    assert!(!world.pod_processes("b").is_empty(), "its pods still run");
    world.pontoon_on_host(&["machine", "connect", "b"]).expect_ok();
    wait_for_removal(world, "b");
    wait_until("its pods are removed", || cgroups(world, "b").is_empty().then_some(()));
    let remaining: Vec<String> =
        host_state(world, "b").difference(clean_state_of_b).cloned().collect();
    // Only this file remains. From it the status reports the removal, also after a restart.
    let removal_file = world.data_dir("b").join("removed.json").display().to_string();
    assert_eq!(remaining, [removal_file]);
    world.kill_daemon("b");
    wait_for_removal(world, "b");
    // The rest of the cluster has a new gossip key, which b gets when it joins again.
    wait_until("the gossip key has changed", || (gossip_key(world, "a") != old_key).then_some(()));
    world.join("b", "a", "worker").expect_ok();
    world.wait_for_nodes("a", 2);
    // A new node reports a problem until it has got its pod range from a manager.
    wait_until("b has no problem", || {
        world.json_or_null("b", &["status"]).get("problem")?.is_null().then_some(())
    });
    assert_eq!(gossip_key(world, "b"), gossip_key(world, "a"));
    world.pontoon("b", &["leave"]).expect_ok();
}
