//! WAL segment recycling: purged segments are zeroed in the background and reused.
//!
//! Appending to a growing file costs a metadata update with every sync; overwriting allocated
//! blocks does not. The zeros matter to recovery: a sector that was not written since must not hold
//! an old record.

use std::collections::VecDeque;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::disk::{self, StoreFile, sync_dir};

/// Suffix of recycled files. They are removed when the store starts, since it is unknown how much
/// of them was zeroed.
pub(super) const RECYCLED_SUFFIX: &str = ".spare";

/// Bytes zeroed per step. Each step has its own sync, so that a sync of the log has to wait for no
/// more than that. In tests segments are small, and must take several steps as well.
const STEP_BYTES: usize = if cfg!(test) { 4 << 10 } else { 1 << 20 };

/// A file filled with zeros, ready for use as a segment.
#[derive(Debug)]
pub(super) struct RecycledFile {
    pub(super) path: PathBuf,
    pub(super) file: StoreFile,
}

/// The pool of recycled segments.
#[derive(Debug)]
pub(super) struct RecyclePool {
    /// Most files in the pool.
    capacity: usize,
    /// Size of each file.
    bytes: u64,
    shared: Arc<Mutex<PoolState>>,
}

/// Purged segments that are to be recycled or removed, oldest first.
#[derive(Debug, Default)]
pub(super) struct RetiredSegments {
    files: VecDeque<(PathBuf, Option<Arc<StoreFile>>)>,
    /// The segment to recycle: it has its new name, but is not zeroed yet.
    renamed: Option<RecycledFile>,
    /// The directory has unsynced changes.
    unsynced: bool,
}

impl RetiredSegments {
    /// Adds the next segment.
    pub(super) fn add(&mut self, path: PathBuf, file: Arc<StoreFile>) {
        self.files.push_back((path, Some(file)));
    }
}

#[derive(Debug, Default)]
struct PoolState {
    /// The files that are ready for use.
    files: Vec<RecycledFile>,
    /// Number of files that are being zeroed.
    busy: usize,
    /// Incremented when the pool is cleared, so that a file zeroed meanwhile is not added.
    generation: u64,
}

impl RecyclePool {
    /// A pool of up to `capacity` files of `bytes` bytes.
    pub(super) fn new(capacity: usize, bytes: u64) -> RecyclePool {
        RecyclePool { capacity, bytes, shared: Arc::default() }
    }

    /// Retires segments: recycles one if the pool needs it, and removes the others. A segment that
    /// is still being read is removed as well. Durable when it returns. After an error the
    /// remaining ones stay in `retired`, and calling this again continues.
    pub(super) fn retire(&self, dir: &Path, retired: &mut RetiredSegments) -> io::Result<()> {
        let needs_file = {
            let pool = self.shared.lock();
            pool.busy == 0 && pool.files.len() < self.capacity
        };
        // Oldest first, so that the remaining segments are contiguous after a crash.
        while let Some((path, file)) = retired.files.front_mut() {
            let recycle = needs_file && retired.renamed.is_none();
            // `into_inner` returns `None` while the file is still being read.
            let unshared = file.take().filter(|_| recycle).and_then(Arc::into_inner);
            match unshared.map(|file| rename(path, file)) {
                Some(Ok(recycled)) => retired.renamed = Some(recycled),
                // Renaming can fail for lack of disk space when removing does not.
                Some(Err(_)) | None => disk::remove_file(path)?,
            }
            retired.unsynced = true;
            retired.files.pop_front();
        }
        if retired.unsynced {
            sync_dir(dir)?;
            retired.unsynced = false;
        }
        // Zero the file only after its new name is durable: after a power failure recovery would
        // take zeros in a segment for damage.
        retired.renamed.take().map_or(Ok(()), |recycled| self.zero_and_add(recycled))
    }

    /// Zeroes a file in the background, and then adds it to the pool.
    fn zero_and_add(&self, recycled: RecycledFile) -> io::Result<()> {
        let generation = {
            let mut pool = self.shared.lock();
            pool.busy += 1;
            pool.generation
        };
        let (shared, path) = (Arc::clone(&self.shared), recycled.path.clone());
        let mut unfinished =
            Some(Zeroing { recycled, bytes: self.bytes, at: 0, next: RecycleStep::SetLength });
        let work = move || {
            let Some(mut zeroing) = unfinished.take() else { return ControlFlow::Break(()) };
            let is_wanted = shared.lock().generation == generation;
            let result = if is_wanted { zeroing.step() } else { Ok(ControlFlow::Break(())) };
            if matches!(result, Ok(ControlFlow::Continue(()))) {
                unfinished = Some(zeroing);
                return ControlFlow::Continue(());
            }
            let mut pool = shared.lock();
            pool.busy -= 1;
            match result {
                Ok(_) if is_wanted && pool.generation == generation => {
                    pool.files.push(zeroing.recycled);
                }
                Ok(_) => discard(&zeroing.recycled.path),
                Err(error) => {
                    tracing::debug!(%error, "cannot recycle a log segment");
                    discard(&zeroing.recycled.path);
                }
            }
            ControlFlow::Break(())
        };
        in_background("store-spare", work).or_else(|_| {
            self.shared.lock().busy -= 1;
            disk::remove_file(&path)
        })
    }

    /// Takes a recycled file from the pool.
    pub(super) fn take(&self) -> Option<RecycledFile> {
        self.shared.lock().files.pop()
    }

    /// Removes all files of the pool, because the disk is full or the log closes. This is not done
    /// on drop: by then the store may be open again, with files of the same names.
    pub(super) fn clear(&self) {
        let mut pool = self.shared.lock();
        pool.generation += 1;
        pool.files.drain(..).for_each(|recycled| discard(&recycled.path));
    }

    #[cfg(test)]
    pub(super) fn ready(&self) -> usize {
        self.shared.lock().files.len()
    }
}

/// Gives a purged segment the name of a recycled file.
fn rename(path: &Path, file: StoreFile) -> io::Result<RecycledFile> {
    let recycled = RecycledFile { path: path.with_extension(&RECYCLED_SUFFIX[1..]), file };
    disk::rename(path, &recycled.path)?;
    Ok(recycled)
}

/// Removes a recycled file that is not in the pool.
pub(super) fn discard(path: &Path) {
    if let Err(error) = disk::remove_file(path) {
        tracing::debug!(path = %path.display(), %error, "cannot remove a recycled log file");
    }
}

/// Runs a job on a thread of its own, step by step, until a step returns `Break`.
fn in_background(
    name: &str,
    mut step: impl FnMut() -> ControlFlow<()> + Send + 'static,
) -> io::Result<()> {
    #[cfg(test)]
    if crate::simulation::host::is_simulated() {
        crate::runtime::spawn(async move {
            loop {
                tokio::time::sleep(crate::simulation::host::latency()).await;
                if step().is_break() {
                    return;
                }
            }
        });
        return Ok(());
    }
    let work = move || while step().is_continue() {};
    std::thread::Builder::new().name(name.to_owned()).spawn(work).map(drop)
}

/// A file that is being zeroed in steps. Each step may block on the disk.
struct Zeroing {
    recycled: RecycledFile,
    /// The size of the file.
    bytes: u64,
    /// The offset of the next zeros.
    at: u64,
    next: RecycleStep,
}

#[derive(Clone, Copy)]
enum RecycleStep {
    SetLength,
    Write,
    Sync,
}

impl Zeroing {
    /// Runs one step, and returns `Break` after the last.
    fn step(&mut self) -> io::Result<ControlFlow<()>> {
        let file = &self.recycled.file;
        let left = self.bytes - self.at;
        self.next = match self.next {
            RecycleStep::SetLength => {
                file.set_len(self.bytes)?;
                RecycleStep::Write
            }
            RecycleStep::Write => {
                let len = usize::try_from(left).unwrap_or(STEP_BYTES).min(STEP_BYTES);
                file.write_all_at(&vec![0; len], self.at)?;
                self.at += len as u64;
                RecycleStep::Sync
            }
            RecycleStep::Sync if left > 0 => {
                file.sync_data()?;
                RecycleStep::Write
            }
            RecycleStep::Sync => {
                file.sync_all()?;
                return Ok(ControlFlow::Break(()));
            }
        };
        Ok(ControlFlow::Continue(()))
    }
}
