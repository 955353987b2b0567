//! Reads the lines of a log file from its end. The unprivileged proxy owns the file, so neither its
//! type nor its size is trusted.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::ControlFlow;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use rustix::fs::{Mode, OFlags};

const BLOCK_BYTES: u64 = 64 << 10;
/// Both are well above what the proxy writes.
const FILE_BYTES_MAX: u64 = 32 << 20;
const LINE_BYTES_MAX: usize = 16 << 10;

pub(super) struct LogFile {
    file: File,
    length: u64,
    pub inode: u64,
}

impl LogFile {
    /// `None` if there is no regular file. Doesn't follow a symlink.
    pub(super) fn open(path: &Path) -> io::Result<Option<Self>> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = match rustix::fs::open(path, flags, Mode::empty()).map_err(io::Error::from) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => File::from(opened?),
        };
        let metadata = file.metadata()?;
        Ok(metadata.is_file().then(|| Self { file, length: metadata.len(), inode: metadata.ino() }))
    }

    /// Calls `visit` with each line, newest first, until it breaks.
    pub(super) fn read_backwards(
        &self,
        mut visit: impl FnMut(&[u8]) -> ControlFlow<()>,
    ) -> io::Result<ControlFlow<()>> {
        let first = self.length.saturating_sub(FILE_BYTES_MAX);
        let mut end = self.length;
        // The end of a line that starts in an earlier block.
        let mut tail = Vec::new();
        while end > first {
            let start = end.saturating_sub(BLOCK_BYTES).max(first);
            let mut block = vec![0; (end - start) as usize];
            self.file.read_exact_at(&mut block, start)?;
            block.append(&mut tail);

            let mut lines = block.split(|byte| *byte == b'\n');
            if start > first {
                tail.extend(lines.next().unwrap_or_default().iter().take(LINE_BYTES_MAX));
            }
            let mut lines = lines.rev().filter(|line| line.len() < LINE_BYTES_MAX);
            if lines.try_for_each(&mut visit).is_break() {
                return Ok(ControlFlow::Break(()));
            }
            end = start;
        }
        Ok(ControlFlow::Continue(()))
    }
}
