//! Automatic renewal of node certificates. A manager signs its own, a worker gets one from a
//! manager. The tests replace the certificates of stopped nodes by others.

use std::fs;
use std::io;
use std::pin::Pin;
use std::sync::Arc;

use pontoon_cluster::admins::AdminCertificates;
use pontoon_store::{BoxedStream, Range, Read, Store, StoreConfig, StoreMember, Transport};
use rcgen::{CertificateParams, DnType, Issuer, KeyPair, date_time_ymd};
use serde_json::{Value, json};
use x509_parser::extensions::GeneralName;
use x509_parser::pem::parse_x509_pem;

use crate::harness::scenario;
use crate::world::{World, machines, text, wait_until};

scenario!(two_nodes: set_up => [
    certificates_that_are_due_are_renewed,
    expired_certificates_are_renewed,
    certificates_from_a_clock_that_was_ahead_are_renewed,
    a_leap_of_the_clock_is_named_and_deletes_nothing,
    a_leap_of_the_clock_locks_no_worker_out,
    a_worker_joins_again_long_after_the_expiry,
    an_expiring_user_certificate_is_reported_until_it_is_replaced,
]);

/// The store's connections to other managers, when a test opens the store itself: there are none.
struct NoPeers;

impl Transport for NoPeers {
    fn connect<'a>(
        &'a self,
        _: &'a StoreMember,
    ) -> Pin<Box<dyn Future<Output = io::Result<BoxedStream>> + Send + 'a>> {
        Box::pin(async move { Err(io::ErrorKind::NotConnected.into()) })
    }
}

/// The manager a and the worker b, which are off before and after each check.
struct Cluster {
    world: World,
    /// The cluster's CA with its key.
    ca: Value,
}

fn set_up() -> Option<Cluster> {
    let world = machines(&["a", "b"])?;
    world.pontoon("a", &["init"]).expect_ok();
    world.join("b", "a", "worker").expect_ok();
    world.wait_for_nodes("a", 2);
    switch_off(&world);
    let ca = read_ca(&world, "a");
    Some(Cluster { world, ca })
}

fn certificates_that_are_due_are_renewed(Cluster { world, ca }: &Cluster) {
    for machine in ["a", "b"] {
        // A valid certificate is due for renewal after two thirds of its validity.
        let old_certificate = replace_certificate(world, machine, ca, |params| {
            params.not_before = date_time_ymd(1980, 1, 1);
            params.not_after = date_time_ymd(2046, 1, 1);
        });
        world.start(machine);
        wait_for_renewal(world, machine, &old_certificate);
    }
    world.wait_for_nodes("a", 2);
    // The manager and the worker accept each other's new certificates: a connects to b for `exec`.
    // The pod names its node: b may still be listed as ready from before its restart, and then as
    // not ready for a moment.
    let pod = json!({
        "metadata": { "name": "hello", "labels": { "app": "hello" } },
        "spec": {
            "nodeName": "b",
            "containers": [{ "name": "main", "image": "pontoon.local/hello" }],
        },
    });
    world.api_create("a", "/api/v1/namespaces/default/pods", &pod);
    world.wait_for_pods("a", "hello", 1);
    world.pontoon("a", &["exec", "hello", "--", "/pontoon", "--version"]).expect_ok();
    switch_off(world);
}

fn switch_off(world: &World) {
    for machine in ["b", "a"] {
        world.kill(machine);
    }
}

/// Gives a stopped node a certificate that expired this number of days ago, and returns it.
fn set_expired_certificate(world: &World, machine: &str, ca: &Value, days: i64) -> String {
    let days_ago = |days: i64| {
        let date = jiff::Zoned::now().date().saturating_sub(jiff::Span::new().days(days));
        let (month, day) = (u8::try_from(date.month()).unwrap(), u8::try_from(date.day()).unwrap());
        date_time_ymd(i32::from(date.year()), month, day)
    };
    replace_certificate(world, machine, ca, |params| {
        params.not_before = days_ago(days + 90);
        params.not_after = days_ago(days);
    })
}

fn expired_certificates_are_renewed(Cluster { world, ca }: &Cluster) {
    // A manager has the CA and can renew its certificate at any time. A worker needs a manager,
    // which accepts its certificate for 30 days after the expiry.
    for (machine, days_since_expiry) in [("a", 400), ("b", 20)] {
        let old_certificate = set_expired_certificate(world, machine, ca, days_since_expiry);
        world.start(machine);
        wait_for_renewal(world, machine, &old_certificate);
    }
    world.wait_for_nodes("a", 2);
    switch_off(world);
}

fn certificates_from_a_clock_that_was_ahead_are_renewed(Cluster { world, ca }: &Cluster) {
    for machine in ["a", "b"] {
        let misdated = set_expired_certificate(world, machine, ca, -455);
        world.start(machine);
        wait_for_renewal(world, machine, &misdated);
    }
    world.wait_for_nodes("a", 2);
    wait_until("b has no problem", || {
        let status = world.json_or_null("b", &["status"]);
        (status["ready"] == true && status["problem"].is_null()).then_some(())
    });
    switch_off(world);
}

/// For a node that last ran a year ago by its own record, the clock is a year ahead.
fn a_leap_of_the_clock_is_named_and_deletes_nothing(Cluster { world, .. }: &Cluster) {
    let year_ago = jiff::Timestamp::now() - jiff::SignedDuration::from_hours(365 * 24);
    let history = world.data_dir("a").join("clock.json");
    fs::write(&history, json!({"seen": year_ago}).to_string()).unwrap();
    world.start("a");
    wait_until("a responds", || world.config_map_names("a"));

    let warning = text(&world.json("a", &["status"])["warning"]);
    assert!(warning.contains("clock has jumped 365 days ahead"), "{warning}");
    let findings = world.pontoon("a", &["doctor"]).out;
    assert!(findings.contains("jumped"), "{findings}");

    // Both Jobs have finished just before the leap. The second is the control.
    let jobs = "/apis/batch/v1/namespaces/default/jobs";
    for (name, ttl) in [("kept", 3600), ("expired", 0)] {
        let pod = json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": "none"}]});
        let spec = json!({
            "managedBy": "example.com/queue", "ttlSecondsAfterFinished": ttl,
            "template": {"spec": pod},
        });
        let mut job =
            world.api_create("a", jobs, &json!({"metadata": {"name": name}, "spec": spec}));
        let time = format!("{year_ago:.0}");
        let condition = |kind| json!({"type": kind, "status": "True", "lastTransitionTime": time});
        let conditions = ["FailureTarget", "Failed"].map(condition);
        job["status"] = json!({"startTime": time, "conditions": conditions});
        let response = world.api_request("a", "PUT", &format!("{jobs}/{name}/status"), &job);
        let (code, body) = response.unwrap();
        assert_eq!(code, 200, "{body}");
    }
    let code =
        |name| Some(world.api_request("a", "GET", &format!("{jobs}/{name}"), &Value::Null).ok()?.0);
    wait_until("the control is deleted", || (code("expired")? == 404).then_some(()));
    assert_eq!(code("kept"), Some(200));

    world.kill("a");
    fs::remove_file(history).unwrap();
}

/// The worker got its certificate just before the clocks jumped a year ahead.
fn a_leap_of_the_clock_locks_no_worker_out(Cluster { world, ca }: &Cluster) {
    let year_ago = jiff::Timestamp::now() - jiff::SignedDuration::from_hours(365 * 24);
    let history = world.data_dir("a").join("clock.json");
    fs::write(&history, json!({"seen": year_ago}).to_string()).unwrap();
    world.start("a");
    wait_until("a responds", || world.config_map_names("a"));

    let expired = set_expired_certificate(world, "b", ca, 275);
    world.start("b");
    wait_for_renewal(world, "b", &expired);

    switch_off(world);
    fs::remove_file(history).unwrap();
}

/// After 40 days, b has to leave and join again, as its status recommends.
fn a_worker_joins_again_long_after_the_expiry(Cluster { world, ca }: &Cluster) {
    world.start("a");
    wait_until("a responds", || world.config_map_names("a"));
    set_expired_certificate(world, "b", ca, 40);
    world.start("b");
    let problem = wait_until("b reports the expired certificate", || {
        let status = world.json_or_null("b", &["status"]);
        let problem = status["problem"].as_str().map(str::to_owned);
        problem.filter(|problem| problem.contains("expired"))
    });
    assert!(problem.contains("pontoon leave --force"), "{problem}");
    wait_until("b is removed from the cluster", || {
        world.pontoon("a", &["node", "rm", "b", "--force", "--yes"]).ok.then_some(())
    });
    world.pontoon("b", &["leave", "--force"]).expect_ok();
    world.join("b", "a", "worker").expect_ok();
    world.wait_for_nodes("a", 2);
    switch_off(world);
}

fn an_expiring_user_certificate_is_reported_until_it_is_replaced(Cluster { world, .. }: &Cluster) {
    let old = world.machine_dir("a").join("ci.yaml").display().to_string();
    let add = ["user", "add", "ci", "--role", "view", "--file", old.as_str()];
    world.start("a");
    wait_until("ci is added", || world.pontoon("a", &add).ok.then_some(()));
    world.kill("a");
    with_store(world, "a", async |store| {
        let key = "/pontoon/admin-certificates";
        let found = store.range(Range::key(key), Read::Linearizable).await.unwrap();
        let mut all: AdminCertificates = serde_json::from_slice(&found.kvs[0].value).unwrap();
        for certificate in all.list.iter_mut().filter(|it| it.user.is_some()) {
            certificate.issued = Some(certificate.issued.unwrap() - 350 * 86_400);
            certificate.expires -= 350 * 86_400;
        }
        store.put(key, serde_json::to_vec(&all).unwrap()).await.unwrap();
    });

    world.start("a");
    let warns = |part: &str| world.json_or_null("a", &["status"]).to_string().contains(part);
    wait_until("the expiry is reported", || warns("pontoon user add ci").then_some(()));
    wait_until("ci is renewed", || world.pontoon("a", &add[..3]).ok.then_some(()));
    wait_until("the warning ends", || (!warns("user ci")).then_some(()));
    world.pontoon("a", &["ps", "--kubeconfig", &old]).expect_ok();
    wait_until("the old file is reported", || warns("old certificate of user ci").then_some(()));
    world.kill("a");
}

/// Waits until a node has another certificate than this.
fn wait_for_renewal(world: &World, machine: &str, old_certificate: &str) {
    wait_until(&format!("{machine}'s certificate is renewed"), || {
        let node = membership(world, machine);
        (text(&node["credentials"]["certificate_pem"]) != old_certificate).then_some(())
    });
}

/// The membership file of a node.
fn membership(world: &World, machine: &str) -> Value {
    let bytes = fs::read(world.data_dir(machine).join("node.json")).unwrap();
    serde_json::from_slice(&bytes).unwrap()
}

/// The cluster's CA with its key, read from the store of a stopped manager.
fn read_ca(world: &World, machine: &str) -> Value {
    with_store(world, machine, async |store| {
        let found = store.range(Range::key("/pontoon/cluster"), Read::Linearizable).await.unwrap();
        serde_json::from_slice::<Value>(&found.kvs[0].value).unwrap()["authority"].take()
    })
}

/// Opens the store of a stopped manager.
fn with_store<T>(world: &World, machine: &str, work: impl AsyncFnOnce(&Store) -> T) -> T {
    let raft_id = membership(world, machine)["store"].as_u64().unwrap();
    let config = StoreConfig::new(world.data_dir(machine).join("store"), raft_id);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let store = Store::open(config, Arc::new(NoPeers)).await.unwrap();
        let result = work(&store).await;
        store.shutdown().await;
        result
    })
}

/// Replaces the certificate in the membership file of a stopped node by one with the same subject.
/// `set_validity` sets from when to when it is valid. Returns the new certificate.
fn replace_certificate(
    world: &World,
    machine: &str,
    ca: &Value,
    set_validity: impl FnOnce(&mut CertificateParams),
) -> String {
    let ca_key = KeyPair::from_pem(&text(&ca["key_pem"])).unwrap();
    let ca_certificate = text(&ca["certificate_pem"]);
    let issuer = Issuer::from_ca_cert_pem(&ca_certificate, ca_key).unwrap();
    let mut node = membership(world, machine);
    let mut params = certificate_params(&text(&node["credentials"]["certificate_pem"]));
    set_validity(&mut params);
    let key = KeyPair::generate().unwrap();
    let certificate = params.signed_by(&key, &issuer).unwrap().pem();
    node["credentials"]["certificate_pem"] = certificate.clone().into();
    node["credentials"]["key_pem"] = key.serialize_pem().into();
    fs::write(world.data_dir(machine).join("node.json"), node.to_string()).unwrap();
    certificate
}

/// The DNS names and the subject of a certificate.
fn certificate_params(pem: &str) -> CertificateParams {
    let (_, pem) = parse_x509_pem(pem.as_bytes()).unwrap();
    let certificate = pem.parse_x509().unwrap();
    let names = &certificate.subject_alternative_name().unwrap().unwrap().value.general_names;
    let dns_names = names.iter().filter_map(|name| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        _ => None,
    });
    let mut params = CertificateParams::new(dns_names.collect::<Vec<_>>()).unwrap();
    for attribute in certificate.subject().iter_attributes() {
        let oid: Vec<u64> = attribute.attr_type().iter().unwrap().collect();
        params.distinguished_name.push(DnType::from_oid(&oid), attribute.as_str().unwrap());
    }
    params
}
