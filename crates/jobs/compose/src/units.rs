//! Durations and numbers as Compose files write them.

use pontoon_go_compat::decimal;
use pontoon_go_compat::duration::parse_nanos;

/// A day, in nanoseconds.
const DAY: u64 = 24 * 3600 * 1_000_000_000;

/// A duration such as `1m30s`, in nanoseconds. It has no sign, and may have days and weeks.
pub(crate) fn duration(text: &str) -> Option<i64> {
    // Only the first number may begin with its decimal point.
    if text.match_indices('.').any(|(at, _)| text[..at].ends_with(char::is_alphabetic)) {
        return None;
    }
    i64::try_from(parse_nanos(text.trim(), &[("d", DAY), ("w", 7 * DAY)])?).ok()
}

/// A number of CPUs such as `0.5`, in billionths.
pub(crate) fn cpus(text: &str) -> Option<i64> {
    i64::try_from(decimal::multiply(text.trim(), 1_000_000_000)?).ok()
}

/// A number as YAML writes it: also octal, as in `0440`, and hexadecimal.
pub(crate) fn integer(text: &str) -> Option<i64> {
    let text = text.trim().replace('_', "");
    let (text, sign) = match text.strip_prefix('-') {
        Some(text) => (text, -1),
        None => (text.strip_prefix('+').unwrap_or(&text), 1),
    };
    let (digits, radix) = match text.as_bytes() {
        [b'0', b'x' | b'X', ..] => (&text[2..], 16),
        [b'0', b'o' | b'O', ..] => (&text[2..], 8),
        [b'0', b'b' | b'B', ..] => (&text[2..], 2),
        [b'0', _, ..] => (&text[1..], 8),
        _ => (text, 10),
    };
    let is_number = digits.chars().all(|c| c.is_digit(radix));
    i64::from_str_radix(digits, radix).ok().filter(|_| is_number).map(|number| sign * number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_those_of_go() {
        for (text, nanoseconds) in [
            ("10s", Some(10_000_000_000)),
            ("1m30s", Some(90_000_000_000)),
            ("1.5h", Some(5_400_000_000_000)),
            ("500ms", Some(500_000_000)),
            ("5us1ns", Some(5001)),
            ("1w1d", Some(691_200_000_000_000)),
            ("1m.5s", None),
            ("0", Some(0)),
            ("", None),
            ("10", None),
            ("s", None),
            ("-1s", None),
            ("1x", None),
            ("99999999999h", None),
        ] {
            assert_eq!(duration(text), nanoseconds, "{text}");
        }
    }

    #[test]
    fn cpus_are_billionths() {
        assert_eq!(
            [cpus("0.50"), cpus("2"), cpus("x")],
            [Some(500_000_000), Some(2_000_000_000), None]
        );
    }

    #[test]
    fn numbers_are_those_of_yaml() {
        for (text, number) in [
            ("0440", Some(0o440)),
            ("0o440", Some(0o440)),
            ("0x1f", Some(31)),
            ("1_000", Some(1000)),
            ("-5", Some(-5)),
            ("0", Some(0)),
            ("08", None),
            ("+-5", None),
            ("", None),
            ("1.5", None),
        ] {
            assert_eq!(integer(text), number, "{text}");
        }
    }
}
