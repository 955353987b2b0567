//! Finds a database in a restored volume, and notices missing files.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::Path;

use pontoon_database_engines::verification::{POSTGRES_MARK, as_mark, companion, has_companions};
use pontoon_tree::{EntryKind, walk_files};

/// What is in a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    pub has_files: bool,
    /// The files that show that it has a database.
    pub marks: BTreeSet<&'static str>,
    /// A file of its database that is missing.
    pub missing: Option<String>,
}

impl Contents {
    /// Blocking.
    ///
    /// # Errors
    /// If the volume can't be read.
    pub fn of(volume: &Path) -> io::Result<Self> {
        let mut contents = Self::default();
        for found in walk_files(File::open(volume)?.into()) {
            let (entry, _) = found?;
            let name = entry.path.rsplit(|byte| *byte == b'/').next();
            contents.has_files |= entry.kind != EntryKind::Directory;
            contents.marks.extend(name.and_then(as_mark));

            let needed = str::from_utf8(&entry.path).ok().and_then(companion);
            let missing = needed.filter(|path| volume.join(path).symlink_metadata().is_err());
            contents.missing = contents.missing.or(missing);
        }

        contents.missing.take_if(|_| !has_companions(&contents.marks));
        Ok(contents)
    }

    #[must_use]
    pub fn has_postgres(&self) -> bool {
        self.marks.contains(POSTGRES_MARK)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_is_found_anywhere_in_a_volume() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("18/docker/global")).unwrap();
        assert_eq!(Contents::of(dir.path()).unwrap(), Contents::default());

        std::fs::write(dir.path().join("18/docker/global/pg_control"), "").unwrap();
        let expected = Contents { has_files: true, marks: ["pg_control"].into(), missing: None };
        assert_eq!(Contents::of(dir.path()).unwrap(), expected);
    }
}
