//! Replaces a standby's data with a base backup of the primary.
//!
//! The old data stays in place, and its server keeps running, until the new copy is complete. So
//! an administrator can still choose it if the primary is lost meanwhile.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use pontoon_backoff::Schedule;
use pontoon_failover::{Database, Report, Status};
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::postgres_pair::{Progress, Record, ServerProblem};
use pontoon_mounts::{ReplacedVolume, Replacement};
use pontoon_postgres_driver::Upstream;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument, info, warn};

use super::{OBSERVE_INTERVAL, SeatTask, Turn};
use crate::blocking;
use crate::error::StepError;
use crate::files::Membership;
use crate::node::StandbyNode;
use crate::order::Order;
use crate::pods::{HELPER, SeatPod};

/// The first attempts often fail, because the primary's node has yet to admit this pod. Each later
/// one costs the primary a checkpoint.
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(200), Duration::from_secs(60));
/// What a copy leaves free on the disk.
const RESERVE_BYTES: u64 = 64 << 20;
/// How long a finished copy waits for the server's next start.
const SWAP_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause after a complete copy, which grows while none leads to a working standby. Even after
/// the first, the pod may still show for a moment that it has no data.
const REPEAT_BACKOFF: Schedule = Schedule::new(Duration::from_secs(10), Duration::from_secs(3600));
/// If the server needs yet another copy after this many, the report says so.
const UNUSED_COPIES_MAX: u32 = 2;
const SWAP_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct RebuildState {
    copying: Option<Copying>,
    /// Whether no helper and no unfinished copy is left, not even by an earlier daemon.
    is_clean: bool,
    /// The copies that have failed in a row.
    failures: u32,
    /// The complete copies since the server was last promotable, or the primary.
    unused_copies: u32,
    is_futile: bool,
}

impl RebuildState {
    pub(super) fn problem(&self) -> Option<ServerProblem> {
        self.is_futile.then(|| ServerProblem::Unsuitable {
            message:
                "the standby can't follow the primary, even after several new copies; see the \
                      logs of both database servers"
                    .to_owned(),
        })
    }
}

struct Copying {
    link: u64,
    began: Instant,
    /// The copied bytes, and all bytes.
    progress: watch::Receiver<(u64, u64)>,
    /// `None` once the copy is complete.
    task: Option<AbortOnDropHandle<Result<(), StepError>>>,
}

impl SeatTask {
    pub(super) async fn rebuild(
        &mut self,
        order: &Order,
        record: &Record,
        database: Database,
    ) -> Turn {
        self.state.rebuild.is_futile = self.state.rebuild.unused_copies >= UNUSED_COPIES_MAX;
        let status = self.state.candidate.map_or(Status::Unavailable, Status::Disconnected);
        self.state.report.report = Some(Report { epoch: record.epoch, status });
        if self.state.rebuild.copying.as_ref().is_some_and(|it| it.link != record.link) {
            self.discard_copy().await;
        }
        let Some(copying) = &mut self.state.rebuild.copying else {
            self.begin_copy(order, record, database);
            return Ok(OBSERVE_INTERVAL);
        };

        let (copied_bytes, total_bytes) = *copying.progress.borrow();
        self.state.report.progress = Some(Progress::Copying { copied_bytes, total_bytes });
        if let Some(task) = copying.task.take_if(|task| task.is_finished()) {
            let took = copying.began.elapsed();
            if let Err(error) =
                task.await.unwrap_or_else(|fault| Err(StepError::Copy(fault.into())))
            {
                self.back_off();
                self.discard_copy().await;
                return Err(error);
            }
            info!(epoch = record.epoch, total_bytes, ?took, "copied the database from the primary");
        } else if copying.task.is_some() {
            if copied_bytes > total_bytes / 10 {
                self.state.failure = None;
            }
            return Ok(OBSERVE_INTERVAL);
        }
        self.replace_data(order, record).await
    }

    /// Does nothing until the primary has opened the record's link.
    fn begin_copy(&mut self, order: &Order, record: &Record, database: Database) {
        let is_served = order.trusted_record().is_some_and(|stored| stored.epoch == record.epoch)
            && matches!(
                order.pair.status_of(&record.primary.node),
                Some(Status::Unconfirmed { .. })
            );
        // A run that the record doesn't name yet is about to get another link.
        let named_run = record.standby.as_ref().and_then(|standby| standby.run);
        let is_new_run = matches!(database, Database::Running(it) if Some(it.run) != named_run);
        let pod = self.server.pod().filter(|pod| pod.sandbox.is_some() && !pod.is_terminating);
        let (Some(pod), Some(upstream)) = (pod, order.upstream(record)) else { return };
        if !is_served || is_new_run || self.is_backing_off() {
            return;
        }

        info!(epoch = record.epoch, from = %upstream.address, "copying the database from the primary");
        let (sender, progress) = watch::channel((0, 0));
        let job = CopyJob {
            node: self.node.clone(),
            pod: pod.clone(),
            replacement: self.replacement(&order.membership, Some(order)),
            upstream,
            link: record.link,
            progress: sender,
        };
        let task = Some(AbortOnDropHandle::new(tokio::spawn(job.run().in_current_span().boxed())));
        let state = &mut self.state.rebuild;
        state.copying = Some(Copying { link: record.link, began: Instant::now(), progress, task });
        state.is_clean = false;
    }

    fn back_off(&mut self) {
        let pause = BACKOFF.delay(self.state.rebuild.failures);
        self.state.rebuild.failures = self.state.rebuild.failures.saturating_add(1);
        self.state.retry_at = Some(Instant::now() + pause);
    }

    /// Without an order, it can only be discarded. Named volumes belong to the namespace `default`,
    /// so a seat in another one never gets to them.
    fn replacement(&self, membership: &Membership, order: Option<&Order>) -> Replacement {
        let Membership { seat, volume, claim, .. } = membership;
        let volume = match claim {
            None if seat.namespace == NAMESPACE_DEFAULT => ReplacedVolume::Named(volume.clone()),
            _ => ReplacedVolume::Claimed {
                namespace: seat.namespace.clone(),
                name: claim.clone().unwrap_or_default(),
                objects: order.and_then(|order| order.claim.clone()),
            },
        };
        Replacement::new(&self.node.data_dir, volume)
    }

    /// A newer record may have chosen the old data, so this one must still be the current one.
    async fn replace_data(&mut self, order: &Order, record: &Record) -> Turn {
        let current = self.current_pair(&order.membership).await?;
        let current = current.filter(|pair| pair.status.recovery.is_none());
        if current.as_ref().and_then(|pair| pair.active_record()).map(|it| it.epoch)
            != Some(record.epoch)
        {
            return Err(StepError::Outdated);
        }

        // The old server is about to go, so nobody may choose it any more.
        self.state.report.report =
            Some(Report { epoch: record.epoch, status: Status::Unavailable });
        self.state.candidate = None;
        self.publish(order);

        let began = Instant::now();
        let swapped = self.swap(order).await;
        let state = &mut self.state.rebuild;
        self.state.retry_at = Some(Instant::now() + REPEAT_BACKOFF.delay(state.unused_copies));
        state.failures = 0;
        state.is_futile = false;
        state.unused_copies += u32::from(swapped.is_ok());
        self.discard_copy().await;
        swapped.map_err(StepError::Copy)?;
        self.server.note_new_copy();
        info!(epoch = record.epoch, took = ?began.elapsed(), "replaced the standby's data");
        Ok(Duration::ZERO)
    }

    /// Restarts the server until the pod's worker has put the new data in place.
    async fn swap(&mut self, order: &Order) -> io::Result<()> {
        // A copy that was never used has nothing of its own, and would push out data that has.
        let was_used = self.state.rebuild.unused_copies == 0;
        let replacement =
            self.replacement(&order.membership, Some(order)).keeping_old_data(was_used);
        let mut done = self.node.members.request_swap(&self.id, replacement);
        let deadline = Instant::now() + SWAP_TIMEOUT;
        loop {
            // In this order, so that a server on the new data is never stopped.
            self.server.update(self.node.pods.find(&self.id, &order.membership.volume));
            match done.try_recv() {
                Ok(result) => return result,
                Err(TryRecvError::Closed) => {
                    return Err(io::Error::other("the server did not restart"));
                }
                Err(TryRecvError::Empty) if Instant::now() > deadline => {
                    self.node.members.withdraw_swap(&self.id);
                }
                Err(TryRecvError::Empty) => {
                    self.server.restart(&*self.node.pods).await;
                    self.server.finish_stop().await;
                }
            }
            tokio::time::sleep(SWAP_INTERVAL).await;
        }
    }

    /// Ends the backoff once the copy has been of use.
    pub(super) fn note_use_of_copy(&mut self, record: &Record) {
        if record.is_promotable() || record.primary.node == self.node.name {
            self.state.rebuild.is_futile = false;
            self.state.rebuild.failures = 0;
            self.state.rebuild.unused_copies = 0;
            self.state.retry_at = None;
        }
    }

    /// The server needs no new data, or none any more.
    pub(super) async fn cancel_rebuild(&mut self) {
        if !self.state.rebuild.is_clean {
            self.discard_copy().await;
        }
    }

    async fn discard_copy(&mut self) {
        if let Some(task) = self.state.rebuild.copying.take().and_then(|copying| copying.task) {
            info!("abandoning the copy of the database");
            task.abort();
            drop(task.await);
        }
        self.state.report.progress = None;
        self.state.rebuild.is_clean = true;
        if let Some(pod) = self.server.pod() {
            pod.remove_helper().await;
        }

        let Some(membership) = &self.membership else { return };
        let replacement = self.replacement(membership, None);
        if let Err(error) = blocking(move || replacement.discard()).await {
            warn!(%error, "cannot remove an unfinished copy of the database");
        }
    }
}

/// One attempt to copy the primary.
struct CopyJob {
    node: Arc<StandbyNode>,
    pod: SeatPod,
    replacement: Replacement,
    upstream: Upstream,
    link: u64,
    progress: watch::Sender<(u64, u64)>,
}

impl CopyJob {
    /// The copy is durable when this returns.
    async fn run(self) -> Result<(), StepError> {
        self.pod.remove_helper().await;
        let replacement = self.replacement.clone();
        let directory = blocking(move || replacement.begin()).await.map_err(StepError::Copy)?;
        self.node.pods.start_helper(&self.pod, directory).await.map_err(StepError::Copy)?;

        let driver = self.pod.driver(HELPER).ok_or(StepError::Outdated)?;
        let on_progress = |copied, total| _ = self.progress.send_replace((copied, total));
        tokio::select! {
            copied = driver.base_backup(&self.upstream, self.link, on_progress) => copied?,
            error = self.watch_space() => return Err(error),
        }
        self.pod.remove_helper().await;

        let replacement = self.replacement.clone();
        blocking(move || replacement.sync()).await.map_err(StepError::Copy)
    }

    /// Returns when the rest of the copy doesn't fit on the disk.
    async fn watch_space(&self) -> StepError {
        let mut progress = self.progress.subscribe();
        loop {
            let (copied, total) = *progress.borrow_and_update();
            let needed = total.saturating_sub(copied).saturating_add(RESERVE_BYTES);
            let replacement = self.replacement.clone();
            match blocking(move || replacement.make_room(needed)).await {
                Ok(free) if free < needed => {
                    let needed_bytes = needed.saturating_add(copied);
                    return StepError::NoSpace {
                        needed_bytes,
                        free_bytes: free.saturating_add(copied),
                    };
                }
                Ok(_) => {}
                Err(error) => return StepError::Copy(error),
            }
            // This job has the sender.
            drop(progress.changed().await);
        }
    }
}
