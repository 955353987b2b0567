//! Tests of the cache on disk.

use k8s_openapi::api::core::v1::Service;
use pontoon_discovery::dns::DnsRecords;
use pontoon_model::dns_service::is_built_in;
use pontoon_model::load_balancer;
use pontoon_model::names::ANNOTATION_NETWORKS;
use pontoon_model::tunnel::PublicKey;
use proptest::prelude::*;
use serde_json::value::to_raw_value;
use serde_json::{Value, json};

use super::snapshot::cached_service;
use super::*;
use crate::follow::AssignmentReceiver;

/// A node that receives events and caches the result.
struct CacheFixture {
    receiver: AssignmentReceiver,
    records: LatestDnsRecords,
    writer: CacheWriter,
    _dir: tempfile::TempDir,
}

impl CacheFixture {
    fn new() -> Self {
        let _dir = tempfile::tempdir().unwrap();
        let path = _dir.path().join("names.json");
        let writer = CacheWriter { path, domain_key: Some("other"), ..CacheWriter::default() };
        let mut receiver = AssignmentReceiver::new("n1", assignments());
        receiver.apply(AssignmentEvent::ServesIngress(true));
        let mut fixture = Self { receiver, records: None, writer, _dir };
        fixture.set("ingress", "n0", Some(0));
        fixture.write(false);
        fixture
    }

    fn receive(&mut self, event: &Value) {
        self.receiver.apply(serde_json::from_str(&event.to_string()).unwrap());
    }

    /// Receives a version of an object or a tunnel's peer, or its removal.
    fn set(&mut self, kind: &str, name: &str, version: Option<u8>) {
        let peer = |port| {
            json!({"address": "241.76.0.1", "isBehindNat": false, "isManager": false,
                "offer": {"publicKey": PublicKey([1; 32]), "port": port}})
        };
        self.receive(&match version {
            _ if kind == "peer" => json!({"nodeschanged": {"tunnel": {name: version.map(peer)}}}),
            None => json!({"gone": {"kind": kind, "namespace": "d", "name": name}}),
            Some(version) => {
                let metadata = json!({"namespace": "d", "name": name, "uid": version.to_string(),
                    "annotations": {ANNOTATION_NETWORKS: version.to_string()}});
                json!({"put": {"kind": kind, "object": {"metadata": metadata}}})
            }
        });
    }

    fn assignments(&self) -> Arc<Assignments> {
        self.receiver.assignments().borrow().clone()
    }

    fn write(&mut self, is_last: bool) -> usize {
        let (assignments, records) = (self.assignments(), self.records.clone());
        self.writer.write(CacheContent { assignments, records }, is_last)
    }

    fn text(&self) -> String {
        fs::read_to_string(&self.writer.path).unwrap()
    }
}

fn cached_part(all: &Assignments) -> String {
    String::from_utf8(snapshot::encode(all, &CachedDnsRecords::new())).unwrap()
}

fn recovered(file: &str) -> String {
    cached_part(&decode(file.as_bytes(), "n1").unwrap().0)
}

/// Assignments with an object of each kind. What must not be in the cache is `hidden`;
/// `aGlkZGVu` is that in base64.
fn assignments() -> Assignments {
    let mut all = Assignments { complete: true, ..Assignments::default() };
    let key = |name: &str| ("d".to_owned(), name.to_owned());
    let service = json!({"metadata": {"namespace": "d", "name": "web",
        "annotations": {"note": "hidden", ANNOTATION_NETWORKS: "shop"}}, "spec": {"clusterIP": "10.96.0.9"}});
    all.services.insert(key("web"), Arc::new(serde_json::from_value(service).unwrap()));
    let slice = json!({"metadata": {"namespace": "d", "name": "web-1",
        "labels": {"kubernetes.io/service-name": "web"}}, "addressType": "IPv4",
        "endpoints": [{"addresses": ["10.244.1.2"]}], "ports": [{"port": 80}]});
    all.slices.insert(key("web-1"), Arc::new(serde_json::from_value(slice).unwrap()));
    let node = json!({"metadata": {"name": "n1"}, "spec": {"podCIDR": "10.244.1.0/24"},
        "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}],
            "conditions": [{"type": "Ready", "status": "True"}]}});
    all.nodes.insert("n1".to_owned(), Arc::new(serde_json::from_value(node).unwrap()));
    let secret = json!({"metadata": {"name": "s"}, "data": {"k": "aGlkZGVu"}});
    all.secrets.insert(key("s"), Arc::new(serde_json::from_value(secret).unwrap()));
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [
        {"name": "m", "env": [{"name": "K", "value": "hidden"}]}]}});
    all.pods.insert(key("p"), Arc::new(serde_json::from_value(pod).unwrap()));
    all
}

#[test]
fn services_are_cached_without_secrets() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("names.json");
    assert!(load(&path, "n1").is_none(), "there is no file yet");
    let all = assignments();
    let other_domain = RawValue::from_string("[1]".to_owned()).unwrap();
    let records = CachedDnsRecords::from([("other".to_owned(), other_domain)]);
    fs::write(&path, snapshot::encode(&all, &records)).unwrap();
    let text = fs::read_to_string(&path).unwrap();
    assert!(!text.contains("hidden") && !text.contains("aGlkZGVu"), "{text}");
    let (loaded, loaded_records, _) = load(&path, "n1").unwrap();
    assert_eq!(loaded_records["other"].get(), "[1]");
    assert!(loaded.remembered && !loaded.complete && loaded.pods.is_empty());
    assert!(loaded.services.keys().eq(all.services.keys()));
    let web = &loaded.services[&("d".to_owned(), "web".to_owned())];
    assert_eq!(web.metadata.annotations.as_ref().unwrap()[ANNOTATION_NETWORKS], "shop");
    let key = ("d".to_owned(), "web-1".to_owned());
    assert_eq!(loaded.slices[&key], all.slices[&key]);
    assert_eq!(loaded.node.unwrap().spec, all.nodes["n1"].spec);
    fs::write(&path, &text[..text.len() - 2]).unwrap();
    assert!(load(&path, "n1").is_none(), "a truncated file is ignored");
}

#[test]
fn load_balancers_keep_their_status_and_source_ranges() {
    let annotations = json!({load_balancer::ANNOTATION_SOURCE_RANGES: "192.0.2.0/24"});
    let service = json!({"metadata": {"annotations": annotations},
        "spec": {"type": "LoadBalancer"},
        "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.9"}]}}});
    let service: Service = serde_json::from_value(service).unwrap();
    assert_eq!(cached_service(&service), service);
}

#[test]
fn kube_dns_stays_the_built_in_service() {
    let service = serde_json::from_value(pontoon_model::dns_service::new(None)).unwrap();
    assert!(is_built_in(&cached_service(&service)));
}

#[test]
fn changes_of_what_is_not_cached_cause_no_write() {
    let mut fixture = CacheFixture::new();
    let mut node = json!(fixture.assignments().nodes["n1"]);
    // Heartbeats change the conditions of a node.
    node["status"]["conditions"] = json!([]);
    fixture.receive(&json!({"put": {"kind": "node", "object": node}}));
    fixture.set("secret", "new", Some(1));
    assert_eq!(fixture.write(false), 0);
}

#[test]
fn a_change_is_appended_until_the_journal_outgrows_the_snapshot() {
    let mut fixture = CacheFixture::new();
    fixture.set("service", "first", Some(1));
    let among_few = fixture.write(false);
    assert_eq!(fixture.text().lines().count(), 2);

    (0..1000).for_each(|number| fixture.set("service", &number.to_string(), Some(1)));
    fixture.write(false);
    assert_eq!(fixture.text().lines().count(), 1);

    fixture.set("service", "later", Some(1));
    assert_eq!(fixture.write(false), among_few);
}

#[test]
fn a_replaced_or_removed_secret_leaves_the_disk() {
    let mut fixture = CacheFixture::new();
    for key in ["firstKey", "laterKey"] {
        let secret = json!({"metadata": {"namespace": "d", "name": "tls"}, "data": {"k": key}});
        fixture.receive(&json!({"put": {"kind": "ingresssecret", "object": secret}}));
        fixture.write(false);
        assert!(fixture.text().contains(key));
    }
    assert!(!fixture.text().contains("firstKey"));

    fixture.set("ingresssecret", "tls", None);
    fixture.write(false);
    assert!(!fixture.text().contains("laterKey"));
}

#[test]
fn a_failed_write_is_followed_by_a_snapshot() {
    let mut fixture = CacheFixture::new();
    fs::remove_file(&fixture.writer.path).unwrap();
    fixture.set("service", "new", Some(1));
    fixture.write(false);
    fixture.write(false);
    assert_eq!(fixture.text(), cached_part(&fixture.assignments()));
}

#[test]
fn earlier_versions_and_this_one_read_each_others_files() {
    let earlier = r#"{"nodes":[{"metadata":{"name":"n1"}}],"services":[],"slices":[],"consul":[]}"#;
    let (loaded, records, _) = decode(earlier.as_bytes(), "n1").unwrap();
    assert!(loaded.node.is_some() && records.contains_key("consul"));

    let mut fixture = CacheFixture::new();
    fixture.set("service", "new", Some(1));
    fixture.write(false);
    fixture.write(true);
    let whole_file: Value = serde_json::from_str(&fixture.text()).unwrap();
    assert_eq!(whole_file["services"][0]["metadata"]["name"], "new");
}

#[test]
fn changes_of_dns_records_are_appended() {
    struct FixedRecords;
    impl DnsRecords for FixedRecords {
        fn since(&self, earlier: Option<&dyn DnsRecords>) -> Vec<Arc<RawValue>> {
            vec![to_raw_value(earlier.map_or("all", |_| "change")).unwrap().into()]
        }

        fn digest(&self) -> u64 {
            0
        }

        fn to_json(&self) -> Box<RawValue> {
            to_raw_value("snapshot").unwrap()
        }
    }

    let mut fixture = CacheFixture::new();
    fixture.records = Some(Arc::new(FixedRecords));
    fixture.write(true);
    fixture.write(false);
    let (_, records, changes) = load(&fixture.writer.path, "n1").unwrap();
    assert_eq!(json!([records, changes]), json!([{"other": "snapshot"}, ["change"]]));
}

/// Batches of arguments for [`CacheFixture::set`].
fn batches() -> impl Strategy<Value = Vec<Vec<(&'static str, &'static str, Option<u8>)>>> {
    let kinds = vec!["node", "service", "slice", "namespace", "ingress", "ingresssecret", "peer"];
    let names = prop::sample::select(vec!["n0", "n1"]);
    let change = (prop::sample::select(kinds), names, prop::option::of(0..3_u8));
    prop::collection::vec(prop::collection::vec(change, 1..4), 1..8)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn a_crash_at_any_byte_loses_only_the_batch_that_is_written(batches in batches()) {
        let mut fixture = CacheFixture::new();
        for batch in batches {
            let (old_file, old_state) = (fixture.text(), cached_part(&fixture.assignments()));
            for (kind, name, version) in batch {
                fixture.set(kind, name, version);
            }
            fixture.write(false);
            let file = fixture.text();
            prop_assert_eq!(recovered(&file), cached_part(&fixture.assignments()));

            // A snapshot replaces the file by a rename.
            if !file.starts_with(&old_file) {
                continue;
            }
            for length in old_file.len()..file.len() - 1 {
                // The file may also have grown, with zeros where data has not reached the disk.
                let with_hole = format!("{}\0{}", &file[..length], &file[length + 1..]);
                prop_assert_eq!(&recovered(&file[..length]), &old_state);
                prop_assert_eq!(&recovered(&with_hole), &old_state);
            }
        }
    }
}

#[tokio::test]
async fn the_last_change_is_written_before_the_end() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("names.json");
    let (sender, receiver) = watch::channel(Arc::new(Assignments::default()));
    let stop = CancellationToken::new();
    let writer = tokio::spawn(write_changes(path.clone(), receiver, None, stop.clone()));
    sender.send_replace(Arc::new(assignments()));
    stop.cancel();
    writer.await.unwrap();
    assert_eq!(load(&path, "n1").unwrap().0.services.len(), 1);
}
