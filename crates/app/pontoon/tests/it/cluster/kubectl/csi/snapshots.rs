//! A backup from the driver's snapshot. The test plays the snapshotter and the provisioner.

use std::fs;
use std::thread::scope;

use serde_json::{Value, json};

use super::super::Kubectl;
use super::super::backup_commands::save_and_read;
use super::{apply, attach, object, stored};
use crate::csi_driver::NAME;
use crate::world::{text, wait_until};

const GROUP: &str = "snapshot.storage.k8s.io";
const OF_BACKUPS: &str = "-l pontoon.io/backup-clone";

pub(super) fn a_volume_is_backed_up_from_a_snapshot(kubectl: &Kubectl) {
    let kinds = [
        definition("VolumeSnapshot", "volumesnapshots", "Namespaced"),
        definition("VolumeSnapshotClass", "volumesnapshotclasses", "Cluster"),
    ];
    apply(kubectl, &kinds);
    kubectl.run("wait --for=condition=Established crd --all");
    let class = json!({"driver": NAME, "deletionPolicy": "Delete"});
    apply(kubectl, &[object(&format!("{GROUP}/v1"), "VolumeSnapshotClass", "test", class)]);
    kubectl.run("annotate pvc shared pontoon.io/backup=pause=10m pontoon.io/backup-snapshots=true");

    let saved = scope(|threads| {
        threads.spawn(|| serve_snapshot(kubectl));
        save_and_read(kubectl, "shared", "file")
    });
    assert_eq!(saved, "only in the snapshot\n");

    wait_until("the backup's objects are gone", || {
        let left = kubectl.object(&format!("leases,volumesnapshots,pvc,pods {OF_BACKUPS}"));
        left["items"][0].is_null().then_some(())
    });
    kubectl.run("delete volumesnapshotclass test");
}

fn definition(kind: &str, plural: &str, scope: &str) -> Value {
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {
            "name": format!("{plural}.{GROUP}"),
            "annotations": {"api-approved.kubernetes.io": "unapproved, a test"},
        },
        "spec": {
            "group": GROUP, "scope": scope, "versions": [version],
            "names": {"kind": kind, "plural": plural},
        },
    })
}

fn wait_for_object(kubectl: &Kubectl, kind: &str) -> Value {
    wait_until(&format!("the backup has made a {kind}"), || {
        kubectl.object(&format!("{kind} {OF_BACKUPS}"))["items"].get(0).cloned()
    })
}

fn serve_snapshot(kubectl: &Kubectl) {
    let snapshot = wait_for_object(kubectl, "volumesnapshot");
    let name = text(&snapshot["metadata"]["name"]);
    assert_eq!(snapshot["spec"]["source"]["persistentVolumeClaimName"], "shared");
    let is_paused = || kubectl.run("exec writer -- cat /proc/1/status").contains("(stopped)");
    assert!(is_paused());

    fs::create_dir(stored(kubectl, "clone")).unwrap();
    fs::write(stored(kubectl, "clone/file"), "only in the snapshot\n").unwrap();
    let status = json!({"status": {"creationTime": "2026-01-01T00:00:00Z", "readyToUse": true}});
    kubectl.run(&format!("patch volumesnapshot {name} --type=merge -p '{status}'"));

    let claim = wait_for_object(kubectl, "pvc");
    assert_eq!(claim["spec"]["dataSource"]["name"], name);
    assert!(!is_paused());

    let spec = json!({
        "accessModes": ["ReadWriteOnce"], "storageClassName": "test",
        "capacity": claim["spec"]["resources"]["requests"],
        "csi": {"driver": NAME, "volumeHandle": "clone"},
        "claimRef": {"namespace": "default", "name": name, "uid": claim["metadata"]["uid"]},
    });
    apply(kubectl, &[object("v1", "PersistentVolume", "clone", json!({"spec": spec}))]);
    attach(kubectl, "clone", "b");
}
