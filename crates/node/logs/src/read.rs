//! Reads and follows a container's log, with its rotated files.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, Stream};
use pontoon_backoff::Schedule;
use pontoon_container::compressed_log;
use tokio::sync::mpsc;

use super::LogOptions;
use super::entry::{ContainerLogEntry, in_cri_format};

/// The maximum number of files that are read; the runtime keeps fewer.
pub(crate) const MAX_FILES: u32 = 100;
/// How many bytes are read at once.
const BLOCK: usize = 64 * 1024;
/// The maximum length of an entry's time, stream and tag.
const ENTRY_HEAD: usize = 64;
/// The length at which the runtime splits a line.
const PART: u64 = 16 * 1024;
/// The maximum number of bytes that are buffered until an entry ends.
pub(crate) const MAX_LINE: usize = 1024 * 1024;
/// The polling interval when following. It doubles while nothing is written.
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(20), Duration::from_millis(500));

/// A log to read.
pub(crate) struct LogSource {
    /// The newest file, such as `0.log`. The rotated files are `0.log.1` and so on; the highest
    /// number is the oldest. It may be a link to the newest file.
    pub path: PathBuf,
    /// Whether the container is still running.
    pub is_running: Box<dyn Fn() -> bool + Send + Sync>,
}

/// Streams the selected part of a log; reading stops when the stream is dropped.
pub(crate) fn stream(
    mut source: LogSource,
    options: LogOptions,
) -> impl Stream<Item = io::Result<Bytes>> {
    if let Ok(target) = std::fs::read_link(&source.path) {
        source.path = target;
    }

    let (pieces, receiver) = mpsc::channel(16);
    let reading = async move {
        let mut reader = LogFilter::new(&options);
        if let Err(error) = reader.run(&source, &options, &pieces).await {
            // The client may have disconnected.
            drop(pieces.send(Err(error)).await);
        }
    };
    tokio::spawn(reading.boxed());
    futures::stream::unfold(receiver, async |mut receiver| {
        receiver.recv().await.map(|piece| (piece, receiver))
    })
}

/// Selects and converts the parts of a log that a client has requested.
struct LogFilter {
    /// Entries before this time are skipped. `None` after the first selected one, because entries
    /// are ordered by time.
    since: Option<jiff::Timestamp>,
    /// Whether each line is prefixed with its timestamp.
    timestamps: bool,
    /// Whether the client gets whole entries.
    entries: bool,
    /// How many more bytes the client wants.
    remaining_bytes: u64,
    /// What was read after the last line break.
    incomplete_entry: Vec<u8>,
    /// Whether the next entry begins a line.
    at_line_start: bool,
}

impl LogFilter {
    fn new(options: &LogOptions) -> Self {
        Self {
            since: options.since,
            timestamps: options.timestamps,
            entries: options.entries,
            remaining_bytes: options.limit_bytes.unwrap_or(u64::MAX),
            incomplete_entry: Vec::new(),
            at_line_start: true,
        }
    }

    /// Sends the requested part of the log to the client.
    async fn run(
        &mut self,
        source: &LogSource,
        options: &LogOptions,
        client: &mpsc::Sender<io::Result<Bytes>>,
    ) -> io::Result<()> {
        // To find the tail, files may have to be decompressed.
        let (path, tail) = (source.path.clone(), options.tail);
        let opened = pontoon_blocking::spawn(move || open_files(&path, tail));
        let (files, offset_in_first) = opened.await??;
        let mut newest = None;
        for (index, stored) in files.into_iter().enumerate() {
            // A clone shares the offset, so that the stored file is read to its end, too.
            let mut file = plain(stored.try_clone()?, &source.path).await?;
            file.seek(SeekFrom::Start(if index == 0 { offset_in_first } else { 0 }))?;
            if !self.send_remaining(&mut file, client).await? {
                return Ok(());
            }
            newest = Some(stored);
        }
        if options.follow { self.follow(source, newest, client).await } else { Ok(()) }
    }

    /// Sends what has not been read of `file` yet. False if the client needs no more.
    async fn send_remaining(
        &mut self,
        file: &mut File,
        client: &mpsc::Sender<io::Result<Bytes>>,
    ) -> io::Result<bool> {
        loop {
            // A blocking read: the file is usually in the page cache, and handing the read to
            // another thread costs more.
            let mut block = vec![0; BLOCK];
            let length = file.read(&mut block)?;
            if length == 0 {
                return Ok(true);
            }
            let text = self.convert(&block[..length]);
            if !text.is_empty() && client.send(Ok(text.into())).await.is_err() {
                return Ok(false);
            }
            if self.remaining_bytes == 0 {
                return Ok(false);
            }
        }
    }

    /// Sends what is written to the log, until the container has exited or the client disconnects.
    /// `newest` is the newest file, if there is one yet.
    async fn follow(
        &mut self,
        source: &LogSource,
        newest: Option<File>,
        client: &mpsc::Sender<io::Result<Bytes>>,
    ) -> io::Result<()> {
        let mut file = newest;
        let mut backoff = BACKOFF.start_at(1);
        loop {
            // Checked before the read, so that the output up to the container's exit is still read.
            let was_running = (source.is_running)();
            let position_before = position(file.as_mut())?;
            if let Some(file) = &mut file
                && !self.send_remaining(file, client).await?
            {
                return Ok(());
            }
            let has_grown = position(file.as_mut())? != position_before;
            if is_rotated(file.as_ref(), &source.path) {
                let mut newer = files_after(&source.path, file.as_ref())?;
                // In the middle of a rotation, the newest file can be missing.
                let is_plain = |file: &File| compressed_log::original_inode(file).is_none();
                if let Some(newest) = newer.pop().filter(is_plain) {
                    // What was written before the rotation, and between it and a later one.
                    for older in file.replace(newest).into_iter().chain(newer) {
                        let mut older = plain(older, &source.path).await?;
                        if !self.send_remaining(&mut older, client).await? {
                            return Ok(());
                        }
                    }
                    continue;
                }
            }
            if !was_running && !has_grown {
                return Ok(());
            }
            if has_grown {
                backoff.reset();
            }
            tokio::select! {
                () = tokio::time::sleep(backoff.next_exact_delay()) => {}
                () = client.closed() => return Ok(()),
            }
        }
    }

    /// Converts the next block of a file to the text for the client: that of the selected entries
    /// which are complete by now.
    fn convert(&mut self, block: &[u8]) -> Vec<u8> {
        self.incomplete_entry.extend_from_slice(block);
        let end = match self.incomplete_entry.iter().rposition(|&b| b == b'\n') {
            Some(end) => end + 1,
            None if self.incomplete_entry.len() > MAX_LINE => self.incomplete_entry.len(),
            None => return Vec::new(),
        };
        let next_entry = self.incomplete_entry.split_off(end);
        let entries = std::mem::replace(&mut self.incomplete_entry, next_entry);
        let mut text = Vec::with_capacity(entries.len());
        for line in entries.split(|&b| b == b'\n') {
            let line = &*in_cri_format(line);
            let Some(entry) = ContainerLogEntry::parse(line) else { continue };
            match self.since {
                Some(since) if !entry.is_at_or_after(since) => continue,
                // All later entries are newer.
                _ => self.since = None,
            }
            if self.entries {
                text.extend_from_slice(line);
                text.push(b'\n');
                continue;
            }
            if self.timestamps && self.at_line_start {
                entry.write_time(&mut text);
            }
            entry.write_text(&mut text);
            self.at_line_start = entry.ends_line;
        }
        let max_bytes = usize::try_from(self.remaining_bytes).unwrap_or(usize::MAX);
        text.truncate(max_bytes);
        self.remaining_bytes -= text.len() as u64;
        text
    }
}

/// The offset up to which the file was read; 0 without a file.
fn position(file: Option<&mut File>) -> io::Result<u64> {
    file.map_or(Ok(0), |file| file.stream_position())
}

/// Opens a file; `None` if it does not exist.
fn open(path: &Path) -> io::Result<Option<File>> {
    match File::open(path) {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// The device and the inode of a file.
fn inode(meta: &std::fs::Metadata) -> (u64, u64) {
    (meta.dev(), meta.ino())
}

/// The device and the inode that a file had before it was compressed, or has.
fn inode_of(file: &File) -> Option<(u64, u64)> {
    let (device, own) = inode(&file.metadata().ok()?);
    Some((device, compressed_log::original_inode(file).unwrap_or(own)))
}

/// A file of the log at this path, which is decompressed if necessary. Blocks.
fn decompressed(file: File, log: &Path) -> io::Result<File> {
    match compressed_log::original_inode(&file) {
        Some(_) => compressed_log::decompress(&file, log.parent().unwrap_or(log)),
        None => Ok(file),
    }
}

/// [`decompressed`], on another thread if there is work to do.
async fn plain(file: File, log: &Path) -> io::Result<File> {
    if compressed_log::original_inode(&file).is_none() {
        return Ok(file);
    }
    let log = log.to_owned();
    pontoon_blocking::spawn(move || decompressed(file, &log)).await?
}

/// Whether the log was rotated: the file at `path` is not the open one.
fn is_rotated(file: Option<&File>, path: &Path) -> bool {
    let newest = std::fs::metadata(path).ok().as_ref().map(inode);
    newest.is_some() && newest != file.and_then(inode_of)
}

/// Opens the files that are newer than `last`, oldest first. Without `last`, opens all.
fn files_after(path: &Path, last: Option<&File>) -> io::Result<Vec<File>> {
    let (mut files, _) = open_files(path, None)?;
    let last = last.and_then(inode_of);
    if let Some(index) = files.iter().rposition(|file| last.is_some() && inode_of(file) == last) {
        files.drain(..=index);
    }
    Ok(files)
}

/// Opens the files that have the last `tail` lines, or all files without a `tail`. Returns them
/// oldest first, and the offset in the first one at which these lines begin.
fn open_files(path: &Path, tail: Option<u64>) -> io::Result<(Vec<File>, u64)> {
    let mut files = Vec::new();
    files.extend(open(path)?);
    for number in 1..MAX_FILES {
        let mut older = path.as_os_str().to_owned();
        older.push(format!(".{number}"));
        match open(Path::new(&older))? {
            Some(file) => files.push(file),
            None => break,
        }
    }
    // A file that was rotated meanwhile was opened twice.
    files.dedup_by_key(|file| inode_of(file));
    // The newest file is the first one here.
    let mut offset = 0;
    if let Some(mut missing_lines) = tail {
        let mut needed_files = 0;
        for file in &files {
            needed_files += 1;
            let tail = tail_offset(&decompressed(file.try_clone()?, path)?, missing_lines)?;
            offset = tail.offset;
            missing_lines = missing_lines.saturating_sub(tail.lines);
            if missing_lines == 0 {
                break;
            }
        }
        files.truncate(needed_files);
    }
    files.reverse();
    Ok((files, offset))
}

/// An offset in a file and the number of lines after it.
pub(super) struct Tail {
    pub offset: u64,
    pub lines: u64,
}

/// The offset of the last `max_lines` lines, or of all lines if there are fewer. A long line
/// consists of several entries, all but the last one partial; so an entry begins a line if the
/// entry before it ends one. This reads the file backwards from its end, block by block.
pub(super) fn tail_offset(file: &File, max_lines: u64) -> io::Result<Tail> {
    let length = file.metadata()?.len();
    if max_lines == 0 {
        return Ok(Tail { offset: length, lines: 0 });
    }
    // The bytes from `end` on were searched, and `lines` is the number of lines that begin there.
    let (mut end, mut lines) = (length, 0);
    // The offset of the entry that was found last. In the file, it follows the entry to be found
    // next.
    let mut next_entry = length;
    let mut block = vec![0; BLOCK + ENTRY_HEAD];
    while end > 0 {
        let start = end.saturating_sub(BLOCK as u64);
        // Includes the head of an entry that starts at the end of the block.
        let size = usize::try_from(length - start).unwrap_or(usize::MAX).min(block.len());
        let bytes = &mut block[..size];
        file.read_exact_at(bytes, start)?;
        // An entry at `start` is found with the next block, which has the line break before it.
        let begins_entry =
            |at: u64| at == 0 || at > start && bytes[(at - start) as usize - 1] == b'\n';
        for at in (start..=end.min(length - 1)).rev().filter(|at| begins_entry(*at)) {
            // If this entry ends a line, the next one begins one.
            let head = &bytes[(at - start) as usize..];
            if next_entry < length && ends_line(head, file, at..next_entry)? {
                lines += 1;
                if lines == max_lines {
                    return Ok(Tail { offset: next_entry, lines });
                }
            }
            next_entry = at;
        }
        end = start;
    }
    // The first entry of the file also begins a line.
    Ok(Tail { offset: 0, lines: lines + u64::from(length > 0) })
}

/// Whether the entry that has these bytes of the file ends a line. `head` is its beginning.
fn ends_line(head: &[u8], file: &File, entry: Range<u64>) -> io::Result<bool> {
    let is_full = |entry: &[u8]| entry.splitn(4, |&b| b == b' ').nth(2) != Some(b"P");
    if !head.starts_with(b"{") {
        return Ok(is_full(head));
    }

    // JSON has no tag. A short entry ends its line, or the output of its run.
    let length = entry.end - entry.start;
    if !(PART..=MAX_LINE as u64).contains(&length) {
        return Ok(true);
    }
    let mut bytes = vec![0; length as usize];
    file.read_exact_at(&mut bytes, entry.start)?;
    Ok(is_full(&in_cri_format(&bytes)))
}

/// Reads the file from this offset on, at most its last megabyte.
pub(super) fn read_from(file: &File, offset: u64) -> io::Result<Vec<u8>> {
    let mut file = file;
    let last_megabyte = file.metadata()?.len().saturating_sub(MAX_LINE as u64);
    file.seek(SeekFrom::Start(offset.max(last_megabyte)))?;
    let mut bytes = Vec::new();
    file.take(MAX_LINE as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests;
