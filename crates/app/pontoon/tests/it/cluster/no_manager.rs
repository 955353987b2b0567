//! DNS and services on a worker, also when its daemon restarts while no manager runs.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::consul::{DbRecord, assert_dns_of_pods};
use super::joining::{NFTABLES_TABLES, nftables_tables};
use crate::harness::{require, scenario};
use crate::workload::Workload;
use crate::world::{World, machines, text, wait_until};

/// A pod on b that sends requests to the service `hello` continuously, but not as many as it could.
const CLIENT_POD: &str = r#"{"apiVersion":"v1","kind":"Pod","metadata":{"name":"client"},"spec":{"nodeName":"b","containers":[
    {"name":"main","image":"pontoon.local/hello","command":["/pontoon","hello","get","http://hello/","--times","100000000"],
     "resources":{"limits":{"cpu":"100m"}}}]}}"#;

/// The number of successful requests in the logs of [`CLIENT_POD`], which prints each response.
/// `pod_dir` is the pod's directory on b. The log files there are read directly, because
/// `pontoon logs` needs a manager.
fn success_count(pod_dir: &Path) -> usize {
    let mut count = 0;
    for entry in fs::read_dir(pod_dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            count += success_count(&path);
        } else if path.to_string_lossy().contains(".log") {
            let log = fs::read_to_string(path).unwrap_or_default();
            count += log.matches("\"pod\":\"hello-").count();
        }
    }
    count
}

/// The node of each ready endpoint of the service `hello` in a worker's file.
fn nodes_of_hello(saved_assignments: &Path) -> Option<Vec<Value>> {
    let (saved, ..) = pontoon_assignments::disk_cache::load(saved_assignments, "b")?;
    let slices = Vec::from_iter(saved.slices.values().map(|slice| serde_json::json!(slice)));
    let slices = slices.iter();
    let of_hello =
        slices.filter(|slice| slice["metadata"]["labels"]["kubernetes.io/service-name"] == "hello");
    let endpoints = of_hello.flat_map(|slice| slice["endpoints"].as_array().into_iter().flatten());
    let ready = endpoints.filter(|endpoint| endpoint["conditions"]["ready"] == true);
    Some(ready.map(|endpoint| endpoint["nodeName"].clone()).collect())
}

scenario!(worker: start_cluster => [
    pods_resolve_consul_names,
    names_and_services_survive_a_restart (after pods_resolve_consul_names),
    no_pod_starts_after_a_reboot (after names_and_services_survive_a_restart),
    leaving_deletes_the_saved_names (after no_pod_starts_after_a_reboot),
]);

/// The manager a and the worker b, with four pods of `hello`.
struct Cluster {
    world: World,
    /// The record that [`pods_resolve_consul_names`] has registered.
    db_record: Option<DbRecord>,
}

/// The file in which the worker saves what it needs for DNS and services.
fn saved_assignments(world: &World) -> PathBuf {
    world.data_dir("b").join("names.json")
}

fn start_cluster() -> Option<Cluster> {
    let world = machines(&["a", "b"])?;
    world.pontoon("a", &["init"]).expect_ok();
    world.join("b", "a", "worker").expect_ok();
    world.wait_for_nodes("a", 2);
    world.run_app("a", "hello", &Workload::hello().replicas(4).port(80, 8080));
    world.wait_for_pods("a", "hello", 4);
    Some(Cluster { world, db_record: None })
}

fn pods_resolve_consul_names(cluster: &mut Cluster) {
    cluster.db_record = Some(assert_dns_of_pods(&cluster.world));
}

/// The manager is lost, and stays off. Then the worker's daemon restarts.
fn names_and_services_survive_a_restart(Cluster { world, db_record }: &Cluster) {
    // From now on all pods run on the worker b.
    world.pontoon("a", &["node", "drain", "a"]).expect_ok();
    wait_until("four pods run on b", || {
        let pods = world.ready_pods("a", "hello");
        (pods.len() == 4 && pods.iter().all(|(_, node)| node == "b")).then_some(())
    });
    let client_pod: Value = serde_json::from_str(CLIENT_POD).unwrap();
    let client_pod = world.api_create("a", "/api/v1/namespaces/default/pods", &client_pod);
    let client_pod_dir =
        world.data_dir("b").join("pods").join(text(&client_pod["metadata"]["uid"]));
    wait_until("the service answers", || (success_count(&client_pod_dir) > 2).then_some(()));
    wait_until("the endpoints are saved", || {
        let nodes = nodes_of_hello(&saved_assignments(world))?;
        (nodes.len() == 4 && nodes.iter().all(|node| node == "b")).then_some(())
    });
    world.kill("a");
    world.kill_daemon("b");
    wait_until("the daemon is back", || world.is_up("b").then_some(()));
    // Each request resolves the name again, so all fail without DNS.
    let count_before = success_count(&client_pod_dir);
    wait_until("DNS and the service work", || {
        (success_count(&client_pod_dir) > count_before + 5).then_some(())
    });
    db_record.as_ref().unwrap().wait_for(world);
    assert!(has_pod_processes(world), "the pods keep running");
}

/// Whether a process of a pod runs on b.
fn has_pod_processes(world: &World) -> bool {
    let result = world.run_inside("b", &["pgrep", "-f", "pontoon hello"]);
    // pgrep exits with 1 if it finds none.
    assert!(result.ok || (result.code == Some(1) && result.err.is_empty()), "{result:?}");
    result.ok
}

/// After a reboot without managers the network is set up, but no pod starts, because it may have
/// been replaced by one on another node.
fn no_pod_starts_after_a_reboot(Cluster { world, .. }: &Cluster) {
    require("nft");
    world.kill("b");
    world.start("b");
    wait_until("the node's network is set up", || {
        let links = world.run_inside("b", &["ip", "-o", "link"]).out;
        let has_tables = nftables_tables(world, "b") == NFTABLES_TABLES;
        (links.contains("pontoon-vx") && has_tables).then_some(())
    });
    assert!(!has_pod_processes(world), "no pod runs");
    let explains = || {
        let warning = world.json_or_null("b", &["status"])["warning"].to_string();
        warning.contains("of this node stay stopped until the node reaches managers")
    };
    wait_until("the status says why", || explains().then_some(()));
    world.start("a");
    // Until b reaches it again, the manager shows the state from before.
    wait_until("pods run again", || has_pod_processes(world).then_some(()));
    world.wait_for_nodes("a", 2);
    world.wait_for_pods("a", "hello", 4);
    assert!(!explains());
}

fn leaving_deletes_the_saved_names(Cluster { world, .. }: &Cluster) {
    let file = saved_assignments(world);
    wait_until("the names are saved", || file.exists().then_some(()));
    world.pontoon("b", &["leave"]).expect_ok();
    assert!(!file.exists(), "leaving deletes the file");
}
