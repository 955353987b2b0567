//! Backups in the rows, the problems and the sums.

use serde_json::{Value, json};

use super::objects::{ago, bound_claim, node, object};
use super::{Cluster, everything, tab};

fn settings(seconds_ago: i64) -> Value {
    let since = ago(seconds_ago);
    let settings = json!({
        "target": "/mnt/backups", "everySeconds": 3_600, "start": since, "since": since, "keep": {},
    });
    let data = json!({"settings.json": settings.to_string()});
    object("ConfigMap", "kube-system/pontoon-backup", json!({"data": data}))
}

fn status(job: &str, record: Value) -> Value {
    let data = json!({job: record.to_string()});
    object("ConfigMap", "kube-system/pontoon-backup-status", json!({"data": data}))
}

fn problems(cluster: &Cluster) -> Vec<String> {
    cluster.show(json!({"list": "problems"}), &["name", "cause"])
}

fn sums(cluster: &Cluster) -> Value {
    cluster.line(&mut tab(json!({})), &everything)["cluster"]["backups"].take()
}

#[test]
fn an_unprotected_volume_is_a_note_until_backups_are_set_up() {
    let mut cluster = Cluster::of(bound_claim("a").into_iter().chain([node("a")]));
    assert_eq!(problems(&cluster), [""; 0]);
    assert_eq!(
        sums(&cluster),
        json!({"note": "1 volume has no backups, and no snapshots on another node"})
    );

    cluster.put(settings(60));
    cluster.settle();
    assert_eq!(cluster.show(json!({"list": "volumes"}), &["backup/protection"]), ["backups"]);
    assert_eq!(sums(&cluster), json!({"schedule": {"target": "/mnt/backups", "isOff": false}}));
}

#[test]
fn a_user_of_the_namespace_sees_the_backups_but_not_their_target() {
    let cluster = Cluster::of(bound_claim("a").into_iter().chain([node("a"), settings(60)]));
    let in_shop = |action: &crate::endpoint::Action<'_>| action.namespace == "shop";

    let line = cluster.line(&mut tab(json!({"q": {"list": "volumes"}})), &in_shop);

    assert_eq!(line["results"]["q"]["rows"][0]["backup"]["protection"], "backups");
    assert!(!line.to_string().contains("/mnt/backups"), "{line}");
}

#[test]
fn backups_become_problems_by_their_records_and_by_time() {
    let objects = bound_claim("a").into_iter().chain([node("a"), settings(60)]);
    let mut cluster = Cluster::of(objects);
    assert_eq!(problems(&cluster), [""; 0]);

    let failure =
        json!({"since": ago(9), "at": ago(9), "attempts": 1, "kind": "target", "message": "full"});
    cluster.put(status("cluster", json!({"failure": failure})));
    cluster.settle();
    let failed = "pontoon-backup | The backup of the cluster's state has failed: full";
    assert_eq!(problems(&cluster), [failed]);

    cluster.now += 5_400;
    cluster.settle();
    assert_eq!(problems(&cluster), [failed, "data | The first backup of the volume is overdue"]);
}
