//! Reads and writes owners, modes, times and extended attributes. Files are given by a descriptor
//! or a handle, so a symlink that replaces one meanwhile is never followed.

use std::io;
use std::os::fd::BorrowedFd;
use std::path::Path;

use pontoon_files::id_map::check_ids;
use rustix::fs::{
    AtFlags, Gid, Mode, Timespec, Timestamps, Uid, XattrFlags, chmod, chownat, fchmod, getxattr,
    listxattr, listxattr_query, removexattr, setxattr, utimensat,
};
use rustix::io::Errno;

use crate::entry::{EntryKind, TreeEntry};
use crate::error::invalid;
use crate::root::path_of;

const CAPABILITIES: &[u8] = b"security.capability";
const CAPABILITIES_BYTES_MAX: usize = 64;
/// Linux's limit on the value of an extended attribute.
const XATTR_BYTES_MAX: usize = 64 << 10;
/// The largest size of all extended attributes of an entry in a volume. They must fit into the
/// extended header of an archive.
const VOLUME_XATTRS_BYTES_MAX: usize = 512 << 10;
/// The same for an entry in a layer.
const LAYER_XATTRS_BYTES_MAX: u64 = 64 << 10;
/// Room for names that are added between two system calls.
const NAMES_RESERVE: usize = 1 << 10;

/// Names and values of extended attributes.
type Xattrs = Vec<(Vec<u8>, Vec<u8>)>;

/// Which attributes are carried besides owner, mode and time. The labels of the host's security
/// modules, such as SELinux, never are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Attributes {
    /// Capabilities, ACLs, and user and trusted attributes. A file gets exactly those that are
    /// wanted, and it is an error if its file system cannot store one.
    Volume,
    /// Capabilities, ACLs and user attributes, but never those that overlayfs interprets. Only
    /// files and directories have any: Linux refuses user attributes on the other types. The number
    /// -1 leaves an owner as it is.
    Layer,
    /// Only capabilities, as in Docker. The number -1 leaves an owner as it is.
    Container,
}

impl Attributes {
    /// Whether an entry of this kind carries this extended attribute.
    fn carries(self, name: &[u8], kind: &EntryKind) -> bool {
        let is_portable = name.starts_with(b"user.")
            || matches!(
                name,
                CAPABILITIES | b"system.posix_acl_access" | b"system.posix_acl_default"
            );
        let has_content = matches!(kind, EntryKind::File { .. } | EntryKind::Directory);
        match self {
            Self::Volume => is_portable || name.starts_with(b"trusted."),
            Self::Layer => has_content && is_portable && !name.starts_with(b"user.overlay."),
            Self::Container => has_content && name == CAPABILITIES,
        }
    }

    /// The extended attributes of a file, sorted. `path` is the file's path in `/proc`.
    pub(crate) fn read_xattrs(self, path: &Path, kind: &EntryKind) -> io::Result<Xattrs> {
        if self == Self::Container {
            return Ok(read_capabilities(path, kind).into_iter().collect());
        }

        let length = match listxattr_query(path) {
            Ok(0) | Err(Errno::OPNOTSUPP) => return Ok(Vec::new()),
            length => length?,
        };
        let mut names = vec![0_u8; length + NAMES_RESERVE];
        let length = listxattr(path, &mut names[..])?;

        let mut value = vec![0_u8; XATTR_BYTES_MAX];
        let (mut xattrs, mut bytes) = (Vec::new(), 0);
        for name in names[..length].split(|b| *b == 0).filter(|name| self.carries(name, kind)) {
            let length = match getxattr(path, name, &mut value[..]) {
                Err(Errno::NODATA) => continue,
                length => length?,
            };
            bytes += name.len() + length;
            if bytes > VOLUME_XATTRS_BYTES_MAX {
                return Err(io::Error::other("it has more than 512 KiB of extended attributes"));
            }
            xattrs.push((name.to_vec(), value[..length].to_vec()));
        }
        xattrs.sort_unstable();
        Ok(xattrs)
    }

    /// Gives a file the owner, extended attributes, mode and time of `wanted`.
    pub(crate) fn apply(self, file: BorrowedFd<'_>, wanted: &TreeEntry) -> io::Result<()> {
        let [uid, gid] = [wanted.uid, wanted.gid].map(|id| (id != u32::MAX).then_some(id));
        if self == Self::Volume && (uid.is_none() || gid.is_none()) {
            return Err(invalid("the owner's number is invalid"));
        }
        if self == Self::Layer && wanted.xattr_bytes() > LAYER_XATTRS_BYTES_MAX {
            return Err(invalid("extended attributes are too large"));
        }

        check_ids(uid, gid)?;
        // The owner comes first, because changing it clears set-id bits and file capabilities.
        chownat(file, "", uid.map(Uid::from_raw), gid.map(Gid::from_raw), AtFlags::EMPTY_PATH)?;
        self.write_xattrs(&path_of(&file), wanted)?;
        if !matches!(wanted.kind, EntryKind::Symlink { .. }) {
            set_mode(file, Mode::from_raw_mode(wanted.mode))?;
        }
        set_time(file, wanted.mtime)
    }

    fn write_xattrs(self, path: &Path, wanted: &TreeEntry) -> io::Result<()> {
        let is_exact = self == Self::Volume;
        let present = if is_exact { self.read_xattrs(path, &wanted.kind)? } else { Vec::new() };
        for (name, _) in &present {
            if !wanted.xattrs.iter().any(|(wanted_name, _)| wanted_name == name) {
                removexattr(path, name)?;
            }
        }

        let missing = wanted.xattrs.iter().filter(|xattr| !present.contains(xattr));
        for (name, value) in missing.filter(|(name, _)| self.carries(name, &wanted.kind)) {
            match setxattr(path, name, value, XattrFlags::empty()) {
                Ok(()) => {}
                Err(Errno::OPNOTSUPP) if !is_exact => {}
                Err(error) => {
                    let name = String::from_utf8_lossy(name);
                    let message = format!("set its extended attribute {name}: {error}");
                    return Err(io::Error::new(error.kind(), message));
                }
            }
        }
        Ok(())
    }
}

/// The capabilities of a regular file, if it has some and they can be read.
fn read_capabilities(path: &Path, kind: &EntryKind) -> Option<(Vec<u8>, Vec<u8>)> {
    let EntryKind::File { .. } = kind else { return None };
    let mut value = [0_u8; CAPABILITIES_BYTES_MAX];
    let length = getxattr(path, CAPABILITIES, &mut value[..]).ok()?;
    Some((CAPABILITIES.to_vec(), value[..length].to_vec()))
}

fn set_mode(file: BorrowedFd<'_>, mode: Mode) -> rustix::io::Result<()> {
    match fchmod(file, mode) {
        // The descriptor is a handle.
        Err(Errno::BADF) => chmod(path_of(&file), mode),
        result => result,
    }
}

/// Sets the times of access and modification.
pub(crate) fn set_time(file: BorrowedFd<'_>, (seconds, nanos): (i64, u32)) -> io::Result<()> {
    let time = Timespec { tv_sec: seconds, tv_nsec: nanos.into() };
    let times = Timestamps { last_access: time, last_modification: time };
    Ok(utimensat(file, "", &times, AtFlags::EMPTY_PATH)?)
}
