//! The entries of a directory tree, and what a copy does with each of them; pure.

use serde::{Deserialize, Serialize};

/// From this size on, a changed file is updated block by block.
const BLOCK_UPDATE_MIN: u64 = 1 << 20;
/// The longest path, as in Linux.
pub(crate) const PATH_BYTES_MAX: usize = 4095;

/// Identifies an inode of the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct InodeId {
    pub device: u64,
    pub number: u64,
}

/// The type of an entry, with what only this type has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryKind {
    Directory,
    File { size: u64 },
    Symlink { target: Vec<u8> },
    Fifo,
    CharDevice { major: u32, minor: u32 },
    BlockDevice { major: u32, minor: u32 },
}

/// An entry of a directory tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreeEntry {
    /// The path below the root of the tree; empty for the root itself.
    pub path: Vec<u8>,
    pub kind: EntryKind,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Seconds since 1970, and nanoseconds.
    pub mtime: (i64, u32),
    /// Names and values of the extended attributes, sorted.
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
    /// The inode of a file with several hard links.
    pub linked_inode: Option<InodeId>,
    /// The allocated bytes, without holes.
    pub allocated: u64,
}

/// An item in the list of a tree's entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TreeItem {
    Entry(TreeEntry),
    /// All entries of this directory have been listed since the last `End`.
    End(TreeEntry),
}

/// The totals of a copy, or of an unpacked archive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CopyTotals {
    pub files: u64,
    /// Without holes.
    pub bytes: u64,
    /// Whether it has files with several hard links.
    pub has_hard_links: bool,
}

/// What a copy does to get an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EntryAction {
    /// The copy has the entry already.
    Keep,
    /// Only the owner, mode or extended attributes differ.
    SetAttributes,
    /// The copy has another version of a large file, which probably shares most blocks.
    UpdateBlocks,
    /// Creates the entry, in place of another one if necessary.
    Create,
}

impl InodeId {
    /// The name under which a scratch directory remembers the inode.
    pub(crate) fn file_name(self) -> Vec<u8> {
        format!("{:x}-{:x}", self.device, self.number).into_bytes()
    }
}

impl TreeItem {
    pub(crate) fn entry(&self) -> &TreeEntry {
        let (Self::Entry(entry) | Self::End(entry)) = self;
        entry
    }
}

impl TreeEntry {
    /// The size of all extended attributes.
    pub(crate) fn xattr_bytes(&self) -> u64 {
        self.xattrs.iter().map(|(name, value)| (name.len() + value.len()) as u64).sum()
    }

    /// The last component of the path.
    pub(crate) fn name(&self) -> &[u8] {
        split_path(&self.path).1
    }

    /// Whether both have the same content. Files are compared by size and modification time.
    pub(crate) fn has_content_of(&self, other: &Self) -> bool {
        let is_file = matches!(self.kind, EntryKind::File { .. });
        self.kind == other.kind && (!is_file || self.mtime == other.mtime)
    }

    /// Whether owner, mode and extended attributes are the same.
    pub(crate) fn has_attributes_of(&self, other: &Self) -> bool {
        let has_mode = !matches!(self.kind, EntryKind::Symlink { .. });
        (self.uid, self.gid) == (other.uid, other.gid)
            && (!has_mode || self.mode == other.mode)
            && self.xattrs == other.xattrs
    }

    /// Whether the path leads to a place below the root, or is that of the root. A path that came
    /// from another node is checked before it is used.
    pub(crate) fn has_valid_path(&self) -> bool {
        let is_name = |part: &[u8]| !matches!(part, b"" | b"." | b"..") && !part.contains(&0);
        self.path.is_empty()
            || (self.path.len() <= PATH_BYTES_MAX && self.path.split(|b| *b == b'/').all(is_name))
    }
}

/// What a copy that has `present` under this path does to get the entry `wanted`.
pub(crate) fn action(wanted: &TreeEntry, present: Option<&TreeEntry>) -> EntryAction {
    let Some(present) = present else { return EntryAction::Create };
    if let (EntryKind::File { size }, EntryKind::File { size: present_size }) =
        (&wanted.kind, &present.kind)
    {
        let is_large = *size.min(present_size) >= BLOCK_UPDATE_MIN;
        return match (wanted.has_content_of(present), wanted.has_attributes_of(present)) {
            (true, true) => EntryAction::Keep,
            (true, false) => EntryAction::SetAttributes,
            (false, _) if is_large => EntryAction::UpdateBlocks,
            (false, _) => EntryAction::Create,
        };
    }
    // The attributes of a directory are set once it is complete.
    let is_equal = wanted.kind == present.kind
        && (wanted.kind == EntryKind::Directory
            || (wanted.has_attributes_of(present) && wanted.mtime == present.mtime));
    if is_equal { EntryAction::Keep } else { EntryAction::Create }
}

/// The path of the parent directory, and the last component. For the root, the last component is
/// `.`.
pub(crate) fn split_path(path: &[u8]) -> (&[u8], &[u8]) {
    match path.iter().rposition(|b| *b == b'/') {
        Some(slash) => (&path[..slash], &path[slash + 1..]),
        None if path.is_empty() => (b"", b"."),
        None => (b"", path),
    }
}

/// The path of an entry of a directory.
pub(crate) fn join(directory: &[u8], name: &[u8]) -> Vec<u8> {
    if directory.is_empty() { name.to_vec() } else { [directory, b"/", name].concat() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file of this size, mode and time.
    fn file(size: u64, mode: u32, seconds: i64) -> TreeEntry {
        TreeEntry {
            path: b"a/b".to_vec(),
            kind: EntryKind::File { size },
            mode,
            uid: 1,
            gid: 1,
            mtime: (seconds, 0),
            xattrs: Vec::new(),
            linked_inode: None,
            allocated: size,
        }
    }

    #[test]
    fn only_what_differs_is_copied() {
        let wanted = file(2 << 20, 0o644, 7);
        let link = |target: &[u8]| TreeEntry {
            kind: EntryKind::Symlink { target: target.to_vec() },
            ..file(0, 0o777, 7)
        };
        let directory = TreeEntry { kind: EntryKind::Directory, ..file(0, 0o755, 7) };
        let changed_directory = TreeEntry { mode: 0o700, mtime: (8, 0), ..directory.clone() };
        for (wanted, present, expected) in [
            (&wanted, None, EntryAction::Create),
            (&wanted, Some(&wanted), EntryAction::Keep),
            (&wanted, Some(&file(2 << 20, 0o600, 7)), EntryAction::SetAttributes),
            (&wanted, Some(&file(2 << 20, 0o644, 8)), EntryAction::UpdateBlocks),
            (&wanted, Some(&file(3 << 20, 0o644, 7)), EntryAction::UpdateBlocks),
            (&wanted, Some(&file(5, 0o644, 7)), EntryAction::Create),
            (&wanted, Some(&directory), EntryAction::Create),
            (&directory, Some(&changed_directory), EntryAction::Keep),
            (&directory, Some(&wanted), EntryAction::Create),
            (&link(b"x"), Some(&link(b"x")), EntryAction::Keep),
            (&link(b"x"), Some(&link(b"y")), EntryAction::Create),
        ] {
            assert_eq!(action(wanted, present), expected, "{wanted:?} {present:?}");
        }
    }

    #[test]
    fn paths_cannot_leave_the_tree() {
        let with_path = |path: &[u8]| TreeEntry { path: path.to_vec(), ..file(0, 0, 0) };
        for valid in [&b""[..], b"a", b"a/b c/\xff", b"..a/.b"] {
            assert!(with_path(valid).has_valid_path(), "{valid:?}");
        }
        for invalid in [&b"/a"[..], b"a/", b"a//b", b"..", b"a/../b", b"./a", b"a\0", &[b'a'; 5000]]
        {
            assert!(!with_path(invalid).has_valid_path(), "{invalid:?}");
        }
        assert_eq!(split_path(b"a/b/c"), (&b"a/b"[..], &b"c"[..]));
        assert_eq!(split_path(b"c"), (&b""[..], &b"c"[..]));
        assert_eq!(split_path(b""), (&b""[..], &b"."[..]));
    }
}
