//! Timestamps and durations as text.

use jiff::SignedDuration;
use jiff::civil::{Date, DateTime, Time};
use pontoon_go_compat::duration::GoDuration;

pub(crate) const NANOS_PER_SECOND: i64 = 1_000_000_000;
pub(crate) const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// The units of a schema's durations: short names, the beginning of the long one, and nanoseconds.
const UNITS: [(&[&str], &str, i64); 8] = [
    (&["ns"], "nano", 1),
    (&["us", "\u{b5}s"], "micro", 1_000),
    (&["ms"], "milli", 1_000_000),
    (&["s"], "sec", NANOS_PER_SECOND),
    (&["m"], "min", 60 * NANOS_PER_SECOND),
    (&["h", "hr"], "hour", 3_600 * NANOS_PER_SECOND),
    (&["d"], "day", 86_400 * NANOS_PER_SECOND),
    (&["w", "wk"], "week", 604_800 * NANOS_PER_SECOND),
];

/// A later or earlier time, if it lies in the years 1 to 9999.
pub(crate) fn shift(time: DateTime, by: SignedDuration) -> Option<DateTime> {
    time.checked_add(by).ok().filter(|time| time.year() >= 1)
}

/// The three numbers of a text such as `23:59:59`, of which the last two have two digits.
fn three_numbers(text: &str, separator: char, first_digits: usize) -> Option<(i16, i8, i8)> {
    let mut parts = text.splitn(3, separator);
    let mut next = |digits: usize| {
        parts.next().filter(|part| part.len() == digits && part.bytes().all(|b| b.is_ascii_digit()))
    };
    Some((next(first_digits)?.parse().ok()?, next(2)?.parse().ok()?, next(2)?.parse().ok()?))
}

/// Parses `2006-01-02`.
pub(crate) fn parse_date(text: &str) -> Option<Date> {
    let (year, month, day) = three_numbers(text, '-', 4)?;
    Date::new(year, month, day).ok()
}

/// Parses `15:04:05`.
pub(crate) fn parse_clock(text: &str) -> Option<Time> {
    let (hour, minute, second) = three_numbers(text, ':', 2)?;
    Time::new(hour.try_into().ok()?, minute, second, 0).ok()
}

/// The seconds of `Z` or `+07:00`. Hours and minutes may have any two digits.
pub(crate) fn parse_offset(text: &str) -> Option<i64> {
    let digit = |byte: &u8| byte.is_ascii_digit().then(|| i64::from(byte - b'0'));
    match text.as_bytes() {
        b"Z" => Some(0),
        [sign @ (b'+' | b'-'), a, b, b':', c, d] => {
            let minutes = (digit(a)? * 10 + digit(b)?) * 60 + digit(c)? * 10 + digit(d)?;
            Some(minutes * if *sign == b'-' { -60 } else { 60 })
        }
        _ => None,
    }
}

/// Parses a time as in RFC 3339, and converts it to UTC.
pub(crate) fn parse_timestamp(text: &str) -> Option<DateTime> {
    let (date, rest) = text.split_once('T')?;
    let (clock, mut zone) = rest.split_at_checked(8)?;
    let mut nanos = 0;
    if let Some(rest) = zone.strip_prefix(['.', ',']) {
        let fraction;
        (fraction, zone) = rest.split_at(rest.bytes().take_while(u8::is_ascii_digit).count());
        let digits = fraction.len().min(9);
        nanos = fraction[..digits].parse::<i64>().ok()? * 10_i64.pow(9 - digits as u32);
    }
    let offset = parse_offset(zone).filter(|seconds| seconds.abs() <= 25 * 3_600)?;
    let local = parse_date(date)?.to_datetime(parse_clock(clock)?);
    shift(local, SignedDuration::from_nanos(nanos - offset * NANOS_PER_SECOND))
}

/// Parses a string of the format `date` or `date-time`.
pub(crate) fn parse_schema_timestamp(text: &str) -> Option<DateTime> {
    parse_timestamp(text)
        .or_else(|| parse_date(text).map(|date| date.to_datetime(Time::midnight())))
        .or_else(|| parse_timestamp(&text.to_ascii_uppercase()))
        .or_else(|| parse_timestamp(&format!("{text}Z")))
}

/// Parses a duration as Go writes it, to nanoseconds.
pub(crate) fn parse_duration(text: &str) -> Option<i64> {
    text.parse::<GoDuration>().ok().map(|duration| duration.nanos)
}

/// Parses a string of the format `duration`: Go's, or any text that has a number with a known
/// unit, such as `3 days`.
pub(crate) fn parse_schema_duration(text: &str) -> Option<i64> {
    if let Some(nanos) = parse_duration(text) {
        return Some(nanos);
    }
    let (mut total, mut rest) = (None, text);
    while let Some(start) = rest.find(|c: char| c.is_ascii_digit()) {
        let (number, after) = take(&rest[start..], |c| c.is_ascii_digit());
        let after = after.trim_start_matches(|c: char| c.is_ascii_whitespace());
        let unit;
        (unit, rest) = take(after, |c| c.is_ascii_alphabetic() || c == '\u{b5}');
        if unit.is_empty() {
            continue;
        }
        let (number, unit) = (number.parse::<i64>().ok()?, unit.to_ascii_lowercase());
        let found =
            UNITS.iter().find(|(short, long, _)| short.contains(&&*unit) || unit.starts_with(long));
        if let Some((_, _, nanos)) = found {
            total = Some(number.saturating_mul(*nanos).saturating_add(total.unwrap_or(0)));
        }
    }
    total
}

/// The characters at the start of a text that pass a test, and the rest.
fn take(text: &str, test: fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !test(c)).unwrap_or(text.len()))
}

pub(crate) fn format_timestamp(time: DateTime) -> String {
    format!("{time}Z")
}

/// A duration in seconds: `90.5s`.
pub(crate) fn format_duration(nanos: i64) -> String {
    format!("{}s", SignedDuration::from_nanos(nanos).as_secs_f64())
}
