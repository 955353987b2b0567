//! New data for a volume, which is written beside the old data and then takes its place in one
//! step. All functions block.
//!
//! ```text
//! docker-volumes/NAME/replacement/_data         a named volume's new data
//! volumes/.replacements/NAMESPACE_CLAIM/_data   a claim's new data
//! docker-volumes/.deleted/ID/_data              the old data, after the swap
//! volumes/.deleted/ID/_data
//! ```
//!
//! New data can always be discarded.

#[cfg(test)]
mod tests;
mod volume;

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, chown};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use pontoon_container::quota::{self, QuotaError};
use pontoon_files::sync_dir;
use rustix::fs::{CWD, RenameFlags, renameat_with, statvfs, syncfs};
use tracing::{info, warn};

pub use self::volume::ReplacedVolume;
use crate::deleted::{DeletedVolume, DeletedVolumes, describe};
use crate::disk_usage;
use crate::host_mounts::remove_tree;
use crate::named::{DATA, NamedVolumes};

/// Marks a deleted volume that is the former data of a volume.
const MARK: &str = "replaced";
/// How many of those each volume keeps.
const KEPT_MAX: usize = 3;

/// The replacement of one volume's data.
#[derive(Clone, Debug)]
pub struct Replacement {
    data_dir: PathBuf,
    volume: ReplacedVolume,
    keeps_old_data: bool,
}

impl Replacement {
    #[must_use]
    pub fn new(data_dir: &Path, volume: ReplacedVolume) -> Self {
        Self { data_dir: data_dir.to_owned(), volume, keeps_old_data: true }
    }

    /// With `false`, a swap doesn't keep the old data.
    #[must_use]
    pub fn keeping_old_data(self, keeps_old_data: bool) -> Self {
        Self { keeps_old_data, ..self }
    }

    /// Discards an earlier attempt, and returns an empty directory for the new data. It has the
    /// volume's owner, permissions and size limit.
    ///
    /// # Errors
    /// If the volume isn't a plain directory of this node, or the disk cannot be written.
    pub fn begin(&self) -> io::Result<PathBuf> {
        let present = self.volume.find(&self.data_dir)?;
        let old = fs::metadata(present.path)?;
        self.discard()?;
        let data = self.directory()?.join(DATA);
        fs::create_dir_all(&data)?;
        chown(&data, Some(old.uid()), Some(old.gid()))?;
        fs::set_permissions(&data, old.permissions())?;
        match present.size.map(|size| quota::limit(&data, quota::new_project(), size)) {
            Some(Err(QuotaError::Io(error))) => Err(error),
            Some(Ok(()) | Err(QuotaError::Unsupported)) | None => Ok(data),
        }
    }

    /// Erases deleted volumes if that frees these bytes. Returns the free bytes.
    ///
    /// # Errors
    /// If the disk cannot be read, or a volume cannot be erased.
    pub fn make_room(&self, bytes: u64) -> io::Result<u64> {
        let directory = self.directory()?;
        self.deleted().make_room(&directory, bytes)?;
        let disk = statvfs(directory)?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    /// Makes the new data durable.
    ///
    /// # Errors
    /// If the disk cannot be written.
    pub fn sync(&self) -> io::Result<()> {
        Ok(syncfs(File::open(self.directory()?)?)?)
    }

    /// Durably gives the volume the new data. Nothing may use the volume. Its old data becomes a
    /// deleted volume, unless those are erased at once.
    ///
    /// # Errors
    /// If the disk cannot be written. The volume has all of its old data then, or all of the new.
    pub fn swap(&self) -> io::Result<()> {
        let present = self.volume.find(&self.data_dir)?;
        let is_kept = self.keeps_old_data && fs::read_dir(&present.path)?.next().is_some();
        // The directory moves before the exchange, so the old data is never where it's discarded.
        let place = match present.as_deleted.clone().filter(|_| is_kept) {
            Some(kept) => self.move_to_deleted(&present.path, kept)?,
            None => self.directory()?,
        };
        renameat_with(CWD, place.join(DATA), CWD, &present.path, RenameFlags::EXCHANGE)?;
        present.path.parent().map_or(Ok(()), sync_dir)?;
        sync_dir(&place)?;

        NamedVolumes::note_change();
        if let Some(kept) = &present.as_deleted
            && let Err(error) = self.erase_oldest(kept)
        {
            warn!(volume = kept.name, %error, "cannot erase the former data of a volume");
        }
        Ok(())
    }

    /// Removes the new data, or what a swap has left.
    ///
    /// # Errors
    /// If something cannot be removed.
    pub fn discard(&self) -> io::Result<()> {
        let directory = self.directory()?;
        if directory.try_exists()? { remove_tree(&directory) } else { Ok(()) }
    }

    fn move_to_deleted(&self, old: &Path, kept: DeletedVolume) -> io::Result<PathBuf> {
        let directory = self.directory()?;
        let usage = disk_usage::of_all(&[old]);
        let kept = DeletedVolume { bytes: usage.bytes, files: usage.entries, ..kept };
        File::create(directory.join(MARK))?;
        describe(&directory, &kept)?;

        let all = self.volume.deleted_directory(&self.data_dir);
        DirBuilder::new().recursive(true).mode(0o700).create(&all)?;
        let place = all.join(&kept.id);
        fs::rename(&directory, &place)?;
        all.ancestors().take(2).chain(directory.parent()).try_for_each(sync_dir)?;
        info!(volume = kept.name, id = kept.id, "keeping the replaced data of a volume for 7 days");
        Ok(place)
    }

    /// Other namespaces may have volumes with the same name.
    fn erase_oldest(&self, own: &DeletedVolume) -> io::Result<()> {
        if pontoon_deletions::are_held() {
            return Ok(());
        }
        let is_own = |it: &DeletedVolume| {
            it.kind == own.kind && it.namespace == own.namespace && it.name == own.name
        };
        let mut kept = self.deleted().list();
        kept.retain(|it| is_own(&it.volume) && it.path.join(MARK).exists());
        let oldest = kept.iter().rev().skip(KEPT_MAX);
        let mut unused = oldest.filter(|it| !it.volume.is_returning(Timestamp::now()));
        unused.try_for_each(|it| self.deleted().erase(&it.volume.id))
    }

    fn directory(&self) -> io::Result<PathBuf> {
        self.volume.new_directory(&self.data_dir)
    }

    fn deleted(&self) -> DeletedVolumes {
        DeletedVolumes::new(&self.data_dir)
    }
}
