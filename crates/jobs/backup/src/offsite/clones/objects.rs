//! Which sets are saved from their drivers' snapshots, and the objects that this takes.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_backup_types::FailureKind;
use pontoon_cache::{Cache, Key};
use pontoon_model::names::{
    ANNOTATION_BACKUP, ANNOTATION_BACKUP_SNAPSHOTS, ANNOTATION_DEFAULT_SNAPSHOT_CLASS,
    ANNOTATION_SELECTED_NODE, ANNOTATION_SNAPSHOT_FAILED, LABEL_BACKUP_CLONE,
};
use pontoon_model::object::Object;
use pontoon_model::quantity;
use pontoon_model::resource::{LEASES, Resource};
use pontoon_volumes::backup_sets::{BackupSet, BackupVolume};
use serde_json::{Value, json};

/// What the names of all these objects begin with.
pub(super) const PREFIX: &str = "pontoon-backup-clone-";
const GROUP: &str = "snapshot.storage.k8s.io";
/// How long a volume goes without snapshots after one has failed, unless its pauses fail, too. An
/// attempt can cost the application its whole pause.
const RETRY_AFTER: SignedDuration = SignedDuration::from_hours(7 * 24);

pub(super) struct ClonePlan {
    pub namespace: String,
    node: String,
    /// The kind VolumeSnapshot.
    pub snapshots: &'static Resource,
    /// In the order of the set's volumes.
    pub sources: Vec<Source>,
}

pub(super) struct Source {
    claim: String,
    storage_class: String,
    snapshot_class: String,
    access_modes: Vec<String>,
    bytes: i64,
    is_wanted: bool,
}

impl ClonePlan {
    /// `None` if the set needs no pause, or one of its volumes can have no snapshot.
    pub(super) fn of(cache: &Cache, set: &BackupSet, now: Timestamp) -> Option<Self> {
        if set.pause_seconds == 0 {
            return None;
        }

        let sources = set.volumes.iter().map(|(volume, _)| Source::of(cache, volume, now));
        Some(Self {
            snapshots: cache.registry.of_kind(&format!("{GROUP}/v1"), "VolumeSnapshot")?,
            sources: sources.collect::<Option<_>>()?,
            namespace: set.volumes.first()?.0.saved.claim.namespace.clone(),
            node: set.node.clone(),
        })
    }

    /// Whether a claim asks for snapshots, or a volume has been marked after a long pause.
    pub(super) fn is_wanted(&self) -> bool {
        self.sources.iter().any(|source| source.is_wanted)
    }

    pub(super) fn snapshot(&self, lease: &Object, index: usize) -> Value {
        let Source { claim, snapshot_class, .. } = &self.sources[index];
        json!({
            "apiVersion": self.snapshots.api_version(),
            "kind": self.snapshots.kind,
            "metadata": metadata(lease, &name(lease, index)),
            "spec": {
                "volumeSnapshotClassName": snapshot_class,
                "source": {"persistentVolumeClaimName": claim},
            },
        })
    }

    /// The status of each snapshot; null if it has none yet.
    pub(super) fn statuses(&self, cache: &Cache, lease: &Object) -> Vec<Value> {
        let status = |index| {
            let resource = cache.registry.custom(GROUP, self.snapshots.plural)?;
            let key = Key::new(resource, Some(&self.namespace), &name(lease, index));
            Some(cache.entry(&key)?.object.value().ok()?["status"].take())
        };
        (0..self.sources.len()).map(|index| status(index).unwrap_or_default()).collect()
    }

    /// The clone of a snapshot, which may need more room than its volume has.
    pub(super) fn claim(&self, lease: &Object, index: usize, restore_size: Option<&str>) -> Value {
        let (source, name) = (&self.sources[index], name(lease, index));
        let needed = restore_size.and_then(|size| quantity::bytes(size).ok()).unwrap_or(0);
        let mut metadata = metadata(lease, &name);
        metadata["annotations"] =
            json!({ANNOTATION_BACKUP: "false", ANNOTATION_SELECTED_NODE: self.node});

        let spec = json!({
            "storageClassName": source.storage_class,
            "accessModes": source.access_modes,
            "resources": {"requests": {"storage": source.bytes.max(needed).to_string()}},
            "dataSource": {"apiGroup": GROUP, "kind": self.snapshots.kind, "name": name},
        });
        json!({"metadata": metadata, "spec": spec})
    }

    /// The pod that mounts the clones, for writing: a file system replays its journal. Its
    /// container never starts, but has to pass quotas and Pod Security.
    pub(super) fn pod(&self, lease: &Object) -> Value {
        let names = Vec::from_iter((0..self.sources.len()).map(|index| name(lease, index)));
        let volume = |name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
        let mount = |name| json!({"name": name, "mountPath": format!("/{name}")});

        let container = json!({
            "name": "unused",
            "image": "pontoon.invalid/unused",
            "imagePullPolicy": "Never",
            "volumeMounts": Vec::from_iter(names.iter().map(mount)),
            "resources": {"limits": {"cpu": "10m", "memory": "16Mi"}},
            "securityContext": {
                "runAsNonRoot": true,
                "allowPrivilegeEscalation": false,
                "capabilities": {"drop": ["ALL"]},
                "seccompProfile": {"type": "RuntimeDefault"},
            },
        });
        let spec = json!({
            "nodeName": self.node,
            "tolerations": [{"operator": "Exists"}],
            "automountServiceAccountToken": false,
            "containers": [container],
            "volumes": Vec::from_iter(names.iter().map(volume)),
        });
        json!({"metadata": metadata(lease, &lease.meta.name), "spec": spec})
    }
}

impl Source {
    fn of(cache: &Cache, volume: &BackupVolume, now: Timestamp) -> Option<Self> {
        let name = &volume.saved.claim;
        let claim = cache.get::<PersistentVolumeClaim>(Some(&name.namespace), &name.name)?;
        let persistent = cache.get::<PersistentVolume>(None, &volume.volume)?;
        let spec = persistent.spec.as_ref()?;
        let (driver, class) = (&spec.csi.as_ref()?.driver, spec.storage_class_name.as_ref()?);

        let failure = volume.record.failure.as_ref().map(|failure| failure.kind);
        let choice = choice(&claim.metadata).or_else(|| choice(&persistent.metadata));
        if choice == Some(false)
            || cache.get::<StorageClass>(None, class)?.provisioner != *driver
            || (has_failed_lately(persistent, now) && failure != Some(FailureKind::Pause))
        {
            return None;
        }

        let classes = cache.entries(cache.registry.custom(GROUP, "volumesnapshotclasses")?, None);
        let classes = classes.filter_map(|(_, entry)| entry.object.value().ok());
        Some(Self {
            claim: name.name.clone(),
            is_wanted: choice == Some(true),
            storage_class: class.clone(),
            snapshot_class: choose_class(classes, driver)?,
            access_modes: claim.spec.as_ref()?.access_modes.clone()?,
            bytes: quantity::bytes(&spec.capacity.as_ref()?.get("storage")?.0).ok()?,
        })
    }
}

fn choice(metadata: &ObjectMeta) -> Option<bool> {
    metadata.annotations.as_ref()?.get(ANNOTATION_BACKUP_SNAPSHOTS)?.parse().ok()
}

fn has_failed_lately(volume: &PersistentVolume, now: Timestamp) -> bool {
    let annotations = volume.metadata.annotations.as_ref();
    let failed = annotations.and_then(|all| all.get(ANNOTATION_SNAPSHOT_FAILED)?.parse().ok());
    failed.is_some_and(|failed| now.duration_since(failed) < RETRY_AFTER)
}

/// The driver's default, or its first. A class that retains its snapshots would pile them up.
fn choose_class(classes: impl Iterator<Item = Value>, driver: &str) -> Option<String> {
    let usable = classes.filter(|class| {
        class["driver"] == driver
            && class["deletionPolicy"] == "Delete"
            && class["metadata"]["annotations"][ANNOTATION_BACKUP_SNAPSHOTS] != "false"
    });
    let chosen = usable.min_by_key(|class| {
        class["metadata"]["annotations"][ANNOTATION_DEFAULT_SNAPSHOT_CLASS] != "true"
    })?;
    chosen["metadata"]["name"].as_str().map(str::to_owned)
}

/// The owner of a backup's objects.
pub(super) fn lease() -> Value {
    json!({"metadata": {"generateName": PREFIX, "labels": {LABEL_BACKUP_CLONE: "true"}}})
}

/// The name of a snapshot, and of its clone.
pub(super) fn name(lease: &Object, index: usize) -> String {
    format!("{}-{index}", lease.meta.name)
}

fn metadata(lease: &Object, name: &str) -> Value {
    let owner = json!({
        "apiVersion": LEASES.api_version(), "kind": LEASES.kind,
        "name": lease.meta.name, "uid": lease.meta.uid, "controller": true,
    });
    json!({"name": name, "labels": lease.meta.labels, "ownerReferences": [owner]})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_class_that_deletes_its_snapshots_is_chosen() {
        let class = |name: &str, driver: &str, policy: &str, annotations: Value| {
            let metadata = json!({"name": name, "annotations": annotations});
            json!({"metadata": metadata, "driver": driver, "deletionPolicy": policy})
        };
        let classes = [
            class("foreign", "nas", "Delete", json!({})),
            class("kept", "disks", "Retain", json!({})),
            class("closed", "disks", "Delete", json!({ANNOTATION_BACKUP_SNAPSHOTS: "false"})),
            class("plain", "disks", "Delete", json!({})),
            class("usual", "disks", "Delete", json!({ANNOTATION_DEFAULT_SNAPSHOT_CLASS: "true"})),
        ];

        for (count, expected) in [(3, None), (4, Some("plain")), (5, Some("usual"))] {
            let chosen = choose_class(classes[..count].iter().cloned(), "disks");
            assert_eq!(chosen.as_deref(), expected);
        }
    }
}
