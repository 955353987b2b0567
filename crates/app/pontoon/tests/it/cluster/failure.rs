//! Power loss of one machine or all. The clusters have three machines and six pods of the
//! application `hello`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use super::load::{ClusterLoad, LoadCounts};
use super::rollout::{assert_completed_rollout, run_front, start_rollout};
use super::traffic::{self, run_hello, spread_hello};
use crate::harness::scenario;
use crate::world::{ContainerStart, World, binary, cluster_of_managers, wait_until};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// The name of the leader, as the node `at` reports it. `None` if it knows none.
pub(super) fn leader_seen_by(world: &World, at: &str) -> Option<String> {
    let status = world.json_or_null(at, &["status"]);
    status["leader"].as_str().filter(|name| *name != "none").map(str::to_owned)
}

/// Waits until the node `at` knows a leader, and returns its name.
pub(super) fn wait_for_leader(world: &World, at: &str) -> String {
    wait_until("there is a leader", || leader_seen_by(world, at))
}

/// The names of the other two of the machines a, b and c.
pub(super) fn other_names(name: &str) -> [&'static str; 2] {
    let others: Vec<&str> = NAMES.into_iter().filter(|other| *other != name).collect();
    others.try_into().unwrap()
}

scenario!(one_machine: cluster_with_hello => [
    a_rollout_survives_losing_the_leader,
    the_pods_of_a_lost_worker_are_replaced,
]);

scenario!(all_machines: cluster_with_hello => [
    traffic::a_service_balances_in_turn,
    traffic::pods_are_reachable_by_address_and_name (after traffic::a_service_balances_in_turn),
    traffic::a_node_port_is_open_on_all_nodes,
    objects_and_pods_survive_a_power_loss,
]);

/// Three managers, each with two pods of `hello`. `None` if the test is skipped.
pub(super) fn cluster_with_hello() -> Option<World> {
    let world = cluster_of_managers(&NAMES)?;
    run_hello(&world, "a");
    Some(world)
}

fn a_rollout_survives_losing_the_leader(world: &World) {
    let pods = spread_hello(world, "a");
    run_front(world, "a");
    let lost = wait_for_leader(world, "a");
    let [remaining, _] = other_names(&lost);
    let mut replica_sets = Vec::new();
    cut_power_and_recover(world, &lost, &pods, || replica_sets = start_rollout(world, remaining));
    assert_completed_rollout(world, remaining, &replica_sets);
}

fn the_pods_of_a_lost_worker_are_replaced(world: &World) {
    // If a machine was lost before, it has no pods. The same one is lost again, now as a worker.
    let pods = world.wait_for_pods("a", "hello", 6);
    let has_no_pods = |name: &&str| pods.iter().all(|(_, node)| node != name);
    let lost = NAMES.into_iter().find(has_no_pods).unwrap_or("c");
    let [remaining, _] = other_names(lost);
    world.pontoon(remaining, &["node", "demote", lost]).expect_ok();
    wait_until("it is a worker", || {
        (world.json_or_null(lost, &["status"])["role"] == "worker").then_some(())
    });
    world.wait_for_nodes(remaining, 3);
    wait_until("the worker names the manager that serves it", || {
        let status = world.json_or_null(lost, &["status"]);
        other_names(lost).contains(&status["servedBy"].as_str()?).then_some(())
    });
    assert!(world.json_or_null(remaining, &["status"])["servedBy"].is_null());
    let pods = spread_hello(world, remaining);
    cut_power_and_recover(world, lost, &pods, || {});
}

/// Starts `pontoon logs -f` at a manager, and waits until it prints the pod's log.
fn follow_logs(world: &World, at: &str, pod: &str) -> Child {
    let file = world.machine_dir(at).join(format!("{pod}.log"));
    let mut command = Command::new(binary());
    command.arg("--run-dir").arg(world.run_dir(at)).args(["logs", "-f", pod]);
    let child = command.stdout(File::create(&file).unwrap()).stderr(Stdio::null()).spawn().unwrap();
    wait_until("`logs -f` prints the log", || {
        fs::read_to_string(&file).unwrap().contains("listening").then_some(())
    });
    child
}

/// Cuts the power of a machine under load, and checks that its pods are replaced and that requests
/// succeed again. `pods` has the names and nodes of the pods of `hello`. `prepare` runs just
/// before.
fn cut_power_and_recover(
    world: &World,
    lost: &str,
    pods: &[(String, String)],
    prepare: impl FnOnce(),
) {
    let [remaining, _] = other_names(lost);
    let (client_pod, _) = pods.iter().find(|(_, node)| node == remaining).unwrap();
    let (lost_pod, _) = pods.iter().find(|(_, node)| node == lost).unwrap();
    let mut logs = follow_logs(world, remaining, lost_pod);
    let load = ClusterLoad::new(world, remaining, client_pod);
    let longest_write_gap = load.during(|| {
        load.wait_for_responses("at first");
        assert!(ready_endpoint_count(world, remaining, lost) > Some(0), "{lost} has no endpoint");
        prepare();
        assert_eq!(logs.try_wait().unwrap(), None, "`logs -f` has ended early");
        let power_off = Instant::now();
        world.kill(lost);
        wait_until("the EndpointSlices have no endpoint on the lost machine", || {
            (ready_endpoint_count(world, remaining, lost)? == 0).then_some(())
        });
        println!("{lost} is off: no EndpointSlice has its pods after {:?}", power_off.elapsed());
        wait_until("six pods run elsewhere", || {
            let pods = world.ready_pods(remaining, "hello");
            (pods.len() == 6 && pods.iter().all(|(_, node)| *node != lost)).then_some(())
        });
        println!("{lost} is off: its pods run elsewhere after {:?}", power_off.elapsed());
        let pods_now = world.ready_pods(remaining, "hello");
        assert!(
            pods_now.iter().all(|(pod, _)| pod != lost_pod),
            "{lost_pod} is listed as a running pod"
        );
        wait_until("`logs -f` ends", || logs.try_wait().unwrap());
        println!("{lost} is off: `logs -f` ended after {:?}", power_off.elapsed());
        let LoadCounts { succeeded, failed } = load.counts();
        println!("{lost} is off: {failed} requests failed by then, {succeeded} succeeded");
        // From now on no request may fail.
        load.set_mark();
        wait_until("running pods respond", || {
            (load.counts_since_mark().succeeded >= 100).then_some(())
        });
    });
    println!("{lost} is off: no write for {longest_write_gap:?}");
    assert_eq!(load.counts_since_mark().failed, 0, "requests failed after the pods were replaced");
    world.start(lost);
    world.wait_for_nodes(remaining, 3);
    wait_until("the restarted machine has rejoined", || {
        world.json_or_null(lost, &["status"])["role"].is_string().then_some(())
    });
    wait_until("it sees all members as alive", || {
        let members = world.json_or_null(lost, &["members"]);
        let alive = members["members"].as_array()?.iter().filter(|m| m["status"] == "alive");
        (alive.count() == 3).then_some(())
    });
}

/// The number of ready endpoints on a node, of all services. `None` if the manager `at` does not
/// respond.
fn ready_endpoint_count(world: &World, at: &str, node: &str) -> Option<usize> {
    let slices =
        world.api_get(at, "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices")?;
    let slices = slices["items"].as_array()?.iter();
    let endpoints = slices.flat_map(|slice| slice["endpoints"].as_array().into_iter().flatten());
    Some(endpoints.filter(|e| e["nodeName"] == node && e["conditions"]["ready"] == true).count())
}

/// All machines lose power at once. Then the same pods run again, and services reach them.
fn objects_and_pods_survive_a_power_loss(world: &World) {
    let pods_before = world.wait_for_pods("a", "hello", 6);
    world.create_config_map("b", "kept").unwrap();
    let objects_before = persistent_objects(world, "a").unwrap();
    let starts_before = world.container_starts("a", "hello");
    std::thread::scope(|scope| {
        for name in NAMES {
            scope.spawn(move || world.kill(name));
        }
    });
    for name in NAMES {
        world.start(name);
    }
    wait_until("every container was restarted", || {
        let pods = world.ready_pods("a", "hello");
        if pods.len() != 6 {
            return None;
        }
        let starts = world.container_starts("a", "hello");
        let was_restarted = |(pod, start): (&String, &ContainerStart)| {
            starts_before.get(pod).is_some_and(|before| start.started_at > before.started_at)
        };
        (starts.len() == 6 && starts.iter().all(was_restarted)).then_some(())
    });
    world.wait_for_nodes("a", 3);
    assert_eq!(
        world.wait_for_pods("a", "hello", 6),
        pods_before,
        "the same pods run on the same nodes"
    );
    for (client_pod, node) in &pods_before {
        // Services exclude the pods of a rebooted node until it has reported.
        wait_until(&format!("all pods respond to {client_pod} on {node}"), || {
            let request_count = 12;
            let responders =
                world.responding_pods(node, client_pod, "http://hello/", request_count);
            let distinct: BTreeSet<_> = responders.iter().collect();
            (responders.len() == request_count && distinct.len() == 6).then_some(())
        });
    }
    for name in NAMES {
        assert_eq!(persistent_objects(world, name).as_ref(), Some(&objects_before), "at {name}");
    }
}

/// The resource, namespace, name and uid of the objects that a power loss must not change. Others,
/// such as Events and Leases, change all the time. `None` if the manager `at` does not respond.
fn persistent_objects(world: &World, at: &str) -> Option<BTreeSet<[String; 4]>> {
    let core =
        ["namespaces", "nodes", "pods", "services", "configmaps", "secrets", "serviceaccounts"];
    let apps = ["deployments", "replicasets", "daemonsets"];
    let core_paths = core.iter().map(|resource| (*resource, format!("/api/v1/{resource}")));
    let apps_paths = apps.iter().map(|resource| (*resource, format!("/apis/apps/v1/{resource}")));
    let mut objects = BTreeSet::new();
    for (resource, path) in core_paths.chain(apps_paths) {
        for item in world.api_get(at, &path)?["items"].as_array()? {
            let field = |name: &str| item["metadata"][name].as_str().unwrap_or_default().to_owned();
            objects.insert([resource.to_owned(), field("namespace"), field("name"), field("uid")]);
        }
    }
    Some(objects)
}
