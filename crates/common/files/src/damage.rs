//! The damaged files that this process couldn't repair. The daemon reports them as a problem until
//! it restarts and checks its files again.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

/// Any further files are only logged.
const REPORTED_MAX: usize = 10;

static DAMAGED: Mutex<BTreeMap<PathBuf, String>> = Mutex::new(BTreeMap::new());

/// Reports a damaged file. `advice` says what is affected, and how to recover.
pub fn report(path: &Path, advice: &str) {
    let message = format!("{} is damaged: {advice}", path.display());
    tracing::error!("{message}");
    let mut damaged = DAMAGED.lock();
    if damaged.len() < REPORTED_MAX {
        damaged.insert(path.to_owned(), message);
    }
}

/// A message for each damaged file. Doesn't touch the disk.
#[must_use]
pub fn problems() -> Vec<String> {
    DAMAGED.lock().values().cloned().collect()
}
