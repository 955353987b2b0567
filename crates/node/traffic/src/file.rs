//! The file in which a node's route history survives a restart: a header, a checksum, and the
//! history in postcard's format. It only holds statistics, so a node starts over if it's damaged.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use pontoon_route_stats::history::RouteHistory;
use thiserror::Error;

/// Change the number whenever the serialized history changes.
const HEADER: &[u8] = b"pontoon route stats 1\n";
/// More than the largest history needs.
const FILE_BYTES_MAX: u64 = 64 << 20;

#[derive(Debug, Error)]
pub(crate) enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the file is damaged, or is from another version")]
    Invalid,
}

pub(crate) fn encode(history: &RouteHistory) -> Vec<u8> {
    let mut bytes = [HEADER, &[0; 4]].concat();
    postcard::to_extend(history, &mut bytes).expect("plain data can be serialized");
    let (checksum, content) = bytes[HEADER.len()..].split_at_mut(4);
    checksum.copy_from_slice(&crc32fast::hash(content).to_be_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<RouteHistory> {
    let (checksum, content) = bytes.strip_prefix(HEADER)?.split_first_chunk()?;
    if crc32fast::hash(content) != u32::from_be_bytes(*checksum) {
        return None;
    }
    postcard::from_bytes(content).ok()
}

/// A missing file is an empty history.
pub(crate) fn read(path: &Path) -> Result<RouteHistory, ReadError> {
    let file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(RouteHistory::default()),
        opened => opened?,
    };
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    decode(&bytes).ok_or(ReadError::Invalid)
}

/// Durable when this returns. After a failure, the previous file is still there.
pub(crate) fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    // On a full disk, the partial file would keep the last free space.
    pontoon_files::write_private(path, bytes)
        .inspect_err(|_| drop(fs::remove_file(path.with_extension("partial"))))
}

pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
