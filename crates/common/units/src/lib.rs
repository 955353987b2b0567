//! How our own messages print sizes and spans of time. Output that imitates `kubectl` or `docker`
//! has their formats.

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
