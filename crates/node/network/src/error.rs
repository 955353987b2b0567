//! Errors of the kernel's network interfaces, with a hint where the usual cause is known.

use std::io;

/// A failed operation on the kernel's network.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// Netlink sockets are not available: the kernel lacks the family, or the process has too many
    /// open files.
    #[error("cannot open a netlink socket: {0}")]
    Socket(#[source] io::Error),
    /// The kernel rejected a request. `reason` is the errno with the kernel's extended error
    /// message, if there is one.
    #[error("cannot {what}: {reason}{}", hint(source))]
    Refused { what: String, reason: String, source: io::Error },
    /// The kernel did not respond, or its response is malformed.
    #[error("cannot {what}: the kernel's response could not be read: {source}")]
    Response { what: String, source: io::Error },
    /// No network interface has this name.
    #[error("network interface {0:?} not found")]
    NoSuchLink(String),
    /// No segment has this id.
    #[error("the network {0:?} is not set up on this node")]
    NoSuchSegment(String),
    /// An invalid name (interface names have 1 to 15 bytes without `/` and spaces).
    #[error("{0:?} is not a valid name for {1}")]
    BadName(String, &'static str),
    /// A network namespace that cannot be entered or created.
    #[error("cannot {what} the network namespace {name}: {source}")]
    Namespace { what: &'static str, name: String, source: io::Error },
    /// A required sysctl that cannot be set.
    #[error(
        "cannot set {path} to {value}: {source}; set it by hand (sysctl) or let Pontoon write to /proc/sys"
    )]
    Setting { path: String, value: String, source: io::Error },
    /// A directory of sysctls that cannot be listed.
    #[error("cannot list {path}: {source}")]
    SettingsDirectory { path: String, source: io::Error },
    /// An invalid value of the named field.
    #[error("{field}: {problem}")]
    Invalid { field: &'static str, problem: String },
    /// A rule of the host's firewall, in the given place, can't be copied.
    #[error("a rule in {0} leaves the decision to another program")]
    UnknownVerdict(String),
    /// The tokio runtime is shutting down.
    #[error("cannot {0}: shutting down")]
    Stopped(&'static str),
}

impl NetworkError {
    /// Whether the error is EEXIST.
    #[must_use]
    pub fn is_exists(&self) -> bool {
        self.errno() == Some(libc::EEXIST)
    }

    /// Whether the object does not exist, for which the kernel has several errnos.
    #[must_use]
    pub fn is_missing(&self) -> bool {
        matches!(self, Self::NoSuchLink(_) | Self::NoSuchSegment(_))
            || matches!(
                self.errno(),
                Some(libc::ENOENT | libc::ENODEV | libc::ESRCH | libc::EADDRNOTAVAIL)
            )
    }

    /// Whether another socket has the port.
    #[must_use]
    pub fn is_port_in_use(&self) -> bool {
        self.errno() == Some(libc::EADDRINUSE)
    }

    /// Whether the kernel lacks the feature.
    #[must_use]
    pub fn is_unsupported(&self) -> bool {
        matches!(self.errno(), Some(libc::EOPNOTSUPP | libc::EAFNOSUPPORT))
    }

    fn errno(&self) -> Option<i32> {
        match self {
            Self::Refused { source, .. } => source.raw_os_error(),
            _ => None,
        }
    }
}

/// A hint for an errno with one usual cause.
fn hint(source: &io::Error) -> &'static str {
    match source.raw_os_error() {
        Some(libc::EPERM) => " (needs root, or CAP_NET_ADMIN in this network namespace)",
        Some(libc::EOPNOTSUPP) => " (does this kernel have the module?)",
        _ => "",
    }
}
