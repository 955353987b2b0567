//! Passes each change of the watch cache to the controllers that it concerns, which name the keys
//! to reconcile. A resync passes them all objects, as if they had just been added. A sweep does
//! the same at a fixed pace, in case a controller has overlooked a change.

use std::borrow::Borrow;
use std::sync::Arc;
use std::time::Duration;

use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_controllers::Controller;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::sync::{Notify, broadcast};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::controllers::Runner;
use super::walk::Walk;
use crate::view::View;

/// The pause between two sweeps, that between two steps of a sweep, and the objects in a step.
const SWEEP_PAUSE: Duration = Duration::from_secs(300);
const SWEEP_STEP_PAUSE: Duration = Duration::from_secs(1);
const SWEEP_STEP: usize = 100;
/// Most changes processed in one batch.
const CHANGES_PER_BATCH: usize = 256;

/// The runners of all controllers.
pub(super) struct Runners {
    pub all: Vec<Runner>,
    /// Requests a resync.
    pub resync: Notify,
}

impl Runners {
    pub(super) fn new() -> Self {
        let all = pontoon_controllers::ALL.iter().map(Runner::new).collect();
        Self { all, resync: Notify::new() }
    }

    /// Enqueues the keys that changes affect, until `stop` is cancelled. Each change is read once
    /// for all controllers, and wakes only the tasks of those that have a key for it.
    pub(super) async fn enqueue_changes(&self, view: &View, stop: CancellationToken) {
        let mut changes = view.subscribe();
        let (mut resync, mut sweep) = (Walk::default(), Walk::default());
        resync.request();
        let mut sweep_due = Box::pin(sleep(SWEEP_PAUSE));
        let mut clock_jumped = Box::pin(pontoon_clock::jumped());
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                // Controllers have planned their next turns by the former time.
                () = &mut clock_jumped => {
                    clock_jumped.set(pontoon_clock::jumped());
                    resync.request();
                }
                () = &mut sweep_due => {
                    let pause = self.continue_sweep(view, &mut sweep);
                    sweep_due.as_mut().reset(Instant::now() + pause);
                }
                () = self.resync.notified() => resync.request(),
                next = next_changes(&mut changes) => match next {
                    Ok(batch) => self.enqueue(view, &batch),
                    // Changes were lost.
                    Err(RecvError::Lagged(_)) => resync.request(),
                    Err(RecvError::Closed) => return,
                },
                () = yield_now(), if resync.is_under_way() => {}
            }
            let objects = resync.step(&view.read(), CHANGES_PER_BATCH);
            self.enqueue(view, &objects);
        }
    }

    /// Takes one step, and returns the pause before the next.
    fn continue_sweep(&self, view: &View, sweep: &mut Walk) -> Duration {
        if !sweep.is_under_way() {
            sweep.request();
        }
        let objects = sweep.step(&view.read(), SWEEP_STEP);
        self.enqueue(view, &objects);
        if sweep.is_under_way() { SWEEP_STEP_PAUSE } else { SWEEP_PAUSE }
    }

    /// Enqueues the keys that these changes affect. The cache is locked for each change, so that
    /// writers do not wait for all of them.
    fn enqueue(&self, view: &View, changes: &[impl Borrow<CacheChange>]) {
        let changes: Vec<&CacheChange> = changes.iter().map(Borrow::borrow).collect();
        for changes in changes.chunk_by(|a, b| a.key.resource == b.key.resource) {
            let resource = changes[0].key.resource;
            let watching = self.all.iter().filter(|runner| runner.controller.watches(resource));
            let mut keys: Vec<_> = watching.map(|runner| (runner, Vec::new())).collect();
            for change in changes {
                let cache = view.read();
                for (runner, keys) in &mut keys {
                    keys.extend(affected_keys(runner.controller, change, &cache));
                }
            }
            keys.into_iter().for_each(|(runner, keys)| runner.enqueue(keys));
        }
    }
}

/// The keys that a change affects. A panic over one object is a bug, but must not stop the
/// controller from handling the others.
fn affected_keys(controller: &Controller, change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let keys = || (controller.keys)(change, cache);
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(keys)).unwrap_or_else(|_| {
        tracing::error!(controller = controller.name, key = %change.key, "the controller panicked over a change");
        Vec::new()
    })
}

/// Waits for a change, and takes those that are already buffered with it. Cancel safe.
async fn next_changes(
    changes: &mut broadcast::Receiver<Arc<CacheChange>>,
) -> Result<Vec<Arc<CacheChange>>, RecvError> {
    let mut batch = vec![changes.recv().await?];
    while batch.len() < CHANGES_PER_BATCH {
        match changes.try_recv() {
            Ok(change) => batch.push(change),
            Err(TryRecvError::Lagged(missed)) => return Err(RecvError::Lagged(missed)),
            Err(TryRecvError::Empty | TryRecvError::Closed) => break,
        }
    }
    Ok(batch)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use futures::FutureExt;
    use pontoon_cache::ClusterSettings;
    use pontoon_controllers::Plan;
    use pontoon_model::object::Object;
    use pontoon_model::resource::{NODES, PODS};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_panic_over_one_change_does_not_affect_others() {
        // Panics over a change of the pod `bad`.
        let controller = Controller {
            name: "test",
            watches: &[PODS],
            keys: |change, _| {
                assert_ne!(change.key.name, "bad");
                vec![change.key.clone()]
            },
            reconcile: |_, _, _| Plan::none(),
        };
        let affected_count = |pod: &str| {
            let key = Key::new(PODS, Some("default"), pod);
            let change = CacheChange { key, old: None, new: None, liveness_changed: false };
            affected_keys(&controller, &change, &Cache::default()).len()
        };
        assert_eq!((affected_count("bad"), affected_count("good")), (0, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_resync_enqueues_all_objects_in_several_steps() {
        let (view, runners) = (View::new(ClusterSettings::default()), Runners::new());
        let count = 10 * CHANGES_PER_BATCH;
        for number in 0..count {
            let node =
                json!({"metadata": {"name": format!("n{number}"), "uid": format!("u{number}")}});
            view.apply_written(Object::from_value(NODES, node, 1).unwrap());
        }
        let take_nodes = || -> BTreeSet<Key> {
            runners
                .all
                .iter()
                .flat_map(Runner::take_inbox)
                .filter(|key| view.read().entry(key).is_some())
                .collect()
        };
        let mut running = runners.enqueue_changes(&view, CancellationToken::new()).boxed();
        for _ in ["the first resync", "a requested one"] {
            let mut enqueued = BTreeSet::new();
            for _ in 0..100 {
                assert!(futures::poll!(&mut running).is_pending());
                let step = take_nodes();
                assert!(step.len() < count);
                enqueued.extend(step);
                sleep(Duration::from_millis(1)).await;
            }
            assert_eq!(enqueued.len(), count);
            runners.resync.notify_one();
        }

        let mut sweep = Walk::default();
        for _ in 0..count / SWEEP_STEP {
            assert_eq!(runners.continue_sweep(&view, &mut sweep), SWEEP_STEP_PAUSE);
            assert_eq!(take_nodes().len(), SWEEP_STEP);
        }
        assert_eq!(runners.continue_sweep(&view, &mut sweep), SWEEP_PAUSE);
    }
}
