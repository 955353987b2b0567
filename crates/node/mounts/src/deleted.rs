//! Keeps the data of deleted volumes for seven days, or until the disk needs the room. All
//! functions block.
//!
//! A deletion writes `deleted.json` into the volume's directory, and renames that to
//! `volumes/.deleted/ID` or `docker-volumes/.deleted/ID`, which are on the same disk. The images of
//! a replicated volume get the same file in `replicas/.retired`. No manager is involved, so a node
//! can make room while it is cut off.

mod description;
mod room;
#[cfg(test)]
mod tests;

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use jiff::Timestamp;
use parking_lot::Mutex;
use pontoon_files::{is_safe_file_name, spare, sync_dir};
use pontoon_model::names::DOCKER_VOLUMES_DIRECTORY;
use pontoon_model::replicated::{COPIES_DIRECTORY, MOUNT_POINT};
use tracing::{info, warn};

pub use self::description::{DeletedKind, DeletedVolume, FormerClaim, TakenData};
pub use self::room::{Room, watch_early_erasures};
use crate::dirs::{is_real_directory, volumes_dir};
use crate::disk_usage;
use crate::host_mounts::{remove_tree, unmount_below};

/// The directory with deleted volumes, beside the present ones.
pub const DELETED: &str = ".deleted";
/// The directory with the images of replicated volumes that were given up.
pub const RETIRED: &str = ".retired";
const DESCRIPTION: &str = "deleted.json";
/// The extension of a directory whose erasure has begun.
const ERASING: &str = "erasing";

/// See [`set_erases_at_once`]. A process has one data directory.
static ERASES_AT_ONCE: AtomicBool = AtomicBool::new(false);
/// Held while a kept volume is changed. Whoever needs room so waits for an erasure in progress.
static CHANGING: Mutex<()> = Mutex::new(());

/// Says whether the volumes that are deleted from now on are erased instead of kept.
pub fn set_erases_at_once(erases: bool) {
    ERASES_AT_ONCE.store(erases, Ordering::Relaxed);
}

fn erases_at_once() -> bool {
    ERASES_AT_ONCE.load(Ordering::Relaxed)
}

/// Durably writes the description of a deleted volume into its directory.
///
/// # Errors
/// If the disk cannot be written.
pub fn describe(directory: &Path, volume: &DeletedVolume) -> io::Result<()> {
    spare::write(&directory.join(DESCRIPTION), &serde_json::to_vec(volume)?)
}

/// Prepares a volume's directory for being kept, and returns the path to rename it to. `None` if
/// the volume has no files, or the disk has no room even for its description.
pub(crate) fn prepare(directory: &Path, volume: DeletedVolume) -> io::Result<Option<PathBuf>> {
    if !is_real_directory(directory) {
        return Ok(None);
    }
    unmount_below(&fs::canonicalize(directory)?)?;
    let data = directory.join(&volume.directory);
    if !is_real_directory(&data) || fs::read_dir(&data)?.next().is_none() {
        return Ok(None);
    }

    let usage = disk_usage::of_all(&[directory]);
    let volume = DeletedVolume { bytes: usage.bytes, files: usage.entries, ..volume };
    let all = directory.with_file_name(DELETED);
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&all);
    match created.and_then(|()| describe(directory, &volume)) {
        Err(error) if error.kind() == io::ErrorKind::StorageFull => {
            room::announce(&volume);
            Ok(None)
        }
        described => described.map(|()| Some(all.join(&volume.id))),
    }
}

/// A deleted volume with its directory.
#[derive(Clone, Debug)]
pub struct KeptVolume {
    pub volume: DeletedVolume,
    pub path: PathBuf,
}

impl KeptVolume {
    fn read(path: PathBuf) -> Option<Self> {
        let volume = serde_json::from_slice(&fs::read(path.join(DESCRIPTION)).ok()?).ok()?;
        (!is_erasing(&path)).then_some(Self { volume, path })
    }

    /// The directory with its files. That of an image exists only while the image is mounted.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        match self.volume.kind.is_image() {
            true => self.path.join(MOUNT_POINT).join(&self.volume.directory),
            false => self.path.join(&self.volume.directory),
        }
    }

    /// The directory is renamed first, so that no part of a volume can be taken for all of it.
    fn erase(&self) -> io::Result<()> {
        let erasing = self.path.with_file_name(format!("{}.{ERASING}", self.volume.id));
        if fs::rename(&self.path, &erasing).is_err() {
            // On a full disk, even a rename can fail.
            fs::remove_file(self.path.join(DESCRIPTION))?;
            return remove_tree(&self.path);
        }
        erasing.parent().map_or(Ok(()), sync_dir)?;
        remove_tree(&erasing)
    }
}

/// The deleted volumes of a node.
#[derive(Clone, Debug)]
pub struct DeletedVolumes {
    /// The directory of the present volumes of claims.
    volumes: PathBuf,
}

impl DeletedVolumes {
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        Self { volumes: volumes_dir(data_dir) }
    }

    /// The directories that have them. Each may be on another disk, or not exist.
    #[must_use]
    pub fn directories(&self) -> [PathBuf; 3] {
        [
            self.volumes.join(DELETED),
            self.volumes.with_file_name(DOCKER_VOLUMES_DIRECTORY).join(DELETED),
            self.volumes.with_file_name(COPIES_DIRECTORY).join(RETIRED),
        ]
    }

    fn paths(&self) -> impl Iterator<Item = PathBuf> {
        let entries = self.directories().into_iter().flat_map(fs::read_dir).flatten().flatten();
        entries.map(|entry| entry.path())
    }

    /// All of them, the oldest first.
    #[must_use]
    pub fn list(&self) -> Vec<KeptVolume> {
        let mut all = Vec::from_iter(self.paths().filter_map(KeptVolume::read));
        all.sort_by_key(|kept| kept.volume.deleted);
        all
    }

    /// # Errors
    /// `NotFound` if no deleted volume has this ID.
    pub fn find(&self, id: &str) -> io::Result<KeptVolume> {
        let may_have = |path: &PathBuf| {
            path.ends_with(id) || path.parent().is_some_and(|parent| parent.ends_with(RETIRED))
        };
        let mut candidates = self.paths().filter(may_have).filter_map(KeptVolume::read);
        candidates.find(|kept| kept.volume.id == id).ok_or_else(|| {
            let message = format!("the deleted volume {id} was erased or brought back meanwhile");
            io::Error::new(io::ErrorKind::NotFound, message)
        })
    }

    fn find_untaken(&self, id: &str) -> io::Result<KeptVolume> {
        let kept = Some(self.find(id)?).filter(|kept| kept.volume.taken.is_none());
        kept.ok_or_else(|| io::Error::other("another command is bringing the volume back"))
    }

    /// Erases a deleted volume, if it is still there. Files that were [taken](Self::take) stay.
    ///
    /// # Errors
    /// If something cannot be removed.
    pub fn erase(&self, id: &str) -> io::Result<()> {
        let _lock = CHANGING.lock();
        self.find(id).map_or(Ok(()), |kept| kept.erase())
    }

    /// Erases the volumes whose time is over, and what an earlier daemon has begun to erase.
    pub fn expire(&self, now: Timestamp) {
        let _lock = CHANGING.lock();
        let interrupted = self.paths().filter(|path| is_erasing(path));
        let mut results = Vec::from_iter(interrupted.map(|path| remove_tree(&path)));

        for kept in self.list() {
            let volume = &kept.volume;
            if volume.expires() <= now && !volume.is_returning(now) {
                info!(
                    namespace = volume.namespace,
                    volume = volume.name,
                    "erasing a deleted volume"
                );
                results.push(kept.erase());
            }
        }
        for error in results.into_iter().filter_map(Result::err) {
            warn!(%error, "cannot erase a deleted volume");
        }
    }

    /// Sets [`DeletedVolume::read_until`].
    ///
    /// # Errors
    /// If the volume is gone, or the disk cannot be written.
    pub fn set_read_until(&self, id: &str, until: Option<Timestamp>) -> io::Result<KeptVolume> {
        let _lock = CHANGING.lock();
        let mut kept = self.find_untaken(id)?;
        kept.volume.read_until = until;
        describe(&kept.path, &kept.volume).map(|()| kept)
    }

    /// Lets `rename` take a volume's whole directory away. It returns the new path.
    pub(crate) fn release(
        &self,
        id: &str,
        rename: impl FnOnce(&KeptVolume) -> io::Result<PathBuf>,
    ) -> io::Result<()> {
        let _lock = CHANGING.lock();
        spare::remove(&rename(&self.find_untaken(id)?)?.join(DESCRIPTION))
    }

    /// Moves the files to a directory of a PersistentVolume, and returns its path. The description
    /// stays and says where they are, until [`Self::erase`] or [`Self::put_back`].
    ///
    /// # Errors
    /// If they are taken already, or cannot be renamed.
    pub fn take(&self, id: &str, taken: TakenData) -> io::Result<PathBuf> {
        let _lock = CHANGING.lock();
        let (mut kept, target) = (self.find_untaken(id)?, self.path_of(&taken)?);
        fs::create_dir_all(self.volumes.join(&taken.volume))?;
        kept.volume.taken = Some(taken);
        describe(&kept.path, &kept.volume)?;

        fs::rename(kept.data(), &target)?;
        target.ancestors().skip(1).take(2).try_for_each(sync_dir)?;
        sync_dir(&kept.path).map(|()| target)
    }

    /// Reverts [`Self::take`]. No PersistentVolume may name the directory. If that is gone, a
    /// volume had the files meanwhile, and the description is removed.
    ///
    /// # Errors
    /// If the disk cannot be written.
    pub fn put_back(&self, id: &str, taken: &TakenData) -> io::Result<()> {
        let _lock = CHANGING.lock();
        let (mut kept, source) = (self.find(id)?, self.path_of(taken)?);
        if kept.volume.taken.take().as_ref() != Some(taken) {
            return Ok(());
        }

        if is_real_directory(&source) {
            fs::rename(&source, kept.data())?;
        }
        // Fails if the volume has other data here.
        fs::remove_dir(self.volumes.join(&taken.volume)).ok();
        if kept.data().try_exists()? { describe(&kept.path, &kept.volume) } else { kept.erase() }
    }

    fn path_of(&self, TakenData { volume, directory, .. }: &TakenData) -> io::Result<PathBuf> {
        match is_safe_file_name(volume) && is_safe_file_name(directory) {
            true => Ok(self.volumes.join(volume).join(directory)),
            false => Err(io::ErrorKind::InvalidInput.into()),
        }
    }
}

fn is_erasing(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == ERASING)
}
