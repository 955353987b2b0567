//! The uploads that a manager keeps until their volumes have them. Each is one file.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use pontoon_mounts::uploads::UploadName;
use pontoon_units::format_size;
use pontoon_uploads::digest_of;
use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use uuid::Uuid;

/// A dry run, or a service that never starts, leaves its upload behind.
const LIFETIME: Duration = Duration::from_hours(8 * 24);
/// The most uploads for one volume.
const UPLOADS_MAX: usize = 3;
/// The store is on the same disk.
const RESERVED_BYTES: u64 = 512 << 20;
/// A change of configuration up to this size is accepted even if the spool is full.
const SMALL_BYTES: u64 = 64 << 10;

#[derive(Clone)]
pub struct UploadSpool(PathBuf);

/// An upload that is being received. Dropping it deletes it.
pub struct PartialUpload {
    pub file: File,
    temporary: PathBuf,
    path: PathBuf,
}

fn prefix(name: &UploadName) -> String {
    digest_of(format!("{}/{}", name.namespace, name.volume).as_bytes())
}

impl UploadSpool {
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        Self(data_dir.join("uploads"))
    }

    fn path(&self, name: &UploadName) -> PathBuf {
        self.0.join(format!("{}-{}", prefix(name), digest_of(name.id.as_bytes())))
    }

    /// Begins an upload of this size; `None` if the spool has it already. Blocking.
    ///
    /// # Errors
    /// If the disk lacks the space.
    pub fn create(&self, name: &UploadName, bytes: u64) -> io::Result<Option<PartialUpload>> {
        if let Ok(file) = self.open(name) {
            return file.set_modified(SystemTime::now()).map(|()| None);
        }
        DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
        for (_, path) in self.files(&prefix(name)).iter().rev().skip(UPLOADS_MAX - 1) {
            fs::remove_file(path)?;
        }
        let disk = rustix::fs::statvfs(&self.0)?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        if bytes.saturating_add(RESERVED_BYTES.min(bytes.saturating_mul(10))) > free {
            let (needed, free) = (format_size(bytes), format_size(free));
            let why =
                format!("the upload needs {needed}, but the manager's disk has only {free} free");
            return Err(io::Error::new(ErrorKind::StorageFull, why));
        }
        // Dry runs under many names must not fill the disk.
        let sizes = self.files("").into_iter().flat_map(|(_, path)| fs::metadata(path));
        let waiting: u64 = sizes.map(|metadata| metadata.len()).sum();
        if waiting > free && bytes > SMALL_BYTES {
            let why = format!(
                "{} of uploads are waiting in {} on the manager; deploy or delete those first",
                format_size(waiting),
                self.0.display()
            );
            return Err(io::Error::new(ErrorKind::StorageFull, why));
        }

        let path = self.path(name);
        let temporary = path.with_extension(Uuid::new_v4().simple().to_string());
        let partial = PartialUpload { file: File::create_new(&temporary)?, temporary, path };
        // Concurrent uploads must not count on the same space. Some file systems cannot reserve it.
        match rustix::fs::fallocate(&partial.file, FallocateFlags::KEEP_SIZE, 0, bytes) {
            Err(error @ Errno::NOSPC) => Err(error.into()),
            _ => Ok(Some(partial)),
        }
    }

    pub fn open(&self, name: &UploadName) -> io::Result<File> {
        File::open(self.path(name)).map_err(|error| match error.kind() {
            ErrorKind::NotFound => io::Error::other(
                "the uploaded files are no longer available; run `pontoon deploy` again in the \
                 project directory",
            ),
            _ => error,
        })
    }

    pub fn remove(&self, name: &UploadName) {
        // After a rollback, it is gone already.
        drop(fs::remove_file(self.path(name)));
    }

    pub fn remove_expired(&self) {
        for (modified, path) in self.files("") {
            if modified.elapsed().is_ok_and(|age| age > LIFETIME)
                && let Err(error) = fs::remove_file(path)
            {
                tracing::warn!(%error, "cannot remove an expired upload");
            }
        }
    }

    /// The oldest comes first.
    fn files(&self, prefix: &str) -> Vec<(SystemTime, PathBuf)> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        let entries =
            entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix));
        let mut files = Vec::from_iter(
            entries
                .filter_map(|entry| Some((entry.metadata().ok()?.modified().ok()?, entry.path()))),
        );
        files.sort();
        files
    }
}

impl PartialUpload {
    /// Blocking.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn finish(self) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.temporary, &self.path)
    }
}

impl Drop for PartialUpload {
    fn drop(&mut self) {
        // A finished upload has another name.
        drop(fs::remove_file(&self.temporary));
    }
}
