//! Files that pass between a client and its job as a stream, and so need no room on a disk.
//!
//! The bytes have a socket of their own. That socket also ends if either side dies, so the end of
//! a stream counts only once the other side has confirmed it.

use std::io::{self, Write};
use std::sync::Arc;

use rustic_core::repofile::BlobType;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;

use crate::blobs::Blobs;
use crate::entry::{Part, check_path};
use crate::error::{Error, Reason, Result, shortened};
use crate::lock::Lock;
use crate::parallel::map_ordered;
use crate::results::{Phase, Restored};
use crate::session::Session;
use crate::snapshots;
use crate::trees::Listing;

const BUFFER_BYTES: usize = 256 << 10;
/// How many blobs are fetched at a time.
const FETCHERS: usize = 4;

/// The caller's end of a stream.
pub(crate) enum Stream<'a> {
    ToJob(&'a mut (dyn AsyncRead + Send + Unpin)),
    FromJob(&'a mut (dyn AsyncWrite + Send + Unpin)),
}

impl Stream<'_> {
    /// Moves all bytes. Fails only for the caller's end: a job reports its own failure.
    pub(crate) async fn pump(self, socket: &mut UnixStream) -> Result<()> {
        let pumped = match self {
            Self::ToJob(input) => send(input, socket).await,
            Self::FromJob(output) => {
                let mut reader = BufReader::with_capacity(BUFFER_BYTES, socket);
                tokio::io::copy_buf(&mut reader, output).await.map(drop)
            }
        };
        pumped.map_err(|cause| Error::new(Reason::Local, cause.to_string()))
    }
}

async fn send(
    input: &mut (dyn AsyncRead + Send + Unpin),
    socket: &mut UnixStream,
) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let count = input.read(&mut buffer).await?;
        if count == 0 {
            return socket.shutdown().await;
        }
        match socket.write_all(&buffer[..count]).await {
            Err(error) if has_hung_up(&error) => return Ok(()),
            written => written?,
        }
    }
}

fn has_hung_up(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset)
}

/// Sends a file of a snapshot to the client.
pub(crate) fn dump(session: &Arc<Session>, snapshot: &str, path: &str) -> Result<Restored> {
    check_path(path)?;
    let _lock = Lock::acquire_if_possible(session)?;
    let snapshot = snapshots::find(session, snapshot)?;
    let blobs = Blobs::load(session)?;

    let shown = shortened(path);
    let mut entries = Listing::new(&blobs, *snapshot.tree, snapshot.time.timestamp(), path)?;
    let Some(file) = entries.next().transpose()?.filter(|entry| entry.file_size().is_some()) else {
        return Err(Error::new(Reason::Invalid, format!("{shown} in the snapshot is no file")));
    };
    let missing = || Error::damaged(format!("data of the file \"{shown}\" is missing"));
    let parts = file.content.ok_or_else(missing)?;
    let bytes = parts.iter().map(Part::length).sum();

    session.meter.begin(Phase::Restoring, Some(bytes));
    let mut output = session.meter.caller.stream()?;
    let fetch = |id| blobs.read_alone(BlobType::Data, id);
    let ids = parts.iter().filter_map(Part::blob).map(Ok);
    map_ordered(session.halt(), FETCHERS, ids, fetch, |content: Vec<u8>| {
        session.meter.add(0, content.len() as u64);
        output.write_all(&content).map_err(Error::crashed)
    })?;
    Ok(Restored { files: 1, bytes, left_out: Vec::new() })
}
