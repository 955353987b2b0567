//! Lease expiry. Only the leader's monotonic clock counts.
//!
//! The replicated state holds the leases and their TTLs; this holds when each expires. A new leader
//! does not know the last keepalives, so it gives every lease its full TTL.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use crate::lease::Lease;
use crate::mvcc::LeaseChange;
use crate::runtime::Instant;

/// The expiry timers of all leases, as in etcd's lessor.
#[derive(Debug)]
pub(crate) struct Lessor {
    inner: Mutex<LeaseTimers>,
}

#[derive(Debug, Default)]
struct LeaseTimers {
    /// By lease id.
    timers: HashMap<i64, Timer>,
    /// Leases whose expiry was not handled yet, by the time at which they expire.
    queue: BTreeSet<(Instant, i64)>,
}

/// The timer of one lease.
#[derive(Clone, Copy, Debug)]
struct Timer {
    ttl: i64,
    expires_at: Instant,
    /// The lease has expired and its revocation is being proposed, so it cannot be kept alive.
    is_expired: bool,
}

impl Lessor {
    pub(crate) fn new(leases: Vec<Lease>) -> Lessor {
        let lessor = Lessor { inner: Mutex::default() };
        lessor.reset(leases);
        lessor
    }

    /// Replaces all leases and gives them their full TTL.
    pub(crate) fn reset(&self, leases: Vec<Lease>) {
        let mut inner = self.lock();
        *inner = LeaseTimers::default();
        for lease in leases {
            inner.start_timer(lease);
        }
    }

    /// Renews all leases, because this member became the leader.
    pub(crate) fn renew_all(&self) {
        let mut inner = self.lock();
        let leases: Vec<Lease> =
            inner.timers.iter().map(|(id, timer)| Lease { id: *id, ttl: timer.ttl }).collect();
        inner.queue.clear();
        leases.into_iter().for_each(|lease| inner.start_timer(lease));
    }

    /// Adds granted leases and removes revoked ones.
    pub(crate) fn apply(&self, changes: &[LeaseChange]) {
        if changes.is_empty() {
            return;
        }
        let mut inner = self.lock();
        for change in changes {
            match *change {
                LeaseChange::Granted(lease) => inner.start_timer(lease),
                LeaseChange::Revoked(id) => inner.remove(id),
            }
        }
    }

    /// Renews a lease and returns its TTL; `None` if it does not exist or is expiring.
    pub(crate) fn keep_alive(&self, id: i64) -> Option<i64> {
        let mut inner = self.lock();
        let timer = *inner.timers.get(&id)?;
        if timer.is_expired {
            return None;
        }
        inner.start_timer(Lease { id, ttl: timer.ttl });
        Some(timer.ttl)
    }

    /// Seconds left of a lease, rounded up.
    pub(crate) fn remaining(&self, id: i64) -> Option<i64> {
        let timer = *self.lock().timers.get(&id)?;
        let left = timer.expires_at.saturating_duration_since(Instant::now());
        let seconds = left.as_secs() + u64::from(left.subsec_nanos() > 0);
        Some(i64::try_from(seconds).unwrap_or(i64::MAX))
    }

    /// Takes up to `limit` expired leases from the queue. From then on they cannot be kept alive.
    pub(crate) fn take_expired(&self, limit: usize) -> Vec<i64> {
        let mut inner = self.lock();
        let now = Instant::now();
        let mut expired = Vec::new();
        while expired.len() < limit {
            match inner.queue.first() {
                Some((at, _)) if *at <= now => {}
                _ => break,
            }
            let Some((_, id)) = inner.queue.pop_first() else { break };
            if let Some(timer) = inner.timers.get_mut(&id) {
                timer.is_expired = true;
            }
            expired.push(id);
        }
        expired
    }

    /// Returns an expired lease to the queue, because its revocation could not be proposed.
    pub(crate) fn requeue(&self, id: i64) {
        let mut inner = self.lock();
        if let Some(at) = inner.timers.get(&id).map(|timer| timer.expires_at) {
            inner.queue.insert((at, id));
        }
    }

    fn lock(&self) -> MutexGuard<'_, LeaseTimers> {
        self.inner.lock()
    }
}

impl LeaseTimers {
    fn start_timer(&mut self, lease: Lease) {
        self.remove(lease.id);
        let ttl = Duration::from_secs(u64::try_from(lease.ttl).unwrap_or(0));
        let expires_at = Instant::now() + ttl;
        self.timers.insert(lease.id, Timer { ttl: lease.ttl, expires_at, is_expired: false });
        self.queue.insert((expires_at, lease.id));
    }

    fn remove(&mut self, id: i64) {
        if let Some(timer) = self.timers.remove(&id) {
            self.queue.remove(&(timer.expires_at, id));
        }
    }
}
