//! Specifications of sandboxes, containers and execs.

mod container;
mod docker;
mod edits;
mod sandbox;

pub use container::{
    ContainerSpec, ExecSpec, HostDevice, LogConfig, Mount, MountKind, MountPropagation,
    PidNamespace, ProcessLimit, Rootfs, SeccompProfile, Security, SwapLimit, User,
};
pub use docker::DockerOptions;
pub use edits::{DeviceEdits, DeviceNode, Hook, MountRestrictions};
pub use sandbox::{ResourceLimits, SandboxSpec};

use crate::error::ContainerError;

/// Checks an id, which is used as a file name and a cgroup name.
pub(crate) fn check_id(id: &str) -> Result<(), ContainerError> {
    let is_valid = (1..=128).contains(&id.len())
        && !id.starts_with('.')
        && id.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.' | b'-'));
    if is_valid { Ok(()) } else { Err(ContainerError::InvalidId(id.to_owned())) }
}

/// Brings the path of a cgroup into the form `a/b`. `None` if it is longer than 255 bytes, or a
/// part is not 1 to 128 of `a-z A-Z 0-9 _ . -` or begins with a dot.
#[must_use]
pub fn cgroup_path(path: &str) -> Option<String> {
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
    let is_valid = path.len() <= 255 && parts.iter().all(|part| check_id(part).is_ok());
    is_valid.then(|| parts.join("/"))
}

#[cfg(test)]
mod tests {
    use super::{cgroup_path, check_id};

    #[test]
    fn cgroup_paths_stay_below_their_parent() {
        assert_eq!(cgroup_path("/docker//buildx/").unwrap(), "docker/buildx");
        assert_eq!(cgroup_path("/").unwrap(), "");
        for bad in ["..", "a/../../b", "a\nb", &"a/".repeat(128)] {
            assert_eq!(cgroup_path(bad), None, "{bad}");
        }
    }

    #[test]
    fn ids_are_safe_file_names() {
        for good in ["a", "web-0", "a.b_c", &"x".repeat(128)] {
            assert!(check_id(good).is_ok(), "{good}");
        }
        for bad in ["", ".", "..", ".a", "a/b", "a b", "ä", &"x".repeat(129)] {
            assert!(check_id(bad).is_err(), "{bad}");
        }
    }
}
