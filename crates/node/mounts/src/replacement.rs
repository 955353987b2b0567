//! New data for a named volume, which is written beside the old data and then takes its place in
//! one step. All functions block.
//!
//! ```text
//! docker-volumes/NAME/replacement/_data   the new data, which can always be discarded
//! docker-volumes/.deleted/ID/_data        the old data, after the swap
//! ```

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, chown};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use pontoon_files::sync_dir;
use rustix::fs::{CWD, RenameFlags, renameat_with, statvfs, syncfs};
use tracing::{info, warn};

use crate::deleted::{DELETED, DeletedVolume, DeletedVolumes, describe};
use crate::disk_usage;
use crate::host_mounts::remove_tree;
use crate::named::{DATA, NamedVolume, NamedVolumes, is_name};

const DIRECTORY: &str = "replacement";
/// Marks a deleted volume that is the former data of a volume.
const MARK: &str = "replaced";
/// How many of those each volume keeps.
const KEPT_MAX: usize = 3;

/// The replacement of one volume's data.
#[derive(Clone, Debug)]
pub struct Replacement {
    volumes: NamedVolumes,
    name: String,
    keeps_old_data: bool,
}

impl NamedVolumes {
    #[must_use]
    pub fn replacement(&self, name: &str) -> Replacement {
        Replacement { volumes: self.clone(), name: name.to_owned(), keeps_old_data: true }
    }
}

impl Replacement {
    /// With `false`, a swap doesn't keep the old data.
    #[must_use]
    pub fn keeping_old_data(self, keeps_old_data: bool) -> Self {
        Self { keeps_old_data, ..self }
    }

    /// Discards an earlier attempt, and returns an empty directory for the new data.
    ///
    /// # Errors
    /// If the volume isn't a plain directory of this node, or the disk cannot be written.
    pub fn begin(&self) -> io::Result<PathBuf> {
        let old = fs::metadata(self.volume()?.path)?;
        self.discard()?;
        let data = self.directory().join(DATA);
        fs::create_dir(self.directory())?;
        fs::create_dir(&data)?;
        chown(&data, Some(old.uid()), Some(old.gid()))?;
        fs::set_permissions(&data, old.permissions())?;
        Ok(data)
    }

    /// Erases deleted volumes if that frees these bytes. Returns the free bytes.
    ///
    /// # Errors
    /// If the disk cannot be read, or a volume cannot be erased.
    pub fn make_room(&self, bytes: u64) -> io::Result<u64> {
        self.deleted().make_room(&self.directory(), bytes)?;
        let disk = statvfs(self.directory())?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    /// Makes the new data durable.
    ///
    /// # Errors
    /// If the disk cannot be written.
    pub fn sync(&self) -> io::Result<()> {
        Ok(syncfs(File::open(self.directory())?)?)
    }

    /// Durably gives the volume the new data. Nothing may use the volume. Its old data becomes a
    /// deleted volume, unless those are erased at once.
    ///
    /// # Errors
    /// If the disk cannot be written. The volume has all of its old data then, or all of the new.
    pub fn swap(&self) -> io::Result<()> {
        let volume = self.volume()?;
        let kept = DeletedVolume::of_named(&self.name, &volume.labels, None, DATA);
        // The directory moves before the exchange, so the old data is never where it's discarded.
        let place = match kept.filter(|_| self.keeps_old_data && !volume.is_new) {
            Some(kept) => self.move_to_deleted(&volume.path, kept)?,
            None => self.directory(),
        };
        renameat_with(CWD, place.join(DATA), CWD, &volume.path, RenameFlags::EXCHANGE)?;
        sync_dir(&self.volumes.directory(&self.name))?;
        sync_dir(&place)?;

        NamedVolumes::note_change();
        if let Err(error) = self.erase_oldest() {
            warn!(volume = self.name, %error, "cannot erase the former data of a volume");
        }
        Ok(())
    }

    /// Removes the new data, or what a swap has left.
    ///
    /// # Errors
    /// If something cannot be removed.
    pub fn discard(&self) -> io::Result<()> {
        let exists = is_name(&self.name) && self.directory().try_exists()?;
        if exists { remove_tree(&self.directory()) } else { Ok(()) }
    }

    fn move_to_deleted(&self, old: &Path, kept: DeletedVolume) -> io::Result<PathBuf> {
        let usage = disk_usage::of_all(&[old]);
        let kept = DeletedVolume { bytes: usage.bytes, files: usage.entries, ..kept };
        File::create(self.directory().join(MARK))?;
        describe(&self.directory(), &kept)?;

        let all = self.volumes.directory(DELETED);
        DirBuilder::new().recursive(true).mode(0o700).create(&all)?;
        let place = all.join(&kept.id);
        fs::rename(self.directory(), &place)?;
        all.ancestors().take(2).try_for_each(sync_dir)?;
        sync_dir(&self.volumes.directory(&self.name))?;
        info!(volume = self.name, id = kept.id, "keeping the replaced data of a volume for 7 days");
        Ok(place)
    }

    fn erase_oldest(&self) -> io::Result<()> {
        if pontoon_deletions::are_held() {
            return Ok(());
        }
        let mut kept = self.deleted().list();
        kept.retain(|it| it.volume.name == self.name && it.path.join(MARK).exists());
        let oldest = kept.iter().rev().skip(KEPT_MAX);
        let mut unused = oldest.filter(|it| !it.volume.is_returning(Timestamp::now()));
        unused.try_for_each(|it| self.deleted().erase(&it.volume.id))
    }

    fn volume(&self) -> io::Result<NamedVolume> {
        let volume = self.volumes.get(&self.name)?.filter(|volume| volume.options.is_empty());
        volume.ok_or_else(|| {
            io::Error::other(format!("the volume {} is missing, or has driver options", self.name))
        })
    }

    fn directory(&self) -> PathBuf {
        self.volumes.directory(&self.name).join(DIRECTORY)
    }

    fn deleted(&self) -> DeletedVolumes {
        DeletedVolumes::new(self.volumes.data_dir())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn fixture(data_dir: &Path) -> (PathBuf, Replacement) {
        let volumes = NamedVolumes::new(data_dir);
        let volume = volumes.ensure("db", &BTreeMap::new(), &BTreeMap::new()).unwrap();
        (volume.path, volumes.replacement("db"))
    }

    fn replace(replacement: &Replacement, text: &str) {
        fs::write(replacement.begin().unwrap().join("file"), text).unwrap();
        replacement.swap().unwrap();
        replacement.discard().unwrap();
    }

    #[test]
    fn the_newest_replaced_data_is_kept() {
        let directory = tempfile::tempdir().unwrap();
        let (data, replacement) = fixture(directory.path());
        let read = |data: PathBuf| fs::read_to_string(data.join("file")).unwrap();
        let kept = || Vec::from_iter(replacement.deleted().list().iter().map(|it| read(it.data())));

        replace(&replacement, "1");
        assert_eq!(kept(), [""; 0], "an empty volume isn't kept");
        for text in ["2", "3", "4", "5"] {
            replace(&replacement, text);
        }
        assert_eq!(read(data), "5");
        assert_eq!(kept(), ["2", "3", "4"]);

        replace(&replacement.clone().keeping_old_data(false), "6");
        assert_eq!(kept(), ["2", "3", "4"]);
    }

    #[test]
    fn an_unfinished_replacement_changes_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let (data, replacement) = fixture(directory.path());
        fs::write(data.join("file"), "old").unwrap();
        fs::write(replacement.begin().unwrap().join("part"), "new").unwrap();

        assert_eq!(fs::read_dir(replacement.begin().unwrap()).unwrap().count(), 0);
        replacement.discard().unwrap();
        assert!(replacement.swap().is_err());
        assert_eq!(fs::read_to_string(data.join("file")).unwrap(), "old");
    }
}
