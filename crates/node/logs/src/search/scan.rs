//! Finds the entries of one file that a query selects. As `grep` does, it looks for the text in a
//! whole block, and parses only the entries that have it.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::ops::Range;
use std::sync::Arc;
use std::vec;

use memchr::memmem::Finder;
use memchr::{memchr, memrchr};
use regex::bytes::Regex;

use super::file::{LogFile, entries};
use super::{TIME_BYTES, Time, time_text};
use crate::entry::{ContainerLogEntry, in_cri_format};
use crate::query::LogQuery;
use crate::read::MAX_LINE;

const BLOCK_BYTES: usize = 64 << 10;

/// What an entry must have.
pub(super) struct Filter {
    since: Option<Time>,
    until: Option<Time>,
    ignores_case: bool,
    text: Finder<'static>,
    /// The text as Docker's JSON has it, if that differs.
    escaped: Option<Finder<'static>>,
    /// With a regular expression, the text is empty.
    pattern: Option<Regex>,
}

/// An exact search of a lowercase copy is several times faster than an automaton for both cases.
fn fold_case(bytes: &[u8], ignores_case: bool) -> Cow<'_, [u8]> {
    if ignores_case { bytes.to_ascii_lowercase().into() } else { bytes.into() }
}

impl Filter {
    pub(super) fn of(query: &LogQuery) -> io::Result<Self> {
        let finder =
            |text: &str| Finder::new(&*fold_case(text.as_bytes(), query.ignores_case)).into_owned();
        let text = if query.is_regex { "" } else { query.grep.as_str() };
        let quoted = serde_json::to_string(text)?;
        let escaped = &quoted[1..quoted.len() - 1];

        Ok(Self {
            since: query.since.map(time_text),
            until: query.until.map(time_text),
            ignores_case: query.ignores_case,
            text: finder(text),
            escaped: (escaped != text).then(|| finder(escaped)),
            pattern: query.pattern().map_err(io::Error::other)?,
        })
    }

    /// The lines of a block that may have the text, in their order.
    fn candidates(&self, block: &[u8]) -> Vec<Range<usize>> {
        let (block, mut lines) = (fold_case(block, self.ignores_case), Vec::new());
        for finder in [&self.text].into_iter().chain(&self.escaped) {
            let mut offset = 0;
            while let Some(found) = finder.find(&block[offset..]).map(|at| offset + at)
                && let Some(end) = memchr(b'\n', &block[found..]).map(|at| found + at)
            {
                lines.push(last_line_start(&block[..found])..end);
                offset = end + 1;
            }
        }

        lines.sort_unstable_by_key(|line| line.start);
        lines.dedup();
        lines
    }

    fn selects(&self, entry: &ContainerLogEntry<'_>) -> bool {
        entry.time.len() == TIME_BYTES
            && self.since.is_none_or(|since| entry.time >= &since[..])
            && self.until.is_none_or(|until| entry.time <= &until[..])
            && self.text.find(&fold_case(entry.text, self.ignores_case)).is_some()
            && self.pattern.as_ref().is_none_or(|pattern| pattern.is_match(entry.text))
    }
}

fn last_line_start(bytes: &[u8]) -> usize {
    memrchr(b'\n', bytes).map_or(0, |at| at + 1)
}

pub(super) struct Scanner {
    reader: Box<dyn Read + Send>,
    filter: Arc<Filter>,
    /// What stands between the time and the stream: ` POD CONTAINER `.
    origin: String,
    block: Vec<u8>,
    candidates: vec::IntoIter<Range<usize>>,
    /// The block's last entry, whose end is not read yet.
    unfinished: Range<usize>,
}

impl Scanner {
    /// `None` if the file has left the archive meanwhile.
    pub(super) fn open(file: LogFile, filter: &Arc<Filter>) -> io::Result<Option<Self>> {
        let reader = match file.opened.map_or_else(|| File::open(&file.path), Ok) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => entries(opened?)?,
        };
        Ok(Some(Self {
            reader,
            filter: Arc::clone(filter),
            origin: format!(" {} {} ", file.origin.pod, file.origin.container),
            block: Vec::new(),
            candidates: vec::IntoIter::default(),
            unfinished: 0..0,
        }))
    }

    /// The next line of the result, with its line break.
    pub(super) fn next_line(&mut self) -> io::Result<Option<Vec<u8>>> {
        loop {
            for candidate in &mut self.candidates {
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

    /// False at the end of the file.
    fn read_block(&mut self) -> io::Result<bool> {
        // A power failure can leave any number of zeros in a file.
        if self.unfinished.len() > MAX_LINE {
            self.unfinished = 0..0;
        }
        let kept = self.unfinished.len();
        self.block.copy_within(self.unfinished.clone(), 0);
        self.block.resize(BLOCK_BYTES.max(2 * kept), 0);

        let read = loop {
            match self.reader.read(&mut self.block[kept..]) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // A power failure can also cut off a compressed file.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => break 0,
                result => break result?,
            }
        };

        self.unfinished = last_line_start(&self.block[..kept + read])..kept + read;
        self.candidates = self.filter.candidates(&self.block[..self.unfinished.start]).into_iter();
        Ok(read > 0)
    }
}
