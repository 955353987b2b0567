//! An entry in the log format of CRI: time, stream, tag (`F` for full or `P` for partial), text, as
//! in `2026-11-23T05:30:08.123456789Z stdout F hello`. A long line is written as several entries,
//! all but the last one partial.

use std::borrow::Cow;

use pontoon_container::json_log;

/// An entry of a log file, which is converted if it is in Docker's format.
pub(super) fn in_cri_format(entry: &[u8]) -> Cow<'_, [u8]> {
    json_log::to_cri(entry).map_or(Cow::Borrowed(entry), Cow::Owned)
}

/// A log entry.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ContainerLogEntry<'a> {
    pub time: &'a [u8],
    pub stream: &'a [u8],
    /// Whether the entry ends its line: the tag is `F`.
    pub ends_line: bool,
    pub text: &'a [u8],
}

impl<'a> ContainerLogEntry<'a> {
    /// Parses an entry; `None` if it is malformed.
    pub(super) fn parse(entry: &'a [u8]) -> Option<Self> {
        let mut parts = entry.splitn(4, |&b| b == b' ');
        let (time, stream, tag) = (parts.next()?, parts.next()?, parts.next()?);
        let ends_line = match tag {
            b"F" => true,
            b"P" => false,
            _ => return None,
        };
        Some(Self { time, stream, ends_line, text: parts.next().unwrap_or_default() })
    }

    /// Whether it was written at `since` or later. An invalid time counts as later.
    pub(super) fn is_at_or_after(&self, since: jiff::Timestamp) -> bool {
        let time =
            std::str::from_utf8(self.time).ok().and_then(|t| t.parse::<jiff::Timestamp>().ok());
        time.is_none_or(|time| time >= since)
    }

    /// Appends the timestamp and a space to `out`.
    pub(super) fn write_time(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.time);
        out.push(b' ');
    }

    /// Appends the text to `out`, with a line break if the entry ends its line.
    pub(super) fn write_text(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.text);
        if self.ends_line {
            out.push(b'\n');
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::{any, proptest};

    #[test]
    fn entries_of_the_runtime_are_parsed() {
        let entry = ContainerLogEntry::parse(b"2026-11-23T05:30:08.123456789Z stdout F hello  you")
            .unwrap();
        assert_eq!((entry.text, entry.ends_line), (&b"hello  you"[..], true));
        let mut out = Vec::new();
        entry.write_time(&mut out);
        entry.write_text(&mut out);
        assert_eq!(out, b"2026-11-23T05:30:08.123456789Z hello  you\n");
        assert!(entry.is_at_or_after("2026-11-23T05:30:08Z".parse().unwrap()));
        assert!(!entry.is_at_or_after("2026-11-23T05:30:09Z".parse().unwrap()));
        let partial = ContainerLogEntry::parse(b"t stderr P x").unwrap();
        assert!(!partial.ends_line);
        assert_eq!(ContainerLogEntry::parse(b"t stdout F").map(|entry| entry.text), Some(&b""[..]));
        assert_eq!(ContainerLogEntry::parse(b"nonsense"), None);
    }

    proptest! {
        #[test]
        fn parsing_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
            let parsed = ContainerLogEntry::parse(&bytes);
            assert!(parsed.is_none_or(|entry| entry.text.len() < bytes.len()));
        }
    }
}
