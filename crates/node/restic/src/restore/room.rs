//! Finds out whether a restore fits on its disk, before anything is written.
//!
//! A snapshot does not say where its files had holes. The index gives the least and the most that
//! the files can take, and data is read only if the room lies between the two.

use std::cell::Cell;
use std::collections::HashSet;
use std::path::Path;

use pontoon_units::format_size;
use rustic_core::Id;
use rustic_core::repofile::BlobType;
use rustix::fs::{statfs, statvfs};

use crate::blobs::Blobs;
use crate::chunker::{hole_id, is_zero};
use crate::entry::{Entry, Identity, Part};
use crate::error::{Error, Reason, Result, unless_damaged};
use crate::index::Location;
use crate::parallel::{map_ordered, workers};

/// A block of this many zeros becomes a hole.
pub(super) const BLOCK: usize = 4096;
/// A blob is not worth reading for less zeros than this.
const DOUBT_BYTES_MIN: u64 = 64 << 10;
/// Btrfs, ZFS and bcachefs, on which files may take less room than their blocks.
const COMPRESSING: [u32; 3] = [0x9123_683e, 0x2fc1_2fc1, 0xca45_1a4e];

/// The room that some entries take.
#[derive(Default)]
pub(super) struct Need {
    most: u64,
    /// The blobs that may have holes, once for each use.
    doubtful: Vec<Location>,
    inodes: HashSet<Identity>,
}

impl Need {
    pub(super) fn add(&mut self, blobs: &Blobs<'_>, entry: &Entry) -> Result<()> {
        if entry.identity().is_some_and(|identity| !self.inodes.insert(identity)) {
            return Ok(());
        }

        let mut bytes = u64::from(entry.is_directory());
        let is_data = |id: &Id| *id != hole_id();
        for id in entry.content.iter().flatten().filter_map(Part::blob).filter(is_data) {
            let blob = blobs.locate(BlobType::Data, id)?;
            bytes += u64::from(blob.plain_length());
            self.doubtful.extend((doubt(&blob) >= DOUBT_BYTES_MIN).then_some(blob));
        }
        self.most += bytes.next_multiple_of(BLOCK as u64);
        Ok(())
    }

    /// Fails if the entries do not fit on the disk of `destination`, or within the job's limit.
    pub(super) fn check(self, blobs: &Blobs<'_>, destination: &Path) -> Result<()> {
        // The restore itself says what is wrong with a destination.
        let Some((free, compresses)) =
            destination.ancestors().find(|path| path.exists()).and_then(disk_of)
        else {
            return Ok(());
        };
        let room = blobs.session.store.settings.room.map_or(free, |limit| limit.min(free));
        let least = self.most - self.doubtful.iter().map(doubt).sum::<u64>();
        if compresses && least <= room {
            return Ok(());
        }

        let (least, most) = self.narrow(blobs, least, room)?;
        if most <= room {
            return Ok(());
        }
        let bound = if least < most { "up to " } else { "" };
        let [needed, lacking, room] = [most, most - room, room].map(format_size);
        let message = format!(
            "the restore needs {bound}{needed}, and the disk has {room} for it; nothing was \
             written. Free {lacking}, or restore to another node"
        );
        Err(Error::new(Reason::NoRoom { needed: most }, message))
    }

    /// Reads blobs until the least and the most are on the same side of `room`.
    fn narrow(&self, blobs: &Blobs<'_>, least: u64, room: u64) -> Result<(u64, u64)> {
        let (least, most) = (Cell::new(least), Cell::new(self.most));
        let unread = self.doubtful.iter().take_while(|_| (least.get()..most.get()).contains(&room));
        let measure = |blob: &Location| {
            let content = unless_damaged(blobs.read_alone(BlobType::Data, blob.id))?;
            let blocks = content.iter().flat_map(|content| content.chunks(BLOCK));
            let zeros: usize = blocks.filter(|block| is_zero(block)).map(<[u8]>::len).sum();
            Ok((doubt(blob), doubt(blob).min(zeros as u64)))
        };

        map_ordered(blobs.session.halt(), workers(), unread.map(Ok), measure, |(doubt, zeros)| {
            least.set(least.get() + doubt - zeros);
            most.set(most.get() - zeros);
            Ok(())
        })?;
        Ok((least.get(), most.get()))
    }
}

/// How many bytes of a blob can be zeros.
fn doubt(blob: &Location) -> u64 {
    let compressed = blob.uncompressed_length.map_or(0, |_| blob.length);
    blob.plain_length().saturating_sub(compressed).into()
}

/// The free bytes of a file system, and whether it may compress files. Some report no size.
fn disk_of(path: &Path) -> Option<(u64, bool)> {
    let (sizes, kind) = (statvfs(path).ok()?, statfs(path).ok()?.f_type);
    let free = sizes.f_bavail.saturating_mul(sizes.f_frsize);
    (sizes.f_blocks > 0).then_some((free, COMPRESSING.contains(&(kind as u32))))
}
