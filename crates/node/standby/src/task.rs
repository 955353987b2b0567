//! The task of one seat. Each turn looks at the newest order, does one thing, and reports.

mod membership;
mod protocol;
mod rebuild;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use pontoon_agent_state::{Assignments, Report};
use pontoon_backoff::Schedule;
use pontoon_failover::Candidate;
use pontoon_model::postgres_pair::{Recalled, ServerProblem, ServerReport};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, watch};
use tokio::time::Instant;
use tracing::{info, warn};

use crate::blocking;
use crate::error::StepError;
use crate::files::Membership;
use crate::members::SeatId;
use crate::node::StandbyNode;
use crate::order::{Duty, Order, duty, seats};
use crate::outbox::{Outbox, without_positions};
use crate::server::SeatServer;

/// How often a server is observed. PostgreSQL has no event for a lost connection.
const OBSERVE_INTERVAL: Duration = Duration::from_millis(200);
/// How often a task looks again that only waits for a manager or for its pod.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_BACKOFF: Schedule = Schedule::new(Duration::from_millis(100), Duration::from_secs(1));
/// How long steps must fail before the report says so.
const FAILURE_TOLERANCE: Duration = Duration::from_secs(5);

/// The pause before the next turn, unless something happens.
type Turn = Result<Duration, StepError>;

pub(crate) struct SeatTask {
    node: Arc<StandbyNode>,
    id: SeatId,
    /// What is on the disk.
    membership: Option<Membership>,
    server: SeatServer,
    state: PairState,
}

/// What the task has seen of one pair. A new daemon does without it.
#[derive(Default)]
struct PairState {
    /// The pair's UID and first epoch.
    pair: Option<(String, u64)>,
    report: ServerReport,
    /// The server, if it was last seen running and read-only.
    candidate: Option<Candidate>,
    outbox: Outbox,
    logged: ServerReport,
    failure: Option<Failure>,
    /// No slow work begins before this time.
    retry_at: Option<Instant>,
    protocol: protocol::ProtocolState,
    rebuild: rebuild::RebuildState,
}

/// A series of failed steps.
struct Failure {
    count: u32,
    shown_from: Instant,
    problem: ServerProblem,
}

impl SeatTask {
    pub(crate) fn new(node: Arc<StandbyNode>, id: SeatId, membership: Option<Membership>) -> Self {
        Self { node, id, membership, server: SeatServer::default(), state: PairState::default() }
    }

    /// Runs until the seat has neither a pair nor a file.
    pub(crate) async fn run(mut self, mut assignments: watch::Receiver<Arc<Assignments>>) {
        // Without a manager's word, the server, its settings and its gate stay as they are.
        if assignments.wait_for(|all| all.complete).await.is_err() {
            return;
        }
        let mut pod_reports = self.node.reports.subscribe();
        loop {
            let order = Order::find(&assignments.borrow_and_update(), &self.node.name, &self.id);
            let duty = duty(order.as_ref(), self.membership.as_ref());
            if duty == Duty::End {
                return;
            }

            let pause = match self.turn(duty, order.as_ref()).await {
                Ok(pause) => pause,
                Err(error) => RETRY_BACKOFF.delay(self.note_failure(&error)),
            };
            if let Some(order) =
                order.as_ref().filter(|_| !matches!(duty, Duty::Leave | Duty::Wait))
            {
                self.publish(order);
            }
            if pause.is_zero() {
                tokio::task::yield_now().await;
                continue;
            }
            let seen = order.as_ref().map(|order| Arc::as_ptr(&order.pair).addr());
            let is_news = |all: &Arc<Assignments>| {
                let found = seats(all, &self.node.name).find(|(id, _)| *id == self.id);
                found.map(|(_, pair)| Arc::as_ptr(pair).addr()) != seen
            };
            tokio::select! {
                is_open = assignments.wait_for(is_news).map(|all| all.is_ok()) => if !is_open { return },
                () = pod_changed(&mut pod_reports, &self.id.namespace) => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    fn turn<'a>(&'a mut self, duty: Duty, order: Option<&'a Order>) -> BoxFuture<'a, Turn> {
        Box::pin(async move {
            self.find_pod(order);
            self.server.finish_stop().await;
            let Some(order) = order.filter(|_| duty != Duty::Leave) else {
                return self.leave().boxed().await;
            };
            if duty == Duty::Wait || !self.server.is_known() {
                return Ok(IDLE_INTERVAL);
            }

            self.begin_pair(order);
            match duty {
                Duty::Release => self.release(order).boxed().await,
                Duty::Join => self.join(order).boxed().await,
                Duty::Found => self.found(order).boxed().await,
                Duty::Act => self.act(order).boxed().await,
                Duty::End | Duty::Leave | Duty::Wait => Ok(IDLE_INTERVAL),
            }
        })
    }

    fn find_pod(&mut self, order: Option<&Order>) {
        if let Some(seat) = self.membership.as_ref().or(order.map(|order| &order.membership)) {
            self.server.update(self.node.pods.find(&self.id, &seat.volume));
        }
    }

    /// Begins with what an earlier daemon has reported, so that its restart changes nothing.
    fn begin_pair(&mut self, order: &Order) {
        let pair = Some((order.membership.uid.clone(), order.membership.first_epoch));
        if self.state.pair != pair {
            let report =
                order.pair.status.reports.get(&self.node.name).cloned().unwrap_or_default();
            let report = ServerReport { stalled_run: None, progress: None, ..report };
            self.state = PairState { pair, report, ..PairState::default() };
        }
    }

    /// Writes the seat's file, which is durable when this returns.
    async fn save(&mut self, membership: Membership) -> Result<(), StepError> {
        let (saved, data_dir) = (membership.clone(), self.node.data_dir.clone());
        blocking(move || saved.save(&data_dir)).await.map_err(StepError::Note)?;
        self.node.members.add(&membership);
        self.membership = Some(membership);
        Ok(())
    }

    async fn set_gate(&mut self, order: &Order, is_open: bool) -> Result<(), StepError> {
        let peer = order.address_of(&order.pair.other_seat(&self.node.name).node);
        self.server.set_gate(order.pair.spec.port, peer, is_open).await
    }

    fn is_backing_off(&self) -> bool {
        self.state.retry_at.is_some_and(|at| Instant::now() < at)
    }

    /// Returns how many failures came before it.
    fn note_failure(&mut self, error: &StepError) -> u32 {
        let problem = error.to_problem();
        let before = self.state.failure.take();
        if before.as_ref().is_none_or(|before| before.problem != problem) {
            warn!(%error, "a step of the database's standby has failed");
        }

        let count = before.as_ref().map_or(0, |before| before.count.saturating_add(1));
        let shown_from = match before {
            _ if error.is_lasting() => Instant::now(),
            Some(before) => before.shown_from,
            None => Instant::now() + FAILURE_TOLERANCE,
        };
        self.state.failure = Some(Failure { count, shown_from, problem });
        count
    }

    /// Completes the report, and sends it if it's due.
    fn publish(&mut self, order: &Order) {
        let PairState { pair, report, candidate, outbox, logged, failure, rebuild, .. } =
            &mut self.state;
        if pair.as_ref().is_none_or(|(uid, _)| *uid != order.membership.uid) {
            return;
        }
        let now = Instant::now();
        let failure = failure.as_ref().filter(|failure| failure.shown_from <= now);
        let note = self.membership.as_ref().and_then(|membership| membership.note.as_ref());
        let is_ordinary = self.server.lacks_term;
        let recall = |id| Recalled { id, note: note.cloned(), candidate: *candidate, is_ordinary };
        report.recalled = order.pair.status.recovery.clone().map(recall);
        report.problems = Vec::from_iter(failure.map(|failure| failure.problem.clone()));
        report.problems.extend(rebuild.problem());
        report.problems.extend(self.server.warnings.iter().cloned());
        report.lag_bytes = self.server.lag_bytes;
        report.pod_uid = self.server.pod().map(|pod| pod.uid.clone());
        report.address = self.server.pod().and_then(|pod| pod.address);

        if !outbox.is_due(report, order.pair.status.reports.get(&self.node.name), now) {
            return;
        }
        if std::mem::replace(logged, without_positions(report)) != *logged {
            info!(
                epoch = report.report.map(|report| report.epoch),
                status = ?report.report.map(|report| report.status),
                accepts_clients = report.accepts_clients,
                prepared_run = report.prepared_run,
                stalled_run = report.stalled_run,
                is_released = report.is_released,
                "reporting the state of the database server"
            );
        }
        self.node.reports.send(Report::Standby {
            namespace: self.id.namespace.clone(),
            name: order.membership.pair.clone(),
            uid: order.pair.metadata.uid.clone().unwrap_or_default(),
            report: Box::new(report.clone()),
        });
    }
}

/// Returns when a pod in this namespace has a new status, as when its container starts or ends.
async fn pod_changed(reports: &mut broadcast::Receiver<Report>, own: &str) {
    loop {
        match reports.recv().await {
            Ok(Report::PodStatus { namespace, .. }) if namespace == own => break,
            Ok(_) => {}
            Err(RecvError::Lagged(_)) => break,
            Err(RecvError::Closed) => std::future::pending().await,
        }
    }
    *reports = reports.resubscribe();
}
