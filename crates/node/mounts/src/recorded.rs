//! Ties a named volume to its record in the cluster, a PersistentVolume. All functions block.
//!
//! ```text
//! docker-volumes/NAME/record.json   the mark: the name of the record, and its DIRECTORY
//! volumes/RECORD/DIRECTORY          the record's path: a link to docker-volumes/NAME/_data
//! volumes/RECORD/OTHER              a directory with new or former data, as for any claim
//! volumes/RECORD/removed            a user has removed the volume, so the record has to go
//! ```
//!
//! A move or restore ends with one write, which gives the record the path of a new directory. The
//! node then renames that to `_data`. Each step of this can be repeated after a crash, and the
//! volume cannot be mounted before the last one.

use std::fs;
use std::io;
use std::path::PathBuf;

use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_files::{is_safe_file_name, sync_dir, write_private};
use pontoon_model::docker_volumes::{
    VOLUME_PREFIX, VolumeLabels, VolumeUse, directory, is_record_name, is_worth_restoring,
    recorded_name,
};
use pontoon_model::volumes::{hold, only_node};
use serde::{Deserialize, Serialize};

use crate::dirs::{is_real_directory, volumes_dir};
use crate::error::Cause;
use crate::host_mounts::remove_tree;
use crate::links::replace_link;
use crate::named::{DATA, LEAVING, MARK, NamedVolumes, lock_directories};

const REMOVED: &str = "removed";

/// Which record a named volume belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeMark {
    /// The name of the PersistentVolume.
    pub record: String,
    /// The last part of its path.
    pub directory: String,
    /// The options that a service has declared last.
    pub declared: VolumeLabels,
}

/// How a named volume stands to the records that the cluster has for this node.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Standing<'r> {
    Unrecorded,
    /// Its data is being moved or restored.
    Held,
    /// This record has new data, which is not in `_data` yet.
    Arriving(&'r PersistentVolume),
    InPlace(&'r PersistentVolume),
    /// The data of this record is gone. A new volume may have the name.
    Missing(&'r PersistentVolume),
}

impl Standing<'_> {
    /// Why nothing may start with the volume.
    #[must_use]
    pub fn obstacle(self, name: &str) -> Option<String> {
        match self {
            Self::Held | Self::Arriving(_) => {
                Some(format!("the data of the volume {name} is being moved or restored"))
            }
            Self::Missing(record) if is_worth_restoring(record) => Some(missing(name, record)),
            Self::Unrecorded | Self::InPlace(_) | Self::Missing(_) => None,
        }
    }
}

/// What to say about a record whose data is gone.
#[must_use]
pub fn missing(name: &str, record: &PersistentVolume) -> String {
    let claim = record.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.name.as_deref());
    format!(
        "the data of the volume {name} is missing on its node; bring it back with `pontoon volume \
         restore {name}`, or start over with `pontoon volume rm --force {}`",
        claim.unwrap_or_default()
    )
}

impl NamedVolumes {
    /// The directory that has the path of a record.
    fn record_dir(&self, record: &str) -> PathBuf {
        volumes_dir(self.data_dir()).join(record)
    }

    /// The path of the record that a mark names.
    #[must_use]
    pub fn record_path(&self, mark: &VolumeMark) -> PathBuf {
        self.record_dir(&mark.record).join(&mark.directory)
    }

    /// The mark of a volume. A damaged one counts as none.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn mark(&self, name: &str) -> io::Result<Option<VolumeMark>> {
        match fs::read(self.directory(name).join(MARK)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            bytes => Ok(serde_json::from_slice(&bytes?).ok().filter(VolumeMark::is_valid)),
        }
    }

    /// How the volume `name` stands to those of the records that have this name and node.
    ///
    /// # Errors
    /// If the volume cannot be read.
    pub fn standing<'r>(
        &self,
        name: &str,
        node: &str,
        records: impl Iterator<Item = &'r PersistentVolume>,
    ) -> io::Result<Standing<'r>> {
        let records = records
            .filter(|record| recorded_name(record) == Some(name) && only_node(record) == Some(node))
            .filter_map(|record| Some((record, VolumeMark::of(record)?)))
            .filter(|(_, place)| !self.is_removed(&place.record));
        let records: Vec<_> = records.collect();
        let Some(first) = records.first() else { return Ok(Standing::Unrecorded) };

        let (volume, mark) = (self.get(name)?, self.mark(name)?);
        if volume.as_ref().is_some_and(|volume| !volume.options.is_empty()) {
            return Ok(Standing::Unrecorded);
        }
        if records.iter().any(|(record, _)| hold(record).is_some()) {
            return Ok(Standing::Held);
        }

        let arrives = |place: &VolumeMark| is_real_directory(&self.record_path(place));
        let is_marked =
            |place: &VolumeMark| mark.as_ref().is_some_and(|it| it.record == place.record);
        let marked = records.iter().find(|(_, place)| is_marked(place));
        let (record, place) =
            marked.or_else(|| records.iter().find(|(_, place)| arrives(place))).unwrap_or(first);
        // Even a damaged mark shows that this isn't a new volume with the same name.
        let has_mark = self.directory(name).join(MARK).try_exists()?;
        Ok(if arrives(place) {
            Standing::Arriving(record)
        } else if volume.is_some() && (has_mark || !is_worth_restoring(record)) {
            // The mark names another record after the restore of an older store.
            Standing::InPlace(record)
        } else {
            Standing::Missing(record)
        })
    }

    /// Checks that a pod may start with the volume `name`. `required` is the record that the volume
    /// must belong to.
    ///
    /// # Errors
    /// [`Cause::Unavailable`] while the pod has to wait for the data. [`Cause::Rejected`] once the
    /// required record is gone too, so that the scheduler decides anew for the next task.
    pub fn check_mount<'r>(
        &self,
        name: &str,
        node: &str,
        required: Option<&str>,
        records: impl Iterator<Item = &'r PersistentVolume>,
    ) -> Result<(), Cause> {
        let unreadable = |error: io::Error| Cause::Unavailable(error.to_string());
        let standing = self.standing(name, node, records).map_err(unreadable)?;
        if let Some(why) = standing.obstacle(name) {
            return Err(Cause::Unavailable(why));
        }
        let Some(required) = required else { return Ok(()) };

        let present = match standing {
            Standing::Missing(record) => return Err(Cause::Unavailable(missing(name, record))),
            Standing::InPlace(record) => record.metadata.name.clone(),
            _ => self.mark(name).map_err(unreadable)?.map(|mark| mark.record),
        };
        if present.as_deref() == Some(required) {
            return Ok(());
        }
        Err(Cause::Rejected(format!(
            "the volume {name} was deleted; bring it back with `pontoon volume undelete {name}`"
        )))
    }

    /// Durably gives a volume this mark, and makes the record's path lead to it.
    ///
    /// # Errors
    /// If the volume is gone, or the disk cannot be written.
    pub fn set_mark(&self, name: &str, mark: &VolumeMark) -> io::Result<()> {
        let _lock = lock_directories();
        // Writing the mark would recreate the directory of a removed volume, and block its name.
        fs::metadata(self.directory(name))?;
        if self.mark(name)?.as_ref() != Some(mark) {
            self.unlink(name)?;
            write_private(&self.directory(name).join(MARK), &serde_json::to_vec(mark)?)?;
        }
        // A crash may lose the link, but the mark brings it back.
        replace_link(&self.directory(name).join(DATA), &self.record_path(mark))
    }

    /// Removes the link to a volume. Returns the volume's mark.
    fn unlink(&self, name: &str) -> io::Result<Option<VolumeMark>> {
        let Some(mark) = self.mark(name)? else { return Ok(None) };
        let link = self.record_path(&mark);
        if link.is_symlink() {
            fs::remove_file(&link)?;
        }
        Ok(Some(mark))
    }

    /// Removes the link of a record whose data is [`Standing::Missing`]. It would lead to the next
    /// volume of that name, whose backups would then take the place of those of the lost data.
    ///
    /// # Errors
    /// If the disk cannot be written.
    pub fn unlink_missing(&self, record: &PersistentVolume) -> io::Result<()> {
        if let Some(mark) = VolumeMark::of(record).filter(|it| self.record_path(it).is_symlink()) {
            fs::remove_file(self.record_path(&mark))?;
            // Fails if the record has other data here.
            fs::remove_dir(self.record_dir(&mark.record)).ok();
        }
        Ok(())
    }

    /// Separates a volume from its record, which stays.
    ///
    /// # Errors
    /// If the disk cannot be written.
    pub fn unmark(&self, name: &str) -> io::Result<()> {
        let _lock = lock_directories();
        let Some(mark) = self.unlink(name)? else { return Ok(()) };
        // Fails if the record has other data here.
        fs::remove_dir(self.record_dir(&mark.record)).ok();
        fs::remove_file(self.directory(name).join(MARK))
    }

    /// Separates a volume from its record, and durably notes that the record has to be deleted.
    ///
    /// # Errors
    /// If the disk cannot be written.
    pub fn give_up_record(&self, name: &str) -> io::Result<()> {
        let _lock = lock_directories();
        self.give_up_record_locked(name)
    }

    pub(crate) fn give_up_record_locked(&self, name: &str) -> io::Result<()> {
        let Some(mark) = self.unlink(name)? else { return Ok(()) };
        let directory = self.record_dir(&mark.record);
        fs::create_dir_all(&directory)?;
        // A rename needs no space, and volumes are often removed because the disk is full.
        fs::rename(self.directory(name).join(MARK), directory.join(REMOVED)).or_else(|_| {
            write_private(&directory.join(REMOVED), b"")?;
            fs::remove_file(self.directory(name).join(MARK))
        })?;
        sync_dir(&directory)
    }

    /// Whether a record is among the [`Self::removed_records`].
    #[must_use]
    pub fn is_removed(&self, record: &str) -> bool {
        self.record_dir(record).join(REMOVED).exists()
    }

    /// The records that have to be deleted.
    #[must_use]
    pub fn removed_records(&self) -> Vec<String> {
        let entries = fs::read_dir(volumes_dir(self.data_dir())).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        names.filter(|name| is_record_name(name) && self.is_removed(name)).collect()
    }

    /// Notes that a record of [`Self::removed_records`] is gone.
    ///
    /// # Errors
    /// If the disk cannot be written.
    pub fn forget_record(&self, record: &str) -> io::Result<()> {
        fs::remove_file(self.record_dir(record).join(REMOVED))?;
        fs::remove_dir(self.record_dir(record)).ok();
        Ok(())
    }

    /// Makes the arriving data of a record that of the volume, which nothing may use. The present
    /// data becomes a directory of the record: the one that led to it, or else `spare`.
    ///
    /// # Errors
    /// If a directory cannot be renamed. Nothing is lost then, and the call can be repeated.
    pub fn take_in(&self, name: &str, record: &PersistentVolume, spare: &str) -> io::Result<()> {
        let mut new = VolumeMark::of(record).ok_or(io::ErrorKind::InvalidInput)?;
        let (data, arriving) = (self.directory(name).join(DATA), self.record_path(&new));
        let _lock = lock_directories();
        if !self.directory(name).is_dir() {
            self.ensure(name, &VolumeLabels::new(), &VolumeUse::of(record).labels)?;
        }

        let old = self.unlink(name)?.filter(|old| old.record == new.record);
        let own = old.as_ref().map(|old| self.record_path(old)).filter(|path| !path.exists());
        let has_files = data.is_dir() && fs::read_dir(&data)?.next().is_some();
        let former = own.or_else(|| has_files.then(|| arriving.with_file_name(spare)));
        if let Some(former) = former.filter(|_| data.is_dir()) {
            fs::rename(&data, former)?;
            sync_dir(&self.record_dir(&new.record))?;
        }

        new.declared = old.map(|old| old.declared).unwrap_or_default();
        write_private(&self.directory(name).join(MARK), &serde_json::to_vec(&new)?)?;
        fs::rename(&arriving, &data)?;
        replace_link(&data, &arriving)?;
        sync_dir(&self.directory(name))?;
        sync_dir(&self.record_dir(&new.record))
    }

    /// Removes a volume whose record has other data on another node now. Its files become a
    /// directory of the record, of which the leader makes a copy. Nothing may use the volume.
    ///
    /// # Errors
    /// If a directory cannot be renamed. The volume then stays, without a record.
    pub fn take_out(&self, name: &str) -> io::Result<()> {
        let _lock = lock_directories();
        let Some(mark) = self.unlink(name)? else { return Ok(()) };
        let directory = self.directory(name);
        fs::rename(directory.join(MARK), directory.join(LEAVING))?;

        fs::create_dir_all(self.record_dir(&mark.record))?;
        fs::rename(directory.join(DATA), self.record_path(&mark))?;
        sync_dir(&self.record_dir(&mark.record))?;
        remove_tree(&directory)
    }
}

impl VolumeMark {
    /// The mark of the data that a record has now.
    #[must_use]
    pub fn of(record: &PersistentVolume) -> Option<Self> {
        let (name, directory) = (record.metadata.name.clone()?, directory(record)?.to_owned());
        Some(Self { record: name, directory, declared: VolumeLabels::new() }).filter(Self::is_valid)
    }

    /// The mark of an undeleted volume that gets its former record again.
    pub(crate) fn returning_to(record: &str) -> Option<Self> {
        let directory = record.strip_prefix(VOLUME_PREFIX)?.to_owned();
        Some(Self { record: record.to_owned(), directory, ..Self::default() })
            .filter(Self::is_valid)
    }

    fn is_valid(&self) -> bool {
        is_record_name(&self.record) && is_safe_file_name(&self.directory)
    }
}

#[cfg(test)]
mod tests;
