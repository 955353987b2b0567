//! Ingresses on three nodes. Their client is the host, a neighbour of the machines.

mod client;
mod conformance;
mod continuity;
mod gateways;
mod hosting;
mod traefik;

use serde_json::{Value, json};

use crate::harness::scenario;
use crate::workload::Workload;
use crate::world::{World, cluster_of_managers, wait_until};
use client::get;
use conformance::{
    a_default_backend_gets_all_requests, an_unknown_class_is_left_alone,
    hosts_match_exactly_or_by_one_label, paths_match_by_their_type, requests_reach_all_of_ten_pods,
};
use continuity::{
    a_dead_node_costs_only_its_own_connections, a_hung_proxy_is_replaced,
    a_node_serves_after_a_boot_without_managers, a_restart_and_an_upgrade_cost_no_request,
    a_task_that_stops_first_costs_no_request, fifty_rolling_updates_cost_no_request,
    idle_connections_delay_nobody, route_changes_cost_no_request,
};
use gateways::a_gateway_serves_a_route_by_a_grant;
use hosting::{
    a_label_chooses_the_nodes, a_proxy_runs_only_while_there_are_routes,
    others_keep_the_ports_that_they_have, problems_are_shown_and_closed_routes_refuse,
    the_proxy_leaves_with_its_node,
};
use traefik::an_ingress_route_opens_once_its_middleware_exists;

const NAMES: [&str; 3] = ["a", "b", "c"];
const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";
const SERVICES: &str = "/api/v1/namespaces/default/services";

scenario!(routing: start_cluster => [
    a_proxy_runs_only_while_there_are_routes,
    a_gateway_serves_a_route_by_a_grant,
    an_ingress_route_opens_once_its_middleware_exists,
    a_default_backend_gets_all_requests,
    hosts_match_exactly_or_by_one_label,
    paths_match_by_their_type (after hosts_match_exactly_or_by_one_label),
    an_unknown_class_is_left_alone,
    requests_reach_all_of_ten_pods,
    problems_are_shown_and_closed_routes_refuse,
    others_keep_the_ports_that_they_have (after hosts_match_exactly_or_by_one_label),
    a_label_chooses_the_nodes (after others_keep_the_ports_that_they_have),
    the_proxy_leaves_with_its_node (after others_keep_the_ports_that_they_have),
]);

scenario!(changes: start_cluster => [
    fifty_rolling_updates_cost_no_request,
    a_task_that_stops_first_costs_no_request,
    route_changes_cost_no_request (after fifty_rolling_updates_cost_no_request),
    a_restart_and_an_upgrade_cost_no_request (after fifty_rolling_updates_cost_no_request),
    a_hung_proxy_is_replaced (after fifty_rolling_updates_cost_no_request),
    idle_connections_delay_nobody (after fifty_rolling_updates_cost_no_request),
    a_dead_node_costs_only_its_own_connections (after fifty_rolling_updates_cost_no_request),
    a_node_serves_after_a_boot_without_managers (after
        a_restart_and_an_upgrade_cost_no_request,
        a_dead_node_costs_only_its_own_connections
    ),
]);

fn start_cluster() -> Option<World> {
    let world = cluster_of_managers(&NAMES)?;
    run(&world, "web", 3);
    Some(world)
}

/// Runs an application with a Service of its name, and waits for its pods.
fn run(world: &World, name: &str, replicas: usize) {
    world.run_app("a", name, &Workload::hello().replicas(replicas).port(80, 8080));
    world.wait_for_pods("a", name, replicas);
}

fn backend(service: &str) -> Value {
    json!({"service": {"name": service, "port": {"number": 80}}})
}

/// A rule with paths such as `Prefix /docs web`.
fn rule(host: &str, paths: &[&str]) -> Value {
    let path = |text: &&str| {
        let words: Vec<&str> = text.split(' ').collect();
        json!({"pathType": words[0], "path": words[1], "backend": backend(words[2])})
    };
    json!({"host": host, "http": {"paths": Vec::from_iter(paths.iter().map(path))}})
}

fn create(world: &World, name: &str, spec: Value) {
    world.api_create("a", INGRESSES, &json!({"metadata": {"name": name}, "spec": spec}));
}

fn delete(world: &World, name: &str) {
    let (code, status) =
        world.api_request("a", "DELETE", &format!("{INGRESSES}/{name}"), &Value::Null).unwrap();
    assert_eq!(code, 200, "{status}");
}

/// Serves `web` as `NAME.test`, and waits until these nodes do.
fn serve(world: &World, name: &str, nodes: &[&str]) {
    let host = format!("{name}.test");
    create(world, name, json!({"rules": [rule(&host, &["Prefix / web"])]}));
    wait_for_status(world, nodes, &host, 200);
}

#[track_caller]
fn wait_for_status(world: &World, nodes: &[&str], url: &str, status: u16) {
    for address in nodes.iter().map(|node| world.address(node)) {
        let has_status = || (get(address, url).ok()?.status == status).then_some(());
        wait_until(&format!("{address} answers {status} for {url}"), has_status);
    }
}

/// The addresses in an Ingress's status.
fn addresses(world: &World, name: &str) -> Vec<std::net::Ipv4Addr> {
    let ingress = world.api_get("a", &format!("{INGRESSES}/{name}")).unwrap_or_default();
    let points = ingress["status"]["loadBalancer"]["ingress"].as_array().into_iter().flatten();
    points.map(|point| point["ip"].as_str().unwrap().parse().unwrap()).collect()
}

/// The process ids of a machine's proxies.
fn proxies(world: &World, machine: &str) -> Vec<String> {
    let found = world.run_inside(machine, &["pgrep", "-f", "^pontoon-proxy"]);
    found.out.lines().map(str::to_owned).collect()
}
