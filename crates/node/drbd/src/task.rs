//! The task of one copy: it observes, asks the protocol for the next step, takes it, and reports.

mod disk_failures;
mod order;
mod steps;
mod upkeep;

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use pontoon_agent_state::{Assignments, Report};
use pontoon_backoff::{Backoff, Schedule};
use pontoon_model::replicated::{CopyReport, Phase, Recalled, Record, Status, Verification};
use pontoon_model::tunnel::is_tunnel_address;
use pontoon_replication::replica::{self, Device, Disk, Link, Next, Situation};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::warn;

use crate::device::Drbd;
use crate::file_system;
use crate::files::{CopyFiles, Saved};
use crate::link_key::LinkKey;
use crate::node::Node;
use crate::status::DeviceStatus;
use disk_failures::DiskFailures;
pub(crate) use order::{Order, Orders};
use upkeep::FileSystemWork;

const ERROR_BACKOFF: Schedule = Schedule::new(Duration::from_millis(100), Duration::from_secs(10));
/// After this many errors in a row, the copy counts as unfit.
const ERRORS_TOLERATED: u32 = 4;
/// The pauses between links that do not lead to a mirrored volume.
const LINK_BACKOFF: Schedule = Schedule::new(Duration::from_millis(100), Duration::from_secs(60));
/// After this many failures of DRBD's metadata, the mirror starts over.
const FAILURES_MAX: u32 = 4;
const FAILING_DISK: &str = "its disk keeps failing; see the kernel's log";
/// How long a copy waits for the managers when the machine shuts down.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(20);
/// How often a copy looks for the pods to be gone, reports progress, and checks itself at rest.
const USERS_INTERVAL: Duration = Duration::from_millis(200);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);
const REST_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct CopyTask {
    node: Arc<Node>,
    volume: String,
    files: CopyFiles,
    /// `None` without a copy, and before the note is read.
    saved: Option<Saved>,
    is_loaded: bool,
    /// See [`Situation::retired`].
    retired: u64,
    /// Whether the copy counts in [`Node::in_kernel`].
    is_counted: bool,
    errors: Backoff,
    key: Option<LinkKey>,
    links: Backoff,
    /// The attempts to attach that have failed, and the links that have not led to a resync.
    failures: u32,
    disk_failures: DiskFailures,
    /// When the last link began, until it has connected.
    connecting_since: Option<Instant>,
    /// When the next link may be offered.
    offer_from: Instant,
    leaving_since: Option<Instant>,
    file_system: FileSystemWork,
    /// The comparison that runs, and the result of the last one.
    verifying: Option<u64>,
    verified: Option<Verification>,
}

/// What a pass leads to.
enum Outcome {
    Again,
    /// Nothing to do until something changes, or for this long.
    Wait(Duration),
    /// The node has no more to do with the volume.
    Done,
}

impl CopyTask {
    pub(crate) fn new(node: Arc<Node>, volume: String) -> Self {
        Self {
            files: CopyFiles::new(&node.config.copies_dir(), &volume),
            node,
            volume,
            saved: None,
            is_loaded: false,
            retired: 0,
            is_counted: false,
            errors: ERROR_BACKOFF.start(),
            key: None,
            links: LINK_BACKOFF.start(),
            failures: 0,
            disk_failures: DiskFailures::default(),
            connecting_since: None,
            offer_from: Instant::now(),
            leaving_since: None,
            file_system: FileSystemWork::default(),
            verifying: None,
            verified: None,
        }
    }

    pub(crate) async fn run(
        mut self,
        mut orders: watch::Receiver<Orders>,
        mut newest: watch::Receiver<Arc<Assignments>>,
    ) {
        let (mut events, mut leaving) =
            (self.node.events.subscribe(), self.node.is_leaving.subscribe());
        loop {
            let (given, is_leaving) =
                (orders.borrow_and_update().clone(), *leaving.borrow_and_update());
            let assignments = newest.borrow().clone();
            let was_encrypted = assignments.is_encrypted();
            events.mark_unchanged();

            let wait = match self.pass(&given, &assignments, is_leaving).await {
                Ok(Outcome::Done) => {
                    if let Err(error) = self.discard_unfinished().await {
                        warn!(volume = self.volume, %error, "cannot delete an unfinished copy");
                    }
                    return;
                }
                Ok(Outcome::Again) => continue,
                Ok(Outcome::Wait(wait)) => wait,
                Err(error) => {
                    self.report_error(&given, &error);
                    // A failed command causes events itself.
                    tokio::time::sleep(self.errors.next_delay()).await;
                    continue;
                }
            };
            drop(assignments);
            self.errors.reset();
            tokio::select! {
                changed = orders.changed() => if changed.is_err() { return },
                _ = events.changed() => {}
                _ = leaving.changed() => {}
                true = async { newest.wait_for(|all| all.is_encrypted() != was_encrypted).await.is_ok() } => {}
                () = self.file_system.finished() => {}
                () = tokio::time::sleep(wait) => {}
            }
        }
    }

    async fn pass(
        &mut self,
        orders: &Orders,
        assignments: &Assignments,
        is_leaving: bool,
    ) -> io::Result<Outcome> {
        self.prepare(assignments).await?;
        let status = self.observe(orders.given())?;
        let (order, note) = (orders.given(), self.saved.as_ref().map(|saved| saved.note.clone()));

        // Without a record to trust, the copy goes on by its note.
        let trusted = order.filter(|order| order.replication.recovery.is_none());
        let noted = note.as_ref().map(|note| &note.record);
        let received = trusted.map(|order| &order.replication.record).or(noted);
        let is_idle = status.device.disk == Disk::Absent && order.is_none();
        let Some(received) = received.filter(|_| !is_idle) else {
            self.report(order, 0, Status::Working, &status, None);
            let is_done = matches!(orders, Orders::None);
            return Ok(if is_done { Outcome::Done } else { Outcome::Wait(REST_INTERVAL) });
        };
        let record = replica::newest(received, note.as_ref());

        let node = self.node.clone();
        let is_asked =
            matches!(orders, Orders::None) || order.is_some_and(|it| it.asks_release(record));
        let is_unused = is_asked && !self.has_users()?;
        let is_leaving = is_leaving || (is_unused && order.is_none());
        let peer_offer = trusted.and_then(|order| order.peer_offer(record, &node.config.node));
        let has_offered = self.has_offered(record);
        let situation = Situation {
            node: &node.config.node,
            record: received,
            note: note.as_ref(),
            retired: self.retired,
            device: status.device,
            has_offered,
            peer_has_offered: peer_offer.is_some(),
            distrusts_metadata: self.failures >= FAILURES_MAX,
            may_release: is_unused,
            is_leaving,
        };

        self.note_progress(record, &status, order);
        let (said, offers, mount) = match replica::next(&situation) {
            Next::Rest { offers: true, .. } if self.has_failing_disk(record) => {
                self.report(order, record.epoch, Status::Unfit, &status, Some(FAILING_DISK.into()));
                return Ok(Outcome::Wait(REST_INTERVAL));
            }
            Next::Rest { status, offers, mount } => (status, offers, mount),
            Next::Step(step) => {
                let peer =
                    peer_offer.and_then(|(name, it)| Some((self.ends(assignments, name)?, it)));
                self.take(step, order, peer).await?;
                return Ok(Outcome::Again);
            }
        };
        if offers && !has_offered && Instant::now() >= self.offer_from {
            self.key = Some(LinkKey::new(record.link, self.port()?)?);
            return Ok(Outcome::Again);
        }

        let problem = self.keep_up(order.filter(|_| !is_leaving), record, &status, mount).await;
        let has_problem = problem.is_some();
        self.report(order, record.epoch, said, &status, problem);
        if self.has_left(is_leaving, record, status.device) {
            self.evict().await?;
            return Ok(Outcome::Again);
        }
        let is_named = order.is_some_and(|it| it.replication.nodes().contains(&*node.config.node));
        Ok(match said {
            Status::Retired if !is_named => Outcome::Done,
            _ if is_leaving && status.device.disk == Disk::Absent => Outcome::Wait(REST_INTERVAL),
            _ if is_asked || is_leaving => Outcome::Wait(USERS_INTERVAL),
            _ => Outcome::Wait(self.interval(&status, offers && !has_offered, has_problem)),
        })
    }

    /// This node's address for a link, and the peer's.
    fn ends(&self, assignments: &Assignments, peer: &str) -> Option<[Ipv4Addr; 2]> {
        let (config, is_encrypted) = (&self.node.config, assignments.is_encrypted());
        let own = match is_encrypted {
            true => assignments.underlay(&config.node, is_encrypted)?,
            false => config.address,
        };
        Some([own, assignments.underlay(peer, is_encrypted)?])
    }

    /// Reads the note, completes an eviction, and ends a link on the wrong side of the tunnel.
    async fn prepare(&mut self, assignments: &Assignments) -> io::Result<()> {
        self.load().await?;
        let Some(drbd) = self.drbd() else { return Ok(()) };
        if drbd.is_evicting() {
            return self.evict().await;
        }

        let ends = self.saved.as_ref().and_then(|saved| saved.ends);
        let is_tunneled = ends.map(|[_, peer]| is_tunnel_address((*peer.ip()).into()));
        if is_tunneled == Some(!assignments.is_encrypted()) {
            // The mirror ends a link that works. For the writer, that is like any other lost link.
            let Device { link, is_primary, .. } = drbd.status()?.device;
            if link == Link::Waiting || (link != Link::None && !is_primary) {
                self.disconnect(&drbd).await?;
            }
        }
        Ok(())
    }

    fn has_failing_disk(&self, record: &Record) -> bool {
        record.writer != self.node.config.node && self.disk_failures.is_paused(Instant::now())
    }

    /// A key serves one attempt to connect.
    fn has_offered(&self, record: &Record) -> bool {
        let is_linked = self.saved.as_ref().is_some_and(|saved| saved.note.linked == record.link);
        let is_for_link =
            |key: &LinkKey| key.offer.link == record.link && key.is_used() == is_linked;
        self.key.as_ref().is_some_and(is_for_link)
    }

    fn interval(&self, status: &DeviceStatus, awaits_offer: bool, has_problem: bool) -> Duration {
        let is_growing = self.file_system.spanned.is_some_and(|it| it < self.file_system.allocated);
        let is_busy = matches!(status.device.link, Link::Waiting | Link::Syncing)
            || self.verifying.is_some()
            || is_growing
            || has_problem;
        match awaits_offer {
            true => self.offer_from.saturating_duration_since(Instant::now()),
            false if is_busy => PROGRESS_INTERVAL,
            false => REST_INTERVAL,
        }
    }

    fn drbd(&self) -> Option<Drbd> {
        self.saved.as_ref().map(|saved| Drbd::new(&self.node.config, saved.port))
    }

    fn port(&self) -> io::Result<u16> {
        self.saved
            .as_ref()
            .map(|saved| saved.port)
            .ok_or_else(|| io::Error::other("the copy is gone"))
    }

    fn observe(&mut self, order: Option<&Order>) -> io::Result<DeviceStatus> {
        let mut status = DeviceStatus::default();
        if let Some(drbd) = self.drbd() {
            status = drbd.status()?;
            status.device.is_mounted = self.file_system.is_busy()
                || file_system::is_mounted(&drbd, &self.files.mount_point());
        }

        // What a comparison has found stays until a person says which copy is right.
        let record = self.saved.as_ref().map(|saved| &saved.note.record);
        let needs_resync = record.is_some_and(|record| match record.phase {
            Phase::Mirrored => order.is_some_and(|it| it.replication.repaired_link == record.link),
            _ => status.differing_bytes > 0,
        });
        if needs_resync && status.device.link == Link::Synced {
            status.device.link = Link::Degraded;
        }
        self.count(status.device.disk != Disk::Absent);
        Ok(status)
    }

    fn count(&mut self, is_in_kernel: bool) {
        if std::mem::replace(&mut self.is_counted, is_in_kernel) != is_in_kernel {
            self.node.in_kernel.send_modify(|count| {
                *count = *count + usize::from(is_in_kernel) - usize::from(!is_in_kernel)
            });
        }
    }

    fn has_users(&self) -> io::Result<bool> {
        let data =
            pontoon_model::replicated::data_path(&self.node.config.volumes_dir, &self.volume);
        Ok(!pontoon_mounts::users(&self.node.config.run_dir, &data)?.is_empty())
    }

    /// Whether a copy that is leaving can go: the other node does without it, or time is up.
    fn has_left(&mut self, is_leaving: bool, record: &Record, device: Device) -> bool {
        self.leaving_since = is_leaving.then(|| self.leaving_since.unwrap_or_else(Instant::now));
        let is_needed =
            device.is_primary || matches!(record.phase, Phase::Mirrored | Phase::Sealing);
        let is_due = |since: Instant| !is_needed || since.elapsed() >= HANDOVER_TIMEOUT;
        device.disk != Disk::Absent && self.leaving_since.is_some_and(is_due)
    }

    fn report_error(&self, orders: &Orders, error: &io::Error) {
        // The pods of a stale copy take a moment to end.
        let is_lasting = self.errors.retries() >= ERRORS_TOLERATED;
        if self.errors.retries() == ERRORS_TOLERATED {
            warn!(volume = self.volume, %error, "cannot keep the copy of a replicated volume");
        }

        let Some(order) = orders.given().filter(|_| is_lasting) else { return };
        let (epoch, problem) = (order.replication.record.epoch, Some(error.to_string()));
        self.report(Some(order), epoch, Status::Unfit, &DeviceStatus::default(), problem);
    }

    /// Sends a report unless the volume shows it already.
    fn report(
        &self,
        order: Option<&Order>,
        epoch: u64,
        said: Status,
        status: &DeviceStatus,
        problem: Option<String>,
    ) {
        let name = &self.node.config.node;
        let Some(order) = order.filter(|it| it.replication.nodes().contains(&**name)) else {
            return;
        };
        let offer = self.key.as_ref().map(|key| &key.offer).filter(|offer| offer.link == epoch);
        let recalled =
            order.replication.recovery.as_ref().filter(|_| self.is_loaded).map(|recovery| {
                Recalled {
                    id: recovery.id.clone(),
                    note: self.saved.as_ref().map(|saved| saved.note.clone()),
                    is_partial: status.device.disk == Disk::Partial,
                }
            });
        let report = CopyReport {
            report: pontoon_replication::Report { epoch, status: said },
            offer: offer.cloned(),
            progress: status.progress.filter(|_| status.device.is_primary),
            allocated: self.file_system.allocated,
            mounted: self.file_system.spanned.filter(|_| status.device.is_mounted),
            problem,
            verified: self.verified,
            recalled,
        };

        if order.replication.reports.get(name) != Some(&report) {
            let uid = order.volume.metadata.uid.clone().unwrap_or_default();
            self.node.reports.send(Report::Replica {
                name: self.volume.clone(),
                uid,
                report: Box::new(report),
            });
        }
    }
}

impl Drop for CopyTask {
    fn drop(&mut self) {
        self.count(false);
    }
}
