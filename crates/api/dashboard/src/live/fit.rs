//! The list `fit`: why each node does not take a pending pod, by the scheduler's own filters.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, Pod};
use pontoon_cache::{Cache, Key};
use pontoon_diagnosis::cause::Misfit;
use pontoon_diagnosis::words::cut;
use pontoon_diagnosis::{Cause, Finding, fit};
use pontoon_index::fields::{Amount, Fields, FitFields};
use pontoon_index::row::{List, Row};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::NODES;
use pontoon_scheduler::{ClusterSnapshot, NodeInfo, PodInfo, Verdict, verdicts};

/// What the scheduler reads. Taking it from the cache copies only references.
pub(super) struct Inputs {
    nodes: Vec<Arc<Node>>,
    pods: Vec<Arc<Pod>>,
    namespaces: Vec<Arc<Namespace>>,
    volumes: Vec<Arc<PersistentVolume>>,
}

/// The pod, if it waits for a node.
pub(super) fn pending_pod(cache: &Cache, namespace: &str, name: &str) -> Option<Arc<Pod>> {
    cache.get::<Pod>(Some(namespace), name).filter(|pod| pod.node_name().is_none()).cloned()
}

impl Inputs {
    pub(super) fn of(cache: &Cache) -> Self {
        Self {
            nodes: cache.list(None).cloned().collect(),
            pods: cache.list(None).cloned().collect(),
            namespaces: cache.list(None).cloned().collect(),
            volumes: cache.list(None).cloned().collect(),
        }
    }

    pub(super) fn snapshot(&self) -> ClusterSnapshot {
        let mut snapshot = ClusterSnapshot::new();
        self.nodes.iter().for_each(|node| snapshot.upsert_node(node));
        self.pods.iter().for_each(|pod| snapshot.upsert_pod(pod));
        self.namespaces.iter().for_each(|namespace| snapshot.upsert_namespace(namespace));
        self.volumes.iter().for_each(|volume| snapshot.upsert_volume(volume));
        snapshot
    }
}

pub(super) fn rows(snapshot: &ClusterSnapshot, pod: &Pod) -> Vec<Arc<Row>> {
    let info = PodInfo::of(pod);
    verdicts(snapshot, pod).into_iter().map(|(node, verdict)| row(&info, node, verdict)).collect()
}

fn row(pod: &PodInfo, node: &NodeInfo, verdict: Verdict) -> Arc<Row> {
    fn misfit(finding: &Finding) -> Option<&Misfit> {
        if let Cause::Fit(misfit) = &finding.cause { Some(misfit) } else { None }
    }
    let findings = fit::findings(pod, node, verdict);
    // Every user sees the status, so it is that of the finding which needs no other resource.
    let status = findings.last().and_then(misfit).map_or("Fits", Misfit::status);
    let fits_if =
        findings.first().and_then(|first| Some((cut(&misfit(first)?.fits_if()?), first.needs)));

    let (has, requested) = (&node.allocatable, &node.requested);
    let fields = FitFields {
        fits_if,
        cpu: Amount::cpu(has.cpu_millis, requested.cpu_millis.into()),
        memory: Amount::memory(has.memory_bytes, requested.memory_bytes.into()),
    };
    let key = Key::new(NODES, None, &node.name);
    Row::new(List::Fit, &key, status, Fields::Fit(Box::new(fields))).finish(findings)
}
