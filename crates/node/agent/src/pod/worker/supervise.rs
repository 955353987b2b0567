//! Restarts a pod worker after a panic, so that its containers, which keep running, stay managed.
//! The worker keeps its state in memory, aborts what it had started in the background, and compares
//! the state with the sandbox, as after a restart of the daemon.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt;
use pontoon_backoff::Schedule;
use tokio::sync::{mpsc, watch};
use tracing::error;

use super::{PodEvent, PodWorker};
use crate::pod::state::ImageState;
use crate::pod::update::PodUpdate;

/// First and longest pause before a worker that panicked is restarted.
const BACKOFF: Schedule = Schedule::new(Duration::from_secs(1), Duration::from_secs(60));

impl PodWorker {
    /// Runs the worker until the pod is removed, or the agent ends.
    pub(super) async fn supervise(
        &mut self,
        mut updates: watch::Receiver<PodUpdate>,
        mut pod_events: mpsc::UnboundedReceiver<PodEvent>,
    ) {
        let mut backoff = BACKOFF.start();
        loop {
            // The panic may have interrupted an action and left the state out of date. That is
            // safe: `run` begins with `adopt`, which corrects the state by the containers in the
            // sandbox.
            let run = AssertUnwindSafe(self.run(&mut updates, &mut pod_events));
            let Err(panic) = run.catch_unwind().await else { return };
            let panic_message = panic_message(panic.as_ref());
            let pause = backoff.next_exact_delay();
            error!(panic_message, "pod worker panicked; restarting it in {pause:?}");
            let message = format!("internal error in Pontoon, please report it: {panic_message}");
            self.recorder.warn(&self.pod, None, "InternalError", message);
            tokio::time::sleep(pause).await;
            self.reset();
        }
    }

    /// Aborts all background tasks: probes, hooks, terminations and pulls. `adopt` restarts the
    /// probes. The next plan restarts terminations and pulls, since none is marked as in progress.
    fn reset(&mut self) {
        self.tasks.clear();
        self.pulls.abort();
        for container_state in self.state.containers.values_mut() {
            container_state.stopping = false;
            if container_state.image == ImageState::Pulling {
                container_state.image = ImageState::Unknown;
            }
        }
    }
}

/// The message of a panic: a `String` if `panic!` had arguments to format, otherwise a `&str`.
fn panic_message(panic: &(dyn std::any::Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message")
}
