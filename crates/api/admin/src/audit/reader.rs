//! Reads the files of this node's audit log. Blocking.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde_json::Value;

/// The most lines of one read, which limits its memory and its time.
const BATCH_LINES: usize = 512;

/// The log with its rotated files, the oldest line first.
pub(super) struct LogReader {
    path: PathBuf,
    /// The rotated files that are still to be read. They're open, so a rotation can't rename them.
    rotated: VecDeque<LogFile>,
    newest: LogFile,
}

#[derive(Default)]
pub(super) struct Batch {
    pub events: Vec<Value>,
    /// Whether the log has no more lines for now.
    pub is_last: bool,
}

impl LogReader {
    /// `None` if the log doesn't exist.
    pub(super) fn open(path: &Path) -> io::Result<Option<Self>> {
        let Some(newest) = LogFile::open(path)? else { return Ok(None) };
        let mut rotated: VecDeque<LogFile> = VecDeque::new();
        for number in 1_u32.. {
            let name = PathBuf::from(format!("{}.{number}", path.display()));
            let Some(file) = LogFile::open(&name)? else { break };
            // The log may have been rotated meanwhile.
            if rotated.iter().chain([&newest]).all(|other| other.inode != file.inode) {
                rotated.push_front(file);
            }
        }
        Ok(Some(Self { path: path.to_owned(), rotated, newest }))
    }

    pub(super) fn read(&mut self) -> io::Result<Batch> {
        if let Some(file) = self.rotated.front_mut() {
            let batch = file.read()?;
            if batch.is_last {
                self.rotated.pop_front();
            }
            return Ok(Batch { is_last: false, ..batch });
        }

        // Checked first: a file that was rotated before its last line is read gets no more lines.
        let is_rotated = fs::metadata(&self.path).is_ok_and(|now| now.ino() != self.newest.inode);
        let mut batch = self.newest.read()?;
        if batch.is_last
            && is_rotated
            && let Some(next) = LogFile::open(&self.path)?
        {
            self.newest = next;
            batch.is_last = false;
        }
        Ok(batch)
    }
}

struct LogFile {
    reader: BufReader<File>,
    inode: u64,
    /// The beginning of a line that is still being written.
    partial_line: Vec<u8>,
}

impl LogFile {
    fn open(path: &Path) -> io::Result<Option<Self>> {
        let file = match File::open(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let inode = file.metadata()?.ino();
        Ok(Some(Self { reader: BufReader::new(file), inode, partial_line: Vec::new() }))
    }

    fn read(&mut self) -> io::Result<Batch> {
        let mut batch = Batch::default();
        for _ in 0..BATCH_LINES {
            self.reader.read_until(b'\n', &mut self.partial_line)?;
            if !self.partial_line.ends_with(b"\n") {
                batch.is_last = true;
                break;
            }
            // A power failure may have damaged a line.
            let event = serde_json::from_slice::<Value>(&self.partial_line).ok();
            batch.events.extend(event.filter(Value::is_object));
            self.partial_line.clear();
        }
        Ok(batch)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn numbers(reader: &mut LogReader) -> Vec<u64> {
        let mut numbers = Vec::new();
        loop {
            let batch = reader.read().unwrap();
            numbers.extend(batch.events.iter().map(|event| event["n"].as_u64().unwrap()));
            if batch.is_last {
                return numbers;
            }
        }
    }

    #[test]
    fn every_line_is_read_once_and_in_order() {
        let dir = tempfile::tempdir().unwrap();
        let path = |suffix: &str| dir.path().join(format!("audit.log{suffix}"));
        assert!(LogReader::open(&path("")).unwrap().is_none());
        fs::write(path(".2"), "{\"n\":1}\ndamaged\n").unwrap();
        fs::write(path(".1"), "{\"n\":2}\n").unwrap();
        fs::write(path(""), "{\"n\":3}\n{\"n\"").unwrap();

        let mut reader = LogReader::open(&path("")).unwrap().unwrap();
        assert_eq!(numbers(&mut reader), [1, 2, 3]);

        File::options().append(true).open(path("")).unwrap().write_all(b":4}\n").unwrap();
        fs::rename(path(""), path(".1")).unwrap();
        fs::write(path(""), "{\"n\":5}\n").unwrap();
        assert_eq!(numbers(&mut reader), [4, 5]);
    }
}
