//! Counts the steps of a command, and injects a fault at one of them. A step is a write of a job to
//! the store, a request that arrives at a node, or the node's response.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::AbortHandle;
use pontoon_store::WatchRequest;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::cluster::{NODES, SimulatedCluster};
use crate::second_commands::SecondCommand;
use crate::system::random;

pub(crate) const INJECTING: &str = "injecting a fault";
/// Parts of the keys that jobs write.
const JOB_KEYS: [&str; 6] =
    ["/stack", "/operations/", "/persistentvolumes/", "/deployments/", "/jobs/", "/volume-locks"];
const OUTAGE_MILLISECONDS_MAX: u64 = 8000;
/// 2^64 divided by the golden ratio. Its multiples spread evenly, however few of them there are.
const GOLDEN_FRACTION: u64 = 0x9e37_79b9_7f4a_7c15;
const KINDS: &[FaultKind] = &[
    FaultKind::KillLeader,
    FaultKind::KillNode,
    FaultKind::KillClient,
    FaultKind::Run(SecondCommand::RemoveStack),
    FaultKind::Run(SecondCommand::RemoveVolumes),
    FaultKind::Run(SecondCommand::Prune),
    FaultKind::Run(SecondCommand::Deploy),
    FaultKind::Run(SecondCommand::Drain),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultKind {
    KillLeader,
    KillNode,
    /// The client, and the manager that took its request.
    KillClient,
    Run(SecondCommand),
}

#[derive(Clone, Copy)]
pub(crate) struct Fault {
    pub kind: FaultKind,
    step: u64,
}

impl Fault {
    /// Consecutive seeds try every kind of fault, at steps that spread over the whole command.
    pub(crate) fn of_seed(seed: u64, steps: u64) -> Self {
        let kinds = KINDS.len() as u64;
        let fraction = (seed / kinds).wrapping_mul(GOLDEN_FRACTION) >> 32;
        Self { kind: KINDS[(seed % kinds) as usize], step: ((fraction * steps) >> 32) + 1 }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?} at step {}", self.kind, self.step)
    }
}

/// The faults of the current command.
#[derive(Default)]
pub(crate) struct FaultPlan {
    pub steps: u64,
    pub injected: u32,
    next: Option<Fault>,
    client: Option<AbortHandle>,
    second_command: Option<oneshot::Sender<SecondCommand>>,
}

impl FaultPlan {
    pub(crate) fn new(
        fault: Fault,
        client: AbortHandle,
        second_command: oneshot::Sender<SecondCommand>,
    ) -> Self {
        Self {
            next: Some(fault),
            client: Some(client),
            second_command: Some(second_command),
            ..Self::default()
        }
    }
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

    /// Counts a step. If it is a node's step, then that node is the one to kill.
    pub(crate) fn step(self: &Arc<Self>, what: &str, node: Option<&'static str>) {
        let mut plan = self.faults.lock();
        plan.steps += 1;
        let step = plan.steps;
        tracing::info!(step, node, what);
        let Some(Fault { kind, .. }) = plan.next.take_if(|fault| fault.step == step) else {
            return;
        };
        tracing::warn!(?kind, "{INJECTING}");
        // The recovery can be interrupted, too.
        if plan.injected == 0 && random().is_multiple_of(3) {
            plan.next = Some(Fault { kind: FaultKind::KillLeader, step: step + 1 + random() % 20 });
        }
        plan.injected += 1;

        match kind {
            FaultKind::KillClient => plan.client.take().unwrap().abort(),
            FaultKind::Run(command) => plan.second_command.take().unwrap().send(command).unwrap(),
            FaultKind::KillLeader => {
                self.leader.lock().take();
                self.after_outage(Self::elect);
            }
            FaultKind::KillNode => {
                let node = node.unwrap_or(NODES[usize::from(random().is_multiple_of(2))]);
                // A node that the story has turned off stays off.
                if self.power.lock().contains_key(node) {
                    self.power_off(node);
                    self.after_outage(move |cluster| cluster.power_on(node));
                }
            }
        }
    }

    fn after_outage(self: &Arc<Self>, restart: impl FnOnce(&Arc<Self>) + Send + 'static) {
        *self.outages.lock() += 1;
        let cluster = Arc::clone(self);
        tokio::spawn(async move {
            sleep(Duration::from_millis(random() % OUTAGE_MILLISECONDS_MAX)).await;
            restart(&cluster);
            *cluster.outages.lock() -= 1;
        });
    }
}
