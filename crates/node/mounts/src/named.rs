//! Docker's named volumes on this node: `DATA_DIR/docker-volumes/NAME/_data`, and beside it
//! `volume.json` with the options.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use pontoon_files::{spare, sync_dir, write_private};
use pontoon_model::names::{DOCKER_VOLUMES_DIRECTORY, LABEL_ANONYMOUS_VOLUME};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tracing::warn;

use crate::deleted::{self, DeletedVolume, DeletedVolumes, KeptVolume};
use crate::disk_usage::disk_usage;
use crate::host_mounts::remove_tree;
use crate::recorded::VolumeMark;

pub(crate) const DATA: &str = "_data";
/// Marks a volume whose data is being taken away, because the volume is on another node now.
pub(crate) const LEAVING: &str = "leaving";
/// The file that ties a volume to its record.
pub(crate) const MARK: &str = "record.json";
const DESCRIPTION: &str = "volume.json";
/// The prefix of the directories of volumes that are being created or removed.
const TEMPORARY: &str = ".temporary-";
const NAME_MAX: usize = 255;

/// Tells the task that keeps the volumes' records of changes, whichever API has made them.
static CHANGES: LazyLock<watch::Sender<()>> = LazyLock::new(|| watch::Sender::new(()));

/// Held while the files in a volume's directory are written or renamed.
pub(crate) fn lock_directories() -> MutexGuard<'static, ()> {
    static LOCK: Mutex<()> = Mutex::new(());
    LOCK.lock()
}

/// A named volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedVolume {
    pub name: String,
    /// The directory that containers mount, if the options name nothing else.
    pub path: PathBuf,
    pub created_at: Timestamp,
    /// The options of the driver `local`: `type`, `device` and `o`.
    pub options: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    /// Whether it is empty, so that it gets the content of the image.
    pub is_new: bool,
}

impl NamedVolume {
    /// The directory of its files on the node; `None` if they are in memory or on a server, and
    /// only mounted for running containers.
    #[must_use]
    pub fn directory(&self) -> Option<PathBuf> {
        match self.options.get("type").map(String::as_str) {
            None => Some(self.path.clone()),
            Some("none") => self.options.get("device").map(PathBuf::from),
            Some(_) => None,
        }
    }

    /// The disk usage of its files in bytes. Blocking.
    #[must_use]
    pub fn size(&self) -> u64 {
        disk_usage(&self.path)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Description {
    created_at: Timestamp,
    #[serde(default)]
    options: BTreeMap<String, String>,
    #[serde(default)]
    labels: BTreeMap<String, String>,
}

impl Description {
    fn read(path: &Path) -> io::Result<Self> {
        match fs::read(path) {
            // A directory that a user has created is a volume without options.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self {
                created_at: Timestamp::UNIX_EPOCH,
                options: BTreeMap::new(),
                labels: BTreeMap::new(),
            }),
            // Without its options, a volume on a server would be an empty directory.
            bytes => serde_json::from_slice(&bytes?).map_err(|error| {
                let text = format!(
                    "{} is damaged: {error}; restart the daemon to repair it",
                    path.display()
                );
                io::Error::new(io::ErrorKind::InvalidData, text)
            }),
        }
    }
}

/// The named volumes of a node.
#[derive(Clone, Debug)]
pub struct NamedVolumes(PathBuf);

impl NamedVolumes {
    /// The volumes below the node's data directory.
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        Self(data_dir.join(DOCKER_VOLUMES_DIRECTORY))
    }

    /// Whether this is the content of an undamaged `volume.json`.
    #[must_use]
    pub fn is_description(bytes: &[u8]) -> bool {
        serde_json::from_slice::<Description>(bytes).is_ok()
    }

    /// Changes when this process has created, changed or removed a volume, or one of its users.
    #[must_use]
    pub fn watch() -> watch::Receiver<()> {
        CHANGES.subscribe()
    }

    /// Wakes those who [`Self::watch`].
    pub fn note_change() {
        CHANGES.send_replace(());
    }

    pub(crate) fn data_dir(&self) -> &Path {
        self.0.parent().unwrap_or(&self.0)
    }

    pub(crate) fn directory(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// The [`NamedVolume::path`] of a volume, which need not exist.
    #[must_use]
    pub fn data_path(&self, name: &str) -> PathBuf {
        self.directory(name).join(DATA)
    }

    /// Durably replaces the labels of a volume.
    ///
    /// # Errors
    /// If the volume does not exist, or its description cannot be written.
    pub fn set_labels(&self, name: &str, labels: &BTreeMap<String, String>) -> io::Result<()> {
        let _lock = lock_directories();
        let path = self.directory(name).join(DESCRIPTION);
        let description = Description { labels: labels.clone(), ..Description::read(&path)? };
        spare::write(&path, &serde_json::to_vec(&description)?)?;
        Self::note_change();
        Ok(())
    }

    /// Returns the volume with this name. If it does not exist, creates it with these options and
    /// labels.
    ///
    /// # Errors
    /// If the name is invalid, or the directory cannot be written.
    pub fn ensure(
        &self,
        name: &str,
        options: &BTreeMap<String, String>,
        labels: &BTreeMap<String, String>,
    ) -> io::Result<NamedVolume> {
        if let Some(volume) = self.get(name)? {
            return Ok(volume);
        }
        if !is_name(name) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("{name:?} cannot be the name of a volume"),
            ));
        }
        let new = self.temporary();
        fs::create_dir_all(new.join(DATA))?;
        let (options, labels) = (options.clone(), labels.clone());
        let description = Description { created_at: Timestamp::now(), options, labels };
        // Durable: without its options, a volume on a server would be an empty directory.
        spare::write(&new.join(DESCRIPTION), &serde_json::to_vec(&description)?)?;
        if let Err(error) = fs::rename(&new, self.0.join(name)) {
            remove_tree(&new)?;
            // Another request may have created it meanwhile.
            return self.get(name)?.ok_or(error);
        }
        // The directory of all volumes may be new, too.
        self.0.ancestors().take(2).try_for_each(sync_dir)?;
        Self::note_change();
        self.get(name)?.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// The volume with this name, if it exists.
    ///
    /// # Errors
    /// If its directory cannot be read, or its description is damaged.
    pub fn get(&self, name: &str) -> io::Result<Option<NamedVolume>> {
        let path = self.0.join(name).join(DATA);
        if !is_name(name) || !path.is_dir() {
            return Ok(None);
        }
        let Description { created_at, options, labels } =
            Description::read(&self.0.join(name).join(DESCRIPTION))?;
        let is_new = options.is_empty() && fs::read_dir(&path)?.next().is_none();
        let name = name.to_owned();
        Ok(Some(NamedVolume { name, path, created_at, options, labels, is_new }))
    }

    /// All volumes, ordered by name. Those with a damaged description are left out.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub fn list(&self) -> io::Result<Vec<NamedVolume>> {
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut volumes = Vec::new();
        for entry in entries {
            let name = entry?.file_name();
            match self.get(name.to_str().unwrap_or_default()) {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    warn!(%error, "cannot list a volume");
                }
                volume => volumes.extend(volume?),
            }
        }
        volumes.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(volumes)
    }

    /// Removes a volume, and keeps its files among the [`deleted`] volumes. Nothing may use it.
    /// Returns whether it existed.
    ///
    /// # Errors
    /// If something cannot be renamed or removed.
    pub fn remove(&self, name: &str) -> io::Result<bool> {
        let Some(volume) = self.get(name)? else { return Ok(false) };
        let record = self.mark(name)?.map(|mark| mark.record);
        let described = DeletedVolume::of_named(name, &volume.labels, record, DATA);
        let described = described.filter(|_| volume.options.is_empty());
        let kept = described.map(|described| deleted::prepare(&self.directory(name), described));
        match kept.transpose()?.flatten() {
            Some(kept) => self.move_away(name, &kept).map(|()| true),
            None => self.erase(name),
        }
    }

    /// Like [`Self::remove`], but the files are gone for good.
    ///
    /// # Errors
    /// If something cannot be removed.
    pub fn erase(&self, name: &str) -> io::Result<bool> {
        if self.get(name)?.is_none() {
            return Ok(false);
        }
        let removed = self.temporary();
        self.move_away(name, &removed)?;
        remove_tree(&removed).map(|()| true)
    }

    /// Durably renames a volume's directory, and gives up its record.
    fn move_away(&self, name: &str, target: &Path) -> io::Result<()> {
        {
            let _lock = lock_directories();
            // A full disk must not keep a volume. Its record then says that the data is missing.
            if let Err(error) = self.give_up_record_locked(name) {
                warn!(volume = name, %error, "cannot note the removal of a volume");
            }
            fs::rename(self.0.join(name), target)?;
        }
        Self::note_change();
        target.parent().into_iter().chain([&*self.0]).try_for_each(sync_dir)
    }

    /// Makes a deleted volume a volume again. Under another name it loses its record and its labels,
    /// because stacks and Compose would take it for the original. Durable when this returns.
    ///
    /// # Errors
    /// If the name is taken, or the disk cannot be written.
    pub fn undelete(&self, id: &str, name: &str) -> io::Result<()> {
        DeletedVolumes::new(self.data_dir())
            .release(id, |kept| self.adopt(kept, name).map(|()| self.directory(name)))
    }

    fn adopt(&self, kept: &KeptVolume, name: &str) -> io::Result<()> {
        if !is_name(name) {
            return Err(io::Error::other(format!("{name:?} cannot be the name of a volume")));
        }
        let directory = &kept.path;
        let is_original = name == kept.volume.name;
        let mut labels = Description::read(&directory.join(DESCRIPTION))?.labels;
        // Without its container, an anonymous volume would go with the next prune.
        labels.retain(|key, _| is_original && key != LABEL_ANONYMOUS_VOLUME);
        // The mark comes before the name, or the volume might get a new record in between.
        let record = kept.volume.volume.as_deref().filter(|_| is_original);
        let mark = record.and_then(VolumeMark::returning_to);
        match &mark {
            Some(mark) => write_private(&directory.join(MARK), &serde_json::to_vec(mark)?)?,
            None => drop(fs::remove_file(directory.join(MARK))),
        }

        fs::rename(directory, self.directory(name)).map_err(|error| match error.kind() {
            io::ErrorKind::DirectoryNotEmpty | io::ErrorKind::AlreadyExists => {
                io::Error::other(format!("a volume {name} exists; --as NAME makes another volume"))
            }
            _ => error,
        })?;
        sync_dir(&self.0)?;
        if let Some(mark) = mark.filter(|mark| self.is_removed(&mark.record)) {
            self.forget_record(&mark.record)?;
        }
        self.set_labels(name, &labels)
    }

    /// Removes what was being created or removed when an earlier daemon ended.
    ///
    /// # Errors
    /// If something cannot be removed.
    pub fn remove_leftovers(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.0).into_iter().flatten().flatten() {
            let has = |name: &str| entry.path().join(name).symlink_metadata().is_ok();
            let has_left = has(LEAVING) && !has(DATA);
            if has_left || entry.file_name().to_string_lossy().starts_with(TEMPORARY) {
                remove_tree(&entry.path())?;
            }
        }
        Ok(())
    }

    /// A new name with the prefix [`TEMPORARY`].
    fn temporary(&self) -> PathBuf {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        self.0.join(format!("{TEMPORARY}{}-{number}", std::process::id()))
    }
}

/// Whether a volume can have this name, by Docker's rules.
#[must_use]
pub fn is_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    let begins_well = name.starts_with(|first: char| first.is_ascii_alphanumeric());
    begins_well && name.len() <= NAME_MAX && name.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_keep_their_first_options() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = NamedVolumes::new(dir.path());
        assert!(volumes.list().unwrap().is_empty() && volumes.get("data").unwrap().is_none());
        let labels = BTreeMap::from([("a".to_owned(), "b".to_owned())]);
        let none = BTreeMap::new();
        let volume = volumes.ensure("data", &none, &labels).unwrap();
        assert!(volume.is_new && volume.path.ends_with("docker-volumes/data/_data"));
        fs::write(volume.path.join("file"), "").unwrap();
        let again = volumes.ensure("data", &labels, &none).unwrap();
        assert_eq!(again, NamedVolume { is_new: false, ..volume });
        assert_eq!(volumes.list().unwrap(), [again]);
        assert!(volumes.erase("data").unwrap() && !volumes.remove("data").unwrap());
        assert_eq!(fs::read_dir(dir.path().join("docker-volumes")).unwrap().count(), 0);
    }

    #[test]
    fn a_volume_does_not_lose_its_options() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = NamedVolumes::new(dir.path());
        let none = BTreeMap::new();
        let options = BTreeMap::from([("type".to_owned(), "nfs".to_owned())]);
        volumes.ensure("share", &options, &none).unwrap();
        let description = dir.path().join("docker-volumes/share").join(DESCRIPTION);
        fs::write(&description, "{").unwrap();
        let error = volumes.ensure("share", &options, &none).unwrap_err().to_string();
        assert!(error.contains("volume.json is damaged"), "{error}");
        assert!(volumes.list().unwrap().is_empty());
        // A user's own directory has no description.
        fs::remove_file(&description).unwrap();
        assert!(volumes.get("share").unwrap().unwrap().options.is_empty());
    }

    #[test]
    fn names_cannot_lead_elsewhere() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = NamedVolumes::new(dir.path());
        fs::create_dir_all(dir.path().join("docker-volumes").join(DATA)).unwrap();
        for name in ["", ".", "..", "a/b", ".hidden", "_data", "a b", &"a".repeat(256)] {
            assert!(volumes.ensure(name, &BTreeMap::new(), &BTreeMap::new()).is_err(), "{name:?}");
            assert!(volumes.get(name).unwrap().is_none() && !volumes.remove(name).unwrap());
        }
    }
}
