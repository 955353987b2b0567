//! The metadata cache on disk: snapshots, index files and trees, encrypted as in the repository.
//!
//! Readers verify everything that they get from here, so nothing is synced or locked, failures are
//! ignored, and the directory can be deleted at any time.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, DirEntry, File};
use std::io::Read;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime};

use rustic_core::Id;
use rustix::fs::{StatVfs, statvfs};

use crate::layout::{Kind, NESTED};

/// All repositories together get this much, or a twentieth of a smaller disk.
const BYTES_MAX: u64 = 1 << 30;
/// The cache leaves this much free, or a fifth of a smaller disk.
const RESERVED_BYTES: u64 = 4 << 30;
const BLOCK_BYTES: u64 = 4096;
/// Longer than the time between monthly backups.
const UNUSED_MAX: Duration = Duration::from_hours(35 * 24);

/// One repository's part of the cache.
pub(crate) struct Cache {
    directory: PathBuf,
    /// How many more bytes this job may add. A job evicts nothing while it runs: every backup reads
    /// its trees in the same order, so it would evict exactly what the next one needs first.
    budget: Arc<AtomicU64>,
}

impl Cache {
    /// Opens the part of the root repository, or of a nested one.
    pub(crate) fn open(root: &Path, nested: Option<&str>) -> Option<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(root).ok()?;
        let limit = limit(&statvfs(root).ok()?);
        // A full cache still has to take in new metadata.
        let used = evict(root, limit - limit / 8, SystemTime::now());
        let cache = Self { directory: root.to_owned(), budget: Arc::new((limit - used).into()) };
        Some(match nested {
            Some(name) => cache.nested(name),
            None => cache,
        })
    }

    pub(crate) fn nested(&self, name: &str) -> Self {
        Self { directory: self.directory.join(NESTED).join(name), budget: Arc::clone(&self.budget) }
    }

    /// Removes the copies of files that aren't in a sorted listing. Must precede any write.
    pub(crate) fn retain(&self, kind: Kind, listed: &[Id]) {
        let directory = self.directory.join(kind.directory());
        DirBuilder::new().recursive(true).mode(0o700).create(&directory).ok();
        for copy in entries(&directory).map(|entry| entry.path()) {
            let id = copy.file_stem().and_then(|name| name.to_str()?.parse::<Id>().ok());
            if id.is_none_or(|id| listed.binary_search(&id).is_err()) {
                fs::remove_file(copy).ok();
            }
        }
    }

    pub(crate) fn read(&self, kind: Kind, id: Id) -> Option<Vec<u8>> {
        let mut content = Vec::new();
        open_and_touch(&self.path(kind, id))?.read_to_end(&mut content).ok()?;
        Some(content)
    }

    pub(crate) fn write(&self, kind: Kind, id: Id, content: &[u8]) {
        self.save(&self.path(kind, id), content);
    }

    /// A range within one of a pack's [windows](crate::windows).
    pub(crate) fn read_window(&self, pack: Id, number: u64, range: Range<u64>) -> Option<Vec<u8>> {
        read_range(&open_and_touch(&self.window_path(pack, number))?, range)
    }

    /// Returns whether the window was saved.
    pub(crate) fn write_window(&self, pack: Id, number: u64, content: &[u8]) -> bool {
        self.save(&self.window_path(pack, number), content)
    }

    fn path(&self, kind: Kind, id: Id) -> PathBuf {
        self.directory.join(kind.directory()).join(id.to_hex())
    }

    fn window_path(&self, pack: Id, number: u64) -> PathBuf {
        self.path(Kind::Pack, pack).with_extension(number.to_string())
    }

    fn save(&self, path: &Path, content: &[u8]) -> bool {
        let bytes = (content.len() as u64).next_multiple_of(BLOCK_BYTES);
        statvfs(&self.directory).is_ok_and(|disk| can_spare(&disk, bytes))
            && self.budget.try_update(Relaxed, Relaxed, |left| left.checked_sub(bytes)).is_ok()
            && fs::write(path, content).is_ok()
    }
}

/// Cleans up the directory of [`crate::Client::cache`]: removes the nested repositories other than
/// `existing`, and whatever no backup uses any more. Jobs may be running. Blocking.
pub fn clean_cache(root: &Path, existing: &BTreeSet<String>) {
    for nested in entries(&root.join(NESTED)) {
        if nested.file_name().to_str().is_none_or(|name| !existing.contains(name)) {
            fs::remove_dir_all(nested.path()).ok();
        }
    }
    trim(root);
}

/// Enforces the size limit, which concurrent jobs can exceed together.
pub(crate) fn trim(root: &Path) {
    if let Ok(disk) = statvfs(root) {
        evict(root, limit(&disk), SystemTime::now());
    }
}

pub(crate) fn limit(disk: &StatVfs) -> u64 {
    BYTES_MAX.min(disk.f_blocks.saturating_mul(disk.f_frsize) / 20)
}

pub(crate) fn can_spare(disk: &StatVfs, bytes: u64) -> bool {
    let reserved = RESERVED_BYTES.min(disk.f_blocks.saturating_mul(disk.f_frsize) / 5);
    disk.f_bavail.saturating_mul(disk.f_frsize) >= reserved + bytes
}

pub(crate) fn read_range(file: &File, range: Range<u64>) -> Option<Vec<u8>> {
    let mut content = vec![0; (range.end - range.start) as usize];
    file.read_exact_at(&mut content, range.start).ok()?;
    Some(content)
}

/// Keeps the most recently used files that fit into `limit`, and returns their size.
fn evict(root: &Path, limit: u64, now: SystemTime) -> u64 {
    let mut files = Vec::new();
    let mut pending = Vec::from_iter(entries(root));
    while let Some(entry) = pending.pop() {
        let Ok(metadata) = entry.metadata() else { continue };
        if metadata.is_dir() {
            pending.extend(entries(&entry.path()));
        } else if let Ok(used) = metadata.modified() {
            files.push((Reverse(used), metadata.len().next_multiple_of(BLOCK_BYTES), entry.path()));
        }
    }
    files.sort_unstable();

    let mut kept = 0;
    for (Reverse(used), bytes, path) in files {
        let age = now.duration_since(used).unwrap_or_else(|ahead| ahead.duration());
        if age <= UNUSED_MAX && kept + bytes <= limit {
            kept += bytes;
        } else {
            fs::remove_file(path).ok();
        }
    }
    kept
}

/// The modification time records the last use, because many disks don't record access times.
fn open_and_touch(path: &Path) -> Option<File> {
    let file = File::open(path).ok()?;
    file.set_modified(SystemTime::now()).ok();
    Some(file)
}

fn entries(directory: &Path) -> impl Iterator<Item = DirEntry> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_removed_by_age_by_size_and_with_their_repository() {
        let root = tempfile::tempdir().unwrap();
        let now = SystemTime::now();
        let files = [0, 1, 2, 40].map(|days| {
            let path = root.path().join(format!("{NESTED}/{days}/file"));
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, "x").unwrap();
            File::open(&path).unwrap().set_modified(now - Duration::from_hours(24 * days)).unwrap();
            path
        });
        let present = || files.each_ref().map(|path| path.exists());

        assert_eq!(evict(root.path(), u64::MAX, now), 3 * BLOCK_BYTES);
        evict(root.path(), 2 * BLOCK_BYTES, now);
        assert_eq!(present(), [true, true, false, false]);
        clean_cache(root.path(), &["1".to_owned()].into());
        assert_eq!(present(), [false, true, false, false]);
    }
}
