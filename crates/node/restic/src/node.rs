//! An entry of a directory as restic writes it; pure.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use jiff::Timestamp;
use pontoon_tree::{EntryKind, InodeId, TreeEntry};
use rustic_core::Id;
use rustic_core::repofile::{self, Metadata, NodeType};
use rustix::fs::{major, makedev, minor};
use serde::{Deserialize, Serialize};

use crate::entry::{Entry, Part};

// The bits of Go's `FileMode`.
const DIRECTORY: u32 = 1 << 31;
const SYMLINK: u32 = 1 << 27;
const DEVICE: u32 = 1 << 26;
const FIFO: u32 = 1 << 25;
const CHARACTER: u32 = 1 << 21;
/// The set-user-id, set-group-id and sticky bits of Linux, each with that of Go.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];
/// The seconds of the years 1 to 9999, which are all that Go reads.
const SECONDS: (i64, i64) = (-62_135_596_800, 253_402_000_000);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Type {
    File,
    Dir,
    Symlink,
    Dev,
    Chardev,
    Fifo,
    /// Such as a socket, which belongs to the program that listens.
    #[default]
    #[serde(other)]
    Other,
}

/// That of `rustic_core` cannot be given extended attributes from outside.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Node {
    name: String,
    #[serde(rename = "type")]
    kind: Type,
    mode: u32,
    mtime: Timestamp,
    atime: Timestamp,
    ctime: Timestamp,
    uid: u32,
    gid: u32,
    #[serde(skip_serializing_if = "is_zero")]
    inode: u64,
    #[serde(skip_serializing_if = "is_zero")]
    device_id: u64,
    #[serde(skip_serializing_if = "is_zero")]
    size: u64,
    #[serde(skip_serializing_if = "is_zero")]
    links: u64,
    #[serde(skip_serializing_if = "String::is_empty")]
    linktarget: String,
    /// In Base64, if the target is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    linktarget_raw: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    extended_attributes: Vec<Attribute>,
    #[serde(skip_serializing_if = "is_zero")]
    device: u64,
    pub(crate) content: Option<Vec<Id>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) subtree: Option<Id>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Attribute {
    name: String,
    /// In Base64.
    value: Option<String>,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Node {
    /// A directory above the sources.
    pub(crate) fn directory(name: &[u8], time: Timestamp, subtree: Option<Id>) -> Self {
        let (name, kind, mode) = (escaped(name), Type::Dir, DIRECTORY | 0o755);
        Self { name, kind, mode, mtime: time, atime: time, ctime: time, subtree, ..Self::default() }
    }

    pub(crate) fn new(name: &[u8], entry: &Entry) -> Self {
        let about = &entry.about;
        let special = SPECIAL_BITS.iter().filter(|(linux, _)| about.mode & linux != 0);
        // JSON has no place for a name that is not UTF-8.
        let attribute = |(name, value): &(Vec<u8>, Vec<u8>)| {
            let name = String::from_utf8(name.clone()).ok()?;
            Some(Attribute { name, value: Some(BASE64_STANDARD.encode(value)) })
        };
        let mut node = Self {
            name: escaped(name),
            mode: special.fold(about.mode & 0o777, |mode, (_, go)| mode | go),
            mtime: timestamp(about.mtime),
            // The real time of access would make each backup's trees differ.
            atime: timestamp(about.mtime),
            ctime: timestamp(entry.changed),
            uid: about.uid,
            gid: about.gid,
            inode: entry.inode,
            device_id: about.linked_inode.map_or(0, |inode| inode.device),
            links: if entry.is_directory() { 0 } else { entry.links },
            extended_attributes: about.xattrs.iter().filter_map(attribute).collect(),
            ..Self::default()
        };

        let bits;
        (node.kind, bits) = match &about.kind {
            EntryKind::Directory => (Type::Dir, DIRECTORY),
            EntryKind::Fifo => (Type::Fifo, FIFO),
            EntryKind::File { size } => {
                node.size = *size;
                node.content =
                    Some(entry.content.iter().flatten().filter_map(Part::blob).collect());
                (Type::File, 0)
            }
            EntryKind::Symlink { target } => {
                node.linktarget = String::from_utf8_lossy(target).into_owned();
                let is_exact = node.linktarget.as_bytes() == target;
                node.linktarget_raw = (!is_exact).then(|| BASE64_STANDARD.encode(target));
                (Type::Symlink, SYMLINK)
            }
            EntryKind::CharDevice { major, minor } => {
                node.device = makedev(*major, *minor);
                (Type::Chardev, DEVICE | CHARACTER)
            }
            EntryKind::BlockDevice { major, minor } => {
                node.device = makedev(*major, *minor);
                (Type::Dev, DEVICE)
            }
        };
        node.mode |= bits;
        node
    }

    pub(crate) fn name(&self) -> Vec<u8> {
        let node = repofile::Node { name: self.name.clone(), ..repofile::Node::default() };
        node.name().as_bytes().to_vec()
    }

    /// The entry without its content; `None` for a kind of file that cannot be made.
    pub(crate) fn entry(&self, path: Vec<u8>) -> Result<Option<Entry>, base64::DecodeError> {
        let (major, minor) = (major(self.device), minor(self.device));
        let kind = match (self.kind, &self.linktarget_raw) {
            (Type::File, _) => EntryKind::File { size: self.size },
            (Type::Dir, _) => EntryKind::Directory,
            (Type::Symlink, Some(raw)) => {
                EntryKind::Symlink { target: BASE64_STANDARD.decode(raw)? }
            }
            (Type::Symlink, None) => EntryKind::Symlink { target: self.linktarget.clone().into() },
            (Type::Dev, _) => EntryKind::BlockDevice { major, minor },
            (Type::Chardev, _) => EntryKind::CharDevice { major, minor },
            (Type::Fifo, _) => EntryKind::Fifo,
            (Type::Other, _) => return Ok(None),
        };

        let mut xattrs = Vec::new();
        for Attribute { name, value } in &self.extended_attributes {
            let value = BASE64_STANDARD.decode(value.as_deref().unwrap_or(""))?;
            xattrs.push((name.as_bytes().to_vec(), value));
        }
        xattrs.sort_unstable();

        let special = SPECIAL_BITS.iter().filter(|(_, go)| self.mode & go != 0);
        let is_linked = self.links > 1 && self.inode != 0 && self.kind != Type::Dir;
        let about = TreeEntry {
            path,
            kind,
            mode: special.fold(self.mode & 0o777, |mode, (linux, _)| mode | linux),
            uid: self.uid,
            gid: self.gid,
            mtime: seconds_and_nanos(self.mtime),
            xattrs,
            linked_inode: is_linked
                .then_some(InodeId { device: self.device_id, number: self.inode }),
            allocated: self.size,
        };
        let (changed, inode, links) = (seconds_and_nanos(self.ctime), self.inode, self.links);
        Ok(Some(Entry {
            source: 0,
            about,
            changed,
            inode,
            links,
            is_settled: false,
            content: None,
        }))
    }
}

/// A name as Go quotes it.
fn escaped(name: &[u8]) -> String {
    repofile::Node::new_node(OsStr::from_bytes(name), NodeType::File, Metadata::default()).name
}

fn timestamp((seconds, nanos): (i64, u32)) -> Timestamp {
    Timestamp::new(seconds.clamp(SECONDS.0, SECONDS.1), nanos as i32).unwrap_or_default()
}

fn seconds_and_nanos(time: Timestamp) -> (i64, u32) {
    let nanos = time.as_nanosecond();
    (nanos.div_euclid(1_000_000_000) as i64, nanos.rem_euclid(1_000_000_000) as u32)
}
