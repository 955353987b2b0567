//! Looks up paths in a volume or an image, whose symlinks cannot lead out of it.

use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::PathBuf;

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;
use rustix::path::Arg;

/// The maximum number of attempts of a lookup: `openat2` returns EAGAIN for a path with `..` if
/// anything on the machine is mounted or renamed at the same time.
const TRIES: usize = 1000;

/// Opens a path below `directory`, which is the root for absolute symlinks and `..`.
pub(crate) fn look_up(
    directory: impl AsFd,
    path: impl Arg + Copy,
    flags: OFlags,
    resolve: ResolveFlags,
) -> rustix::io::Result<OwnedFd> {
    let resolve = resolve | ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let open = || openat2(&directory, path, flags | OFlags::CLOEXEC, Mode::empty(), resolve);
    let mut tries = (0..TRIES).map(|_| open());
    tries.find(|result| !matches!(result, Err(Errno::AGAIN))).unwrap_or(Err(Errno::AGAIN))
}
/// The path in `/proc` by which this process can open the file again, as long as it stays open. So
/// it is borrowed: a descriptor that was moved here would be closed before its path is used.
pub(crate) fn path_of(file: &impl AsFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_fd().as_raw_fd()).into()
}
