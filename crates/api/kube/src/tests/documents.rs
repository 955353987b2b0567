//! Tests of how clients cache documents, and of compressed responses.

use http::Request;
use serde_json::{Value, json};

use super::cluster::{DEFINITIONS, TestCluster, TestResponse, patch_request, widgets};
use crate::content::JSON_PATCH;
use crate::gzip;

const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
const PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";

async fn get_with(cluster: &TestCluster, path: &str, headers: &[(&str, &str)]) -> TestResponse {
    let request =
        headers.iter().fold(Request::get(path), |all, (name, text)| all.header(*name, *text));
    cluster.send(request.body(String::new()).unwrap()).await
}

#[tokio::test]
async fn only_the_url_of_a_changed_group_version_changes() {
    let cluster = TestCluster::start().await;
    for group in ["example.com", "gadgets.x-k8s.io"] {
        cluster.define(widgets(group, &["v1"])).await;
    }
    let url_in = |index: &mut Value| {
        let entry = index["paths"].as_object_mut().unwrap().remove("apis/example.com/v1");
        entry.unwrap()["serverRelativeURL"].as_str().unwrap().to_owned()
    };
    let description = "/components/schemas/com.example.v1.Widget/description";
    let mut before = cluster.get("/openapi/v3").await.json();
    let old_url = url_in(&mut before);
    assert_eq!(cluster.get(&old_url).await.json().pointer(description).unwrap(), "A thing.");

    let at = "/spec/versions/0/schema/openAPIV3Schema/description";
    let change = json!([{"op": "replace", "path": at, "value": "Changed."}]);
    let path = format!("{DEFINITIONS}/widgets.example.com");
    assert_eq!(cluster.send(patch_request(&path, JSON_PATCH, &change)).await.code, 200);
    let mut after = cluster.get("/openapi/v3").await.json();
    let new_url = url_in(&mut after);
    assert_eq!(before, after);
    for (url, is_immutable) in [(old_url, false), (new_url, true)] {
        let document = cluster.get(&url).await;
        assert_eq!(document.header("cache-control").contains("immutable"), is_immutable, "{url}");
        assert_eq!(document.json().pointer(description).unwrap(), "Changed.");
    }
}

#[tokio::test]
async fn a_document_is_only_sent_again_when_it_has_changed() {
    let cluster = TestCluster::start().await;
    let documents = [("/apis", AGGREGATED), ("/openapi/v2", "*/*"), ("/openapi/v2", PROTOBUF)];
    let mut tags = Vec::new();
    for (path, accept) in documents {
        let tag = get_with(&cluster, path, &[("accept", accept)]).await.header("etag").to_owned();
        let again = get_with(&cluster, path, &[("accept", accept), ("if-none-match", &tag)]).await;
        assert_eq!((again.code, again.bytes.len(), again.header("etag")), (304, 0, tag.as_str()));
        assert!(!tags.contains(&tag));
        tags.push(tag);
    }
    cluster.define(widgets("example.com", &["v1"])).await;
    for ((path, accept), tag) in documents.into_iter().zip(tags) {
        let changed =
            get_with(&cluster, path, &[("accept", accept), ("if-none-match", &tag)]).await;
        assert_eq!(changed.code, 200);
        assert!(changed.text().contains("Widget"), "{path}");
    }
}

#[tokio::test]
async fn custom_kinds_below_k8s_io_have_their_own_schemas() {
    let cluster = TestCluster::start().await;
    let mut definition = widgets("apps.things.k8s.io", &["v1"]);
    definition["metadata"]["annotations"] = json!({"api-approved.kubernetes.io": "unapproved"});
    definition["spec"]["names"]["kind"] = json!("Deployment");
    cluster.define(definition).await;
    let document = cluster.get("/openapi/v3/apis/apps.things.k8s.io/v1").await.json();
    let schemas = &document["components"]["schemas"];
    assert_eq!(schemas["io.k8s.things.apps.v1.Deployment"]["description"], "A thing.");
    assert!(schemas["io.k8s.api.apps.v1.Deployment"].is_null());
    for reference in document.to_string().split("#/components/schemas/").skip(1) {
        let name = reference.split('"').next().unwrap();
        assert!(schemas[name].is_object(), "{name}");
    }
}

#[tokio::test]
async fn large_responses_are_compressed_for_clients_that_ask() {
    let cluster = TestCluster::start().await;
    let maps = "/api/v1/namespaces/default/configmaps";
    let gzip = [("accept-encoding", "gzip")];
    assert_eq!(get_with(&cluster, maps, &gzip).await.json()["kind"], "ConfigMapList");
    let large = json!({"metadata": {"name": "a"}, "data": {"a": "word ".repeat(40_000)}});
    cluster.create(maps, large).await;
    for path in [maps, "/openapi/v3/apis/policy/v1"] {
        let (plain, compressed) = (cluster.get(path).await, get_with(&cluster, path, &gzip).await);
        assert_eq!(plain.header("content-encoding"), "");
        assert_eq!(compressed.header("content-encoding"), "gzip");
        assert!(compressed.bytes.len() < plain.bytes.len() / 2);
        assert_eq!(gzip::decompress(&compressed.bytes).unwrap(), plain.bytes);
    }
}
