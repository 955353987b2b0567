//! Cuts content into chunks where restic does, so that an insertion changes only one chunk.

use std::io::{self, ErrorKind, Read};
use std::sync::OnceLock;

use rustic_cdc::{Rabin64, RollingHash64};
use rustic_core::Id;

use crate::cipher::hash;

const CHUNK_MIN: usize = 512 << 10;
/// Half of restic's, to bound the memory. One chunk in thirty is cut for its length.
const CHUNK_MAX: usize = 4 << 20;
/// A chunk ends where these bits of the rolling hash are zero.
const MASK: u64 = (1 << 20) - 1;
const WINDOW_BITS: u32 = 6;
/// How much is read at a time while the end of a chunk is sought.
const STEP: usize = 128 << 10;

/// Has the tables of a repository's polynomial. Making them takes longer than a small file.
pub(crate) struct Chunker(Rabin64);

impl Chunker {
    pub(crate) fn new(polynomial: u64) -> Self {
        Self(Rabin64::new_with_polynom(WINDOW_BITS, &polynomial))
    }

    /// The chunks of the first `length` bytes, or of as many as there are.
    pub(crate) fn chunks<R: Read>(&self, reader: R, length: u64) -> Chunks<'_, R> {
        Chunks { tables: &self.0, reader, unread: length, rest: Vec::new() }
    }
}

pub(crate) struct Chunks<'a, R> {
    tables: &'a Rabin64,
    reader: R,
    unread: u64,
    /// What was read beyond the last chunk.
    rest: Vec<u8>,
}

impl<R: Read> Chunks<'_, R> {
    fn cut(&mut self) -> io::Result<Vec<u8>> {
        let mut chunk = std::mem::take(&mut self.rest);
        chunk.reserve_exact(self.unread.min(CHUNK_MAX as u64 / 2) as usize);
        self.fill(&mut chunk, CHUNK_MIN)?;
        if chunk.len() < CHUNK_MIN {
            return Ok(chunk);
        }

        let mut rabin = self.tables.clone();
        chunk[CHUNK_MIN - (1 << WINDOW_BITS)..].iter().for_each(|byte| rabin.slide(*byte));
        while rabin.hash & MASK != 0 && chunk.len() < CHUNK_MAX && self.unread > 0 {
            let scanned = chunk.len();
            self.fill(&mut chunk, scanned + STEP)?;
            if let Some(last) = find_end(&mut rabin, &chunk[scanned..]) {
                self.rest = chunk.split_off(scanned + last + 1);
            }
        }
        Ok(chunk)
    }

    /// Reads until the chunk has this length, or the content ends.
    fn fill(&mut self, chunk: &mut Vec<u8>, length: usize) -> io::Result<()> {
        let mut filled = chunk.len();
        chunk.resize(filled + self.unread.min((length - filled) as u64) as usize, 0);
        while filled < chunk.len() && self.unread > 0 {
            match self.reader.read(&mut chunk[filled..]) {
                Ok(0) => self.unread = 0,
                Ok(read) => (filled, self.unread) = (filled + read, self.unread - read as u64),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        chunk.truncate(filled);
        Ok(())
    }
}

/// The position of the first byte that ends a chunk.
fn find_end(rabin: &mut Rabin64, bytes: &[u8]) -> Option<usize> {
    let mut position = 0;
    while position < bytes.len() {
        rabin.slide(bytes[position]);
        if rabin.hash & MASK == 0 {
            return Some(position);
        }
        position += 1;
    }
    None
}

impl<R: Read> Iterator for Chunks<'_, R> {
    type Item = io::Result<Vec<u8>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.cut().map(|chunk| (!chunk.is_empty()).then_some(chunk)).transpose()
    }
}

/// The hash of a chunk. A hole is cut into equal chunks, which are hashed only once.
pub(crate) fn chunk_id(chunk: &[u8]) -> Id {
    let is_hole = chunk.len() == CHUNK_MIN && is_zero(chunk);
    if is_hole { hole_id() } else { hash(chunk) }
}

/// The hash of each chunk of a hole.
pub(crate) fn hole_id() -> Id {
    static HOLE: OnceLock<Id> = OnceLock::new();
    *HOLE.get_or_init(|| hash(&vec![0; CHUNK_MIN]))
}

pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    static ZEROS: [u8; 4096] = [0; 4096];
    bytes.chunks(ZEROS.len()).all(|block| *block == ZEROS[..block.len()])
}
