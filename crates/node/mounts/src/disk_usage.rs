//! Measures the disk usage of a directory. Containers may change its contents meanwhile, so
//! symbolic links are not followed, and depth and number of entries are bounded.

use std::os::fd::OwnedFd;
use std::path::Path;

use jiff::Timestamp;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, openat, statat};

/// The maximum number of entries that are counted.
const MAX_ENTRIES: u64 = 2_000_000;
/// The maximum depth: each level needs an open file descriptor.
const MAX_DEPTH: usize = 64;
const BLOCK_BYTES: u64 = 512;

/// The allocated bytes of all files in a directory, without those that cannot be read. Blocking.
pub fn disk_usage(path: &Path) -> u64 {
    of_all(&[path]).bytes
}

/// The usage of several directories together. Blocking.
pub fn of_all(paths: &[impl AsRef<Path>]) -> DiskUsage {
    let mut usage = DiskUsage::default();
    let open = |path: &Path| rustix::fs::open(path, FLAGS, Mode::empty()).ok();
    paths.iter().filter_map(|path| open(path.as_ref())).for_each(|dir| usage.add(&dir, 0));
    usage
}

const FLAGS: OFlags =
    OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// The allocated bytes that were counted so far, and the number of entries.
#[derive(Default)]
pub struct DiskUsage {
    pub bytes: u64,
    pub entries: u64,
    /// The part of `bytes` in files that were modified since `changed_since`.
    pub changed_bytes: u64,
    changed_since: Option<Timestamp>,
    /// If set, entries on other file systems are skipped.
    device: Option<u64>,
}

impl DiskUsage {
    /// The usage of a directory, with that of the files that were modified since a time. Blocking.
    #[must_use]
    pub fn with_changes(path: &Path, since: Timestamp) -> Self {
        let mut usage = Self { changed_since: Some(since), ..Self::default() };
        if let Ok(dir) = rustix::fs::open(path, FLAGS, Mode::empty()) {
            usage.add(&dir, 0);
        }
        usage
    }

    /// The usage of a directory on one file system, without other mounts in it. Blocking.
    #[must_use]
    pub fn on_device(path: &Path, device: u64) -> Self {
        let mut usage = Self { device: Some(device), ..Self::default() };
        if let Ok(dir) = rustix::fs::open(path, FLAGS, Mode::empty()) {
            usage.add(&dir, 0);
        }
        usage
    }

    /// Adds the contents of `dir`. `depth` is the number of levels below the first directory.
    fn add(&mut self, dir: &OwnedFd, depth: usize) {
        let Ok(entries) = Dir::read_from(dir) else { return };
        for entry in entries.flatten() {
            let name = entry.file_name();
            if name == c"." || name == c".." {
                continue;
            }
            self.entries += 1;
            if self.entries > MAX_ENTRIES {
                return;
            }
            let Ok(stat) = statat(dir, name, AtFlags::SYMLINK_NOFOLLOW) else { continue };
            if self.device.is_some_and(|device| device != stat.st_dev) {
                continue;
            }
            // A file with several hard links counts in equal shares.
            let links = u64::from(u32::try_from(stat.st_nlink).unwrap_or(1)).max(1);
            let is_dir = FileType::from_raw_mode(stat.st_mode) == FileType::Directory;
            let shares = if is_dir { 1 } else { links };
            let blocks = u64::try_from(stat.st_blocks).unwrap_or(0);
            let bytes = blocks * BLOCK_BYTES / shares;
            self.bytes = self.bytes.saturating_add(bytes);
            if self.changed_since.is_some_and(|since| stat.st_mtime >= since.as_second()) {
                self.changed_bytes = self.changed_bytes.saturating_add(bytes);
            }
            if is_dir
                && depth < MAX_DEPTH
                && let Ok(inner) = openat(dir, name, FLAGS, Mode::empty())
            {
                self.add(&inner, depth + 1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_counted_and_links_are_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let inner = dir.path().join("a/b");
        std::fs::create_dir_all(&inner).unwrap();
        let before = disk_usage(dir.path());
        std::fs::write(inner.join("file"), vec![1; 1 << 20]).unwrap();
        let with_file = disk_usage(dir.path());
        assert!(with_file - before >= 1 << 20, "{before} {with_file}");
        std::os::unix::fs::symlink("/", inner.join("root")).unwrap();
        assert!(disk_usage(dir.path()) - with_file < 1 << 16);
        // A sparse file counts with its allocated blocks, not with its length.
        std::fs::File::create(inner.join("sparse")).unwrap().set_len(1 << 40).unwrap();
        assert!(disk_usage(dir.path()) - with_file < 1 << 16);
        assert_eq!(disk_usage(&dir.path().join("none")), 0);
        assert_eq!(disk_usage(&inner.join("root")), 0, "symlinks are not followed");
    }
}
