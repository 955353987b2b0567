//! One file of a log, and the time that it covers.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use jiff::Timestamp;
use pontoon_container::compressed_log;

use crate::entry::{ContainerLogEntry, in_cri_format};
use crate::origin::LogOrigin;
use crate::read::{MAX_FILES, MAX_LINE};

#[derive(Debug)]
pub(crate) struct LogFile {
    pub origin: LogOrigin,
    pub path: PathBuf,
    /// Outside the archive, a rotation can give the path to another file.
    pub opened: Option<File>,
    /// The time of the first entry, and of the last write.
    pub first: Timestamp,
    pub last: Timestamp,
    pub bytes: u64,
}

/// The files of a log, the newest first. `newest` may be a link.
pub(crate) fn files_of(newest: &Path) -> Vec<PathBuf> {
    let newest = fs::read_link(newest).unwrap_or_else(|_| newest.to_owned());
    let rotated = (1..MAX_FILES).map(|number| newest.with_added_extension(number.to_string()));
    [newest.clone()].into_iter().chain(rotated.take_while(|path| path.exists())).collect()
}

/// The entries of a file from its start, as far as it is written now.
pub(super) fn entries(mut file: File) -> io::Result<Box<dyn Read + Send>> {
    file.rewind()?;
    Ok(match compressed_log::original_inode(&file) {
        Some(_) => Box::new(GzDecoder::new(file)),
        None => {
            let length = file.metadata()?.len();
            Box::new(file.take(length))
        }
    })
}

impl LogFile {
    /// `None` if the file is gone, or has no entry.
    pub(crate) fn open(origin: &LogOrigin, path: &Path) -> Option<Self> {
        let file = File::open(path).ok()?;
        let start = entries(file.try_clone().ok()?).ok()?.take(MAX_LINE as u64);
        let first = BufReader::new(start).split(b'\n').map_while(Result::ok).find_map(|line| {
            str::from_utf8(ContainerLogEntry::parse(&in_cri_format(&line))?.time).ok()?.parse().ok()
        })?;

        let meta = file.metadata().ok()?;
        let (origin, path, opened) = (origin.clone(), path.to_owned(), Some(file));
        let last = meta.modified().ok()?.try_into().ok()?;
        Some(Self { origin, path, opened, first, last, bytes: meta.len() })
    }

    /// A file in the archive, whose name has the time of its first entry.
    pub(crate) fn archived(origin: LogOrigin, path: PathBuf, first: Timestamp) -> Option<Self> {
        let meta = fs::metadata(&path).ok()?;
        let last = meta.modified().ok()?.try_into().ok()?;
        Some(Self { origin, path, opened: None, first, last, bytes: meta.len() })
    }
}
