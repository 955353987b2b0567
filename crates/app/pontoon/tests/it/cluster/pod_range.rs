//! A cluster whose range of pods is full, and is widened while pods run.

use serde_json::{Value, json};

use crate::harness::{require, tests};
use crate::world::{World, machines, text, wait_until};

tests![a_full_range_refuses_nodes_until_it_is_widened];

const PODS: &str = "/api/v1/namespaces/default/pods";

fn a_full_range_refuses_nodes_until_it_is_widened() {
    require("nft");
    let Some(world) = machines(&["a", "b", "c"]) else { return };
    world.pontoon("a", &["init", "--cluster-cidr", "10.50.0.0/23"]).expect_ok();
    world.join("b", "a", "worker").expect_ok();
    world.wait_for_nodes("a", 2);
    let before = run_pod(&world, "old", "b");

    let setting = "cluster-cidr=10.50.0.0/22";
    let refusal = world.join("c", "a", "worker").expect_error();
    assert!(refusal.contains(setting), "{refusal}");

    world.pontoon("a", &["settings", "set", setting]).expect_ok();
    for node in ["a", "b"] {
        wait_until("the node has the wider range", || {
            (world.json_or_null(node, &["status"])["clusterCidr"] == "10.50.0.0/22").then_some(())
        });
    }
    world.wait_for_nodes("a", 2);
    world.join("c", "a", "worker").expect_ok();
    world.wait_for_nodes("a", 3);

    let new = run_pod(&world, "new", "c");
    assert!(text(&new["podIP"]).starts_with("10.50.2."), "{new}");
    for (client, server) in [("old", &new), ("new", &before)] {
        let url = format!("http://{}:8080/", text(&server["podIP"]));
        wait_until("the pods reach each other", || world.responding_pod("a", client, &url));
    }
    wait_until("the old worker's rules have only the wider range", || {
        let rules = world.run_inside("b", &["nft", "list", "ruleset"]).out;
        (rules.contains("10.50.0.0/22") && !rules.contains("10.50.0.0/23")).then_some(())
    });

    let container = |status: &Value| text(&status["containerStatuses"][0]["containerID"]);
    assert_eq!(container(&status(&world, "old")), container(&before));
}

/// Returns the pod's status.
fn run_pod(world: &World, name: &str, node: &str) -> Value {
    let container = json!({"name": "hello", "image": "pontoon.local/hello"});
    let pod = json!({
        "metadata": {"name": name, "labels": {"app": name}},
        "spec": {"nodeName": node, "containers": [container]},
    });
    world.api_create("a", PODS, &pod);
    world.wait_for_pods("a", name, 1);
    status(world, name)
}

fn status(world: &World, pod: &str) -> Value {
    world.api_get("a", &format!("{PODS}/{pod}")).unwrap()["status"].take()
}
