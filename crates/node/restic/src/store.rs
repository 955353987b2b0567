//! The files of a repository by their kinds and ids, with retries.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use pontoon_backoff::Schedule;
use rustic_core::Id;

use crate::error::{Error, Reason, Result};
use crate::halt::Halt;
pub(crate) use crate::layout::{CONFIG, Kind};
use crate::settings::Settings;
use crate::storage::{Listed, Storage};

const RETRIES: Schedule = Schedule::new(Duration::from_millis(100), Duration::from_secs(10));
/// How much of the end of a file is read back, to see that the target has all of it.
const VERIFIED_BYTES: usize = 32;

#[derive(Clone)]
pub(crate) struct Store {
    /// For cleaning up after a halt, with one attempt.
    pub(crate) storage: Arc<dyn Storage>,
    pub(crate) halt: Arc<Halt>,
    pub(crate) settings: Settings,
}

impl Store {
    /// Calls the storage until it works, fails for good, or has failed for too long.
    pub(crate) fn retry<T>(&self, call: impl Fn(&dyn Storage) -> Result<T>) -> Result<T> {
        let (mut backoff, mut first_failure) = (RETRIES.start(), None);
        loop {
            self.halt.check()?;
            let error = match call(&*self.storage) {
                Err(error) if matches!(error.reason, Reason::Unreachable | Reason::Stalled) => {
                    error
                }
                result => return result,
            };

            // A stall has used up some of the retry timeout before it shows.
            let is_stall = error.reason == Reason::Stalled;
            let used = if is_stall { self.settings.stall_time() } else { Duration::ZERO };
            let (since, used) = *first_failure.get_or_insert((Instant::now(), used));
            let left = self.settings.retry_timeout.saturating_sub(since.elapsed() + used);
            if left <= error.wait {
                return Err(error);
            }
            self.halt.sleep(backoff.next_delay().clamp(error.wait, left))?;
        }
    }

    /// The files of a kind, sorted by their ids. Files with other names are not the repository's.
    pub(crate) fn list(&self, kind: Kind) -> Result<Vec<(Id, Listed)>> {
        let files = self.retry(|storage| storage.list(kind.directory(), usize::MAX))?;
        let identify = |file: Listed| Some((kind.id_in(&file.path)?, file));
        let mut files: Vec<_> = files.into_iter().filter_map(identify).collect();
        files.sort_unstable_by_key(|(id, _)| *id);
        Ok(files)
    }

    pub(crate) fn read(&self, kind: Kind, id: Id) -> Result<Option<Bytes>> {
        self.retry(|storage| storage.read(&kind.path(id), None))
    }

    pub(crate) fn read_config(&self) -> Result<Option<Bytes>> {
        self.retry(|storage| storage.read(CONFIG, None))
    }

    /// A range of a pack. The pack may end within the range, but not before `needed_end`.
    pub(crate) fn read_pack(&self, id: Id, range: Range<u64>, needed_end: u64) -> Result<Bytes> {
        let read = self.retry(|storage| storage.read(&Kind::Pack.path(id), Some(range.clone())))?;
        read.filter(|read| range.start + read.len() as u64 >= needed_end)
            .ok_or_else(|| Error::damaged(format!("the pack {id} is missing or too short")))
    }

    pub(crate) fn write(&self, kind: Kind, id: Id, content: &Bytes) -> Result<()> {
        let path = kind.path(id);
        let is_verified =
            self.settings.verifies_changes && matches!(kind, Kind::Pack | Kind::Index);
        self.retry(|storage| {
            storage.write(&path, content.clone())?;
            let start = content.len().saturating_sub(VERIFIED_BYTES);
            let end = Some(start as u64..content.len() as u64);
            if is_verified && storage.read(&path, end)? != Some(content.slice(start..)) {
                return Err(not_applied("write", &path));
            }
            Ok(())
        })
    }

    pub(crate) fn remove(&self, kind: Kind, id: Id) -> Result<()> {
        let path = kind.path(id);
        // An index file that stays would name packs that are removed next.
        let is_verified = self.settings.verifies_changes && kind == Kind::Index;
        self.retry(|storage| {
            storage.remove(&path)?;
            if is_verified && storage.read(&path, Some(0..1))?.is_some() {
                return Err(not_applied("removal", &path));
            }
            Ok(())
        })
    }

    /// Tries once to remove a file that does no harm if it stays, also after a halt.
    pub(crate) fn discard(&self, kind: Kind, id: Id) {
        self.storage.remove(&kind.path(id)).ok();
    }
}

fn not_applied(change: &str, path: &str) -> Error {
    let message = format!("the target has confirmed the {change} of {path}, but not applied it");
    Error::new(Reason::Unreachable, message)
}
