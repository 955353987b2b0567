//! The store's directory. Every file is written under `tmp`, synced, and renamed into place.
//!
//! ```text
//! images.json               the names
//! builtin.json              the hashed files of the built-in image
//! blobs/sha256/DIGEST       manifests, configurations, layers as they were received
//! layers/CHAIN-ID/fs        an unpacked layer
//! layers/CHAIN-ID/layer.json
//! cache/KEY/record.json     an entry of the build cache
//! cache/KEY/data            its files, if it is a directory
//! tmp/NUMBER                deleted when the store is opened
//! lock                      held by the process that has opened the store
//! ```

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use pontoon_files::{LockedFile, remove_tree};

use crate::digest::Digest;
use crate::error::{ImageError, Result};

/// The files of the store. The process that has it holds the lock.
pub(crate) struct ImageStoreFiles {
    dir: PathBuf,
    /// The number in the next temporary path.
    next: AtomicU64,
    _lock: LockedFile,
}

impl ImageStoreFiles {
    /// Creates the directories, locks the store, and deletes incomplete writes of a crash in `tmp`.
    pub(crate) fn open(dir: PathBuf) -> Result<Self> {
        for sub in ["", "blobs/sha256", "layers", "tmp"] {
            let path = dir.join(sub);
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&path)
                .map_err(ImageError::io("create directory", path))?;
        }
        let path = dir.join("lock");
        let lock = File::create(&path).map_err(ImageError::io("create", &path))?;
        let lock = match LockedFile::try_lock(lock) {
            Ok(lock) => lock,
            Err(fs::TryLockError::WouldBlock) => return Err(ImageError::Locked(dir)),
            Err(fs::TryLockError::Error(error)) => return Err(ImageError::io("lock", path)(error)),
        };
        let files = Self { dir, next: AtomicU64::new(0), _lock: lock };
        files.empty_tmp()?;
        Ok(files)
    }

    /// The directory of all blobs.
    pub(crate) fn blobs(&self) -> PathBuf {
        self.dir.join("blobs/sha256")
    }

    /// The path of a blob, whether it exists or not.
    pub(crate) fn blob(&self, digest: &Digest) -> PathBuf {
        self.blobs().join(digest.hex())
    }

    /// The directory of all unpacked layers.
    pub(crate) fn layers(&self) -> PathBuf {
        self.dir.join("layers")
    }

    /// The path of a layer's directory, which has `fs`, the unpacked layer, and `layer.json`.
    pub(crate) fn layer(&self, chain: &Digest) -> PathBuf {
        self.layers().join(chain.hex())
    }

    /// The path that overlayfs mounts.
    pub(crate) fn layer_fs(&self, chain: &Digest) -> PathBuf {
        self.layer(chain).join("fs")
    }

    /// The path of a file that is directly in the store's directory.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// A unique path under `tmp`. If something still exists there when the guard is dropped, it is
    /// deleted.
    pub(crate) fn temporary(&self) -> Temporary {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        Temporary { path: self.dir.join(format!("tmp/{number}")) }
    }

    fn empty_tmp(&self) -> Result<()> {
        let tmp = self.dir.join("tmp");
        let list = |path: &Path| -> io::Result<Vec<PathBuf>> {
            fs::read_dir(path)?.map(|entry| entry.map(|entry| entry.path())).collect()
        };
        for path in list(&tmp).map_err(ImageError::io("list", &tmp))? {
            delete(&path).map_err(ImageError::io("remove", path))?;
        }
        Ok(())
    }

    /// Replaces a small file atomically and durably.
    pub(crate) fn write_file(&self, name: &str, bytes: &[u8]) -> Result<()> {
        let temporary = self.temporary();
        let write = || -> io::Result<()> {
            let mut file = File::create(&temporary.path)?;
            file.write_all(bytes)?;
            file.sync_all()
        };
        write().map_err(ImageError::io("write", self.file(name)))?;
        temporary.persist(&self.file(name))
    }

    /// Syncs the whole filesystem, which is cheaper than syncing each file of a layer.
    pub(crate) fn sync_all(&self) -> Result<()> {
        let sync = || -> io::Result<()> { Ok(rustix::fs::syncfs(File::open(&self.dir)?)?) };
        sync().map_err(ImageError::io("sync", &self.dir))
    }
}

/// A file or directory under `tmp` that is being written.
pub(crate) struct Temporary {
    pub(crate) path: PathBuf,
}

impl Temporary {
    /// Renames it into place and syncs the parent directory. Its content must be synced already.
    pub(crate) fn persist(self, target: &Path) -> Result<()> {
        fs::rename(&self.path, target).map_err(ImageError::io("create", target))?;
        let parent = target.parent().unwrap_or(target);
        File::open(parent).and_then(|dir| dir.sync_all()).map_err(ImageError::io("sync", parent))
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        if let Err(error) = delete(&self.path) {
            tracing::warn!(path = %self.path.display(), %error, "cannot remove a temporary file");
        }
    }
}

/// Deletes a file or a directory tree, if it exists.
fn delete(path: &Path) -> io::Result<()> {
    let result = match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => remove_tree(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
