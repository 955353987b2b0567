//! The spellings of a [`PastTime`].

use std::fmt;

use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::temporal::DateTimeParser;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{SignedDuration, Span, Timestamp};
use pontoon_units::parse_duration;

use super::{PastTime, Spelling, format_in};

const EXAMPLES: &str = "a time such as 1h, '2 days ago', 14:02, 'yesterday 14:02', 2027-01-03, \
                        '2027-01-03 14:02' or '2027-01-03 14:02 UTC'";

/// Why a text isn't a time. clap prints the text in front of the message.
#[derive(Debug, PartialEq, Eq)]
pub enum TimeError {
    Unknown,
    UnknownBackup,
    NoSuchDate(String),
    NoSuchTime(String),
    UnknownZone(String),
    NoLocalZone,
    /// The clocks went forward. The fields are the two times that the user may mean.
    Skipped(String, String),
    /// The clocks went back.
    Repeated(String, String),
    Future {
        now: String,
    },
}

impl fmt::Display for TimeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown => write!(f, "write {EXAMPLES}"),
            Self::UnknownBackup => {
                write!(f, "write latest, an ID from `pontoon backup ls`, or {EXAMPLES}")
            }
            Self::NoSuchDate(date) => {
                write!(f, "{date} is not a date; write YEAR-MONTH-DAY, such as 2027-01-31")
            }
            Self::NoSuchTime(time) => {
                write!(f, "{time} is not a time of day; write one from 00:00 to 23:59:59")
            }
            Self::UnknownZone(zone) => write!(
                f,
                "this computer doesn't know the time zone {zone}; write UTC, or an offset such as \
                 +01:00"
            ),
            Self::NoLocalZone => f.write_str(
                "can't find this computer's time zone; check $TZ, or add UTC or an offset such as \
                 +01:00 to the time",
            ),
            Self::Skipped(earlier, later) => write!(
                f,
                "the clocks went forward and skipped that time; write '{earlier}' or '{later}'"
            ),
            Self::Repeated(earlier, later) => write!(
                f,
                "the clocks went back, so that time occurred twice; write '{earlier}' for the \
                 first, or '{later}' for the second"
            ),
            Self::Future { now } => write!(f, "that is in the future; it's now {now}"),
        }
    }
}

impl std::error::Error for TimeError {}

pub(super) struct Clock {
    pub now: Timestamp,
    /// `None` if the computer has a zone that can't be loaded.
    pub zone: Option<TimeZone>,
}

impl Clock {
    pub(super) fn system() -> Self {
        // A minimal server or container has no zone files, and is on UTC unless $TZ says otherwise.
        let name = std::env::var_os("TZ").unwrap_or_default();
        let is_utc = cfg!(unix) && ["", "UTC", "Etc/UTC"].iter().any(|utc| name == *utc);
        let zone = TimeZone::try_system().ok().or(is_utc.then_some(TimeZone::UTC));
        Self { now: Timestamp::now(), zone }
    }
}

pub(super) fn past_time(text: &str, clock: &Clock) -> Result<PastTime, TimeError> {
    let text = text.trim();
    let found =
        |time, day_end, spelling| Ok(PastTime { text: text.into(), time, day_end, spelling });
    if let Ok(time) = text.parse() {
        return found(time, None, Spelling::WithZone);
    }
    if let Some(time) = time_ago(text, clock.now) {
        return found(time, None, Spelling::Ago(clock.now.duration_since(time)));
    }

    let (civil, zone) = split_zone(text)?;
    let spelling = if zone.is_some() { Spelling::WithZone } else { Spelling::Local };
    let zone = zone.or_else(|| clock.zone.clone()).ok_or(TimeError::NoLocalZone)?;
    let today = zone.to_datetime(clock.now).date();
    if is_time_of_day(civil) && civil.contains(':') {
        return found(most_recent(time_of_day(civil)?, &zone, clock.now)?, None, spelling);
    }

    let (date, rest) = split_date(civil, today)?;
    if rest.is_empty() {
        let (start, end) = whole_day(date, &zone).map_err(|_| TimeError::Unknown)?;
        return found(start, Some(end), spelling);
    }
    found(unambiguous(date.to_datetime(time_of_day(rest)?), &zone)?, None, spelling)
}

/// `10m`, `10m ago` or `2 hours ago`. A day has 24 hours, as in every duration.
fn time_ago(text: &str, now: Timestamp) -> Option<Timestamp> {
    if text.eq_ignore_ascii_case("now") {
        return Some(now);
    }
    // jiff would read a time of day, such as 12:30:00, as a duration.
    if text.contains(':') {
        return None;
    }
    if let Some(age) = parse_duration(text) {
        return now.checked_sub(age.abs()).ok();
    }
    // Months and years have no fixed length.
    let span: Span = text.parse().ok()?;
    Some(now.to_zoned(TimeZone::UTC).checked_sub(span.abs()).ok()?.timestamp())
}

/// Takes `UTC`, `Z`, an offset or a name like `Europe/Berlin` off the end. Abbreviations aren't
/// zones: IST is used in India, Ireland and Israel.
fn split_zone(text: &str) -> Result<(&str, Option<TimeZone>), TimeError> {
    let unknown = |zone: &str| TimeError::UnknownZone(zone.to_owned());
    let in_brackets = text.strip_suffix(']').and_then(|text| text.rsplit_once('['));
    let last_word = text.rsplit_once(' ').filter(|(_, word)| {
        word.contains('/') && word.starts_with(|c: char| c.is_ascii_alphabetic())
    });
    if let Some((civil, name)) = in_brackets.or(last_word) {
        let zone = DateTimeParser::new().parse_time_zone(name).map_err(|_| unknown(name))?;
        return Ok((civil.trim_end(), Some(zone)));
    }

    let in_utc = ["UTC", "utc", "GMT", "Z", "z"].iter().find_map(|end| text.strip_suffix(*end));
    let text = in_utc.unwrap_or(text).trim_end();
    // The hyphens of a date don't start an offset.
    let offset_start = text.rfind(['+', '-']).filter(|start| {
        let (civil, offset) = text.split_at(*start);
        civil.contains(':') || civil.ends_with(' ') || offset.starts_with('+')
    });
    match offset_start.map(|start| text.split_at(start)) {
        Some((civil, offset)) => {
            let zone = DateTimeParser::new().parse_time_zone(offset);
            Ok((civil.trim_end(), Some(zone.map_err(|_| TimeError::Unknown)?)))
        }
        None => Ok((text, in_utc.map(|_| TimeZone::UTC))),
    }
}

/// Returns the date at the start of a text, and the rest.
fn split_date(text: &str, today: Date) -> Result<(Date, &str), TimeError> {
    let (word, rest) = text.split_once(' ').unwrap_or((text, ""));
    if word.eq_ignore_ascii_case("today") {
        return Ok((today, rest.trim_start()));
    }
    if word.eq_ignore_ascii_case("yesterday") {
        return Ok((today.yesterday().map_err(|_| TimeError::Unknown)?, rest.trim_start()));
    }

    let (date, rest) = text.split_once([' ', 'T', 't']).unwrap_or((text, ""));
    let is_numeric = date.chars().all(|c| c.is_ascii_digit() || "-/.".contains(c));
    match date.parse() {
        Ok(date) if is_numeric => Ok((date, rest.trim_start())),
        _ if is_numeric && date.matches(['-', '/', '.']).count() == 2 => {
            Err(TimeError::NoSuchDate(date.to_owned()))
        }
        _ => Err(TimeError::Unknown),
    }
}

/// jiff's parser alone would ignore an offset.
fn is_time_of_day(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_digit())
        && text.chars().all(|c| c.is_ascii_digit() || ":.,".contains(c))
}

fn time_of_day(text: &str) -> Result<Time, TimeError> {
    if !is_time_of_day(text) {
        return Err(TimeError::Unknown);
    }
    let padding = if text.find(':') == Some(1) { "0" } else { "" };
    format!("{padding}{text}").parse().map_err(|_| TimeError::NoSuchTime(text.to_owned()))
}

/// The first and the last second of a day. In some zones, the clocks change at midnight.
fn whole_day(date: Date, zone: &TimeZone) -> Result<(Timestamp, Timestamp), jiff::Error> {
    let start = |date: Date| zone.to_timestamp(date.to_datetime(Time::midnight()));
    Ok((start(date)?, start(date.tomorrow()?)?.checked_sub(SignedDuration::from_secs(1))?))
}

/// Today's time if it has passed, and otherwise yesterday's.
fn most_recent(time: Time, zone: &TimeZone, now: Timestamp) -> Result<Timestamp, TimeError> {
    let today = zone.to_datetime(now).date();
    let candidates = zone.to_ambiguous_timestamp(today.to_datetime(time));
    // The earlier one, if the time occurs twice.
    let has_passed = candidates.compatible().is_ok_and(|first| first <= now);
    let day = if has_passed { today } else { today.yesterday().map_err(|_| TimeError::Unknown)? };
    unambiguous(day.to_datetime(time), zone)
}

fn unambiguous(time: DateTime, zone: &TimeZone) -> Result<Timestamp, TimeError> {
    let at = |offset: Offset| offset.to_timestamp(time).map_err(|_| TimeError::Unknown);
    let shown = |offset| at(offset).map(|time| format_in(time, zone));
    match zone.to_ambiguous_timestamp(time).offset() {
        AmbiguousOffset::Unambiguous { offset } => at(offset),
        AmbiguousOffset::Gap { before, after } => {
            Err(TimeError::Skipped(shown(after)?, shown(before)?))
        }
        AmbiguousOffset::Fold { before, after } => {
            Err(TimeError::Repeated(shown(before)?, shown(after)?))
        }
    }
}
