//! Tests of DNS over UDP and TCP on loopback.

mod differential;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use hickory_proto::op::{Edns, Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use parking_lot::Mutex;
use pontoon_store::{Put, Txn};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use uuid::Uuid;

use super::{AppPrefixOnly, ConsulFixture, fixture};
use crate::cluster::CheckStatus;
use crate::dns::{DOMAIN, DnsResponder, DnsRows, DnsServer};
use crate::keyspace::{self, ACL_VERSION};
use crate::permission::{Authorizer, ManageAll, TokenResolveError, TokenResolver};
use crate::{ClusterBackend, ConsulServer};

/// A generous timeout.
const TIMEOUT: Duration = Duration::from_secs(600);

/// A DNS server, which runs until this is dropped.
struct TestDns {
    address: SocketAddr,
    _stop: DropGuard,
}

/// Starts a DNS server, and waits until it knows the catalog.
async fn serve(server: &ConsulServer) -> TestDns {
    let dns = serve_domain(server, DOMAIN).await;
    dns.wait_until("one.node.consul.", RecordType::A, |reply| !reply.answers.is_empty()).await;
    dns
}

/// Starts a DNS server for this domain, which may not know the catalog yet. The catalog reaches it
/// as rows, which `publish_dns` updates, as on the way from a manager to the nodes.
async fn serve_domain(server: &ConsulServer, domain: &str) -> TestDns {
    let (responder, rows) = (DnsResponder::new(domain, "dc1").unwrap(), watch::Sender::new(None));
    let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let dns = DnsServer::bind(&[any_port], Arc::clone(&responder)).await.unwrap();
    let (address, stop) = (dns.addresses()[0], CancellationToken::new());
    let follow = responder.follow(rows.subscribe());
    let (publish, stopped) = (server.clone().publish_dns(rows), stop.clone());
    tokio::spawn(async move {
        let all = async { tokio::join!(dns.run(stopped.clone()), follow, publish) };
        stopped.run_until_cancelled(all).await;
    });
    TestDns { address, _stop: stop.drop_guard() }
}

/// A query message. `max_payload` is the maximum size of the response over UDP, which is sent with
/// EDNS. Without it, the maximum is 512 bytes.
fn query_message(name: &str, record_type: RecordType, max_payload: Option<u16>) -> Message {
    let mut message = Message::query();
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), record_type));
    if let Some(bytes) = max_payload {
        let mut edns = Edns::new();
        edns.set_max_payload(bytes);
        message.set_edns(edns);
    }
    message
}

impl TestDns {
    /// Sends a query over UDP. Asserts that the response has the maximum size at most.
    async fn udp(&self, query: &Message) -> Message {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        socket.send_to(&query.to_vec().unwrap(), self.address).await.unwrap();
        let mut buffer = vec![0; 65_535];
        let received = tokio::time::timeout(TIMEOUT, socket.recv(&mut buffer)).await;
        let length = received.expect("a response arrives").unwrap();
        let max = query.edns.as_ref().map_or(512, Edns::max_payload);
        assert!(length <= usize::from(max), "{length} bytes, more than {max}");
        Message::from_vec(&buffer[..length]).unwrap()
    }

    /// Sends a query over TCP.
    async fn tcp(&self, query: &Message) -> Message {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        let bytes = query.to_vec().unwrap();
        stream.write_u16(u16::try_from(bytes.len()).unwrap()).await.unwrap();
        stream.write_all(&bytes).await.unwrap();
        let mut response = vec![0; usize::from(stream.read_u16().await.unwrap())];
        stream.read_exact(&mut response).await.unwrap();
        Message::from_vec(&response).unwrap()
    }

    async fn query(&self, name: &str, record_type: RecordType) -> Message {
        self.udp(&query_message(name, record_type, Some(1232))).await
    }

    /// The data of the answer records, sorted.
    async fn answers(&self, name: &str, record_type: RecordType) -> Vec<String> {
        let reply = self.query(name, record_type).await;
        let data = reply.answers.iter().map(|record| record.data.to_string());
        let mut answers: Vec<_> = data.collect();
        answers.sort();
        answers
    }

    /// Repeats a query until the response is as expected.
    async fn wait_until(
        &self,
        name: &str,
        record_type: RecordType,
        is_expected: impl Fn(&Message) -> bool,
    ) {
        let queries = async {
            while !is_expected(&self.query(name, record_type).await) {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, queries).await.expect("the response changes");
    }

    /// Waits until responses include all earlier registrations, by registering another node and
    /// waiting for that.
    async fn wait_for_registrations(&self, fixture: &ConsulFixture) {
        let node = json!({"Node": "last", "Address": "10.255.255.255"}).to_string();
        assert!(fixture.put("/v1/catalog/register", node).await);
        self.wait_until("last.node.consul.", RecordType::A, |reply| !reply.answers.is_empty())
            .await;
        let node = json!({"Node": "last"}).to_string();
        assert!(fixture.put("/v1/catalog/deregister", node).await);
    }
}

/// Registers a node with an instance of the service `web`, and a check of it with this status.
async fn register(fixture: &ConsulFixture, node: &str, address: &str, status: &str) {
    let body = json!({
        "Node": node, "Address": address,
        "Service": {"Service": "web", "Port": 80, "Tags": ["V1"], "Weights": {"Passing": 5, "Warning": 2}},
        "Check": {"CheckID": "c", "Name": "c", "Status": status, "ServiceID": "web"},
    });
    assert!(fixture.put("/v1/catalog/register", body.to_string()).await);
}

#[tokio::test]
async fn responses_follow_the_catalog() {
    let fixture = fixture().await;
    let dns = serve(&fixture.server).await;
    let name = "web.service.consul.";
    let missing = dns.query(name, RecordType::A).await;
    assert_eq!(missing.metadata.response_code, ResponseCode::NXDomain);
    assert_eq!(missing.authorities[0].record_type(), RecordType::SOA);
    register(&fixture, "a", "10.1.0.1", "passing").await;
    register(&fixture, "b", "10.1.0.2", "warning").await;
    register(&fixture, "c", "10.1.0.3", "critical").await;
    dns.wait_for_registrations(&fixture).await;
    assert_eq!(dns.answers(name, RecordType::A).await, ["10.1.0.1", "10.1.0.2"]);
    // Priority, weight, port and target. The weight depends on the status of the check.
    let instances = ["1 2 80 b.node.dc1.consul.", "1 5 80 a.node.dc1.consul."];
    assert_eq!(dns.answers("_Web._v1.Service.Consul.", RecordType::SRV).await, instances);
    register(&fixture, "c", "10.1.0.3", "passing").await;
    dns.wait_until(name, RecordType::A, |reply| reply.answers.len() == 3).await;
    assert!(fixture.put("/v1/catalog/deregister", json!({"Node": "a"}).to_string()).await);
    dns.wait_until(name, RecordType::A, |reply| reply.answers.len() == 2).await;
}

#[tokio::test]
async fn services_on_failed_nodes_are_omitted() {
    let fixture = fixture().await;
    let dns = serve(&fixture.server).await;
    let body =
        json!({"Node": "two", "SkipNodeUpdate": true, "Service": {"Service": "web", "Port": 1}});
    assert!(fixture.put("/v1/catalog/register", body.to_string()).await);
    let name = "web.service.consul.";
    dns.wait_until(name, RecordType::A, |reply| reply.answers.len() == 1).await;
    fixture.cluster.set_second_node(CheckStatus::Critical, fixture.store.revision());
    dns.wait_until(name, RecordType::A, |reply| reply.answers.is_empty()).await;
    assert_eq!(dns.answers("two.node.consul.", RecordType::A).await, ["10.0.0.2"]);
    fixture.cluster.set_second_node(CheckStatus::Passing, fixture.store.revision());
    dns.wait_until(name, RecordType::A, |reply| reply.answers.len() == 1).await;
}

#[tokio::test]
async fn prepared_queries_resolve_by_name_and_id() {
    let fixture = fixture().await;
    let dns = serve(&fixture.server).await;
    register(&fixture, "a", "10.1.0.1", "passing").await;
    register(&fixture, "b", "10.1.0.2", "warning").await;
    // A damaged query does not keep the others from being found.
    fixture.store.put(keyspace::query(Uuid::nil()), "{").await.unwrap();
    let sorted_by_distance =
        json!({"Name": "Near", "Service": {"Service": "web", "Near": "b"}, "DNS": {"TTL": "7s"}});
    let response =
        fixture.request("POST", "/v1/query", sorted_by_distance.to_string()).await.json();
    let only_passing = json!({"Name": "p.q", "Service": {"Service": "web", "OnlyPassing": true}});
    assert_eq!(fixture.request("POST", "/v1/query", only_passing.to_string()).await.status, 200);
    dns.wait_for_registrations(&fixture).await;
    for name in ["near", response["ID"].as_str().unwrap()] {
        let reply = dns.query(&format!("{name}.query.dc1.consul."), RecordType::A).await;
        let answers: Vec<_> = reply.answers.iter().map(|a| (a.ttl, a.data.to_string())).collect();
        assert_eq!(answers, [(7, "10.1.0.2".to_owned()), (7, "10.1.0.1".to_owned())]);
    }
    assert_eq!(dns.answers("p.q.query.consul.", RecordType::A).await, ["10.1.0.1"]);
}

/// Otherwise one of them would get all the load.
#[tokio::test]
async fn equally_near_instances_come_in_a_random_order() {
    let fixture = fixture().await;
    let dns = serve(&fixture.server).await;
    // Nodes without coordinates.
    for (node, address) in [("a", "10.1.0.1"), ("b", "10.1.0.2"), ("c", "10.1.0.3")] {
        register(&fixture, node, address, "passing").await;
    }
    let query = json!({"Name": "near", "Service": {"Service": "web", "Near": "b"}});
    assert_eq!(fixture.request("POST", "/v1/query", query.to_string()).await.status, 200);
    dns.wait_for_registrations(&fixture).await;
    for second in ["10.1.0.1", "10.1.0.3"] {
        dns.wait_until("near.query.consul.", RecordType::A, |reply| {
            let answers: Vec<_> = reply.answers.iter().map(|a| a.data.to_string()).collect();
            assert_eq!(answers[0], "10.1.0.2", "a node is nearest to itself");
            answers[1] == second
        })
        .await;
    }
}

#[tokio::test]
async fn query_templates_resolve_any_name() {
    let fixture = fixture().await;
    let dns = serve(&fixture.server).await;
    register(&fixture, "a", "10.1.0.1", "passing").await;
    register(&fixture, "b", "10.1.0.2", "warning").await;
    // The first template is for all names, the second for those that begin with `ok-`. It takes the
    // service and the tag from the name, as in `ok-web-v1`.
    for (name, service) in [
        ("", json!({"Service": "${name.full}"})),
        ("ok-", json!({"Service": "${match(1)}", "Tags": ["${match(2)}"], "OnlyPassing": true})),
    ] {
        let template = json!({"Type": "name_prefix_match", "Regexp": "^ok-(.*)-(.*)$"});
        let body = json!({
            "Name": name, "Service": service, "Template": template, "DNS": {"TTL": "7s"},
        });
        assert_eq!(fixture.request("POST", "/v1/query", body.to_string()).await.status, 200);
    }
    dns.wait_for_registrations(&fixture).await;
    assert_eq!(dns.answers("web.query.consul.", RecordType::A).await, ["10.1.0.1", "10.1.0.2"]);
    let reply = dns.query("OK-web-v1.query.consul.", RecordType::A).await;
    assert_eq!((reply.answers.len(), reply.answers[0].ttl), (1, 7));
    assert_eq!(reply.answers[0].data.to_string(), "10.1.0.1");
    for name in ["ok-web-v2.query.consul.", "db.query.consul."] {
        let reply = dns.query(name, RecordType::A).await;
        assert_eq!(reply.metadata.response_code, ResponseCode::NXDomain, "{name}");
    }
}

/// Resolves three tokens: `app` has the permissions of [`AppPrefixOnly`], and `all` has all. The
/// anonymous token, which DNS uses, has those of `app` until a test calls [`permit_anonymous`].
/// Other tokens do not exist.
struct DnsTokens {
    anonymous: Mutex<Arc<dyn Authorizer>>,
}

impl DnsTokens {
    fn new() -> Arc<DnsTokens> {
        Arc::new(DnsTokens { anonymous: Mutex::new(Arc::new(AppPrefixOnly)) })
    }
}

/// Gives the anonymous token all permissions. The write tells servers that ACLs have changed.
async fn permit_anonymous(fixture: &ConsulFixture, tokens: &DnsTokens) {
    *tokens.anonymous.lock() = Arc::new(ManageAll);
    fixture.store.txn(Txn::new().then(Put::new(ACL_VERSION, ""))).await.unwrap();
}

impl TokenResolver for DnsTokens {
    fn resolve<'a>(
        &'a self,
        token: &'a str,
    ) -> BoxFuture<'a, Result<Option<Arc<dyn Authorizer>>, TokenResolveError>> {
        Box::pin(async move {
            let authz: Arc<dyn Authorizer> = match token {
                "" => Arc::clone(&self.anonymous.lock()),
                "app" => Arc::new(AppPrefixOnly),
                "all" => Arc::new(ManageAll),
                _ => return Err(TokenResolveError::AclNotFound),
            };
            Ok(Some(authz))
        })
    }
}

/// A server on the fixture's store that resolves tokens in another way.
fn server_with(fixture: &ConsulFixture, resolver: Arc<dyn TokenResolver>) -> ConsulServer {
    let dyn_cluster = Arc::clone(&fixture.cluster) as Arc<dyn ClusterBackend>;
    let settings = fixture.server.inner.settings.clone();
    ConsulServer::with_resolver(fixture.store.clone(), dyn_cluster, resolver, settings)
}

#[tokio::test]
async fn template_services_have_separate_rows() {
    let fixture = fixture().await;
    let server = server_with(&fixture, DnsTokens::new());
    register(&fixture, "a", "10.1.0.1", "passing").await;
    let db = json!({"Node": "a", "Address": "10.1.0.1", "Service": {"Service": "db"}});
    assert!(fixture.put("/v1/catalog/register", db.to_string()).await);
    // The first template always selects `web`, and the second one the service in the name.
    for (name, service) in [("one-", "web"), ("any-", "${name.suffix}")] {
        let template = json!({"Type": "name_prefix_match"});
        let query = json!({"Name": name, "Token": "all", "Service": {"Service": service}, "Template": template});
        assert_eq!(fixture.request("POST", "/v1/query", query.to_string()).await.status, 200);
    }
    let rows = watch::Sender::new(None);
    let mut published = rows.subscribe();
    let publish_task = tokio::spawn(server.publish_dns(rows));
    let first = published.wait_for(Option::is_some).await.unwrap().clone().unwrap();
    let text = serde_json::to_string(&*first).unwrap();
    let count = |part: &str| text.matches(part).count();
    assert_eq!(count(r#""instances":[["a","web"]]"#), 2, "one row for each template: {text}");
    assert_eq!(count(r#""instances":[["a","db"]]"#), 1, "{text}");
    // A change of one service changes only its rows.
    let new_instance = json!({"Node": "b", "Address": "10.1.0.2", "Service": {"Service": "db"}});
    assert!(fixture.put("/v1/catalog/register", new_instance.to_string()).await);
    let has_changed = |rows: &Option<Arc<DnsRows>>| rows.as_ref() != Some(&first);
    let second = published.wait_for(has_changed).await.unwrap().clone().unwrap();
    publish_task.abort();
    let changes = serde_json::to_string(&second.since(Some(&first))).unwrap();
    assert!(changes.contains(r#"[["a","db"],["b","db"]]"#), "{changes}");
    assert!(!changes.contains("web"), "{changes}");
}

#[tokio::test]
async fn queries_use_their_own_token() {
    let fixture = fixture().await;
    let tokens = DnsTokens::new();
    let dns = serve(&server_with(&fixture, tokens.clone())).await;
    register(&fixture, "a", "10.1.0.1", "passing").await;
    register(&fixture, "b", "10.1.0.2", "critical").await;
    let template = json!({"Type": "name_prefix_match"});
    // `app` cannot read the service `web`, and the token `gone` does not exist.
    for (name, token, service, template) in [
        ("with-all", "all", "web", json!({})),
        ("with-app", "app", "web", json!({})),
        ("with-gone", "gone", "web", json!({})),
        ("with-all-", "all", "${name.suffix}", template.clone()),
        ("with-app-", "app", "${name.suffix}", template),
    ] {
        let query = json!({"Name": name, "Token": token, "Service": {"Service": service}, "Template": template});
        assert_eq!(fixture.request("POST", "/v1/query", query.to_string()).await.status, 200);
    }
    let has_one_answer = |reply: &Message| reply.answers.len() == 1;
    dns.wait_until("with-all.query.consul.", RecordType::A, has_one_answer).await;
    dns.wait_until("with-all-web.query.consul.", RecordType::A, has_one_answer).await;
    assert_eq!(dns.answers("with-all.query.consul.", RecordType::A).await, ["10.1.0.1"]);
    assert_eq!(
        dns.answers("with-all-web.query.consul.", RecordType::SRV).await,
        ["1 5 80 a.node.dc1.consul."]
    );
    let assert_missing = async |name: &str| {
        let reply = dns.query(name, RecordType::A).await;
        assert_eq!(reply.metadata.response_code, ResponseCode::NXDomain, "{name}");
    };
    for name in ["web.service.consul.", "a.node.consul."] {
        assert_missing(name).await;
    }
    // Queries keep their own token, even if the anonymous token has more permissions.
    permit_anonymous(&fixture, &tokens).await;
    dns.wait_until("web.service.consul.", RecordType::A, has_one_answer).await;
    for name in ["with-app.query.consul.", "with-app-web.query.consul.", "with-gone.query.consul."]
    {
        assert_missing(name).await;
    }
}

#[tokio::test]
async fn responses_need_permission_of_the_anonymous_token() {
    let fixture = fixture().await;
    let tokens = DnsTokens::new();
    let dns = serve(&server_with(&fixture, tokens.clone())).await;
    for name in ["app", "web"] {
        let body =
            json!({"Node": "one", "SkipNodeUpdate": true, "Service": {"Service": name, "Port": 1}});
        assert!(fixture.put("/v1/catalog/register", body.to_string()).await);
        let query = json!({"Name": format!("q-{name}"), "Service": {"Service": name}}).to_string();
        assert_eq!(fixture.request("POST", "/v1/query", query).await.status, 200);
    }
    dns.wait_until("q-app.query.consul.", RecordType::A, |reply| reply.answers.len() == 1).await;
    assert_eq!(dns.answers("app.service.consul.", RecordType::A).await, ["10.0.0.1"]);
    let hidden = ["web.service.consul.", "q-web.query.consul.", "two.node.consul."];
    for name in hidden {
        let denied = dns.query(name, RecordType::A).await;
        assert_eq!(denied.metadata.response_code, ResponseCode::NXDomain, "{name}");
    }
    let reverse = dns.query("2.0.0.10.in-addr.arpa.", RecordType::PTR).await;
    assert_eq!(reverse.metadata.response_code, ResponseCode::Refused);
    // Changed ACLs change the response.
    permit_anonymous(&fixture, &tokens).await;
    for name in hidden {
        dns.wait_until(name, RecordType::A, |reply| reply.answers.len() == 1).await;
    }
}

/// A resolver that fails while the flag is set, and otherwise permits everything.
struct UnreliableTokens {
    fails: AtomicBool,
}

impl TokenResolver for UnreliableTokens {
    fn resolve<'a>(
        &'a self,
        _: &'a str,
    ) -> BoxFuture<'a, Result<Option<Arc<dyn Authorizer>>, TokenResolveError>> {
        Box::pin(async move {
            match self.fails.load(Ordering::SeqCst) {
                true => Err(TokenResolveError::Unreadable("a test".to_owned())),
                false => Ok(None),
            }
        })
    }
}

#[tokio::test]
async fn all_names_return_once_permissions_can_be_read() {
    let fixture = fixture().await;
    let tokens = Arc::new(UnreliableTokens { fails: AtomicBool::new(true) });
    let dns = serve_domain(&server_with(&fixture, tokens.clone()), DOMAIN).await;
    let is_hidden = |reply: &Message| reply.metadata.response_code == ResponseCode::NXDomain;
    dns.wait_until("one.node.consul.", RecordType::A, is_hidden).await;
    tokens.fails.store(false, Ordering::SeqCst);
    // Permissions are read again with the next change. It publishes all names, not only the new
    // one.
    register(&fixture, "a", "10.1.0.1", "passing").await;
    dns.wait_until("a.node.consul.", RecordType::A, |reply| !reply.answers.is_empty()).await;
    assert_eq!(dns.answers("one.node.consul.", RecordType::A).await, ["10.0.0.1"]);
}

#[tokio::test]
async fn responses_fit_the_clients_size_limit() {
    let fixture = fixture().await;
    let dns = serve(&fixture.server).await;
    for i in 1..=60 {
        register(&fixture, &format!("n{i}"), &format!("10.1.0.{i}"), "passing").await;
    }
    // A TXT record for each metadata entry: both together do not fit into 512 bytes.
    let text = "x".repeat(300);
    let big = json!({"Node": "big", "Address": "10.2.0.1", "NodeMeta": {"a": text, "b": text}});
    assert!(fixture.put("/v1/catalog/register", big.to_string()).await);
    dns.wait_for_registrations(&fixture).await;
    let web = |record_type, max| query_message("web.service.consul.", record_type, max);
    for record_type in [RecordType::A, RecordType::SRV] {
        // Over UDP, lists of instances are shortened without the TC bit, as in Consul. A client
        // with the limit of 512 bytes gets three instances, even if there is room for more.
        let small = dns.udp(&web(record_type, None)).await;
        let answers_and_tc_bit = (small.answers.len(), small.metadata.truncation);
        assert_eq!(answers_and_tc_bit, (3, false), "{record_type}");
        let larger = dns.udp(&web(record_type, Some(700))).await;
        assert!((4..60).contains(&larger.answers.len()), "{record_type}");
        assert!(!larger.metadata.truncation, "{record_type}");
        let full = dns.tcp(&web(record_type, None)).await;
        assert_eq!((full.answers.len(), full.metadata.truncation), (60, false), "{record_type}");
    }
    let srv = dns.udp(&web(RecordType::SRV, Some(700))).await;
    assert_eq!(srv.answers.len(), srv.additionals.len(), "each answer has an address record");
    // Other shortened responses have the TC bit.
    let txt = query_message("big.node.consul.", RecordType::TXT, None);
    let truncated = dns.udp(&txt).await;
    assert_eq!((truncated.answers.len(), truncated.metadata.truncation), (1, true));
    let full = dns.tcp(&txt).await;
    assert_eq!((full.answers.len(), full.metadata.truncation), (2, false));
    let address = dns.udp(&query_message("big.node.consul.", RecordType::A, None)).await;
    assert_eq!((address.answers.len(), address.additionals.len()), (1, 0));
}

#[tokio::test]
async fn instances_are_shuffled() {
    let fixture = fixture().await;
    let dns = serve(&fixture.server).await;
    for i in 1..=3 {
        register(&fixture, &format!("n{i}"), &format!("10.1.0.{i}"), "passing").await;
    }
    dns.wait_for_registrations(&fixture).await;
    for first in ["10.1.0.1", "10.1.0.2", "10.1.0.3"] {
        let is_first = |reply: &Message| reply.answers[0].data.to_string() == first;
        dns.wait_until("web.service.consul.", RecordType::A, is_first).await;
    }
}

#[tokio::test]
async fn the_domain_is_configurable_and_validated() {
    let fixture = fixture().await;
    assert_eq!(DnsResponder::new("a..b", "dc1").unwrap_err().domain, "a..b");
    let dns = serve_domain(&fixture.server, "c.test").await;
    dns.wait_until("one.node.c.test.", RecordType::A, |reply| !reply.answers.is_empty()).await;
    let other = dns.query("one.node.consul.", RecordType::A).await;
    assert_eq!(other.metadata.response_code, ResponseCode::Refused);
}

#[tokio::test]
async fn random_packets_never_panic() {
    let fixture = fixture().await;
    let dns = serve(&fixture.server).await;
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let valid = query_message("one.node.consul.", RecordType::ANY, Some(1232)).to_vec().unwrap();
    for at in 0..valid.len() {
        // Among these bytes are the limits of labels, and the start of a compression pointer.
        for byte in [0, 1, 0x3f, 0x80, 0xc0, 0xff] {
            let mut packet = valid.clone();
            packet[at] = byte;
            socket.send_to(&packet, dns.address).await.unwrap();
            socket.send_to(&packet[..at], dns.address).await.unwrap();
        }
        // Waits for a response, because the socket drops packets when its buffer is full.
        assert_eq!(dns.answers("one.node.consul.", RecordType::A).await, ["10.0.0.1"]);
    }
}
