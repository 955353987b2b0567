//! The uploads that a manager keeps until their volumes have them. Each is a directory of
//! [parts], which appears once all of them are checked and on disk.

mod parts;
mod receive;
#[cfg(test)]
mod tests;

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use pontoon_mounts::uploads::UploadName;
use pontoon_units::format_size;
use pontoon_uploads::{Upload, digest_of};
use uuid::Uuid;

pub use self::parts::SpooledUpload;
pub use self::receive::PartialUpload;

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

fn prefix(name: &UploadName) -> String {
    digest_of(format!("{}/{}", name.namespace, name.volume).as_bytes())
}

/// A name that no upload has, and that expires like one.
fn temporary(path: &Path) -> PathBuf {
    path.with_extension(Uuid::new_v4().simple().to_string())
}

/// Deletes an upload, if it exists. A crash never leaves some of its parts under its name.
fn discard(path: &Path) -> io::Result<()> {
    let doomed = temporary(path);
    match fs::rename(path, &doomed) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        renamed => renamed?,
    }
    if doomed.is_dir() { fs::remove_dir_all(doomed) } else { fs::remove_file(doomed) }
}

impl UploadSpool {
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        Self(data_dir.join("uploads"))
    }

    fn path(&self, name: &UploadName) -> PathBuf {
        self.0.join(format!("{}-{}", prefix(name), digest_of(name.id.as_bytes())))
    }

    /// Begins an upload, given its serialized header; `None` if the spool has it already. Blocking.
    ///
    /// # Errors
    /// If the disk lacks the space.
    pub fn create(
        &self,
        name: &UploadName,
        upload: &Upload,
        header: Vec<u8>,
    ) -> io::Result<Option<PartialUpload>> {
        let path = self.path(name);
        if parts::is_pristine(&path) {
            return File::open(&path)?.set_modified(SystemTime::now()).map(|()| None);
        }
        discard(&path)?;
        DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
        for (_, path) in self.files(&prefix(name)).iter().rev().skip(UPLOADS_MAX - 1) {
            discard(path)?;
        }
        self.check_space(upload.sizes().map(|(_, size)| size).sum())?;
        PartialUpload::reserve(path, upload, header).map(Some)
    }

    fn check_space(&self, bytes: u64) -> io::Result<()> {
        let disk = rustix::fs::statvfs(&self.0)?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        if bytes.saturating_add(RESERVED_BYTES.min(bytes.saturating_mul(10))) > free {
            let (needed, free) = (format_size(bytes), format_size(free));
            let why =
                format!("the upload needs {needed}, but the manager's disk has only {free} free");
            return Err(io::Error::new(ErrorKind::StorageFull, why));
        }
        // Dry runs under many names must not fill the disk.
        let waiting: u64 = self.files("").iter().map(|(_, path)| parts::size(path)).sum();
        if waiting > free && bytes > SMALL_BYTES {
            let why = format!(
                "{} of uploads are waiting in {} on the manager; deploy or delete those first",
                format_size(waiting),
                self.0.display()
            );
            return Err(io::Error::new(ErrorKind::StorageFull, why));
        }
        Ok(())
    }

    /// Blocking.
    ///
    /// # Errors
    /// If the spool doesn't have the upload.
    pub fn open(&self, name: &UploadName) -> io::Result<SpooledUpload> {
        SpooledUpload::open(&self.path(name))
    }

    pub fn remove(&self, name: &UploadName) {
        // What cannot be deleted now expires.
        drop(discard(&self.path(name)));
    }

    pub fn remove_expired(&self) {
        for (modified, path) in self.files("") {
            if modified.elapsed().is_ok_and(|age| age > LIFETIME)
                && let Err(error) = discard(&path)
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
