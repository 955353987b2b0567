//! Decides when the next scenario starts. Some keep a core busy and others wait for timers, so any
//! fixed number either leaves the cores idle or makes clients run into their timeouts.

use std::fs;
use std::ops::RangeInclusive;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

/// How many scenarios run at once without `--test-threads`.
pub(super) const DEFAULT_LIMITS: RangeInclusive<usize> = 4..=10;
/// More than the lower limit run only if the cores were idle for this share of this time.
const IDLE_PERCENT_MIN: u64 = 20;
const SAMPLE_TIME: Duration = Duration::from_secs(2);

pub(super) struct Admission {
    limits: RangeInclusive<usize>,
    running: usize,
    sender: Sender<()>,
    ended: Receiver<()>,
}

/// The right of one scenario to run, until it is dropped.
pub(super) struct Ticket(Sender<()>);

impl Admission {
    pub(super) fn new(limits: RangeInclusive<usize>) -> Self {
        let (sender, ended) = mpsc::channel();
        Self { limits, running: 0, sender, ended }
    }

    /// Waits until there is room for another scenario.
    pub(super) fn admit(&mut self) -> Ticket {
        while self.running >= *self.limits.start() {
            let before = CpuTicks::now();
            if self.ended.recv_timeout(SAMPLE_TIME).is_ok() {
                self.running -= 1;
            } else if self.running < *self.limits.end() && CpuTicks::now().was_idle_since(&before) {
                break;
            }
        }

        self.running += 1;
        Ticket(self.sender.clone())
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        // Nobody listens after the last scenario has started.
        self.0.send(()).ok();
    }
}

/// The time of all cores since the boot.
struct CpuTicks {
    idle: u64,
    total: u64,
}

impl CpuTicks {
    fn now() -> Self {
        let stat = fs::read_to_string("/proc/stat").unwrap();
        // user, nice, system, idle, iowait, irq, softirq and steal. A busy disk counts as busy.
        let columns = stat.split_whitespace().skip(1).take(8);
        let ticks: Vec<u64> = columns.map(|column| column.parse().unwrap()).collect();
        Self { idle: ticks[3], total: ticks.iter().sum() }
    }

    fn was_idle_since(&self, before: &Self) -> bool {
        let idle = self.idle.saturating_sub(before.idle);
        idle * 100 > self.total.saturating_sub(before.total) * IDLE_PERCENT_MIN
    }
}
