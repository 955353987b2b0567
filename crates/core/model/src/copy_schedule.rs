//! The schedule by which a volume is copied to other nodes.

use std::str::FromStr;

use jiff::SignedDuration;

/// The shortest and the longest interval between copies, in seconds.
const EVERY_SECONDS: (i64, i64) = (60, 365 * 24 * 60 * 60);
/// The maximum numbers of nodes and copies.
const NODES_MAX: usize = 8;
const KEEP_MAX: usize = 100;
/// The lowest rate in bytes a second.
const RATE_MIN: u64 = 1 << 10;
/// The longest pause in seconds.
const PAUSE_SECONDS_MAX: i64 = 600;

/// How often a volume is copied to other nodes: the annotation `pontoon.io/copies` of a claim, such
/// as `every=1h,nodes=1,keep=3`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopySchedule {
    pub every: SignedDuration,
    /// The number of other nodes.
    pub nodes: usize,
    /// How many copies each of them keeps.
    pub keep: usize,
    /// How long the application's processes may be stopped for each copy. Zero: not at all.
    pub pause: SignedDuration,
    /// The most bytes a second while the application runs; `None`: no limit.
    pub rate: Option<u64>,
}

impl CopySchedule {
    /// The schedule of two volumes that are copied together: the safer value of each option.
    #[must_use]
    pub fn together_with(self, other: Self) -> Self {
        Self {
            every: self.every.min(other.every),
            nodes: self.nodes.max(other.nodes),
            keep: self.keep.max(other.keep),
            pause: self.pause.max(other.pause),
            rate: self.rate.into_iter().chain(other.rate).min(),
        }
    }
}

impl FromStr for CopySchedule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut schedule = Self {
            every: SignedDuration::ZERO,
            nodes: 1,
            keep: 3,
            pause: SignedDuration::from_secs(10),
            rate: None,
        };
        for option in text.split(',').map(str::trim) {
            let (name, value) = option.split_once('=').unwrap_or((option, ""));
            match name {
                "every" => schedule.every = duration(name, value, EVERY_SECONDS)?,
                "nodes" => schedule.nodes = count(name, value, NODES_MAX)?,
                "keep" => schedule.keep = count(name, value, KEEP_MAX)?,
                "pause" => schedule.pause = parse_pause(value)?,
                "rate" => schedule.rate = Some(parse_rate(value)?),
                _ => {
                    return Err(format!(
                        "unknown option {name:?}; use every, nodes, keep, pause and rate"
                    ));
                }
            }
        }
        if schedule.every.is_zero() {
            return Err("it needs an interval, such as every=1h".to_owned());
        }
        Ok(schedule)
    }
}

/// A duration with its unit, such as `90s`, `10m`, `1h` or `7d`; `0` needs none.
fn duration(name: &str, text: &str, (min, max): (i64, i64)) -> Result<SignedDuration, String> {
    let seconds =
        pontoon_units::parse_seconds(text).filter(|seconds| (min..=max).contains(seconds));
    seconds.map(SignedDuration::from_secs).ok_or_else(|| {
        format!("{name}={text} is not a duration from {min}s to {max}s, such as 90s, 10m or 1h")
    })
}

/// How long pods may be paused, such as `30s` or `5m`; `0`: not at all.
///
/// # Errors
/// When it is malformed, or more than 10 minutes.
pub fn parse_pause(text: &str) -> Result<SignedDuration, String> {
    duration("pause", text, (0, PAUSE_SECONDS_MAX))
}

fn count(name: &str, text: &str, max: usize) -> Result<usize, String> {
    let count = text.parse().ok().filter(|count| (1..=max).contains(count));
    count.ok_or_else(|| format!("{name}={text} is not a number from 1 to {max}"))
}

/// A number of bytes a second, such as `500K`, `20M` or `1G`, in powers of 1024.
///
/// # Errors
/// When it is malformed, or less than 1K.
pub fn parse_rate(text: &str) -> Result<u64, String> {
    let units = [("K", 10), ("M", 20), ("G", 30), ("", 0)];
    let rate = units.iter().find_map(|(unit, shift)| {
        let count: u32 = text.strip_suffix(unit)?.parse().ok()?;
        Some(u64::from(count) << shift)
    });
    rate.filter(|rate| *rate >= RATE_MIN)
        .ok_or_else(|| format!("{text:?} is not a number of bytes a second, such as 500K or 20M"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedules_are_parsed() {
        let schedule: CopySchedule = "every=1h".parse().unwrap();
        assert_eq!((schedule.every.as_hours(), schedule.nodes, schedule.keep), (1, 1, 3));
        assert_eq!((schedule.pause.as_secs(), schedule.rate), (10, None));
        let schedule: CopySchedule = "every=90s, nodes=2,keep=24,pause=0,rate=20M".parse().unwrap();
        assert_eq!((schedule.every.as_secs(), schedule.nodes, schedule.keep), (90, 2, 24));
        assert_eq!((schedule.pause.as_secs(), schedule.rate), (0, Some(20 << 20)));
        for (invalid, expected) in [
            ("", "unknown option \"\""),
            ("keep=3", "needs an interval"),
            ("every=1", "not a duration from 60s"),
            ("every=10s", "not a duration from 60s"),
            ("every=1h,keep=0", "not a number from 1 to 100"),
            ("every=1h,nodes=many", "not a number from 1 to 8"),
            ("every=1h,rate=fast", "not a number of bytes"),
            ("every=1h,rate=0", "not a number of bytes"),
            ("every=1h,node=1", "unknown option \"node\""),
            ("every=99999999999d", "not a duration"),
        ] {
            let error = invalid.parse::<CopySchedule>().unwrap_err();
            assert!(error.contains(expected), "{invalid}: {error}");
        }
    }
}
