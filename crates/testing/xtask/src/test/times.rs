//! Where the time of the tests goes.

use std::cmp::Reverse;
use std::fmt::Write;
use std::time::Duration;

/// How many of the slowest parts the summary names.
const SLOWEST_SHOWN: usize = 10;

/// The lines of the summary about parts of one kind, such as `programs`. Parts that took less than
/// a second are not worth a line.
pub(super) fn slowest(kind: &str, mut parts: Vec<(String, Duration)>) -> Option<String> {
    let total: Duration = parts.iter().map(|(_, time)| *time).sum();
    parts.retain(|(_, time)| time.as_secs() > 0);
    if parts.is_empty() {
        return None;
    }

    parts.sort_by_key(|(_, time)| Reverse(*time));
    let mut lines = format!("The slowest {kind}, of {} s in all:", total.as_secs());
    for (name, time) in parts.iter().take(SLOWEST_SHOWN) {
        write!(lines, "\n       {:>5} s  {name}", time.as_secs()).expect("a string can grow");
    }
    Some(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_parts_come_first_and_all_count_for_the_total() {
        let part = |name: &str, millis| (name.to_owned(), Duration::from_millis(millis));

        let lines = slowest("programs", vec![part("a", 2500), part("b", 600), part("c", 70_000)]);

        let expected =
            "The slowest programs, of 73 s in all:\n          70 s  c\n           2 s  a";
        assert_eq!(lines.as_deref(), Some(expected));
        assert_eq!(slowest("programs", vec![part("b", 600)]), None);
    }
}
