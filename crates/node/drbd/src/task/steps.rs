//! Carries out the steps of the protocol.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use pontoon_model::replicated::{Note, Offer, is_replicated};
use pontoon_model::volumes::must_be_removed;
use pontoon_replication::replica::{Disk, Link, Step};
use tokio::time::Instant;
use tracing::{debug, info};

use super::{CopyTask, Order};
use crate::device::{Drbd, LinkSettings};
use crate::files::Saved;
use crate::{blocking, file_system, host, loops};

/// How long the file system has to be unmounted cleanly when the node leaves its cluster.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(20);

impl CopyTask {
    /// Reads the note once, and guards a link that an earlier daemon has begun.
    pub(super) async fn load(&mut self) -> io::Result<()> {
        if self.is_loaded {
            return Ok(());
        }

        let files = self.files.clone();
        (self.saved, self.retired) =
            blocking(move || Ok((files.load()?, files.retired_epoch()))).await?;
        if let Some((saved, drbd)) = self.saved.as_ref().zip(self.drbd())
            && drbd.status()?.device.link != Link::None
        {
            self.node.set_link(saved.port, saved.ends).await?;
        }
        self.is_loaded = true;
        Ok(())
    }

    /// `peer` has this node's address and the other one's, and the other one's offer.
    pub(super) async fn take(
        &mut self,
        step: Step<String>,
        order: Option<&Order>,
        peer: Option<([Ipv4Addr; 2], &Offer)>,
    ) -> io::Result<()> {
        debug!(volume = self.volume, ?step, "a step of a replicated volume");
        let (image, drbd) = (self.files.image(), self.drbd());
        let drbd = || drbd.as_ref().ok_or_else(|| io::Error::other("the copy is gone"));
        match step {
            Step::Save(note) => self.save(note, None).await,
            Step::Create(note) => self.create(note, order.map_or(0, Order::bytes)).await,
            Step::Attach => {
                host::prepare(&self.node.config).await?;
                let attached = drbd()?.attach(&image).await;
                self.failures += u32::from(attached.is_err());
                attached
            }
            Step::Promote => {
                info!(volume = self.volume, "writing to this node's copy of a replicated volume");
                drbd()?.promote().await
            }
            Step::Format(note) => {
                file_system::format(drbd()?, self.files.mount_point()).await?;
                self.save(note, None).await
            }
            Step::Thaw => {
                info!(
                    volume = self.volume,
                    "going on without the other copy of a replicated volume"
                );
                drbd()?.set_up("resume-io", &[]).await
            }
            Step::Connect(note) => self.connect(drbd()?, note, peer).await,
            Step::Disconnect => self.disconnect(drbd()?).await,
            Step::Wipe(note) => self.wipe(drbd()?, note).await,
            Step::Seal(note) => self.seal(note).await,
            Step::Demote => drbd()?.set_up("secondary", &[]).await,
            Step::Evict => {
                if drbd()?.status()?.device.disk == Disk::Failed {
                    self.disk_failures.add(Instant::now());
                }
                self.evict().await
            }
            Step::Retire => self.retire(order).await,
        }
    }

    async fn save(&mut self, note: Note, ends: Option<[SocketAddrV4; 2]>) -> io::Result<()> {
        let old = self.saved.as_ref().ok_or_else(|| io::Error::other("the copy is gone"))?;
        let new =
            Saved { sequence: old.sequence + 1, note, port: old.port, ends: ends.or(old.ends) };

        let files = self.files.clone();
        self.saved = Some(blocking(move || files.save(&new).map(|()| new)).await?);
        Ok(())
    }

    async fn create(&mut self, note: Note, bytes: u64) -> io::Result<()> {
        host::prepare(&self.node.config).await?;
        self.discard_unfinished().await?;
        let port = self.node.choose_port(&self.volume)?;
        let (drbd, image) = (Drbd::new(&self.node.config, port), self.files.new_image());

        let files = self.files.clone();
        blocking(move || files.begin(bytes)).await?;
        let is_writer = note.record.writer == self.node.config.node;
        let written = match note.is_pristine {
            true => drbd.write_pristine(&image, is_writer).await,
            false => drbd.write_blank(&image).await,
        };
        drbd.down().await?;
        written.and(loops::close(&image).await)?;

        let (files, saved) = (self.files.clone(), Saved { sequence: 0, note, port, ends: None });
        self.saved = Some(blocking(move || files.finish(&saved).map(|()| saved)).await?);
        info!(volume = self.volume, bytes, "created a copy of a replicated volume");
        Ok(())
    }

    /// Deletes what a failed or interrupted [`Self::create`] has left.
    pub(super) async fn discard_unfinished(&self) -> io::Result<()> {
        let image = self.files.new_image();
        if !image.try_exists()? {
            return Ok(());
        }

        if let Some(port) = loops::holder(&image) {
            Drbd::new(&self.node.config, port).down().await?;
        }
        loops::close(&image).await?;

        self.node.set_port(&self.volume, None);
        let files = self.files.clone();
        blocking(move || files.discard_new_image()).await
    }

    async fn connect(
        &mut self,
        drbd: &Drbd,
        note: Note,
        peer: Option<([Ipv4Addr; 2], &Offer)>,
    ) -> io::Result<()> {
        let (node, port) = (self.node.clone(), self.port()?);
        let unknown = || io::Error::other("the other node has no address");
        let (([own, other], offer), key) = peer.zip(self.key.as_mut()).ok_or_else(unknown)?;
        let link = LinkSettings {
            ends: [SocketAddrV4::new(own, port), SocketAddrV4::new(other, offer.port)],
            secret: key.secret(offer)?,
            is_writer: note.record.writer == node.config.node,
            max_round_trip: node.config.max_round_trip,
        };
        self.connecting_since = Some(Instant::now());
        self.offer_from = Instant::now() + self.links.next_delay();
        self.failures += u32::from(!link.is_writer);

        host::prepare(&node.config).await?;
        node.set_link(port, Some(link.ends)).await?;
        self.save(note, Some(link.ends)).await?;
        drbd.connect(&self.files.image(), &link).await
    }

    pub(super) async fn disconnect(&mut self, drbd: &Drbd) -> io::Result<()> {
        drbd.disconnect(self.saved.as_ref().and_then(|saved| saved.ends)).await?;
        self.verifying = None;
        self.node.set_link(self.port()?, None).await
    }

    async fn wipe(&mut self, drbd: &Drbd, note: Note) -> io::Result<()> {
        info!(volume = self.volume, "all of this node's copy of a replicated volume is resynced");
        host::prepare(&self.node.config).await?;
        let image = self.files.image();
        drbd.write_blank(&image).await?;
        drbd.attach(&image).await?;

        self.save(note, None).await?;
        self.failures = 0;
        Ok(())
    }

    /// A second flush could succeed without the data that the first has failed to write.
    async fn seal(&mut self, note: Note) -> io::Result<()> {
        let files = self.files.clone();
        let is_failed = blocking(move || files.flush()).await.is_err();
        let note = Note { is_sealed: !is_failed, is_failed, ..note };
        if let Some(saved) = &mut self.saved {
            saved.note.is_failed |= is_failed;
        }
        self.save(note, None).await
    }

    /// Every request of a primary fails from here on. This can be repeated until the last user of
    /// the device is gone.
    pub(super) async fn evict(&mut self) -> io::Result<()> {
        let Some(drbd) = self.drbd() else { return Ok(()) };
        drbd.mark_evicting(true)?;

        // A primary without a disk does not freeze by itself when its link ends.
        let is_primary = drbd.status()?.device.is_primary;
        if is_primary {
            drbd.set_up("suspend-io", &[]).await?;
        }
        self.disconnect(&drbd).await?;
        if is_primary {
            let copy = drbd.clone();
            blocking(move || file_system::kill_users(&copy)).await?;
            drbd.set_up("detach", &["--force"]).await?;
            drbd.set_up("resume-io", &[]).await?;
        }

        if self.file_system.is_busy() {
            tokio::time::timeout(UNMOUNT_TIMEOUT, self.file_system.finished()).await?;
        }
        self.file_system.reset();
        file_system::unmount(drbd.clone(), self.files.mount_point(), true).await?;
        drbd.down().await?;
        loops::close(&self.files.image()).await?;

        drbd.mark_evicting(false)?;
        Ok(())
    }

    async fn retire(&mut self, order: Option<&Order>) -> io::Result<()> {
        loops::close(&self.files.image()).await?;
        let note = self.saved.as_ref().map(|saved| &saved.note);
        let epoch = note.map_or(0, |note| note.record.epoch);
        let has_data = note.is_some_and(Note::may_have_data);
        let files = self.files.clone();
        let is_writer = note.is_some_and(|note| note.record.writer == self.node.config.node);
        let volume = order.map(|order| order.volume.clone());
        let deleted = volume.filter(|volume| must_be_removed(volume) && is_replicated(volume));
        blocking(move || match deleted {
            _ if !has_data => files.delete(),
            Some(volume) => crate::deleted::retire(&files, &volume, is_writer),
            None => files.retire(),
        })
        .await?;

        self.node.set_port(&self.volume, None);
        self.retired = epoch;
        (self.saved, self.key, self.verified) = (None, None, None);
        self.file_system.reset();
        Ok(())
    }

    /// Takes the copy from the kernel without the managers, after its pods are gone.
    pub(crate) async fn release(mut self) -> io::Result<()> {
        self.load().await?;
        let Some(drbd) = self.drbd() else { return self.discard_unfinished().await };
        if drbd.status()?.device.disk == Disk::Absent {
            return loops::close(&self.files.image()).await;
        }

        let unmount = file_system::unmount(drbd, self.files.mount_point(), false);
        drop(tokio::time::timeout(UNMOUNT_TIMEOUT, unmount).await);
        self.evict().await
    }
}
