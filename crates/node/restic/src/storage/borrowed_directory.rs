//! A directory that only the lender reaches. All data goes through the connection to it.

use std::ops::Range;
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use tokio::runtime::{Builder, Runtime};

use super::pace::{PIECE, Pace};
use super::{Listed, READ_BYTES_MAX, Storage};
use crate::error::{Error, Result};
use crate::layout::Kind;
use crate::signing::{Action, PIECE_BYTES, Permit, Signer};

pub(super) struct BorrowedDirectory {
    lender: Arc<dyn Signer>,
    pace: Pace,
    runtime: Runtime,
}

impl BorrowedDirectory {
    pub(super) fn new(lender: Arc<dyn Signer>, pace: Pace) -> Result<Self> {
        let runtime = Builder::new_current_thread().build().map_err(Error::crashed)?;
        Ok(Self { lender, pace, runtime })
    }

    /// The lender limits the time of each action, and a dead connection fails it.
    fn ask(&self, action: Action) -> Result<Permit> {
        self.runtime.block_on(self.lender.permit(action))
    }
}

impl Storage for BorrowedDirectory {
    fn list(&self, directory: &str, limit: usize) -> Result<Vec<Listed>> {
        let mut all: Vec<Listed> = Vec::new();
        loop {
            let after = all.last().map(|file| file.path.clone());
            let page = self.ask(Action::ListFiles { directory: directory.to_owned(), after })?;
            let Permit::Files { files, is_last } = page else { return Err(unexpected()) };
            all.extend(files);
            if is_last || all.len() >= limit {
                all.truncate(limit);
                return Ok(all);
            }
        }
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        let Range { start, end } = range.unwrap_or(0..READ_BYTES_MAX);
        let mut content = Vec::new();
        loop {
            let offset = start + content.len() as u64;
            let length = end.saturating_sub(offset).min(PIECE_BYTES);
            let piece = self.ask(Action::Download { path: path.to_owned(), offset, length })?;
            let Permit::Content(piece) = piece else { return Err(unexpected()) };
            let Some(piece) = piece else { return Ok(None) };

            BASE64_STANDARD.decode_vec(piece, &mut content).map_err(|_| unexpected())?;
            let reached = start + content.len() as u64;
            if reached >= end || reached < offset + length {
                return Ok(Some(content.into()));
            }
        }
    }

    /// A borrower can't replace a file. Each name is the hash of its content, so it needn't.
    fn write(&self, path: &str, content: Bytes) -> Result<()> {
        self.create(path, content)
    }

    fn create(&self, path: &str, content: Bytes) -> Result<()> {
        if Kind::Snapshot.id_in(path).is_some() {
            return self
                .ask(Action::Publish { snapshot: BASE64_STANDARD.encode(content) })
                .map(drop);
        }

        let mut offset = 0;
        for piece in content.chunks(PIECE_BYTES as usize) {
            for part in piece.chunks(PIECE) {
                thread::sleep(self.pace.delay(part.len(), Instant::now()));
            }
            let end = offset + piece.len() as u64;
            self.ask(Action::Upload {
                path: path.to_owned(),
                offset,
                content: BASE64_STANDARD.encode(piece),
                is_last: end == content.len() as u64,
            })?;
            offset = end;
        }
        Ok(())
    }

    fn remove(&self, path: &str) -> Result<()> {
        self.ask(Action::Remove { path: path.to_owned() }).map(drop)
    }
}

fn unexpected() -> Error {
    Error::crashed("the manager has sent an unexpected reply")
}
