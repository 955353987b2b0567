//! Looks at the paths of this host that services bind.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;

use pontoon_data_wire::host::HostPath;
use pontoon_files::mounts::{self, MountInfo};

/// The file systems whose source means the same files on every host.
const NETWORK_TYPES: [&str; 8] =
    ["nfs", "nfs4", "cifs", "smb3", "ceph", "lustre", "fuse.glusterfs", "fuse.sshfs"];

pub(super) fn inspect(path: &str) -> HostPath {
    let mut ancestors = Path::new(path).ancestors().enumerate();
    let found = ancestors.find_map(|(missing, path)| {
        Some((missing, fs::canonicalize(path).ok()?, fs::metadata(path).ok()?))
    });
    let Some((missing, existing, metadata)) = found else {
        return HostPath { missing: usize::MAX, ..HostPath::default() };
    };

    let read = |path| fs::read_to_string(path).unwrap_or_default();
    // Nodes on one machine share its disks.
    let local = || {
        format!(
            "{}:{}:{}",
            read("/proc/sys/kernel/random/boot_id").trim(),
            metadata.dev(),
            metadata.ino()
        )
    };
    let has_data = match metadata.is_dir() {
        true => fs::read_dir(&existing).map_or(true, |mut entries| entries.next().is_some()),
        false => metadata.len() > 0,
    };
    let mounts = mounts::of_process("self").unwrap_or_default();
    HostPath {
        missing,
        is_special: missing == 0 && !metadata.is_dir() && !metadata.is_file(),
        has_data: missing == 0 && has_data,
        identity: network_source(&mounts, &existing).unwrap_or_else(local),
    }
}

/// The server and the path on it, if this path is on a network file system.
fn network_source(mounts: &[MountInfo], path: &Path) -> Option<String> {
    let above = mounts.iter().filter(|mount| path.starts_with(&mount.mount_point));
    // Of two mounts at one path, the later one is on top.
    let mount = above.max_by_key(|mount| mount.mount_point.components().count())?;
    let rest = path.strip_prefix(&mount.mount_point).ok()?;

    let source = format!("{} {} {}", mount.mount_source.as_ref()?, mount.root, rest.display());
    let is_own = source.contains("localhost") || source.contains("127.0.0.1");
    (NETWORK_TYPES.contains(&mount.fs_type.as_str()) && !is_own).then_some(source)
}

pub(super) fn create(path: &str) -> io::Result<()> {
    if Path::new(path).exists() {
        return Ok(());
    }
    let created = DirBuilder::new().recursive(true).mode(0o755).create(path);
    created.map_err(|error| io::Error::new(error.kind(), format!("create {path}: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_topmost_mount_decides_whether_a_path_is_shared() {
        let table = "1 0 8:1 / / rw - ext4 /dev/sda1 rw
2 1 0:5 / /mnt/nas rw - autofs systemd-1 rw
3 2 0:6 / /mnt/nas rw shared:1 - nfs4 nas:/export rw
4 3 8:2 / /mnt/nas/cache rw - ext4 /dev/sdb1 rw";
        let mounts = mounts::parse(table.as_bytes()).unwrap();
        let source = |path| network_source(&mounts, Path::new(path));
        assert_eq!(source("/mnt/nas/photos").as_deref(), Some("nas:/export / photos"));
        assert_eq!([source("/mnt/nas/cache/a"), source("/mnt/nas2")], [None, None]);
    }
}
