//! Opens Docker's socket to a group, as dockerd does. Its members have the power of root.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;

use pontoon_config::DaemonConfig;

/// The group of the socket by default, if the host has it.
const DEFAULT: &str = "docker";
/// The value of `--docker-group` that leaves the socket to the user root.
const NONE: &str = "none";
const ROOT: u32 = 0;

/// Gives the socket its group and mode.
pub(super) fn apply(config: &DaemonConfig) -> io::Result<()> {
    let groups = fs::read_to_string("/etc/group").unwrap_or_default();
    let group = choose(config.docker_group.as_deref(), &groups);
    if is_unasked(config.docker_group.as_deref(), group) {
        tracing::warn!(
            "members of the group `docker` can act as root, and on a manager on all nodes; \
             confirm that with `--docker-group docker`, or end it with `--docker-group none`"
        );
    }

    group.map_or(Ok(()), |group| open_to(&config.docker_socket(), group))
}

/// Whether a group gets the power of root by default, as after an upgrade from 0.3.
fn is_unasked(wanted: Option<&str>, group: Option<u32>) -> bool {
    wanted.is_none() && group.is_some_and(|group| group != ROOT)
}

/// The ID of the socket's group, from the text of `/etc/group`; `None` if no group may use it.
fn choose(wanted: Option<&str>, groups: &str) -> Option<u32> {
    let find = |name: &str| {
        let rest = groups.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
        rest.split(':').nth(1)?.parse().ok()
    };

    let Some(name) = wanted else { return Some(find(DEFAULT).unwrap_or(ROOT)) };
    if name == NONE {
        return None;
    }
    let group = find(name).or_else(|| name.parse().ok());
    if group.is_none() {
        tracing::warn!(
            "--docker-group: /etc/group has no {name:?}, so only root can use Docker's socket"
        );
    }
    group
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

    #[test]
    fn only_a_group_that_nobody_chose_gets_a_warning() {
        assert!(is_unasked(None, Some(998)));
        assert!(!is_unasked(Some("docker"), Some(998)));
        assert!(!is_unasked(None, Some(ROOT)));
    }

    #[test]
    fn the_group_is_docker_unless_the_option_names_another() {
        let groups = "root:x:0:\ndockerroot:x:7:\ndocker:x:998:ann\ndeploy:x:1001:\n";
        for (wanted, expected) in [
            (None, Some(998)),
            (Some("deploy"), Some(1001)),
            (Some("4242"), Some(4242)),
            (Some("none"), None),
            (Some("missing"), None),
        ] {
            assert_eq!(choose(wanted, groups), expected, "{wanted:?}");
        }
        assert_eq!(choose(None, "root:x:0:\n"), Some(ROOT));
    }
}
