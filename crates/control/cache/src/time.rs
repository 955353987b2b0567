//! The age of stored times, which a wrong clock may have written.

use std::ops::Range;

use jiff::{SignedDuration, Timestamp};

/// The clocks of nodes may differ by this much without counting as wrong.
const SKEW_MAX: SignedDuration = SignedDuration::from_hours(1);

/// Whether the time of an event is so far ahead that a clock was wrong then, or is wrong now.
pub fn is_in_future(time: Timestamp, now: Timestamp) -> bool {
    time.duration_since(now) > SKEW_MAX
}

/// How long ago an event was, for waits that delete nothing. A time in the future counts as equally
/// far in the past, or the wait would last until that date.
pub fn age(time: Timestamp, now: Timestamp) -> SignedDuration {
    let age = now.duration_since(time);
    if is_in_future(time, now) { age.abs() } else { age }
}

/// The time of an event, for waits that end in a deletion: moved so that the `skipped` time does
/// not count towards its age.
pub fn without_leap(time: Timestamp, skipped: Option<&Range<Timestamp>>) -> Timestamp {
    let Some(skipped) = skipped.filter(|skipped| time < skipped.end) else { return time };
    let before_leap = time.duration_since(skipped.start).min(SignedDuration::ZERO);
    skipped.end.checked_add(before_leap).unwrap_or(time)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hour(number: i64) -> Timestamp {
        Timestamp::from_second(number * 3600).unwrap()
    }

    #[test]
    fn only_times_far_in_the_future_count_as_past() {
        let hours = |time| age(hour(time), hour(100)).as_hours();
        assert_eq!([98, 101, 900].map(hours), [2, -1, 800]);
    }

    #[test]
    fn skipped_time_does_not_age_anything() {
        let moved = |time| without_leap(hour(time), Some(&(hour(100)..hour(900))));
        assert_eq!([98, 500, 901].map(moved), [898, 900, 901].map(hour));
    }
}
