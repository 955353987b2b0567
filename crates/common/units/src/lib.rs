//! How our own messages print sizes and durations, and how our own options spell durations. APIs
//! and output that imitate other programs have their formats.

use jiff::{SignedDuration, Span, SpanRelativeTo};

/// Parses a duration such as `500ms`, `1h30m` or `7d`; `0` needs no unit. A day has 24 hours. The
/// result can be negative, so check its range.
#[must_use]
pub fn parse_duration(text: &str) -> Option<SignedDuration> {
    if text == "0" {
        return Some(SignedDuration::ZERO);
    }
    text.parse::<Span>().ok()?.to_duration(SpanRelativeTo::days_are_24_hours()).ok()
}

/// Like [`parse_duration`], for a whole number of seconds.
#[must_use]
pub fn parse_seconds(text: &str) -> Option<i64> {
    let duration = parse_duration(text)?;
    (duration.subsec_nanos() == 0).then(|| duration.as_secs())
}

/// `512 B`, `64 MiB`, `1.5 GiB`; rounded down.
#[must_use]
pub fn format_size(bytes: u64) -> String {
    let units = [("TiB", 40_u32), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    let (unit, shift) = units.into_iter().find(|(_, shift)| bytes >> shift > 0).unwrap_or(("B", 0));
    format!("{} {unit}", ((u128::from(bytes) * 10) >> shift) as f64 / 10.0)
}

/// `64 MiB of 1.5 GiB`, or `64 MiB` if the total is unknown.
#[must_use]
pub fn format_progress(bytes: u64, total: Option<u64>) -> String {
    match total {
        Some(total) => format!("{} of {}", format_size(bytes), format_size(total)),
        None => format_size(bytes),
    }
}

/// `90 s`, `5 minutes`, `365 days`; rounded, and without a sign.
#[must_use]
pub fn format_span(seconds: i64) -> String {
    let seconds = seconds.unsigned_abs();
    let rounded = |unit: u64| (seconds + unit / 2) / unit;
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} minutes", rounded(60)),
        7_200..172_800 => format!("{} hours", rounded(3_600)),
        _ => format!("{} days", rounded(86_400)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_has_units_of_a_fixed_length() {
        for (text, seconds) in [
            ("0", Some(0)),
            ("90s", Some(90)),
            ("1h30m", Some(5_400)),
            ("1.5h", Some(5_400)),
            ("1w1d", Some(691_200)),
            ("90", None),
            ("1500ms", None),
            ("1mo", None),
            ("99999999999d", None),
        ] {
            assert_eq!(parse_seconds(text), seconds, "{text}");
        }
    }

    #[test]
    fn a_size_has_at_most_one_decimal() {
        let sizes = [0, 1_023, 1_024, (1 << 20) - 1, 3 << 29].map(format_size);
        assert_eq!(sizes, ["0 B", "1023 B", "1 KiB", "1023.9 KiB", "1.5 GiB"]);
    }

    #[test]
    fn a_span_has_at_least_two_of_its_unit() {
        let spans = [-119, 120, 7_200, 172_800].map(format_span);
        assert_eq!(spans, ["119 s", "2 minutes", "2 hours", "2 days"]);
    }
}
