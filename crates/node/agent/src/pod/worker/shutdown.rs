//! Graceful node shutdown: the pod is removed from its services, then its containers get SIGTERM
//! and the rest of their grace period.

use std::convert::Infallible;
use std::time::Duration;

use jiff::Timestamp;
use tokio::sync::mpsc;

use super::PodWorker;

/// Held by a pod worker until its containers have exited. Nothing is ever sent: when the last guard
/// is dropped, the receiver knows that all containers of the node have exited.
pub(crate) type ShutdownGuard = mpsc::Sender<Infallible>;

impl PodWorker {
    /// Stops all containers by the deadline; none is started afterwards unless this is cancelled.
    pub(super) fn shut_down(&mut self, deadline: Timestamp, guard: ShutdownGuard) {
        self.state.shutdown = Some(deadline);
        self.shutdown_cancelled = false;
        self.shutdown_guards.push(guard);
        // The deadline also applies to containers that are being stopped already.
        let remaining = self.until_shutdown().unwrap_or_default();
        for task in self.tasks.values().filter_map(|tasks| tasks.stop.as_ref()) {
            task.shorten(remaining);
        }
    }

    /// Lets the pod run again after a cancelled shutdown. Until the containers that may have got a
    /// SIGTERM have exited, the pod is not ready, so that they get no new connections.
    pub(super) fn end_cancelled_shutdown(&mut self) {
        let is_stopping = self.state.containers.values().any(|container| container.stopping);
        if self.shutdown_cancelled && !is_stopping {
            self.state.shutdown = None;
        }
    }

    /// The time until the deadline, if the machine is shutting down.
    pub(super) fn until_shutdown(&self) -> Option<Duration> {
        let remaining = self.state.shutdown?.duration_since(self.shared.now());
        Some(Duration::try_from(remaining).unwrap_or_default())
    }

    /// Drops the guards if no container is running.
    pub(super) fn drop_shutdown_guards(&mut self) {
        if !self.state.containers.values().any(super::super::state::TrackedContainer::is_running) {
            self.shutdown_guards.clear();
        }
    }
}
