//! The scheduler's writes that a webhook holds up. They go on in tasks of their own, and the round
//! ends as if they had succeeded.

use std::collections::HashMap;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::task::Poll;

use futures::future::{BoxFuture, FutureExt};
use parking_lot::{Mutex, MutexGuard};
use pontoon_apiserver::unless_held;
use tokio::task::JoinSet;

/// The most writes that wait for webhooks. Further ones fail.
const HELD_MAX: usize = 1024;

/// The namespace and name of a pod.
pub(super) type PodKey = (String, String);

/// Fails with the pod about which the scheduler's snapshot is wrong then.
pub(super) type SchedulerWrite = BoxFuture<'static, Result<(), PodKey>>;

/// The node that the scheduler has chosen for a pod.
#[derive(Clone)]
pub(super) struct PlannedBinding {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub node: String,
}

/// A held write that has ended, and that the scheduler must hear of.
pub(super) enum EndedWrite {
    Failed(PodKey),
    /// A binding that has succeeded, or is no longer needed.
    Binding(PodKey),
}

/// Dropping the last clone aborts the writes.
#[derive(Clone, Default)]
pub(super) struct HeldWrites(Arc<Mutex<Held>>);

#[derive(Default)]
struct Held {
    /// Each ends with the uid of its pod if it is a binding.
    tasks: JoinSet<(Option<String>, Option<EndedWrite>)>,
    /// The nodes of the bindings among them, by the uids of their pods.
    nodes: HashMap<String, String>,
}

impl HeldWrites {
    /// Runs a write until it ends or is held. Returns false if it has failed.
    pub(super) async fn run(&self, write: SchedulerWrite) -> bool {
        self.run_write(write, None).await
    }

    /// [`HeldWrites::run`] for the write of this binding.
    pub(super) async fn bind(&self, write: SchedulerWrite, binding: PlannedBinding) -> bool {
        self.run_write(write, Some(binding)).await
    }

    async fn run_write(&self, mut write: SchedulerWrite, binding: Option<PlannedBinding>) -> bool {
        if let Some(written) = unless_held(&mut write).await {
            return written.is_ok();
        }
        let mut held = self.lock();
        if held.tasks.len() >= HELD_MAX {
            return false;
        }
        held.nodes.extend(binding.as_ref().map(|one| (one.uid.clone(), one.node.clone())));
        let (uid, pod) = binding.map(|one| (one.uid, (one.namespace, one.name))).unzip();
        held.tasks.spawn(AssertUnwindSafe(write).catch_unwind().map(|written| match written {
            Ok(Ok(())) => (uid, pod.map(EndedWrite::Binding)),
            Ok(Err(pod)) => (uid, Some(EndedWrite::Failed(pod))),
            Err(_) => (uid, pod.map(EndedWrite::Failed)),
        }));
        true
    }

    /// The node of the pod with this uid, until [`HeldWrites::next_end`] reports its binding.
    pub(super) fn node_of(&self, uid: &str) -> Option<String> {
        self.lock().nodes.get(uid).cloned()
    }

    /// Waits until one of the writes that are held now fails, or a binding among them ends.
    pub(super) async fn next_end(&self) -> EndedWrite {
        poll_fn(|context| {
            let mut held = self.lock();
            while let Poll::Ready(Some(joined)) = held.tasks.poll_join_next(context) {
                let (uid, ended) = joined.unwrap_or_default();
                if let Some(uid) = uid {
                    held.nodes.remove(&uid);
                }
                if let Some(ended) = ended {
                    return Poll::Ready(ended);
                }
            }
            Poll::Pending
        })
        .await
    }

    fn lock(&self) -> MutexGuard<'_, Held> {
        self.0.lock()
    }
}
