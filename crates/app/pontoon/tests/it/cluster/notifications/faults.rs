//! What breaks in the namespaces `shop` and `bank`, and how it is mended.

use base64::prelude::{BASE64_STANDARD, Engine};
use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use serde_json::{Value, json};

use super::Cluster;
use crate::cluster::old_logs::{IDLE, pod_spec, workload};
use crate::world::wait_until;

/// What the crashing apps log. In a chat it would call everybody, and be bold.
pub(super) const LOG_LINE: &str = "no stock <!channel> @everyone *at all*";
/// The node of all these apps. It does not lead, unless a leader is lost by accident.
const HOME: &str = "c";
const CRASHING: [(&str, &str); 2] = [("shop", "cart"), ("bank", "noisy")];

/// Starts what will break.
pub(super) fn prepare(cluster: &Cluster) {
    let create = |path: &str, object: Value| cluster.world.api_create("a", path, &object);
    for (namespace, name) in CRASHING {
        let mut app = workload(name, &pod_spec(Some(HOME), IDLE));
        app["spec"]["strategy"] = json!({"type": "Recreate"});
        create(&format!("/apis/apps/v1/namespaces/{namespace}/deployments"), app);
    }

    let mut front = pod_spec(Some(HOME), IDLE);
    let claim =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    create("/apis/apps/v1/namespaces/shop/deployments", workload("front", &front));
    let service = json!({"selector": {"app": "front"}, "ports": [{"port": 80}]});
    create(
        "/api/v1/namespaces/shop/services",
        json!({"metadata": {"name": "front"}, "spec": service}),
    );

    front["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "books"}}]);
    front["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    let mut ledger = workload("ledger", &front);
    ledger["spec"]["template"]["metadata"]["annotations"] =
        json!({"pontoon.io/backup-hook": "cat /data/dump"});
    let books = json!({"metadata": {"name": "books"}, "spec": claim});
    create("/api/v1/namespaces/bank/persistentvolumeclaims", books);
    create("/apis/apps/v1/namespaces/bank/statefulsets", ledger);
}

/// Two apps crash, the certificate of a site is about to expire, and the hook of a backup fails.
pub(super) fn provoke(cluster: &Cluster) {
    for app in ["cart", "noisy", "front", "ledger"] {
        cluster.world.wait_for_pods("a", app, 1);
    }

    // Ten such lines are more than a message of Slack or Discord may have.
    let line = format!("{LOG_LINE} {}", "&.".repeat(150));
    for (namespace, name) in CRASHING {
        let script = format!("for _ in $(seq 10); do echo '{line}'; done; exit 3");
        roll_out(cluster, (namespace, name), "box:2", &script);
    }

    cluster.world.api_create("a", "/api/v1/namespaces/shop/secrets", &certificate(3));
    cluster.kubectl("-n shop create ingress front --rule shop.test/*=front:80,tls=site");

    let target = cluster.world.machine_dir("a").join("backups");
    std::fs::create_dir(&target).unwrap();
    cluster.pontoon(&format!("backup setup {}", target.display())).expect_ok();
}

/// Mends them all, but deletes the app `noisy`.
pub(super) fn mend(cluster: &Cluster) {
    roll_out(cluster, CRASHING[0], "box:3", IDLE);
    cluster.kubectl("-n bank delete deployment noisy");

    let (path, secret) = ("/api/v1/namespaces/shop/secrets/site", certificate(90));
    let (code, answer) =
        cluster.world.api_request(cluster.manager(), "PUT", path, &secret).unwrap();
    assert_eq!(code, 200, "{answer}");

    wait_until("a backup succeeds", || {
        let is_dumped = cluster.pontoon("exec -n bank ledger-0 -- touch /data/dump").ok;
        (is_dumped && cluster.pontoon("backup now -n bank books").ok).then_some(())
    });
}

fn roll_out(cluster: &Cluster, (namespace, name): (&str, &str), image: &str, script: &str) {
    let container = json!({"name": "main", "image": image, "command": ["sh", "-c", script]});
    let patch = json!({"spec": {"template": {"spec": {"containers": [container]}}}}).to_string();
    let line = ["-n", namespace, "patch", "deployment", name, "--patch", &patch];
    cluster.world.kubectl(cluster.manager(), &line).expect_ok();
}

/// The Secret of a certificate that is valid for 93 days, of which so many are left.
fn certificate(days_left: i64) -> Value {
    let in_days = |days: i64| {
        let date = jiff::Zoned::now().date().saturating_add(jiff::Span::new().days(days));
        date_time_ymd(date.year().into(), date.month().unsigned_abs(), date.day().unsigned_abs())
    };
    let mut params = CertificateParams::new(["shop.test".to_owned()]).unwrap();
    (params.not_before, params.not_after) = (in_days(days_left - 93), in_days(days_left));

    let key = KeyPair::generate().unwrap();
    let pems = [params.self_signed(&key).unwrap().pem(), key.serialize_pem()];
    let [certificate, key] = pems.map(|pem| BASE64_STANDARD.encode(pem));
    let data = json!({"tls.crt": certificate, "tls.key": key});
    json!({"metadata": {"name": "site"}, "type": "kubernetes.io/tls", "data": data})
}
