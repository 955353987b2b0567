//! Reads the kernel's mount table, `/proc/PID/mountinfo`.
//!
//! `procfs-core` parses the lines. It needs UTF-8 and keeps the kernel's octal escapes, such as
//! `\040` for a space. So invalid bytes get such escapes too, and then mount points are unescaped.
//! All other fields stay escaped.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};
use std::{fs, io};

pub use procfs_core::process::{MountInfo, MountOptFields};

/// The mounts in the namespace of a process, oldest first. `name` is its ID, or `self`.
///
/// # Errors
/// If the process has ended.
pub fn of_process(name: &str) -> io::Result<Vec<MountInfo>> {
    parse(&fs::read(format!("/proc/{name}/mountinfo"))?)
}

/// The cgroup hierarchies that are mounted in the namespace of this process.
///
/// # Errors
/// If `/proc` isn't mounted.
pub fn cgroups() -> io::Result<Vec<MountInfo>> {
    parse_cgroups(&fs::read("/proc/self/mountinfo")?)
}

/// Parses a mount table.
///
/// # Errors
/// If a line is malformed.
pub fn parse(table: &[u8]) -> io::Result<Vec<MountInfo>> {
    escape(table).lines().map(parse_line).collect()
}

/// Parses only the cgroup mounts. Every container start needs those, and a node can have thousands
/// of other mounts.
///
/// # Errors
/// If a line is malformed.
pub fn parse_cgroups(table: &[u8]) -> io::Result<Vec<MountInfo>> {
    escape(table).lines().filter(|line| line.contains(" - cgroup")).map(parse_line).collect()
}

fn parse_line(line: &str) -> io::Result<MountInfo> {
    let mut mount = MountInfo::from_line(line).map_err(io::Error::other)?;
    mount.mount_point = unescape(&mount.mount_point);
    Ok(mount)
}

fn escape(table: &[u8]) -> String {
    let mut text = String::with_capacity(table.len());
    for chunk in table.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|byte| format!("\\{byte:03o}")));
    }
    text
}

fn unescape(path: &Path) -> PathBuf {
    // The kernel also escapes backslashes, so each backslash starts an escape.
    let mut parts = path.as_os_str().as_bytes().split(|byte| *byte == b'\\');
    let mut bytes = parts.next().unwrap_or_default().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at(part.len().min(3));
        bytes.extend(u8::from_str_radix(&String::from_utf8_lossy(digits), 8));
        bytes.extend(rest);
    }
    OsString::from_vec(bytes).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_point_can_have_any_bytes() {
        let table = b"22 1 8:1 / /a\\040b\\134040/\xe4\xc3\xa4 rw - ext4 /dev/sda1 rw\n\
                      23 22 0:5 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n";
        let mounts = parse(table).unwrap();
        assert_eq!(mounts[0].mount_point.as_os_str().as_bytes(), b"/a b\\040/\xe4\xc3\xa4");

        let cgroups = parse_cgroups(table).unwrap();
        assert_eq!(Vec::from_iter(cgroups.iter().map(|mount| mount.mnt_id)), [23]);
    }

    /// Skipping the line could hide a mount from code that is about to delete a directory.
    #[test]
    fn a_malformed_line_is_an_error() {
        assert!(parse(b"22 1 8:1 / /mnt\n").is_err());
    }
}
