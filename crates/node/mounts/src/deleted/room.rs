//! Erases deleted volumes before their time when a disk needs their room, the oldest first.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::LazyLock;

use jiff::Timestamp;
use pontoon_units::format_size;
use rustix::fs::{StatVfs, statvfs, syncfs};
use tokio::sync::broadcast;
use tracing::warn;

use super::{CHANGING, DeletedVolume, DeletedVolumes, KeptVolume};

/// How many messages wait for a subscriber. The log has all of them.
const MESSAGES_MAX: usize = 256;

static ERASURES: LazyLock<broadcast::Sender<String>> =
    LazyLock::new(|| broadcast::Sender::new(MESSAGES_MAX));

/// A message for each deleted volume that this process erases for lack of room.
#[must_use]
pub fn watch_early_erasures() -> broadcast::Receiver<String> {
    ERASURES.subscribe()
}

pub(super) fn announce(volume: &DeletedVolume) {
    let DeletedVolume { namespace, name, id, .. } = volume;
    warn!(namespace, volume = name, id, "erased a deleted volume to make room on the disk");

    let size = format_size(volume.bytes);
    drop(ERASURES.send(format!(
        "Erased the deleted volume {namespace}/{name} ({size}) early, because the disk is short of \
         room"
    )));
}

/// An amount of a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Room {
    pub bytes: u64,
    pub inodes: u64,
}

impl Room {
    /// How much of this is not free on a disk; `None` if all is.
    #[must_use]
    pub fn lacking_on(self, disk: &StatVfs) -> Option<Self> {
        self.less(disk.f_bavail.saturating_mul(disk.f_frsize), disk.f_favail)
    }

    fn less(self, bytes: u64, inodes: u64) -> Option<Self> {
        let (bytes, inodes) =
            (self.bytes.saturating_sub(bytes), self.inodes.saturating_sub(inodes));
        (bytes > 0 || inodes > 0).then_some(Self { bytes, inodes })
    }
}

impl DeletedVolumes {
    /// The bytes that deleted volumes take on the disk of a path.
    #[must_use]
    pub fn bytes_on(&self, disk: &Path) -> u64 {
        self.on_disk(disk).iter().map(|kept| kept.volume.bytes).sum()
    }

    /// The volumes that may be erased to free space on a disk.
    fn on_disk(&self, disk: &Path) -> Vec<KeptVolume> {
        if pontoon_deletions::are_held() {
            return Vec::new();
        }
        let device = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.dev());
        let (mut all, wanted) = (self.list(), device(disk));
        all.retain(|kept| {
            !kept.volume.is_returning(Timestamp::now()) && device(&kept.path) == wanted
        });
        all
    }

    /// Erases volumes until the disk of a path has the `wanted` room. If all of them together are
    /// too small for that, they go only for the `needed` room.
    ///
    /// # Errors
    /// If something cannot be removed.
    pub fn relieve(&self, disk: &Path, wanted: Room, needed: Room) -> io::Result<()> {
        let _lock = CHANGING.lock();
        let (state, all) = (statvfs(disk)?, self.on_disk(disk));
        let victims_for = |room: Room| match room.lacking_on(&state) {
            Some(lacking) => oldest_that_free(&all, lacking),
            None => Some(Vec::new()),
        };
        let victims = victims_for(wanted).or_else(|| victims_for(needed));
        erase_early(disk, &victims.unwrap_or_else(|| all.iter().collect()))
    }

    /// Erases volumes until the disk of a path has these bytes free. If all of them together are
    /// too small, none is erased.
    ///
    /// # Errors
    /// If something cannot be removed.
    pub fn make_room(&self, disk: &Path, bytes: u64) -> io::Result<()> {
        let (_lock, wanted) = (CHANGING.lock(), Room { bytes, inodes: 0 });
        let Some(lacking) = wanted.lacking_on(&statvfs(disk)?) else { return Ok(()) };
        erase_early(disk, &oldest_that_free(&self.on_disk(disk), lacking).unwrap_or_default())
    }
}

/// The oldest volumes that free this much together; `None` if not even all do. A small volume stays
/// if a larger one has to go anyway, and is enough.
pub(super) fn oldest_that_free(mut all: &[KeptVolume], lacking: Room) -> Option<Vec<&KeptVolume>> {
    let less =
        |room: Option<Room>, kept: &KeptVolume| room?.less(kept.volume.bytes, kept.volume.files);
    let (mut victims, mut lacking) = (Vec::new(), Some(lacking));
    while lacking.is_some() {
        let mut rest = lacking;
        let newest = all.iter().position(|kept| {
            rest = less(rest, kept);
            rest.is_none()
        })?;
        victims.push(&all[newest]);
        (lacking, all) = (less(lacking, &all[newest]), &all[..newest]);
    }
    victims.reverse();
    Some(victims)
}

fn erase_early(disk: &Path, victims: &[&KeptVolume]) -> io::Result<()> {
    if victims.is_empty() {
        return Ok(());
    }
    for kept in victims {
        announce(&kept.volume);
        kept.erase()?;
    }
    // XFS and Btrfs count the space as free only later, and the next check would erase more.
    Ok(syncfs(File::open(disk)?)?)
}
