//! The samples of the node, its pods and their containers, and their last hour. All metrics of the
//! node are made from them; `agent/sampling.rs` takes them.

pub(crate) mod meter;
pub(crate) mod network;
pub(crate) mod pod;
pub(crate) mod volumes;

use std::collections::{BTreeMap, HashSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use pontoon_container::{CounterReader, SandboxRuntime};
use pontoon_metrics::ring::Ring;
use pontoon_metrics::usage::{History, NODE_SERIES, NodeUsage};

use crate::node::facts::Facts;
use crate::pod::worker::PodSnapshot;
use meter::{Meter, Reading};
use pod::PodSamples;

/// The newest samples, and the history.
#[derive(Default)]
pub(crate) struct Samples {
    reader: CounterReader,
    pub facts: Facts,
    /// The CPU time that taking them has cost.
    pub cost: Duration,
    pub node: Option<Meter>,
    history: Ring<6>,
    /// By their uids.
    pub pods: BTreeMap<String, PodSamples>,
}

/// One round of sampling.
pub(crate) struct Round<'a> {
    /// Knows the cgroups.
    pub runtime: &'a SandboxRuntime,
    pub node_address: Ipv4Addr,
    /// Whether everything is read, or only what has no rates yet.
    pub is_full: bool,
}

impl Round<'_> {
    fn reads(&self, meter: Option<&Meter>) -> bool {
        self.is_full || meter.is_none_or(Meter::awaits_rates)
    }
}

impl Samples {
    /// Samples the node and these pods, and forgets all others. Blocking.
    pub(crate) fn update(&mut self, round: &Round<'_>, pods: &[PodSnapshot]) {
        if round.reads(self.node.as_ref()) {
            self.reader = CounterReader::detect(pods.iter().map(|pod| pod.containers.len()).sum());
            self.update_node(round);
        }
        let mut present = HashSet::new();
        for snapshot in pods {
            let Some(uid) = &snapshot.pod.metadata.uid else { continue };
            present.insert(uid);
            if let Some(known) = self.pods.get_mut(uid) {
                known.update(&self.reader, round, snapshot);
            } else if snapshot.sandbox.is_some() {
                let mut new = PodSamples::new(round, snapshot);
                new.update(&self.reader, round, snapshot);
                self.pods.insert(uid.clone(), new);
            }
        }
        self.pods.retain(|uid, _| present.contains(uid));
    }

    fn update_node(&mut self, round: &Round<'_>) {
        let Some(counters) = self.reader.node(round.runtime.cgroup_parent()) else { return };
        Meter::update(&mut self.node, Reading::now(counters, network::of_node(round.node_address)));
        if let Some(node) = self.node_usage() {
            self.history.push(node.usage.at_ms / 1000, node.point());
        }
    }

    /// What the node uses; `None` before the second sample.
    pub(crate) fn node_usage(&self) -> Option<NodeUsage> {
        let meter = self.node.as_ref()?;
        Some(NodeUsage { usage: meter.usage()?, transfers: meter.rates?.transfers })
    }

    /// Whether the node or a container has been sampled only once.
    pub(crate) fn lacks_rates(&self) -> bool {
        let runs = self.pods.values().flat_map(PodSamples::running).map(|(_, run)| &run.meter);
        runs.chain(&self.node).any(|meter| meter.rates.is_none())
    }

    /// The history of the node (`[]`), a pod (`[NAMESPACE, NAME]`) or one of its containers.
    pub(crate) fn history(&self, subject: &[String], now: i64) -> Option<History> {
        let history = match subject {
            [] => self.history.history(now, NODE_SERIES),
            [namespace, name, container @ ..] if container.len() < 2 => {
                let named = self.pods.values();
                let named = named.filter(|pod| pod.namespace() == namespace && pod.name() == name);
                named.max_by_key(|pod| pod.started)?.history(container.first(), now)?
            }
            _ => return None,
        };
        Some(history.without_unknown())
    }
}
