//! The readings of the wall clock, and the leaps between them.

use std::ops::Range;

use jiff::{SignedDuration, Timestamp};
use pontoon_units::format_span;
use serde::{Deserialize, Serialize};

/// The smallest difference from the expected time that counts as a leap.
const LEAP_MIN: SignedDuration = SignedDuration::from_hours(24);
/// A forward leap of up to this length gets no warning: the machine was probably off.
const OUTAGE_MAX: SignedDuration = SignedDuration::from_hours(30 * 24);
/// How long the time that a leap has skipped counts as not having passed.
const DOUBT: SignedDuration = SignedDuration::from_hours(7 * 24);
/// How long a leap gets a warning.
const WARNING: SignedDuration = SignedDuration::from_hours(24);

/// What a node remembers of its clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    /// The last reading.
    pub(crate) seen: Timestamp,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    leap: Option<Leap>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Leap {
    from: Timestamp,
    to: Timestamp,
    /// Whether this leap has undone an earlier one.
    #[serde(default)]
    corrects: bool,
}

impl Leap {
    /// Negative if the clock went back.
    fn length(self) -> SignedDuration {
        self.to.duration_since(self.from)
    }

    fn is_in_doubt(self, now: Timestamp) -> bool {
        now.duration_since(self.to) < DOUBT
    }
}

impl History {
    pub(crate) fn new(now: Timestamp) -> Self {
        Self { seen: now, leap: None }
    }

    /// Records a reading that was taken `elapsed` after the last one. Returns by how much the
    /// reading is ahead of the expected time.
    pub(crate) fn observe(&mut self, now: Timestamp, elapsed: SignedDuration) -> SignedDuration {
        let expected = self.seen.checked_add(elapsed).unwrap_or(now);
        let new = Leap { from: expected, to: now, corrects: false };
        let earlier = self.leap.filter(|leap| leap.is_in_doubt(expected));

        self.seen = now;
        self.leap = match earlier {
            _ if new.length().abs() < LEAP_MIN => earlier,
            Some(earlier) if (earlier.length() + new.length()).abs() <= OUTAGE_MAX => {
                Some(Leap { corrects: earlier.length().signum() != new.length().signum(), ..new })
            }
            // A short outage does not end the doubt about a wrong clock.
            Some(earlier) if new.length().is_positive() && earlier.is_in_doubt(now) => {
                Some(earlier)
            }
            _ => Some(new),
        };
        new.length()
    }

    /// The time that a recent leap has skipped.
    pub(crate) fn skipped(&self) -> Option<Range<Timestamp>> {
        let leap = self.leap.filter(|leap| leap.from < leap.to && leap.is_in_doubt(self.seen))?;
        Some(leap.from..leap.to)
    }

    /// The last reading, less the skipped time.
    pub(crate) fn expiry_time(&self) -> Timestamp {
        let Some(skipped) = self.skipped() else { return self.seen };
        let since_leap = self.seen.duration_since(skipped.end);
        skipped.start.checked_add(since_leap).unwrap_or(skipped.start)
    }

    /// The warning about a recent leap that an outage does not explain.
    pub(crate) fn warning(&self) -> Option<String> {
        let leap = self.leap.filter(|leap| !leap.corrects)?;
        let is_outage = leap.length().is_positive() && leap.length() <= OUTAGE_MAX;
        if is_outage || self.seen.duration_since(leap.to) >= WARNING {
            return None;
        }

        let (Leap { from, to, .. }, length) = (leap, format_span(leap.length().as_secs()));
        let (direction, advice) = match leap.length().is_positive() {
            true => ("ahead", "unless the node was off for that long, "),
            false => ("back", "unless that was a correction, "),
        };
        Some(format!(
            "this node's clock has jumped {length} {direction}, from {from:.0} to {to:.0}: {advice}set it with \
             `timedatectl set-ntp true`"
        ))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn days(count: i64) -> SignedDuration {
        SignedDuration::from_hours(24 * count)
    }

    fn day(number: i64) -> Timestamp {
        "2026-01-01T00:00:00Z".parse::<Timestamp>().unwrap() + days(number)
    }

    /// The history of a node that has last run on day 0, and then boots on each of these days.
    fn after_boots(boots: &[i64]) -> History {
        let mut history = History::new(day(0));
        for boot in boots {
            history.observe(day(*boot), SignedDuration::ZERO);
        }
        history
    }

    fn run(history: &mut History, time: SignedDuration) {
        history.observe(history.seen + time, time);
    }

    #[test]
    fn skipped_time_does_not_count_for_a_week() {
        let mut history = after_boots(&[365]);
        assert_eq!(history.expiry_time(), day(0));
        let warning = history.warning().unwrap();
        assert!(warning.contains("365 days ahead, from 2026-01-01T00:00:00Z to 2027"), "{warning}");

        run(&mut history, days(6));
        assert_eq!((history.expiry_time(), history.warning()), (day(6), None));

        run(&mut history, days(1));
        assert_eq!(history.expiry_time(), day(372));
    }

    #[test]
    fn a_correction_gets_no_warning() {
        let was_ahead = after_boots(&[365, 1]);
        assert_eq!((was_ahead.expiry_time(), was_ahead.warning()), (day(1), None));

        let warning = after_boots(&[-365]).warning().unwrap();
        assert!(warning.contains("365 days back"), "{warning}");
        // What was stored with the wrong time must not expire at once.
        let was_behind = after_boots(&[-365, 1]);
        assert_eq!((was_behind.expiry_time(), was_behind.warning()), (day(-365), None));
    }

    #[test]
    fn outages_get_no_warning_and_do_not_add_up() {
        let history = after_boots(&[5, 10, 15, 20]);
        assert_eq!((history.expiry_time(), history.warning()), (day(15), None));
    }

    #[test]
    fn an_outage_does_not_confirm_a_wrong_clock() {
        assert_eq!(after_boots(&[365, 367]).expiry_time(), day(2));
    }

    proptest! {
        #[test]
        fn no_reading_panics_or_lets_anything_expire_early(
            seconds in prop::collection::vec(Timestamp::MIN.as_second()..=Timestamp::MAX.as_second(), 1..6),
        ) {
            let mut history = History::new(day(0));
            for second in seconds {
                let now = Timestamp::from_second(second).unwrap();
                history.observe(now, SignedDuration::from_secs(5));
                drop(history.warning());
                prop_assert!(history.expiry_time() <= now);
            }
        }
    }
}
