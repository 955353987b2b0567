//! `POST directories`: what a node finds at the host paths that stacks write to. The request is a
//! list of paths. The response has the [`DirectoryFacts`] of those that the node has measured.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use pontoon_files::mounts::{self, MountInfo};
use serde::{Deserialize, Serialize};

use crate::host_directory::{HostDirectory, resolve};

/// The largest directory that is backed up without a label. The number of entries decides how long
/// a pause takes.
pub const SIZE_LIMIT: DirectorySize = DirectorySize { bytes: 10 << 30, entries: 100_000 };
/// A directory that outgrows the limit is backed up until it has this size, which gives its owner
/// time to decide.
pub const GROWTH_LIMIT: DirectorySize =
    DirectorySize { bytes: 2 * SIZE_LIMIT.bytes, entries: 2 * SIZE_LIMIT.entries };

/// The file systems whose files are on other servers, without the prefix `fuse.`.
const NETWORK_FILE_SYSTEMS: [&str; 16] = [
    "afs",
    "beegfs",
    "ceph",
    "ceph-fuse",
    "cifs",
    "gcsfuse",
    "glusterfs",
    "juicefs",
    "lustre",
    "nfs",
    "nfs4",
    "rclone",
    "s3fs",
    "seaweedfs",
    "smb3",
    "sshfs",
];

/// By the path that a container mounts.
pub type Directories = BTreeMap<String, DirectoryFacts>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryFacts {
    /// The path without symbolic links.
    pub resolved: String,
    pub content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Content {
    /// Counting stops above [`GROWTH_LIMIT`].
    Directory(DirectorySize),
    File,
    Missing,
    /// It is on a network file system.
    Share,
    /// A backup would fail, for this reason.
    Unfit(String),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectorySize {
    pub bytes: u64,
    pub entries: u64,
}

impl DirectorySize {
    #[must_use]
    pub fn exceeds(self, limit: Self) -> bool {
        self.bytes > limit.bytes || self.entries > limit.entries
    }
}

impl DirectoryFacts {
    /// Blocking.
    #[must_use]
    pub fn read(path: &str, data_dir: &Path) -> Self {
        let resolved = resolve(Path::new(path));
        let resolved =
            resolved.map_or_else(|_| path.into(), |it| it.to_string_lossy().into_owned());
        let directory = HostDirectory { path: path.to_owned(), resolved };

        let content = content_of(&directory, data_dir);
        let content = content.unwrap_or_else(|error| Content::Unfit(error.to_string()));
        Self { resolved: directory.resolved, content }
    }
}

fn content_of(directory: &HostDirectory, data_dir: &Path) -> io::Result<Content> {
    let path = Path::new(&directory.resolved);
    // Opening the directory triggers an automount, so it comes before the mount table is read.
    let opened = fs::read_dir(path).map(drop);
    let table = mounts::of_process("self")?;
    if is_on_network(path, &table) {
        return Ok(Content::Share);
    }
    match opened {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Content::Missing),
        Err(error) if error.kind() == ErrorKind::NotADirectory => return Ok(Content::File),
        opened => opened?,
    }

    directory.locate(data_dir)?;
    Ok(match mount_inside(path, &table) {
        Some(inner) => {
            Content::Unfit(format!("another file system is mounted at {}", inner.display()))
        }
        None => Content::Directory(Scan::of(path).size),
    })
}

fn is_on_network(path: &Path, table: &[MountInfo]) -> bool {
    let above = table.iter().filter(|mount| path.starts_with(&mount.mount_point));
    // Of several mounts at one point, this picks the last, which hides the others.
    let own = above.max_by_key(|mount| mount.mount_point.as_os_str().len());
    own.is_some_and(|own| NETWORK_FILE_SYSTEMS.contains(&own.fs_type.trim_start_matches("fuse.")))
}

fn mount_inside<'t>(path: &Path, table: &'t [MountInfo]) -> Option<&'t Path> {
    let mut points = table.iter().map(|mount| mount.mount_point.as_path());
    points.find(|point| *point != path && point.starts_with(path))
}

/// The result of listing a directory, which stops above [`GROWTH_LIMIT`].
#[derive(Debug, Default)]
pub struct Scan {
    pub size: DirectorySize,
    /// When an entry last changed, in seconds since 1970. `None` if some entries weren't seen.
    pub last_change: Option<i64>,
}

impl Scan {
    /// Follows no symbolic link. Blocking.
    #[must_use]
    pub fn of(directory: &Path) -> Self {
        let mut scan = Self { last_change: Some(0), ..Self::default() };
        let mut waiting = vec![directory.to_owned()];
        while let Some(directory) = waiting.pop() {
            let Ok(entries) = fs::read_dir(&directory) else {
                scan.last_change = None;
                continue;
            };
            for entry in entries {
                let found = entry.and_then(|entry| Ok((entry.metadata()?, entry)));
                scan.note_change(found.as_ref().ok().map(|(about, _)| about));
                let Ok((about, entry)) = found else { continue };

                scan.size.entries += 1;
                if about.is_dir() {
                    waiting.push(entry.path());
                } else {
                    scan.size.bytes = scan.size.bytes.saturating_add(about.len());
                }
                if scan.size.exceeds(GROWTH_LIMIT) {
                    return Self { last_change: None, ..scan };
                }
            }
            // Read last, so that it shows the entries that were removed meanwhile.
            scan.note_change(fs::metadata(&directory).ok().as_ref());
        }
        scan
    }

    fn note_change(&mut self, about: Option<&fs::Metadata>) {
        self.last_change = self.last_change.zip(about).map(|(last, it)| last.max(it.ctime()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mount_table_shows_shares_and_inner_mounts() {
        let table = b"1 0 8:1 / / rw - ext4 /dev/sda1 rw\n\
            2 1 0:40 / /mnt/nas rw - autofs systemd-1 rw\n\
            3 2 0:41 / /mnt/nas rw - nfs4 nas:/ rw\n\
            4 3 8:2 / /mnt/nas/disk rw - xfs /dev/sdb rw\n\
            5 1 0:42 / /mnt/cloud rw - fuse.rclone drive: rw\n\
            6 1 0:43 / /mnt/pool rw - fuse.mergerfs pool rw\n";
        let table = mounts::parse(table).unwrap();
        let is_share = |path: &str| is_on_network(Path::new(path), &table);

        assert!(["/mnt/nas", "/mnt/nas/films", "/mnt/cloud/a"].into_iter().all(is_share));
        assert!(!["/mnt", "/mnt/nas2", "/mnt/nas/disk/a", "/mnt/pool"].into_iter().any(is_share));
        assert_eq!(mount_inside(Path::new("/mnt"), &table), Some(Path::new("/mnt/nas")));
        assert_eq!(mount_inside(Path::new("/mnt/pool"), &table), None);
    }
}
