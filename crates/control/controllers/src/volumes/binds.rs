//! Relates the [binds that are saved](pontoon_model::binds) to their pods, which name no claim.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use pontoon_cache::Cache;
use pontoon_model::binds::SavedBind;
use pontoon_model::mounted_paths::{MountedPath, Wish};
use pontoon_model::names::{ANNOTATION_AWAITS_RESTORE, NAMESPACE_SYSTEM};
use pontoon_model::pod_state::PodExt;
use pontoon_model::volumes::{hold, only_node};
use pontoon_scheduler::requirement::{Requirement, RequirementOperator};
use pontoon_scheduler::{NodeTerm, VolumeNeeds};

use super::{annotation, pins};

/// A saved bind with its objects.
#[derive(Clone, Debug)]
pub struct BindRecord {
    /// The name of the claim and of the volume.
    pub name: String,
    pub node: String,
    pub bind: SavedBind,
    pub volume: Arc<PersistentVolume>,
}

impl BindRecord {
    #[must_use]
    pub fn of(volume: &Arc<PersistentVolume>) -> Option<Self> {
        let (bind, node) = (SavedBind::of(volume)?, only_node(volume)?.to_owned());
        Some(Self { name: volume.metadata.name.clone()?, node, bind, volume: Arc::clone(volume) })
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

    fn is_saved_by(&self, mount: &MountedPath) -> bool {
        mount.wish == Wish::Save
            && self.bind.is_source_of(mount)
            && self.bind.users.contains(&mount.user)
    }
}

/// The pods whose label saves this volume. There are none unless it is the record of a bind.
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
        let mounted = records.iter().filter(|record| record.bind.is_source_of(mount));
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

        let own: Vec<_> = records.iter().filter(|record| record.is_saved_by(mount)).collect();
        if let Some(BindRecord { bind, node, .. }) = own.first().filter(|_| is_single(cache, pod)) {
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
