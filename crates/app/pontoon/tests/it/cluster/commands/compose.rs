//! `pontoon compose convert`, and `pontoon service rm` for what belongs to no stack.

use std::fs;

use serde_json::json;

use super::OneNode;
use crate::world::{World, run_with_input, wait_until};

/// The client finds `web` by a name that only their network has, and ends. It tries again if the
/// name is not known yet.
const COMPOSE: &str = "name: shop
services:
  web: {image: pontoon.local/hello, ports: ['88:8080'], container_name: front, secrets: [key]}
  client:
    image: pontoon.local/hello
    command: get http://front:8080/
    deploy: {restart_policy: {condition: on-failure, delay: 100ms}}
secrets: {key: {content: word}}
";

/// Waits until a command in a pod or service gets a response from this URL.
fn wait_for_response(world: &World, client: &str, url: &str) {
    let command = ["exec", client, "--", "/pontoon", "hello", "get", url];
    wait_until(&format!("{url} responds"), || world.pontoon("a", &command).ok.then_some(()));
}

/// What `kubectl get` prints for the objects of a project.
fn get_of_project(world: &World, project: &str, kinds: &str, format: &str) -> String {
    let selector = format!("-l=com.docker.stack.namespace={project}");
    world.kubectl("a", &["get", kinds, &selector, "-o", format]).expect_ok().out
}

pub(super) fn a_converted_project_runs_and_is_removed(OneNode { world, pod }: &OneNode) {
    let file = world.machine_dir("a").join("compose.yaml");
    fs::write(&file, COMPOSE).unwrap();
    let convert = ["compose", "-f", file.to_str().unwrap(), "convert"];
    let objects = world.pontoon("a", &convert).expect_ok().out;
    run_with_input(world.kubectl_command("a", &["apply", "-f", "-"]), &objects).expect_ok();

    wait_for_response(world, pod, &format!("http://{}:88/", world.address("a")));
    wait_until("the client has logged a response", || {
        let log = world.pontoon("a", &["logs", "shop_client"]).out;
        log.lines().any(|line| line.starts_with("client.1 | {")).then_some(())
    });
    assert!(world.pontoon("a", &["ps", "shop"]).expect_ok().out.contains("\nweb.1 "));

    let error = world.pontoon("a", &["service", "rm", "shop"]).expect_error();
    assert!(error.contains("`pontoon service rm --project shop`"), "{error}");
    let objects = || get_of_project(world, "shop", "deployments,services,secrets,networks", "name");
    assert!(objects().contains("secret/"));
    world.pontoon("a", &["service", "rm", "--project", "shop"]).expect_ok();
    wait_until("nothing is left", || objects().is_empty().then_some(()));
    let error = world.pontoon("a", &["service", "rm", "--project", "shop"]).expect_error();
    assert!(error.contains("not found"), "{error}");
}

/// Names with dots, a link, and a service for whose tasks a /24 would be too small.
const UNUSUAL: &str = "services:
  shop.web: {image: pontoon.local/hello, ports: ['87:8080'], logging: {driver: none}}
  many: {image: pontoon.local/hello, deploy: {mode: replicated-job, replicas: 300, labels: [pontoon.schedule=0 0 29 2 *]}}
  client:
    image: pontoon.local/hello
    links: ['shop.web:front']
    depends_on: [shop.web]
    environment: ['TEXT={{.Name}} {{.Task.Slot}}']
networks: {default: {name: shop.example}}
";

pub(super) fn names_with_dots_resolve_in_a_large_network(OneNode { world, .. }: &OneNode) {
    let directory = world.machine_dir("a").join("dots");
    fs::create_dir(&directory).unwrap();
    fs::write(directory.join("compose.yaml"), UNUSUAL).unwrap();
    world.pontoon("a", &["deploy", "--no-site-check", directory.to_str().unwrap()]).expect_ok();
    assert!(get_of_project(world, "dots", "networks", "jsonpath={..subnet}").ends_with("/22"));
    for name in ["shop.web", "shop.web.shop.example", "front"] {
        wait_for_response(world, "dots_client", &format!("http://{name}:8080/"));
    }

    let error = world.pontoon("a", &["service", "rm", "--project", "dots"]).expect_error();
    assert!(error.contains("`pontoon stack rm dots`"), "{error}");
    world.pontoon("a", &["stack", "rm", "dots"]).expect_ok();
}

pub(super) fn a_service_that_is_left_is_removed(OneNode { world, .. }: &OneNode) {
    // As after `docker service rm`, which keeps a Service that it has not created.
    let service = json!({ "metadata": { "name": "left" }, "spec": { "ports": [{ "port": 80 }] } });
    world.api_create("a", "/api/v1/namespaces/default/services", &service);
    let removed = world.pontoon("a", &["service", "rm", "left"]).expect_ok().out;
    assert_eq!(removed, "removed left (service)\n");
}
