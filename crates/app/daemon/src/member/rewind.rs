//! Decides when this node checks for a [restored disk](pontoon_rewind) and advances its counter.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http::Method;
use jiff::Timestamp;
use pontoon_agent_state::Assignments;
use pontoon_backoff::Schedule;
use pontoon_cluster::rpc::RpcError;
use pontoon_deletions::State;
use pontoon_rewind::{Hold, Managers, PATH, Request, Response, RewindRecords, Tracker};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::ClusterMember;

/// How often the counter of an idle node advances. A younger snapshot may go unnoticed.
const IDLE_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// The shortest interval on a busy node. It grows with the cluster, to limit the store's writes.
const BUSY_INTERVAL: Duration = Duration::from_secs(5);
const BUSY_INTERVAL_PER_NODE: Duration = Duration::from_secs(1);
/// A restored store can't tell that it's old, so a starting manager gives workers time to report.
const WORKERS_GRACE: Duration = Duration::from_secs(15);
const STORE_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(100), Duration::from_secs(5));

impl Managers for ClusterMember {
    fn send(&self, request: Request) -> BoxFuture<'_, Result<Response, RpcError>> {
        Box::pin(async move {
            let own = self.inner.manager.as_ref().filter(|own| own.quorum.stall_reason().is_none());
            let Some(manager) = own else {
                return self.inner.client.call(Method::POST, PATH, &request).await;
            };
            let records = RewindRecords::new(&manager.objects);
            let node = self.membership().record();
            let response = timeout(STORE_TIMEOUT, records.handle(&node, request)).await;
            response.map_err(|_| RpcError::unavailable("the store did not respond"))?
        })
    }
}

/// The hold on deletions, according to a node's assignments.
pub(super) fn hold(assignments: &Assignments) -> Option<Hold> {
    Hold::of(assignments.system.as_ref()?)
}

/// Never returns.
pub(super) async fn run(member: ClusterMember) {
    let tracker = Tracker::load(&member.inner.config.data_dir);
    let seen = Arc::clone(&member.inner.assignments.borrow());
    let membership = member.membership();
    let has_workers = seen.nodes.len() > membership.managers.len();
    let needs_grace = member.inner.manager.is_some() && has_workers && !tracker.is_new();
    let now = Instant::now();
    let grace_end = needs_grace.then(|| now + WORKERS_GRACE);
    let mut task = Task { member, tracker, seen, grace_end, advanced: now, next_advance: now };

    let mut backoff = BACKOFF.start();
    loop {
        if let Err(error) = task.check().await {
            tracing::debug!(error = error.message, "cannot compare the disk with the store");
            tokio::select! {
                () = sleep(backoff.next_delay()) => {}
                () = pontoon_deletions::reconnected() => {}
            }
        } else {
            backoff.reset();
            task.wait().await;
        }
    }
}

struct Task {
    member: ClusterMember,
    tracker: Tracker,
    seen: Arc<Assignments>,
    grace_end: Option<Instant>,
    advanced: Instant,
    next_advance: Instant,
}

impl Task {
    /// Updates what the node may delete, and advances the counter if that is due.
    async fn check(&mut self) -> Result<(), RpcError> {
        let now = Instant::now();
        self.grace_end = self.grace_end.filter(|end| now < *end);
        let checked = self.tracker.check(&self.member).await;
        let assignments = Arc::clone(&self.member.inner.assignments.borrow());
        let is_announced = hold(&assignments).is_some();
        let stored = match checked {
            Ok(stored) => stored,
            Err(error) => {
                if is_announced || self.tracker.is_held() {
                    pontoon_deletions::set(State::Held);
                }
                return Err(error);
            }
        };
        pontoon_deletions::set(match (self.tracker.is_held(), self.grace_end) {
            (true, _) => State::Held,
            (false, Some(_)) => State::Unchecked,
            (false, None) => State::Allowed,
        });

        if now >= self.next_advance {
            self.advanced = now;
            self.next_advance = now + IDLE_INTERVAL;
            if let Err(error) = self.tracker.advance(&self.member, stored, Timestamp::now()).await {
                tracing::info!(error = error.message, "cannot advance the disk counter");
            }
        }
        Ok(())
    }

    /// Waits until there is a reason for another check.
    async fn wait(&mut self) {
        let mut assignments = self.member.inner.assignments.clone();
        loop {
            let newest = Arc::clone(&assignments.borrow_and_update());
            let has_new_settings = newest.system != self.seen.system;
            if !newest.pods.keys().eq(self.seen.pods.keys()) {
                self.advance_soon();
            }
            self.seen = newest;
            if has_new_settings {
                return;
            }

            let due = self.grace_end.map_or(self.next_advance, |end| end.min(self.next_advance));
            tokio::select! {
                () = sleep_until(due) => return,
                () = pontoon_deletions::reconnected() => return,
                () = pontoon_deletions::new_data() => self.advance_soon(),
                Ok(()) = assignments.changed() => {}
            }
        }
    }

    fn advance_soon(&mut self) {
        let nodes = u32::try_from(self.seen.nodes.len()).unwrap_or(u32::MAX);
        let interval = (BUSY_INTERVAL_PER_NODE * nodes).clamp(BUSY_INTERVAL, IDLE_INTERVAL);
        self.next_advance = self.advanced + interval;
    }
}
