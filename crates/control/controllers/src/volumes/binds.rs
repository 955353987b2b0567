//! Relates the [binds that are saved](pontoon_model::binds) to their pods, which name no claim.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use pontoon_cache::Cache;
use pontoon_model::binds::SavedBind;
use pontoon_model::docker;
use pontoon_model::mounted_paths::{MountedPath, PathKind, Wish};
use pontoon_model::names::{ANNOTATION_AWAITS_RESTORE, ANNOTATION_BIND, NAMESPACE_SYSTEM};
use pontoon_model::pod_state::PodExt;
use pontoon_model::volumes::{hold, only_node};
use pontoon_scheduler::requirement::{Requirement, RequirementOperator};
use pontoon_scheduler::{NodeTerm, VolumeNeeds};
use serde::{Deserialize, Serialize};

use super::{annotation, pins};

/// The whole value of [`ANNOTATION_BIND`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredBind {
    /// Its users are those with a label.
    #[serde(flatten)]
    pub bind: SavedBind,
    #[serde(default)]
    pub automatic: AutomaticBackup,
}

/// How stacks use a saved directory without a label.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AutomaticBackup {
    /// The services that write to the directory.
    pub users: BTreeSet<String>,
    /// The services that write to a path inside it. They don't keep the record alive.
    pub inner_users: BTreeSet<String>,
    /// The nodes that the directory has been on. A restore moves it.
    pub nodes: BTreeSet<String>,
    /// Whether its backups have stopped until it gets a label.
    pub is_suspended: bool,
}

impl AutomaticBackup {
    fn replaces_label(&self, bind: &SavedBind) -> bool {
        bind.users.is_empty() && !self.users.is_empty()
    }
}

impl StoredBind {
    /// `None` for other volumes.
    #[must_use]
    pub fn of(volume: &PersistentVolume) -> Option<Self> {
        docker::annotation(volume.metadata.annotations.as_ref(), ANNOTATION_BIND)
    }

    /// Whether it is saved although no label asks for that.
    #[must_use]
    pub fn is_automatic(&self) -> bool {
        self.automatic.replaces_label(&self.bind)
    }

    #[must_use]
    pub fn has_users(&self) -> bool {
        !self.bind.users.is_empty() || !self.automatic.users.is_empty()
    }
}

/// A saved bind with its objects.
#[derive(Clone, Debug)]
pub struct BindRecord {
    /// The name of the claim and of the volume.
    pub name: String,
    pub node: String,
    pub bind: SavedBind,
    pub automatic: AutomaticBackup,
    pub volume: Arc<PersistentVolume>,
}

impl BindRecord {
    #[must_use]
    pub fn of(volume: &Arc<PersistentVolume>) -> Option<Self> {
        let StoredBind { bind, automatic } = StoredBind::of(volume)?;
        let name = volume.metadata.name.clone()?;
        let node = only_node(volume)?.to_owned();
        Some(Self { name, node, bind, automatic, volume: Arc::clone(volume) })
    }

    #[must_use]
    pub fn named(cache: &Cache, name: &str) -> Option<Self> {
        Self::of(cache.get::<PersistentVolume>(None, name)?)
    }

    /// All records that have their claim.
    pub fn all(cache: &Cache) -> impl Iterator<Item = Self> {
        let claims = cache.list::<PersistentVolumeClaim>(Some(NAMESPACE_SYSTEM));
        claims.filter_map(|claim| Self::named(cache, claim.metadata.name.as_ref()?))
    }

    #[must_use]
    pub fn stored(&self) -> StoredBind {
        StoredBind { bind: self.bind.clone(), automatic: self.automatic.clone() }
    }

    /// See [`StoredBind::is_automatic`].
    #[must_use]
    pub fn is_automatic(&self) -> bool {
        self.automatic.replaces_label(&self.bind)
    }

    /// Whether a mount leads to the directory, or to a path inside it.
    #[must_use]
    pub fn contains(&self, mount: &MountedPath) -> bool {
        self.bind.is_source_of(mount)
            || (mount.kind == PathKind::Bind
                && Path::new(&mount.source).starts_with(&self.bind.path))
    }

    /// Whether a mount belongs to one of the users for which the directory is saved.
    #[must_use]
    pub fn is_used_by(&self, mount: &MountedPath) -> bool {
        let AutomaticBackup { users, inner_users, .. } = &self.automatic;
        if self.bind.is_source_of(mount) {
            self.bind.users.contains(&mount.user) || users.contains(&mount.user)
        } else {
            self.contains(mount) && inner_users.contains(&mount.user)
        }
    }

    fn is_saved_by(&self, mount: &MountedPath) -> bool {
        let is_wanted = match mount.wish {
            Wish::Save => self.bind.is_source_of(mount) && self.bind.users.contains(&mount.user),
            Wish::Unstated => !mount.is_read_only,
            Wish::Exclude => false,
        };
        is_wanted && self.is_used_by(mount)
    }

    /// Whether a restore has taken the directory away from the nodes that a service is pinned to.
    fn has_left(&self, pinned: &BTreeSet<String>) -> bool {
        !pinned.contains(&self.node) && !pinned.is_disjoint(&self.automatic.nodes)
    }
}

/// The pods for which this volume is saved. There are none unless it is the record of a bind.
#[must_use]
pub fn pods_saving(cache: &Cache, volume: &Arc<PersistentVolume>) -> Vec<Arc<Pod>> {
    let Some(record) = BindRecord::of(volume) else { return Vec::new() };
    let saves = |pod: &&Arc<Pod>| {
        !pod.is_finished() && MountedPath::of_pod(pod).iter().any(|mount| record.is_saved_by(mount))
    };
    cache.pods_on(&record.node).filter(saves).cloned().collect()
}

/// The nodes to which host paths and uploads limit a pod, each with the reason.
fn limits(cache: &Cache, pod: &Pod) -> Vec<(RequirementOperator, String)> {
    let mut limits = saved_limits(cache, pod);
    // A restore can bring a saved path to another node, which its pin doesn't know yet.
    if !limits.iter().any(|(nodes, _)| matches!(nodes, RequirementOperator::In(_))) {
        limits.extend(
            pins::limit(cache, pod).map(|(nodes, why)| (RequirementOperator::In(nodes), why)),
        );
    }
    limits
}

fn saved_limits(cache: &Cache, pod: &Pod) -> Vec<(RequirementOperator, String)> {
    let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    if !volumes.any(|volume| volume.host_path.is_some() || volume.empty_dir.is_some()) {
        return Vec::new();
    }
    let records: Vec<BindRecord> = BindRecord::all(cache).collect();
    let mounts = if records.is_empty() { Vec::new() } else { MountedPath::of_pod(pod) };

    let mut limits = Vec::new();
    for mount in &mounts {
        let mounted = records.iter().filter(|record| record.contains(mount));
        let (held, ready): (Vec<_>, Vec<_>) =
            mounted.partition(|record| hold(&record.volume).is_some());
        for record in held {
            // After the restore of a cluster, any node that lacks the directory may get it.
            let nodes = match annotation(&record.volume.metadata, ANNOTATION_AWAITS_RESTORE) {
                Some(_) => {
                    RequirementOperator::In(ready.iter().map(|other| other.node.clone()).collect())
                }
                None => RequirementOperator::NotIn(vec![record.node.clone()]),
            };
            limits.push((nodes, format!("waiting for the restore of {}", record.bind.path)));
        }

        // Only a label ties a service to a node. Without one, the stack's pin follows the directory.
        let ties = |record: &&BindRecord| match mount.wish {
            Wish::Save => is_single(cache, pod),
            _ => pins::pin_of(cache, pod).is_some_and(|pin| record.has_left(&pin.nodes)),
        };
        let own = Vec::from_iter(records.iter().filter(|it| it.is_saved_by(mount)).filter(ties));
        if let Some(BindRecord { bind, node, .. }) = own.first() {
            let (nodes, path) = (own.iter().map(|record| record.node.clone()), &bind.path);
            let why = format!(
                "its directory {path} is on node {node}; `pontoon volume restore {path} --node \
                 NODE` brings the last backup to another"
            );
            limits.push((RequirementOperator::In(nodes.collect()), why));
        }
    }
    limits
}

/// Whether the pod's workload has one replica. Otherwise each node has a directory of its own.
fn is_single(cache: &Cache, pod: &Pod) -> bool {
    let mut owners = pod.metadata.owner_references.iter().flatten();
    let Some(owner) = owners.find(|owner| owner.controller == Some(true)) else { return true };
    let read = |uid: &str| cache.by_uid(uid)?.1.object.value().ok();
    let Some(parent) = read(&owner.uid) else { return false };

    let above = &parent["metadata"]["ownerReferences"][0];
    match above["kind"].as_str() {
        Some("CronJob") => true,
        Some("Deployment") => {
            let deployment = above["uid"].as_str().and_then(read);
            deployment.is_some_and(|deployment| deployment["spec"]["replicas"] == 1)
        }
        _ => parent["spec"]["replicas"] == 1,
    }
}

pub(super) fn add_needs(cache: &Cache, pod: &Pod, needs: &mut VolumeNeeds) {
    for (operator, _) in limits(cache, pod) {
        let fields = vec![Requirement { key: "metadata.name".to_owned(), operator }];
        needs.affinity.push(vec![NodeTerm { labels: Vec::new(), fields }]);
    }
}

/// What the saved binds of a pod without a node have to do with that.
pub(super) fn why_pod_waits(cache: &Cache, pod: &Pod) -> Option<String> {
    limits(cache, pod).into_iter().next().map(|(_, why)| why)
}
