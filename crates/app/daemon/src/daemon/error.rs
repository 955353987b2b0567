//! The errors of the daemon's start.

use std::io;
use std::path::PathBuf;

use pontoon_backup::recovery::Recovery;

/// The longest path of a Unix socket: 108 bytes including the final zero (unix(7)).
pub(super) const SOCKET_PATH_MAX: usize = 107;

/// Why a daemon could not start.
#[derive(Debug, thiserror::Error)]
pub enum DaemonStartError {
    #[error("the daemon needs root: it creates namespaces, mounts and network devices")]
    NotRoot,
    #[error("{action} {}", path.display())]
    File { action: &'static str, path: PathBuf, source: io::Error },
    #[error("another daemon uses {} already; add that one to a cluster with `pontoon join`, stop it, or give this one its own --data-dir and --run-dir", .0.display())]
    InUse(PathBuf),
    #[error("the path of the socket, {}, is longer than the {SOCKET_PATH_MAX} bytes that the kernel allows; choose a shorter --run-dir", .0.display())]
    SocketPath(PathBuf),
    #[error("--protocol or PONTOON_PROTOCOL is {0}, but this version needs at least {oldest}: remove that setting", oldest = pontoon_config::OLDEST_PROTOCOL)]
    PinnedProtocol(u32),
    #[error(transparent)]
    OutdatedPods(#[from] pontoon_agent::OutdatedPods),
    #[error("{action} in {}", data_dir.display())]
    Migration { action: &'static str, data_dir: PathBuf, source: io::Error },
    #[error("start the thread that writes the audit log")]
    AuditLog(#[source] io::Error),
    #[error("open the image store")]
    Images(#[source] pontoon_image::ImageError),
    #[error(transparent)]
    Registries(#[from] pontoon_config::registries::RegistriesError),
    #[error("{0}")]
    CleanUp(String),
    #[error("read {}: it is damaged, and has no intact spare copy. Move the file away, so that the daemon can start. {recovery}", path.display())]
    IdentityDamaged { path: PathBuf, recovery: Box<Recovery> },
    #[error("read this node's membership")]
    Membership(#[from] pontoon_cluster::membership::MembershipError),
}
