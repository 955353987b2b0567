//! Lets consecutive commands share one ssh connection. That makes them faster, and keeps them below
//! rate limits such as `ufw limit ssh`, which refuses the sixth connection in 30 seconds.

use std::fs::DirBuilder;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use super::SshHost;
use crate::client::contexts::Contexts;

/// How long an idle connection stays open. It's longer than the period of ufw's limit.
const IDLE_SECONDS: u32 = 45;
/// macOS allows 103 bytes in a socket's path, and ssh adds 17 while it creates the socket.
const PATH_BYTES_MAX: usize = 86;

/// The options that make ssh share its connection. `None` if the user has turned that off or
/// configured it already, or if there is no safe place for the socket.
pub(super) async fn options(host: &SshHost) -> Option<[String; 3]> {
    if std::env::var("PONTOON_SSH_SHARING").is_ok_and(|value| value == "false" || value == "0") {
        return None;
    }
    if host.setting("controlpath").await.is_some_and(|path| path != "none") {
        return None;
    }

    let mut hasher = DefaultHasher::new();
    (Contexts::path().ok(), &host.destination, host.port, &host.identity).hash(&mut hasher);
    let name = format!("{:016x}", hasher.finish());
    let runtime = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
    let mut parents = runtime.into_iter().chain([std::env::temp_dir(), "/tmp".into()]);
    let socket = parents.find_map(|parent| socket_below(&parent, &name))?;
    Some([
        "-oControlMaster=auto".to_owned(),
        format!("-oControlPath={socket}"),
        format!("-oControlPersist={IDLE_SECONDS}"),
    ])
}

/// The path for a socket, in a directory that only this user can enter. Whoever can connect to the
/// socket has a shell on the server.
fn socket_below(parent: &Path, name: &str) -> Option<String> {
    let user = rustix::process::geteuid().as_raw();
    let directory = parent.join(format!("pontoon-ssh-{user}"));
    let socket = directory.join(name).into_os_string().into_string().ok()?;
    // ssh splits an option at spaces, and expands `%`.
    let is_literal = pontoon_text::shell::is_plain(&socket) && !socket.contains('%');
    if !is_literal || !parent.is_absolute() || socket.len() > PATH_BYTES_MAX {
        return None;
    }

    DirBuilder::new().mode(0o700).create(&directory).ok();
    let found = directory.symlink_metadata().ok()?;
    (found.is_dir() && found.uid() == user && found.mode() & 0o777 == 0o700).then_some(socket)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_socket_needs_a_short_path_in_a_private_directory() {
        let parent = tempfile::tempdir_in("/tmp").unwrap();
        let socket = PathBuf::from(socket_below(parent.path(), "a").unwrap());
        assert_eq!(socket_below(parent.path(), &"a".repeat(PATH_BYTES_MAX)), None);
        assert_eq!(socket_below(parent.path(), "%h"), None);

        fs::set_permissions(socket.parent().unwrap(), Permissions::from_mode(0o777)).unwrap();
        assert_eq!(socket_below(parent.path(), "a"), None);
    }
}
