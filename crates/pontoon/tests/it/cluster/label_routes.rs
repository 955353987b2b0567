//! The short ways to an Ingress: the label of a Docker service, `x-ports`, Traefik's labels and
//! `pontoon run --host`.

use std::fs;

use serde_json::{Value, json};

use super::kubectl::split_words;
use crate::harness::{require, scenario};
use crate::world::{CommandOutput, World, cluster_of_managers, text, wait_until};

const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";
const SERVICES: &str = "/api/v1/namespaces/default/services";

scenario!(one_node: set_up => [
    a_label_comes_and_goes_without_new_tasks,
    x_ports_end_with_their_stack,
    run_creates_and_removes_its_own_ingress,
]);

fn set_up() -> Option<World> {
    require("docker");
    cluster_of_managers(&["a"])
}

fn docker(world: &World, line: &str) -> String {
    world.docker("a", &split_words(line)).expect_ok().out
}

fn pontoon(world: &World, line: &str) -> CommandOutput {
    world.pontoon("a", &split_words(line))
}

fn list(world: &World, path: &str) -> Vec<Value> {
    world.api_get("a", path).unwrap()["items"].as_array().unwrap().clone()
}

/// The hosts of all Ingresses, sorted.
fn hosts(world: &World) -> Vec<String> {
    let ingresses = list(world, INGRESSES);
    let rules = ingresses.iter().flat_map(|ingress| ingress["spec"]["rules"].as_array().unwrap());
    let mut hosts: Vec<String> = rules.map(|rule| text(&rule["host"])).collect();
    hosts.sort();
    hosts
}

fn wait_for_hosts(world: &World, expected: &[&str]) {
    wait_until(&format!("the hosts are {expected:?}"), || (hosts(world) == expected).then_some(()));
}

fn wait_until_nothing_is_left(world: &World) {
    wait_for_hosts(world, &[]);
    wait_until("only the API has a Service", || (list(world, SERVICES).len() == 1).then_some(()));
}

fn a_label_comes_and_goes_without_new_tasks(world: &World) {
    let label = "pontoon.io/ingress=blog.test:8080";
    docker(
        world,
        &format!("service create --detach --name blog --label {label} pontoon.local/hello"),
    );
    wait_for_hosts(world, &["blog.test"]);
    let tasks = || docker(world, "service ps --quiet blog");
    let before = wait_until("the task exists", || Some(tasks()).filter(|ids| !ids.is_empty()));
    assert_eq!(docker(world, "service ls --format {{.Name}}"), "blog\n");

    let routes = "blog.test/api:8080,plain.test:8080/http";
    docker(world, &format!("service update --detach --label-add pontoon.io/ingress={routes} blog"));
    wait_for_hosts(world, &["blog.test", "plain.test"]);
    let shown: Value = serde_json::from_str(&docker(world, "service inspect blog")).unwrap();
    assert_eq!(shown[0]["Spec"]["Labels"], json!({"pontoon.io/ingress": routes}));
    assert_eq!(shown[0]["Spec"]["EndpointSpec"]["Mode"], "vip");

    docker(world, "service rollback --detach blog");
    wait_for_hosts(world, &["blog.test"]);
    docker(world, "service update --detach --label-rm pontoon.io/ingress blog");
    wait_until_nothing_is_left(world);
    assert_eq!(tasks(), before);
    docker(world, "service rm blog");
}

/// The tasks are in an internal network alone, which only the proxy enters.
fn x_ports_end_with_their_stack(world: &World) {
    let file = world.machine_dir("a").join("compose.yaml");
    let project = "name: shop
services:
  web: {image: pontoon.local/hello, x-ports: ['shop.test:8080/https']}
networks:
  default: {internal: true}";
    fs::write(&file, project).unwrap();
    pontoon(world, &format!("compose -f {} up", file.display())).expect_ok();
    wait_for_hosts(world, &["shop.test"]);
    docker(world, "stack rm shop");
    wait_until_nothing_is_left(world);
}

fn run_creates_and_removes_its_own_ingress(world: &World) {
    let line = "run site --port 80:8080 --host site.test --host www.site.test";
    let printed = pontoon(world, line).expect_ok().out;
    assert!(printed.contains("at https://site.test and https://www.site.test"), "{printed}");
    assert_eq!(hosts(world), ["site.test", "www.site.test"]);
    pontoon(world, "service rm site").expect_ok();
    assert!(hosts(world).is_empty());

    let error = pontoon(world, &format!("{line} --image missing:1")).expect_error();
    assert!(error.contains("was not started") && hosts(world).is_empty(), "{error}");

    // Somebody else's Ingress has the name.
    let other = json!({"metadata": {"name": "site"}, "spec": {"rules": [{"host": "other.test"}]}});
    world.api_create("a", INGRESSES, &other);
    let error = pontoon(world, line).expect_error();
    assert!(error.contains("an Ingress has this name"), "{error}");
    pontoon(world, "run site --port 80:8080").expect_ok();
    pontoon(world, "service rm site").expect_ok();
    assert_eq!(hosts(world), ["other.test"]);
    world.api_request("a", "DELETE", &format!("{INGRESSES}/site"), &Value::Null).unwrap();
}
