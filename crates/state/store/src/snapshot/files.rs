//! The snapshot directory. Files are named by their last log entry, and the two newest are kept.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};

use crate::disk::{self, StoreFile, sync_dir};

/// Snapshots to keep: the newest, and a fallback in case it is damaged.
const KEEP: usize = 2;

/// The name of a snapshot: the position of its last log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SnapshotName {
    pub(crate) index: u64,
    pub(crate) term: u64,
}

/// A snapshot that is being written or received, in a temporary file. The file is removed on drop
/// unless it was published.
#[derive(Debug)]
pub(crate) struct UnfinishedSnapshot {
    path: PathBuf,
    published: AtomicBool,
}

impl UnfinishedSnapshot {
    /// Its temporary path.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for UnfinishedSnapshot {
    fn drop(&mut self) {
        if !self.published.load(Ordering::Relaxed) {
            // If this fails, the next start removes the file.
            disk::remove_file(&self.path).ok();
        }
    }
}

/// The directory of snapshots.
#[derive(Debug)]
pub(crate) struct SnapshotFiles {
    dir: PathBuf,
    /// The number of the next temporary file.
    next_number: AtomicU64,
    /// The existing snapshots, newest first. Cached, since listing the directory fails when too
    /// many files are open.
    names: Mutex<Vec<SnapshotName>>,
    /// Makes this many publications fail in tests.
    #[cfg(test)]
    pub(crate) failing: AtomicU64,
}

impl SnapshotFiles {
    /// Opens or creates the directory and removes unfinished files.
    pub(crate) fn open(dir: PathBuf) -> io::Result<SnapshotFiles> {
        disk::create_dir_all(&dir)?;
        for path in disk::list(&dir)? {
            if is_unfinished(&path) {
                disk::remove_file(&path)?;
            }
        }
        // The log will be purged up to a snapshot that is found here. The previous process may have
        // been killed before it synced the snapshot's name.
        sync_dir(&dir)?;
        SnapshotFiles::read(dir)
    }

    /// Reads the names of the snapshots in `dir`.
    fn read(dir: PathBuf) -> io::Result<SnapshotFiles> {
        let mut names: Vec<_> = disk::list(&dir)?.iter().filter_map(|path| parse(path)).collect();
        names.sort_unstable_by(|a, b| b.cmp(a));
        Ok(SnapshotFiles {
            dir,
            next_number: AtomicU64::new(0),
            names: Mutex::new(names),
            #[cfg(test)]
            failing: AtomicU64::new(0),
        })
    }

    /// The snapshots in a directory with their paths, newest first. Changes nothing.
    pub(crate) fn scan(dir: &Path) -> io::Result<Vec<(SnapshotName, PathBuf)>> {
        let files = SnapshotFiles::read(dir.to_owned())?;
        Ok(files.list().into_iter().map(|name| (name, files.path(name))).collect())
    }

    /// The directory.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Renames damaged snapshots, so that they are ignored but can be examined.
    pub(crate) fn quarantine(&self, damaged: impl Iterator<Item = SnapshotName>) {
        for name in damaged {
            let path = self.path(name);
            let new_path = path.with_extension("damaged");
            match disk::rename(&path, &new_path) {
                Ok(()) => self.forget(name),
                Err(error) => {
                    tracing::error!(path = %path.display(), %error, "cannot rename a damaged snapshot");
                }
            }
        }
    }

    /// Begins a new snapshot. The caller creates its file.
    pub(crate) fn begin(&self) -> UnfinishedSnapshot {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        UnfinishedSnapshot {
            path: self.dir.join(format!("{number}.new")),
            published: AtomicBool::new(false),
        }
    }

    /// Total size of the unfinished snapshots.
    pub(crate) fn unfinished_bytes(&self) -> u64 {
        let files = disk::list(&self.dir).unwrap_or_default();
        let unfinished = files.iter().filter(|path| is_unfinished(path));
        unfinished.filter_map(|path| StoreFile::open(path).and_then(|file| file.len()).ok()).sum()
    }

    /// The path of a snapshot.
    pub(crate) fn path(&self, name: SnapshotName) -> PathBuf {
        self.dir.join(format!("{:016x}-{:016x}.snap", name.index, name.term))
    }

    /// The snapshots, newest first.
    pub(crate) fn list(&self) -> Vec<SnapshotName> {
        self.names().clone()
    }

    /// Gives a complete snapshot its final name, and removes obsolete ones. Durable when it
    /// returns; can be retried after an error.
    pub(crate) fn publish(
        &self,
        finished: &UnfinishedSnapshot,
        name: SnapshotName,
    ) -> io::Result<()> {
        if !finished.published.load(Ordering::Relaxed) {
            disk::rename(&finished.path, &self.path(name))?;
            finished.published.store(true, Ordering::Relaxed);
        }
        #[cfg(test)]
        self.inject_failure()?;
        sync_dir(&self.dir)?;
        for old in self.add(name) {
            let path = self.path(old);
            match disk::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    // The next publication retries this.
                    tracing::warn!(path = %path.display(), %error, "cannot remove an old snapshot");
                }
                _ => self.forget(old),
            }
        }
        Ok(())
    }

    /// The oldest snapshot. The log after it must be kept, in case the newer one is damaged.
    pub(crate) fn oldest(&self) -> Option<SnapshotName> {
        self.names().last().copied()
    }

    /// Adds a snapshot to the list, and returns those that are obsolete.
    fn add(&self, name: SnapshotName) -> Vec<SnapshotName> {
        let mut names = self.names();
        if !names.contains(&name) {
            names.push(name);
            names.sort_unstable_by(|a, b| b.cmp(a));
        }
        names.iter().skip(KEEP).copied().collect()
    }

    fn forget(&self, name: SnapshotName) {
        self.names().retain(|other| *other != name);
    }

    fn names(&self) -> MutexGuard<'_, Vec<SnapshotName>> {
        self.names.lock()
    }

    #[cfg(test)]
    fn inject_failure(&self) -> io::Result<()> {
        let decrement = |times: u64| times.checked_sub(1);
        match self.failing.try_update(Ordering::SeqCst, Ordering::SeqCst, decrement) {
            Ok(_) => Err(rustix::io::Errno::MFILE.into()),
            Err(_) => Ok(()),
        }
    }
}

fn is_unfinished(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "new")
}

/// The snapshot with this path; `None` for other files.
fn parse(path: &Path) -> Option<SnapshotName> {
    let name = path.file_name()?.to_str()?.strip_suffix(".snap")?;
    let (index, term) = name.split_once('-')?;
    let index = u64::from_str_radix(index, 16).ok()?;
    let term = u64::from_str_radix(term, 16).ok()?;
    Some(SnapshotName { index, term })
}
