//! The files of a copy. All functions block.
//!
//! The file `image` begins with DRBD's metadata, and has the file system at [`DATA_OFFSET`]. Its
//! writes are [synchronous](make_synchronous). The file `note` has two slots, which are overwritten
//! in turn: that needs no free space, and survives a torn write.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::net::SocketAddrV4;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use pontoon_files::sync_dir;
use pontoon_model::replicated::{MOUNT_POINT, Note};
use pontoon_mounts::deleted::{DeletedVolumes, RETIRED};
use pontoon_mounts::host_mounts::remove_tree;
use pontoon_units::format_size;
use rustix::fs::{FallocateFlags, IFlags, fallocate, ioctl_getflags, ioctl_setflags, statvfs};
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

/// Enough for the bitmap of the largest volume. What a volume does not need stays a hole.
pub(crate) const DATA_OFFSET: u64 = 256 << 20;
/// The bitmap has a bit for 4 KiB.
const BYTES_PER_BITMAP_BYTE: u64 = 32 << 10;
/// The superblock and the activity log are smaller.
const OTHER_METADATA_BYTES: u64 = 1 << 20;
/// What a new or growing copy leaves free on the disk.
const FREE_BYTES_KEPT: u64 = 256 << 20;
const SLOT_BYTES: usize = 4096;
/// How long the copies stay that were given up.
const RETIRED_SECONDS: i64 = 7 * 24 * 60 * 60;

/// The content of a slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Saved {
    pub sequence: u64,
    pub note: Note,
    pub port: u16,
    /// This node's end of the last link, and the peer's. The kernel knows a link by these.
    pub ends: Option<[SocketAddrV4; 2]>,
}

#[derive(Clone, Debug)]
pub(crate) struct CopyFiles {
    directory: PathBuf,
}

impl CopyFiles {
    pub(crate) fn new(copies_dir: &Path, volume: &str) -> Self {
        Self { directory: copies_dir.join(volume) }
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(crate) fn image(&self) -> PathBuf {
        self.directory.join("image")
    }

    /// The image until it has a note.
    pub(crate) fn new_image(&self) -> PathBuf {
        self.directory.join("image.new")
    }

    pub(crate) fn mount_point(&self) -> PathBuf {
        self.directory.join(MOUNT_POINT)
    }

    fn note(&self) -> PathBuf {
        self.directory.join("note")
    }

    /// `None` without a note and an image. An unreadable copy is an error, and not a missing one.
    pub(crate) fn load(&self) -> io::Result<Option<Saved>> {
        if !self.image().try_exists()? || !self.note().try_exists()? {
            return Ok(None);
        }
        let slots = fs::read(self.note())?;
        let newest = slots.chunks(SLOT_BYTES).filter_map(decode).max_by_key(|saved| saved.sequence);
        let damaged = || {
            let directory = self.directory.display();
            io::Error::other(format!(
                "the note in {directory} is damaged; move that directory away"
            ))
        };
        newest.map(Some).ok_or_else(damaged)
    }

    /// Durable when this returns.
    pub(crate) fn save(&self, saved: &Saved) -> io::Result<()> {
        let file = File::options().write(true).open(self.note())?;
        file.write_all_at(&encode(saved)?, saved.sequence % 2 * SLOT_BYTES as u64)?;
        file.sync_data()
    }

    /// Allocates [`Self::new_image`]. An image without a note is set aside, and never overwritten.
    pub(crate) fn begin(&self, bytes: u64) -> io::Result<()> {
        if self.image().try_exists()? {
            self.retire()?;
        }
        DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;

        let mut options = File::options();
        let image =
            options.write(true).create(true).truncate(true).mode(0o600).open(self.new_image())?;
        // Btrfs would otherwise need new space for every write. Other file systems refuse the flag.
        ioctl_setflags(&image, IFlags::NOCOW).ok();
        make_synchronous(&self.new_image())
            .and_then(|()| allocate(&image, &self.directory, bytes))
            .inspect_err(|_| drop(self.delete()))
    }

    /// Makes the new image the copy.
    pub(crate) fn finish(&self, saved: &Saved) -> io::Result<()> {
        pontoon_files::write_private(&self.note(), &[0; 2 * SLOT_BYTES])?;
        self.save(saved)?;
        File::open(self.new_image())?.sync_all()?;
        fs::rename(self.new_image(), self.image())?;
        self.directory.ancestors().take(3).try_for_each(sync_dir)
    }

    /// The directory goes, too, unless it has other files.
    pub(crate) fn discard_new_image(&self) -> io::Result<()> {
        fs::remove_file(self.new_image())?;
        fs::remove_dir(&self.directory).ok();
        Ok(())
    }

    /// The bytes that the file system can have.
    pub(crate) fn allocated(&self) -> io::Result<u64> {
        Ok(fs::metadata(self.image())?.len().saturating_sub(DATA_OFFSET))
    }

    pub(crate) fn grow(&self, bytes: u64) -> io::Result<()> {
        allocate(&File::options().write(true).open(self.image())?, &self.directory, bytes)
    }

    pub(crate) fn flush(&self) -> io::Result<()> {
        File::open(self.image())?.sync_all()
    }

    /// Moves the copy to where it expires.
    pub(crate) fn retire(&self) -> io::Result<()> {
        // Fails while the copy is mounted.
        if self.mount_point().exists() {
            fs::remove_dir(self.mount_point())?;
        }

        let retired = self.directory.with_file_name(RETIRED);
        let name = self.directory.file_name().unwrap_or_default().display();
        let place = retired.join(format!("{name}@{}", Timestamp::now().as_second()));
        DirBuilder::new().recursive(true).mode(0o700).create(&retired)?;
        fs::rename(&self.directory, &place)?;

        info!(path = %place.display(), "kept a former copy of a replicated volume for 7 days");
        retired.ancestors().take(2).try_for_each(sync_dir)
    }

    /// The epoch in which the node has last given up a copy of the volume; 0 if none is kept.
    pub(crate) fn retired_epoch(&self) -> u64 {
        let prefix = format!("{}@", self.directory.file_name().unwrap_or_default().display());
        let all =
            fs::read_dir(self.directory.with_file_name(RETIRED)).into_iter().flatten().flatten();
        let former = all.filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix));

        let notes = former.filter_map(|entry| Self { directory: entry.path() }.load().ok()?);
        notes.map(|saved| saved.note.record.epoch).max().unwrap_or(0)
    }

    pub(crate) fn delete(&self) -> io::Result<()> {
        // Not a tree, so that nothing is deleted below a mount.
        for file in [self.image(), self.new_image(), self.note()] {
            match fs::remove_file(file) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        fs::remove_dir(self.mount_point()).ok();
        fs::remove_dir(&self.directory)
    }
}

/// Makes each write to the image durable when it returns, as `chattr +S` does. The file system on
/// the image relies on that and sends no flushes, because DRBD never completes a flush that is in
/// flight when it freezes.
pub(crate) fn make_synchronous(image: &Path) -> io::Result<()> {
    let file = File::open(image)?;
    let flags = ioctl_getflags(&file)
        .and_then(|flags| ioctl_setflags(&file, flags | IFlags::SYNC))
        .and_then(|()| ioctl_getflags(&file));

    let cause = match flags {
        Ok(flags) if flags.contains(IFlags::SYNC) => return file.sync_all(),
        Ok(_) => "the flag is ignored".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(io::Error::other(format!(
        "cannot make writes to {} synchronous: {cause}; copies need ext4, XFS or Btrfs",
        image.display()
    )))
}

/// Reserves the space first, so that the file never has a size that the disk cannot back.
fn allocate(image: &File, directory: &Path, bytes: u64) -> io::Result<()> {
    let present = image.metadata()?.len().saturating_sub(DATA_OFFSET);
    let needed = bytes.saturating_sub(present);
    if let Some(data_dir) = directory.ancestors().nth(2) {
        DeletedVolumes::new(data_dir)
            .make_room(directory, needed.saturating_add(FREE_BYTES_KEPT))?;
    }

    let disk = statvfs(directory)?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize).saturating_sub(FREE_BYTES_KEPT);
    if free < needed {
        let (free, needed) = (format_size(free), format_size(needed));
        let message = format!("the disk has {free} of free space and not {needed}");
        return Err(io::Error::new(io::ErrorKind::StorageFull, message));
    }

    let metadata = OTHER_METADATA_BYTES + bytes / BYTES_PER_BITMAP_BYTE;
    for (offset, length) in [(0, metadata), (DATA_OFFSET, bytes)] {
        let reserved = fallocate(image, FallocateFlags::KEEP_SIZE, offset, length);
        reserved.map_err(|error| io::Error::other(format!("cannot reserve space: {error}")))?;
    }
    image.set_len(DATA_OFFSET + bytes.max(present))?;
    image.sync_all()
}

/// A checksum, and JSON that is padded with spaces.
fn encode(saved: &Saved) -> io::Result<Vec<u8>> {
    let mut text = serde_json::to_vec(saved)?;
    if text.len() > SLOT_BYTES - 4 {
        return Err(io::Error::other("the note is too long"));
    }
    text.resize(SLOT_BYTES - 4, b' ');
    Ok([&crc32fast::hash(&text).to_le_bytes()[..], &text].concat())
}

fn decode(slot: &[u8]) -> Option<Saved> {
    let (sum, text) = slot.split_first_chunk()?;
    serde_json::from_slice(text).ok().filter(|_| crc32fast::hash(text) == u32::from_le_bytes(*sum))
}

/// The volumes that have a directory on this node.
pub(crate) fn volumes(copies_dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(copies_dir).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(|name| name != RETIRED).collect()
}

/// Deletes the retired copies whose time has come. Returns whether any is left.
pub(crate) fn expire(copies_dir: &Path, now: Timestamp) -> bool {
    let retired = copies_dir.join(RETIRED);
    for entry in fs::read_dir(&retired).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let since = name.to_str().and_then(|name| name.rsplit_once('@')?.1.parse::<i64>().ok());
        if since.is_some_and(|since| now.as_second() - since >= RETIRED_SECONDS)
            && let Err(error) = remove_tree(&entry.path())
        {
            warn!(path = %entry.path().display(), %error, "cannot delete a former copy");
        }
    }
    fs::remove_dir(&retired).is_err_and(|error| error.kind() != io::ErrorKind::NotFound)
}

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;
    use serde_json::json;

    use super::*;

    fn saved(sequence: u64) -> Saved {
        let record = pontoon_model::replicated::Record::new("a".to_owned(), "b".to_owned());
        let note = json!({
            "record": record, "linked": sequence, "synced": 0, "isPristine": true,
            "isFormatted": false, "isRestarted": false, "isSealed": false, "isFailed": false,
        });
        Saved { sequence, note: serde_json::from_value(note).unwrap(), port: 17_800, ends: None }
    }

    /// `/tmp` may be a tmpfs, which has no synchronous files.
    fn on_disk() -> tempfile::TempDir {
        tempfile::tempdir_in("/var/tmp").unwrap()
    }

    fn created(directory: &Path) -> CopyFiles {
        let files = CopyFiles::new(directory, "v");
        files.begin(1 << 20).unwrap();
        assert_eq!(files.load().unwrap(), None);
        files.finish(&saved(0)).unwrap();
        files
    }

    #[test]
    fn a_torn_note_leaves_the_one_before() {
        let directory = on_disk();
        let files = created(directory.path());
        (1..=2).for_each(|sequence| files.save(&saved(sequence)).unwrap());
        assert_eq!(files.load().unwrap(), Some(saved(2)));

        let note = File::options().write(true).open(files.note()).unwrap();
        note.write_all_at(&encode(&saved(3)).unwrap()[..20], SLOT_BYTES as u64).unwrap();
        assert_eq!(files.load().unwrap(), Some(saved(2)));

        note.write_all_at(b"rot", 100).unwrap();
        assert!(files.load().is_err());
    }

    #[test]
    fn an_image_without_a_note_is_kept_for_a_week() {
        let directory = on_disk();
        let files = created(directory.path());
        fs::remove_file(files.note()).unwrap();
        created(directory.path());
        assert_eq!(volumes(directory.path()), ["v"]);

        let in_days = |days: i64| Timestamp::now() + SignedDuration::from_hours(days * 24);
        assert!(expire(directory.path(), in_days(6)));
        assert!(!expire(directory.path(), in_days(8)));
        assert_eq!(files.allocated().unwrap(), 1 << 20);
    }

    #[test]
    fn an_image_is_synchronous() {
        let directory = on_disk();
        let image = File::open(created(directory.path()).image()).unwrap();
        assert!(ioctl_getflags(&image).unwrap().contains(IFlags::SYNC));

        let refusal = make_synchronous(Path::new("/proc/self/stat")).unwrap_err();
        assert!(refusal.to_string().ends_with("copies need ext4, XFS or Btrfs"), "{refusal}");
    }

    #[test]
    fn a_full_disk_leaves_the_copy_as_it_was() {
        let directory = on_disk();
        let files = created(directory.path());
        assert_eq!(files.grow(1 << 60).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(files.allocated().unwrap(), 1 << 20);

        let other = CopyFiles::new(directory.path(), "w");
        assert_eq!(other.begin(1 << 60).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(volumes(directory.path()), ["v"]);
    }
}
