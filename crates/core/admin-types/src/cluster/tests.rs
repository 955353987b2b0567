//! Pins the released field names.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::status::Status;
use super::{certificates, membership, nodes, store};

#[track_caller]
fn round_trip<T: Serialize + DeserializeOwned>(released: &str) -> T {
    let parsed: T = serde_json::from_str(released).unwrap();
    assert_eq!(json!(parsed), serde_json::from_str::<Value>(released).unwrap());
    parsed
}

#[test]
fn the_status_keeps_null_and_absent_fields_apart() {
    round_trip::<Status>(
        r#"{"node": "a", "version": "0.5.0", "protocol": 3, "cluster": null, "auditLog": null,
            "diagnosed": true, "clock": null, "problem": null, "warning": null}"#,
    );
    let manager: Status = round_trip(
        r#"{"node": "a", "version": "0.5.0", "protocol": 3, "cluster": "c", "auditLog": "/a",
            "shutdownGracePeriodSeconds": 30, "role": "manager", "address": "192.0.2.1",
            "clusterCidr": "10.244.0.0/16", "serviceCidr": "10.96.0.0/16", "ingressLogs": "/i",
            "managers": [{"name": "a", "address": "192.0.2.1", "reachable": true}],
            "ports": {"manager": 1, "gossip": 2, "nodeApi": 3, "kube": 4, "vxlan": 5},
            "ready": true, "waitsFor": [], "tunnel": null, "paths": {}, "networkProblems": [],
            "leader": "a", "revision": 9, "lastSnapshot": null, "clusterProtocol": 3,
            "secretsEncrypted": false, "rehearsal": null, "user": "ann", "namespaces": [],
            "page": null, "etcd": "https://a", "etcdEndpoints": [], "consul": null,
            "diagnosed": true, "clock": null, "problem": null, "warning": null}"#,
    );
    // A renamed field would end up here.
    assert_eq!(Vec::from_iter(manager.dialects.other.keys()), ["consul"]);
}

#[test]
fn the_status_of_another_version_is_readable() {
    let status = json!({"version": "9", "managers": "a b", "tunnel": [], "paths": {"b": 1}});
    assert_eq!(serde_json::from_value::<Status>(status).unwrap().version, "9");
}

#[test]
fn requests_omit_fields_that_older_daemons_reject() {
    round_trip::<membership::JoinParameters>(
        r#"{"token": "t", "manager": "a", "advertiseAddr": null}"#,
    );
    round_trip::<membership::JoinTokenParameters>(r#"{"role": "worker", "rotate": false}"#);
    round_trip::<certificates::RotateOptions>(r#"{"finish": false, "force": false}"#);
}

#[test]
fn responses_keep_their_released_field_names() {
    round_trip::<membership::NewCluster>(
        r#"{"node": "a", "cluster": "c", "address": "a:1", "workerToken": "w", "managerToken": "m"}"#,
    );
    round_trip::<membership::Joined>(
        r#"{"node": "a", "role": "worker", "cluster": "c", "already": false, "unreached": null,
            "formerState": null, "problem": null, "warning": null}"#,
    );
    round_trip::<nodes::NodeSummary>(
        r#"{"name": "a", "status": "Ready", "pressure": [], "keepsPods": true, "role": "worker",
            "availability": "Active", "managerStatus": null, "version": null, "program": "0.5.0",
            "architecture": "amd64", "protocol": 3, "address": "192.0.2.1", "behindNat": false,
            "podCidr": null, "pods": 0, "tunnel": null}"#,
    );
    round_trip::<nodes::UpgradeProgress>(r#"{"running": false, "said": ""}"#);
    round_trip::<certificates::AuthorityStatus>(
        r#"{"authority": {"sha256": "0a", "expires": "2036-01-01T00:00:00Z"}, "former": null,
            "replaced": null, "nodes": [{"name": "a", "role": "worker", "state": "ready"}],
            "ready": true, "tokenKeys": [{"id": "k", "created": null, "replaced": null}]}"#,
    );
    round_trip::<store::StoreReport>(
        r#"{"good": true, "copiesAgree": true, "managers": [{"name": "a", "address": "a:1",
            "hash": "0a", "revision": 9, "compactRevision": 1, "logBytes": 5, "snapshots": 1,
            "snapshotBytes": 7, "problems": []}]}"#,
    );
    round_trip::<store::EncryptionStatus>(
        r#"{"current": "k", "plainSecrets": 0, "file": "/k", "warning": null,
            "keys": [{"id": "k", "state": "current", "created": null, "secrets": 2}]}"#,
    );
}
