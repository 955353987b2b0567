//! The paths of a repository's files; pure.

use rustic_core::Id;

pub(crate) const CONFIG: &str = "config";
/// The directory of a root repository that has the nested ones, and the file that it begins with.
pub(crate) const NESTED: &str = "repositories";
pub(crate) const NESTED_MARK: &str = "README";

/// The kinds of files that are named by the hash of their content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Key,
    Lock,
    Snapshot,
    Index,
    Pack,
}

impl Kind {
    pub(crate) fn directory(self) -> &'static str {
        match self {
            Self::Key => "keys",
            Self::Lock => "locks",
            Self::Snapshot => "snapshots",
            Self::Index => "index",
            Self::Pack => "data",
        }
    }

    pub(crate) fn path(self, id: Id) -> String {
        let (directory, hex) = (self.directory(), id.to_hex());
        let name = hex.as_str();
        match self {
            Self::Pack => format!("{directory}/{}/{name}", &name[..2]),
            _ => format!("{directory}/{name}"),
        }
    }

    /// The id of the file at a path, if that is the path of a file of this kind.
    pub(crate) fn id_in(self, path: &str) -> Option<Id> {
        let id = path.rsplit('/').next()?.parse().ok()?;
        (self.path(id) == path).then_some(id)
    }
}

pub(crate) fn is_nested_name(name: &str) -> bool {
    name.starts_with(|letter: char| letter.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}
