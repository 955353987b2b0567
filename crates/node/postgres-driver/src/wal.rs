//! Positions in the WAL, and how to find its end without SQL.

const PAGE_BYTES: u64 = 8192;
const PAGE_HEADER_BYTES: u64 = 24;
/// The first page of a segment has a longer header.
const SEGMENT_HEADER_BYTES: u64 = 40;
const ALIGNMENT: u64 = 8;
const SEGMENT_BYTES_MIN: u64 = 1 << 20;
const SEGMENT_BYTES_MAX: u64 = 1 << 30;

fn header_bytes(page: u64, segment_bytes: u64) -> u64 {
    if page.is_multiple_of(segment_bytes) { SEGMENT_HEADER_BYTES } else { PAGE_HEADER_BYTES }
}

/// Where the last record ends. An insert position skips the header of a new page.
pub(crate) fn end_before(inserted: u64, segment_bytes: u64) -> u64 {
    let page = inserted - inserted % PAGE_BYTES;
    if inserted - page == header_bytes(page, segment_bytes) { page } else { inserted }
}

pub(crate) fn format_position(position: u64) -> String {
    format!("{:X}/{:X}", position >> 32, position & u64::from(u32::MAX))
}

fn parse_position(text: &str) -> Option<u64> {
    let (high, low) = text.trim().split_once('/')?;
    let half = |text| u32::from_str_radix(text, 16).ok().map(u64::from);
    Some((half(high)? << 32) | half(low)?)
}

/// A part of the WAL that may have the last record.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Stretch {
    pub(crate) timeline: u32,
    pub(crate) start: u64,
    pub(crate) end: u64,
}

/// The WAL since the last checkpoint.
#[derive(Debug)]
pub(crate) struct Listing {
    pub(crate) segment_bytes: u64,
    /// The newest first. A standby gets a timeline's history before any of its records.
    pub(crate) stretches: Vec<Stretch>,
}

impl Listing {
    /// Reads the output of `list_wal`.
    pub(crate) fn parse(output: &str) -> Option<Self> {
        let all = |key: &'static str| {
            output.lines().filter_map(move |line| Some(line.strip_prefix(key)?.trim()))
        };
        let checkpoint = parse_position(all("Latest checkpoint location:").next()?)?;
        let segment_bytes = all("Bytes per WAL segment:").next()?.parse().ok()?;
        if !(SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&segment_bytes) {
            return None;
        }
        let first = all("Latest checkpoint's TimeLineID:").next()?.parse().ok()?;
        let histories = all("file:").filter_map(|name| name.strip_suffix(".history"));
        let newest = histories.filter_map(|name| u32::from_str_radix(name, 16).ok()).max();

        // Each line of a history has a timeline and its end.
        let forks = all("fork:").filter_map(|line| {
            let mut fields = line.split_whitespace();
            Some((fields.next()?.parse().ok()?, parse_position(fields.next()?)?))
        });
        let mut stretches = Vec::new();
        let mut start = checkpoint;
        for (timeline, fork) in forks.chain([(newest.unwrap_or(0).max(first), u64::MAX)]) {
            let ends = all("file:").filter_map(|name| segment_end(name, timeline, segment_bytes));
            let end = ends.max().unwrap_or(0).min(fork);
            if timeline >= first {
                stretches.extend((start < end).then_some(Stretch { timeline, start, end }));
                start = start.max(fork);
            }
        }
        stretches.reverse();
        Some(Self { segment_bytes, stretches })
    }
}

/// Where the file with this name ends, if it's a segment of the timeline.
fn segment_end(name: &str, timeline: u32, segment_bytes: u64) -> Option<u64> {
    let part = |at: usize| u32::from_str_radix(name.get(at..at + 8)?, 16).ok().map(u64::from);
    if name.len() != 24 || part(0)? != u64::from(timeline) {
        return None;
    }
    (part(8)? << 32).checked_add((part(16)? + 1) * segment_bytes)
}

/// Where the last record in the output of `pg_waldump` ends.
pub(crate) fn last_record_end(output: &str, segment_bytes: u64) -> Option<u64> {
    let line = output.lines().rfind(|line| line.starts_with("rmgr: "))?;
    let field = |name| line.split_once(name)?.1.split(',').next();
    let length: u32 = field("(rec/tot):")?.split_once('/')?.1.trim().parse().ok()?;
    let mut position = parse_position(field("lsn:")?).filter(|&start| start < u64::MAX / 2)?;

    let mut left = u64::from(length).next_multiple_of(ALIGNMENT);
    while left > 0 {
        if position.is_multiple_of(PAGE_BYTES) {
            position += header_bytes(position, segment_bytes);
        }
        let step = left.min(PAGE_BYTES - position % PAGE_BYTES);
        position += step;
        left -= step;
    }

    let is_switch = line.starts_with("rmgr: XLOG ") && field("desc:")?.trim() == "SWITCH";
    Some(if is_switch { position.next_multiple_of(segment_bytes) } else { position })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT: u64 = 16 << 20;

    #[test]
    fn an_insert_position_loses_the_header_of_an_empty_page() {
        for (inserted, end) in [
            (0x100_2018, 0x100_2000),
            (0x100_2028, 0x100_2028),
            (0x100_0028, 0x100_0000),
            (0x100_0030, 0x100_0030),
        ] {
            assert_eq!(end_before(inserted, SEGMENT), end);
        }
    }

    #[test]
    fn a_record_ends_after_its_alignment_and_the_headers_within_it() {
        for (manager, length, start, description, end) in [
            ("Heap", 54, "0/01000028", "INSERT off 1", 0x100_0060),
            ("Heap", 16, "0/01001FF0", "INSERT off 1", 0x100_2000),
            ("Heap", 24, "0/01001FF0", "INSERT off 1", 0x100_2020),
            ("Heap", 8200, "1/01FFFFF0", "INSERT off 1", 0x1_0200_2038),
            ("XLOG", 24, "0/01000028", "SWITCH ", 0x200_0000),
        ] {
            let line = format!(
                "rmgr: {manager:11} len (rec/tot):     24/{length:6}, tx:          0, \
                 lsn: {start}, prev 0/00000100, desc: {description}"
            );
            assert_eq!(last_record_end(&line, SEGMENT), Some(end), "{line}");
        }
        assert_eq!(last_record_end("", SEGMENT), None);
    }

    #[test]
    fn the_newest_timeline_with_a_segment_is_read_first() {
        let output = "Latest checkpoint location:  0/3000060\nLatest checkpoint's TimeLineID: 2\n\
            Bytes per WAL segment: 16777216\nfile: 000000020000000000000003\n\
            file: 000000020000000000000004\nfile: 00000003.history\n\
            file: 000000030000000000000004\nfile: 00000004.history\nfile: archive_status\n\
            fork: 1\t0/20000A0\tno target\nfork: \nfork: 2\t0/40000A0\tno\nfork: 3\t0/70000A0\tno";
        let expected = [
            Stretch { timeline: 3, start: 0x400_00A0, end: 0x500_0000 },
            Stretch { timeline: 2, start: 0x300_0060, end: 0x400_00A0 },
        ];
        assert_eq!(Listing::parse(output).unwrap().stretches, expected);
        assert_eq!(format_position(0x1_0400_00A0), "1/40000A0");
    }
}
