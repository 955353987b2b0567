//! The directories of volumes and their copies on this node's disk. All functions block.
//!
//! The data of a PersistentVolume is in `volumes/VOLUME/data`, or beside it if it was moved or
//! restored: the PersistentVolume has the path. Copies are in
//! `volume-copies/NAMESPACE/CLAIM/NAME/data`, each with a description in `copy.json`: a directory
//! without this file is not a copy. Incomplete trees are in `copy.partial` and `volume.partial`.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use pontoon_container::quota;
use pontoon_data_wire::requests::{
    ClaimName, IncomingTree, PARTIAL_VOLUME, StoredTree, VolumeData,
};
use pontoon_files::{remove_tree, spare};
use pontoon_image::headroom::{SpaceGoal, Urgency, warning_bytes};
use pontoon_model::docker_volumes::is_record_name;
use pontoon_model::names::DOCKER_VOLUMES_DIRECTORY;
use pontoon_model::replicated::{DATA_DIRECTORY, MOUNT_POINT, copy_directory, data_path};
use pontoon_mounts::NamedVolumes;
use pontoon_mounts::deleted::DeletedVolumes;
use pontoon_tree::{BasisTree, FileTree};
use rustix::fs::{StatVfs, statvfs, syncfs};
use uuid::Uuid;

use pontoon_data_wire::volume_copy::{CopyPurpose, VolumeCopy};

/// The description of a copy.
const DESCRIPTION: &str = "copy.json";
/// The extension of copies that are to be deleted. The names of other copies have no extension.
const REMOVED: &str = "removed";
/// How long an interrupted copy is kept, to be continued.
const PARTIAL_KEPT: Duration = Duration::from_secs(24 * 60 * 60);
/// Copies keep this much of the disk free, or a fifth of it: otherwise the node would soon evict
/// pods.
const FREE_BYTES_KEPT: u64 = 4 << 30;

/// The directories in the data directory of a node.
#[derive(Clone, Debug)]
pub(crate) struct TreeDirectories {
    pub data_dir: PathBuf,
    /// The mounted copy of a replicated volume, if incoming trees go there.
    replica: Option<PathBuf>,
}

/// The directories of an incomplete tree.
#[derive(Debug)]
pub(crate) struct PartialTree {
    /// The parent of `tree` and `scratch`.
    root: PathBuf,
    pub tree: PathBuf,
    /// For temporary files of the copy.
    pub scratch: PathBuf,
}

impl PartialTree {
    /// The file with the id of the operation that has copied the tree completely.
    fn mark(&self) -> PathBuf {
        self.root.join("complete")
    }

    /// Called before each change of the tree.
    pub(crate) fn mark_incomplete(&self) -> io::Result<()> {
        remove(&self.mark())
    }

    pub(crate) fn mark_complete(&self, operation: &str) -> io::Result<()> {
        fs::write(self.mark(), operation)
    }

    /// Fails unless this operation was the last one to change the tree, and has completed it.
    fn check_complete(&self, operation: &str) -> io::Result<()> {
        match fs::read_to_string(self.mark()) {
            Ok(last) if last == operation => Ok(()),
            _ => Err(io::Error::other(
                "another command copied the volume to this node while this command was running",
            )),
        }
    }
}

impl TreeDirectories {
    pub(crate) fn new(data_dir: &Path) -> Self {
        // PersistentVolumes have the real path.
        let data_dir = fs::canonicalize(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        Self { data_dir, replica: None }
    }

    /// The same directories, but with incoming trees in the copy of this replicated volume.
    pub(crate) fn in_replica(&self, volume: &str) -> io::Result<Self> {
        let copy = copy_directory(&self.volumes(), component(volume)?);
        let mounted = copy.join(MOUNT_POINT);
        if fs::metadata(&mounted)?.dev() == fs::metadata(copy)?.dev() {
            return Err(io::Error::other("the copy of the volume is not mounted"));
        }
        Ok(Self { replica: Some(mounted), ..self.clone() })
    }

    fn volumes(&self) -> PathBuf {
        self.data_dir.join("volumes")
    }

    fn volume(&self, data: &VolumeData) -> io::Result<PathBuf> {
        let path = self.entry(data)?;
        Ok(fs::read_link(&path).ok().filter(|_| is_record_name(&data.volume)).unwrap_or(path))
    }

    /// The path in the PersistentVolume. For the present data of one of Docker's volumes, it is a
    /// link to the directory that containers mount.
    fn entry(&self, data: &VolumeData) -> io::Result<PathBuf> {
        if data.is_replicated() {
            return Ok(data_path(&self.volumes(), component(&data.volume)?));
        }
        Ok(self.volumes().join(component(&data.volume)?).join(component(&data.directory)?))
    }

    /// Whether this is the data that one of Docker's volumes has now.
    pub(crate) fn is_named_volume(&self, data: &VolumeData) -> bool {
        is_record_name(&data.volume) && self.entry(data).is_ok_and(|path| path.is_symlink())
    }

    /// Fails unless renames can make an incoming tree the data of one of Docker's volumes.
    fn check_named_place(&self, partial: &PartialTree, volume: &str) -> io::Result<()> {
        let named = self.data_dir.join(DOCKER_VOLUMES_DIRECTORY);
        let name = format!(".temporary-{}", Uuid::new_v4().simple());
        fs::create_dir_all(&named)?;
        fs::create_dir(partial.root.join(&name))?;
        fs::rename(partial.root.join(&name), named.join(&name)).map_err(|error| {
            let (named, data_dir) = (named.display(), self.data_dir.display());
            io::Error::other(format!("{named} must be on the file system of {data_dir}: {error}"))
        })?;
        fs::remove_dir(named.join(name))?;

        let links = entries(&self.volumes().join(component(volume)?));
        let mut present = links.iter().filter(|path| path.is_symlink()).flat_map(fs::canonicalize);
        present.try_for_each(|path| refuse_mounts(path.parent().unwrap_or(&path)))
    }

    fn copies(&self) -> PathBuf {
        self.data_dir.join("volume-copies")
    }

    fn claim(&self, claim: &ClaimName) -> io::Result<PathBuf> {
        Ok(self.copies().join(component(&claim.namespace)?).join(component(&claim.name)?))
    }

    fn copy(&self, copy: &VolumeCopy) -> io::Result<PathBuf> {
        Ok(self.claim(&ClaimName::of(copy))?.join(component(&copy.name)?))
    }

    /// The directory of a tree.
    pub(crate) fn path(&self, tree: &StoredTree) -> io::Result<PathBuf> {
        match tree {
            StoredTree::Volume(data) => self.volume(data),
            StoredTree::Deleted(id) => Ok(self.deleted().find(id)?.data()),
            StoredTree::Copy(claim, name) => {
                Ok(self.claim(claim)?.join(component(name)?).join("data"))
            }
        }
    }

    /// The free bytes that copies may use.
    pub(crate) fn free_bytes(&self) -> io::Result<u64> {
        self.free_bytes_after(0)
    }

    /// What [`Self::free_bytes`] would be after freeing this many bytes.
    pub(crate) fn free_bytes_after(&self, freed: u64) -> io::Result<u64> {
        let disk = statvfs(&self.data_dir)?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize).saturating_add(freed);
        Ok(free.saturating_sub(reserve(&disk)))
    }

    /// The free bytes that daily snapshots may use.
    pub(crate) fn spare_bytes(&self) -> io::Result<u64> {
        let disk = statvfs(&self.data_dir)?;
        let warning = warning_bytes(disk.f_blocks.saturating_mul(disk.f_frsize));
        // The margin lets the leader remove them before the node warns.
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize).saturating_sub(warning + warning / 4))
    }

    /// The goal at which [`Self::free_bytes`] exceeds `needed`.
    pub(crate) fn space_goal(&self, needed: u64, urgency: Urgency) -> io::Result<SpaceGoal> {
        let bytes = needed.saturating_add(reserve(&statvfs(&self.data_dir)?) + 1);
        Ok(SpaceGoal { path: self.data_dir.clone(), bytes, inodes: 0, urgency })
    }

    pub(crate) fn named(&self) -> NamedVolumes {
        NamedVolumes::new(&self.data_dir)
    }

    pub(crate) fn deleted(&self) -> DeletedVolumes {
        DeletedVolumes::new(&self.data_dir)
    }

    pub(crate) fn deleted_bytes(&self) -> u64 {
        self.deleted().bytes_on(&self.data_dir)
    }

    /// Frees caches and old images, then the oldest deleted volumes, if [`Self::free_bytes`] then
    /// exceeds `needed`.
    pub(crate) fn make_room(&self, needed: u64) -> io::Result<()> {
        let goal = self.space_goal(needed, Urgency::Write)?;
        if goal.request() {
            return Ok(());
        }
        // Images alone aren't enough. If deleted volumes can cover the rest, images still go first.
        let bytes = goal.bytes.saturating_sub(self.deleted_bytes());
        let share = SpaceGoal { bytes, ..goal.clone() };
        if bytes < goal.bytes && share.request() {
            SpaceGoal { urgency: Urgency::Emergency, ..goal.clone() }.request();
        }
        self.deleted().make_room(&self.data_dir, goal.bytes)
    }

    /// All complete copies.
    pub(crate) fn list_copies(&self) -> Vec<VolumeCopy> {
        let copies = self.claims().into_iter().flat_map(|claim| entries(&claim));
        copies.filter_map(|copy| describe(&copy)).collect()
    }

    /// The copies of a claim.
    fn copies_of(&self, claim: &ClaimName) -> io::Result<Vec<VolumeCopy>> {
        Ok(entries(&self.claim(claim)?).iter().filter_map(|copy| describe(copy)).collect())
    }

    /// The directories of all claims.
    fn claims(&self) -> Vec<PathBuf> {
        entries(&self.copies()).into_iter().flat_map(|namespace| entries(&namespace)).collect()
    }

    /// The current and former data of PersistentVolumes on this node.
    pub(crate) fn list_volumes(&self) -> Vec<VolumeData> {
        let name = |path: &Path| Some(path.file_name()?.to_str()?.to_owned());
        // Such as the deleted volumes, and a standby's unfinished copy.
        let is_hidden = |path: &PathBuf| name(path).is_some_and(|name| name.starts_with('.'));
        let volumes = entries(&self.volumes()).into_iter().filter(|path| !is_hidden(path));
        let directories = volumes.flat_map(|volume| entries(&volume));
        let data = directories.filter(|path| path.is_dir()).filter_map(|directory| {
            Some(VolumeData { volume: name(directory.parent()?)?, directory: name(&directory)? })
        });
        data.collect()
    }

    /// The directories for an incoming tree. An interrupted transfer is continued, unless the
    /// machine has rebooted: after a power failure, files can have the right size and time without
    /// their content.
    pub(crate) fn prepare(
        &self,
        claim: &ClaimName,
        incoming: IncomingTree,
    ) -> io::Result<PartialTree> {
        let partial = self.partial(claim, incoming)?;
        let (mark, boot_id) = (partial.root.join("boot-id"), pontoon_agent::boot_id());
        if fs::read_to_string(&mark).ok().as_ref() != Some(&boot_id) {
            remove(&partial.root)?;
            DirBuilder::new().recursive(true).mode(0o700).create(&partial.tree)?;
            if incoming == IncomingTree::Volume {
                // All its files get this project, so that the agent can limit their size later. Not
                // every file system has projects.
                quota::limit(&partial.tree, quota::new_project(), 0).ok();
            }
        }
        // Write the file each time: its modification time says when the transfer was last
        // continued.
        fs::write(&mark, boot_id)?;
        Ok(partial)
    }

    /// Like [`Self::prepare`], but for a transfer that cannot be continued.
    pub(crate) fn prepare_empty(
        &self,
        claim: &ClaimName,
        incoming: IncomingTree,
    ) -> io::Result<PartialTree> {
        remove(&self.partial(claim, incoming)?.root)?;
        let partial = self.prepare(claim, incoming)?;
        fs::create_dir(&partial.scratch)?;
        Ok(partial)
    }

    /// Opens the incoming volume that an operation has completed, so that it can change it again.
    pub(crate) fn reopen(&self, claim: &ClaimName, operation: &str) -> io::Result<PartialTree> {
        let partial = self.prepare(claim, IncomingTree::Volume)?;
        partial.check_complete(operation)?;
        partial.mark_incomplete()?;
        Ok(partial)
    }

    /// Removes an incoming tree that will not be continued.
    pub(crate) fn discard_partial(
        &self,
        claim: &ClaimName,
        incoming: IncomingTree,
    ) -> io::Result<()> {
        remove(&self.partial(claim, incoming)?.root)
    }

    /// Gives the root directory of a volume's new data the owner and mode of the present root. Not
    /// every archive contains them.
    pub(crate) fn inherit_root(&self, present: &VolumeData, tree: &Path) -> io::Result<()> {
        let (mode, uid, gid) = match fs::metadata(self.volume(present)?) {
            Ok(present) => (present.mode() & 0o7777, present.uid(), present.gid()),
            // The volume is on another node.
            Err(error) if error.kind() == io::ErrorKind::NotFound => (0o777, 0, 0),
            Err(error) => return Err(error),
        };
        chown(tree, Some(uid), Some(gid))?;
        fs::set_permissions(tree, Permissions::from_mode(mode))
    }

    /// Creates an empty directory for temporary files.
    pub(crate) fn create_scratch(&self, claim: &ClaimName) -> io::Result<PathBuf> {
        let scratch = self.claim(claim)?.join(format!("{}.partial", Uuid::new_v4().simple()));
        DirBuilder::new().recursive(true).mode(0o700).create(&scratch)?;
        Ok(scratch)
    }

    fn partial(&self, claim: &ClaimName, incoming: IncomingTree) -> io::Result<PartialTree> {
        let root = match (incoming, &self.replica) {
            (IncomingTree::Copy, _) => self.claim(claim)?.join("copy.partial"),
            (IncomingTree::Volume, _) => self.claim(claim)?.join(PARTIAL_VOLUME),
            (IncomingTree::Replicated, Some(replica)) => replica.join(PARTIAL_VOLUME),
            (IncomingTree::Replicated, None) => return Err(io::ErrorKind::InvalidInput.into()),
        };
        Ok(PartialTree { tree: root.join("data"), scratch: root.join("scratch"), root })
    }

    /// The newest copy of a claim, to take unchanged files from. A new copy can have hard links to
    /// these files; a volume cannot.
    pub(crate) fn basis(
        &self,
        claim: &ClaimName,
        incoming: IncomingTree,
    ) -> io::Result<Option<BasisTree>> {
        let copies = self.copies_of(claim)?.into_iter();
        let Some(newest) = copies.max_by_key(|copy| copy.created) else { return Ok(None) };
        Ok(Some(BasisTree {
            tree: FileTree::open(&self.copy(&newest)?.join("data"))?,
            is_source: false,
            // The hard links in former data of a volume were not counted.
            can_link: incoming == IncomingTree::Copy && newest.purpose != CopyPurpose::Former,
            has_hard_links: newest.totals.has_hard_links,
        }))
    }

    /// Makes the incoming tree of an operation a complete copy. Durable when this returns.
    pub(crate) fn finish_copy(&self, operation: &str, copy: &VolumeCopy) -> io::Result<()> {
        let partial = self.partial(&ClaimName::of(copy), IncomingTree::Copy)?;
        partial.check_complete(operation)?;
        remove(&partial.scratch)?;
        remove(&partial.root.join("boot-id"))?;
        partial.mark_incomplete()?;
        sync(&partial.tree)?;
        write_description(&partial.root, copy)?;
        let path = self.copy(copy)?;
        fs::rename(&partial.root, &path)?;
        path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
    }

    /// Moves the incoming tree of an operation next to the current data of a volume, and returns
    /// its path. The tree becomes the volume's data when the PersistentVolume gets that path.
    /// Durable when this returns.
    pub(crate) fn place(
        &self,
        claim: &ClaimName,
        operation: &str,
        volume: &str,
    ) -> io::Result<PathBuf> {
        let partial = self.partial(claim, IncomingTree::Volume)?;
        partial.check_complete(operation)?;
        if is_record_name(volume) {
            self.check_named_place(&partial, volume)?;
        }
        sync(&partial.tree)?;
        let (volume, directory) = (volume.to_owned(), operation.to_owned());
        let path = self.entry(&VolumeData { volume, directory })?;
        fs::create_dir_all(path.parent().unwrap_or(&self.data_dir))?;
        fs::rename(&partial.tree, &path)?;
        remove(&partial.root)?;
        sync(&path)?;
        Ok(path)
    }

    /// Like [`Self::place`], in the copy of a volume that is not replicated yet.
    pub(crate) fn place_in_replica(
        &self,
        claim: &ClaimName,
        operation: &str,
    ) -> io::Result<PathBuf> {
        let partial = self.partial(claim, IncomingTree::Replicated)?;
        partial.check_complete(operation)?;
        sync(&partial.tree)?;

        // Fails unless the directory is empty, so it replaces no data.
        let path = partial.root.with_file_name(DATA_DIRECTORY);
        fs::rename(&partial.tree, &path)?;
        remove(&partial.root)?;
        sync(&path)?;
        Ok(path)
    }

    /// Turns former data of a volume into a copy. After an interruption, the data is unchanged.
    pub(crate) fn retire(&self, data: &VolumeData, copy: &VolumeCopy) -> io::Result<()> {
        let (path, directory) = (self.entry(data)?, self.copy(copy)?);
        if !fs::symlink_metadata(&path)?.is_dir() {
            return Err(io::Error::other("the volume is still using this data"));
        }
        DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        write_description(&directory, copy)?;
        fs::rename(&path, directory.join("data"))?;
        if let Some(parent) = path.parent() {
            // Fails if the volume has other data here.
            fs::remove_dir(parent).ok();
        }
        sync(&directory)
    }

    /// Replaces the description of a copy.
    pub(crate) fn describe_again(&self, copy: &VolumeCopy) -> io::Result<()> {
        let directory = self.copy(copy)?;
        match describe(&directory) {
            Some(_) => write_description(&directory, copy),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    /// Marks a copy as removed. [`Self::clean_up`] deletes it later.
    pub(crate) fn forget(&self, claim: &ClaimName, copy: &str) -> io::Result<()> {
        let directory = self.claim(claim)?.join(component(copy)?);
        match fs::rename(&directory, directory.with_extension(REMOVED)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Deletes removed copies, and interrupted transfers that were not continued for a day, except
    /// for claims that `is_busy`.
    pub(crate) fn clean_up(&self, is_busy: impl Fn(&Path) -> bool) {
        for claim in self.claims() {
            if !is_busy(&claim) {
                set_stale_aside(&claim);
            }
            for path in entries(&claim).into_iter().filter(|path| is_removed(path)) {
                tracing::info!(path = %path.display(), "deleting a copy of a volume");
                if let Err(error) = remove(&path) {
                    tracing::warn!(path = %path.display(), %error, "cannot delete a copy of a volume");
                }
            }
            // Fails while there are copies.
            let is_empty = fs::remove_dir(&claim).is_ok();
            if let Some(namespace) = claim.parent().filter(|_| is_empty) {
                fs::remove_dir(namespace).ok();
            }
        }
    }

    /// Whether a directory belongs to this claim.
    pub(crate) fn is_of(&self, path: &Path, claim: &ClaimName) -> bool {
        self.claim(claim).is_ok_and(|claim| claim == path)
    }
}

/// The bytes that copies leave free on a disk.
fn reserve(disk: &StatVfs) -> u64 {
    FREE_BYTES_KEPT.min(disk.f_blocks.saturating_mul(disk.f_frsize) / 5)
}

/// A name as a single component of a path.
fn component(name: &str) -> io::Result<&str> {
    if matches!(name, "" | "." | "..") || name.contains(['/', '\0']) {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("invalid name {name:?}")));
    }
    Ok(name)
}

/// The paths in a directory; none if it does not exist.
fn entries(path: &Path) -> Vec<PathBuf> {
    fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// The description of a copy; `None` if it is incomplete.
fn describe(copy: &Path) -> Option<VolumeCopy> {
    let description = fs::read(copy.join(DESCRIPTION)).ok().filter(|_| !is_incomplete(copy))?;
    serde_json::from_slice(&description).ok()
}

/// Durably writes the description of a copy into its directory.
fn write_description(directory: &Path, copy: &VolumeCopy) -> io::Result<()> {
    let description = serde_json::to_vec(copy).map_err(io::Error::other)?;
    spare::write(&directory.join(DESCRIPTION), &description)
}

/// Whether a directory is certainly not a copy. If its description exists but cannot be read, it
/// may be a copy.
fn is_incomplete(path: &Path) -> bool {
    let is_missing = |name: &str| matches!(path.join(name).try_exists(), Ok(false));
    path.extension().is_some() || is_missing(DESCRIPTION) || is_missing("data")
}

/// Whether a directory is incomplete, and has not changed for a day.
fn is_stale(path: &Path) -> bool {
    let changed = |path: &Path| fs::metadata(path).and_then(|metadata| metadata.modified());
    let newest = changed(&path.join("boot-id")).or_else(|_| changed(path));
    let age = newest.ok().and_then(|newest| SystemTime::now().duration_since(newest).ok());
    is_incomplete(path) && age.is_some_and(|age| age >= PARTIAL_KEPT)
}

/// Whether a directory is to be deleted.
fn is_removed(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == REMOVED)
}

/// Marks the stale directories of a claim as removed. A transfer that is continued at this moment
/// begins again: if its files were deleted where they are, it could miss those that it has checked
/// already.
fn set_stale_aside(claim: &Path) {
    let is_concerned = |path: &PathBuf| !is_removed(path) && is_stale(path);
    for path in entries(claim).into_iter().filter(is_concerned) {
        let removed = claim.join(format!("{}.{REMOVED}", Uuid::new_v4().simple()));
        if let Err(error) = fs::rename(&path, removed) {
            tracing::warn!(path = %path.display(), %error, "cannot delete a copy of a volume");
        }
    }
}

/// Deletes a file or a directory, if it exists.
fn remove(path: &Path) -> io::Result<()> {
    let removed = match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => refuse_mounts(path).and_then(|()| remove_tree(path)),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Fails if another file system is mounted in a tree: deleting the tree would empty that.
fn refuse_mounts(path: &Path) -> io::Result<()> {
    let mounts = pontoon_files::mounts::of_process("self")?;
    match mounts.iter().find(|mount| mount.mount_point.starts_with(path)) {
        None => Ok(()),
        Some(mount) => {
            let point = mount.mount_point.display();
            let message = format!("another file system is mounted on {point}; unmount it first");
            Err(io::Error::other(message))
        }
    }
}

/// Syncs the file system of this path to the disk.
fn sync(path: &Path) -> io::Result<()> {
    Ok(syncfs(File::open(path)?)?)
}

#[cfg(test)]
mod tests;
