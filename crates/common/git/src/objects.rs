//! The objects of a repository, uncompressed, in one file without a name. None is ever whole in
//! memory, unless a caller asks for that. Nothing is flushed: the file ends with the process.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::rc::Rc;

use gix::ObjectId;
use gix::hash::Hasher;
use gix::objs::Kind;

use crate::Failure;
use crate::budget::BYTES_MAX;

pub(crate) const HASH: gix::hash::Kind = gix::hash::Kind::Sha1;
/// The largest commit, directory or file of settings. These are read into memory.
const LOADED_BYTES_MAX: u64 = 32 << 20;

pub(crate) struct Objects {
    file: Rc<File>,
    length: u64,
    by_id: HashMap<ObjectId, (Kind, Span)>,
}

/// A part of the file. Reading it shortens it.
#[derive(Clone)]
pub(crate) struct Span {
    file: Rc<File>,
    offset: u64,
    pub(crate) size: u64,
}

impl Objects {
    pub(crate) fn new(directory: &Path) -> io::Result<Self> {
        let path = directory.join("objects");
        let file = File::create_new(&path)?;
        fs::remove_file(path)?;
        Ok(Self { file: Rc::new(file), length: 0, by_id: HashMap::new() })
    }

    /// Stores all of `content`, which must have this size.
    pub(crate) fn append(&mut self, size: u64, content: impl Read) -> Result<Span, Failure> {
        if self.length.saturating_add(size) >= BYTES_MAX {
            return Err(format!("the server sends over {} GiB of files", BYTES_MAX >> 30).into());
        }
        if io::copy(&mut content.take(size + 1), &mut &*self.file)? != size {
            return Err("the server sends an object of another size than it has announced".into());
        }

        let span = Span { file: Rc::clone(&self.file), offset: self.length, size };
        self.length += size;
        Ok(span)
    }

    /// Stores an object under the hash of its content, so a server cannot swap it for another.
    pub(crate) fn add(
        &mut self,
        kind: Kind,
        size: u64,
        content: impl Read,
    ) -> Result<ObjectId, Failure> {
        let mut hashing = Hashing(content, gix::hash::hasher(HASH));
        hashing.1.update(&gix::objs::encode::loose_header(kind, size));
        let span = self.append(size, &mut hashing)?;

        let id = hashing.1.try_finalize()?;
        self.by_id.insert(id, (kind, span));
        Ok(id)
    }

    pub(crate) fn open(&self, id: ObjectId, kind: Kind) -> Result<Span, Failure> {
        let found = self.by_id.get(&id).filter(|(actual, _)| *actual == kind);
        Ok(found.ok_or_else(|| format!("the server has not sent the {kind} {id}"))?.1.clone())
    }

    pub(crate) fn load(&self, id: ObjectId, kind: Kind) -> Result<Vec<u8>, Failure> {
        let (mut span, mut content) = (self.open(id, kind)?, Vec::new());
        if span.size > LOADED_BYTES_MAX {
            return Err(format!("the {kind} {id} has over {} MiB", LOADED_BYTES_MAX >> 20).into());
        }
        span.read_to_end(&mut content)?;
        Ok(content)
    }
}

impl Span {
    /// A part of this one, if it lies within it.
    pub(crate) fn part(&self, offset: u64, size: u64) -> Option<Self> {
        let file = Rc::clone(&self.file);
        (offset.checked_add(size)? <= self.size).then(|| Self {
            file,
            offset: self.offset + offset,
            size,
        })
    }
}

impl Read for Span {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let most = buffer.len().min(self.size.try_into().unwrap_or(usize::MAX));
        let count =
            if most == 0 { 0 } else { self.file.read_at(&mut buffer[..most], self.offset)? };
        (self.offset, self.size) = (self.offset + count as u64, self.size - count as u64);
        Ok(count)
    }
}

struct Hashing<R>(R, Hasher);

impl<R: Read> Read for Hashing<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(buffer)?;
        self.1.update(&buffer[..count]);
        Ok(count)
    }
}
