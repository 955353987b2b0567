//! Exchanges the files of a store whose directory is a mount point, which cannot be renamed. The
//! new store is written beside the old one, in the same file system, and its parts are exchanged by
//! renames. A crash in between leaves parts of both stores: then [`complete`] does the rest before
//! the store is used again.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// All parts of a store. The lock stays.
const PARTS: [&str; 3] = ["vote", "log", "snapshots"];
/// The directory of the new store when it is complete, until its parts are in place.
const NEW: &str = "forced";
/// The directory with the parts of the old store.
const OLD: &str = "before-force";

/// Whether the store is on another file system than the data directory, which may have no room for
/// a second one.
pub(crate) fn has_own_file_system(store: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
    store.parent().is_some_and(|parent| device(parent) != device(store))
}

/// Where the new store is written.
pub(crate) fn unfinished(store: &Path) -> PathBuf {
    store.join("forced.unfinished")
}

/// Where the old store is kept.
pub(crate) fn old(store: &Path) -> PathBuf {
    store.join(OLD)
}

/// Exchanges the store with the one in [`unfinished`], which is durable. Durable when this returns.
pub(crate) fn exchange(store: &Path) -> io::Result<()> {
    remove_dir(&old(store))?;
    // From now on, the exchange is completed after a crash.
    rename(&unfinished(store), &store.join(NEW))?;
    complete(store)
}

/// Completes an exchange that has begun, if there is one.
pub(crate) fn complete(store: &Path) -> io::Result<()> {
    let (new, old) = (store.join(NEW), old(store));
    if !new.try_exists()? {
        return Ok(());
    }
    fs::create_dir_all(&old)?;
    for part in PARTS {
        let (new, present) = (new.join(part), store.join(part));
        // Otherwise this part is in place.
        if !new.try_exists()? {
            continue;
        }
        if present.try_exists()? {
            rename(&present, &old.join(part))?;
        }
        rename(&new, &present)?;
    }
    remove_dir(&new)?;
    sync(store)
}

/// Renames a file or directory. Durable when this returns, so that the steps keep their order.
fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    [to, from].into_iter().filter_map(Path::parent).try_for_each(sync)
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

fn remove_dir(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes the parts of a store, each with this content.
    fn write(dir: &Path, content: &str) {
        for part in ["log", "snapshots"] {
            fs::create_dir_all(dir.join(part)).unwrap();
            fs::write(dir.join(part).join("1"), content).unwrap();
        }
        fs::write(dir.join("vote"), content).unwrap();
    }

    fn read(dir: &Path) -> [String; 3] {
        ["vote", "log/1", "snapshots/1"].map(|file| fs::read_to_string(dir.join(file)).unwrap())
    }

    #[test]
    fn an_exchange_is_completed_after_a_crash_at_any_step() {
        // Each part takes two renames.
        for steps in 0..=2 * PARTS.len() {
            let dir = tempfile::tempdir().unwrap();
            let store = dir.path();
            write(store, "old");
            write(&store.join(NEW), "new");
            fs::create_dir(old(store)).unwrap();
            for step in 0..steps {
                let part = PARTS[step / 2];
                let present = store.join(part);
                let (from, to) = match step % 2 {
                    0 => (present, old(store).join(part)),
                    _ => (store.join(NEW).join(part), present),
                };
                fs::rename(from, to).unwrap();
            }
            for _ in 0..2 {
                complete(store).unwrap();
                assert_eq!(read(store), ["new"; 3], "after {steps} steps");
                assert_eq!(read(&old(store)), ["old"; 3], "after {steps} steps");
                assert!(!store.join(NEW).exists());
            }
        }
    }

    #[test]
    fn an_unfinished_store_is_not_used() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), "old");
        write(&unfinished(dir.path()), "new");
        complete(dir.path()).unwrap();
        assert_eq!(read(dir.path()), ["old"; 3]);
        exchange(dir.path()).unwrap();
        assert_eq!(read(dir.path()), ["new"; 3]);
        assert!(!unfinished(dir.path()).exists());
    }
}
