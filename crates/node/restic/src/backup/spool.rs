//! What a backup keeps on the local disk: lists of entries, and content from a pause.
//!
//! The files have no names, so the kernel frees them however the process ends.

use std::fs::{DirBuilder, File};
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use rustix::fs::{fstatvfs, ioctl_ficlone};

use crate::chunker::is_zero;
use crate::entry::{Entry, Part};
use crate::error::{Error, Result};

/// Like a copy of a volume, the spool leaves this much free, or a fifth of a smaller disk.
const RESERVED_BYTES: u64 = 4 << 30;
/// A disk that is nearly full needs its backups too. The spool may take this, or half of the rest.
const GRANTED_BYTES: u64 = 256 << 20;
/// Each clone is an open file.
const CLONES_MAX: usize = 256;

fn create(directory: &Path) -> Result<File> {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(directory);
    made.and_then(|()| tempfile::tempfile_in(directory)).map_err(|cause| failed(directory, cause))
}

fn failed(directory: &Path, cause: impl std::fmt::Display) -> Error {
    Error::local("keep changed files in", directory, cause)
}

/// A list of entries on the disk.
pub(super) struct List<'a> {
    directory: &'a Path,
    file: BufWriter<File>,
    count: u64,
}

impl<'a> List<'a> {
    pub(super) fn new(directory: &'a Path) -> Result<Self> {
        Ok(Self { directory, file: BufWriter::new(create(directory)?), count: 0 })
    }

    pub(super) fn push(&mut self, entry: &Entry) -> Result<()> {
        let record = postcard::to_vec(entry).map_err(Error::crashed)?;
        self.count += 1;
        let written = self.file.write_all(&record.len().to_ne_bytes());
        written
            .and_then(|()| self.file.write_all(&record))
            .map_err(|why| failed(self.directory, why))
    }

    /// Reads the list from its start. Nothing may be added afterwards.
    pub(super) fn entries(&mut self) -> Result<impl Iterator<Item = Result<Entry>> + use<'a>> {
        let directory = self.directory;
        let file = self.file.rewind().and_then(|()| self.file.get_ref().try_clone());
        let mut file = BufReader::new(file.map_err(|cause| failed(directory, cause))?);
        let mut read = move || -> io::Result<Entry> {
            let mut length = [0; size_of::<usize>()];
            file.read_exact(&mut length)?;
            let mut record = vec![0; usize::from_ne_bytes(length)];
            file.read_exact(&mut record)?;
            postcard::from_bytes(&record).map_err(io::Error::other)
        };
        Ok((0..self.count).map(move |_| read().map_err(|cause| failed(directory, cause))))
    }
}

/// Content that was copied during a pause.
pub(super) struct Spool<'a> {
    directory: &'a Path,
    /// The first file has the copied pieces, and each other one is the clone of a whole file.
    files: Mutex<Vec<Arc<File>>>,
    end: AtomicU64,
    allowed_bytes: u64,
    is_spoilt: AtomicBool,
}

impl<'a> Spool<'a> {
    pub(super) fn new(directory: &'a Path) -> Result<Self> {
        let file = create(directory)?;
        let disk = fstatvfs(&file).map_err(|cause| failed(directory, cause))?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        let reserved = RESERVED_BYTES.min(disk.f_blocks.saturating_mul(disk.f_frsize) / 5);
        let allowed_bytes = free.saturating_sub(reserved).max(GRANTED_BYTES.min(free / 2));
        let files = Mutex::new(vec![Arc::new(file)]);
        Ok(Self {
            directory,
            files,
            end: AtomicU64::new(0),
            allowed_bytes,
            is_spoilt: false.into(),
        })
    }

    /// Notes that the content is not of one moment.
    pub(super) fn spoil(&self) {
        self.is_spoilt.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_spoilt(&self) -> bool {
        self.is_spoilt.load(Ordering::Relaxed)
    }

    pub(super) fn add(&self, content: &[u8]) -> Result<Part> {
        let length = content.len() as u64;
        if is_zero(content) {
            return Ok(Part::Zeros { length });
        }

        let offset = self.end.fetch_add(length, Ordering::Relaxed);
        if offset + length > self.allowed_bytes {
            let cause = "they would fill the disk; make room, or back up when less is written";
            return Err(failed(self.directory, cause));
        }
        let file = Arc::clone(&self.files.lock()[0]);
        file.write_all_at(content, offset).map_err(|cause| failed(self.directory, cause))?;
        Ok(Part::Spooled { file: 0, offset, length })
    }

    /// Shares the blocks of a whole file, if the file system can.
    pub(super) fn add_clone(&self, original: &File) -> Option<Part> {
        if self.files.lock().len() > CLONES_MAX {
            return None;
        }
        let clone = create(self.directory).ok()?;
        ioctl_ficlone(&clone, original).ok()?;
        let length = clone.metadata().ok()?.len();

        let mut files = self.files.lock();
        files.push(Arc::new(clone));
        Some(Part::Spooled { file: files.len() - 1, offset: 0, length })
    }

    /// The content of consecutive parts that are no blobs.
    pub(super) fn reader<'b>(&'b self, parts: &'b [Part]) -> impl Read + 'b {
        PartReader { files: &self.files, parts, done: 0 }
    }
}

struct PartReader<'a> {
    files: &'a Mutex<Vec<Arc<File>>>,
    parts: &'a [Part],
    /// How much of the first part has been read.
    done: u64,
}

impl Read for PartReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.parts.first().is_some_and(|part| part.length() == self.done) {
            (self.parts, self.done) = (&self.parts[1..], 0);
        }
        let Some(part) = self.parts.first() else { return Ok(0) };

        let count = (part.length() - self.done).min(buffer.len() as u64) as usize;
        match *part {
            Part::Spooled { file, offset, .. } => {
                let file = Arc::clone(&self.files.lock()[file]);
                file.read_exact_at(&mut buffer[..count], offset + self.done)?;
            }
            Part::Zeros { .. } => buffer[..count].fill(0),
            Part::Blob { .. } => return Err(io::Error::other("a blob is not in the spool")),
        }
        self.done += count as u64;
        Ok(count)
    }
}
