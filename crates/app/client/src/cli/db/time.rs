//! The times that `pontoon db restore --time` accepts.

use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp, Zoned};

const EXAMPLES: &str = "write a time such as 14:02, '10m ago', '2027-01-03 14:02:30' or \
                        2027-01-03T14:02:30Z";

/// `None` is the latest time that can be recovered.
#[derive(Clone, Copy)]
pub struct RestoreTime(pub Option<Timestamp>);

pub(super) fn restore_time(text: &str) -> Result<RestoreTime, String> {
    match text {
        "latest" => Ok(RestoreTime(None)),
        _ => past_time(text.trim(), &Zoned::now()).map(|time| RestoreTime(Some(time))),
    }
}

/// A time without an offset is in the time zone of `now`.
fn past_time(text: &str, now: &Zoned) -> Result<Timestamp, String> {
    let (civil, now) = match ["UTC", "utc", "Z"].iter().find_map(|end| text.strip_suffix(*end)) {
        Some(civil) => (civil.trim_end(), now.with_time_zone(TimeZone::UTC)),
        None => (text, now.clone()),
    };

    let time = if let Ok(time) = text.parse::<Timestamp>() {
        Some(time)
    } else if let Some(time) = time_of_day(civil) {
        most_recent(time, &now)
    } else if let Some(date) = date_and_time(civil) {
        let time = now.time_zone().to_ambiguous_timestamp(date).unambiguous();
        Some(time.map_err(|_| {
            "the clocks changed at that time; add an offset, such as +01:00".to_owned()
        })?)
    } else {
        time_ago(text, &now)
    };

    match time {
        Some(time) if time > now.timestamp() => {
            Err(format!("that is in the future; it's now {}", now.strftime("%F %T%:z")))
        }
        Some(time) => Ok(time),
        None => Err(EXAMPLES.to_owned()),
    }
}

/// jiff's parser alone would ignore an offset, and read `2027` as 20:27.
fn time_of_day(text: &str) -> Option<Time> {
    let (hour, rest) = text.split_once(':')?;
    let is_plain = text.chars().all(|c| c.is_ascii_digit() || ":.".contains(c));
    format!("{hour:0>2}:{rest}").parse().ok().filter(|_| is_plain && !hour.is_empty())
}

/// A date alone is the start of that day.
fn date_and_time(text: &str) -> Option<DateTime> {
    let (date, time) = text.split_once([' ', 'T']).unwrap_or((text, "00:00"));
    let date: jiff::civil::Date = date.parse().ok()?;
    Some(date.to_datetime(time_of_day(time)?))
}

/// When the clocks change, a day has some times twice, or not at all.
fn most_recent(time: Time, now: &Zoned) -> Option<Timestamp> {
    let zone = now.time_zone();
    let days = std::iter::successors(Some(now.date()), |day| day.yesterday().ok()).take(3);
    let candidates = days.flat_map(|day| {
        let ambiguous = zone.to_ambiguous_timestamp(day.to_datetime(time));
        [ambiguous.earlier(), ambiguous.later()]
    });
    candidates
        .flatten()
        .filter(|found| *found <= now.timestamp() && zone.to_datetime(*found).time() == time)
        .max()
}

/// `10m ago`, `2 hours ago`, or just `10m` as in `logs --since`.
fn time_ago(text: &str, now: &Zoned) -> Option<Timestamp> {
    // jiff would read a mistyped time, such as 25:00:00, as a duration.
    let span: Span = text.parse().ok().filter(|_| !text.contains(':'))?;
    let time = now.checked_sub(span.abs()).ok()?.timestamp();
    // The fraction would come from the clock, not from the user.
    Timestamp::from_second(time.as_second()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a time in Berlin, where the clocks change on 28 March and 31 October 2027.
    fn parse(text: &str, now: &str) -> Result<String, String> {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let now = now.parse::<Timestamp>().unwrap().to_zoned(zone);
        past_time(text, &now).map(|time| time.to_string())
    }

    #[test]
    fn a_time_is_local_unless_it_has_an_offset() {
        for (text, expected) in [
            ("14:02", "2027-01-03T13:02:00Z"),
            ("9:05:01.5", "2027-01-03T08:05:01.5Z"),
            ("17:00", "2027-01-02T16:00:00Z"),
            ("14:02 UTC", "2027-01-03T14:02:00Z"),
            ("2027-01-02", "2027-01-01T23:00:00Z"),
            ("2027-01-02 14:02", "2027-01-02T13:02:00Z"),
            ("2027-01-02 14:02:30 UTC", "2027-01-02T14:02:30Z"),
            ("2027-01-02T14:02:30Z", "2027-01-02T14:02:30Z"),
            ("2027-01-02 14:02:30.123456-05", "2027-01-02T19:02:30.123456Z"),
            ("10m ago", "2027-01-03T14:50:00Z"),
            ("1 day 2 hours ago", "2027-01-02T13:00:00Z"),
            ("90s", "2027-01-03T14:58:30Z"),
        ] {
            assert_eq!(parse(text, "2027-01-03T15:00Z").as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn a_relative_time_has_whole_seconds() {
        assert_eq!(parse("10m ago", "2027-01-03T15:00:00.3Z").unwrap(), "2027-01-03T14:50:00Z");
    }

    #[test]
    fn unclear_and_future_times_are_rejected() {
        for text in ["", "14", "2027", ":30", "25:00:00", "14:02+02", "2027-01-02 14:02 EST"] {
            assert_eq!(parse(text, "2027-01-03T15:00Z"), Err(EXAMPLES.to_owned()), "{text}");
        }
        assert!(parse("2027-01-03 16:01", "2027-01-03T15:00Z").unwrap_err().contains("future"));
    }

    #[test]
    fn a_clock_change_is_not_guessed_wrong() {
        assert_eq!(parse("2:30", "2027-10-31T01:00Z").unwrap(), "2027-10-31T00:30:00Z");
        assert_eq!(parse("2:30", "2027-10-31T12:00Z").unwrap(), "2027-10-31T01:30:00Z");
        assert_eq!(parse("2:30", "2027-03-28T12:00Z").unwrap(), "2027-03-27T01:30:00Z");
        assert!(parse("2027-10-31 02:30", "2027-11-01T00:00Z").unwrap_err().contains("offset"));
    }
}
