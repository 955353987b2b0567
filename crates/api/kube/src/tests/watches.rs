//! Tests for watches, which are streams of JSON lines.

use futures::StreamExt;
use http::{Request, Response};
use http_body_util::{BodyExt, Empty};
use pontoon_http::Body;
use pontoon_rbac::Identity;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;

use super::cluster::{TestCluster, pod};

const PODS: &str = "/api/v1/namespaces/default/pods";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// The events of a watch, one a line.
struct WatchLines {
    body: Body,
    /// What was received after the last complete line.
    buffer: Vec<u8>,
}

impl WatchLines {
    async fn open(cluster: &TestCluster, path: &str, accept: &str) -> WatchLines {
        let request = Request::get(path).header("accept", accept);
        let request = request.body(Empty::<bytes::Bytes>::new()).unwrap();
        let response: Response<Body> = cluster.server.handle(Identity::admin(), request).await;
        assert_eq!(response.status(), 200);
        assert_eq!(response.headers()["content-type"], "application/json");
        WatchLines { body: response.into_body(), buffer: Vec::new() }
    }

    async fn next(&mut self) -> Option<Value> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.buffer.drain(..=end).collect();
                return Some(serde_json::from_slice(&line).unwrap());
            }
            let frame = self.body.frame().await?.unwrap();
            self.buffer.extend_from_slice(frame.data_ref().unwrap());
        }
    }

    /// Checks the type of the next event and the name of its object, which it returns.
    async fn expect(&mut self, event_type: &str, name: &str) -> Value {
        let event = self.next().await.unwrap();
        let event_summary = (event["type"].as_str(), event["object"]["metadata"]["name"].as_str());
        assert_eq!(event_summary, (Some(event_type), Some(name)), "{event}");
        event["object"].clone()
    }
}

#[tokio::test]
async fn a_watch_continues_a_list() {
    let cluster = TestCluster::start().await;
    let list = cluster.get(MAPS).await.json();
    let listed_version = list["metadata"]["resourceVersion"].as_str().unwrap();
    let body =
        |name: &str, label: &str| json!({"metadata": {"name": name, "labels": {"l": label}}});
    cluster.create(MAPS, body("a", "x")).await;
    let path = format!("{MAPS}?watch=1&resourceVersion={listed_version}");
    let mut all = WatchLines::open(&cluster, &path, "application/json").await;
    let mut selected =
        WatchLines::open(&cluster, &format!("{path}&labelSelector=l%3Dx"), "application/json")
            .await;
    let added = all.expect("ADDED", "a").await;
    assert_eq!((&added["kind"], &added["apiVersion"]), (&json!("ConfigMap"), &json!("v1")));
    selected.expect("ADDED", "a").await;
    let patch =
        Request::patch(format!("{MAPS}/a")).header("content-type", "application/merge-patch+json");
    let patch = patch.body(json!({"metadata": {"labels": {"l": "y"}}}).to_string()).unwrap();
    let patched = cluster.send(patch).await.json();
    let modified = all.expect("MODIFIED", "a").await;
    assert_eq!(modified["metadata"]["resourceVersion"], patched["metadata"]["resourceVersion"]);
    // It no longer has the label.
    selected.expect("DELETED", "a").await;
    cluster.send(Request::delete(format!("{MAPS}/a")).body(String::new()).unwrap()).await;
    all.expect("DELETED", "a").await;
}

#[tokio::test]
async fn initial_events_end_with_a_bookmark() {
    let cluster = TestCluster::start().await;
    cluster.create(PODS, pod("p")).await;
    let path = "/api/v1/pods?watch=true&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
    let mut lines = WatchLines::open(&cluster, path, "application/json").await;
    lines.expect("ADDED", "p").await;
    let mark = lines.next().await.unwrap();
    assert_eq!(mark["type"], "BOOKMARK");
    assert_eq!(mark["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"], "true");
}

#[tokio::test]
async fn a_watch_ends_at_its_timeout() {
    let cluster = TestCluster::start().await;
    let mut lines = WatchLines::open(
        &cluster,
        &format!("{MAPS}?watch=true&resourceVersion=0&timeoutSeconds=1"),
        "*/*",
    )
    .await;
    while let Some(event) = lines.next().await {
        assert_eq!(event["type"], "ADDED");
    }
}

#[tokio::test]
async fn a_compacted_revision_is_410() {
    let cluster = TestCluster::start().await;
    for n in 0..5 {
        cluster.create(MAPS, json!({"metadata": {"name": format!("m{n}")}})).await;
    }
    let store = cluster.objects.store();
    store.compact(store.revision()).await.unwrap();
    let path = format!("{MAPS}?watch=true&resourceVersion=1");
    let response = cluster.get(&format!("{path}&timeoutSeconds=30")).await;
    assert_eq!(response.code, 200);
    let event = response.json();
    assert_eq!((&event["type"], &event["object"]["code"]), (&json!("ERROR"), &json!(410)));
    let exact = cluster.get(&format!("{MAPS}?resourceVersion=1&resourceVersionMatch=Exact")).await;
    assert_eq!(exact.error_code(), 410);
}

#[tokio::test]
async fn only_the_first_table_has_column_definitions() {
    let cluster = TestCluster::start().await;
    let table = "application/json;as=Table;v=v1;g=meta.k8s.io";
    let mut lines = WatchLines::open(&cluster, &format!("{PODS}?watch=true"), table).await;
    cluster.create(PODS, pod("a")).await;
    cluster.create(PODS, pod("b")).await;
    let first = lines.next().await.unwrap()["object"].clone();
    assert_eq!(first["kind"], "Table");
    assert_eq!(first["columnDefinitions"][0]["name"], "Name");
    assert_eq!(first["rows"][0]["cells"][0], "a");
    let second = lines.next().await.unwrap()["object"].clone();
    assert_eq!(second["columnDefinitions"], json!(null));
    assert_eq!(second["rows"][0]["object"]["metadata"]["name"], "b");
}

#[tokio::test]
async fn the_table_of_a_bookmark_marks_the_end_of_the_initial_events() {
    let cluster = TestCluster::start().await;
    let table = "application/json;as=Table;v=v1;g=meta.k8s.io";
    let query = "watch=true&sendInitialEvents=true&allowWatchBookmarks=true";
    let path = format!("{PODS}?{query}&resourceVersionMatch=NotOlderThan");
    let event = WatchLines::open(&cluster, &path, table).await.next().await.unwrap();
    assert_eq!(event["type"], "BOOKMARK");
    let annotations = &event["object"]["rows"][0]["object"]["metadata"]["annotations"];
    assert_eq!(*annotations, json!({"k8s.io/initial-events-end": "true"}));
}

#[tokio::test]
async fn the_deprecated_path_watches_a_collection_or_one_object() {
    let cluster = TestCluster::start().await;
    cluster.create(PODS, pod("a")).await;
    cluster.create(PODS, pod("b")).await;
    let path = "/api/v1/watch/namespaces/default/pods";
    WatchLines::open(&cluster, path, "*/*").await.expect("ADDED", "a").await;
    WatchLines::open(&cluster, &format!("{path}/b"), "*/*").await.expect("ADDED", "b").await;

    let other = format!("{path}/b?fieldSelector=metadata.name%3Da");
    assert_eq!(cluster.get(&other).await.error_code(), 400);
    let request = Request::get(other).body(String::new()).unwrap();
    let denied = cluster.send_as(Identity::new("eve", []), request).await.error_message();
    assert!(denied.contains(r#"pods "b" is forbidden: User "eve" cannot watch"#), "{denied}");
}

#[tokio::test]
async fn a_websocket_gets_each_event_as_a_text_message() {
    let cluster = TestCluster::start().await;
    let url = format!("ws://{}{PODS}?watch=True", cluster.address);
    let mut request = url.into_client_request().unwrap();
    request.headers_mut().insert("sec-websocket-protocol", "base64.binary.k8s.io".parse().unwrap());
    let stream = TcpStream::connect(cluster.address).await.unwrap();
    let (mut socket, response) = tokio_tungstenite::client_async(request, stream).await.unwrap();
    assert_eq!(response.headers()["sec-websocket-protocol"], "base64.binary.k8s.io");

    for name in ["a", "b"] {
        cluster.create(PODS, pod(name)).await;
        let message = socket.next().await.unwrap().unwrap();
        assert!(message.is_text());
        let event: Value = serde_json::from_slice(&message.into_data()).unwrap();
        assert_eq!(event["object"]["metadata"]["name"], name);
    }
    cluster.shutdown.cancel();
    assert!(!matches!(socket.next().await, Some(Ok(message)) if message.is_text()));
}

#[tokio::test(flavor = "multi_thread")]
async fn bookkeeping_is_only_shown_on_request_and_to_the_cli() {
    let cluster = TestCluster::start().await;
    let record = pontoon_model::names::ANNOTATION_CONFIG_HASH;
    let map = json!({"metadata": {"name": "a", "annotations": {record: "1"}}});
    let created = cluster.create(&format!("{MAPS}?showBookkeeping=true"), map).await;
    assert_eq!(created["metadata"]["annotations"][record], "1");

    let table = "application/json;as=Table;v=v1;g=meta.k8s.io";
    for accept in ["application/json", table] {
        for (agent, is_shown) in [("kubectl/v1.37.0", false), ("pontoon", true)] {
            for path in [MAPS.to_owned(), format!("{MAPS}/a")] {
                let request = Request::get(path).header("accept", accept);
                let request = request.header("user-agent", agent).body(String::new()).unwrap();
                // `managedFields` has the name too, after `f:`.
                let text = cluster.send(request).await.text();
                assert_eq!(text.contains(&format!("\"{record}\"")), is_shown, "{text}");
            }
        }
    }
    let path = format!("{MAPS}?watch=true");
    let mut watch = WatchLines::open(&cluster, &path, "application/json").await;
    assert_eq!(watch.expect("ADDED", "a").await["metadata"]["annotations"], Value::Null);
}
