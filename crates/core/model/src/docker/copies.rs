//! What a Secret or ConfigMap can't say about the project files that it holds: directories,
//! symlinks and owners. With this, a node gives a container the same tree as a bind mount would.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

const OWNER_EXECUTES: u32 = 0o100;
const OTHERS_READ: u32 = 0o004;
const OTHERS_ENTER: u32 = 0o001;

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// By their paths in the copy. The empty path is the copied directory or file itself.
pub type CopiedEntries = BTreeMap<String, CopiedEntry>;

/// A read-only mount with files from the project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ExactCopy {
    pub entries: CopiedEntries,
    /// Whether it comes from `secrets` or `configs`, which stay readable after a change of user.
    #[serde(skip_serializing_if = "is_default")]
    pub is_secret: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CopiedEntry {
    #[serde(skip_serializing_if = "is_default")]
    pub kind: CopiedKind,
    pub mode: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub uid: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub gid: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum CopiedKind {
    #[default]
    File,
    Directory,
    /// With its target.
    Symlink(String),
}

impl CopiedEntry {
    /// The permissions that a user needs to read it, in the position of those for others.
    #[must_use]
    pub fn needed_bits(&self) -> u32 {
        match self.kind {
            CopiedKind::File => OTHERS_READ,
            CopiedKind::Directory => OTHERS_READ | OTHERS_ENTER,
            CopiedKind::Symlink(_) => 0,
        }
    }

    /// Whether every user can read it.
    #[must_use]
    pub fn is_public(&self) -> bool {
        self.mode & self.needed_bits() == self.needed_bits()
    }

    #[must_use]
    pub fn is_executable(&self) -> bool {
        self.kind == CopiedKind::File && self.mode & OWNER_EXECUTES != 0
    }
}

impl ExactCopy {
    /// Whether two copies differ at most as two checkouts of one commit do: in their owners, and in
    /// the permissions that the usual umasks remove.
    #[must_use]
    pub fn is_similar(&self, other: &Self) -> bool {
        self.essentials().eq(other.essentials())
    }

    fn essentials(&self) -> impl Iterator<Item = (&String, &CopiedKind, bool, bool)> {
        self.entries.iter().map(|(path, it)| (path, &it.kind, it.is_public(), it.is_executable()))
    }
}
