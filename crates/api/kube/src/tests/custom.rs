//! Tests of how custom resources come, change and go. `reference` compares their objects with
//! those of kube-apiserver.

use http::Request;
use http_body_util::BodyExt;
use pontoon_http::Body;
use pontoon_rbac::Identity;
use serde_json::{Value, json};

use super::cluster::{DEFINITIONS, TestCluster, patch_request, widgets};
use crate::content::{APPLY, JSON_PATCH};

const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";
const METADATA: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";

fn widget(name: &str) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}, "spec": {}})
}

async fn change_definition(cluster: &TestCluster, operation: Value) {
    let path = format!("{DEFINITIONS}/widgets.example.com");
    let response = cluster.send(patch_request(&path, JSON_PATCH, &json!([operation]))).await;
    assert_eq!(response.code, 200, "{}", response.text());
}

async fn watch(cluster: &TestCluster, path: &str, accept: &str) -> Body {
    let request = Request::get(path).header("accept", accept).body(String::new()).unwrap();
    cluster.server.handle(Identity::admin(), request).await.into_body()
}

/// `None` at the end of the watch.
async fn next_event(watch: &mut Body) -> Option<Value> {
    let mut line = Vec::new();
    while !line.ends_with(b"\n") {
        line.extend_from_slice(&watch.frame().await?.unwrap().into_data().unwrap());
    }
    Some(serde_json::from_slice(&line).unwrap())
}

#[tokio::test]
async fn a_resource_is_served_from_its_establishment_to_its_removal() {
    let cluster = TestCluster::start().await;
    let paths =
        [WIDGETS, "/apis/example.com", "/apis/example.com/v1", "/openapi/v3/apis/example.com/v1"];
    let codes =
        || futures::future::join_all(paths.map(|path| async { cluster.get(path).await.code }));
    let index = cluster.get("/openapi/v3").await.json();
    cluster.create(DEFINITIONS, widgets("example.com", &["v1"])).await;
    assert_eq!(codes().await, [404; 4]);
    cluster.objects.establish("widgets.example.com").await.unwrap();
    assert_eq!(codes().await, [200; 4]);

    let delete = Request::delete(format!("{DEFINITIONS}/widgets.example.com")).body(String::new());
    assert_eq!(cluster.send(delete.unwrap()).await.code, 200);
    let (code, _, message) = cluster.post(WIDGETS, &widget("a")).await.error();
    assert!(code == 403 && message.contains("terminating"), "{code} {message}");
    change_definition(&cluster, json!({"op": "remove", "path": "/metadata/finalizers"})).await;
    assert_eq!(codes().await, [404; 4]);
    assert_eq!(cluster.get("/openapi/v3").await.json(), index);
}

#[tokio::test]
async fn a_version_is_gone_as_soon_as_it_is_not_served() {
    let cluster = TestCluster::start().await;
    cluster.define(widgets("example.com", &["v1beta1", "v1"])).await;
    cluster.create(WIDGETS, widget("a")).await;
    let mut events = watch(&cluster, &format!("{WIDGETS}?watch=1"), "application/json").await;
    assert_eq!(next_event(&mut events).await.unwrap()["object"]["apiVersion"], "example.com/v1");

    let unserve = json!({"op": "replace", "path": "/spec/versions/1/served", "value": false});
    change_definition(&cluster, unserve).await;
    assert_eq!(cluster.get(WIDGETS).await.code, 404);
    let group = cluster.get("/apis/example.com").await.json();
    assert_eq!(group["preferredVersion"]["version"], "v1beta1");
    assert_eq!(next_event(&mut events).await, None);
    let older = cluster.get("/apis/example.com/v1beta1/widgets").await.json();
    assert_eq!(older["items"][0]["metadata"]["name"], "a");
}

#[tokio::test]
async fn built_in_groups_are_discovered_before_custom_ones() {
    let cluster = TestCluster::start().await;
    cluster.define(widgets("a.example.com", &["v1alpha1", "v10", "v2"])).await;
    let aggregated = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
    let request = Request::get("/apis").header("accept", aggregated).body(String::new()).unwrap();
    let (aggregated, plain) =
        (cluster.send(request).await.json(), cluster.get("/apis").await.json());
    for groups in [&aggregated["items"], &plain["groups"]] {
        // The group of metrics is the last.
        let [.., custom, _] = groups.as_array().unwrap().as_slice() else { panic!("{groups}") };
        let versions = custom["versions"].as_array().unwrap().iter().map(|one| &one["version"]);
        assert_eq!(Vec::from_iter(versions), ["v10", "v2", "v1alpha1"]);
    }
}

#[tokio::test]
async fn the_metadata_of_converted_objects_can_be_listed_and_watched() {
    let cluster = TestCluster::start().await;
    cluster.define(widgets("example.com", &["v1beta1", "v1"])).await;
    let partial = |object: Value| {
        let metadata = &object["metadata"];
        json!({"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": metadata})
    };
    let first = partial(cluster.create(WIDGETS, widget("a")).await);
    let list = Request::get(WIDGETS).header("accept", METADATA.replace("data;", "dataList;"));
    let list = cluster.send(list.body(String::new()).unwrap()).await.json();
    assert_eq!(list["kind"], "PartialObjectMetadataList");
    assert_eq!(list["items"], json!([first]));

    let query = "sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
    let mut events = watch(&cluster, &format!("{WIDGETS}?watch=1&{query}"), METADATA).await;
    assert_eq!(next_event(&mut events).await, Some(json!({"type": "ADDED", "object": first})));
    let bookmark = next_event(&mut events).await.unwrap();
    assert_eq!(bookmark["type"], "BOOKMARK");
    assert_eq!(bookmark["object"]["kind"], "PartialObjectMetadata");
    assert_eq!(bookmark["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"], "true");
    let second = partial(cluster.create(WIDGETS, widget("b")).await);
    assert_eq!(next_event(&mut events).await, Some(json!({"type": "ADDED", "object": second})));
}

/// Kubernetes' conformance tests do this.
#[tokio::test]
async fn the_status_of_a_definition_takes_any_condition() {
    let cluster = TestCluster::start().await;
    cluster.define(widgets("example.com", &["v1"])).await;
    let add = json!([{"op": "add", "path": "/status/conditions", "value": [{"message": "mine"}]}]);
    let path = format!("{DEFINITIONS}/widgets.example.com/status");
    let patched = cluster.send(patch_request(&path, JSON_PATCH, &add)).await.json();
    assert_eq!(patched["status"]["conditions"][0]["message"], "mine", "{patched}");
}

#[tokio::test]
async fn a_network_policy_of_a_cni_plugin_is_refused() {
    let cluster = TestCluster::start().await;
    let mut definition = widgets("cilium.io", &["v2"]);
    definition["spec"]["names"]["kind"] = json!("CiliumNetworkPolicy");
    cluster.define(definition).await;

    let path = "/apis/cilium.io/v2/namespaces/default/widgets";
    let metadata = json!({"name": "a"});
    let policy =
        json!({"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy", "metadata": metadata});
    let apply = patch_request(&format!("{path}/a?fieldManager=a"), APPLY, &policy);
    for response in [cluster.post(path, &policy).await, cluster.send(apply).await] {
        let (code, _, message) = response.error();
        assert!(code == 400 && message.contains("would not be enforced"), "{code} {message}");
    }
}
