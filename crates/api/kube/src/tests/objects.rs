//! Tests for reading and writing objects: chunked lists, selectors, resourceVersions, subresources,
//! deletion.

use http::{Method, Request};
use serde_json::{Value, json};

use super::cluster::{TestCluster, json_request, pod};

const PODS: &str = "/api/v1/namespaces/default/pods";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

fn names(list: &Value) -> Vec<&str> {
    let items = list["items"].as_array().unwrap();
    items.iter().map(|item| item["metadata"]["name"].as_str().unwrap()).collect()
}

fn patch(path: &str, content_type: &str, body: &Value) -> Request<String> {
    let request = Request::patch(path).header("content-type", content_type);
    request.body(body.to_string()).unwrap()
}

#[tokio::test]
async fn lists_are_chunked_and_filtered() {
    let cluster = TestCluster::start().await;
    for name in ["a", "b", "c"] {
        let body = json!({"metadata": {"name": name, "labels": {"l": name}}});
        cluster.create(MAPS, body).await;
    }
    let first = cluster.get(&format!("{MAPS}?limit=2")).await.json();
    assert_eq!((&first["kind"], &first["apiVersion"]), (&json!("ConfigMapList"), &json!("v1")));
    assert_eq!(names(&first), ["a", "b"]);
    assert_eq!(first["metadata"]["remainingItemCount"], 1);
    let token = pontoon_http::percent::encode(first["metadata"]["continue"].as_str().unwrap());
    let rest = cluster.get(&format!("{MAPS}?limit=2&continue={token}")).await.json();
    assert_eq!(names(&rest), ["c"]);
    assert_eq!(rest["metadata"]["resourceVersion"], first["metadata"]["resourceVersion"]);
    assert!(rest["metadata"].get("continue").is_none());
    let selected = cluster.get(&format!("{MAPS}?labelSelector=l+in+(a,c)")).await.json();
    assert_eq!(names(&selected), ["a", "c"]);
    let selected = cluster.get(&format!("{MAPS}?fieldSelector=metadata.name!%3Db")).await.json();
    assert_eq!(names(&selected), ["a", "c"]);
    assert_eq!(cluster.get(&format!("{MAPS}?continue=nonsense")).await.error_code(), 400);
    let item = cluster.get("/api/v1/configmaps?limit=1").await.json()["items"][0].take();
    assert!(item["metadata"]["resourceVersion"].is_string(), "{item}");
    assert_eq!([item.get("apiVersion"), item.get("kind")], [None; 2], "only the list has them");
}

#[tokio::test]
async fn updates_check_the_resource_version_and_keep_unknown_fields() {
    let cluster = TestCluster::start().await;
    let created = cluster
        .create(MAPS, json!({"metadata": {"name": "m"}, "data": {"k": "1"}, "future": {"x": [1]}}))
        .await;
    let path = format!("{MAPS}/m");
    let mut changed = created.clone();
    changed["data"]["k"] = "2".into();
    let response = cluster.send(json_request(Method::PUT, &path, &changed)).await;
    assert_eq!(response.code, 200, "{}", response.text());
    assert_eq!(response.json()["future"], json!({"x": [1]}));
    let (code, reason, message) =
        cluster.send(json_request(Method::PUT, &path, &changed)).await.error();
    assert_eq!((code, reason.as_str()), (409, "Conflict"));
    assert!(message.contains("the object has been modified"), "{message}");
    let (code, reason, _) = cluster.post(MAPS, &json!({"metadata": {"name": "m"}})).await.error();
    assert_eq!((code, reason.as_str()), (409, "AlreadyExists"));
    let dry_run = json_request(
        Method::PUT,
        &format!("{path}?dryRun=All"),
        &json!({"metadata": {"name": "m"}, "data": {"k": "3"}}),
    );
    assert_eq!(cluster.send(dry_run).await.json()["data"]["k"], "3");
    assert_eq!(cluster.get(&path).await.json()["data"]["k"], "2");
    let generated = cluster.create(MAPS, json!({"metadata": {"generateName": "g-"}})).await;
    assert!(generated["metadata"]["name"].as_str().unwrap().starts_with("g-"));
}

#[tokio::test]
async fn an_update_creates_a_missing_object_of_some_kinds() {
    let cluster = TestCluster::start().await;
    let leases = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
    let update = async |path: String, body: Value| {
        cluster.send(json_request(Method::PUT, &path, &body)).await
    };
    let lease = json!({"metadata": {"resourceVersion": "7"}, "spec": {"holderIdentity": "a"}});
    let created = update(format!("{leases}/l"), lease).await;
    assert_eq!((created.code, &created.json()["metadata"]["name"]), (201, &json!("l")));
    let updated = update(format!("{leases}/l"), json!({"spec": {"holderIdentity": "b"}})).await;
    assert_eq!((updated.code, &updated.json()["spec"]["holderIdentity"]), (200, &json!("b")));
    let deleted = update(format!("{leases}/m"), json!({"metadata": {"uid": "u"}})).await;
    assert_eq!(deleted.error_code(), 409);
    assert_eq!(update(format!("{MAPS}/m"), json!({"data": {}})).await.error_code(), 404);
}

#[tokio::test]
async fn all_patch_types_are_applied() {
    let cluster = TestCluster::start().await;
    cluster.create(MAPS, json!({"metadata": {"name": "m"}, "data": {"k": "1", "l": "1"}})).await;
    let path = format!("{MAPS}/m");
    for (content_type, body, expected) in [
        ("application/merge-patch+json", json!({"data": {"l": null}}), json!({"k": "1"})),
        (
            "application/strategic-merge-patch+json",
            json!({"data": {"$patch": "replace", "n": "1"}}),
            json!({"n": "1"}),
        ),
        (
            "application/json-patch+json",
            json!([{"op": "add", "path": "/data/o", "value": "2"}]),
            json!({"n": "1", "o": "2"}),
        ),
    ] {
        let response = cluster.send(patch(&path, content_type, &body)).await;
        assert_eq!(response.code, 200, "{}", response.text());
        assert_eq!(response.json()["data"], expected);
    }
    let many = vec![json!({"op": "test", "path": "/kind", "value": "ConfigMap"}); 10_001];
    let rejected = cluster.send(patch(&path, "application/json-patch+json", &json!(many))).await;
    assert_eq!(rejected.error_code(), 413);
    let missing =
        cluster.send(patch(&format!("{MAPS}/x"), "application/merge-patch+json", &json!({}))).await;
    assert_eq!(missing.error_code(), 404);
}

#[tokio::test]
async fn updates_change_either_the_spec_or_the_status() {
    let cluster = TestCluster::start().await;
    cluster.create(PODS, pod("p")).await;
    let status = patch(
        &format!("{PODS}/p/status"),
        "application/merge-patch+json",
        &json!({"status": {"phase": "Running"}, "metadata": {"labels": {"x": "y"}}, "spec": {"nodeName": "n"}}),
    );
    let patched = cluster.send(status).await.json();
    assert_eq!(patched["status"]["phase"], "Running");
    assert!(patched["spec"].get("nodeName").is_none());
    assert_eq!(patched["metadata"]["labels"], json!({"app": "p", "x": "y"}));
    let object = patch(
        &format!("{PODS}/p"),
        "application/merge-patch+json",
        &json!({"status": {"phase": "Failed"}, "metadata": {"labels": {"x": "z"}}}),
    );
    let patched = cluster.send(object).await.json();
    assert_eq!(patched["status"]["phase"], "Running");
    assert_eq!(patched["metadata"]["labels"]["x"], "z");
    assert_eq!(cluster.get(&format!("{PODS}/p/status")).await.json()["kind"], "Pod");
}

#[tokio::test]
async fn a_deployment_has_a_scale() {
    let cluster = TestCluster::start().await;
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let body = json!({"metadata": {"name": "d"}, "spec": {"replicas": 1, "selector": {"matchLabels": {"a": "b"}}, "template": template}});
    cluster.create("/apis/apps/v1/namespaces/default/deployments", body).await;
    let path = "/apis/apps/v1/namespaces/default/deployments/d/scale";
    let mut scale = cluster.get(path).await.json();
    assert_eq!(
        (&scale["kind"], &scale["apiVersion"], &scale["spec"]["replicas"]),
        (&json!("Scale"), &json!("autoscaling/v1"), &json!(1))
    );
    assert_eq!(scale["status"]["selector"], "a=b");
    scale["spec"]["replicas"] = 3.into();
    let dry_run = json_request(Method::PUT, &format!("{path}?dryRun=All"), &scale);
    assert_eq!(cluster.send(dry_run).await.json()["spec"]["replicas"], 3);
    assert_eq!(cluster.get(path).await.json()["spec"]["replicas"], 1);
    let scaled = cluster.send(json_request(Method::PUT, path, &scale)).await.json();
    assert_eq!((&scaled["kind"], &scaled["spec"]["replicas"]), (&json!("Scale"), &json!(3)));
    let rejected = cluster.send(json_request(Method::PUT, path, &json!({"kind": "Pod"}))).await;
    assert_eq!(rejected.error_code(), 400);
    let scaled = cluster
        .send(patch(path, "application/merge-patch+json", &json!({"spec": {"replicas": 0}})))
        .await
        .json();
    assert_eq!(scaled["spec"]["replicas"], 0);
}

#[tokio::test]
async fn a_pod_is_bound_and_evicted() {
    let cluster = TestCluster::start().await;
    cluster.create("/api/v1/nodes", json!({"metadata": {"name": "n1"}})).await;
    cluster.create(PODS, pod("p")).await;
    let binding = json!({"metadata": {"name": "p"}, "target": {"kind": "Node", "name": "n1"}});
    cluster.create(&format!("{PODS}/p/binding?dryRun=All"), binding.clone()).await;
    let missing = json!({"target": {"kind": "Node", "name": "n1"}});
    let missing = cluster.post(&format!("{PODS}/q/binding?dryRun=All"), &missing).await;
    assert_eq!(missing.error_code(), 404);
    cluster.create(&format!("{PODS}/p/binding"), binding.clone()).await;
    assert_eq!(cluster.get(&format!("{PODS}/p")).await.json()["spec"]["nodeName"], "n1");
    assert_eq!(cluster.post(&format!("{PODS}/p/binding"), &binding).await.error_code(), 409);
    let eviction =
        json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "p"}});
    let status = cluster.create(&format!("{PODS}/p/eviction"), eviction).await;
    assert_eq!(status["status"], "Success");
    let terminating = cluster.get(&format!("{PODS}/p")).await.json();
    assert!(terminating["metadata"]["deletionTimestamp"].is_string(), "{terminating}");
    let name_of_another_pod = json!({"metadata": {"name": "q"}});
    assert_eq!(
        cluster.post(&format!("{PODS}/p/eviction"), &name_of_another_pod).await.error_code(),
        400
    );
}

#[tokio::test]
async fn deletions_have_preconditions_and_selectors() {
    let cluster = TestCluster::start().await;
    for name in ["a", "b", "c"] {
        cluster.create(MAPS, json!({"metadata": {"name": name, "labels": {"l": name}}})).await;
    }
    let delete = |path: &str, body: Value| json_request(Method::DELETE, path, &body);
    let wrong_uid = delete(&format!("{MAPS}/a"), json!({"preconditions": {"uid": "other"}}));
    assert_eq!(cluster.send(wrong_uid).await.error_code(), 409);
    let deleted =
        cluster.send(Request::delete(format!("{MAPS}/a")).body(String::new()).unwrap()).await;
    assert_eq!(deleted.code, 200);
    let status = deleted.json();
    assert_eq!(
        (&status["kind"], &status["status"], &status["details"]["name"]),
        (&json!("Status"), &json!("Success"), &json!("a"))
    );
    // The response for some kinds is the object.
    cluster.create(PODS, pod("p")).await;
    let pod = cluster.send(delete(&format!("{PODS}/p"), json!({}))).await.json();
    assert_eq!((&pod["kind"], &pod["metadata"]["name"]), (&json!("Pod"), &json!("p")));
    assert_eq!(cluster.get(&format!("{PODS}/p")).await.error_code(), 404);
    let selected = delete(&format!("{MAPS}?labelSelector=l%3Db"), json!({"kind": "DeleteOptions"}));
    assert_eq!(names(&cluster.send(selected).await.json()), ["b"]);
    let remaining = cluster.get(MAPS).await.json();
    assert_eq!(names(&remaining), ["c"]);
    // An object with a finalizer stays, and is the response.
    let with_finalizer = json!({"metadata": {"name": "f", "finalizers": ["x.io/wait"]}});
    cluster.create(MAPS, with_finalizer).await;
    let terminating = cluster.send(delete(&format!("{MAPS}/f"), json!({}))).await.json();
    assert_eq!(terminating["kind"], "ConfigMap");
    assert!(terminating["metadata"]["deletionTimestamp"].is_string());
}
