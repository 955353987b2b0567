//! The WAL segment files that a recovery replays. They come from a backup that another node has
//! written, so only regular files count.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};

use pontoon_data_wire::wal_archive::Lsn;

const NAME_DIGITS: usize = 24;
/// Where the first page of a segment has the segment size, and the sizes that PostgreSQL allows.
const SEGMENT_BYTES_OFFSET: u64 = 32;
const SEGMENT_BYTES: std::ops::RangeInclusive<u64> = (1 << 20)..=(1 << 30);
const PAGE_BYTES: u64 = 8192;
/// The header of a page, and of the first page in a segment.
const SHORT_HEADER_BYTES: u64 = 24;
const LONG_HEADER_BYTES: u64 = 40;
const RECORD_BYTES: std::ops::RangeInclusive<u64> = 24..=(1 << 30);

/// Contiguous segments in one directory, zeroed after the position `to`.
#[derive(Debug)]
pub struct Segments {
    /// By the position at which each starts.
    files: BTreeMap<u64, PathBuf>,
    segment_bytes: u64,
    to: u64,
}

impl Segments {
    /// Moves the segments from `from` to `to` out of downloaded directories into a new one. Later
    /// downloads have the more complete version of a segment, or that of a later timeline. The last
    /// timeline's history file goes with them, if there is one. Blocking.
    pub fn collect(
        downloads: &[PathBuf],
        directory: &Path,
        Lsn(from): Lsn,
        Lsn(to): Lsn,
    ) -> io::Result<Self> {
        let found = find_segments(downloads)?;
        let first = found.values().next().ok_or_else(|| missing(from))?;
        let segment_bytes = read_u32(first, SEGMENT_BYTES_OFFSET)?;
        if !SEGMENT_BYTES.contains(&segment_bytes) || !segment_bytes.is_power_of_two() {
            return Err(invalid("the archive has an invalid WAL segment".to_owned()));
        }
        fs::create_dir(directory)?;
        fs::set_permissions(directory, Permissions::from_mode(0o755))?;

        let mut files = BTreeMap::new();
        let mut start = from - from % segment_bytes;
        while start < to {
            let number =
                format!("{:08X}{:08X}", start >> 32, (start & 0xFFFF_FFFF) / segment_bytes);
            let source = found.get(&number).ok_or_else(|| missing(start))?;
            let path = directory.join(source.file_name().unwrap_or_default());
            fs::rename(source, &path)?;
            fs::set_permissions(&path, Permissions::from_mode(0o644))?;

            let file = OpenOptions::new().write(true).open(&path)?;
            let length = file.metadata()?.len();
            let wanted = segment_bytes.min(to - start);
            if length < wanted {
                return Err(missing(start + length));
            }
            // A newer snapshot may have more WAL than was planned for.
            file.set_len(wanted)?;
            file.set_len(segment_bytes)?;
            files.insert(start, path);
            start = start.saturating_add(segment_bytes);
        }
        if let Some(last) = files.values().next_back() {
            collect_history(downloads, last)?;
        }
        Ok(Self { files, segment_bytes, to })
    }

    /// Fails unless a replay that has ended at this position has applied every complete record.
    /// PostgreSQL takes a damaged record for the end of the WAL. Blocking.
    pub fn check_end(&self, Lsn(end): Lsn) -> io::Result<()> {
        let record = end.saturating_add(header_bytes_at(end, self.segment_bytes));
        if record >= self.to {
            return Ok(());
        }

        // The server flushes whole pages, so the last record can be incomplete.
        let offset = record % self.segment_bytes;
        let file = self.files.get(&(record - offset)).ok_or_else(|| missing(record))?;
        let length = read_u32(file, offset)?;
        let pages = (record / PAGE_BYTES + 1)..self.to.div_ceil(PAGE_BYTES);
        let headers: u64 =
            pages.map(|page| header_bytes_at(page * PAGE_BYTES, self.segment_bytes)).sum();
        if RECORD_BYTES.contains(&length) && length + headers > self.to - record {
            return Ok(());
        }
        Err(invalid(format!(
            "PostgreSQL could only replay the archived WAL up to {}, instead of {}; choose an \
             earlier time",
            Lsn(end),
            Lsn(self.to)
        )))
    }
}

/// The length of the page header that begins at a position, if one does.
pub(crate) fn header_bytes_at(position: u64, segment_bytes: u64) -> u64 {
    if position.is_multiple_of(segment_bytes) {
        LONG_HEADER_BYTES
    } else if position.is_multiple_of(PAGE_BYTES) {
        SHORT_HEADER_BYTES
    } else {
        0
    }
}

/// Moves the history file of a segment's timeline next to that segment.
fn collect_history(downloads: &[PathBuf], segment: &Path) -> io::Result<()> {
    let name = format!("{:.8}.history", segment.file_name().unwrap_or_default().to_string_lossy());
    let found = regular_files(downloads)?.into_iter().rfind(|(other, _)| *other == name);
    let Some((_, source)) = found else { return Ok(()) };
    let path = segment.with_file_name(name);
    fs::rename(source, &path)?;
    fs::set_permissions(path, Permissions::from_mode(0o644))
}

/// The segment files, by their names without the timeline.
fn find_segments(downloads: &[PathBuf]) -> io::Result<BTreeMap<String, PathBuf>> {
    let mut found = BTreeMap::new();
    for (name, path) in regular_files(downloads)? {
        if name.len() == NAME_DIGITS && name.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            found.insert(name[8..].to_owned(), path);
        }
    }
    Ok(found)
}

/// The name and the path of each, in the order of the downloads.
fn regular_files(downloads: &[PathBuf]) -> io::Result<Vec<(String, PathBuf)>> {
    let mut found = Vec::new();
    for download in downloads {
        if !fs::symlink_metadata(download)?.is_dir() {
            continue;
        }
        for entry in fs::read_dir(download)? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                found.push((entry.file_name().into_string().unwrap_or_default(), entry.path()));
            }
        }
    }
    Ok(found)
}

fn read_u32(path: &Path, offset: u64) -> io::Result<u64> {
    let mut bytes = [0; 4];
    File::open(path)?.read_exact_at(&mut bytes, offset)?;
    Ok(u32::from_ne_bytes(bytes).into())
}

fn missing(position: u64) -> io::Error {
    invalid(format!("the archive lacks the WAL at {}; choose another time", Lsn(position)))
}

fn invalid(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Writes segments of 1 MiB in which every four bytes are the number `fill`.
    fn download(top: &Path, numbers: &[u64], fill: u32) -> PathBuf {
        let directory = top.join(fill.to_string());
        fs::create_dir(&directory).unwrap();
        for number in numbers {
            let mut bytes = fill.to_ne_bytes().repeat(1 << 18);
            bytes[32..36].copy_from_slice(&(1_u32 << 20).to_ne_bytes());
            fs::write(directory.join(format!("00000002{number:016X}")), bytes).unwrap();
        }
        directory
    }

    #[test]
    fn the_newest_version_of_each_needed_segment_is_kept() {
        let top = tempfile::tempdir().unwrap();
        let downloads = [download(top.path(), &[1, 2, 3], 1), download(top.path(), &[3, 4, 5], 2)];
        let wal = top.path().join("wal");
        let segments = Segments::collect(&downloads, &wal, Lsn(2 * MIB + 8), Lsn(4 * MIB + 104));

        let read = |path: &PathBuf| [100, 104].map(|offset| read_u32(path, offset).unwrap());
        let contents = Vec::from_iter(segments.unwrap().files.values().map(read));
        assert_eq!(contents, [[1, 1], [2, 2], [2, 0]]);
        assert_eq!(fs::read_dir(wal).unwrap().count(), 3);
    }

    #[test]
    fn a_later_timeline_replaces_the_segments_after_its_fork_and_brings_its_history() {
        let top = tempfile::tempdir().unwrap();
        let downloads = [download(top.path(), &[1, 2, 3], 1), download(top.path(), &[2], 2)];
        let [old, new] = [2, 3].map(|it| downloads[1].join(format!("{it:08X}0000000000000002")));
        fs::rename(old, new).unwrap();
        fs::write(downloads[0].join("00000002.history"), "").unwrap();
        fs::write(downloads[1].join("00000003.history"), "").unwrap();

        let wal = top.path().join("wal");
        Segments::collect(&downloads, &wal, Lsn(MIB), Lsn(3 * MIB)).unwrap();
        let entries = fs::read_dir(wal).unwrap();
        let mut names = Vec::from_iter(entries.map(|entry| entry.unwrap().file_name()));
        names.sort();
        assert_eq!(
            names,
            ["000000020000000000000001", "00000003.history", "000000030000000000000002"]
        );
    }

    #[test]
    fn a_link_is_a_missing_segment() {
        let top = tempfile::tempdir().unwrap();
        let downloads = [download(top.path(), &[1, 3], 1)];
        let [first, second] = [1, 2].map(|it| downloads[0].join(format!("00000002{it:016X}")));
        std::os::unix::fs::symlink(first, second).unwrap();

        let result = Segments::collect(&downloads, &top.path().join("wal"), Lsn(MIB), Lsn(4 * MIB));
        assert!(result.unwrap_err().to_string().contains("lacks the WAL at 0/200000"));
    }

    #[test]
    fn only_an_incomplete_record_may_be_left_after_a_replay() {
        let top = tempfile::tempdir().unwrap();
        // Every record has 9000 bytes.
        let downloads = [download(top.path(), &[1], 9000)];
        let to = MIB + 4 * PAGE_BYTES;
        let segments =
            Segments::collect(&downloads, &top.path().join("wal"), Lsn(MIB), Lsn(to)).unwrap();

        let is_complete = |left: u64| segments.check_end(Lsn(to - left)).is_ok();
        assert_eq!(
            [0, 8192, 9016, 9024, 20_000].map(is_complete),
            [true, true, true, false, false]
        );
    }
}
