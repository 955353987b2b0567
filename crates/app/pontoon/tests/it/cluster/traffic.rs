//! Pods, DNS and Services across three nodes. The tests of failures use them.

use std::collections::{BTreeMap, BTreeSet};

use crate::workload::{Exposure, Workload};
use crate::world::{World, text, wait_until};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Runs six pods of the built-in image with the service `hello`, and returns their names and nodes.
/// In a cluster of three nodes each gets two.
pub(super) fn run_hello(world: &World, at: &str) -> Vec<(String, String)> {
    world.run_app(at, "hello", &Workload::hello().replicas(6).port(80, 8080));
    world.wait_for_pods(at, "hello", 6)
}

/// Removes the application and runs it again, because its pods do not return to a node that was
/// lost.
fn run_hello_again(world: &World, at: &str) -> Vec<(String, String)> {
    world.pontoon(at, &["service", "rm", "hello"]).expect_ok();
    wait_until("its pods are removed", || {
        let pods =
            world.api_get(at, "/api/v1/namespaces/default/pods?labelSelector=app%3Dhello")?;
        pods["items"].as_array()?.is_empty().then_some(())
    });
    run_hello(world, at)
}

/// Makes sure that each of three nodes has two pods of `hello`, and returns their names and nodes.
pub(super) fn spread_hello(world: &World, at: &str) -> Vec<(String, String)> {
    let is_spread = |pods: &[(String, String)]| {
        NAMES.iter().all(|name| pods.iter().filter(|(_, node)| node == name).count() == 2)
    };
    let mut pods = world.wait_for_pods(at, "hello", 6);
    if !is_spread(&pods) {
        pods = run_hello_again(world, at);
    }
    assert!(is_spread(&pods), "{pods:?}");
    pods
}

/// The service `hello` balances over its pods on all nodes.
pub(super) fn a_service_balances_in_turn(world: &World) {
    let pods = &world.wait_for_pods("a", "hello", 6);
    let mut pods_per_node: BTreeMap<&str, usize> = BTreeMap::new();
    for (_, node) in pods {
        *pods_per_node.entry(node).or_default() += 1;
    }
    assert_eq!(pods_per_node.into_iter().collect::<Vec<_>>(), [("a", 2), ("b", 2), ("c", 2)]);
    let distinct_count = |names: &[String]| names.iter().collect::<BTreeSet<_>>().len();
    for client_pod in one_pod_per_node(pods) {
        // Three rounds of six requests: the pods respond in turn, always in the same order.
        let request_count = 3 * pods.len();
        let responses_of_all = || {
            let responders =
                world.responding_pods("a", &client_pod, "http://hello/", request_count);
            let have_all_responded = distinct_count(&responders) == pods.len();
            (responders.len() == request_count && have_all_responded).then_some(responders)
        };
        // The node may learn of the last pod in the middle of these requests.
        wait_until("the node knows all six pods", responses_of_all);
        let responders = wait_until("all six pods respond", responses_of_all);
        let (first_round, later_rounds) = responders.split_at(pods.len());
        assert_eq!(distinct_count(first_round), pods.len(), "{responders:?}");
        for round in later_rounds.chunks(pods.len()) {
            assert_eq!(round, first_round, "the pods do not respond in turn: {responders:?}");
        }
    }
}

/// Picks one pod of each node. `pods` has their names and nodes.
fn one_pod_per_node(pods: &[(String, String)]) -> Vec<String> {
    let by_node: BTreeMap<&String, &String> = pods.iter().map(|(pod, node)| (node, pod)).collect();
    by_node.into_values().cloned().collect()
}

/// Every pod is reachable from every node, by its address and by its name in DNS; and the service
/// is reachable by each of its names.
pub(super) fn pods_are_reachable_by_address_and_name(world: &World) {
    let pods = &world.wait_for_pods("a", "hello", 6);
    let pod_list = world.json("a", &["ps"]);
    let addresses: Vec<(String, String)> = pod_list["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|pod| (text(&pod["metadata"]["name"]), text(&pod["status"]["podIP"])))
        .collect();
    for client_pod in one_pod_per_node(pods) {
        for (pod, address) in &addresses {
            // A pod at 10.244.1.7 has the name 10-244-1-7.default.pod.cluster.local.
            let dns_name = format!("{}.default.pod.cluster.local", address.replace('.', "-"));
            for host in [address, &dns_name] {
                let url = format!("http://{host}:8080/");
                let responder = world.responding_pod("a", &client_pod, &url);
                assert_eq!(responder.as_ref(), Some(pod), "{client_pod} requests {url}");
            }
        }
        for name in ["hello.default", "hello.default.svc", "hello.default.svc.cluster.local"] {
            let responder = world.responding_pod("a", &client_pod, &format!("http://{name}/"));
            assert!(responder.is_some(), "{client_pod} requests {name}");
        }
    }
}

/// The service `open` has a NodePort, which is reachable at every node's address from every node.
pub(super) fn a_node_port_is_open_on_all_nodes(world: &World) {
    world.run_app("a", "open", &Workload::hello().port(80, 8080).exposed(Exposure::NodePort));
    world.wait_for_pods("a", "open", 1);
    let services = world.json("a", &["service", "ls"]);
    let mut services = services["services"].as_array().unwrap().iter();
    let open = services.find(|service| service["name"] == "open").unwrap();
    let (node_port, _) = open["publishedPorts"][0].as_str().unwrap().split_once("->").unwrap();
    let nodes = world.json("a", &["node", "ls"]);
    for node in nodes["nodes"].as_array().unwrap() {
        let url = format!("http://{}:{node_port}/", text(&node["address"]));
        for machine in NAMES {
            wait_until(&format!("{machine} reaches {url}"), || {
                let binary = crate::world::binary().to_str().unwrap();
                let result = world.run_inside(machine, &[binary, "hello", "get", &url]);
                result.out.contains("\"pod\":\"open-").then_some(())
            });
        }
    }
}
