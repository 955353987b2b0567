//! Finds out whether a database's volume has files that its WAL archive can't bring back.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::path::Path;

/// A volume with this many directories beside the data is assumed to have files, too.
const DIRECTORIES_MAX: usize = 100;

/// Whether the volume has a file outside of the directory `data`, which is relative to it. Doesn't
/// follow symbolic links. Blocking.
pub(crate) fn has_other_files(volume: &Path, data: &Path) -> io::Result<bool> {
    let data = volume.join(data);
    let mut directories = vec![volume.to_owned()];
    for _ in 0..DIRECTORIES_MAX {
        let Some(directory) = directories.pop() else { return Ok(false) };
        if directory == data {
            continue;
        }
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let kind = entry.file_type()?;
            if is_incidental(&entry.file_name()) {
                continue;
            } else if kind.is_dir() {
                directories.push(entry.path());
            } else if kind.is_file() {
                return Ok(true);
            }
        }
    }
    Ok(true)
}

/// PostgreSQL 18's volume is also the home directory of its user, where shells leave their history.
fn is_incidental(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    matches!(&*name, "lost+found" | ".pontoon-uploads" | ".lesshst")
        || (name.starts_with('.') && name.ends_with("_history"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_users_file_outside_the_data_directory_counts() {
        let volume = tempfile::tempdir().unwrap();
        let write = |name: &str| {
            let path = volume.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        };
        let has_others = |data: &str| has_other_files(volume.path(), Path::new(data)).unwrap();
        write("18/docker/PG_VERSION");
        write(".psql_history");
        fs::create_dir(volume.path().join("empty")).unwrap();
        std::os::unix::fs::symlink(".", volume.path().join("data")).unwrap();
        assert!(!has_others("18/docker"));

        write("18/uploads/cat.jpg");
        assert!(has_others("18/docker"));
        assert!(!has_others(""));
    }
}
