//! Writes a snapshot from a dump, while the state keeps changing.

use std::io::{self, BufWriter, Write};
use std::path::Path;

use parking_lot::RwLock;

use super::{Block, MAGIC, MAX_BLOCK};
use crate::disk::StoreFile;
use crate::mvcc::{Dump, ReplicatedState};

/// Keys read each time the state is locked; few, so that no write waits long.
const KEYS_PER_BLOCK: usize = 512;
const REVISIONS_PER_BLOCK: usize = 2048;

/// Writes `dump` to `path` and syncs the file; the caller makes its name durable. The caller must
/// have pinned the state. Returns the size of the file.
pub(crate) fn write(
    path: &Path,
    meta: Vec<u8>,
    dump: &mut Dump,
    state: &RwLock<ReplicatedState>,
) -> io::Result<u64> {
    dump.keys().rewind();
    let file = StoreFile::create(path)?;
    let mut out = BlockWriter { out: BufWriter::with_capacity(1 << 20, file), blocks: 0, bytes: 0 };
    out.write_raw(MAGIC)?;
    out.write_block(&Block::Head { meta, head: dump.head.clone() })?;
    out.write_block(&Block::Protocol(dump.protocol))?;
    for session in dump.sessions() {
        out.write_block(&Block::Session(session))?;
    }
    loop {
        let keys = {
            let state = state.read();
            dump.keys().next(&state, KEYS_PER_BLOCK)
        };
        let Some(keys) = keys else {
            return Err(io::Error::other("a snapshot from the leader replaced the state"));
        };
        if keys.is_empty() {
            break;
        }
        out.write_block(&Block::Keys(keys))?;
    }
    for history in dump.history(REVISIONS_PER_BLOCK) {
        out.write_block(&Block::History(history))?;
    }
    out.write_block(&Block::End { blocks: out.blocks })?;
    let BlockWriter { out, bytes, .. } = out;
    let file = out.into_inner().map_err(io::IntoInnerError::into_error)?;
    file.sync_all()?;
    Ok(bytes)
}

/// Writes the blocks of a snapshot, and counts them and their bytes.
struct BlockWriter {
    out: BufWriter<StoreFile>,
    blocks: u64,
    bytes: u64,
}

impl BlockWriter {
    fn write_block(&mut self, block: &Block) -> io::Result<()> {
        let bytes = postcard::to_vec(block).map_err(io::Error::other)?;
        if bytes.len() > MAX_BLOCK {
            // The reader would refuse it.
            return Err(io::Error::other(format!("a block of {} bytes is too large", bytes.len())));
        }
        let len = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        let mut crc = crc32fast::Hasher::new();
        crc.update(&len.to_le_bytes());
        crc.update(&bytes);
        self.write_raw(&len.to_le_bytes())?;
        self.write_raw(&crc.finalize().to_le_bytes())?;
        self.write_raw(&bytes)?;
        self.blocks += 1;
        Ok(())
    }

    fn write_raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.bytes += bytes.len() as u64;
        self.out.write_all(bytes)
    }
}
