//! Pins, which protect the blobs and layers of operations in progress from garbage collection, and
//! a lock per digest.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use pontoon_metrics::maps::Counted;

use crate::digest::Digest;

/// Reference counts by digest (of a blob, or a layer's chain ID).
#[derive(Default)]
pub(crate) struct Pins {
    counts: Counted<HashMap<Digest, usize>>,
    locks: Counted<HashMap<Digest, Weak<tokio::sync::Mutex<()>>>>,
}

impl Pins {
    /// Begins an operation, which pins what it needs.
    pub(crate) fn session(self: &Arc<Self>) -> PinSession {
        PinSession { pins: self.clone(), pinned: Vec::new() }
    }

    pub(crate) fn is_pinned(&self, digest: &Digest) -> bool {
        self.counts.lock().contains_key(digest)
    }

    /// The lock for writing this digest's blob or layer. After waiting for it, check whether
    /// another operation has already written that.
    pub(crate) fn lock_of(&self, digest: &Digest) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.locks.lock();
        if let Some(lock) = locks.get(digest).and_then(Weak::upgrade) {
            return lock;
        }
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = Arc::new(tokio::sync::Mutex::new(()));
        locks.insert(*digest, Arc::downgrade(&lock));
        lock
    }
}

/// The pins of one operation, released when it is dropped.
pub(crate) struct PinSession {
    pins: Arc<Pins>,
    pinned: Vec<Digest>,
}

impl PinSession {
    /// Protects this digest from garbage collection. Call it before checking whether the digest
    /// exists.
    pub(crate) fn pin(&mut self, digest: Digest) {
        *self.pins.counts.lock().entry(digest).or_default() += 1;
        self.pinned.push(digest);
    }
}

impl Drop for PinSession {
    fn drop(&mut self) {
        let mut counts = self.pins.counts.lock();
        for digest in &self.pinned {
            if let Some(count) = counts.get_mut(digest) {
                *count -= 1;
                if *count == 0 {
                    counts.remove(digest);
                }
            }
        }
    }
}
