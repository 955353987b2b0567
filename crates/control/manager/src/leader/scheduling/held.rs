//! The scheduler's writes that a webhook holds up. They go on in tasks of their own, and the round
//! ends as if they had succeeded.

use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;

use futures::future::BoxFuture;
use pontoon_apiserver::unless_held;
use tokio::task::JoinSet;

/// The most writes that wait for webhooks. Further ones fail.
const HELD_MAX: usize = 1024;

/// The namespace and name of a pod.
pub(super) type PodKey = (String, String);

/// Fails with the pod about which the scheduler's snapshot is wrong then.
pub(super) type SchedulerWrite = BoxFuture<'static, Result<(), PodKey>>;

/// Dropping the last clone aborts the writes.
#[derive(Clone, Default)]
pub(super) struct HeldWrites(Arc<Mutex<JoinSet<Result<(), PodKey>>>>);

impl HeldWrites {
    /// Runs a write until it ends or is held. Returns false if it has failed.
    pub(super) async fn run(&self, mut write: SchedulerWrite) -> bool {
        if let Some(written) = unless_held(&mut write).await {
            return written.is_ok();
        }
        let mut tasks = self.lock();
        let has_room = tasks.len() < HELD_MAX;
        if has_room {
            tasks.spawn(write);
        }
        has_room
    }

    /// Waits until one of the writes that are held now fails.
    pub(super) async fn failure(&self) -> PodKey {
        poll_fn(|context| {
            let mut tasks = self.lock();
            while let Poll::Ready(Some(ended)) = tasks.poll_join_next(context) {
                if let Ok(Err(pod)) = ended {
                    return Poll::Ready(pod);
                }
            }
            Poll::Pending
        })
        .await
    }

    fn lock(&self) -> MutexGuard<'_, JoinSet<Result<(), PodKey>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
