//! Tests for APIServices, and for the requests that they pass on.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use http::Request;
use http_body_util::BodyExt;
use pontoon_apiserver::AggregatedRead;
use pontoon_cluster::records::ClusterRecords;
use pontoon_cluster::testing::cluster_record;
use pontoon_model::resource::{ROLE_BINDINGS, ROLES};
use pontoon_rbac::Identity;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::cluster::{DEFINITIONS, TestCluster, patch_request, widgets};
use super::extension_server::{ExtensionServer, trust};
use super::kubectl::ClusterKubectl;

const API_SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const WARDLE: &str = "v1.wardle.test";
const FLUNDERS: &str = "/apis/wardle.test/v1/namespaces/default/flunders";
const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

async fn eventually(what: &str, holds: impl AsyncFn() -> bool) {
    let polling = async {
        while !holds().await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(Duration::from_secs(60), polling).await.expect(what);
}

/// Gives the cluster a CA, and starts the leader's work.
async fn lead(cluster: &TestCluster) -> ClusterRecords {
    let records = ClusterRecords::new(cluster.objects.store().clone());
    records.create_cluster(&cluster_record()).await.unwrap();
    tokio::spawn(cluster.shutdown.clone().run_until_cancelled_owned(cluster.server.lead()));
    eventually("the ConfigMap", async || trust(&cluster.objects).await.is_object()).await;
    records
}

async fn create_service(cluster: &TestCluster) {
    let service = json!({"metadata": {"name": "api"}, "spec": {"ports": [{"port": 443}]}});
    cluster.create("/api/v1/namespaces/default/services", service).await;
}

/// A server that serves `wardle.test/v1`.
async fn serve_wardle(cluster: &TestCluster) -> (Arc<ExtensionServer>, ClusterRecords) {
    let (records, server) = (lead(cluster).await, ExtensionServer::start(cluster).await);
    create_service(cluster).await;
    server.add_endpoints(cluster).await;
    register(cluster, server.api_service("wardle.test", "v1")).await;
    (server, records)
}

/// Creates an APIService, and waits until it is served.
async fn register(cluster: &TestCluster, object: Value) {
    let spec = cluster.create(API_SERVICES, object).await["spec"].take();
    let path = format!("/apis/{}/{}", spec["group"], spec["version"]).replace('"', "");
    eventually(&path, async || cluster.get(&path).await.text().contains("flunders")).await;
}

async fn patch(cluster: &TestCluster, path: &str, patch: Value) {
    let path = format!("{API_SERVICES}/{path}");
    let response = cluster.send(patch_request(&path, "application/merge-patch+json", &patch)).await;
    assert_eq!(response.code, 200, "{}", response.text());
}

/// Waits for a reason, and returns the message. A change of the APIService brings the next check.
async fn wait_for_reason(cluster: &TestCluster, reason: &str) -> String {
    patch(cluster, WARDLE, json!({"metadata": {"labels": {"next": reason}}})).await;
    let path = format!("{API_SERVICES}/{WARDLE}/status");
    let condition = async || cluster.get(&path).await.json()["status"]["conditions"][0].clone();
    eventually(reason, async || condition().await["reason"] == reason).await;
    condition().await["message"].as_str().unwrap().to_owned()
}

/// The versions of a group in aggregated discovery.
async fn discovered(cluster: &TestCluster, group: &str) -> Value {
    let request = Request::get("/apis").header("accept", AGGREGATED).body(String::new());
    let all = cluster.send(request.unwrap()).await.json();
    let found =
        all["items"].as_array().unwrap().iter().find(|one| one["metadata"]["name"] == group);
    found.map_or(Value::Null, |group| group["versions"].clone())
}

async fn versions(cluster: &TestCluster, group: &str) -> Vec<Value> {
    let document = cluster.get(&format!("/apis/{group}")).await.json();
    assert_eq!(document["preferredVersion"], document["versions"][0]);
    document["versions"].as_array().unwrap().iter().map(|one| one["version"].clone()).collect()
}

#[tokio::test]
async fn authorized_requests_are_passed_on_with_their_user() {
    let metadata = json!({"name": "flunders", "namespace": "default"});
    let rule = json!({"apiGroups": ["wardle.test"], "resources": ["flunders"], "verbs": ["create", "list"]});
    let named = json!({"apiGroups": ["wardle.test"], "resources": ["fischers"], "verbs": ["list"], "resourceNames": ["a"]});
    let binding = json!({
        "metadata": metadata, "subjects": [{"kind": "User", "name": "eve"}],
        "roleRef": {"kind": "Role", "name": "flunders"},
    });
    let roles =
        [(ROLES, json!({"metadata": metadata, "rules": [rule, named]})), (ROLE_BINDINGS, binding)];
    let cluster = TestCluster::start_with_roles(&roles).await;
    serve_wardle(&cluster).await;
    let extra = [("example.com/a".to_owned(), vec!["b".to_owned()])].into();
    let eve = Identity { uid: "7".to_owned(), extra, ..Identity::new("eve", ["dev".to_owned()]) };
    let request = Request::post(format!("{FLUNDERS}?dryRun=All"))
        .header("x-remote-user", "admin")
        .header("x-remote-group", "system:masters")
        .header("x-remote-extra-scopes", "all")
        .header("connection", "x-remote-user")
        .header("authorization", "Bearer secret")
        .header("cookie", "session=secret")
        .header("x-own", "1");
    let response = cluster.send_as(eve.clone(), request.body("{}".to_owned()).unwrap()).await;
    assert_eq!(response.json()["request"], format!("POST {FLUNDERS}?dryRun=All {{}}"));
    let expected = json!([
        "host: kubernetes",
        "x-own: 1",
        "x-remote-extra-example.com%2fa: b",
        "x-remote-group: dev",
        "x-remote-group: system:authenticated",
        "x-remote-uid: 7",
        "x-remote-user: eve",
    ]);
    assert_eq!((&response.json()["headers"], response.header("set-cookie")), (&expected, ""));
    let padded = Identity::new("eve", [" system:masters".to_owned()]);
    let by_name = FLUNDERS.replace("flunders", "fischers?fieldSelector=metadata.name%3Da");
    for (identity, path, code) in [
        (&eve, by_name.clone(), 200),
        (&eve, format!("{by_name},b%3Dc;d"), 403),
        (&eve, FLUNDERS.to_owned(), 200),
        (&eve, "/apis/wardle.test/v1".to_owned(), 200),
        (&eve, format!("{FLUNDERS}?watch=1"), 403),
        (&eve, format!("{FLUNDERS}/a"), 403),
        (&eve, "/apis/wardle.test/v1/flunders".to_owned(), 403),
        (&eve, format!("{FLUNDERS}/../../other/flunders"), 404),
        (&eve, "/apis/wardle.test/v2/flunders".to_owned(), 404),
        (&padded, FLUNDERS.to_owned(), 400),
        (&Identity::anonymous(), FLUNDERS.to_owned(), 401),
        (&Identity::anonymous(), "/apis/wardle.test/v1".to_owned(), 401),
        (&Identity::admin(), format!("{FLUNDERS}/moved"), 502),
    ] {
        let request = Request::get(&path).body(String::new()).unwrap();
        assert_eq!(cluster.send_as(identity.clone(), request).await.code, code, "{path}");
    }
    let as_eve = Request::get(FLUNDERS).header("impersonate-user", "eve").body(String::new());
    let seen = cluster.send(as_eve.unwrap()).await.text();
    assert!(seen.contains("x-remote-user: eve") && !seen.contains("impersonate"), "{seen}");
}

#[tokio::test]
async fn watches_and_upgrades_are_streamed() {
    let cluster = TestCluster::start().await;
    serve_wardle(&cluster).await;
    let mut stream = TcpStream::connect(cluster.address).await.unwrap();
    let head = "HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: echo\r\n\r\n";
    stream.write_all(format!("GET {FLUNDERS}/a/echo {head}").as_bytes()).await.unwrap();
    let mut response = String::new();
    while !response.ends_with("\r\n\r\n") {
        response.push(stream.read_u8().await.unwrap().into());
    }
    assert!(response.starts_with("HTTP/1.1 101"), "{response}");
    stream.write_u8(7).await.unwrap();
    assert_eq!(stream.read_u8().await.unwrap(), 7);
    let watch = Request::get(format!("{FLUNDERS}?watch=1")).body(String::new()).unwrap();
    let mut events = cluster.server.handle(Identity::admin(), watch).await.into_body();
    assert_eq!(events.frame().await.unwrap().unwrap().into_data().unwrap(), "event\n");
    cluster.shutdown.cancel();
    assert!(events.frame().await.unwrap().is_err());
}

#[tokio::test]
async fn the_condition_says_why_an_api_is_unavailable() {
    let cluster = TestCluster::start().await;
    lead(&cluster).await;
    let server = ExtensionServer::start(&cluster).await;
    let mut object = server.api_service("wardle.test", "v1");
    let bundle = object["spec"]["caBundle"].clone();
    object["spec"]["service"]["port"] = json!(444);
    cluster.create(API_SERVICES, object).await;
    assert_eq!(cluster.get(FLUNDERS).await.error_code(), 503, "never 404, even at once");
    let message = wait_for_reason(&cluster, "ServiceNotFound").await;
    assert_eq!(message, "service/api in \"default\" is not present");
    create_service(&cluster).await;
    wait_for_reason(&cluster, "ServicePortError").await;
    let other = ExtensionServer::start(&cluster).await.api_service("a", "v1")["spec"].take();
    let spec = json!({"service": {"port": null}, "caBundle": other["caBundle"]});
    patch(&cluster, WARDLE, json!({"spec": spec})).await;
    wait_for_reason(&cluster, "MissingEndpoints").await;
    server.add_endpoints(&cluster).await;
    wait_for_reason(&cluster, "FailedDiscoveryCheck").await;
    assert_eq!(cluster.get(FLUNDERS).await.error_code(), 503, "its certificate is not trusted");
    let spec = json!({"caBundle": null, "insecureSkipTLSVerify": true});
    patch(&cluster, WARDLE, json!({"spec": spec})).await;
    assert_eq!(wait_for_reason(&cluster, "Passed").await, "all checks passed");
    let conditions =
        json!([{"type": "Available", "status": "False"}, {"type": "Own", "status": "True"}]);
    patch(&cluster, &format!("{WARDLE}/status"), json!({"status": {"conditions": conditions}}))
        .await;
    let spec = json!({"caBundle": bundle, "insecureSkipTLSVerify": null});
    patch(&cluster, WARDLE, json!({"spec": spec})).await;
    wait_for_reason(&cluster, "Passed").await;
    let stored = cluster.get(&format!("{API_SERVICES}/{WARDLE}")).await.json();
    assert_eq!(stored["status"]["conditions"][1], conditions[1]);
    patch(&cluster, WARDLE, json!({"spec": {"service": null, "caBundle": null}})).await;
    wait_for_reason(&cluster, "Local").await;
    assert_eq!(cluster.get(FLUNDERS).await.error_code(), 404);
}

#[tokio::test]
async fn discovery_has_what_the_servers_have_last_said() {
    let cluster = TestCluster::start().await;
    let (server, _) = serve_wardle(&cluster).await;
    let kind = json!({"group": "wardle.test", "version": "v1", "kind": "Flunder"});
    let flunders = json!({
        "resource": "flunders", "singularResource": "flunder", "scope": "Namespaced",
        "responseKind": kind, "verbs": ["delete", "get", "list"], "shortNames": ["fl"],
        "subresources": [{"subresource": "status", "responseKind": kind, "verbs": ["get"]}],
    });
    let mut expected = json!([{"version": "v1", "resources": [flunders], "freshness": "Current"}]);
    assert_eq!(discovered(&cluster, "wardle.test").await, expected);
    let groups = cluster.get("/apis/").await.json()["groups"].take();
    let names = Vec::from_iter(groups.as_array().unwrap().iter().rev().map(|one| &one["name"]));
    assert_eq!(
        names[..3],
        [&json!("metrics.k8s.io"), &json!("wardle.test"), &json!("storage.k8s.io")]
    );
    let index = cluster.get("/openapi/v3").await.json();
    let url = index["paths"]["apis/wardle.test/v1"]["serverRelativeURL"].as_str().unwrap();
    assert_eq!(cluster.get(url).await.json()["request"], format!("GET {url} "));
    server.is_broken.store(true, Ordering::SeqCst);
    let message = wait_for_reason(&cluster, "FailedDiscoveryCheck").await;
    assert!(message.contains("bad status 500"), "{message}");
    expected[0]["freshness"] = json!("Stale");
    assert_eq!(discovered(&cluster, "wardle.test").await, expected);
    eventually("503", async || cluster.get(FLUNDERS).await.code == 503).await;
    server.is_silent.store(true, Ordering::SeqCst);
    cluster.create(API_SERVICES, server.api_service("silent.test", "v1")).await;
    let stale = json!([{"version": "v1", "resources": [], "freshness": "Stale"}]);
    eventually("Stale", async || discovered(&cluster, "silent.test").await == stale).await;
    let silent = cluster.get(&format!("{API_SERVICES}/v1.silent.test")).await.json();
    assert_eq!(silent["status"], json!({}), "discovery has not waited for the first check");
}

#[tokio::test]
async fn a_service_replaces_metrics_and_custom_resources() {
    let cluster = TestCluster::start().await;
    let (server, _) = serve_wardle(&cluster).await;
    cluster.define(widgets("wardle.test", &["v1", "v2"])).await;
    assert_eq!(versions(&cluster, "wardle.test").await, ["v1", "v2"], "by priority");
    assert_eq!(cluster.get("/apis/wardle.test/v1/widgets").await.json()["kind"], "Flunder");
    assert_eq!(cluster.get("/apis/wardle.test/v2/widgets").await.json()["kind"], "WidgetList");
    register(&cluster, server.api_service("metrics.k8s.io", "v1beta1")).await;
    assert_eq!(versions(&cluster, "metrics.k8s.io").await, ["v1beta1"]);
    assert_eq!(discovered(&cluster, "metrics.k8s.io").await.as_array().unwrap().len(), 1);
    assert_eq!(cluster.get("/apis/metrics.k8s.io/v1beta1/nodes").await.json()["kind"], "Flunder");
    assert_eq!(cluster.get("/apis/metrics.k8s.io/v1").await.code, 404);
    server.is_broken.store(true, Ordering::SeqCst);
    patch(&cluster, "v1beta1.metrics.k8s.io", json!({"metadata": {"labels": {"a": "b"}}})).await;
    eventually("the built-in one", async || versions(&cluster, "metrics.k8s.io").await.len() == 2)
        .await;
    let built_in = cluster.get("/apis/metrics.k8s.io/v1beta1/nodes").await.json();
    assert_eq!(built_in["kind"], "NodeMetricsList");
}

#[tokio::test]
async fn the_manager_reads_from_the_available_version() {
    let cluster = TestCluster::start().await;
    let (segments, parameters) = (["a b".to_owned(), "c".to_owned()], [("x", "y=&z".to_owned())]);
    let read =
        AggregatedRead { group: "wardle.test", segments: &segments, parameters: &parameters };
    let refusal = cluster.objects.aggregated().read(read).await.unwrap_err();
    assert!(refusal.starts_with("no APIService for wardle.test is available"), "{refusal}");
    let (server, _) = serve_wardle(&cluster).await;
    let mut unavailable = server.api_service("wardle.test", "v2");
    unavailable["spec"]["versionPriority"] = json!(300);
    unavailable["spec"]["service"]["name"] = json!("missing");
    cluster.create(API_SERVICES, unavailable).await;
    eventually("both", async || versions(&cluster, "wardle.test").await.len() == 2).await;
    let seen = cluster.objects.aggregated().read(read).await.unwrap();
    assert_eq!(seen["request"], "GET /apis/wardle.test/v1/a%20b/c?x=y%3D%26z ");
}

#[tokio::test]
async fn local_group_versions_have_api_services() {
    let cluster = TestCluster::start().await;
    lead(&cluster).await;
    let get = async |name: &str| cluster.get(&format!("{API_SERVICES}/{name}")).await;
    let spec = json!({"group": "own.test", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1});
    cluster.create(API_SERVICES, json!({"metadata": {"name": "v1.own.test"}, "spec": spec})).await;
    cluster.define(widgets("example.com", &["v1"])).await;
    for name in ["v1.", "v1.apps", "v1.authorization.k8s.io", "v1.example.com"] {
        eventually(name, async || get(name).await.code == 200).await;
        assert_eq!(get(name).await.json()["status"]["conditions"][0]["reason"], "Local");
    }
    let unserved = json!([{"op": "replace", "path": "/spec/versions/0/served", "value": false}]);
    let path = format!("{DEFINITIONS}/widgets.example.com");
    let patched =
        cluster.send(patch_request(&path, "application/json-patch+json", &unserved)).await;
    assert_eq!(patched.code, 200, "{}", patched.text());
    eventually("its deletion", async || get("v1.example.com").await.code == 404).await;
    assert_eq!(get("v1.own.test").await.code, 200, "a user's stays");
    assert_eq!(get("v1beta1.metrics.k8s.io").await.code, 404, "charts bring their own");
}

#[tokio::test]
async fn the_second_ca_is_replaced_with_that_of_the_cluster() {
    let cluster = TestCluster::start().await;
    let (_server, records) = serve_wardle(&cluster).await;
    let bundle = async |key: &str| trust(&cluster.objects).await[key].as_str().unwrap().to_owned();
    let follow = async |before: &str| {
        let key = "requestheader-client-ca-file";
        eventually("the new CAs", async || bundle(key).await != before).await;
        assert_eq!(cluster.get(FLUNDERS).await.code, 200);
        let (own, second) = (records.cluster().await.unwrap().ca_bundle(), bundle(key).await);
        assert!(second.split("-----").all(|part| part.len() < 100 || !own.contains(part)));
        assert_eq!(bundle("client-ca-file").await, second, "no node's certificate counts");
        second
    };
    let first = follow("").await;
    assert_eq!(bundle("requestheader-allowed-names").await, r#"["front-proxy-client"]"#);
    records.replace_ca(0).await.unwrap();
    let both = follow(&first).await;
    records.drop_former_ca(&records.cluster().await.unwrap(), 0).await.unwrap();
    assert_eq!(format!("{}{first}", follow(&both).await), both);
}

#[tokio::test]
async fn kubectl_finds_aggregated_resources() {
    let Some(kubectl) = ClusterKubectl::start().await else { return };
    serve_wardle(&kubectl.cluster).await;
    let found = kubectl.run(&["get", "fl", "a", "-o", "name"], "").await;
    assert_eq!(found.stdout, "flunder.wardle.test/described\n", "{}", found.stderr);
    let table = kubectl.run(&["get", "apiservice", WARDLE, "--no-headers"], "").await.stdout;
    assert_eq!(Vec::from_iter(table.split_whitespace())[..3], [WARDLE, "default/api", "True"]);
}

#[tokio::test]
async fn a_namespace_is_not_empty_until_its_aggregated_objects_are_gone() {
    let cluster = TestCluster::start().await;
    let (server, _) = serve_wardle(&cluster).await;
    cluster.create("/api/v1/namespaces", json!({"metadata": {"name": "doomed"}})).await;
    let mut never_up = server.api_service("external.metrics.k8s.io", "v1beta1");
    never_up["spec"]["service"]["name"] = json!("missing");
    cluster.create(API_SERVICES, never_up).await;
    eventually("metrics", async || cluster.get("/apis/external.metrics.k8s.io").await.code == 200)
        .await;
    cluster.objects.aggregated().delete_in("doomed").await.unwrap();
    assert!(!server.has_object.load(Ordering::SeqCst));
    server.is_broken.store(true, Ordering::SeqCst);
    wait_for_reason(&cluster, "FailedDiscoveryCheck").await;
    eventually("503", async || cluster.get(FLUNDERS).await.code == 503).await;
    let refusal = cluster.objects.aggregated().delete_in("doomed").await.unwrap_err().message;
    assert!(refusal.ends_with("APIService v1.wardle.test: it is not available"), "{refusal}");
    let namespace = cluster.get("/api/v1/namespaces/doomed").await.json();
    assert_eq!(namespace["status"]["conditions"][0]["message"], refusal);
    cluster.objects.aggregated().delete_in("default").await.expect("the server's own namespace");
}
