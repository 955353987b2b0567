//! Finds the entries of one file that a query selects. As `grep` does, it looks for the text in a
//! whole block, and parses only the entries that have it.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::ops::Range;
use std::sync::Arc;

use aho_corasick::AhoCorasick;
use memchr::{memchr, memrchr};

use super::file::{LogFile, entries};
use super::{TIME_BYTES, Time, time_text};
use crate::entry::{ContainerLogEntry, in_cri_format};
use crate::query::LogQuery;
use crate::read::MAX_LINE;

const BLOCK_BYTES: u64 = 64 << 10;

/// What an entry must have.
pub(super) struct Filter {
    since: Option<Time>,
    until: Option<Time>,
    /// Finds the text in an entry's own text, and in a file, where JSON may have escaped it.
    finders: Option<(AhoCorasick, AhoCorasick)>,
}

impl Filter {
    pub(super) fn of(query: &LogQuery) -> io::Result<Self> {
        let finder = |texts: &[&str]| {
            let built =
                AhoCorasick::builder().ascii_case_insensitive(query.ignores_case).build(texts);
            built.map_err(io::Error::other)
        };
        let (text, quoted) = (query.grep.as_str(), serde_json::to_string(&query.grep)?);
        let mut forms = vec![text, &quoted[1..quoted.len() - 1]];
        forms.dedup();

        let finders = match text.is_empty() {
            true => None,
            false => Some((finder(&[text])?, finder(&forms)?)),
        };
        Ok(Self { since: query.since.map(time_text), until: query.until.map(time_text), finders })
    }

    fn selects(&self, entry: &ContainerLogEntry<'_>) -> bool {
        entry.time.len() == TIME_BYTES
            && self.since.is_none_or(|since| entry.time >= &since[..])
            && self.until.is_none_or(|until| entry.time <= &until[..])
            && self.finders.as_ref().is_none_or(|(in_text, _)| in_text.is_match(entry.text))
    }
}

pub(super) struct Scanner {
    reader: Box<dyn Read + Send>,
    filter: Arc<Filter>,
    /// What stands between the time and the stream: ` POD CONTAINER `.
    origin: String,
    block: Vec<u8>,
    /// The whole entries in the block that are not searched yet.
    unread: Range<usize>,
}

impl Scanner {
    /// `None` if the file has left the archive meanwhile.
    pub(super) fn open(file: LogFile, filter: &Arc<Filter>) -> io::Result<Option<Self>> {
        let reader = match file.opened.map_or_else(|| File::open(&file.path), Ok) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => entries(opened?)?,
        };
        let origin = format!(" {} {} ", file.origin.pod, file.origin.container);
        Ok(Some(Self {
            reader,
            filter: Arc::clone(filter),
            origin,
            block: Vec::new(),
            unread: 0..0,
        }))
    }

    /// The next line of the result, with its line break.
    pub(super) fn next_line(&mut self) -> io::Result<Option<Vec<u8>>> {
        loop {
            while let Some(candidate) = self.next_candidate() {
                let line = in_cri_format(&self.block[candidate]);
                let entry = ContainerLogEntry::parse(&line);
                if let Some(entry) = entry.filter(|entry| self.filter.selects(entry)) {
                    let origin = self.origin.as_bytes();
                    let parts = [entry.time, origin, entry.stream, b" ", entry.text, b"\n"];
                    return Ok(Some(parts.concat()));
                }
            }
            if !self.read_block()? {
                return Ok(None);
            }
        }
    }

    /// The next entry in the block that may have the text.
    fn next_candidate(&mut self) -> Option<Range<usize>> {
        let (offset, unread) = (self.unread.start, &self.block[self.unread.clone()]);
        let found = match &self.filter.finders {
            Some((_, in_file)) => in_file.find(unread)?.start(),
            None => 0,
        };
        let start = memrchr(b'\n', &unread[..found]).map_or(0, |at| at + 1);
        let end = found + memchr(b'\n', &unread[found..])?;

        self.unread.start = offset + end + 1;
        Some(offset + start..offset + end)
    }

    /// False at the end of the file.
    fn read_block(&mut self) -> io::Result<bool> {
        self.block.drain(..self.unread.end);
        // A power failure can leave any number of zeros in a file.
        if self.block.len() > MAX_LINE {
            self.block.clear();
        }

        let before = self.block.len();
        self.block.reserve(BLOCK_BYTES as usize);
        match (&mut self.reader).take(BLOCK_BYTES).read_to_end(&mut self.block) {
            // It can also cut off a compressed one.
            Err(error) if error.kind() != ErrorKind::UnexpectedEof => return Err(error),
            _ => self.unread = 0..memrchr(b'\n', &self.block).map_or(0, |at| at + 1),
        }
        Ok(self.block.len() > before)
    }
}
