//! The errors that several modules return.

use std::io;

use rustix::io::Errno;

/// The error for an archive or a message that is malformed, or not acceptable.
pub(crate) fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// The error for an entry that has changed although nothing should write to the tree.
pub(crate) fn changed_error() -> io::Error {
    io::Error::other("it was changed while it was copied")
}

/// The error for a mount point in a volume.
pub(crate) fn mount_error() -> io::Error {
    io::Error::other("another file system is mounted there")
}

/// Adds the path of an entry to an error.
pub(crate) fn in_entry(path: &[u8], error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", printable(path)))
}

/// The beginning of a path, for a message.
pub(crate) fn printable(path: &[u8]) -> String {
    String::from_utf8_lossy(path).chars().take(300).collect()
}

/// Whether the error says that the path leads to nothing, or to something else by now.
pub(crate) fn is_gone(error: Errno) -> bool {
    matches!(error, Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::NXIO)
}
