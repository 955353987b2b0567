//! What only the nodes know: the use of CPU and memory, and the copies of volumes. It is fetched
//! once for all tabs, and only as far as one shows it.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_diagnosis::Sight;
use pontoon_index::fields::{Amount, CopyFields, Fields, NodeFields, PodFields};
use pontoon_index::row::Row;
use pontoon_index::words::ITEMS_MAX;
use pontoon_metrics::usage::{Usage, UsageSource};
use pontoon_model::resource::PERSISTENT_VOLUMES;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::source::Source;

/// The most nodes that are asked for their pods on behalf of one query.
pub(super) const NODES_MAX: usize = 64;
const NODES_INTERVAL: Duration = Duration::from_secs(5);
const PODS_INTERVAL: Duration = Duration::from_secs(10);
const COPIES_INTERVAL: Duration = Duration::from_secs(30);
/// How often the wishes of tabs are read.
const TICK: Duration = Duration::from_millis(250);

/// Nanocores and bytes, by the uids of pods.
type PodSamples = HashMap<String, (u64, u64)>;
type Copies = BTreeMap<(String, String), Arc<[CopyFields]>>;

#[derive(Clone, Debug, Default)]
pub(super) struct Samples {
    pub version: u64,
    pub nodes: Arc<BTreeMap<String, Usage>>,
    /// By node.
    pub pods: imbl::OrdMap<String, Arc<PodSamples>>,
    /// By the namespace and name of the claim, the newest first.
    pub copies: Arc<Copies>,
}

fn cores(nanocores: u64) -> f64 {
    (nanocores as f64 / 1e6).round() / 1e3
}

impl Samples {
    /// A node's CPU and memory, with what it uses. The last sample of a lost node outlives it. A
    /// sample is of the whole server, which can use more than its pods may request.
    pub(super) fn amounts(&self, name: &str, node: &NodeFields) -> (Amount, Amount) {
        let usage = self.nodes.get(name).filter(|_| node.is_ready);
        let with_use = |amount: Amount, used: Option<f64>| Amount {
            used: used.map(|used| used.min(amount.capacity)),
            ..amount
        };
        (
            with_use(node.cpu, usage.map(|usage| cores(usage.cpu_nanocores))),
            with_use(node.memory, usage.map(|usage| usage.memory_bytes as f64)),
        )
    }

    /// Nanocores and bytes.
    pub(super) fn of_pod(&self, pod: &PodFields) -> Option<(u64, u64)> {
        let node = self.pods.get(pod.node.as_deref().filter(|_| !pod.facts.is_finished)?)?;
        node.get(&pod.facts.uid).copied()
    }

    /// A row with its samples, and a node's with its role as the leader.
    pub(super) fn complete(
        &self,
        row: Cow<'_, Arc<Row>>,
        sight: Sight,
        leader: Option<&str>,
    ) -> Arc<Row> {
        let mut row = row.into_owned();
        let fields = match &row.fields {
            Fields::Pod(pod) => self.of_pod(pod).map(|(cpu, memory)| {
                let (cpu, memory) = (Some(cores(cpu)), Some(memory));
                Fields::Pod(Box::new(PodFields { cpu, memory, ..(**pod).clone() }))
            }),
            Fields::Node(node) => {
                let (cpu, memory) = self.amounts(&row.name, node);
                let role = if leader == Some(row.name.as_str()) { "leader" } else { node.role };
                Some(Fields::Node(Box::new(NodeFields { role, cpu, memory, ..(**node).clone() })))
            }
            Fields::Volume(volume) if sight.has(PERSISTENT_VOLUMES) => {
                self.copies.get(&(row.namespace.clone(), row.name.clone())).map(|copies| {
                    let mut volume = volume.clone();
                    volume.copies = Arc::clone(copies);
                    Fields::Volume(volume)
                })
            }
            _ => None,
        };
        if let Some(fields) = fields {
            Arc::make_mut(&mut row).fields = fields;
        }
        row
    }
}

/// What tabs have wished for since it was read last.
#[derive(Debug, Default)]
pub(super) struct Wishes {
    /// The nodes whose pods they show.
    pub nodes: BTreeSet<String>,
    pub copies: bool,
}

/// Keeps the samples current.
pub(super) struct Sampler {
    pub samples: watch::Sender<Samples>,
    wishes: Mutex<Wishes>,
}

impl Sampler {
    pub(super) fn new() -> Self {
        Self { samples: watch::Sender::new(Samples::default()), wishes: Mutex::default() }
    }

    pub(super) fn wishes<T>(&self, access: impl FnOnce(&mut Wishes) -> T) -> T {
        access(&mut self.wishes.lock())
    }

    fn publish(&self, change: impl FnOnce(&mut Samples)) {
        self.samples.send_modify(|samples| {
            change(samples);
            samples.version += 1;
        });
    }

    /// Never returns.
    pub(super) async fn run(&self, usage: &dyn UsageSource, source: &dyn Source) {
        tokio::join!(self.follow_nodes(usage), self.follow_pods(usage), self.follow_copies(source));
    }

    async fn follow_nodes(&self, usage: &dyn UsageSource) {
        loop {
            let nodes = Arc::new(usage.nodes().await);
            self.publish(|samples| samples.nodes = nodes);
            sleep(NODES_INTERVAL).await;
        }
    }

    async fn follow_pods(&self, usage: &dyn UsageSource) {
        let mut asked: HashMap<String, Instant> = HashMap::new();
        loop {
            sleep(TICK).await;
            let unwanted = asked.extract_if(|_, at| at.elapsed() > 3 * PODS_INTERVAL);
            for (node, _) in Vec::from_iter(unwanted) {
                self.publish(|samples| drop(samples.pods.remove(&node)));
            }
            let mut nodes = Vec::from_iter(self.wishes(|wishes| std::mem::take(&mut wishes.nodes)));
            nodes.retain(|node| asked.get(node).is_none_or(|at| at.elapsed() >= PODS_INTERVAL));
            for nodes in nodes.chunks(NODES_MAX) {
                asked.extend(nodes.iter().map(|node| (node.clone(), Instant::now())));
                let sums = usage.pods(nodes.to_vec()).await.into_iter().map(|pod| {
                    let sum = pod.containers.values().fold((0_u64, 0_u64), |(cpu, memory), one| {
                        (
                            cpu.saturating_add(one.cpu_nanocores),
                            memory.saturating_add(one.memory_bytes),
                        )
                    });
                    (pod.uid, sum)
                });
                let sums = Arc::new(PodSamples::from_iter(sums));
                let by_node = nodes.iter().map(|node| (node.clone(), Arc::clone(&sums)));
                self.publish(|samples| samples.pods.extend(by_node));
            }
        }
    }

    async fn follow_copies(&self, source: &dyn Source) {
        loop {
            sleep(TICK).await;
            if !self.wishes(|wishes| std::mem::take(&mut wishes.copies)) {
                continue;
            }
            let mut copies = source.copies().await;
            copies.sort_by_key(|copy| std::cmp::Reverse(copy.at));
            let mut by_claim: BTreeMap<(String, String), Vec<CopyFields>> = BTreeMap::new();
            for copy in copies {
                let known = by_claim.entry((copy.namespace, copy.claim)).or_default();
                known.extend((known.len() < ITEMS_MAX).then_some(CopyFields {
                    name: copy.name,
                    former: copy.is_former,
                    node: copy.node,
                    at: copy.at,
                }));
            }
            let copies: Copies =
                by_claim.into_iter().map(|(claim, all)| (claim, all.into())).collect();
            self.publish(|samples| samples.copies = Arc::new(copies));
            sleep(COPIES_INTERVAL).await;
        }
    }
}
