//! Tests for methods, paths, health checks and upgrades, including invalid ones.

use futures::StreamExt;
use http::{Method, Request};
use pontoon_apiserver::{WriteOptions, WrittenPart};
use pontoon_rbac::Identity;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::Message;

use super::cluster::{TestCluster, pod};
use super::fake_node::websocket_key;

const PODS: &str = "/api/v1/namespaces/default/pods";

fn request(method: Method, path: &str) -> Request<String> {
    Request::builder().method(method).uri(path).body(String::new()).unwrap()
}

#[tokio::test]
async fn unknown_paths_and_unsupported_methods_are_rejected() {
    let cluster = TestCluster::start().await;
    for path in [
        "/nosuch",
        "/metrics/nosuch",
        "/api/v1/nosuch",
        "/api/v1/namespaces/default/nodes",
        "/api/v1/namespaces/default/nodes/n",
        "/api/v1/pods/p",
        "/apis/nosuch.io/v1",
        "/api/v1/namespaces/default/pods/p/nosuch",
        "/api/v1/watch/nosuch",
    ] {
        let (code, reason, _) = cluster.get(path).await.error();
        assert_eq!((code, reason.as_str()), (404, "NotFound"), "{path}");
    }
    for (method, path) in [
        (Method::POST, "/api/v1/pods"),
        (Method::DELETE, "/api/v1/pods"),
        (Method::POST, "/api/v1/namespaces/default/pods/p"),
        (Method::PUT, PODS),
        (Method::DELETE, "/api/v1/watch/namespaces/default/pods"),
        (Method::DELETE, "/api/v1/namespaces"),
        (Method::POST, "/version"),
        (Method::GET, "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews"),
        (Method::TRACE, PODS),
    ] {
        let response = cluster.send(request(method.clone(), path)).await;
        assert_eq!(response.error_code(), 405, "{method} {path}");
    }
    let response = cluster.send(request(Method::PUT, PODS)).await;
    assert_eq!(response.header("allow"), "GET, HEAD, POST, DELETE, OPTIONS");
    let response = cluster.send(request(Method::OPTIONS, &format!("{PODS}/p"))).await;
    assert_eq!(
        (response.code, response.header("allow")),
        (204, "GET, HEAD, PUT, PATCH, DELETE, OPTIONS")
    );
}

#[tokio::test]
async fn head_returns_the_headers_of_get() {
    let cluster = TestCluster::start().await;
    let mut stream = TcpStream::connect(cluster.address).await.unwrap();
    let head = format!("HEAD {PODS} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
    assert!(response.to_lowercase().contains("content-length: "), "{response}");
    assert!(response.ends_with("\r\n\r\n"), "{response}");
}

#[tokio::test]
async fn only_health_checks_need_no_authentication() {
    let cluster = TestCluster::start().await;
    for path in ["/healthz", "/livez", "/readyz", "/livez/ping", "/readyz/etcd"] {
        let response = cluster.send_as(Identity::anonymous(), request(Method::GET, path)).await;
        assert_eq!((response.code, response.text().as_str()), (200, "ok"));
    }
    for path in ["/version", "/api", PODS, "/openapi/v3", "/nosuch"] {
        let response = cluster.send_as(Identity::anonymous(), request(Method::GET, path)).await;
        assert_eq!(response.error(), (401, "Unauthorized".to_owned(), "Unauthorized".to_owned()));
    }
}

/// Creates a pod that is bound to one of the fake nodes.
async fn create_bound_pod(cluster: &TestCluster, name: &str, node: &str) {
    cluster.create("/api/v1/nodes", json!({"metadata": {"name": node}})).await;
    cluster.create(PODS, pod(name)).await;
    cluster.bind_pod(name, node).await;
}

/// Sends an upgrade request on a new connection, and returns the head of the response.
async fn upgrade(cluster: &TestCluster, path: &str, protocol: &str) -> (String, TcpStream) {
    let mut stream = TcpStream::connect(cluster.address).await.unwrap();
    let head = format!(
        "GET {path} HTTP/1.1\r\nhost: x\r\nconnection: Upgrade\r\nupgrade: {protocol}\r\nsec-websocket-version: 13\r\n\
         sec-websocket-key: {}\r\nsec-websocket-protocol: v5.channel.k8s.io\r\n\r\n",
        websocket_key()
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"\r\n\r\n") {
        response.push(stream.read_u8().await.unwrap());
    }
    (String::from_utf8(response).unwrap(), stream)
}

async fn read_three_bytes(stream: &mut TcpStream) -> [u8; 3] {
    let mut bytes = [0; 3];
    stream.read_exact(&mut bytes).await.unwrap();
    bytes
}

#[tokio::test]
async fn a_failed_upgrade_leaves_no_connection_to_the_node() {
    let cluster = TestCluster::start().await;
    let node_without_exec = "n3";
    create_bound_pod(&cluster, "p", node_without_exec).await;
    let exec = format!("{PODS}/p/exec?command=sh&stdout=true");
    let (head, mut stream) = upgrade(&cluster, &exec, "websocket").await;
    assert!(head.starts_with("HTTP/1.1 403 "), "{head}");
    let mut open = cluster.nodes.open.subscribe();
    open.wait_for(|count| *count == 0).await.unwrap();
    // A second request on the client's connection must reach the API and not the node.
    let smuggled =
        "GET /logs/kube-system/secret/main HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    stream.write_all(smuggled.as_bytes()).await.unwrap();
    let mut rest = String::new();
    stream.read_to_string(&mut rest).await.unwrap();
    assert!(rest.contains("HTTP/1.1 404 "), "{rest}");
    let requests = cluster.nodes.requests.lock().clone();
    assert_eq!(requests, ["/exec/default/p/main?command=sh&stdout=true"]);
}

#[tokio::test]
async fn only_websockets_and_spdy_are_upgraded() {
    let cluster = TestCluster::start().await;
    create_bound_pod(&cluster, "p", "n1").await;
    let exec = format!("{PODS}/p/exec?command=sh&stdout=true");
    for protocol in ["SPDY/2", "h2c", "anything"] {
        let (head, _) = upgrade(&cluster, &exec, protocol).await;
        assert!(head.starts_with("HTTP/1.1 400 "), "{protocol}: {head}");
    }
    assert_eq!(
        cluster.get(&exec).await.error(),
        (400, "BadRequest".to_owned(), "Upgrade request required".to_owned())
    );
    for bad in
        ["exec?stdout=true", "exec?command=sh", "exec?command=sh&stdout=true&container=nosuch"]
    {
        let (head, _) = upgrade(&cluster, &format!("{PODS}/p/{bad}"), "websocket").await;
        assert!(head.starts_with("HTTP/1.1 400 "), "{bad}: {head}");
    }
    assert!(cluster.nodes.requests.lock().is_empty());
    let (head, mut stream) = upgrade(&cluster, &exec, "websocket").await;
    assert!(head.starts_with("HTTP/1.1 101 "), "{head}");
    // The first bytes of a WebSocket frame: its type, its length and its content.
    let [frame_type, _length, channel] = read_three_bytes(&mut stream).await;
    let (binary, stdout) = (0x82, 1);
    assert_eq!((frame_type, channel), (binary, stdout));
    let (head, _) = upgrade(&cluster, &exec, "SPDY/3.1").await;
    assert!(head.starts_with("HTTP/1.1 101 "), "{head}");
    assert_eq!(*cluster.nodes.upgrades.lock(), ["websocket", "SPDY/3.1"]);
}

#[tokio::test]
async fn logs_are_streamed_over_a_websocket() {
    let cluster = TestCluster::start().await;
    create_bound_pod(&cluster, "p", "n1").await;
    let status = json!({"metadata": {"name": "p"}, "status": {"containerStatuses": [
        {"name": "main", "image": "i", "imageID": "", "ready": true, "restartCount": 0, "state": {"running": {}}}]}});
    let options = WriteOptions::default();
    let pods = pontoon_model::resource::PODS;
    cluster
        .objects
        .update(pods, Some("default"), "p", status, WrittenPart::Status, &options)
        .await
        .unwrap();
    for (protocol, expected) in [
        ("binary.k8s.io", Message::binary("one\ntwo\n")),
        ("base64.binary.k8s.io", Message::text("b25lCnR3bwo=")),
    ] {
        let request = Request::get(format!("ws://{}{PODS}/p/log", cluster.address))
            .header("host", "x")
            .header("connection", "Upgrade")
            .header("upgrade", "websocket")
            .header("sec-websocket-version", "13")
            .header("sec-websocket-key", websocket_key())
            .header("sec-websocket-protocol", protocol);
        let stream = TcpStream::connect(cluster.address).await.unwrap();
        let request = request.body(()).unwrap();
        let (mut socket, response) =
            tokio_tungstenite::client_async(request, stream).await.unwrap();
        assert_eq!(response.headers()["sec-websocket-protocol"], protocol);
        assert_eq!(socket.next().await.unwrap().unwrap(), expected);
        assert!(socket.next().await.unwrap().unwrap().is_close());
    }
}

#[tokio::test]
async fn invalid_options_of_logs_are_rejected() {
    let cluster = TestCluster::start().await;
    cluster.create(PODS, pod("p")).await;
    for bad in ["log?tailLines=-1", "log?container=nosuch", "log?sinceTime=x"] {
        let code = cluster.get(&format!("{PODS}/p/{bad}")).await.error_code();
        assert!(code == 400 || code == 422, "{bad}: {code}");
    }
}

#[tokio::test]
async fn documents_refuse_an_invalid_timeout_and_have_no_empty_parameters() {
    let cluster = TestCluster::start().await;
    assert_eq!(cluster.get("/version?timeout=foo").await.error_code(), 400);
    assert_eq!(cluster.get("/version?timeout=5s").await.json()["minor"], "36");
    for group in ["authentication.k8s.io", "authorization.k8s.io"] {
        let document = cluster.get(&format!("/openapi/v3/apis/{group}/v1")).await.text();
        assert!(document.contains("operationId") && !document.contains(r#""parameters":[]"#));
    }
}
