//! Writes the files of a tree. Each is created anew in a directory that this has created, so no
//! symlink is followed, whatever names the tree has.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use gix::objs::tree::EntryKind;
use gix::{ObjectId, Repository};

use crate::Failure;

/// The size of all files, and of the pack that they come in.
pub(crate) const BYTES_MAX: u64 = 2 << 30;
const ENTRIES_MAX: usize = 500_000;
const SUBMODULES_NAMED: usize = 20;
/// What a file takes on the disk at least.
const BLOCK_BYTES: u64 = 4096;

/// Creates `root` with the files, and returns the paths of the submodules.
pub(crate) fn write(
    repository: &Repository,
    tree: ObjectId,
    root: &Path,
) -> Result<Vec<String>, Failure> {
    let (mut entries, mut bytes, mut submodules) = (0, 0_u64, Vec::new());
    let mut directories = vec![(tree, PathBuf::new())];
    create_directory(root)?;

    while let Some((tree, directory)) = directories.pop() {
        for entry in repository.find_tree(tree)?.iter() {
            let entry = entry?;
            let (name, id) = (entry.filename(), entry.object_id());
            if ["", ".", ".."].iter().any(|special| name == special) || name.contains(&b'/') {
                return Err(format!("the commit has a file with the name {name:?}").into());
            }

            let kind = entry.mode().kind();
            let has_content = !matches!(kind, EntryKind::Tree | EntryKind::Commit);
            let size = if has_content { repository.find_header(id)?.size() } else { 0 };
            (entries, bytes) = (entries + 1, bytes.saturating_add(size.max(BLOCK_BYTES)));
            if entries > ENTRIES_MAX || bytes > BYTES_MAX {
                let limit = BYTES_MAX >> 30;
                return Err(
                    format!("the commit has over {ENTRIES_MAX} files or {limit} GiB").into()
                );
            }

            let path = directory.join(OsStr::from_bytes(name));
            let content =
                if has_content { repository.find_blob(id)?.take_data() } else { Vec::new() };
            let created = create(&root.join(&path), kind, &content);
            created.map_err(|error| format!("write {}: {error}", path.display()))?;
            match kind {
                EntryKind::Tree => directories.push((id, path)),
                EntryKind::Commit if submodules.len() < SUBMODULES_NAMED => {
                    submodules.push(path.display().to_string());
                }
                _ => {}
            }
        }
    }
    Ok(submodules)
}

/// The modes are those of a clone with the usual umask. They are part of a build's cache key.
fn create(path: &Path, kind: EntryKind, content: &[u8]) -> std::io::Result<()> {
    let mode = match kind {
        EntryKind::Tree | EntryKind::Commit => return create_directory(path),
        EntryKind::Link => return symlink(OsStr::from_bytes(content), path),
        EntryKind::BlobExecutable => 0o755,
        EntryKind::Blob => 0o644,
    };
    let mut file = File::create_new(path)?;
    file.write_all(content)?;
    file.set_permissions(Permissions::from_mode(mode))
}

fn create_directory(path: &Path) -> std::io::Result<()> {
    fs::create_dir(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o755))
}

#[cfg(test)]
mod tests {
    use gix::objs::{Kind, Write as _};

    use super::*;

    /// Writes a tree without the checks that Git makes. Each entry has a mode, a name and an object.
    fn tree(repository: &Repository, entries: &[(&str, &str, ObjectId)]) -> ObjectId {
        let entry = |(mode, name, id): &(&str, &str, ObjectId)| {
            [format!("{mode} {name}\0").as_bytes(), id.as_bytes()].concat()
        };
        let bytes: Vec<u8> = entries.iter().flat_map(entry).collect();
        repository.objects.write_buf(Kind::Tree, &bytes).unwrap()
    }

    #[test]
    fn files_keep_their_kinds_and_none_is_written_outside() {
        let directory = tempfile::tempdir().unwrap();
        let repository = gix::init_bare(directory.path().join("git")).unwrap();
        let blob = |text: &str| repository.write_blob(text).unwrap().detach();
        let inner = tree(&repository, &[("100755", "run", blob("#!"))]);

        let good =
            [("40000", "bin", inner), ("160000", "lib", inner), ("120000", "up", blob(".."))];
        let root = directory.path().join("good");
        assert_eq!(write(&repository, tree(&repository, &good), &root).unwrap(), ["lib"]);
        assert_eq!(fs::metadata(root.join("bin/run")).unwrap().permissions().mode() & 0o777, 0o755);
        assert_eq!(fs::read_link(root.join("up")).unwrap(), Path::new(".."));

        let hostile: [&[_]; 4] = [
            &[("40000", "..", inner)],
            &[("100644", "../run", blob(""))],
            &[("120000", "a", blob("..")), ("40000", "a", inner)],
            &[("120000", "a", blob("../run")), ("100644", "a", blob(""))],
        ];
        for (number, entries) in hostile.into_iter().enumerate() {
            let root = directory.path().join(number.to_string());
            assert!(write(&repository, tree(&repository, entries), &root).is_err(), "{number}");
            assert!(!directory.path().join("run").exists(), "{number}");
        }
    }
}
