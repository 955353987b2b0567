//! Tests of workers, whose requests are forwarded to a manager. The manager responds as the
//! worker's agent, and trusts the worker only about its own node.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use pontoon_test_support::is_root;
use serde_json::Value;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::yield_now;

use super::caller::{NOBODY, ROOT, request_as};
use super::{ConsulFixture, fixture, fixture_with_acls};
use crate::acl::DefaultPolicy;
use crate::caller::Caller;
use crate::cluster::{CheckStatus, StatusSource};
use crate::probe::{CheckResult, ProbeSet};
use crate::relay::{ManagerUpstream, Relay, StreamedBody};
use crate::server::ConsulServer;

/// The upstream of the worker `two`: calls the manager's server directly.
struct DirectUpstream {
    server: ConsulServer,
    has_left: Arc<AtomicBool>,
}

impl ManagerUpstream for DirectUpstream {
    fn send(
        &self,
        request: Request<StreamedBody>,
    ) -> BoxFuture<'_, Result<Response<StreamedBody>, String>> {
        Box::pin(async move {
            let response = self.server.clone().serve_forwarded("two", request).await;
            Ok(response.map(BodyExt::boxed_unsync))
        })
    }

    fn reload(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { Err("the worker's file is broken".to_owned()) })
    }

    fn leave(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            self.has_left.store(true, Ordering::Relaxed);
            Ok(())
        })
    }
}

/// Where a worker serves Consul's port.
#[derive(Clone, Copy)]
enum ClientAddr {
    /// On loopback: the clients are local users.
    Loopback,
    /// On another address by `--client-addr`, with the exception: all clients have full access.
    Exposed,
    /// The same without the exception.
    NeedsAcls,
}

/// Serves Consul's port of the worker `two`. Also returns a flag that is set when the worker
/// leaves.
async fn serve_worker(
    fixture: &ConsulFixture,
    client_addr: ClientAddr,
) -> (SocketAddr, Arc<AtomicBool>) {
    let has_left = Arc::<AtomicBool>::default();
    let upstream =
        DirectUpstream { server: fixture.server.clone(), has_left: Arc::clone(&has_left) };
    let relay = Relay::new("two", Arc::new(upstream));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let caller = match client_addr {
                ClientAddr::Loopback => Caller::local(&stream).unwrap(),
                ClientAddr::Exposed => Caller::unrestricted(),
                ClientAddr::NeedsAcls => Caller::unrestricted().needing_acls(true),
            };
            tokio::spawn(relay.clone().serve(stream, caller));
        }
    });
    (address, has_left)
}

/// Sends a request to the agent of `two`, which must succeed. Returns the JSON body.
async fn request(fixture: &ConsulFixture, method: &str, uri: &str, body: &str) -> Value {
    let request = Request::builder().method(method).uri(uri);
    let request = request.body(Full::new(Bytes::from(body.to_owned()))).unwrap();
    let response = fixture.server.clone().serve_forwarded("two", request).await;
    assert!(response.status().is_success(), "{method} {uri}: {}", response.status());
    let body = response.into_body().collect().await.unwrap().to_bytes();
    serde_json::from_slice(&body).unwrap_or(Value::Null)
}

#[tokio::test]
async fn a_manager_responds_as_the_workers_agent() {
    let fixture = fixture().await;
    request(&fixture, "PUT", "/v1/agent/service/register", r#"{"Name":"web"}"#).await;
    assert_eq!(request(&fixture, "GET", "/v1/agent/services", "").await["web"]["Service"], "web");
    assert_eq!(fixture.get("/v1/agent/services").await.text(), "{}");
    assert_eq!(fixture.get("/v1/catalog/service/web").await.json()[0]["Node"], "two");
    let agent = request(&fixture, "GET", "/v1/agent/self", "").await;
    assert_eq!(agent["Config"]["NodeName"], "two");
    let raft_stats = &agent["Stats"]["raft"];
    assert_eq!((&agent["Config"]["Server"], raft_stats), (&false.into(), &Value::Null));
    let session = request(&fixture, "PUT", "/v1/session/create", "").await;
    let session = format!("/v1/session/info/{}", session["ID"].as_str().unwrap());
    assert_eq!(fixture.get(&session).await.json()[0]["Node"], "two");
    // Cached responses are not shared between agents.
    for _ in 0..2 {
        let near = "/v1/catalog/nodes?near=_agent";
        assert_eq!(fixture.get(near).await.json()[0]["Node"], "one");
        assert_eq!(request(&fixture, "GET", near, "").await[0]["Node"], "two");
    }
}

#[tokio::test]
async fn root_on_a_worker_operates_only_that_node() {
    if !is_root() {
        return;
    }
    let fixture = fixture().await;
    let (address, has_left) = serve_worker(&fixture, ClientAddr::Loopback).await;
    let check =
        |node| format!(r#"{{"Node":"{node}","Check":{{"Name":"x"}},"SkipNodeUpdate":true}}"#);
    let (check_of_worker, check_of_manager) = (check("two"), check("one"));
    for (request, body) in [
        ("PUT /v1/agent/maintenance?enable=true", ""),
        ("PUT /v1/catalog/register", &*check_of_worker),
        ("PUT /v1/agent/leave", ""),
    ] {
        // The worker sets this header for root. It must not accept it from clients.
        let host = "localhost\r\nX-Pontoon-May-Operate: true";
        let denied = request_as(NOBODY, address, request, host, body).await;
        assert!(denied.starts_with("HTTP/1.1 403") && denied.contains("only root"), "{denied}");
        assert!(!has_left.load(Ordering::Relaxed));
        let permitted = request_as(ROOT, address, request, "two:8500", body).await;
        assert!(permitted.starts_with("HTTP/1.1 200"), "{request}: {permitted}");
        assert!(!permitted.to_lowercase().contains("x-pontoon"), "{permitted}");
    }
    assert!(has_left.load(Ordering::Relaxed));
    // The worker reads its files only after the manager has permitted the reload.
    for (user, expected) in [(NOBODY, "only root"), (ROOT, "the worker's file is broken")] {
        let response = request_as(user, address, "PUT /v1/agent/reload", "localhost", "").await;
        assert!(response.contains(expected), "{response}");
    }
    for (request, body) in [
        ("PUT /v1/agent/force-leave/one", ""),
        ("PUT /v1/catalog/register", &*check_of_manager),
        ("GET /v1/snapshot", ""),
        ("PUT /v1/snapshot", "x"),
    ] {
        let denied = request_as(ROOT, address, request, "localhost", body).await;
        assert!(denied.starts_with("HTTP/1.1 403"), "{request}: {denied}");
        assert!(denied.contains("root on a manager"), "{request}: {denied}");
    }
    // The worker forwards at most 15 KiB of URL and headers.
    let too_long = format!("GET /v1/kv/{}", "a".repeat(15 << 10));
    let response = request_as(ROOT, address, &too_long, "localhost", "").await;
    assert!(response.starts_with("HTTP/1.1 413"));
    for user in [ROOT, NOBODY] {
        let response = request_as(user, address, "PUT /v1/kv/a", "localhost", "1").await;
        assert!(response.ends_with("true"), "{response}");
        let rebound = request_as(user, address, "GET /v1/kv/a", "evil.example:8500", "").await;
        assert!(
            rebound.starts_with("HTTP/1.1 403") && rebound.contains("another host"),
            "{rebound}"
        );
    }
}

/// All clients of an exposed worker can operate that node, but not the cluster.
#[tokio::test]
async fn clients_of_an_exposed_worker_operate_only_that_node() {
    if !is_root() {
        return;
    }
    let fixture = fixture().await;
    let (address, has_left) = serve_worker(&fixture, ClientAddr::Exposed).await;
    for (request, status) in [
        ("PUT /v1/agent/force-leave/one", "403"),
        ("GET /v1/snapshot", "403"),
        ("PUT /v1/agent/leave", "200"),
        ("CONNECT one:80", "400"),
    ] {
        let response = request_as(NOBODY, address, request, "consul.example", "").await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{request}: {response}");
    }
    assert!(has_left.load(Ordering::Relaxed));
}

#[tokio::test]
async fn other_hosts_are_refused_while_acls_are_off() {
    if !is_root() {
        return;
    }
    let open = fixture_with_acls(DefaultPolicy::Allow).await;
    for (fixture, expected) in [(fixture().await, "pontoon acl enable"), (open, "HTTP/1.1 200")] {
        let (address, _) = serve_worker(&fixture, ClientAddr::NeedsAcls).await;
        for request in ["PUT /v1/kv/a", "GET /v1/kv/a"] {
            let response = request_as(NOBODY, address, request, "consul.example", "").await;
            assert!(response.contains(expected), "{request}: {response}");
        }
    }
}

#[tokio::test]
async fn disconnecting_cancels_forwarded_queries() {
    let fixture = fixture().await;
    let (address, _) = serve_worker(&fixture, ClientAddr::Loopback).await;
    let index = fixture.get("/v1/catalog/nodes").await.index();
    let mut client = TcpStream::connect(address).await.unwrap();
    let query = format!("GET /v1/catalog/nodes?index={index} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    client.write_all(query.as_bytes()).await.unwrap();
    let blocking_queries = &fixture.server.inner.blocking_queries;
    let until_blocked = async |count| {
        while blocking_queries.blocked_clients() != count {
            yield_now().await;
        }
    };
    // Less than the five minutes after which the query would end by itself.
    let limit = std::time::Duration::from_secs(60);
    tokio::time::timeout(limit, until_blocked(1)).await.expect("the query blocks");
    drop(client);
    tokio::time::timeout(limit, until_blocked(0)).await.expect("the query ends with its client");
}

#[tokio::test]
async fn workers_receive_their_probes_and_report_the_results() {
    let fixture = fixture().await;
    let (sender, mut published) = watch::channel(ProbeSet::default());
    let server = fixture.server.clone();
    tokio::spawn(async move { server.publish_probes("two", &sender).await });
    let body = r#"{"Name":"web","Checks":[
        {"CheckID":"tcp","TCP":"127.0.0.1:1","Interval":"10s"}, {"CheckID":"ttl","TTL":"60s"}]}"#;
    request(&fixture, "PUT", "/v1/agent/service/register", body).await;
    let probes = published.wait_for(|probes| probes.status("tcp").is_some()).await.unwrap().clone();
    assert_eq!(probes.status("ttl"), None, "TTL checks have no probe");
    // The worker receives only changes, and applies them to its copy.
    let mut worker_probes = ProbeSet::default();
    let encoded = serde_json::to_string(&probes.since(&worker_probes)).unwrap();
    for change in serde_json::from_str::<Vec<_>>(&encoded).unwrap() {
        worker_probes.apply(change);
    }
    assert_eq!(worker_probes, probes);
    // The worker may only report the result of `tcp`. The others are ignored.
    for check in ["tcp", "ttl", "none"] {
        let result = CheckResult::new(check, CheckStatus::Passing, "ok");
        fixture.server.store_check_result("two", result).await.unwrap();
    }
    let checks = request(&fixture, "GET", "/v1/agent/checks", "").await;
    assert_eq!(
        (&checks["tcp"]["Status"], &checks["tcp"]["Output"]),
        (&"passing".into(), &"ok".into())
    );
    assert_eq!(checks["ttl"]["Status"], "critical", "only clients can update TTL checks");
    published.wait_for(|probes| probes.status("tcp") == Some(CheckStatus::Passing)).await.unwrap();
    request(&fixture, "PUT", "/v1/agent/service/deregister/web", "").await;
    let probes = published.wait_for(|probes| probes.status("tcp").is_none()).await.unwrap().clone();
    probes.since(&worker_probes).into_iter().for_each(|change| worker_probes.apply(change));
    assert_eq!(worker_probes, ProbeSet::default());
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[tokio::test]
async fn cluster_changes_wake_only_the_probe_streams_of_nodes_with_registrations() {
    let fixture = fixture().await;
    let body = r#"{"Name":"web","Check":{"TCP":"127.0.0.1:1","Interval":"10s"}}"#;
    request(&fixture, "PUT", "/v1/agent/service/register", body).await;

    for (node, has_registrations) in [("one", false), ("two", true)] {
        // The first publication replaces this with something else, whatever the node has.
        let stale = ("stale", StatusSource::Client, CheckStatus::Passing);
        let (sender, mut published) = watch::channel([stale].into_iter().collect());
        let mut publishing = Box::pin(fixture.server.publish_probes(node, &sender));
        tokio::select! {
            () = &mut publishing => panic!("the store has stopped"),
            changed = published.changed() => changed.unwrap(),
        }

        let woken = Arc::<Woken>::default();
        let waker = Waker::from(Arc::clone(&woken));
        assert!(publishing.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        fixture.cluster.set_second_node(CheckStatus::Passing, fixture.store.revision());

        assert_eq!(woken.0.load(Ordering::Relaxed), has_registrations, "{node}");
    }
}
