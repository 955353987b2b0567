//! The host's device nodes: all for privileged containers, and those that a specification names.

use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, major, makedev, minor};

use super::passwd::Account;
use crate::cgroup::{DeviceAccess, DeviceRule};
use crate::error::Refusal;
use crate::spec::{DeviceNode, HostDevice};

/// The maximum number of device nodes that a privileged container gets.
const MAX_DEVICES: usize = 4096;
/// The maximum number of those that a specification names.
const MAX_NAMED_DEVICES: usize = 256;
/// Paths that are excluded, because a container has its own version of them.
const CONTAINER_PATHS: [&str; 5] =
    ["/dev/pts", "/dev/shm", "/dev/mqueue", "/dev/console", "/dev/ptmx"];

/// A device node.
#[derive(Debug)]
pub(super) struct Device {
    /// Its path in the container.
    pub(super) path: String,
    pub(super) host_path: PathBuf,
    pub(super) kind: FileType,
    pub(super) number: u64,
    pub(super) mode: u32,
    pub(super) uid: u32,
    pub(super) gid: u32,
}

impl Device {
    /// Reads a device node, which has another path in the container. `None` if it is something
    /// else.
    fn read(host_path: &Path, path: &str) -> io::Result<Option<Self>> {
        let stat = rustix::fs::lstat(host_path)?;
        let kind = FileType::from_raw_mode(stat.st_mode);
        let is_device = matches!(kind, FileType::CharacterDevice | FileType::BlockDevice);
        Ok(is_device.then(|| Self {
            path: path.to_owned(),
            host_path: host_path.to_owned(),
            kind,
            number: stat.st_rdev,
            mode: stat.st_mode & 0o7777,
            uid: stat.st_uid,
            gid: stat.st_gid,
        }))
    }

    fn rule(&self, access: DeviceAccess) -> DeviceRule {
        let is_block = self.kind == FileType::BlockDevice;
        let (major, minor) = (Some(major(self.number)), Some(minor(self.number)));
        DeviceRule { is_block, major, minor, access }
    }
}

/// The device nodes in the host's `/dev`.
pub(super) fn host_devices() -> Vec<Device> {
    devices_below(Path::new("/dev"), "/dev", Links::Skip)
}

/// What becomes of symlinks to device nodes.
#[derive(Clone, Copy, PartialEq)]
enum Links {
    Skip,
    Follow,
}

/// The device nodes in a directory of the host, which has another path in the container.
fn devices_below(directory: &Path, path: &str, links: Links) -> Vec<Device> {
    let mut devices = Vec::new();
    let mut dirs = vec![(directory.to_owned(), path.to_owned())];
    while let Some((dir, dir_path)) = dirs.pop() {
        let Ok(entries) = std::fs::read_dir(&dir) else { continue };
        for entry in entries.flatten() {
            let host_path = entry.path();
            let is_excluded = CONTAINER_PATHS.iter().any(|own| host_path == Path::new(own));
            let Some(name) = entry.file_name().to_str().map(str::to_owned) else { continue };
            if is_excluded || devices.len() >= MAX_DEVICES {
                continue;
            }
            let path = format!("{dir_path}/{name}");
            let target = (links == Links::Follow).then(|| host_path.canonicalize().ok()).flatten();
            match Device::read(target.as_ref().unwrap_or(&host_path), &path) {
                Ok(Some(device)) => devices.push(device),
                Ok(None) if entry.file_type().is_ok_and(|kind| kind.is_dir()) => {
                    dirs.push((host_path, path));
                }
                _ => {}
            }
        }
    }
    devices
}

/// The devices that a specification names, with the rules that let the container use them.
pub(super) fn named(devices: &[HostDevice]) -> Result<Vec<(Device, DeviceRule)>, Refusal> {
    let mut all = Vec::new();
    for HostDevice { host_path, path, access } in devices {
        let refusal = |reason: String| {
            let text = format!(
                "error gathering device information while adding custom device {host_path:?}"
            );
            Refusal::InvalidSpec(format!("{text}: {reason}"))
        };
        if !path.starts_with('/') || path.split('/').any(|part| part == "..") {
            return Err(refusal(format!("{path:?} is not an absolute path")));
        }
        let access = DeviceAccess::parse(access)
            .ok_or_else(|| refusal(format!("the access {access:?} has other letters than rwm")))?;
        let on_host = std::fs::canonicalize(host_path).map_err(|e| refusal(e.to_string()))?;
        let found = match Device::read(&on_host, path).map_err(|e| refusal(e.to_string()))? {
            Some(device) => vec![device],
            None if on_host.starts_with("/dev") => {
                let below = |links| devices_below(&on_host, path.trim_end_matches('/'), links);
                // A directory such as `/dev/serial/by-id` has only links.
                let nodes = below(Links::Skip);
                if nodes.is_empty() { below(Links::Follow) } else { nodes }
            }
            // Other directories can have any number of files.
            None => Vec::new(),
        };
        if found.is_empty() {
            return Err(refusal("not a device node".to_owned()));
        }
        all.extend(found.into_iter().map(|device| {
            let rule = device.rule(access);
            (device, rule)
        }));
        if all.len() > MAX_NAMED_DEVICES {
            return Err(refusal(format!("a container can have {MAX_NAMED_DEVICES} devices")));
        }
    }
    Ok(all)
}

/// The nodes that a specification gives by their numbers, in a container of this user.
pub(super) fn numbered(nodes: &[DeviceNode], account: &Account) -> Vec<Device> {
    let device = |node: &DeviceNode| Device {
        path: node.path.clone(),
        host_path: node.host_path.clone().into(),
        kind: if node.is_block { FileType::BlockDevice } else { FileType::CharacterDevice },
        number: makedev(node.major, node.minor),
        mode: node.mode & 0o777,
        uid: node.uid.unwrap_or(account.uid),
        gid: node.gid.unwrap_or(account.gid),
    };
    nodes.iter().map(device).collect()
}

/// Checks those nodes, and returns the rules that let the container use them.
pub(super) fn numbered_rules(nodes: &[DeviceNode]) -> Result<Vec<DeviceRule>, Refusal> {
    if nodes.len() > MAX_NAMED_DEVICES {
        let text = format!("a container can have {MAX_NAMED_DEVICES} device nodes of CDI");
        return Err(Refusal::InvalidSpec(text));
    }

    let mut rules = Vec::new();
    for DeviceNode { path, is_block, major, minor, uid, gid, access, .. } in nodes {
        let invalid = |what| Refusal::InvalidSpec(format!("the device {path:?} has {what}"));
        if !path.starts_with('/') || path.split('/').any(|part| part == "..") {
            return Err(invalid("no absolute path"));
        }
        if *major >= 1 << 12 || *minor >= 1 << 20 || [uid, gid].contains(&&Some(u32::MAX)) {
            return Err(invalid("a number that is too large"));
        }

        let Some(access) = access else { continue };
        let access = DeviceAccess::parse(access);
        let access = access.ok_or_else(|| invalid("other permissions than letters of rwm"))?;
        let (is_block, major, minor) = (*is_block, Some(*major), Some(*minor));
        rules.push(DeviceRule { is_block, major, minor, access });
    }
    Ok(rules)
}

/// Parses rules such as `c 42:* rwm`.
pub(super) fn rules(texts: &[String]) -> Result<Vec<DeviceRule>, Refusal> {
    if texts.len() > MAX_NAMED_DEVICES {
        let text = format!("a container can have {MAX_NAMED_DEVICES} device cgroup rules");
        return Err(Refusal::InvalidSpec(text));
    }
    let mut all = Vec::new();
    for text in texts {
        let invalid =
            || Refusal::InvalidSpec(format!("invalid device cgroup rule format: '{text}'"));
        all.extend(DeviceRule::parse(text).ok_or_else(invalid)?);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named_paths(host_path: &str, path: &str) -> Result<Vec<String>, String> {
        let access = String::new();
        let device = HostDevice { host_path: host_path.into(), path: path.into(), access };
        let found = named(&[device]).map_err(|refusal| refusal.to_string())?;
        Ok(found.into_iter().map(|(device, _)| device.path).collect())
    }

    #[test]
    fn devices_are_found_by_links_and_in_directories() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("link");
        std::os::unix::fs::symlink("/dev/null", &link).unwrap();
        assert_eq!(named_paths(link.to_str().unwrap(), "/dev/x"), Ok(vec!["/dev/x".to_owned()]));
        let below = devices_below(Path::new("/dev"), "/host", Links::Skip);
        assert!(below.iter().any(|device| device.path == "/host/null"), "{below:?}");

        assert!(devices_below(dir.path(), "/by-id", Links::Skip).is_empty());
        let linked = devices_below(dir.path(), "/by-id", Links::Follow);
        assert_eq!((linked[0].path.as_str(), linked[0].number), ("/by-id/link", makedev(1, 3)));
    }

    #[test]
    fn other_files_and_wrong_paths_are_refused() {
        for (host_path, path) in
            [("/dev/nonsense", "/dev/x"), ("/etc/passwd", "/x"), ("/", "/x"), ("/dev/null", "x")]
        {
            let refusal = named_paths(host_path, path).unwrap_err();
            assert!(refusal.contains(host_path), "{refusal}");
        }
    }
}
