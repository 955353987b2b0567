//! Stops containers before the machine shuts down or the node leaves the cluster.

use std::sync::atomic::Ordering;
use std::time::Duration;

use jiff::Timestamp;
use tokio::sync::mpsc;

use super::Agent;
use super::removal::RemovalScope;
use crate::local::outlives_cluster;
use crate::pod::state::after;
use crate::pod::worker::{PodEvent, PodHandle, ShutdownGuard};

/// How long a shutdown waits until the pods of an earlier daemon are adopted, and how often it
/// checks that.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(5);
const ADOPTION_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// The least time that CSI drivers have to stop, after the pods whose volumes they serve.
const DRIVER_GRACE: Duration = Duration::from_secs(1);

impl Agent {
    /// Stops the containers of all pods before the machine shuts down, or those of the cluster
    /// before the node leaves it. Each pod is first removed from its services;
    /// then its containers get SIGTERM and their grace period, at most
    /// `max_grace`. Returns the number of pods after all containers have exited. This agent starts
    /// no container afterwards; the next one resumes the pods.
    pub async fn shut_down(&self, max_grace: Duration, scope: RemovalScope) -> usize {
        let stop = |deadline, guard| PodEvent::Shutdown { deadline, guard };
        let pods = self.stop_containers(max_grace, scope, stop).await;

        self.inner.replicas.leave().await;
        pods
    }

    /// Prepares this node to leave the cluster. Stops the containers of the pods that must not run
    /// on two nodes at the same time, because other nodes replace all its pods as soon as it has
    /// left. Starts no new pods. Returns whether the CSI volumes of those pods are released.
    pub async fn prepare_leave(&self, max_grace: Duration) -> bool {
        let stop = |deadline, guard| PodEvent::Leaving { deadline, guard };
        self.stop_containers(max_grace, RemovalScope::Cluster, stop).await;
        !self.csi().is_releasing()
    }

    /// Reverts one call of [`Self::shut_down`] or [`Self::prepare_leave`], which need not have
    /// returned. The pods run again, unless another call is in force.
    pub fn cancel_shutdown(&self) {
        // Locked, so that the events of a later shutdown come after these.
        let pods = self.lock();
        if self.inner.shutdowns.fetch_sub(1, Ordering::AcqRel) > 1 {
            return;
        }
        self.inner.replicas.stay();
        for handle in pods.values() {
            drop(handle.pod_events.send(PodEvent::Staying));
        }
    }

    /// Sends all pod workers an event with a deadline and a guard, and waits until all guards are
    /// dropped. A worker that has to stop its containers keeps its guard until then. CSI drivers
    /// get theirs last. Returns the number of pods.
    async fn stop_containers(
        &self,
        max_grace: Duration,
        scope: RemovalScope,
        pod_event: impl Fn(Timestamp, ShutdownGuard) -> PodEvent,
    ) -> usize {
        self.inner.shutdowns.fetch_add(1, Ordering::AcqRel);
        // A daemon that has just started adopts its pods first.
        let adopted = async {
            while !self.has_adopted() {
                tokio::time::sleep(ADOPTION_CHECK_INTERVAL).await;
            }
        };
        drop(tokio::time::timeout(ADOPTION_TIMEOUT, adopted).await);
        let deadline = after(Timestamp::now(), max_grace);

        let last = self.pods_behind_volumes();
        let first = |uid: &str, guard| (!last.contains(uid)).then(|| pod_event(deadline, guard));
        let pods = self.stop_some(scope, first).await;
        self.wait_for_released_volumes().await;
        if !last.is_empty() {
            let deadline = deadline.max(after(Timestamp::now(), DRIVER_GRACE));
            self.stop_some(scope, |uid, guard| {
                last.contains(uid).then(|| pod_event(deadline, guard))
            })
            .await;
        }
        pods
    }

    /// Sends the events that `pod_event` has for the pods' uids, and waits for their guards.
    /// Returns the number of all pods in the scope.
    async fn stop_some(
        &self,
        scope: RemovalScope,
        pod_event: impl Fn(&str, ShutdownGuard) -> Option<PodEvent>,
    ) -> usize {
        let (guard, mut all_released) = mpsc::channel(1);
        let pods = {
            let pods = self.lock();
            let is_affected = |handle: &&PodHandle| {
                scope == RemovalScope::Everything || !outlives_cluster(&handle.updates.borrow().pod)
            };
            for handle in pods.values().filter(is_affected) {
                if let Some(pod_event) = pod_event(&handle.id.uid, guard.clone()) {
                    // The pod's worker may have ended already.
                    drop(handle.pod_events.send(pod_event));
                }
            }
            pods.values().filter(is_affected).count()
        };
        drop(guard);
        // Nothing is ever sent: this returns when the last pod worker has dropped its guard.
        all_released.recv().await;
        pods
    }
}
