//! What the volumes of a pod require of its node. The caller knows the claims and volumes, and
//! gives the scheduler only this.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::volumes::Sharing;

use crate::pod_info::NodeTerm;
use crate::requirement::{LabelMatcher, Labels};

/// The requirements of a pod's volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct VolumeNeeds {
    /// Why the pod can run on no node yet, such as a missing claim.
    pub problem: Option<String>,
    /// The node affinity of each volume: one of the terms of each must match.
    pub affinity: Vec<Vec<NodeTerm>>,
    /// The node that has a volume which could follow the pod. The pod goes there if it can.
    pub home: Option<String>,
    /// For each claim that needs an existing volume, those that it could get, by preference.
    pub choices: Vec<Vec<VolumeChoice>>,
    /// The bytes of the volumes that the node has to create.
    pub bytes: i64,
    /// The claims that only one pod may use at a time, or only the pods of one node.
    pub exclusive: Vec<(String, Sharing)>,
    /// Pods of a namespace with the same value get the same node, until the first of them is bound.
    pub group: Option<String>,
    /// The CSI drivers that the node must run, each with the volumes that count for its limit.
    pub drivers: BTreeMap<String, BTreeSet<String>>,
    /// For each volume that a driver with published capacity has to create, where it has room.
    pub capacity: Vec<Vec<LabelMatcher>>,
}

/// A volume that a claim could get.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct VolumeChoice {
    pub name: String,
    /// The node affinity; `None` if all nodes can use the volume.
    pub affinity: Option<Vec<NodeTerm>>,
}

impl VolumeNeeds {
    /// Whether the volumes can be used on a node.
    #[must_use]
    pub fn accept(&self, node: &str, labels: &Labels) -> bool {
        self.affinity.iter().all(|terms| matches_any(terms, node, labels))
    }

    /// Whether the drivers have room for each new volume on a node.
    pub(crate) fn have_capacity(&self, labels: &Labels) -> bool {
        self.capacity.iter().all(|places| places.iter().any(|place| place.matches(labels)))
    }

    /// Whether a node can use a volume for each claim that needs an existing one.
    pub(crate) fn have_choices(&self, node: &str, labels: &Labels) -> bool {
        let mut taken: Vec<&str> = Vec::new();
        self.choices.iter().all(|choices| {
            let is_usable = |choice: &&VolumeChoice| {
                !taken.contains(&choice.name.as_str())
                    && choice.affinity.as_ref().is_none_or(|a| matches_any(a, node, labels))
            };
            let chosen = choices.iter().find(is_usable).map(|choice| choice.name.as_str());
            taken.extend(chosen);
            chosen.is_some()
        })
    }
}

fn matches_any(terms: &[NodeTerm], node: &str, labels: &Labels) -> bool {
    terms.iter().any(|term| term.matches(node, labels))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    use super::*;
    use crate::{ClusterSnapshot, SchedulingOutcome, schedule};

    /// Nodes with this storage for volumes.
    fn nodes(nodes: &[(&str, i64)]) -> ClusterSnapshot {
        let mut snapshot = ClusterSnapshot::new();
        for (name, bytes) in nodes {
            let node = json!({
                "metadata": {
                    "name": name,
                    "labels": {"kubernetes.io/hostname": name},
                },
                "status": {
                    "allocatable": {"pods": "10", "pontoon.io/volumes": bytes.to_string()},
                    "conditions": [{"type": "Ready", "status": "True"}],
                },
            });
            snapshot.upsert_node(&serde_json::from_value(node).unwrap());
        }
        snapshot
    }

    /// Schedules pods that use the claim `c`, each with these needs. Returns their nodes, or why
    /// there is none.
    fn place(snapshot: &mut ClusterSnapshot, pods: usize, needs: &VolumeNeeds) -> Vec<String> {
        let pod = |number: usize| -> Arc<Pod> {
            let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}});
            let name = format!("{}-{number}", snapshot.pod_count());
            let pod = json!({
                "metadata": {"name": name, "namespace": "n", "uid": name},
                "spec": {"containers": [], "volumes": [volume]},
            });
            Arc::new(serde_json::from_value(pod).unwrap())
        };
        let pods: Vec<_> = (0..pods).map(pod).collect();
        let uids = pods.iter().filter_map(|pod| pod.metadata.uid.clone());
        snapshot.set_volume_needs(uids.map(|uid| (uid, needs.clone())).collect());
        let outcomes = schedule(snapshot, &pods, 0).into_iter().map(|placement| placement.outcome);
        let text = |outcome| match outcome {
            SchedulingOutcome::Node(node) => node,
            SchedulingOutcome::Unschedulable(why) => why.to_string(),
        };
        outcomes.map(text).collect()
    }

    fn on_host(host: &str) -> Vec<NodeTerm> {
        let host = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [host]});
        let term = serde_json::from_value(json!({ "matchExpressions": [host] })).unwrap();
        vec![NodeTerm::of(&term)]
    }

    #[test]
    fn a_volume_follows_its_pod_only_if_it_must() {
        let mut snapshot = nodes(&[("a", 0), ("b", 0)]);
        let mut needs = VolumeNeeds { home: Some("b".to_owned()), ..VolumeNeeds::default() };
        assert_eq!(place(&mut snapshot, 3, &needs), ["b", "b", "b"]);

        needs.affinity = vec![on_host("a")];
        assert_eq!(place(&mut snapshot, 1, &needs), ["a"]);
    }

    #[test]
    fn a_pod_goes_where_its_volumes_are() {
        let mut snapshot = nodes(&[("a", 0), ("b", 0)]);
        let needs = VolumeNeeds { affinity: vec![on_host("b")], ..VolumeNeeds::default() };
        assert_eq!(place(&mut snapshot, 2, &needs), ["b", "b"]);
        let needs =
            VolumeNeeds { affinity: vec![on_host("a"), on_host("b")], ..VolumeNeeds::default() };
        let why =
            "0/2 nodes are available: 2 node(s) didn't match PersistentVolume's node affinity.";
        assert_eq!(place(&mut snapshot, 1, &needs), [why]);
        let needs = VolumeNeeds { problem: Some("x".to_owned()), ..VolumeNeeds::default() };
        assert_eq!(place(&mut snapshot, 1, &needs), ["0/2 nodes are available: x."]);
    }

    #[test]
    fn each_claim_needs_its_own_volume() {
        let mut snapshot = nodes(&[("a", 0), ("b", 0)]);
        let choice = |name: &str, host| VolumeChoice {
            name: name.to_owned(),
            affinity: Some(on_host(host)),
        };
        let choices = vec![choice("1", "a"), choice("2", "b"), choice("3", "b")];
        let needs = VolumeNeeds { choices: vec![choices.clone(); 2], ..VolumeNeeds::default() };
        assert_eq!(place(&mut snapshot, 1, &needs), ["b"]);
        let needs = VolumeNeeds { choices: vec![choices; 3], ..VolumeNeeds::default() };
        assert!(place(&mut snapshot, 1, &needs)[0].contains("didn't find available persistent"));
    }

    #[test]
    fn new_volumes_need_storage() {
        let mut snapshot = nodes(&[("a", 10), ("b", 25)]);
        let needs = VolumeNeeds { bytes: 8, ..VolumeNeeds::default() };
        let mut placed = place(&mut snapshot, 5, &needs);
        let why = "0/2 nodes are available: 2 node(s) did not have enough free storage.";
        placed.sort();
        assert_eq!(placed, [why, "a", "b", "b", "b"]);
    }

    #[test]
    fn exclusive_claims_are_not_shared() {
        let exclusive = |sharing| VolumeNeeds {
            exclusive: vec![("c".to_owned(), sharing)],
            ..VolumeNeeds::default()
        };
        let mut snapshot = nodes(&[("a", 0), ("b", 0)]);
        let placed = place(&mut snapshot, 3, &exclusive(Sharing::Node));
        assert!(placed.iter().all(|node| *node == placed[0]), "{placed:?}");
        assert!(place(&mut snapshot, 1, &exclusive(Sharing::Pod))[0].contains("ReadWriteOncePod"));
    }
}
