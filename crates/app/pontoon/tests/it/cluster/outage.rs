//! Daemons that are down while their machines run: pods keep running, and are replaced only after a
//! long outage.

use std::collections::BTreeSet;

use super::failure::{cluster_with_hello, other_names, wait_for_leader};
use super::load::{ClusterLoad, LoadCounts};
use super::partition::assigned_pod_count;
use super::traffic::run_hello;
use crate::harness::{scenario, tests};
use crate::world::{World, binary, machines, pod_in_response, text, wait_until};

const NAMES: [&str; 3] = ["a", "b", "c"];

scenario!(daemon_down: cluster_with_hello => [
    pods_survive_a_short_outage,
    pods_move_after_a_long_outage,
]);

tests![a_worker_rebooted_without_a_leader_leaves_the_services];

/// The leader's daemon is down for a short time.
fn pods_survive_a_short_outage(world: &World) {
    let pods = world.wait_for_pods("a", "hello", 6);
    let down = &wait_for_leader(world, "a");
    // This manager serves requests meanwhile.
    let [_, up] = other_names(down);
    let (client_pod, _) = pods.iter().find(|(_, node)| node == up).unwrap();
    let starts_before = world.container_starts(up, "hello");
    let processes_before = world.pod_processes(down);
    assert_eq!(processes_before.len(), 2, "on {down}");
    let load = ClusterLoad::new(world, up, client_pod);
    let longest_write_gap = load.during(|| {
        load.wait_for_responses("at first");
        world.keep_daemon_down(down);
        wait_until("the node's Ready condition says that the daemon is down", || {
            let (status, reason) = ready_condition(world, up, down)?;
            (status == "False" && reason == "NodeDaemonDown").then_some(())
        });
        wait_until("gossip has noticed", || {
            (gossip_status(world, up, down)? == "failed").then_some(())
        });
        load.wait_for_responses("while the daemon is down");
        // Keep the daemon down until its pods become unready, because nobody probes them.
        wait_until("its two pods are unready", || {
            (world.ready_pods(up, "hello").len() == 4).then_some(())
        });
        world.let_daemon_restart(down);
        wait_until("it is a member again", || {
            (gossip_status(world, up, down)? == "alive").then_some(())
        });
        world.wait_for_nodes(up, 3);
        world.wait_for_pods(up, "hello", 6);
        world.wait_for_adoption(up, starts_before.keys());
        load.wait_for_responses("under the next daemon");
    });
    println!("{down}'s daemon was down: no write for {longest_write_gap:?}");
    let LoadCounts { succeeded, failed } = load.counts();
    assert!(succeeded > 0 && failed == 0, "{succeeded} responses, {failed} failures");
    let starts_after = world.container_starts(up, "hello");
    assert_eq!(starts_after, starts_before, "no container was restarted");
    assert_eq!(world.pod_processes(down), processes_before, "the same processes");
    assert_eq!(world.ready_pods(up, "hello"), pods, "no pod was replaced");
}

/// The daemon of a follower is down until its pods are replaced.
fn pods_move_after_a_long_outage(world: &World) {
    let leader_name = wait_for_leader(world, "a");
    let leader = leader_name.as_str();
    let [down, _] = other_names(leader);
    world.keep_daemon_down(down);
    wait_until("six pods run elsewhere", || {
        let pods = world.ready_pods(leader, "hello");
        (pods.len() == 6 && pods.iter().all(|(_, node)| node != down)).then_some(())
    });
    assert_eq!(world.pod_processes(down).len(), 2, "its pods keep running without the daemon");
    world.let_daemon_restart(down);
    world.wait_for_nodes(leader, 3);
    wait_until("its daemon has stopped the replaced pods", || {
        let assigned = assigned_pod_count(world, leader, down)?;
        (world.pod_processes(down).len() == assigned).then_some(())
    });
    assert_eq!(world.ready_pods(leader, "hello").len(), 6);
}

/// The URL of the service `hello`, with its ClusterIP.
fn service_url(world: &World, at: &str) -> String {
    let services = world.api_get(at, "/api/v1/namespaces/default/services").unwrap();
    let mut services = services["items"].as_array().unwrap().iter();
    let hello = services.find(|service| service["metadata"]["name"] == "hello").unwrap();
    format!("http://{}/", text(&hello["spec"]["clusterIP"]))
}

/// Sends six requests from a machine to the service `hello`, which balances them over its six pods.
/// Returns the pod of each response.
fn responders(world: &World, machine: &str, url: &str) -> Vec<String> {
    let binary = binary().to_str().unwrap();
    let result = world.run_inside(machine, &[binary, "hello", "get", url, "--times", "6"]);
    result.out.lines().filter_map(pod_in_response).collect()
}

/// Whether the service `hello` has no endpoint that is down.
fn all_requests_succeed(world: &World, machine: &str, url: &str) -> bool {
    responders(world, machine, url).len() == 6
}

/// Of the managers a and b, a is lost, so that there is no leader, and the daemon of b restarts. Then
/// the worker c reboots. Its pods are not started again without a manager, though gossip finds the
/// node alive.
fn a_worker_rebooted_without_a_leader_leaves_the_services() {
    let Some(world) = machines(&NAMES) else { return };
    world.pontoon("a", &["init"]).expect_ok();
    world.join("b", "a", "manager").expect_ok();
    world.join("c", "a", "worker").expect_ok();
    world.wait_for_nodes("a", 3);
    let pods = run_hello(&world, "a");
    let has_pod = |name: &str| pods.iter().any(|(_, node)| node == name);
    assert!(has_pod("b") && has_pod("c"), "{pods:?}");
    let url = service_url(&world, "b");
    // A pod becomes an endpoint only after it is ready, and that takes a leader.
    wait_until("each pod gets a request", || {
        (BTreeSet::from_iter(responders(&world, "b", &url)).len() == 6).then_some(())
    });
    world.kill("a");
    wait_until("there is no leader", || {
        (world.json_or_null("b", &["status"])["leader"] == "none").then_some(())
    });
    wait_until("only running pods get requests", || {
        all_requests_succeed(&world, "b", &url).then_some(())
    });
    world.kill_daemon("b");
    wait_until("the daemon is back", || world.is_up("b").then_some(()));
    world.kill("c");
    world.start("c");
    wait_until("gossip finds c alive", || {
        (gossip_status(&world, "b", "c")? == "alive").then_some(())
    });
    wait_until("the old pods of c get no requests", || {
        all_requests_succeed(&world, "b", &url).then_some(())
    });
    // This must stay so while gossip considers the node alive.
    for _ in 0..5 {
        assert!(all_requests_succeed(&world, "b", &url), "an old pod of c got a request");
    }
    world.start("a");
    world.wait_for_nodes("b", 3);
    world.wait_for_pods("b", "hello", 6);
    wait_until("requests to all pods succeed", || {
        all_requests_succeed(&world, "b", &url).then_some(())
    });
}

/// The status and reason of a node's Ready condition, as the manager `at` reports it.
fn ready_condition(world: &World, at: &str, node: &str) -> Option<(String, String)> {
    let node = world.api_get(at, &format!("/api/v1/nodes/{node}"))?;
    let mut conditions = node["status"]["conditions"].as_array()?.iter();
    let ready = conditions.find(|c| c["type"] == "Ready")?;
    Some((text(&ready["status"]), text(&ready["reason"])))
}

/// The status of `node` in gossip, such as `alive` or `failed`, as the machine `at` sees it.
pub(super) fn gossip_status(world: &World, at: &str, node: &str) -> Option<String> {
    let members = world.json_or_null(at, &["members"]);
    let entry = members["members"].as_array()?.iter().find(|member| member["name"] == node)?;
    Some(text(&entry["status"]))
}
