//! What a copy does between the steps of the protocol: it mounts, grows and compares.

use std::io;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use pontoon_model::replicated::{Phase, Record, Verification};
use pontoon_replication::replica::{Link, Mount};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::warn;

use super::{CopyTask, Order};
use crate::device::Drbd;
use crate::status::DeviceStatus;
use crate::{blocking, file_system, loops};

/// The pause after work on the file system has failed.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// A link that has not connected by then is a problem.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// The work on the file system. It runs beside the task, which may have to thaw it.
#[derive(Default)]
pub(super) struct FileSystemWork {
    /// Its result is what the file system spans afterwards.
    running: Option<JoinHandle<io::Result<Option<u64>>>>,
    failure: Option<(Instant, String)>,
    /// The bytes that the image has room for, and that the mounted file system is known to span.
    pub allocated: u64,
    pub spanned: Option<u64>,
}

impl FileSystemWork {
    pub(super) fn is_busy(&self) -> bool {
        self.running.is_some()
    }

    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }

    /// Returns when the work has ended; never without any.
    pub(super) async fn finished(&mut self) {
        let Some(running) = &mut self.running else { return std::future::pending().await };
        let result = running.await.unwrap_or_else(|error| Err(error.into()));
        self.running = None;
        match result {
            Ok(spanned) => (self.spanned, self.failure) = (spanned, None),
            Err(error) => self.failure = Some((Instant::now(), error.to_string())),
        }
    }

    fn start(&mut self, work: BoxFuture<'static, io::Result<Option<u64>>>) {
        if self.failure.as_ref().is_none_or(|(at, _)| at.elapsed() >= RETRY_AFTER) {
            self.running = Some(tokio::spawn(work));
        }
    }
}

impl CopyTask {
    /// Learns from the state of the link.
    pub(super) fn note_progress(
        &mut self,
        record: &Record,
        status: &DeviceStatus,
        order: Option<&Order>,
    ) {
        let link = status.device.link;
        if matches!(link, Link::Syncing | Link::Synced) {
            (self.failures, self.connecting_since) = (0, None);
        }
        // A peer that cannot be reached says nothing about the metadata.
        if self.is_unreached(status) {
            self.failures = 0;
        }
        if record.phase == Phase::Mirrored {
            self.links.reset();
        }

        if status.is_verifying {
            self.verifying = self.verifying.or(order.map(|order| order.replication.verify_round));
        } else if !self.file_system.is_busy()
            && let Some(round) = self.verifying.take()
            && self.file_system.failure.is_none()
            && link == Link::Synced
        {
            let differing_bytes = status.differing_bytes;
            if differing_bytes > 0 {
                warn!(volume = self.volume, differing_bytes, "the copies of a volume differ");
            }
            self.verified = Some(Verification { round, differing_bytes });
        }
    }

    /// Returns what keeps the copy from being as it should.
    pub(super) async fn keep_up(
        &mut self,
        order: Option<&Order>,
        record: &Record,
        status: &DeviceStatus,
        mount: Mount,
    ) -> Option<String> {
        let drbd = self.drbd()?;
        let tended = match order {
            Some(order) => self.tend(&drbd, order, record, status).await,
            None => Ok(()),
        };
        if !self.file_system.is_busy() && !status.device.is_frozen {
            self.work_on_file_system(drbd, order, status, mount);
        }

        let is_stuck = self.is_unreached(status);
        let ends = self.saved.as_ref().and_then(|saved| saved.ends).filter(|_| is_stuck);
        let unreached = ends.map(|[_, peer]| {
            format!(
                "cannot connect to the other copy at {peer}; open that TCP port between the nodes"
            )
        });
        let failure = self.file_system.failure.as_ref().map(|(_, message)| message.clone());
        failure.or(tended.err().map(|error| error.to_string())).or(unreached)
    }

    fn is_unreached(&self, status: &DeviceStatus) -> bool {
        let is_late = |since: Instant| since.elapsed() >= CONNECT_TIMEOUT;
        status.device.link == Link::Waiting && self.connecting_since.is_some_and(is_late)
    }

    /// Grows the image, and as the writer of a mirrored volume the device. Begins a comparison.
    async fn tend(
        &mut self,
        drbd: &Drbd,
        order: &Order,
        record: &Record,
        status: &DeviceStatus,
    ) -> io::Result<()> {
        let (wanted, files) = (order.bytes(), self.files.clone());
        if self.file_system.allocated < wanted {
            if self.files.allocated()? < wanted {
                blocking(move || files.grow(wanted)).await?;
            }
            loops::refresh(&self.files.image()).await?;
            self.file_system.allocated = self.files.allocated()?;
        }

        let device = status.device;
        let is_free =
            device.link == Link::Synced && !status.is_verifying && !self.file_system.is_busy();
        if !is_free || !device.is_mounted || record.phase != Phase::Mirrored {
            return Ok(());
        }

        let peer = order.peer(record, &self.node.config.node);
        let round = order.replication.verify_round;
        let done =
            [self.verified, order.replication.verified].map(|it| it.map_or(0, |it| it.round));
        let (command, round) =
            if drbd.bytes()? < wanted && peer.is_some_and(|(_, peer)| peer.allocated >= wanted) {
                // The new part of both images is empty.
                (["resize", "--assume-clean"], None)
            } else if done.iter().all(|done| *done < round) {
                (["verify", "--start=0"], Some(round))
            } else {
                return Ok(());
            };

        let spanned = self.file_system.spanned;
        let work = file_system::while_idle(drbd.clone(), self.files.mount_point(), command);
        self.file_system.start(work.map(move |done| done.map(|()| spanned)).boxed());
        self.verifying = round.filter(|_| self.file_system.is_busy());
        Ok(())
    }

    fn work_on_file_system(
        &mut self,
        drbd: Drbd,
        order: Option<&Order>,
        status: &DeviceStatus,
        mount: Mount,
    ) {
        let (place, work) = (self.files.mount_point(), &mut self.file_system);
        let (known, bytes) = (order.map(Order::confirmed_bytes), drbd.bytes().unwrap_or(0));
        match (mount, status.device.is_mounted) {
            (Mount::Mounted, false) => {
                let mounted = file_system::mount(drbd, self.files.clone());
                work.start(mounted.map(move |done| done.map(|()| known)).boxed());
            }
            (Mount::Mounted, true) if work.spanned.is_none() => work.spanned = known,
            (Mount::Mounted, true) if work.spanned < Some(bytes) => {
                work.start(
                    file_system::grow(drbd).map(move |done| done.map(|()| Some(bytes))).boxed(),
                );
            }
            (Mount::Unmounted, true) => {
                work.start(
                    file_system::unmount(drbd, place, false)
                        .map(|done| done.map(|()| None))
                        .boxed(),
                );
            }
            (Mount::Unchanged, _) => {}
            _ => work.failure = work.failure.take().filter(|(at, _)| at.elapsed() < RETRY_AFTER),
        }
    }
}
