//! Which claims the placed pods use, and how much storage the volumes take on each node.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_model::volumes::{self, Sharing};

use crate::driver_use::DriverUse;
use crate::fnv::FnvMap;
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;
use crate::snapshot::{CountChange, PodCounts, adjust};

/// Why a node that has no room for the pod's new volumes is rejected.
pub(crate) const NO_STORAGE: &str = "node(s) did not have enough free storage";

/// The use of claims and storage.
#[derive(Clone, Debug, Default)]
pub(crate) struct VolumeUse {
    /// The numbers of placed pods by namespace and claim, or [group](group_key).
    pods_by_claim: FnvMap<(String, String), PodCounts>,
    /// The nodes and the size of each volume that nodes have created.
    created: FnvMap<String, (BTreeSet<String>, i64)>,
    /// The sum of these sizes on each node, and of what the volumes of assumed pods will take.
    bytes: FnvMap<String, i128>,
    pub(crate) drivers: DriverUse,
}

impl VolumeUse {
    pub(crate) fn upsert(&mut self, volume: &PersistentVolume) {
        let name = volume.metadata.name.as_deref().unwrap_or_default();
        self.remove(name);
        if volumes::is_provisioned_here(volume) {
            let (nodes, size) = (volumes::nodes_with_data(volume), volumes::capacity(volume));
            nodes.iter().for_each(|node| self.add_bytes(node, i128::from(size)));
            self.created.insert(name.to_owned(), (nodes, size));
        }
    }

    pub(crate) fn remove(&mut self, volume: &str) {
        if let Some((nodes, size)) = self.created.remove(volume) {
            nodes.iter().for_each(|node| self.add_bytes(node, -i128::from(size)));
        }
    }

    fn add_bytes(&mut self, node: &str, bytes: i128) {
        let sum = self.bytes.entry(node.to_owned()).or_default();
        *sum += bytes;
        if *sum == 0 {
            self.bytes.remove(node);
        }
    }

    /// Adds a placed pod, or removes it. `index` is that of its node in the snapshot.
    pub(crate) fn count(
        &mut self,
        pod: &PodInfo,
        node: &NodeInfo,
        index: usize,
        change: CountChange,
    ) {
        let claims = pod.claims.iter().map(|claim| (pod.namespace.clone(), claim.clone()));
        for claim in claims.chain(group_key(pod)) {
            let counts = self.pods_by_claim.entry(claim.clone()).or_default();
            adjust(counts, index, change);
            if counts.is_empty() {
                self.pods_by_claim.remove(&claim);
            }
        }
        if let Some(needs) = &pod.volumes {
            self.drivers.count(needs, &node.name, change);
        }
        let bytes = pod.volumes.as_ref().map_or(0, |needs| i128::from(needs.bytes));
        if bytes > 0 {
            self.add_bytes(&node.name, if change == CountChange::Add { bytes } else { -bytes });
        }
    }

    /// Why a node cannot provide the pod's volumes now: it lacks storage or a driver, or other pods
    /// use a claim that may not be shared.
    pub(crate) fn conflict(
        &self,
        pod: &PodInfo,
        node: &NodeInfo,
        index: usize,
    ) -> Option<&'static str> {
        let needs = pod.volumes.as_ref()?;
        let used = self.bytes.get(&node.name).copied().unwrap_or(0);
        if needs.bytes > 0 && used + i128::from(needs.bytes) > i128::from(node.volume_bytes()) {
            return Some(NO_STORAGE);
        }
        if let Some(conflict) = self.drivers.conflict(needs, &node.name) {
            return Some(conflict);
        }
        let group = group_key(pod).and_then(|group| self.pods_by_claim.get(&group));
        if group.is_some_and(|pods| !pods.contains_key(&index)) {
            return Some("node(s) didn't have the pods that share its volumes");
        }
        needs.exclusive.iter().find_map(|(claim, sharing)| {
            let users = self.pods_by_claim.get(&(pod.namespace.clone(), claim.clone()))?;
            let is_used_elsewhere = users.keys().any(|user| *user != index);
            match sharing {
                Sharing::Pod => Some("node(s) had a ReadWriteOncePod volume that another pod uses"),
                Sharing::Node if is_used_elsewhere => {
                    Some("node(s) had a ReadWriteOnce volume that another node uses")
                }
                Sharing::Node | Sharing::Cluster => None,
            }
        })
    }
}

/// A pod's group counts like a claim. No claim has a slash in its name.
fn group_key(pod: &PodInfo) -> Option<(String, String)> {
    let group = pod.volumes.as_ref()?.group.as_ref()?;
    Some((pod.namespace.clone(), format!("/{group}")))
}
