//! Tests for requests that are proxied to pods.

use http::{Method, Request};
use http_body_util::BodyExt;
use pontoon_apiserver::{WriteOptions, WrittenPart};
use pontoon_dialect::ClientAddress;
use pontoon_model::resource::PODS;
use pontoon_rbac::Identity;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::cluster::{TestCluster, pod};

const IN_DEFAULT: &str = "/api/v1/namespaces/default";

/// A pod with ports 8080 and 443 behind a service, one with `hostNetwork`, and pods with addresses
/// that they cannot have.
pub(super) async fn serve_web(cluster: &TestCluster) {
    for (name, in_host_network, ip) in [
        ("web", false, "10.244.0.7"),
        ("local", false, "127.0.0.1"),
        ("outside", false, "192.0.2.1"),
        ("host", true, "192.0.2.1"),
        ("other-host", true, "192.0.2.2"),
    ] {
        let mut body = pod(name);
        body["spec"]["nodeName"] = json!("n1");
        body["spec"]["hostNetwork"] = json!(in_host_network);
        body["spec"]["containers"][0]["ports"] = json!([{"containerPort": 8080}]);
        cluster.create(&format!("{IN_DEFAULT}/pods"), body).await;
        let status =
            json!({"metadata": {"name": name}, "status": {"phase": "Running", "podIP": ip}});
        let (options, objects) = (WriteOptions::default(), &cluster.objects);
        objects
            .update(PODS, Some("default"), name, status, WrittenPart::Status, &options)
            .await
            .unwrap();
    }
    let ports = json!([{"name": "http", "port": 80}, {"name": "tls", "port": 443}]);
    for name in ["web", "empty"] {
        let service = json!({"metadata": {"name": name}, "spec": {"ports": ports}});
        cluster.create(&format!("{IN_DEFAULT}/services"), service).await;
    }
    let pod_reference = |name: &str| json!({"kind": "Pod", "name": name, "namespace": "default"});
    // Only the last address belongs to the pod that it names.
    let addresses = json!([
        {"ip": "10.244.0.9", "targetRef": pod_reference("web")}, {"ip": "10.244.0.7"}, {"ip": "10.244.0.7", "targetRef": pod_reference("web")},
    ]);
    let ports = json!([{"name": "http", "port": 8080}, {"name": "tls", "port": 443}]);
    let endpoints =
        json!({"metadata": {"name": "web"}, "subsets": [{"addresses": addresses, "ports": ports}]});
    cluster.create(&format!("{IN_DEFAULT}/endpoints"), endpoints).await;
}

#[tokio::test]
async fn requests_reach_the_pod_unchanged() {
    let cluster = TestCluster::start().await;
    serve_web(&cluster).await;
    for method in ["GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"] {
        let path = format!("{IN_DEFAULT}/pods/web/proxy/a%2Fb/?pretty=true&x=%zz");
        let request = Request::builder()
            .method(method)
            .uri(&path)
            .header("host", "api")
            .header("authorization", "Bearer secret")
            .header("connection", "x-hop")
            .header("x-hop", "1")
            .header("x-own", "2")
            .header("x-forwarded-for", "203.0.113.7")
            .header("x-forwarded-proto", "https")
            .extension(ClientAddress([198, 51, 100, 1].into()))
            .body("{\"a\":1}".to_owned());
        let response = cluster.send(request.unwrap()).await;
        // In the format of `fake_pod`.
        let expected = format!(
            "10.244.0.7:8080 {method} /a%2Fb/?pretty=true&x=%zz\napi - 2\n\
             {IN_DEFAULT}/pods/web/proxy/a%2Fb/ 203.0.113.7, 198.51.100.1 - https\n{{\"a\":1}}"
        );
        assert_eq!((response.code, response.text()), (200, expected));
        assert!(response.headers.get("x-private").is_none(), "a header of the connection");
        let cors = response.headers.get("access-control-allow-origin");
        assert!(cors.is_none(), "it is not the pod's to open the API server to other sites");
    }
}

#[tokio::test]
async fn the_name_selects_pod_port_and_scheme() {
    let cluster = TestCluster::start().await;
    serve_web(&cluster).await;
    for (name, expected) in [
        ("pods/web", "10.244.0.7:8080 "),
        ("pods/web:99", "10.244.0.7:99 "),
        ("pods/https:web:443", "10.244.0.7:443 "),
        ("services/web:http", "10.244.0.7:8080 "),
        ("services/web:80", "10.244.0.7:8080 "),
        ("services/https:web:tls", "10.244.0.7:443 "),
        ("pods/host", "192.0.2.1:8080 "),
    ] {
        let response = cluster.get(&format!("{IN_DEFAULT}/{name}/proxy/")).await;
        assert_eq!(response.code, 200, "{name}: {}", response.text());
        assert!(response.text().starts_with(expected), "{name}: {}", response.text());
    }
    for (name, code, words) in [
        ("pods/nosuch", 404, "pods \"nosuch\" not found"),
        ("pods/local", 400, "127.0.0.1 for pod \"local\", which is not in the cluster's pod range"),
        (
            "pods/outside",
            400,
            "192.0.2.1 for pod \"outside\", which is not in the cluster's pod range",
        ),
        (
            "pods/other-host",
            400,
            "192.0.2.2 for pod \"other-host\", which is not the address of its node",
        ),
        ("pods/web:http", 400, "is not a port number"),
        ("pods/ftp:web:1", 400, "invalid pod request"),
        ("pods/web:1", 503, "error trying to reach service: connection refused"),
        ("services/nosuch", 404, "services \"nosuch\" not found"),
        ("services/web", 503, "no endpoints available for service \"web\""),
        ("services/web:81", 503, "no service port 81 found for service \"web\""),
        ("services/empty:80", 503, "no endpoints available for service \"empty\""),
    ] {
        let response = cluster.get(&format!("{IN_DEFAULT}/{name}/proxy/")).await;
        let message = response.error_message();
        assert_eq!(response.code, code, "{name}: {message}");
        assert!(message.contains(words), "{name}: {message}");
    }
}

#[tokio::test]
async fn links_and_redirects_are_rewritten() {
    let cluster = TestCluster::start().await;
    serve_web(&cluster).await;
    let proxy = format!("{IN_DEFAULT}/services/web:80/proxy");
    let without_slash = cluster.get(&format!("{proxy}?a=b")).await;
    assert_eq!(without_slash.code, 301);
    assert_eq!(without_slash.header("location"), format!("{proxy}/?a=b"));
    let moved = cluster.get(&format!("{proxy}/moved")).await;
    assert_eq!(
        (moved.code, moved.header("location")),
        (302, format!("{proxy}/there?a=b").as_str())
    );
    let page = cluster.get(&format!("{proxy}/page")).await;
    assert_eq!(page.text(), format!("<a href=\"{proxy}/x\">x</a><a href=\"y\">y</a>"));
}

#[tokio::test]
async fn upgraded_connections_are_forwarded() {
    let cluster = TestCluster::start().await;
    serve_web(&cluster).await;
    let mut stream = TcpStream::connect(cluster.address).await.unwrap();
    let head = format!(
        "GET {IN_DEFAULT}/pods/web/proxy/echo HTTP/1.1\r\nhost: x\r\nconnection: Upgrade\r\nupgrade: anything\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"\r\n\r\n") {
        response.push(stream.read_u8().await.unwrap());
    }
    let response = String::from_utf8(response).unwrap().to_lowercase();
    assert!(
        response.starts_with("http/1.1 101 ") && response.contains("upgrade: anything"),
        "{response}"
    );
    stream.write_all(b"to and fro").await.unwrap();
    let mut back = [0; 10];
    stream.read_exact(&mut back).await.unwrap();
    assert_eq!(&back, b"to and fro");
}

/// Sends two requests at once: one for an upgrade by the pod, and one behind it. Returns all
/// responses.
async fn smuggle(cluster: &TestCluster, path: &str) -> String {
    let mut stream = TcpStream::connect(cluster.address).await.unwrap();
    let requests = format!(
        "GET {IN_DEFAULT}/pods/web/proxy{path} HTTP/1.1\r\nhost: x\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\r\n\
         GET /healthz HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n"
    );
    stream.write_all(requests.as_bytes()).await.unwrap();
    let mut responses = String::new();
    stream.read_to_string(&mut responses).await.unwrap();
    responses
}

#[tokio::test]
async fn nothing_is_smuggled_behind_an_upgrade() {
    let cluster = TestCluster::start().await;
    serve_web(&cluster).await;
    // The API server answers the second request itself, if the pod ignores the upgrade, or switches
    // to another protocol.
    let ignored = smuggle(&cluster, "/x").await;
    assert!(ignored.contains("10.244.0.7:8080 GET /x\n"), "{ignored}");
    assert!(ignored.ends_with("\r\n\r\nok"), "{ignored}");
    let switched = smuggle(&cluster, "/h2c").await;
    assert!(switched.starts_with("HTTP/1.1 503 "), "{switched}");
    assert!(switched.contains("unexpected protocol upgrade"), "{switched}");
    assert!(switched.ends_with("\r\n\r\nok"), "{switched}");
}

#[tokio::test]
async fn only_administrators_may_use_the_proxy() {
    let cluster = TestCluster::start().await;
    serve_web(&cluster).await;
    let path = format!("{IN_DEFAULT}/pods/web/proxy/");
    let request = || Request::builder().method(Method::GET).uri(&path).body(String::new()).unwrap();
    for identity in [Identity::new("eve", []), Identity::node("n1")] {
        assert_eq!(cluster.send_as(identity, request()).await.error_code(), 403);
    }
}

/// With the rest of a node's API, a client could run commands in all pods.
#[tokio::test]
async fn only_health_pods_and_metrics_of_a_node_are_served() {
    let cluster = TestCluster::start().await;
    cluster.create("/api/v1/nodes", json!({"metadata": {"name": "n1"}})).await;
    let served = [
        "/healthz",
        "/metrics",
        "/metrics/cadvisor",
        "/metrics/probes",
        "/metrics/resource",
        "/metrics/slis",
        "/pods",
        "/stats/summary",
    ];
    for path in served {
        let response = cluster.get(&format!("/api/v1/nodes/n1/proxy{path}")).await;
        assert_eq!((response.code, response.text().as_str()), (200, "from the node"), "{path}");
    }
    for path in ["", "/", "/usage/pods", "/exec/default/p/c", "/pods/", "/%70ods", "/pods/../logs"]
    {
        let response = cluster.get(&format!("/api/v1/nodes/n1/proxy{path}")).await;
        assert_eq!(response.error_code(), 404, "{path}");
    }
    assert_eq!(cluster.get("/api/v1/nodes/nosuch/proxy/pods").await.error_code(), 404);
    let request = || Request::get("/api/v1/nodes/n1/proxy/pods").body(String::new()).unwrap();
    for identity in [Identity::new("eve", []), Identity::node("n1")] {
        assert_eq!(cluster.send_as(identity, request()).await.error_code(), 403);
    }
    assert_eq!(*cluster.nodes.requests.lock(), served);
}

#[tokio::test]
async fn an_interrupted_response_is_an_error() {
    let cluster = TestCluster::start().await;
    serve_web(&cluster).await;
    cluster.create("/api/v1/nodes", json!({"metadata": {"name": "n1"}})).await;
    let mut responses = Vec::new();
    // On port 2 the response of a fake pod never ends.
    for path in [&*format!("{IN_DEFAULT}/pods/web:2/proxy/x"), "/api/v1/nodes/n1/proxy/pods"] {
        let request = Request::get(path).header("host", "api").body(String::new()).unwrap();
        let response = cluster.server.handle(Identity::admin(), request).await;
        assert_eq!(response.status(), 200);
        responses.push(response);
    }
    cluster.shutdown.cancel();
    for response in responses {
        assert!(response.into_body().collect().await.is_err());
    }
}

#[tokio::test]
async fn a_node_can_be_named_with_the_port_of_its_api() {
    let cluster = TestCluster::start().await;
    cluster.create("/api/v1/nodes", json!({"metadata": {"name": "n1"}})).await;
    for (node, code) in [("n1:10250", 200), ("https:n1:10250", 200), ("n1:22", 400)] {
        assert_eq!(cluster.get(&format!("/api/v1/nodes/{node}/proxy/healthz")).await.code, code);
    }
}
