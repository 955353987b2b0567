//! What differs between the systems of clients: the spelling of paths, modes, and the host's name.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub(crate) use self::unix::{host_name, mode, spell};
#[cfg(windows)]
pub(crate) use self::windows::{host_name, mode, spell};
