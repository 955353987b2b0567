//! Tests of the deprecated paths and loose inputs that kube-apiserver still accepts.

use http::{Method, Request};
use pontoon_rbac::Identity;
use serde_json::json;

use super::cluster::{TestCluster, json_request, pod};

const PODS: &str = "/api/v1/namespaces/default/pods";

#[tokio::test]
async fn bindings_name_their_pod_in_the_body() {
    let cluster = TestCluster::start().await;
    cluster.create(PODS, pod("p")).await;
    let path = "/api/v1/namespaces/default/bindings";
    let binding = |name: &str| json!({"metadata": {"name": name}, "target": {"name": "n1"}});
    let request = json_request(Method::POST, path, &binding("p"));
    let denied = cluster.send_as(Identity::new("eve", []), request).await.error_message();
    assert!(denied.contains(r#"cannot create resource "bindings""#), "{denied}");

    for (name, code) in [("", 400), ("nosuch", 404), ("p", 201), ("p", 409)] {
        assert_eq!(cluster.post(path, &binding(name)).await.code, code, "{name}");
    }
    assert_eq!(cluster.get(&format!("{PODS}/p")).await.json()["spec"]["nodeName"], "n1");
    assert_eq!(cluster.get(path).await.error_code(), 405);
}

#[tokio::test]
async fn an_eviction_can_have_the_beta_version() {
    let cluster = TestCluster::start().await;
    cluster.create(PODS, pod("p")).await;
    let eviction = json!({"apiVersion": "policy/v1beta1", "kind": "Eviction"});
    cluster.create(&format!("{PODS}/p/eviction"), eviction).await;
}

#[tokio::test]
async fn components_are_healthy_while_there_is_a_leader() {
    let cluster = TestCluster::start().await;
    let path = "/api/v1/componentstatuses";
    let scheduler = cluster.get(&format!("{path}/scheduler")).await.json();
    assert_eq!(scheduler["conditions"][0]["status"], "True");
    let selected = cluster.get(&format!("{path}?fieldSelector=metadata.name%3Dscheduler")).await;
    assert_eq!(selected.json()["items"], json!([scheduler]));
    for (rest, code) in [("/nosuch", 404), ("?watch=1", 405), ("?fieldSelector=a%3Db", 400)] {
        assert_eq!(cluster.get(&format!("{path}{rest}")).await.error_code(), code, "{rest}");
    }
    let request = Request::get(path).body(String::new()).unwrap();
    assert_eq!(cluster.send_as(Identity::new("eve", []), request).await.error_code(), 403);
}

#[tokio::test]
async fn the_root_lists_paths_that_exist() {
    let cluster = TestCluster::start().await;
    let root = cluster.get("/").await.json();
    for path in ["/api/v1", "/apis/apps", "/apis/apps/v1", "/version"] {
        assert!(root["paths"].as_array().unwrap().contains(&json!(path)), "{path}");
        assert_eq!(cluster.get(path).await.code, 200, "{path}");
    }
}
