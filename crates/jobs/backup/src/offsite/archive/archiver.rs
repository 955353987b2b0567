//! The task that archives one database, in rounds.
//!
//! A round asks the server for its WAL position, and uploads the WAL up to there. The slot only
//! advances in the next round, to the end of what the target is known to have. So a leader can die
//! at any point without leaving a hole.

mod bases;
mod seats;
mod tidy;

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_backup_types::{ArchiveRecord, FailureKind, JOB_CHECK, JOB_PRUNE, JobRecord};
use pontoon_cluster::records::new_id;
use pontoon_data_wire::backup::archive::{History, Inspection, ServerState, WalSpan};
use pontoon_data_wire::backup::requests::{JobError, NodeRequest};
use pontoon_data_wire::wal_archive::{
    ArchiveContent, ArchiveSnapshot, ArchiveTags, BaseEnd, DatabaseName, Fork, OTHER_FILES_TAG,
    WalArchive, WalRange, order_tags, timeline_tag,
};
use pontoon_diagnosis::backup::jobs;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use self::bases::{RunningBase, until_finished};
use self::seats::Origin;
use super::POSITIONS_PROTOCOL;
use super::databases::{Server, database_of};
use super::jobs::Destination;
use super::rules::{DIGEST_TAG, Head, Step, awaits_flush, awaits_wal, next_step};
use crate::offsite::coordinator::BackupCoordinator;
use crate::offsite::records::next_failure;

/// How long it can take until a server reports a time as archivable: see [`ServerState::until`].
pub(super) const FLUSH_DELAY: Duration = Duration::from_secs(1);
/// The most windows in a record. A restore still finds the older ones.
const WINDOWS_MAX: usize = 32;

pub(super) struct Round {
    pub server: Box<Server>,
    /// Whether somebody waits for the window to reach the present.
    pub is_forced: bool,
    /// Dropped when the round and the work that it has started are done.
    pub waiter: Option<mpsc::Sender<()>>,
}

/// How a successful round has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Archived {
    Uploaded,
    Idle,
    Standby,
}

/// What the target has.
struct Listing {
    destination: Destination,
    snapshots: Vec<ArchiveSnapshot>,
    /// The records of the last prune and check, either of which can change the list.
    maintenance: [Option<JobRecord>; 2],
}

pub(super) struct Archiver {
    coordinator: BackupCoordinator,
    name: DatabaseName,
    /// `None` whenever the target may have something that this task doesn't know about.
    listing: Option<Listing>,
    /// Set if the newest chain has turned out to be damaged.
    is_chain_broken: bool,
    base: Option<RunningBase>,
    /// The backup of the cluster state that follows a chain's first base backup.
    state_backup: Option<AbortOnDropHandle<()>>,
    /// The last request to keep the standby's slot.
    standby_slot: Option<AbortOnDropHandle<()>>,
    last_tidy: Instant,
    /// The snapshots that the last cleanup has found not to extend their predecessors.
    suspects: BTreeSet<String>,
    /// The recent WAL snapshots that are in the inventory.
    recorded: BTreeSet<String>,
}

/// A time in the future would delay an alert, and is left from before the clock stepped back.
fn earliest(since: Option<Timestamp>, now: Timestamp) -> Timestamp {
    since.map_or(now, |since| since.min(now))
}

impl Archiver {
    pub(super) fn new(coordinator: BackupCoordinator, name: DatabaseName) -> Self {
        Self {
            coordinator,
            name,
            listing: None,
            is_chain_broken: false,
            base: None,
            state_backup: None,
            standby_slot: None,
            last_tidy: Instant::now(),
            suspects: BTreeSet::new(),
            recorded: BTreeSet::new(),
        }
    }

    pub(super) async fn run(mut self, mut rounds: mpsc::Receiver<Round>) {
        let Some(Round { mut server, mut is_forced, waiter }) = rounds.recv().await else { return };
        let mut waiters = Vec::from_iter(waiter);
        loop {
            while let Ok(queued) = rounds.try_recv() {
                server = queued.server;
                is_forced |= queued.is_forced;
                waiters.extend(queued.waiter);
            }
            self.round(&server, std::mem::take(&mut is_forced)).await;
            self.tidy_if_due().await;
            if self.base.is_none() {
                waiters.clear();
            }

            tokio::select! {
                next = rounds.recv() => {
                    let Some(next) = next else { return };
                    server = next.server;
                    is_forced = next.is_forced;
                    waiters.extend(next.waiter);
                }
                result = until_finished(&mut self.base) => {
                    self.finish_base(&server, result, &waiters).await;
                }
            }
        }
    }

    /// The record on the server's volume, unless it is left from an earlier time.
    fn stored_record(&self, server: &Server) -> Option<ArchiveRecord> {
        let cache = self.coordinator.volumes.view.read();
        let record = ArchiveRecord::of(cache.get::<PersistentVolume>(None, &server.volume.volume)?);
        record.filter(|record| !record.is_off && database_of(record) == self.name)
    }

    /// Writes the record if it has changed. Returns whether the store has it.
    async fn store(&self, server: &Server, record: &ArchiveRecord) -> bool {
        self.stored_record(server).as_ref() == Some(record)
            || self.coordinator.write_archive_record(&server.volume.volume, Some(record)).await
    }

    async fn round(&mut self, server: &Server, is_forced: bool) {
        let started = Timestamp::now();
        let revision = self.coordinator.volumes.objects.store().revision();
        let stored = self.stored_record(server);
        // A new server may still be creating its database.
        if stored.is_none() && !server.is_ready && !is_forced {
            return;
        }
        let mut record = stored.unwrap_or_else(|| {
            let DatabaseName { namespace, stack, service } = self.name.clone();
            ArchiveRecord {
                namespace,
                stack,
                service,
                behind_since: Some(started),
                no_window_since: Some(started),
                ..ArchiveRecord::default()
            }
        });
        // Without a record, nothing would ever drop the slot.
        if !self.store(server, &record).await || !self.mark_peer(server).await {
            return;
        }

        match Box::pin(self.archive(server, is_forced, &mut record)).await {
            Ok(archived) => {
                let has_uploaded = archived == Archived::Uploaded;
                record.failure = None;
                record.is_standby = archived == Archived::Standby;
                record.behind_since = has_uploaded.then_some(started);
                record.checked = if has_uploaded { Some(started) } else { record.checked };
                self.save_state_if_missed(server);
                // A standby's backup can start before the position in its tags.
                if archived != Archived::Standby {
                    self.start_base_if_due(server, &record);
                }
            }
            Err(error) => {
                record.behind_since = Some(earliest(record.behind_since, started));
                let failure = next_failure(record.failure.as_ref(), &error, Timestamp::now());
                // An outage must not cost a write in every round.
                if record.failure.as_ref().is_none_or(|last| last.message != failure.message) {
                    tracing::warn!(database = %self.name, error = error.message, "cannot archive WAL");
                    record.failure = Some(failure);
                }
            }
        }
        if is_forced {
            record.checked = Some(started);
            record.requested_revision = Some(revision);
        }
        self.describe_windows(server, &mut record);
        record.no_window_since =
            record.position.is_none().then(|| earliest(record.no_window_since, started));
        self.store(server, &record).await;
    }

    async fn archive(
        &mut self,
        server: &Server,
        is_forced: bool,
        record: &mut ArchiveRecord,
    ) -> Result<Archived, JobError> {
        // The inspection limits the slot, which matters most while the target is down.
        let opened = self.open().await;
        let head = self.head(server);
        let archived = head.as_ref().map(|head| head.range.to);
        let request = Inspection {
            keeps_slot: true,
            archived,
            timeline: head.as_ref().and_then(|head| head.timeline),
            ..Inspection::of(server.location.clone())
        };
        let is_forced =
            is_forced || head.as_ref().is_some_and(|head| awaits_wal(self.snapshots(), head));
        let mut state = self.coordinator.inspect_server(&server.node, &request).await?;
        if state.as_ref().is_some_and(|state| awaits_flush(head.as_ref(), state, is_forced)) {
            tokio::time::sleep(FLUSH_DELAY).await;
            state = self.coordinator.inspect_server(&server.node, &request).await?;
        }
        let Some(mut state) = state else { return Ok(Archived::Standby) };

        let now = Timestamp::now();
        let step = next_step(head.as_ref(), &state, is_forced, now);
        self.keep_standby_slot(server, archived.filter(|_| step != Step::NewChain));
        let destination = opened?;

        let mut origin = Origin::Unrelated;
        match step {
            Step::Idle => return Ok(Archived::Idle),
            Step::NewChain => {
                let until = state.until;
                origin = self.find_origin(server, &mut state).await?;
                // What was flushed at the first inspection still is.
                state.until = state.until.max(until);
                self.end_chain(head.as_ref(), server, &state, &origin, record);
            }
            Step::Extend(_) | Step::NewRun(_) => {}
        }
        // If the upload hangs, this raises the alert.
        record.behind_since.get_or_insert(now);
        self.store(server, record).await;

        let result = self.upload(&destination, server, state, step, origin).await;
        if let Err(error) = &result {
            self.listing = None;
            self.is_chain_broken |=
                matches!(step, Step::Extend(_)) && error.kind == FailureKind::Damaged;
        }
        result.map(|()| Archived::Uploaded)
    }

    fn end_chain(
        &mut self,
        head: Option<&Head>,
        server: &Server,
        state: &ServerState,
        origin: &Origin,
        record: &mut ArchiveRecord,
    ) {
        let is_lost = match origin {
            Origin::Forked(..) => false,
            Origin::Lost => true,
            Origin::Unrelated => head.is_some_and(|head| {
                head.has_lost_wal(state) && server.restored_at.is_none_or(|at| at < head.time)
            }),
        };
        // Without a position, recovery was off or had no window yet.
        let is_hole = record.position.take().is_some() && (is_lost || self.is_chain_broken);
        if is_hole {
            record.hole = Some(Timestamp::now());
        }
        self.base = None;
        tracing::info!(database = %self.name, is_hole, "starting a new chain of WAL");
    }

    async fn upload(
        &mut self,
        destination: &Destination,
        server: &Server,
        state: ServerState,
        step: Step<'_>,
        origin: Origin,
    ) -> Result<(), JobError> {
        let ServerState { until, flushed: to, segments, digest, has_other_files, .. } = state;
        let (fork, history) = match (step, origin) {
            (Step::Extend(head) | Step::NewRun(head), _) => (head.fork.clone(), History::default()),
            (_, Origin::Forked(fork, history)) => (Some(fork), history),
            (_, Origin::Unrelated | Origin::Lost) => (None, History::default()),
        };
        let (chain, archived) = match step {
            Step::Extend(head) | Step::NewRun(head) => (head.chain.clone(), head.range.to),
            Step::NewChain | Step::Idle => {
                (format!("{:013x}", new_id()), fork.as_ref().map_or(to, |fork| fork.lsn))
            }
        };
        let (from, parent) = match step {
            Step::Extend(head) => (head.range.from, Some(head.snapshot.clone())),
            _ => (archived, None),
        };

        // A leader of 0.6.0 doesn't number its chains, so they would count as the oldest.
        let counts_up = self.coordinator.volumes.objects.store().protocol() >= POSITIONS_PROTOCOL;
        let end = BaseEnd { lsn: to, time: until };
        let order = order_tags(self.snapshots(), &chain, (from, end), counts_up);

        let content = ArchiveContent::Wal(WalRange { from, to, until });
        let tags = self.tags(destination, server, chain, content);
        let missing =
            || JobError::new(FailureKind::Node, "the volume lacks the newest WAL segment");
        let mut strings = tags.to_strings();
        strings.extend(order);
        strings.extend(fork.as_ref().map(Fork::tag));
        strings.extend(server.pair.is_some().then(|| timeline_tag(segments.timeline)));
        strings.extend(has_other_files.then(|| OTHER_FILES_TAG.to_owned()));
        strings.push(format!("{DIGEST_TAG}{}", digest.ok_or_else(missing)?));

        let span = WalSpan { segments, from: archived, to, history };
        let request = |job| NodeRequest::Wal { job, span, parent };
        let snapshot =
            self.coordinator.add_to_archive(destination, server, strings, request).await?;
        if let Some(listing) = &mut self.listing {
            listing.snapshots.push(ArchiveSnapshot { snapshot, tags });
        }
        self.is_chain_broken = false;
        Ok(())
    }

    fn tags(
        &self,
        destination: &Destination,
        server: &Server,
        chain: String,
        content: ArchiveContent,
    ) -> ArchiveTags {
        ArchiveTags {
            database: self.name.clone(),
            writer: destination.writer.clone(),
            node: server.node.clone(),
            volume: server.volume.saved.clone(),
            chain,
            content,
        }
    }

    /// Lists the archive, unless the last listing is still valid.
    async fn open(&mut self) -> Result<Destination, JobError> {
        let mut records = jobs(&self.coordinator.volumes.view.read());
        let maintenance = [JOB_PRUNE, JOB_CHECK].map(|job| records.remove(job));
        self.listing.take_if(|listing| listing.maintenance != maintenance);
        if let Some(listing) = &self.listing {
            return Ok(listing.destination.clone());
        }

        let (destination, snapshots) = self.coordinator.open_archive(&self.name).await?;
        self.listing = Some(Listing { destination: destination.clone(), snapshots, maintenance });
        Ok(destination)
    }

    /// Updates the listing without opening the repository again, which derives two keys from its
    /// password. After a failure, the next round does that.
    async fn list_again(&mut self) {
        let Some(listing) = self.listing.take() else { return };
        let listed = self.coordinator.list_archive(&listing.destination, &self.name).await;
        self.listing = listed.ok().map(|snapshots| Listing { snapshots, ..listing });
    }

    fn snapshots(&self) -> &[ArchiveSnapshot] {
        self.listing.as_ref().map_or(&[], |listing| listing.snapshots.as_slice())
    }

    fn head(&self, server: &Server) -> Option<Head> {
        let listing = self.listing.as_ref().filter(|_| !self.is_chain_broken)?;
        Head::of(&listing.snapshots, &listing.destination.writer, &server.volume.saved.uid)
    }

    fn describe_windows(&self, server: &Server, record: &mut ArchiveRecord) {
        let Some(listing) = &self.listing else { return };
        let archive = WalArchive::of(&listing.snapshots, &self.name);
        let windows = archive.windows();
        let newest = &windows[windows.len().saturating_sub(WINDOWS_MAX)..];
        record.windows = newest.iter().map(|window| (window.from, window.until)).collect();

        let growing = self.head(server).filter(|head| archive.reaches(&head.chain, head.range.to));
        record.position = growing.map(|head| head.range.to.0);
    }
}
