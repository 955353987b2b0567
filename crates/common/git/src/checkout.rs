//! Writes the files of a tree. Each is created anew in a directory that this has created, so no
//! symlink is followed, whatever names the tree has.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use gix::ObjectId;
use gix::objs::tree::EntryKind;
use gix::objs::{Kind, TreeRefIter};

use crate::Failure;
use crate::budget::Budget;
use crate::lfs::pointer;
use crate::objects::{HASH, Objects, Span};

/// Linux refuses a symlink with a target of this length.
const TARGET_BYTES_MAX: u64 = 4096;

/// The entries of a tree that need more work. All files among them are regular ones.
#[derive(Default)]
pub(crate) struct Found {
    /// Empty directories, each with its commit.
    pub(crate) submodules: Vec<(PathBuf, ObjectId)>,
    /// Files that look like pointers of Git LFS.
    pub(crate) pointers: Vec<(PathBuf, ObjectId)>,
    /// The files `.gitattributes`, each after those above it.
    pub(crate) attributes: Vec<(PathBuf, ObjectId)>,
    pub(crate) gitmodules: Option<ObjectId>,
    pub(crate) lfsconfig: Option<ObjectId>,
}

/// Fills the empty directory `root`.
pub(crate) fn write(
    objects: &Objects,
    tree: ObjectId,
    root: &Path,
    budget: &mut Budget,
) -> Result<Found, Failure> {
    let (mut found, mut directories) = (Found::default(), vec![(tree, PathBuf::new())]);
    while let Some((tree, directory)) = directories.pop() {
        for entry in TreeRefIter::from_bytes(&objects.load(tree, Kind::Tree)?, HASH) {
            let entry = entry?;
            let (name, id, kind) = (entry.filename, entry.oid.to_owned(), entry.mode.kind());
            if ["", ".", ".."].iter().any(|special| name == special) || name.contains(&b'/') {
                return Err(format!("the commit has a file with the name {name:?}").into());
            }

            let has_content = !matches!(kind, EntryKind::Tree | EntryKind::Commit);
            let content = has_content.then(|| objects.open(id, Kind::Blob)).transpose()?;
            budget.add_entry(content.as_ref().map_or(0, |content| content.size))?;

            let path = directory.join(OsStr::from_bytes(name));
            let created = create(&root.join(&path), kind, content.clone());
            created.map_err(|error| format!("write {}: {error}", path.display()))?;
            match (kind, content) {
                (EntryKind::Tree, _) => directories.push((id, path)),
                (EntryKind::Commit, _) => found.submodules.push((path, id)),
                (EntryKind::Link, _) | (_, None) => {}
                (_, Some(content)) => found.note_file(path, id, content)?,
            }
        }
    }
    Ok(found)
}

impl Found {
    fn note_file(&mut self, path: PathBuf, id: ObjectId, content: Span) -> io::Result<()> {
        if path == Path::new(".gitmodules") {
            self.gitmodules = Some(id);
        } else if path == Path::new(".lfsconfig") {
            self.lfsconfig = Some(id);
        } else if path.ends_with(".gitattributes") {
            self.attributes.push((path, id));
        } else if content.size < pointer::BYTES_MAX && pointer::is_one(&read(content)?) {
            self.pointers.push((path, id));
        }
        Ok(())
    }
}

/// The modes are those of a clone with the usual umask. They are part of a build's cache key.
fn create(path: &Path, kind: EntryKind, content: Option<Span>) -> io::Result<()> {
    let Some(mut content) = content else { return create_directory(path) };
    if kind == EntryKind::Link {
        return symlink(OsStr::from_bytes(&read(content.take(TARGET_BYTES_MAX))?), path);
    }

    let mode = if kind == EntryKind::BlobExecutable { 0o755 } else { 0o644 };
    let mut file = File::create_new(path)?;
    io::copy(&mut content, &mut file)?;
    file.set_permissions(Permissions::from_mode(mode))
}

pub(crate) fn create_directory(path: &Path) -> io::Result<()> {
    fs::create_dir(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o755))
}

fn read(mut content: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    content.read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stores a tree without Git's checks. Each entry has a mode, a name and an object.
    fn tree(objects: &mut Objects, entries: &[(&str, &str, ObjectId)]) -> ObjectId {
        let entry = |(mode, name, id): &(&str, &str, ObjectId)| {
            [format!("{mode} {name}\0").as_bytes(), id.as_bytes()].concat()
        };
        let bytes: Vec<u8> = entries.iter().flat_map(entry).collect();
        objects.add(Kind::Tree, bytes.len() as u64, bytes.as_slice()).unwrap()
    }

    #[test]
    fn files_keep_their_kinds_and_none_is_written_outside() {
        let directory = tempfile::tempdir().unwrap();
        let mut objects = Objects::new(directory.path()).unwrap();
        let [script, up, outside] = ["#!", "..", "../run"]
            .map(|text| objects.add(Kind::Blob, text.len() as u64, text.as_bytes()).unwrap());
        let inner = tree(&mut objects, &[("100755", "run", script)]);
        let mut write_to = |name: &str, entries: &[_]| {
            let (tree, root) = (tree(&mut objects, entries), directory.path().join(name));
            create_directory(&root).unwrap();
            write(&objects, tree, &root, &mut Budget::default())
        };

        let good =
            [("120000", ".gitmodules", up), ("40000", "bin", inner), ("160000", "lib", inner)];
        let (found, root) = (write_to("good", &good).unwrap(), directory.path().join("good"));
        assert_eq!((found.submodules, found.gitmodules), (vec![("lib".into(), inner)], None));
        assert_eq!(fs::metadata(root.join("bin/run")).unwrap().permissions().mode() & 0o777, 0o755);
        assert_eq!(fs::read_link(root.join(".gitmodules")).unwrap(), Path::new(".."));

        let hostile: [&[_]; 6] = [
            &[("40000", "..", inner)],
            &[("100644", "../run", script)],
            &[("120000", "a", up), ("40000", "a", inner)],
            &[("120000", "a", up), ("160000", "a", inner)],
            &[("160000", "a", inner), ("120000", "a", up)],
            &[("120000", "a", outside), ("100644", "a", script)],
        ];
        for (number, entries) in hostile.into_iter().enumerate() {
            assert!(write_to(&number.to_string(), entries).is_err(), "{number}");
            assert!(!directory.path().join("run").exists(), "{number}");
        }
    }
}
