//! Tests of the whole API on a real store with one member, through [`ConsulServer::handle`] and
//! over HTTP. [`ConsulFixture`] is the server, and [`MockCluster`] the rest of the cluster.

mod acl;
mod agent;
mod anonymous;
mod audit;
mod blocking;
mod caller;
mod catalog;
mod catalog_blocking;
mod check_fields;
mod consul_binary;
mod differential;
mod dns;
mod event;
mod http;
mod incremental;
mod kv;
mod model;
mod operator;
mod prepared;
mod probe;
mod relay;
mod session;
mod snapshot;
mod txn;
mod txn_catalog;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ::http::{HeaderMap, Request, StatusCode};
use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Full};
use parking_lot::Mutex;
use pontoon_store::{BoxedStream, Store, StoreConfig, StoreMember, Transport};
use serde_json::Value;
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::acl::{DefaultPolicy, enable};
use crate::caller::Caller;
use crate::cluster::{
    self, Check, CheckStatus, ClusterCatalog, ClusterNode, ConsulNode, Coordinate, MemberState,
    NODE_CHECK, ServiceInstance,
};
use crate::permission::{Authorizer, Permission, TokenResolveError, TokenResolver};
use crate::{AuditedWrite, ClusterBackend, ConsulServer, ConsulSettings};

/// A single member needs no transport.
struct NoTransport;

impl Transport for NoTransport {
    fn connect<'a>(&'a self, to: &'a StoreMember) -> BoxFuture<'a, io::Result<BoxedStream>> {
        Box::pin(async move { Err(io::Error::new(io::ErrorKind::NotFound, to.name.clone())) })
    }
}

/// A cluster of two nodes, `one` and `two`. The first is the server. In the catalog, the second is
/// alive until a test calls [`MockCluster::set_second_node`]. In the list of members it has always
/// failed.
struct MockCluster {
    catalog: Mutex<Arc<ClusterCatalog>>,
    /// The revision of the last change of `catalog`.
    changes: watch::Sender<u64>,
    members: Vec<cluster::ConsulMember>,
    node_coordinates: Mutex<BTreeMap<String, Coordinate>>,
    /// The audit log.
    writes: Mutex<Vec<AuditedWrite>>,
    /// Whether it has reads, too.
    audits_reads: AtomicBool,
}

impl MockCluster {
    fn new() -> MockCluster {
        let (changes, _) = watch::channel(0);
        let members = vec![
            member("one", "10.0.0.1:8301", MemberState::Alive),
            member("two", "10.0.0.2:8301", MemberState::Failed),
        ];
        let catalog = Mutex::new(Arc::new(two_nodes(CheckStatus::Passing, 0)));
        MockCluster {
            catalog,
            changes,
            members,
            node_coordinates: Mutex::default(),
            writes: Mutex::default(),
            audits_reads: AtomicBool::default(),
        }
    }

    /// A cluster of the node `one`. Its catalog is that of a single Consul 1.8.7 server, whose
    /// responses some tests compare with ours.
    fn single_node(server_port: u16) -> MockCluster {
        let mut me = member("one", "127.0.0.1:8301", MemberState::Alive);
        me.id = uuid::Uuid::new_v4().to_string();
        let mut catalog = two_nodes(CheckStatus::Passing, 1);
        catalog.set("two", None);
        let node = Arc::make_mut(catalog.nodes.get_mut("one").unwrap());
        let address = || "127.0.0.1".to_owned();
        (node.node.id, node.node.address, node.node.create_index) = (me.id.clone(), address(), 1);
        let tags = ["lan", "lan_ipv4", "wan", "wan_ipv4"];
        node.node.tagged_addresses =
            tags.iter().map(|tag| ((*tag).to_owned(), address())).collect();
        let segment = ("consul-network-segment".to_owned(), String::new());
        node.node.meta = [segment].into_iter().collect();
        let output = "Agent alive and reachable".to_owned();
        let check =
            |check: &Check| Check { output: output.clone(), create_index: 1, ..check.clone() };
        node.checks = node.checks.into_iter().map(check).collect();
        node.services = cluster::services([ServiceInstance {
            id: "consul".to_owned(),
            name: "consul".to_owned(),
            port: server_port,
            meta: [
                ("non_voter", "false"),
                ("raft_version", "3"),
                ("serf_protocol_current", "2"),
                ("serf_protocol_max", "5"),
                ("serf_protocol_min", "1"),
                ("version", "1.8.7"),
            ]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
            create_index: 1,
            modify_index: 1,
            ..ServiceInstance::default()
        }]);
        let (changes, _) = watch::channel(1);
        let members = vec![me];
        MockCluster {
            catalog: Mutex::new(Arc::new(catalog)),
            changes,
            members,
            node_coordinates: Mutex::default(),
            writes: Mutex::default(),
            audits_reads: AtomicBool::default(),
        }
    }

    /// Sets the health of the second node in the catalog, at this revision of the store.
    fn set_second_node(&self, status: CheckStatus, revision: u64) {
        *self.catalog.lock() = Arc::new(two_nodes(status, revision));
        self.changes.send_replace(revision);
    }
}

/// The nodes `one` and `two`, the second with this health. `index` is the revision of their last
/// change.
fn two_nodes(second_status: CheckStatus, index: u64) -> ClusterCatalog {
    let node = |name: &str, address: &str, status: CheckStatus| ClusterNode {
        node: ConsulNode {
            id: format!("id-of-{name}"),
            name: name.to_owned(),
            address: address.to_owned(),
            modify_index: index,
            ..ConsulNode::default()
        },
        services: cluster::InstancesById::new(),
        checks: [Check {
            id: NODE_CHECK.to_owned(),
            name: "Serf Health Status".to_owned(),
            status,
            modify_index: index,
            ..Check::default()
        }]
        .into_iter()
        .collect(),
    };
    let nodes =
        [node("one", "10.0.0.1", CheckStatus::Passing), node("two", "10.0.0.2", second_status)];
    ClusterCatalog::new(index, nodes)
}

fn member(name: &str, address: &str, state: MemberState) -> cluster::ConsulMember {
    cluster::ConsulMember {
        name: name.to_owned(),
        id: format!("id-of-{name}"),
        address: address.parse().unwrap(),
        is_server: name == "one",
        server_port: 8300,
        state,
    }
}

impl ClusterBackend for MockCluster {
    fn leader(&self) -> Option<String> {
        Some("127.0.0.1:8300".to_owned())
    }

    fn peers(&self) -> Vec<String> {
        vec!["127.0.0.1:8300".to_owned()]
    }

    fn members(&self) -> Vec<cluster::ConsulMember> {
        self.members.clone()
    }

    fn catalog(&self, _: u64) -> BoxFuture<'_, Result<Arc<ClusterCatalog>, String>> {
        Box::pin(async move { Ok(Arc::clone(&self.catalog.lock())) })
    }

    fn catalog_changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    fn coordinates(&self) -> BoxFuture<'_, BTreeMap<String, Coordinate>> {
        Box::pin(async move { self.node_coordinates.lock().clone() })
    }

    fn audit(&self, write: &AuditedWrite) {
        self.writes.lock().push(write.clone());
    }

    fn audits_reads(&self) -> bool {
        self.audits_reads.load(Ordering::Relaxed)
    }

    fn leave(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { Err("this node cannot leave".to_owned()) })
    }

    fn remove<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move { Err(format!("{node} is not removed")) })
    }
}

/// Resolves two tokens: without a token ACLs are disabled, and `app` has the permissions of
/// [`AppPrefixOnly`]. Other tokens do not exist.
struct TestTokens {
    app: Arc<dyn Authorizer>,
}

/// The permissions of the token `app`: for keys below `app/`, events, services and queries with the
/// name `app`, sessions of the node `two`, and reading the node `one`.
struct AppPrefixOnly;

impl Authorizer for AppPrefixOnly {
    fn allows(&self, permission: Permission<'_>) -> bool {
        match permission {
            Permission::KeyRead(key)
            | Permission::KeyWrite(key)
            | Permission::KeyWriteTree(key) => key.starts_with(b"app/"),
            Permission::KeyList(_) => true,
            Permission::EventRead(name) | Permission::EventWrite(name) => name == "app",
            Permission::SessionRead(node) | Permission::SessionWrite(node) => node == "two",
            Permission::QueryRead(name) | Permission::QueryWrite(name) => name == "app",
            Permission::NodeRead(node) => node == "one",
            Permission::ServiceRead(service) | Permission::ServiceWrite(service) => {
                service == "app"
            }
            Permission::NodeWrite(_)
            | Permission::AgentRead(_)
            | Permission::AgentWrite(_)
            | Permission::OperatorRead
            | Permission::OperatorWrite
            | Permission::AclRead
            | Permission::AclWrite => false,
        }
    }
}

impl TokenResolver for TestTokens {
    fn resolve<'a>(
        &'a self,
        token: &'a str,
    ) -> BoxFuture<'a, Result<Option<Arc<dyn Authorizer>>, TokenResolveError>> {
        Box::pin(async move {
            match token {
                "" => Ok(None),
                "app" => Ok(Some(Arc::clone(&self.app))),
                _ => Err(TokenResolveError::AclNotFound),
            }
        })
    }
}

/// A test server on a store with one member.
struct ConsulFixture {
    store: Store,
    server: ConsulServer,
    cluster: Arc<MockCluster>,
    /// Invalidates expired sessions. Some tests stop it.
    session_reaper: JoinHandle<()>,
    /// Expires checks, and hides failed nodes by the real time. Tests with times of their own stop
    /// it.
    check_reaper: JoinHandle<()>,
    token_reaper: JoinHandle<()>,
    _dir: TempDir,
}

impl Drop for ConsulFixture {
    fn drop(&mut self) {
        for task in [&self.session_reaper, &self.check_reaper, &self.token_reaper] {
            task.abort();
        }
    }
}

/// A test server with the tokens of [`TestTokens`]. Without a token, all requests are permitted.
async fn fixture() -> ConsulFixture {
    start_fixture(MockCluster::new(), FIXED_TOKENS).await
}

/// A test server that resolves tokens by its stored ACLs.
async fn fixture_with_acls(default_policy: DefaultPolicy) -> ConsulFixture {
    start_fixture(MockCluster::new(), Some(default_policy)).await
}

/// A test server in a cluster of one node, with the tokens of [`TestTokens`].
async fn single_node_fixture(server_port: u16) -> ConsulFixture {
    start_fixture(MockCluster::single_node(server_port), FIXED_TOKENS).await
}

/// The argument `default_policy` of [`start_fixture`] for a server with the tokens of
/// [`TestTokens`].
const FIXED_TOKENS: Option<DefaultPolicy> = None;

/// Starts a test server. With a default policy, it resolves tokens by its stored ACLs.
async fn start_fixture(
    cluster: MockCluster,
    default_policy: Option<DefaultPolicy>,
) -> ConsulFixture {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(StoreConfig::new(dir.path(), 1), Arc::new(NoTransport)).await.unwrap();
    let member =
        StoreMember { id: 1, name: "one".to_owned(), address: "127.0.0.1:2377".parse().unwrap() };
    store.bootstrap(member).await.unwrap();
    store.leadership().wait_for(|now| now.is_me).await.unwrap();
    let settings = ConsulSettings { datacenter: "dc1".to_owned(), node: "one".to_owned() };
    let cluster = Arc::new(cluster);
    let dyn_cluster = Arc::clone(&cluster) as Arc<dyn ClusterBackend>;
    let server = match default_policy {
        Some(default_policy) => {
            let management_secret = None;
            enable(&store, default_policy, management_secret).await.unwrap();
            ConsulServer::new(store.clone(), dyn_cluster, settings)
        }
        None => {
            let tokens = Arc::new(TestTokens { app: Arc::new(AppPrefixOnly) });
            ConsulServer::with_resolver(store.clone(), dyn_cluster, tokens, settings)
        }
    };
    let session_reaper = tokio::spawn(server.clone().expire_sessions());
    let check_reaper = tokio::spawn(server.clone().expire_checks());
    let token_reaper = tokio::spawn(server.clone().expire_tokens());
    ConsulFixture { store, server, cluster, session_reaper, check_reaper, token_reaper, _dir: dir }
}

/// A response with its whole body.
#[derive(Debug)]
struct ConsulReply {
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

impl ConsulReply {
    fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap()
    }

    /// The value of a header; empty if it is missing.
    fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    fn index(&self) -> u64 {
        self.header("x-consul-index").parse().unwrap()
    }
}

impl ConsulFixture {
    async fn request(&self, method: &str, uri: &str, body: impl Into<Bytes>) -> ConsulReply {
        let request = Request::builder().method(method).uri(uri);
        self.send(request.body(Full::new(body.into())).unwrap()).await
    }

    /// Sends a request from a client that may do everything without a token.
    async fn send(&self, request: Request<Full<Bytes>>) -> ConsulReply {
        let unrestricted = self.server.caller_policy(Caller::unrestricted());
        let (head, body) = self.server.clone().handle(request, unrestricted).await.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        ConsulReply { status: head.status, headers: head.headers, body }
    }

    async fn get(&self, uri: &str) -> ConsulReply {
        self.request("GET", uri, "").await
    }

    /// Sends a blocking query: it waits until there is a change after `index`.
    async fn get_after(&self, uri: &str, index: u64) -> ConsulReply {
        let separator = if uri.contains('?') { '&' } else { '?' };
        self.get(&format!("{uri}{separator}index={index}")).await
    }

    /// Sends a write, which must succeed with status 200. Returns its JSON boolean.
    async fn put(&self, uri: &str, body: impl Into<Bytes>) -> bool {
        let response = self.request("PUT", uri, body).await;
        assert_eq!(response.status, StatusCode::OK, "PUT {uri}: {}", response.text());
        response.text() == "true"
    }

    /// Sends a deletion, which must succeed with status 200. Returns its JSON boolean.
    async fn delete(&self, uri: &str) -> bool {
        let response = self.request("DELETE", uri, "").await;
        assert_eq!(response.status, StatusCode::OK, "DELETE {uri}: {}", response.text());
        response.text() == "true"
    }

    /// Reads the KV entry of a key.
    async fn entry(&self, key: &str) -> Value {
        let response = self.get(&format!("/v1/kv/{key}")).await;
        assert_eq!(response.status, StatusCode::OK, "{key}");
        response.json()[0].clone()
    }

    /// Creates a session with this request body. Returns its id.
    async fn create_session(&self, body: &str) -> String {
        let response = self.request("PUT", "/v1/session/create", body.to_owned()).await;
        assert_eq!(response.status, StatusCode::OK, "{}", response.text());
        response.json()["ID"].as_str().unwrap().to_owned()
    }

    /// Revokes all leases, which has the same effect on their keys as if they expired.
    async fn expire_leases(&self) {
        for lease in self.store.leases() {
            self.store.lease_revoke(lease.id).await.unwrap();
        }
    }

    /// Waits until a session is invalidated.
    async fn wait_until_invalidated(&self, id: &str) {
        let mut index = 0;
        loop {
            // The first query returns at once, and each further one after a change.
            let response = self.get(&format!("/v1/session/info/{id}?index={index}")).await;
            if response.text() == "[]" {
                return;
            }
            index = response.index();
        }
    }
}
