//! restic's locks: any number of shared ones, or one exclusive one.
//!
//! A lock is a file that its holder replaces now and then. Whoever finds a stale lock removes it.
//! That guess can be wrong, so safety does not rest on it: around each change of an index or a
//! snapshot, the holder checks that its file is still there.

use std::fs;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::Bytes;
use jiff::Timestamp;
use parking_lot::Mutex;
use pontoon_backoff::Schedule;
use rustic_core::Id;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use crate::error::{Error, Reason, Result, shortened, unless_damaged};
use crate::results::Phase;
use crate::session::Session;
use crate::store::Kind;

/// When restic takes a lock for stale. It refreshes its own every five minutes.
const RESTIC_EXPIRY: Duration = Duration::from_mins(30);
const WAITS: Schedule = Schedule::new(Duration::from_millis(200), Duration::from_secs(10));
/// How often the locks are listed if they change meanwhile.
const LISTINGS_MAX: usize = 10;
const LISTING_PAUSE: Duration = Duration::from_millis(100);
/// A larger file is no lock, and is removed unread. This size unpacks to 64 MiB at most.
const LOCK_BYTES_MAX: u64 = 2048;
/// The unit of times in `/proc`.
const TICK: Duration = Duration::from_millis(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Shared,
    Exclusive,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LockFile {
    pub(crate) time: Timestamp,
    pub(crate) exclusive: bool,
    pub(crate) hostname: String,
    pub(crate) username: String,
    pub(crate) pid: i32,
    /// Only in our locks: the boot and the namespace in which `pid` means the holder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) pontoon: Option<String>,
}

impl LockFile {
    pub(crate) fn new(access: Access) -> Self {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let namespace = fs::read_link("/proc/self/ns/pid").unwrap_or_default();
        Self {
            time: Timestamp::now(),
            exclusive: access == Access::Exclusive,
            hostname: rustix::system::uname().nodename().to_string_lossy().into_owned(),
            username: "pontoon".to_owned(),
            pid: rustix::process::getpid().as_raw_nonzero().get(),
            pontoon: Some(format!("{} {}", boot.trim(), namespace.display())),
        }
    }

    /// Whether a process of this computer held the lock, and has ended.
    fn is_orphan(&self, own: &Self) -> bool {
        if self.pontoon.is_none() || self.hostname != own.hostname {
            return false;
        }
        if self.pontoon == own.pontoon {
            let pid = Pid::from_raw(self.pid.max(0));
            return pid.is_some_and(|pid| test_kill_process(pid) == Err(Errno::SRCH));
        }
        // Another computer with the same name would have refreshed its lock since our start.
        system_start().is_some_and(|start| self.time < start)
    }
}

/// When the first process of this computer, or of this container, started.
fn system_start() -> Option<Timestamp> {
    let stat = fs::read_to_string("/proc/1/stat").ok()?;
    let ticks: u64 = stat.rsplit_once(')')?.1.split_whitespace().nth(19)?.parse().ok()?;
    let after_boot = Duration::from_secs_f64(TICK.as_secs_f64() * ticks as f64);
    let uptime = Duration::try_from(clock_gettime(ClockId::Boottime)).ok()?;
    Timestamp::now().checked_sub(uptime.checked_sub(after_boot)?).ok()
}

/// A lock that is held. Dropping it ends the job, and a halt of the job releases it.
pub(crate) struct Lock {
    pub(crate) fence: Arc<Fence>,
    refresher: Option<JoinHandle<()>>,
}

/// Makes changes only while a lock is held.
pub(crate) struct Fence {
    session: Arc<Session>,
    /// The lock's file.
    file: Mutex<Id>,
    /// Held during a change, which may be slow. The lock is refreshed meanwhile, but not released.
    change: Mutex<()>,
}

impl Lock {
    pub(crate) fn acquire(session: &Arc<Session>, access: Access) -> Result<Self> {
        let (store, started, mut waits) = (&session.store, Instant::now(), WAITS.start());
        let file = loop {
            // Of two that write at once, at least one sees the other's file.
            let own = LockFile::new(access);
            let file = write(session, &own)?;
            let rival = find_rival(session, file, &own);
            if matches!(rival, Ok(None)) {
                break file;
            }
            store.discard(Kind::Lock, file);

            let left = store.settings.lock_wait.saturating_sub(started.elapsed());
            if let Some(rival) = rival?.filter(|_| left.is_zero()) {
                return Err(locked_by(&rival));
            }
            session.meter.begin(Phase::Waiting, None);
            store.halt.sleep(waits.next_delay().min(left))?;
        };

        let (session, file) = (Arc::clone(session), Mutex::new(file));
        let fence = Arc::new(Fence { session, file, change: Mutex::default() });
        let kept = Arc::clone(&fence);
        let refresher = thread::Builder::new().spawn(move || kept.keep(access));
        Ok(Self { fence, refresher: Some(refresher.map_err(Error::crashed)?) })
    }

    /// A shared lock, or none if the target is read-only or full: for work that a prune can make
    /// fail, but not go wrong.
    pub(crate) fn acquire_if_possible(session: &Arc<Session>) -> Result<Option<Self>> {
        match Self::acquire(session, Access::Shared) {
            Err(error) if matches!(error.reason, Reason::Denied | Reason::Full) => Ok(None),
            lock => lock.map(Some),
        }
    }

    /// Releases the lock, and fails if that is not allowed.
    pub(crate) fn release(self) -> Result<()> {
        let file = self.fence.file.lock();
        self.fence.session.store.remove(Kind::Lock, *file)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.fence.session.halt().cancel();
        self.refresher.take().and_then(|refresher| refresher.join().ok());
    }
}

impl Fence {
    /// Writes an index or a snapshot, and takes it back if the lock was lost: a prune may have
    /// removed what it refers to.
    pub(crate) fn publish(&self, kind: Kind, id: Id, content: &Bytes) -> Result<()> {
        let _change = self.change.lock();
        self.check()?;
        self.session.store.write(kind, id, content)?;
        if let Some(cache) = &self.session.cache {
            cache.write(kind, id, content);
        }
        self.check().inspect_err(|error| {
            if error.reason == Reason::Locked {
                self.session.store.discard(kind, id);
            }
        })
    }

    /// Removes an index, and puts it back if the lock was lost: a backup may have read it.
    pub(crate) fn withdraw(&self, kind: Kind, id: Id) -> Result<()> {
        let (store, _change) = (&self.session.store, self.change.lock());
        // It is removed even if it is not found, since that response may be wrong.
        let content = store.read(kind, id)?;
        self.check()?;
        store.remove(kind, id)?;
        self.check().inspect_err(|error| {
            if let Some(content) = content.filter(|_| error.reason == Reason::Locked) {
                store.storage.write(&kind.path(id), content).ok();
            }
        })
    }

    /// Fails unless the lock has been held all the time.
    pub(crate) fn check(&self) -> Result<()> {
        self.verify(*self.file.lock())
    }

    fn verify(&self, file: Id) -> Result<()> {
        if self.session.store.read(Kind::Lock, file)?.is_some() {
            return Ok(());
        }
        let message = "another program has removed our lock on the repository; try again";
        Err(self.session.halt().fail(Error::new(Reason::Locked, message)))
    }

    /// Refreshes the lock until the job halts, and then releases it.
    fn keep(&self, access: Access) {
        let store = &self.session.store;
        while store.halt.sleep(store.settings.lock_refresh).is_ok() {
            if let Err(error) = self.refresh(access) {
                store.halt.fail(error);
            }
        }
        let _change = self.change.lock();
        store.discard(Kind::Lock, *self.file.lock());
    }

    fn refresh(&self, access: Access) -> Result<()> {
        let mut file = self.file.lock();
        let old = std::mem::replace(&mut *file, write(&self.session, &LockFile::new(access))?);

        // The job halts before the mutex is free, because the new file proves nothing by itself.
        let held = self.verify(old).map_err(|error| self.session.halt().fail(error));
        self.session.store.discard(Kind::Lock, old);
        held
    }
}

fn write(session: &Session, lock: &LockFile) -> Result<Id> {
    let (id, content) = session.encode(lock)?;
    session.store.write(Kind::Lock, id, &content)?;
    Ok(id)
}

/// A lock that excludes ours. Removes the stale ones on the way.
fn find_rival(session: &Session, file: Id, own: &LockFile) -> Result<Option<LockFile>> {
    let store = &session.store;
    for _ in 0..LISTINGS_MAX {
        let listed = store.list(Kind::Lock)?;
        // Ages are measured by the target's clock alone.
        let now = listed.iter().find(|(id, _)| *id == file).map(|(_, own)| own.modified);
        let mut is_complete = now.is_some();

        for (id, about) in listed.iter().filter(|(id, _)| *id != file) {
            let load = || unless_damaged(session.load::<LockFile>(Kind::Lock, *id, None));
            let loaded = if about.size <= LOCK_BYTES_MAX { load()? } else { None };
            let other = match loaded {
                Some(Some(other)) => other,
                // The lock was released, or replaced by one that the listing lacks.
                Some(None) => {
                    is_complete = false;
                    continue;
                }
                None => {
                    store.remove(Kind::Lock, *id)?;
                    continue;
                }
            };

            let age = now.and_then(|now| now.duration_since(about.modified).ok());
            let is_ours = other.pontoon.is_some();
            let expiry = if is_ours { store.settings.lock_expiry } else { RESTIC_EXPIRY };
            if age.unwrap_or_default() >= expiry || other.is_orphan(own) {
                store.remove(Kind::Lock, *id)?;
                // Its holder may have refreshed it just before.
                is_complete = false;
            } else if own.exclusive || other.exclusive {
                return Ok(Some(other));
            }
        }

        if is_complete {
            return Ok(None);
        }
        store.halt.sleep(LISTING_PAUSE)?;
    }
    Err(Error::new(Reason::Locked, "the repository's locks keep changing; try again"))
}

fn locked_by(rival: &LockFile) -> Error {
    let program = if rival.pontoon.is_some() { "Pontoon" } else { "restic" };
    let (host, pid, time) = (shortened(&rival.hostname), rival.pid, rival.time);
    let message = format!(
        "the repository is locked by {program} on {host} (process {pid}, last seen {time:.0}); \
         try again when that has finished"
    );
    Error::new(Reason::Locked, message)
}
