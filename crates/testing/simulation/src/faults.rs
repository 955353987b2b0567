//! Counts the steps of an operation, and kills a process at one of them. A step is a write of a job
//! to the store, a request that arrives at a node, or the node's response.

use std::sync::Arc;
use std::time::Duration;

use pontoon_store::WatchRequest;
use tokio::task::AbortHandle;
use tokio::time::sleep;

use crate::cluster::{NODES, SimulatedCluster};
use crate::system::random;

pub(crate) const KILLING: &str = "killing a process";
/// No operation has more steps, so three times as many seeds in a row try every fault.
pub(crate) const STEPS_MAX: u64 = 100;
/// Parts of the keys that jobs write.
const JOB_KEYS: [&str; 5] =
    ["/stack", "/operations/", "/persistentvolumes/", "/deployments/", "/jobs/"];
const OUTAGE_MILLISECONDS_MAX: u64 = 8000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Victim {
    Leader,
    Node,
    /// The client, and the manager that took its request.
    Client,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault {
    pub victim: Victim,
    step: u64,
}

impl Fault {
    pub(crate) fn of_seed(seed: u64) -> Self {
        let victim = match seed % 3 {
            0 => Victim::Leader,
            1 => Victim::Node,
            _ => Victim::Client,
        };
        Self { victim, step: seed / 3 % STEPS_MAX + 1 }
    }
}

/// The faults of the current operation.
#[derive(Default)]
pub(crate) struct FaultPlan {
    pub next: Option<Fault>,
    pub steps: u64,
    pub kills: u32,
    pub client: Option<AbortHandle>,
}

impl SimulatedCluster {
    pub(crate) async fn count_writes(self: Arc<Self>) {
        let mut watch = self.store.watch(WatchRequest::prefix("/")).unwrap();
        while let Some(batch) = watch.next().await {
            for event in batch.unwrap().events.iter() {
                let key = String::from_utf8_lossy(&event.kv.key);
                if JOB_KEYS.iter().any(|part| key.contains(part)) {
                    self.step(&key, None);
                }
            }
        }
    }

    pub(crate) fn step(self: &Arc<Self>, what: &str, node: Option<&'static str>) {
        let mut plan = self.faults.lock();
        plan.steps += 1;
        let step = plan.steps;
        tracing::info!(step, node, what);
        let Some(Fault { victim, .. }) = plan.next.take_if(|fault| fault.step == step) else {
            return;
        };
        tracing::warn!(?victim, "{KILLING}");
        // The recovery can be interrupted, too.
        if plan.kills == 0 && random().is_multiple_of(3) {
            plan.next = Some(Fault { victim: Victim::Leader, step: step + 1 + random() % 20 });
        }
        plan.kills += 1;

        let cluster = Arc::clone(self);
        let outage = sleep(Duration::from_millis(random() % OUTAGE_MILLISECONDS_MAX));
        match victim {
            Victim::Client => plan.client.iter().for_each(AbortHandle::abort),
            Victim::Leader => {
                self.leader.lock().take();
                tokio::spawn(async move {
                    outage.await;
                    cluster.elect();
                });
            }
            Victim::Node => {
                let node = node.unwrap_or(NODES[usize::from(random().is_multiple_of(2))]);
                self.power_off(node);
                tokio::spawn(async move {
                    outage.await;
                    cluster.power_on(node);
                });
            }
        }
    }
}
