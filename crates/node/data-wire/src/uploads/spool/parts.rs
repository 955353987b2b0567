//! The layout of an upload in the spool. Its numbered parts, joined, are what a node downloads.
//!
//! A large file is a part of its own, so that a volume on the same disk can take it as a hard link,
//! without copying or hashing it again. The header and the small files share the parts in between.
//! An upload that 0.6.0 has received is a single file, which counts as its only part.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::path::{Path, PathBuf};

use pontoon_mounts::uploads::UploadContents;
use pontoon_uploads::buffered;

/// A smaller file is cheaper to copy than to keep apart.
pub(super) const LARGE_BYTES: u64 = 1 << 20;
/// The extension of a part that is a whole file with the right digest.
const CHECKED: &str = "checked";
/// Its extension once a volume has it. A service may have written to it since.
const LINKED: &str = "linked";

pub(super) struct Part {
    pub size: u64,
    is_file: bool,
}

impl Part {
    pub(super) fn path(&self, directory: &Path, number: usize) -> PathBuf {
        let extension = if self.is_file { CHECKED } else { "" };
        directory.join(format!("{number:08}")).with_extension(extension)
    }
}

/// Divides an upload, given the sizes of its header and its files.
pub(super) fn plan(header: u64, files: impl Iterator<Item = u64>) -> Vec<Part> {
    let mut parts = vec![Part { size: header, is_file: false }];
    for size in files {
        let is_file = size >= LARGE_BYTES;
        match parts.last_mut() {
            Some(last) if !last.is_file && !is_file => last.size += size,
            _ => parts.push(Part { size, is_file }),
        }
    }
    parts
}

fn list(upload: &Path) -> io::Result<Vec<PathBuf>> {
    if upload.is_file() {
        return Ok(vec![upload.to_owned()]);
    }
    let parts = fs::read_dir(upload)?.map(|entry| Ok(entry?.path()));
    let mut parts = parts.collect::<io::Result<Vec<_>>>()?;
    parts.sort();
    Ok(parts)
}

fn has_extension(part: &Path, extension: &str) -> bool {
    part.extension().is_some_and(|it| it == extension)
}

/// Whether an upload exists, and has never shared a file with a volume.
pub(super) fn is_pristine(upload: &Path) -> bool {
    list(upload).is_ok_and(|parts| !parts.iter().any(|part| has_extension(part, LINKED)))
}

pub(super) fn size(upload: &Path) -> u64 {
    list(upload).unwrap_or_default().iter().flat_map(fs::metadata).map(|part| part.len()).sum()
}

fn explain(error: io::Error) -> io::Error {
    match error.kind() {
        ErrorKind::NotFound => io::Error::other(
            "the uploaded files are no longer available; run `pontoon deploy` again in the project \
             directory",
        ),
        _ => error,
    }
}

/// Reads the parts of an upload in their order.
pub struct SpooledUpload {
    current: BufReader<File>,
    rest: VecDeque<PathBuf>,
}

impl SpooledUpload {
    pub(super) fn open(upload: &Path) -> io::Result<Self> {
        let mut rest = VecDeque::from(list(upload).map_err(explain)?);
        let first = rest.pop_front().ok_or_else(|| explain(ErrorKind::NotFound.into()))?;
        Ok(Self { current: buffered(File::open(first).map_err(explain)?), rest })
    }
}

impl Read for SpooledUpload {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(buffer)?;
        self.consume(length);
        Ok(length)
    }
}

impl BufRead for SpooledUpload {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.current.fill_buf()?.is_empty() {
            let Some(part) = self.rest.front() else { break };
            self.current = buffered(File::open(part).map_err(explain)?);
            self.rest.pop_front();
        }
        self.current.fill_buf()
    }

    fn consume(&mut self, length: usize) {
        self.current.consume(length);
    }
}

impl UploadContents for SpooledUpload {
    fn link_next(&mut self, size: u64, place: &Path) -> io::Result<bool> {
        let Some(part) = self.rest.front() else { return Ok(false) };
        let is_next = has_extension(part, CHECKED)
            && self.current.fill_buf()?.is_empty()
            && fs::metadata(part).is_ok_and(|part| part.len() == size);
        // The volume may be on another mount, or have a quota of its own.
        if !is_next || fs::hard_link(part, place).is_err() {
            return Ok(false);
        }
        // The node syncs this file system before a service sees the file.
        fs::rename(part, part.with_extension(LINKED))?;
        self.rest.pop_front();
        Ok(true)
    }
}
