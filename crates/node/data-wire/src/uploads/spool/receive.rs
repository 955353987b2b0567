//! Writes an upload to the spool. Receiving, hashing, writing and flushing overlap, so the slowest
//! of them sets the pace.

use std::fs::{self, File};
use std::io::{self, BufRead, ErrorKind, Read, Write};
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::sync::mpsc;
use std::{iter, thread};

use bytes::{Buf, Bytes};
use pontoon_uploads::{Content, Upload, copy_with_digest};
use rustix::fs::{Advice, FallocateFlags};
use rustix::io::Errno;

use super::parts::{self, Part};
use super::{discard, temporary};

/// How many chunks the hashing may lag behind the writing.
const CHUNKS_WAITING: usize = 16;
/// Writeback starts after this many bytes, so that the final sync has little left to write.
const WRITEBACK_BYTES: u64 = 8 << 20;

/// An upload that is being received. Dropping it deletes it.
pub struct PartialUpload {
    temporary: PathBuf,
    path: PathBuf,
    header: Bytes,
    parts: Vec<Part>,
}

impl PartialUpload {
    pub(super) fn reserve(path: PathBuf, upload: &Upload, header: Vec<u8>) -> io::Result<Self> {
        let parts = parts::plan(header.len() as u64, upload.sizes().map(|(_, size)| size));
        let partial = Self { temporary: temporary(&path), path, header: header.into(), parts };
        fs::create_dir(&partial.temporary)?;
        // Concurrent uploads must not count on the same space. Some file systems cannot reserve it.
        for (number, part) in partial.parts.iter().enumerate() {
            let file = File::create_new(part.path(&partial.temporary, number))?;
            let reserved = rustix::fs::fallocate(&file, FallocateFlags::KEEP_SIZE, 0, part.size);
            if reserved == Err(Errno::NOSPC) {
                return Err(Errno::NOSPC.into());
            }
        }
        Ok(partial)
    }

    /// Stores the contents of the upload's files. It is durable when this returns. Blocking.
    ///
    /// # Errors
    /// If a file doesn't have its digest, the chunks end early, or the disk fails.
    pub fn receive(
        self,
        upload: &Upload,
        chunks: &mut dyn Iterator<Item = Bytes>,
    ) -> io::Result<()> {
        // `syncfs` reports the errors since its file was opened.
        let directory = File::open(&self.temporary)?;
        thread::scope(|scope| {
            let (sender, copies) = mpsc::sync_channel(CHUNKS_WAITING);
            let checking = scope.spawn(move || check(upload, &mut ChunkReader::new(copies)));
            let chunks = chunks.map_while(move |it| sender.send(it.clone()).ok().map(|()| it));
            let mut reader = ChunkReader::new(iter::once(self.header.clone()).chain(chunks));
            let written = self.write(&mut reader);
            drop(reader);
            let checked = checking.join().expect("hashing doesn't panic");
            // When one side fails, the chunks end early for the other.
            match written {
                Err(error) if error.kind() != ErrorKind::UnexpectedEof => Err(error),
                written => checked.and(written),
            }
        })?;

        // A small upload must not wait for what other programs have written.
        if let [part] = &self.parts[..] {
            File::open(part.path(&self.temporary, 0))?.sync_all()?;
            directory.sync_all()?;
        } else {
            rustix::fs::syncfs(&directory)?;
        }
        if !parts::is_pristine(&self.path) {
            discard(&self.path)?;
        }
        match fs::rename(&self.temporary, &self.path) {
            // Another deploy has sent the same files meanwhile.
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {}
            renamed => renamed?,
        }
        self.path.parent().map_or(Ok(()), |spool| File::open(spool)?.sync_all())
    }

    fn write(&self, reader: &mut dyn BufRead) -> io::Result<()> {
        for (number, part) in self.parts.iter().enumerate() {
            let mut file = File::options().write(true).open(part.path(&self.temporary, number))?;
            for offset in (0..part.size).step_by(WRITEBACK_BYTES as usize) {
                let length = WRITEBACK_BYTES.min(part.size - offset);
                copy_exactly(reader, &mut file, length)?;
                // Linux starts to write dirty pages on this advice, and doesn't wait for them.
                let _is_only_advice =
                    rustix::fs::fadvise(&file, offset, NonZeroU64::new(length), Advice::DontNeed);
            }
        }
        Ok(())
    }
}

impl Drop for PartialUpload {
    fn drop(&mut self) {
        // A finished upload has another name.
        drop(fs::remove_dir_all(&self.temporary));
    }
}

fn cut_off() -> io::Error {
    io::Error::new(ErrorKind::UnexpectedEof, "the upload was cut off; deploy again")
}

/// Unlike [`io::copy`], it writes each chunk whole, and without copying it first.
fn copy_exactly(reader: &mut dyn BufRead, file: &mut File, length: u64) -> io::Result<()> {
    let mut reader = Read::take(reader, length);
    while reader.limit() > 0 {
        let bytes = reader.fill_buf()?;
        if bytes.is_empty() {
            return Err(cut_off());
        }
        file.write_all(bytes)?;
        let written = bytes.len();
        reader.consume(written);
    }
    Ok(())
}

fn check(upload: &Upload, contents: &mut dyn BufRead) -> io::Result<()> {
    for (path, expected) in upload.sizes() {
        let mut content = Read::take(&mut *contents, expected);
        let (size, digest) = copy_with_digest(&mut content, &mut io::sink())?;
        if size < expected {
            return Err(cut_off());
        }
        let received = Content::File { size, digest };
        if upload.manifest.0.get(path).is_none_or(|entry| entry.content != received) {
            let name = if path.is_empty() { "the file" } else { path.as_str() };
            return Err(io::Error::other(format!(
                "{name} changed during the upload; stop the program that writes to it"
            )));
        }
    }
    Ok(())
}

struct ChunkReader<I> {
    chunks: I,
    current: Bytes,
}

impl<I: Iterator<Item = Bytes>> ChunkReader<I> {
    fn new(chunks: impl IntoIterator<Item = Bytes, IntoIter = I>) -> Self {
        Self { chunks: chunks.into_iter(), current: Bytes::new() }
    }
}

impl<I: Iterator<Item = Bytes>> Read for ChunkReader<I> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(buffer)?;
        self.consume(length);
        Ok(length)
    }
}

impl<I: Iterator<Item = Bytes>> BufRead for ChunkReader<I> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.current.is_empty() {
            self.current = self.chunks.find(|chunk| !chunk.is_empty()).unwrap_or_default();
        }
        Ok(&self.current[..])
    }

    fn consume(&mut self, length: usize) {
        self.current.advance(length);
    }
}
