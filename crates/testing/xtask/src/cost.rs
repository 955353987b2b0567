//! Measures the wall and CPU time of some work.

use std::time::Instant;

use perf_event::Builder;
use perf_event::events::Software;

/// What some work took, in seconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Cost {
    pub(crate) wall: u64,
    /// `None` if the kernel does not let this user count it.
    pub(crate) cpu: Option<u64>,
}

impl Cost {
    /// Does the work. Its CPU time includes every thread and process that it starts: unlike
    /// `getrusage`, the counter also follows daemons, and leaves out the work of other threads.
    pub(crate) fn of<T>(work: impl FnOnce() -> T) -> (T, Self) {
        let counter = Builder::new(Software::TASK_CLOCK).inherit(true).enabled(true).build();
        let began = Instant::now();

        let result = work();

        let nanoseconds = counter.and_then(|mut counter| counter.read());
        let cpu = nanoseconds.ok().map(|nanoseconds| nanoseconds / 1_000_000_000);
        (result, Self { wall: began.elapsed().as_secs(), cpu })
    }

    /// Reads two numbers. The CPU time can be `-`.
    pub(crate) fn parse(wall: &str, cpu: &str) -> Option<Self> {
        Some(Self { wall: wall.parse().ok()?, cpu: cpu.parse().ok() })
    }

    /// The two numbers, as columns.
    pub(crate) fn columns(self) -> String {
        let cpu = self.cpu.map_or("-".to_owned(), |cpu| cpu.to_string());
        format!("{:>5} {cpu:>5}", self.wall)
    }
}
