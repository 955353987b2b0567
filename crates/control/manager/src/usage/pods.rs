//! Fetches from the nodes what their pods use. Callers share requests and their results.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use k8s_openapi::api::core::v1::Pod;
use pontoon_cluster::records::NodeRecord;
use pontoon_metrics::usage::PodUsage;
use pontoon_model::names::LABEL_DOCKER_CONTAINER;
use pontoon_model::pod_state::{PodExt, PodPhase};

use super::ClusterUsage;
use super::pod_cache::{Fetched, Known, Slot};

/// How long a caller waits for all of its nodes.
const DEADLINE: Duration = Duration::from_secs(20);

impl ClusterUsage {
    /// The pods on these nodes. Those nodes are asked first whose last response is the oldest, so
    /// that the deadline does not always cut off the same ones.
    pub(super) async fn pods_on(&self, nodes: Vec<String>) -> Vec<PodUsage> {
        let (wanted, records) = (BTreeSet::from_iter(nodes), self.records.borrow().clone());
        let (now, mut slots) = (Instant::now(), Vec::new());
        for node in records.iter().filter(|node| wanted.contains(&node.name)) {
            let known = self.known(&node.name, now);
            slots.push((node, known, self.pods.slot(&node.name, known, now)));
        }
        slots.sort_by_cached_key(|(_, _, slot)| slot.newest(now).map(|fetched| fetched.at));
        let mut requests = FuturesUnordered::new();
        for (node, known, slot) in &slots {
            requests.push(self.fill(node, *known, slot));
        }
        let all = async { while requests.next().await.is_some() {} };
        if tokio::time::timeout(DEADLINE, all).await.is_err() {
            tracing::warn!(nodes = requests.len(), "not all nodes were asked for samples in time");
        }
        let responses = slots.iter().filter_map(|(_, _, slot)| slot.newest(now)?.pods.as_ref());
        responses.flatten().cloned().collect()
    }

    fn known(&self, node: &str, now: Instant) -> Known {
        let sampled_at = self.table().sampled_at(node, now);
        let cache = self.view.read();
        let running = cache.pods_on(node).filter(|pod| pod.phase() == PodPhase::Running);
        Known { sampled_at, running_pods: running.count() }
    }

    /// Asks the node, unless the slot has a response, or another caller asks already.
    async fn fill(&self, node: &NodeRecord, known: Known, slot: &Slot) {
        let fetch = || async {
            let _permit = self.pods.permits.acquire().await;
            // Boxed, so that thousands of requests that wait are small.
            let pods = Box::pin(self.get(node, "/usage/pods")).await.ok();
            let pods = pods.map(|pods| self.bound_to(&node.name, pods));
            Fetched { at: Instant::now(), sampled_at: known.sampled_at, pods }
        };
        slot.current.get_or_init(fetch).await;
    }

    /// Those of the pods that the cluster has on this node.
    fn bound_to(&self, node: &str, pods: Vec<PodUsage>) -> Vec<PodUsage> {
        let cache = self.view.read();
        let checked = pods.into_iter().filter_map(|usage| {
            let pod = cache.get::<Pod>(Some(&usage.namespace), &usage.name)?;
            checked(usage, pod, node)
        });
        checked.collect()
    }
}

/// The usage that a node tells, if it is that of this pod. No node speaks for the pods of another.
fn checked(usage: PodUsage, pod: &Pod, node: &str) -> Option<PodUsage> {
    let (uid, labels) = (pod.metadata.uid.clone()?, pod.metadata.labels.as_ref());
    // The node has its own uid for the pod of a mirror.
    let is_mirror = labels.is_some_and(|labels| labels.contains_key(LABEL_DOCKER_CONTAINER));
    let is_on_node = pod.spec.as_ref()?.node_name.as_deref() == Some(node);
    (is_on_node && (is_mirror || uid == usage.uid)).then_some(PodUsage { uid, ..usage })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_node_speaks_only_for_its_own_pods() {
        let uid_of = |uid: &str, node: &str, label: &str| {
            let pod = json!({
                "metadata": {"uid": "new", "labels": {label: "x"}},
                "spec": {"nodeName": "a", "containers": []},
            });
            let usage = PodUsage { uid: uid.to_owned(), ..PodUsage::default() };
            checked(usage, &serde_json::from_value(pod).unwrap(), node).map(|usage| usage.uid)
        };
        assert_eq!(uid_of("new", "a", "app").as_deref(), Some("new"));
        assert_eq!(uid_of("new", "b", "app"), None);
        assert_eq!(uid_of("old", "a", "app"), None);
        assert_eq!(uid_of("local", "a", LABEL_DOCKER_CONTAINER).as_deref(), Some("new"));
        assert_eq!(uid_of("local", "b", LABEL_DOCKER_CONTAINER), None);
    }
}
