//! The limit on the rate of uploads.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::error::{Error, Reason, Result};

/// Uploads take turns in pieces of this size, so that a lock does not wait behind a pack.
pub(super) const PIECE: usize = 16 << 10;
/// With less, the pauses between an upload's pieces would look like a stall.
const RATE_MIN: u64 = 4096;
/// How much unused time is made up for. Timers are too coarse to wait for each piece exactly.
const BURST: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct Pace {
    bytes_per_second: Option<u64>,
    /// When all bytes so far have had their time.
    free: Mutex<Instant>,
}

impl Pace {
    pub(super) fn new(bytes_per_second: Option<u64>) -> Result<Self> {
        if bytes_per_second.is_some_and(|rate| rate < RATE_MIN) {
            let message = "the upload limit is too low: allow at least 4,096 bytes a second";
            return Err(Error::new(Reason::Invalid, message));
        }
        Ok(Self { bytes_per_second, free: Mutex::new(Instant::now()) })
    }

    /// How long to wait before these bytes are sent.
    pub(super) fn delay(&self, bytes: usize, now: Instant) -> Duration {
        let Some(rate) = self.bytes_per_second else { return Duration::ZERO };
        let mut free = self.free.lock();
        let start = (*free).max(now.checked_sub(BURST).unwrap_or(now));
        *free = start + Duration::from_secs_f64(bytes as f64 / rate as f64);
        free.saturating_duration_since(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_is_not_saved_up() {
        let pace = Pace::new(Some(PIECE as u64)).unwrap();
        let now = Instant::now() + Duration::from_mins(60);
        let delays = [(); 2].map(|()| pace.delay(PIECE, now) + BURST);
        assert_eq!(delays, [1, 2].map(Duration::from_secs));
        assert_eq!(Pace::new(None).unwrap().delay(1 << 30, now), Duration::ZERO);
        assert_eq!(Pace::new(Some(0)).unwrap_err().reason, Reason::Invalid);
    }
}
