//! A container's log file in the CRI format, with a size limit and rotation. A line is
//! `2026-11-23T05:30:08.123456789Z stdout F text`, where `F` is a full line and `P` a part of one.
//! Docker's containers have [another format](crate::json_log).

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use super::log_error;
use crate::compressed_log::CompressedCopy;
use crate::json_log::{self, LogAttributes};
use crate::spec::LogConfig;

/// Longer lines are split into parts; the last one is tagged `F`. An unterminated last line is
/// tagged `P`.
const MAX_LINE: usize = 16 << 10;
const DEFAULT_MAX_BYTES: u64 = 10 << 20;
const DEFAULT_MAX_FILES: u32 = 5;

/// An output stream of a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OutputStream {
    Stdout,
    Stderr,
}

impl OutputStream {
    fn name(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
        }
    }
}

/// Appends an entry to `text`: in JSON with these attributes, or else in the format of CRI.
/// `output` includes its line break, unless it is a part of a line.
fn append_entry(
    text: &mut Vec<u8>,
    json: Option<&LogAttributes>,
    time: &str,
    stream: OutputStream,
    output: &[u8],
) {
    if let Some(attributes) = json {
        return json_log::append(text, time, stream.name(), attributes, output);
    }

    let (tag, line) = output.strip_suffix(b"\n").map_or((" P ", output), |line| (" F ", line));
    for piece in [time.as_bytes(), b" ", stream.name().as_bytes(), tag.as_bytes(), line, b"\n"] {
        text.extend_from_slice(piece);
    }
}

/// The log of a container. On a full disk output is lost, but the container is never blocked.
#[derive(Debug)]
pub(super) struct ContainerLog {
    /// `None` discards the output.
    path: Option<PathBuf>,
    file: Option<File>,
    size: u64,
    /// Set for a log in JSON.
    json: Option<LogAttributes>,
    /// Whether rotated files are compressed.
    compresses: bool,
    /// Replaces the file when it is rotated. A file that an earlier run has begun stays plain.
    copy: Option<CompressedCopy>,
    max_bytes: u64,
    max_files: u32,
    /// The incomplete line of each stream.
    pending: [Vec<u8>; 2],
}

impl ContainerLog {
    pub(super) fn open(
        config: &LogConfig,
        json: Option<LogAttributes>,
        compresses: bool,
    ) -> io::Result<Self> {
        let or_default = |value: u64, default| if value == 0 { default } else { value };
        let mut log = Self {
            path: config.path.clone(),
            file: None,
            size: 0,
            json,
            compresses,
            copy: None,
            max_bytes: or_default(config.max_bytes, DEFAULT_MAX_BYTES),
            max_files: or_default(config.max_files.into(), DEFAULT_MAX_FILES.into()) as u32,
            pending: Default::default(),
        };
        if let Some(dir) = config.path.as_deref().and_then(Path::parent) {
            std::fs::create_dir_all(dir)?;
        }
        log.reopen()?;
        Ok(log)
    }

    pub(super) fn is_kept(&self) -> bool {
        self.path.is_some()
    }

    fn reopen(&mut self) -> io::Result<()> {
        if let Some(path) = &self.path {
            // The old file is still open, so that the new one gets another inode: readers tell
            // them apart by that.
            let file = OpenOptions::new().create(true).append(true).open(path)?;
            self.size = file.metadata()?.len();
            self.copy = None;
            if self.compresses && self.size == 0 {
                self.copy = CompressedCopy::begin(&file, path).ok();
            }
            self.file = Some(file);
        }
        Ok(())
    }

    /// Appends output of the container.
    pub(super) fn append(&mut self, stream: OutputStream, mut bytes: &[u8], now: SystemTime) {
        if self.path.is_none() {
            return;
        }
        let time = LogTimestamp(now).to_string();
        let mut text = Vec::with_capacity(bytes.len() + time.len() * 4);
        let pending = &mut self.pending[stream as usize];
        while !bytes.is_empty() {
            let capacity = MAX_LINE - pending.len();
            let end = bytes.iter().take(capacity).position(|byte| *byte == b'\n');
            let (part, rest) = bytes.split_at(end.map_or(capacity.min(bytes.len()), |end| end + 1));
            pending.extend_from_slice(part);
            if end.is_some() || pending.len() == MAX_LINE {
                append_entry(&mut text, self.json.as_ref(), &time, stream, pending);
                pending.clear();
            }
            bytes = rest;
        }
        self.write(&text);
    }

    /// Writes an unterminated last line as a partial one.
    pub(super) fn end_stream(&mut self, stream: OutputStream, now: SystemTime) {
        let rest = std::mem::take(&mut self.pending[stream as usize]);
        if !rest.is_empty() {
            let (time, mut text) = (LogTimestamp(now).to_string(), Vec::new());
            append_entry(&mut text, self.json.as_ref(), &time, stream, &rest);
            self.write(&text);
        }
    }

    fn write(&mut self, text: &[u8]) {
        if text.is_empty() {
            return;
        }
        if self.size >= self.max_bytes {
            self.rotate();
        }
        let Some(file) = &mut self.file else { return };
        self.copy.take_if(|copy| copy.append(text).is_err());
        match file.write_all(text) {
            Ok(()) => self.size += text.len() as u64,
            Err(error) => {
                let (path, bytes) = (&self.path, text.len());
                log_error(&format!("log {path:?}: {bytes} bytes lost: {error}"));
            }
        }
    }

    /// Renames `log` to `log.1`, `log.1` to `log.2` and so on, and deletes the oldest.
    fn rotate(&mut self) {
        let Some(path) = self.path.clone() else { return };
        let numbered = |number: u32| {
            let mut name = path.clone().into_os_string();
            name.push(format!(".{number}"));
            PathBuf::from(name)
        };
        let oldest = self.max_files.saturating_sub(1);
        // A log that has changed its format begins with too many files.
        let _first_missing =
            (self.max_files..u32::MAX).try_for_each(|extra| std::fs::remove_file(numbered(extra)));
        let result = if oldest == 0 {
            std::fs::remove_file(&path)
        } else {
            for number in (1..oldest).rev() {
                let _may_be_missing = std::fs::rename(numbered(number), numbered(number + 1));
            }
            std::fs::rename(&path, numbered(1)).map(|()| {
                let _stays_plain = self.copy.take().map(|copy| copy.replace(&numbered(1)));
            })
        };
        if let Err(error) = result.and_then(|()| self.reopen()) {
            log_error(&format!("log {path:?} cannot be rotated: {error}"));
        }
    }
}

/// RFC 3339 in UTC with nanoseconds.
struct LogTimestamp(SystemTime);

impl std::fmt::Display for LogTimestamp {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let since_epoch = self.0.duration_since(UNIX_EPOCH).unwrap_or_default();
        let (days, second) = (since_epoch.as_secs() / 86_400, since_epoch.as_secs() % 86_400);
        let (year, month, day) = civil_date(days);
        let (hour, minute, second) = (second / 3600, second / 60 % 60, second % 60);
        let nanos = since_epoch.subsec_nanos();
        write!(f, "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{nanos:09}Z")
    }
}

/// Converts days since 1970-01-01 to year, month, day (Howard Hinnant's `civil_from_days`). Years
/// are counted from March, so that a leap day is the last day of its year, and in eras of 400
/// years, which always have 146,097 days.
fn civil_date(days: u64) -> (u64, u64, u64) {
    const FROM_YEAR_0_TO_1970: u64 = 719_468;
    let days = days + FROM_YEAR_0_TO_1970;
    let (era, day) = (days / 146_097, days % 146_097);
    let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    let day = day - (153 * month + 2) / 5 + 1;
    let month = if month < 10 { month + 3 } else { month - 9 };
    (era * 400 + year + u64::from(month <= 2), month, day)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const TIME: SystemTime = UNIX_EPOCH;

    fn timestamp(seconds: u64) -> String {
        LogTimestamp(UNIX_EPOCH + Duration::new(seconds, 5)).to_string()
    }

    #[test]
    fn timestamps_are_rfc3339() {
        assert_eq!(timestamp(0), "1970-01-01T00:00:00.000000005Z");
        assert_eq!(timestamp(951_782_400), "2000-02-29T00:00:00.000000005Z");
        assert_eq!(timestamp(1_795_411_808), "2026-11-23T05:30:08.000000005Z");
    }

    /// Writes these chunks of stdout to a new log, and returns its path. A limit of 0 is the
    /// default.
    fn write_log(max_bytes: u64, max_files: u32, chunks: &[&[u8]]) -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new/0.log");
        let config = LogConfig { path: Some(path.clone()), max_bytes, max_files };
        let mut log = ContainerLog::open(&config, None, false).unwrap();
        for chunk in chunks {
            log.append(OutputStream::Stdout, chunk, TIME);
        }
        log.end_stream(OutputStream::Stdout, TIME);
        (dir, path)
    }

    /// The lines of a log without timestamp and stream: tag and text.
    fn lines(path: &Path) -> Vec<String> {
        let text = std::fs::read_to_string(path).unwrap();
        text.lines()
            .map(|l| l.strip_prefix("1970-01-01T00:00:00.000000000Z stdout ").unwrap().to_owned())
            .collect()
    }

    #[test]
    fn chunks_are_joined_into_lines() {
        let (_dir, path) = write_log(0, 0, &[b"a\nb", b"", b"c\n\n", b"end"]);
        assert_eq!(lines(&path), ["F a", "F bc", "F ", "P end"]);
    }

    #[test]
    fn long_lines_are_split() {
        let long = vec![b'x'; MAX_LINE + 3];
        let (_dir, path) = write_log(0, 0, &[&long, b"\n"]);
        let parts: Vec<_> = lines(&path).iter().map(|l| (l[..1].to_owned(), l.len() - 2)).collect();
        assert_eq!(parts, [("P".into(), MAX_LINE), ("F".into(), 3)]);
    }

    #[test]
    fn size_and_number_of_files_are_limited() {
        let line = "y".repeat(60) + "\n";
        let (max_bytes, max_files) = (200, 3);
        let (_dir, path) = write_log(max_bytes, max_files, &vec![line.as_bytes(); 20]);
        let dir = path.parent().unwrap();
        let mut names: Vec<_> = std::fs::read_dir(dir)
            .unwrap()
            .map(|e| e.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        assert_eq!(names, ["0.log", "0.log.1", "0.log.2"]);
        for name in names {
            // A file may exceed the limit by its last line.
            assert!(std::fs::metadata(dir.join(name)).unwrap().len() <= 300);
        }
    }

    #[test]
    fn rotated_files_can_be_compressed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        let config = LogConfig { path: Some(path.clone()), max_bytes: 1000, max_files: 2 };
        let mut log = ContainerLog::open(&config, None, true).unwrap();
        log.append(OutputStream::Stdout, "old\n".repeat(100).as_bytes(), TIME);
        let plain = std::fs::read_to_string(&path).unwrap();
        log.append(OutputStream::Stdout, b"new\n", TIME);
        drop(log);
        let rotated = File::open(dir.path().join("0.log.1")).unwrap();
        assert!(rotated.metadata().unwrap().len() < 500);
        let read = crate::compressed_log::decompress(&rotated, dir.path()).unwrap();
        assert_eq!(io::read_to_string(read).unwrap(), plain);
        assert_eq!(lines(&path), ["F new"]);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2);
    }

    #[test]
    fn a_single_file_is_replaced_when_full() {
        let (_dir, path) = write_log(1, 1, &[b"old\n", b"new\n"]);
        assert_eq!(lines(&path), ["F new"]);
    }
}
