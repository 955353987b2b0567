//! Single entries of a volume, for callers that walk a tree in an order of their own.
//!
//! A handle is a descriptor that [`open_in`](crate::open_in) has opened with `O_PATH` and
//! `O_NOFOLLOW`.

use std::fs::File;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};

use rustix::fs::OFlags;

use crate::attributes::Attributes;
use crate::entry::TreeEntry;
use crate::root::{open_regular, read_entry};

/// Describes the file of a handle as the entry `path`; `None` if it is gone, or a socket.
///
/// # Errors
/// When its attributes cannot be read, or are too large.
pub fn describe_handle(handle: BorrowedFd<'_>, path: &[u8]) -> io::Result<Option<TreeEntry>> {
    read_entry(handle, path, Attributes::Volume)
}

/// Like [`describe_handle`], with the attributes that the layer of an image has.
///
/// # Errors
/// When its attributes cannot be read, or are too large.
pub fn describe_for_layer(handle: BorrowedFd<'_>, path: &[u8]) -> io::Result<Option<TreeEntry>> {
    read_entry(handle, path, Attributes::Layer)
}

/// Opens the file of a handle; `None` if it is not a regular file.
///
/// # Errors
/// As for `open`.
pub fn open_handle(handle: &OwnedFd, access: OFlags) -> io::Result<Option<File>> {
    open_regular(handle, access)
}

/// Gives the file of a handle the owner, extended attributes, mode and time of `wanted`.
///
/// # Errors
/// When its file system cannot store one of them.
pub fn set_handle_attributes(handle: BorrowedFd<'_>, wanted: &TreeEntry) -> io::Result<()> {
    Attributes::Volume.apply(handle, wanted)
}
