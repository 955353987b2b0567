//! Saves the client's stream as one file of a snapshot.

use std::sync::atomic::Ordering;

use jiff::Timestamp;
use pontoon_tree::{EntryKind, TreeEntry};

use super::passes::Passes;
use crate::entry::Entry;
use crate::error::{Error, Result};
use crate::parallel::map_ordered;

/// Returns the file, once the client has confirmed that the stream is complete.
pub(super) fn save(passes: &Passes<'_>, time: Timestamp) -> Result<Entry> {
    let meter = &passes.session.meter;
    let chunks = passes.chunker.chunks(meter.caller.stream()?, u64::MAX);
    let chunks = chunks.map(|chunk| chunk.map_err(Error::crashed));
    let save_chunk = |chunk: Vec<u8>| {
        meter.add(0, chunk.len() as u64);
        passes.read_bytes.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        passes.packer.save_data(&chunk)
    };

    let mut content = Vec::new();
    map_ordered(passes.session.halt(), passes.threads, chunks, save_chunk, |parts| {
        content.extend(parts);
        Ok(())
    })?;
    meter.caller.confirm_end()?;
    Ok(private_file(time).with_content(content))
}

pub(super) fn private_file(time: Timestamp) -> Entry {
    let changed = (time.as_second(), 0);
    let about = TreeEntry {
        path: Vec::new(),
        kind: EntryKind::File { size: 0 },
        mode: 0o600,
        uid: 0,
        gid: 0,
        mtime: changed,
        xattrs: Vec::new(),
        linked_inode: None,
        allocated: 0,
    };
    Entry { source: 0, about, changed, inode: 0, links: 1, is_settled: false, content: None }
}
