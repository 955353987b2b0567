//! Tests of the answers: each queries the zone of a small fixed cluster, and compares the text of
//! the records.

use hickory_proto::op::{DEFAULT_MAX_PAYLOAD_LEN, Edns, MessageType, OpCode};
use hickory_proto::rr::DNSClass;
use proptest::prelude::{any, proptest};
use serde_json::{Value, json};

use super::*;
use crate::dns::zone::tests::zone as zone_of;

fn typed<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

fn service(name: &str, spec: Value) -> Value {
    json!({"metadata": {"name": name, "namespace": "default"}, "spec": spec})
}

fn slice(service: &str, endpoints: Value) -> Value {
    json!({
        "metadata": {"name": format!("{service}-x"), "namespace": "default",
            "labels": {"kubernetes.io/service-name": service}},
        "addressType": "IPv4",
        "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}],
        "endpoints": endpoints,
    })
}

/// The cluster's zone: Services of each kind, of which `web` and `db` have pods.
fn zone() -> ClusterZone {
    let http = json!([{"name": "http", "port": 80}]);
    let services = [
        service("web", json!({"clusterIP": "10.96.0.10", "ports": http})),
        service("db", json!({"clusterIP": "None", "ports": [{"name": "http", "port": 8080}]})),
        service("out", json!({"type": "ExternalName", "externalName": "example.org"})),
        service(
            "loop",
            json!({"type": "ExternalName",
            "externalName": "loop.default.svc.cluster.local"}),
        ),
        service("idle", json!({"clusterIP": "None", "ports": http})),
        service("bad name!", json!({"clusterIP": "10.96.0.11", "ports": http})),
    ];
    let slices = [
        slice(
            "web",
            json!([{"addresses": ["10.244.1.2"]}, {"addresses": ["10.244.2.2"]},
            {"addresses": ["10.244.3.2"], "conditions": {"ready": false}}]),
        ),
        slice(
            "db",
            json!([{"addresses": ["10.244.1.7"], "hostname": "db-0"},
            {"addresses": ["10.244.2.7"]}]),
        ),
        json!({"metadata": {"name": "idle-x", "namespace": "default",
            "labels": {"kubernetes.io/service-name": "idle"}}, "addressType": "IPv4",
            "endpoints": [], "ports": []}),
    ];
    let pod = typed(json!({"metadata": {"name": "p", "namespace": "kube"},
        "status": {"podIP": "192.168.1.1"}}));
    let node = typed(json!({"metadata": {"name": "n1"}, "spec": {"podCIDR": "10.244.1.0/24"}}));
    let mut zone = zone_of(&services, &slices);
    zone.set_pods([&pod], ClusterZone::pod_ranges(&node).into_iter().collect());
    zone
}

fn request(name: &str, kind: RecordType) -> Message {
    let mut request = Message::query();
    request.metadata.recursion_desired = true;
    request.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    request
}

fn reply(name: &str, kind: RecordType) -> Message {
    match answer(&zone(), &request(name, kind), &Rotation::default()) {
        DnsOutcome::Reply(reply) => *reply,
        other => panic!("{name}: {other:?}"),
    }
}

/// The records' data as text, such as `10.96.0.10`.
fn data(records: &[Record]) -> Vec<String> {
    records.iter().map(|record| record.data.to_string()).collect()
}

/// Checks the records in the answer to a query.
#[track_caller]
fn check(name: &str, kind: RecordType, expected: &[&str]) {
    let reply = reply(name, kind);
    assert_eq!(data(&reply.answers), expected, "{name}");
    assert_eq!(reply.metadata.response_code, ResponseCode::NoError);
    assert!(reply.metadata.authoritative);
}

/// Checks that a query has no answer: the reply has this code and the SOA record.
#[track_caller]
fn check_negative(name: &str, kind: RecordType, code: ResponseCode) {
    let reply = reply(name, kind);
    assert_eq!(reply.metadata.response_code, code, "{name}");
    assert!(reply.answers.is_empty(), "{name}");
    let [soa] = reply.authorities.as_slice() else { panic!("{name}: no SOA") };
    assert_eq!(soa.record_type(), RecordType::SOA);
    assert_eq!(soa.ttl, TTL_SECONDS);
}

#[test]
fn all_forms_of_a_service_name_resolve() {
    for name in [
        "web.default.svc.cluster.local.",
        "web.default.svc.",
        "web.default.",
        "WEB.Default.Svc.Cluster.Local.",
    ] {
        check(name, RecordType::A, &["10.96.0.10"]);
    }
}

#[test]
fn headless_service_records_rotate() {
    let (zone, rotation) = (zone(), Rotation::default());
    let query = |kind| match answer(&zone, &request("db.default.", kind), &rotation) {
        DnsOutcome::Reply(reply) => data(&reply.answers),
        other => panic!("{other:?}"),
    };
    assert_eq!(query(RecordType::A), ["10.244.1.7", "10.244.2.7"]);
    assert_eq!(query(RecordType::AAAA), [""; 0]);
    assert_eq!(query(RecordType::A), ["10.244.2.7", "10.244.1.7"]);
}

#[test]
fn a_headless_service_without_pods_has_no_records() {
    for name in ["idle.default.svc.cluster.local.", "tasks.idle.default.svc.cluster.local."] {
        let reply = reply(name, RecordType::A);
        assert_eq!(reply.metadata.response_code, ResponseCode::NoError, "{name}");
        assert!(reply.answers.is_empty(), "{name}");
    }
}

#[test]
fn task_names_resolve_to_ready_pods() {
    check("tasks.web.default.svc.cluster.local.", RecordType::A, &["10.244.1.2", "10.244.2.2"]);
    check("tasks.db.default.", RecordType::A, &["10.244.1.7", "10.244.2.7"]);
}

#[test]
fn pods_of_a_headless_service_have_names() {
    check("db-0.db.default.svc.cluster.local.", RecordType::A, &["10.244.1.7"]);
    check("10-244-2-7.db.default.svc.cluster.local.", RecordType::A, &["10.244.2.7"]);
}

#[test]
fn pod_names_resolve_within_the_pod_ranges() {
    check("10-244-1-99.any.pod.cluster.local.", RecordType::A, &["10.244.1.99"]);
    check("192-168-1-1.kube.pod.cluster.local.", RecordType::A, &["192.168.1.1"]);
    let missing = "192-168-1-1.default.pod.cluster.local.";
    check_negative(missing, RecordType::A, ResponseCode::NXDomain);
}

#[test]
fn srv_records_include_target_addresses() {
    let name = "_http._tcp.web.default.svc.cluster.local.";
    check(name, RecordType::SRV, &["0 100 80 web.default.svc.cluster.local."]);
    let reply = reply("_http._tcp.db.default.", RecordType::SRV);
    assert_eq!(
        data(&reply.answers),
        [
            "0 50 8080 db-0.db.default.svc.cluster.local.",
            "0 50 8080 10-244-2-7.db.default.svc.cluster.local."
        ]
    );
    assert_eq!(data(&reply.additionals), ["10.244.1.7", "10.244.2.7"]);
}

#[test]
fn addresses_have_ptr_records() {
    check("10.0.96.10.in-addr.arpa.", RecordType::PTR, &["web.default.svc.cluster.local."]);
    check("7.1.244.10.in-addr.arpa.", RecordType::PTR, &["db-0.db.default.svc.cluster.local."]);
    check_negative("99.1.244.10.in-addr.arpa.", RecordType::PTR, ResponseCode::NXDomain);
}

#[test]
fn missing_names_are_nxdomain() {
    use ResponseCode::{NXDomain, NoError};
    check_negative("nothing.default.svc.cluster.local.", RecordType::A, NXDomain);
    check_negative("web.other.svc.cluster.local.", RecordType::A, NXDomain);
    check_negative("web.svc.", RecordType::A, NXDomain);
    check_negative("a\\.b.cluster.local.", RecordType::A, NXDomain);
    check_negative("web.default.svc.cluster.local.", RecordType::AAAA, NoError);
    check_negative("default.svc.cluster.local.", RecordType::A, NoError);
    check_negative("_tcp.web.default.svc.cluster.local.", RecordType::SRV, NoError);
    check_negative("cluster.local.", RecordType::A, NoError);
}

#[test]
fn names_outside_the_zone_are_forwarded() {
    for name in ["example.org.", "8.8.8.8.in-addr.arpa.", "nothing.default.", "nas."] {
        let outcome = answer(&zone(), &request(name, RecordType::A), &Rotation::default());
        assert!(matches!(outcome, DnsOutcome::Forward), "{name}: {outcome:?}");
    }
}

#[test]
fn cnames_are_followed_upstream_without_loops() {
    let out = answer(&zone(), &request("out.default.", RecordType::A), &Rotation::default());
    let DnsOutcome::FollowCname { reply, target } = out else { panic!("{out:?}") };
    assert_eq!(target.to_string(), "example.org.");
    assert_eq!(data(&reply.answers), ["example.org."]);
    check("loop.default.", RecordType::A, &["loop.default.svc.cluster.local."]);
}

#[test]
fn invalid_requests_have_an_error_code() {
    let code = |change: fn(&mut Message)| {
        let mut request = request("web.default.", RecordType::A);
        change(&mut request);
        match answer(&zone(), &request, &Rotation::default()) {
            DnsOutcome::Reply(reply) => reply.metadata.response_code,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(code(|r| r.metadata.op_code = OpCode::Update), ResponseCode::NotImp);
    assert_eq!(code(|r| r.queries.clear()), ResponseCode::FormErr);
    let chaos = |r: &mut Message| {
        r.queries[0].set_query_class(DNSClass::CH);
    };
    assert_eq!(code(chaos), ResponseCode::Refused);
    let newer = |r: &mut Message| {
        let mut edns = Edns::new();
        edns.set_version(1);
        r.set_edns(edns);
    };
    assert_eq!(code(newer), ResponseCode::BADVERS);
    let mut response = request("web.default.", RecordType::A);
    response.metadata.message_type = MessageType::Response;
    assert!(matches!(answer(&zone(), &response, &Rotation::default()), DnsOutcome::Ignore));
}

#[test]
fn oversized_responses_have_the_tc_bit() {
    let mut reply = reply("web.default.", RecordType::A);
    let record = reply.answers[0].clone();
    reply.answers = vec![record; 10_000];
    reply.set_edns(Edns::new());
    let bytes = encode(&mut reply, usize::from(DEFAULT_MAX_PAYLOAD_LEN)).unwrap();
    assert!(bytes.len() <= usize::from(DEFAULT_MAX_PAYLOAD_LEN));
    let decoded = Message::from_vec(&bytes).unwrap();
    assert!(decoded.metadata.truncation && decoded.answers.len() > 50 && decoded.edns.is_some());
}

proptest! {
    #[test]
    fn any_query_has_an_outcome(labels in proptest::collection::vec("[a-z_.*-]{1,12}", 0..8),
        suffix in 0_usize..4, kind in any::<u16>()) {
        let suffix = ["", "svc.cluster.local", "pod.cluster.local", "in-addr.arpa"][suffix];
        if let Ok(name) = Name::from_ascii(format!("{}.{suffix}", labels.join("."))) {
            let mut request = Message::query();
            request.add_query(Query::query(name, RecordType::from(kind)));
            let outcome = answer(&zone(), &request, &Rotation::default());
            if let DnsOutcome::Reply(mut reply) = outcome {
                assert!(encode(&mut reply, 512).is_some_and(|bytes| bytes.len() <= 512));
            }
        }
    }
}

#[test]
fn each_family_has_its_own_records() {
    let spec = json!({"clusterIP": "fd00::a60:a", "clusterIPs": ["fd00::a60:a", "10.96.0.10"],
        "ports": [{"name": "http", "port": 80}]});
    let zone = zone_of(&[service("web", spec)], &[]);
    let ask = |name: &str, kind| match answer(&zone, &request(name, kind), &Rotation::default()) {
        DnsOutcome::Reply(reply) => (data(&reply.answers), data(&reply.additionals)),
        other => panic!("{name}: {other:?}"),
    };

    let name = "web.default.svc.cluster.local.";
    assert_eq!(ask(name, RecordType::A).0, ["10.96.0.10"]);
    assert_eq!(ask(name, RecordType::AAAA).0, ["fd00::a60:a"]);
    let (ports, addresses) = ask(name, RecordType::SRV);
    assert_eq!((ports.len(), addresses.len()), (1, 2));
    let reverse = Name::from("fd00::a60:a".parse::<IpAddr>().unwrap());
    assert_eq!(ask(&reverse.to_ascii(), RecordType::PTR).0, [name]);
}
