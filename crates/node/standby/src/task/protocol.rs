//! One turn of the protocol: notes the record, observes the server, and takes the next step.

use std::time::Duration;

use futures::FutureExt;
use pontoon_failover::node::{Mark, Step, accepts_clients, next};
use pontoon_failover::{Candidate, Database, Report, Server, Status};
use pontoon_model::postgres_pair::{Note, Record};
use pontoon_model::signal::SIGKILL;
use pontoon_postgres_driver::{Error as DriverError, Upstream};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument, info};

use super::{OBSERVE_INTERVAL, SeatTask, Turn};
use crate::error::StepError;
use crate::files::Membership;
use crate::order::Order;

/// For a while after a new record, each observation may be the one that writes are waiting for.
const HURRIED_INTERVAL: Duration = Duration::from_millis(20);
/// Each observation of a server without a session starts a process.
const STARTING_INTERVAL: Duration = Duration::from_millis(100);
const HURRY: Duration = Duration::from_secs(2);
/// How long a primary that has lost its standby keeps its clients. Usually it gets the permission to
/// go on alone by then, and they only notice a delay.
const CUT_OFF_DELAY: Duration = Duration::from_secs(2);
/// A promotable standby that has no connection for this long reports the primary as stalled: that
/// has acknowledged nothing meanwhile, and its node has not asked to go on alone.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct ProtocolState {
    noted_at: Option<Instant>,
    /// Whether the last observation has found a running server.
    is_running: bool,
    /// Since when the primary's commits wait for a standby that is gone.
    blocked_since: Option<Instant>,
    /// Since when the promotable standby has no connection.
    disconnected_since: Option<Instant>,
    marking: Option<Marking>,
    /// The last step, to notice one that has no effect.
    last_step: Option<Step<String>>,
}

/// [`Step::Mark`] waits for checkpoints, so it runs beside the task.
struct Marking {
    run: u64,
    link: u64,
    began: Instant,
    task: AbortOnDropHandle<Result<Option<Mark>, DriverError>>,
}

impl SeatTask {
    pub(super) async fn act(&mut self, order: &Order) -> Turn {
        let note = self.adopt_record(order).await?;
        let record = &note.record;
        let is_primary = record.primary.node == self.node.name;
        if !is_primary {
            self.state.report.accepts_clients = false;
            self.set_gate(order, false).await?;
        }

        self.note_use_of_copy(record);

        let upstream = order.upstream(record).filter(|_| !is_primary);
        let database = self.server.observe(record, upstream.as_ref()).boxed().await;
        self.state.protocol.is_running = matches!(database, Some(Database::Running(_)));
        self.state.report.stalled_run =
            record.primary.run.filter(|_| self.is_stalled(record, database));
        let Some(database) = database else { return Ok(self.interval()) };
        self.note_candidate(database);
        let step = next(&self.node.name, record, Some(&note), database);
        if let Step::Report(report) = step {
            self.state.report.report = Some(report);
        }
        self.admit_clients(order, record, database).await?;

        if !matches!(step, Step::Mark(_)) {
            self.state.protocol.marking = None;
        }
        let last_step = self.state.protocol.last_step.replace(step.clone());
        let pause = match (step, database) {
            (Step::Rebuild, _) => return self.rebuild(order, record, database).boxed().await,
            (Step::Report(_), _) => {
                self.state.failure = None;
                self.interval()
            }
            (Step::Mark(link), Database::Running(server)) => {
                self.mark(&note, server.run, link).await?
            }
            (step, Database::Running(server)) => {
                // Clients needn't wait for the steps that follow a promotion.
                self.publish(order);
                self.perform(order, &step, &server, record, upstream.as_ref()).boxed().await?;
                if last_step == Some(step) { HURRIED_INTERVAL } else { Duration::ZERO }
            }
            _ => self.interval(),
        };

        self.cancel_rebuild().await;
        if self.state.protocol.is_running && !pause.is_zero() {
            self.server.maintain().await;
        }
        Ok(pause)
    }

    /// Returns the note, after it has got the order's record if that is newer.
    async fn adopt_record(&mut self, order: &Order) -> Result<Note, StepError> {
        let note = self.membership.as_ref().and_then(|membership| membership.note.clone());
        let Some(record) = order.trusted_record() else { return note.ok_or(StepError::Outdated) };
        let Step::SaveNote(new) = next(&self.node.name, record, note.as_ref(), Database::Stopped)
        else {
            return note.ok_or(StepError::Outdated);
        };

        let began = Instant::now();
        if let Err(error) = self.save_note(new.clone()).await {
            // A full disk has usually stopped the server too, and the other one waits to hear that.
            if self.server.driver().is_none() {
                let report = Report { epoch: record.epoch, status: Status::Unavailable };
                self.state.report.report = Some(report);
            }
            if self.server.driver().is_none() || record.primary.node != self.node.name {
                self.state.report.accepts_clients = false;
                self.set_gate(order, false).await?;
            }
            return Err(error);
        }
        info!(
            epoch = record.epoch,
            phase = ?record.phase,
            primary = record.primary.node,
            term = record.term,
            link = record.link,
            took = ?began.elapsed(),
            "noted a new record of the database"
        );
        self.state.report.prepared_run = None;
        self.state.protocol.noted_at = Some(Instant::now());
        self.state.protocol.disconnected_since = None;
        Ok(new)
    }

    async fn save_note(&mut self, note: Note) -> Result<(), StepError> {
        let membership = self.membership.clone().ok_or(StepError::Outdated)?;
        self.save(Membership { note: Some(note), ..membership }).await
    }

    fn interval(&self) -> Duration {
        let is_hurried = self.state.protocol.noted_at.is_some_and(|at| at.elapsed() < HURRY);
        match (is_hurried, self.state.protocol.is_running) {
            (true, true) => HURRIED_INTERVAL,
            (true, false) => STARTING_INTERVAL,
            (false, _) => OBSERVE_INTERVAL,
        }
    }

    pub(super) fn note_candidate(&mut self, database: Database) {
        self.state.candidate = match database {
            Database::Running(server) if !server.is_writable => {
                Some(Candidate { run: server.run, copy: server.copy })
            }
            _ => None,
        };
    }

    /// Whether this node sees the record's primary make no progress.
    fn is_stalled(&mut self, record: &Record, database: Option<Database>) -> bool {
        if record.primary.node == self.node.name {
            return self.server.driver().is_some_and(|driver| driver.is_stalled());
        }
        let is_disconnected = record.is_promotable()
            && matches!(database, Some(Database::Running(server)) if !server.is_receiving);
        lasts(&mut self.state.protocol.disconnected_since, is_disconnected, STALL_TIMEOUT)
    }

    /// The gate opens before the report says so. It closes after that, which can take a while, and
    /// a failover waits for the report.
    async fn admit_clients(
        &mut self,
        order: &Order,
        record: &Record,
        database: Database,
    ) -> Result<(), StepError> {
        let (accepts, could_accept) = match database {
            Database::Running(server) => {
                let patient = Server { is_standby_overdue: false, ..server };
                let accepts = |server| accepts_clients(&self.node.name, record, server);
                (accepts(&server), accepts(&patient))
            }
            Database::Stopped | Database::Unusable => (false, false),
        };
        let is_blocked = could_accept && !accepts;
        let is_cut_off = lasts(&mut self.state.protocol.blocked_since, is_blocked, CUT_OFF_DELAY);
        let is_open = could_accept && !is_cut_off;

        self.state.report.accepts_clients &= is_open;
        if !is_open {
            self.publish(order);
        }
        self.set_gate(order, is_open).await?;
        self.state.report.accepts_clients = is_open;
        // The managers send no clients to a server whose status is from an earlier term.
        self.state.report.report.take_if(|report| is_open && report.epoch < record.term);
        Ok(())
    }

    async fn perform(
        &mut self,
        order: &Order,
        step: &Step<String>,
        server: &Server,
        record: &Record,
        upstream: Option<&Upstream>,
    ) -> Result<(), StepError> {
        let (Some(driver), Some(pod)) = (self.server.driver(), self.server.pod().cloned()) else {
            return Ok(());
        };
        let is_restart = *step == Step::Restart;
        if is_restart {
            self.node.pods.skip_restart_delay(&pod);
        }

        let began = Instant::now();
        // This saves time. No client is sent here before the report, and the next turn checks the gate.
        let open_gate = async {
            if *step == Step::Promote {
                drop(self.set_gate(order, true).await);
            }
        };
        let (result, ()) =
            tokio::join!(driver.perform(server.run, step, record, upstream), open_gate);
        if is_restart {
            if result.is_err() {
                pod.signal(SIGKILL).await;
            }
            self.server.note_stop();
        }
        let took = began.elapsed();
        info!(epoch = record.epoch, ?step, ?took, failed = result.is_err(), "took a step");
        result?;
        Ok(())
    }

    /// Begins the step, or saves its result.
    async fn mark(&mut self, note: &Note, run: u64, link: u64) -> Turn {
        let marking = &mut self.state.protocol.marking;
        marking.take_if(|marking| (marking.run, marking.link) != (run, link));
        if let Some(Marking { began, task, .. }) = marking.take_if(|it| it.task.is_finished()) {
            let Some(mark) = task.await.unwrap_or(Ok(None))? else { return Ok(OBSERVE_INTERVAL) };
            self.save_note(Note { record: note.record.clone(), mark: Some(mark) }).await?;
            info!(epoch = note.record.epoch, ?mark, took = ?began.elapsed(), "commits wait for the standby");
            return Ok(Duration::ZERO);
        }

        if let (None, Some(driver)) = (&*marking, self.server.driver()) {
            let record = note.record.clone();
            let work = async move { driver.perform(run, &Step::Mark(link), &record, None).await };
            let task = AbortOnDropHandle::new(tokio::spawn(work.in_current_span().boxed()));
            *marking = Some(Marking { run, link, began: Instant::now(), task });
        }
        Ok(self.interval())
    }
}

/// Whether a condition has held for this long. `since` is when it began.
fn lasts(since: &mut Option<Instant>, holds: bool, duration: Duration) -> bool {
    *since = holds.then(|| since.unwrap_or_else(Instant::now));
    since.is_some_and(|since| since.elapsed() >= duration)
}
