//! Opens Docker's socket to the group that the owner has chosen. Its members have the power of root.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;

use pontoon_config::DaemonConfig;

use crate::access_exceptions::{self, DOCKER_GROUP};

/// The group of the socket on a node with the exception.
const EXCEPTED: &str = "docker";
/// The value of `--docker-group` that leaves the socket to the user root.
const NONE: &str = "none";
const ROOT: u32 = 0;

/// Gives the socket its group and mode.
pub(super) fn apply(config: &DaemonConfig) -> io::Result<()> {
    let groups = fs::read_to_string("/etc/group").unwrap_or_default();
    let exception = access_exceptions::file(&config.data_dir, DOCKER_GROUP);
    let group = choose(config.docker_group.as_deref(), &groups, &exception)?;
    group.map_or(Ok(()), |group| open_to(&config.docker_socket(), group))
}

/// The ID of the socket's group, from the text of `/etc/group`; `None` if no group may use it.
/// Removes the `exception` file unless it decides.
fn choose(wanted: Option<&str>, groups: &str, exception: &Path) -> io::Result<Option<u32>> {
    let find = |name: &str| {
        let rest = groups.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
        rest.split(':').nth(1)?.parse().ok()
    };

    if exception.try_exists()? {
        if let (None, Some(group)) = (wanted, find(EXCEPTED)) {
            tracing::warn!(
                "members of the group `docker` can act as root, and on a manager on all nodes; \
                 confirm that with `--docker-group docker`, or end it with `--docker-group none`"
            );
            return Ok(Some(group));
        }
        fs::remove_file(exception)?;
    }
    let Some(name) = wanted else { return Ok(Some(ROOT)) };
    if name == NONE {
        return Ok(None);
    }
    let group = find(name).or_else(|| name.parse().ok());
    if group.is_none() {
        tracing::warn!(
            "--docker-group: /etc/group has no {name:?}, so only root can use Docker's socket"
        );
    }
    Ok(group)
}

fn open_to(socket: &Path, group: u32) -> io::Result<()> {
    chown(socket, None, Some(group))?;
    fs::set_permissions(socket, Permissions::from_mode(0o660))?;
    let Some(directory) = socket.parent().filter(|_| group != ROOT) else { return Ok(()) };

    // The group can pass through the directory, but not list it.
    chown(directory, None, Some(group))?;
    fs::set_permissions(directory, Permissions::from_mode(0o710))?;
    tracing::info!(group, "the members of this group can use Docker's socket, and so act as root");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUPS: &str = "root:x:0:\ndockerroot:x:7:\ndocker:x:998:ann\ndeploy:x:1001:\n";

    #[test]
    fn only_the_option_opens_the_socket_of_a_new_node() {
        let dir = tempfile::tempdir().unwrap();
        let exception = dir.path().join("missing");
        for (wanted, expected) in [
            (None, Some(ROOT)),
            (Some("docker"), Some(998)),
            (Some("deploy"), Some(1001)),
            (Some("4242"), Some(4242)),
            (Some("none"), None),
            (Some("missing"), None),
        ] {
            assert_eq!(choose(wanted, GROUPS, &exception).unwrap(), expected, "{wanted:?}");
        }
    }

    #[test]
    fn the_exception_lasts_until_the_option_is_set_or_the_group_is_missing() {
        let dir = tempfile::tempdir().unwrap();
        let exception = dir.path().join("exception");
        for (wanted, groups, expected) in [(Some("none"), GROUPS, None), (None, "", Some(ROOT))] {
            fs::write(&exception, "").unwrap();
            for _ in 0..2 {
                assert_eq!(choose(None, GROUPS, &exception).unwrap(), Some(998));
            }
            assert_eq!(choose(wanted, groups, &exception).unwrap(), expected);
            assert_eq!(choose(None, GROUPS, &exception).unwrap(), Some(ROOT));
        }
    }
}
