//! A lock file, which excludes other processes and other tasks of this process.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A lock that is held. It is released when this is dropped, or when the process exits.
#[derive(Debug)]
pub(crate) struct FileLock {
    path: PathBuf,
    file: File,
}

impl FileLock {
    /// Acquires the lock. Waits on another thread, because its holder may be a task of this
    /// process.
    pub(crate) async fn acquire(path: &Path) -> io::Result<Self> {
        let path = path.to_owned();
        let lock = pontoon_blocking::spawn(move || Self::acquire_blocking(path)).await;
        lock.unwrap_or_else(|error| Err(io::Error::other(error)))
    }

    fn acquire_blocking(path: PathBuf) -> io::Result<Self> {
        loop {
            fs::create_dir_all(path.parent().ok_or(io::ErrorKind::InvalidInput)?)?;
            let file = File::create(&path)?;
            file.lock()?;
            // The last holder may have removed the file: then lock the new one.
            if is_file_at(&file, &path)? {
                return Ok(Self { path, file });
            }
        }
    }

    /// Releases the lock and removes its file.
    pub(crate) fn remove(self) -> io::Result<()> {
        fs::remove_file(&self.path)
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        // Closing is not enough: a child process shares the lock between `fork` and `exec`.
        self.file.unlock().ok();
    }
}

/// Whether `path` is still the path of the open file.
fn is_file_at(file: &File, path: &Path) -> io::Result<bool> {
    let open = file.metadata()?;
    match fs::metadata(path) {
        Ok(current) => Ok((current.dev(), current.ino()) == (open.dev(), open.ino())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_lock_is_exclusive_even_after_its_file_was_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("deep").join("a.lock");
        let first = FileLock::acquire(&path).await.unwrap();
        let mut second = tokio::spawn({
            let path = path.clone();
            async move { FileLock::acquire(&path).await.unwrap() }
        });
        // It must wait, because the first lock is still held.
        for _ in 0..100 {
            tokio::task::yield_now().await;
            assert!(futures::poll!(&mut second).is_pending());
        }
        first.remove().unwrap();
        let second = second.await.unwrap();
        assert!(path.exists(), "the second lock has created a new file");
        assert!(File::open(&path).unwrap().try_lock().is_err(), "the new file is locked");
        let _inherited = second.file.try_clone().unwrap();
        drop(second);
        File::open(&path).unwrap().try_lock().unwrap();
    }
}
