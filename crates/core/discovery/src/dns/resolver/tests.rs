//! Tests of the resolver in a server on loopback: both transports, upstream servers, and invalid
//! packets.

mod custom;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::rdata::A;
use hickory_proto::rr::{RData, Record, RecordType};
use proptest::prelude::{any, proptest};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::dns::request::UNFRAGMENTED_BYTES;
use crate::dns::server::bind_both;
use crate::dns::zone::tests::zone as zone_of;
use crate::dns::{DnsClient, DnsServer};
use crate::networks::{JoinedNetworks, NetworkIndex};
use crate::services::{ObjectKey, ObjectMap};

/// The address of the tests' clients.
const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

fn loopback() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, 0).into()
}

/// A zone with a headless service `many.default` of `count` pods.
fn zone(count: u8) -> Arc<ClusterZone> {
    let service = json!({
        "metadata": {"name": "many", "namespace": "default"},
        "spec": {"clusterIP": "None", "ports": [{"port": 80}]}});
    let endpoints: Vec<_> =
        (0..count).map(|i| json!({"addresses": [format!("10.244.0.{i}")]})).collect();
    let slice = json!({
        "metadata": {"namespace": "default", "labels": {"kubernetes.io/service-name": "many"}},
        "addressType": "IPv4", "ports": [{"port": 80}], "endpoints": endpoints});
    Arc::new(zone_of(&[service], &[slice]))
}

/// The domain `other`, in which every name has the address 192.0.2.9.
#[derive(Debug)]
struct Other;

impl OtherDomain for Other {
    fn answer(&self, request: &Message, _: DnsTransport) -> Option<Vec<u8>> {
        let name = request.queries[0].name();
        name.to_ascii().ends_with("other.").then(|| {
            let mut reply = request.clone().into_response();
            let data = RData::A(A::new(192, 0, 2, 9));
            reply.add_answer(Record::from_rdata(name.clone(), 0, data));
            reply.to_vec().unwrap()
        })
    }
}

/// A running server. Its zones and upstream servers can be changed.
struct DnsTestServer {
    address: SocketAddr,
    zone: watch::Sender<Arc<ClusterZone>>,
    networks: watch::Sender<NetworkZones>,
    upstream: watch::Sender<Upstream>,
    stop: CancellationToken,
}

impl Drop for DnsTestServer {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

async fn start(first: Arc<ClusterZone>, upstream: Upstream) -> DnsTestServer {
    let (zone, zones) = watch::channel(first);
    let (networks, network_zones) = watch::channel(NetworkZones::default());
    let (upstream, upstreams) = watch::channel(upstream);
    let resolver = Resolver::new(zones, network_zones, Some(Arc::new(Other)), upstreams);
    let resolver = Arc::new(resolver);
    let server = DnsServer::bind(&[loopback()], resolver).await.unwrap();
    let (address, stop) = (server.addresses()[0], CancellationToken::new());
    tokio::spawn(server.run(stop.clone()));
    DnsTestServer { address, zone, networks, upstream, stop }
}

fn question(name: &str) -> Message {
    let mut question = Message::query();
    question.metadata.recursion_desired = true;
    question.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
    question
}

async fn ask_udp(server: SocketAddr, name: &str) -> Message {
    let socket = UdpSocket::bind(loopback()).await.unwrap();
    let question = question(name);
    socket.send_to(&question.to_vec().unwrap(), server).await.unwrap();
    let mut buffer = vec![0; 65_535];
    let length = socket.recv(&mut buffer).await.unwrap();
    let reply = Message::from_vec(&buffer[..length]).unwrap();
    assert_eq!(reply.metadata.id, question.metadata.id);
    reply
}

async fn ask_tcp(server: SocketAddr, name: &str) -> Message {
    let mut stream = TcpStream::connect(server).await.unwrap();
    let bytes = question(name).to_vec().unwrap();
    stream.write_u16(u16::try_from(bytes.len()).unwrap()).await.unwrap();
    stream.write_all(&bytes).await.unwrap();
    Message::from_vec(&read_packet(&mut stream).await.unwrap()).unwrap()
}

async fn read_packet(stream: &mut TcpStream) -> std::io::Result<Vec<u8>> {
    let mut packet = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut packet).await?;
    Ok(packet)
}

/// The form of a name server's replies over UDP. Those over TCP are always complete.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReplyForm {
    Complete,
    Truncated,
}

/// Starts a name server that has the address 192.0.2.1 for every name.
async fn name_server(udp_form: ReplyForm) -> SocketAddr {
    name_server_with(A::new(192, 0, 2, 1), udp_form).await
}

async fn name_server_with(address_record: A, udp_form: ReplyForm) -> SocketAddr {
    let (udp, tcp) = bind_both(loopback()).await.unwrap();
    let address = udp.local_addr().unwrap();
    let reply = move |packet: &[u8], form: ReplyForm| {
        let mut reply = Message::from_vec(packet).unwrap().into_response();
        reply.metadata.truncation = form == ReplyForm::Truncated;
        if form == ReplyForm::Complete {
            let name = reply.queries[0].name().clone();
            reply.add_answer(Record::from_rdata(name, 60, RData::A(address_record)));
        }
        reply.to_vec().unwrap()
    };
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        loop {
            let (length, client) = udp.recv_from(&mut buffer).await.unwrap();
            udp.send_to(&reply(&buffer[..length], udp_form), client).await.unwrap();
        }
    });
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = tcp.accept().await.unwrap();
            let packet = read_packet(&mut stream).await.unwrap();
            let reply = reply(&packet, ReplyForm::Complete);
            stream.write_u16(u16::try_from(reply.len()).unwrap()).await.unwrap();
            stream.write_all(&reply).await.unwrap();
        }
    });
    address
}

#[tokio::test]
async fn the_latest_zone_is_served() {
    let server = start(zone(1), Upstream::default()).await;
    assert_eq!(ask_udp(server.address, "many.default.").await.answers.len(), 1);
    server.zone.send_replace(zone(3));
    assert_eq!(ask_udp(server.address, "many.default.").await.answers.len(), 3);
}

#[tokio::test]
async fn long_responses_are_truncated_over_udp_only() {
    let server = start(zone(200), Upstream::default()).await;
    let truncated_reply = ask_udp(server.address, "many.default.").await;
    assert!(truncated_reply.metadata.truncation && truncated_reply.answers.len() < 200);
    let complete_reply = ask_tcp(server.address, "many.default.").await;
    assert!(!complete_reply.metadata.truncation);
    assert_eq!(complete_reply.answers.len(), 200);
}

#[tokio::test]
async fn other_names_are_forwarded() {
    let upstream = Upstream::new(vec![name_server(ReplyForm::Complete).await]);
    let server = start(zone(1), upstream).await;
    let reply = ask_udp(server.address, "example.org.").await;
    assert_eq!(reply.answers[0].data.to_string(), "192.0.2.1");
}

#[tokio::test]
async fn changed_upstream_servers_are_used() {
    // As before the network is up.
    let server = start(zone(1), Upstream::default()).await;
    let reply = ask_udp(server.address, "nas.").await;
    assert_eq!(reply.metadata.response_code, ResponseCode::ServFail);
    for address_record in [A::new(192, 168, 1, 5), A::new(10, 8, 0, 5)] {
        let upstream =
            Upstream::new(vec![name_server_with(address_record, ReplyForm::Complete).await]);
        server.upstream.send_replace(upstream);
        for reply in [ask_udp(server.address, "nas.").await, ask_tcp(server.address, "nas.").await]
        {
            assert_eq!(reply.answers[0].data, RData::A(address_record));
        }
    }
}

#[tokio::test]
async fn external_names_resolve_in_the_other_domain() {
    let upstream = Upstream::new(vec![name_server(ReplyForm::Complete).await]);
    let alias = json!({
        "metadata": {"name": "alias", "namespace": "default"},
        "spec": {"type": "ExternalName", "externalName": "web.other"}});
    let zone = zone_of(&[alias], &[]);
    let server = start(Arc::new(zone), upstream).await;
    for (name, address) in [
        ("web.other.", "192.0.2.9"),
        ("alias.default.svc.cluster.local.", "192.0.2.9"),
        ("web.another.example.", "192.0.2.1"),
    ] {
        for reply in [ask_udp(server.address, name).await, ask_tcp(server.address, name).await] {
            assert_eq!(reply.answers.last().unwrap().data.to_string(), address, "{name}");
        }
    }
}

/// The network `d/back` with the pods `a` and `b`, and the Services `db`, which has a virtual IP,
/// and `peers`, which is headless. Both have both pods.
fn network_names() -> NetworkIndex {
    let key = |name: &str| ("d".to_owned(), name.to_owned());
    let endpoints = |prefix: &str| {
        let endpoint = |(last, name): (u8, &str)| {
            let target = json!({"name": name, "uid": name});
            json!({"addresses": [format!("{prefix}.{last}")], "targetRef": target})
        };
        json!([(2, "a"), (3, "b")].map(endpoint))
    };
    let slice = |prefix: &str, label: &str, owner: &str| {
        let metadata = json!({"namespace": "d", "labels": {label: owner}});
        let slice = json!({"metadata": metadata, "addressType": "IPv4",
            "endpoints": endpoints(prefix)});
        Arc::new(serde_json::from_value(slice).unwrap())
    };
    let service = |cluster_ip: &str, annotation: &str, networks: serde_json::Value| {
        let metadata = json!({"annotations": {annotation: networks.to_string()}});
        let service = json!({"metadata": metadata, "spec": {"clusterIP": cluster_ip}});
        Arc::new(serde_json::from_value(service).unwrap())
    };
    let attachment = json!([{"namespace": "d", "network": "back", "uid": "", "vni": 4096,
        "address": "10.0.1.100", "subnet": "10.0.1.0/24", "gateway": "10.0.1.1"}]);
    let request = json!([{"name": "back", "aliases": ["Gossip"]}]);
    let services = ObjectMap::from_iter([
        (key("db"), service("10.96.0.7", "pontoon.io/network-attachments", attachment)),
        (key("peers"), service("None", "k8s.v1.cni.cncf.io/networks", request)),
    ]);
    let slices = ObjectMap::from_iter([
        (key("back-x"), slice("10.0.1", "pontoon.io/network", "back")),
        (key("db-x"), slice("10.244.1", "kubernetes.io/service-name", "db")),
        (key("peers-x"), slice("10.244.1", "kubernetes.io/service-name", "peers")),
    ]);
    let mut index = NetworkIndex::new("n1");
    let joined = JoinedNetworks::from([(key("back"), "10.0.1.0/24".parse().unwrap())]);
    index.update(&services, &slices, &joined);
    index
}

#[tokio::test]
async fn names_in_the_clients_networks_come_first() {
    let upstream = Upstream::new(vec![name_server(ReplyForm::Complete).await]);
    let server = start(zone(1), upstream).await;
    let back: ObjectKey = ("d".to_owned(), "back".to_owned());
    let names = network_names().get(&back).unwrap().names().clone();
    server.networks.send_modify(|zones| zones.set_network(&back, Some(names)));
    let resolve = async |name: &str| {
        let answers = ask_udp(server.address, name).await.answers;
        let mut answers: Vec<_> = answers.iter().map(|answer| answer.data.to_string()).collect();
        answers.sort();
        answers
    };
    assert_eq!(resolve("db.").await, ["192.0.2.1"], "a client without networks");
    let own_server =
        Upstream::new(vec![name_server_with(A::new(192, 0, 2, 5), ReplyForm::Complete).await]);
    let client = DnsClient {
        namespace: "d".to_owned(),
        networks: vec![back.clone()],
        upstream: Some(own_server),
        ..DnsClient::default()
    };
    server.networks.send_modify(|zones| zones.set_client(Ipv4Addr::LOCALHOST, Some(client)));
    for name in ["db.", "DB.d.svc.cluster.local.", "db.back."] {
        assert_eq!(resolve(name).await, ["10.0.1.100"], "{name}");
    }
    for name in ["tasks.db.", "peers.", "gossip.", "tasks.peers."] {
        assert_eq!(resolve(name).await, ["10.0.1.2", "10.0.1.3"], "{name}");
    }
    assert_eq!(resolve("b.").await, ["10.0.1.3"], "a pod");
    assert_eq!(resolve("many.default.").await, ["10.244.0.0"], "a Service of the cluster");
    assert_eq!(resolve("example.org.").await, ["192.0.2.5"], "the client's own name server");
    // The order of several addresses differs between queries.
    let first = async || ask_udp(server.address, "peers.").await.answers[0].data.to_string();
    let before = first().await;
    for _ in 0..100 {
        if first().await != before {
            return;
        }
    }
    panic!("{before} is always the first address");
}

#[tokio::test]
async fn truncated_upstream_responses_are_retried_over_tcp() {
    let upstream = Upstream::new(vec![name_server(ReplyForm::Truncated).await]);
    let server = start(zone(1), upstream).await;
    assert!(ask_udp(server.address, "example.org.").await.metadata.truncation);
    let reply = ask_tcp(server.address, "example.org.").await;
    assert_eq!(reply.answers[0].data.to_string(), "192.0.2.1");
}

#[tokio::test]
async fn without_upstream_servers_queries_fail_at_once() {
    let server = start(zone(1), Upstream::default()).await;
    let reply = ask_udp(server.address, "example.org.").await;
    assert_eq!(reply.metadata.response_code, ResponseCode::ServFail);
}

#[tokio::test]
async fn a_client_with_pending_queries_does_not_block_others() {
    let silent = UdpSocket::bind(loopback()).await.unwrap();
    let server = start(zone(1), Upstream::new(vec![silent.local_addr().unwrap()])).await;
    let greedy = UdpSocket::bind("127.0.0.2:0").await.unwrap();
    let query = question("example.org.").to_vec().unwrap();
    for _ in 0..6 {
        for _ in 0..100 {
            greedy.send_to(&query, server.address).await.unwrap();
        }
        // Once this query is answered, the server has read the others.
        assert_eq!(ask_udp(server.address, "many.default.").await.answers.len(), 1);
    }
    server.upstream.send_replace(Upstream::new(vec![name_server(ReplyForm::Complete).await]));
    let reply = ask_udp(server.address, "example.org.").await;
    assert_eq!(reply.metadata.response_code, ResponseCode::NoError);
}

#[tokio::test]
async fn invalid_packets_do_not_stop_the_server() {
    let server = start(zone(1), Upstream::default()).await;
    let socket = UdpSocket::bind(loopback()).await.unwrap();
    for packet in [&[][..], &[0], &[0xff; 12], &[0; 4000], &[0, 1, 0, 0, 0xff, 0xff]] {
        socket.send_to(packet, server.address).await.unwrap();
    }
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    stream.write_all(&[0, 3, 1, 2, 3]).await.unwrap();
    assert_eq!(ask_udp(server.address, "many.default.").await.answers.len(), 1);
}

fn resolver() -> Arc<Resolver> {
    let (_, zone) = watch::channel(zone(1));
    let (_, networks) = watch::channel(NetworkZones::default());
    let (_, upstream) = watch::channel(Upstream::default());
    Arc::new(Resolver::new(zone, networks, None, upstream))
}

proptest! {
    #[test]
    fn random_packets_never_panic(packet in proptest::collection::vec(any::<u8>(), 0..600)) {
        drop(resolver().respond(&packet, CLIENT, DnsTransport::Udp));
    }

    #[test]
    fn corrupted_queries_never_panic(at in 0_usize..40, byte in any::<u8>(), length in 0_usize..60) {
        let mut packet = question("many.default.svc.cluster.local.").to_vec().unwrap();
        let packet_length = packet.len();
        packet[at % packet_length] = byte;
        packet.truncate(length.max(1));
        if let DnsResponse::Now(bytes) = resolver().respond(&packet, CLIENT, DnsTransport::Udp) {
            assert!(bytes.len() <= usize::from(UNFRAGMENTED_BYTES));
        }
    }
}

#[tokio::test]
async fn the_server_tries_the_search_domains_that_a_client_lacks() {
    let upstream = Upstream::new(vec![name_server(ReplyForm::Complete).await]);
    let server = start(zone(1), upstream).await;
    let client =
        DnsClient { namespace: "default".to_owned(), searches: true, ..DnsClient::default() };
    server.networks.send_modify(|zones| zones.set_client(Ipv4Addr::LOCALHOST, Some(client)));
    let resolve =
        async |name: &str| ask_udp(server.address, name).await.answers[0].data.to_string();
    for name in ["many.", "many.default.", "many.default.svc."] {
        assert_eq!(resolve(name).await, "10.244.0.0", "{name}");
    }
    for name in ["nas.", "many.org."] {
        assert_eq!(resolve(name).await, "192.0.2.1", "{name}");
    }
}
