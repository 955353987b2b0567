//! Notices when the wall clock jumps, also across a reboot.
//!
//! A node cannot tell a clock that is a year ahead from a year in which the node was off. So for a
//! week after a leap, the skipped time does not count for whatever deletes by age. The state is
//! global, because a process has one clock. Until [`start`] is called, the clock is trusted.

mod history;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::history::History;

/// How often the clock is read.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How much the clock moves between two saves of the history.
const SAVE_INTERVAL: SignedDuration = SignedDuration::from_hours(1);
/// The smallest jump that [`jumped`] reports.
const JUMP_MIN: SignedDuration = SignedDuration::from_mins(1);

/// The history, and the monotonic time of its last reading.
static HISTORY: Mutex<Option<(History, Instant)>> = Mutex::new(None);
static JUMPS: Notify = Notify::const_new();

/// Compares the clock with the history in this file. The returned task keeps watching the clock
/// and saving the history, and never ends.
pub fn start(file: PathBuf) -> impl Future<Output = ()> + Send {
    let stored = std::fs::read(&file).ok().and_then(|json| serde_json::from_slice(&json).ok());
    let history = stored.unwrap_or_else(|| History::new(Timestamp::now()));
    *HISTORY.lock() = Some((history, Instant::now()));

    async move {
        let mut saved_at: Option<Timestamp> = None;
        loop {
            let history = read();
            if saved_at.is_none_or(|at| history.seen.duration_since(at).abs() >= SAVE_INTERVAL) {
                saved_at = Some(history.seen);
                let file = file.clone();
                drop(tokio::task::spawn_blocking(move || save(&file, &history)).await);
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

/// The time by which to decide whether something has expired and is deleted: the present, less the
/// time that a recent leap has skipped.
#[must_use]
pub fn expiry_time() -> Timestamp {
    read().expiry_time()
}

/// The time that a recent leap has skipped, and that may not have passed.
#[must_use]
pub fn skipped() -> Option<Range<Timestamp>> {
    read().skipped()
}

/// A warning for users if the clock has recently made a leap that an outage does not explain.
#[must_use]
pub fn warning() -> Option<String> {
    read().warning()
}

/// Returns at the first jump of the clock after this call. Timers do not notice a jump.
pub fn jumped() -> impl Future<Output = ()> + Send {
    JUMPS.notified()
}

/// Reads the clock, and returns the history up to now. Every caller takes a reading of its own, so
/// that none acts on a jump before the history has it.
fn read() -> History {
    let mut state = HISTORY.lock();
    let (now, instant) = (Timestamp::now(), Instant::now());
    let Some((history, read_at)) = state.as_mut() else { return History::new(now) };

    let elapsed = instant.duration_since(std::mem::replace(read_at, instant));
    let jump = history.observe(now, elapsed.try_into().unwrap_or_default());
    if jump.abs() >= JUMP_MIN {
        JUMPS.notify_waiters();
    }
    history.clone()
}

fn save(file: &Path, history: &History) {
    if let Some(warning) = history.warning() {
        tracing::warn!("{warning}");
    }

    let json = serde_json::to_vec(history).expect("plain data becomes JSON");
    if let Err(error) = pontoon_files::write_private(file, &json) {
        tracing::warn!(%error, file = %file.display(), "cannot save the time");
    }
}
