//! Searches the logs of one node, and merges the lines by time.
//!
//! The result has a line `TIME POD CONTAINER STREAM TEXT` for each entry. All times have the same
//! length, so they compare as bytes. A line with only a time promises that no earlier one follows.
//! It lets a manager go on with the other nodes while this one finds nothing.

mod admission;
mod file;
mod scan;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use jiff::{SignedDuration, Timestamp};
use tokio::sync::Semaphore;

pub(crate) use self::file::{LogFile, files_of};
use self::scan::{Filter, Scanner};
use crate::archive::LogArchive;
use crate::origin::{LogOrigin, is_meant};
use crate::query::LogQuery;

/// The path in a node's API.
pub const SEARCH_PATH: &str = "/log-search";
/// The length of a time such as `2026-11-23T05:30:08.123456789Z`.
pub(crate) const TIME_BYTES: usize = 30;
/// A tail loses its older lines beyond this size.
pub(crate) const TAIL_BYTES_MAX: usize = 32 << 20;
const CHUNK_BYTES: usize = 64 << 10;
/// The kernel dates a write by a coarser clock than that of the entries.
const CLOCK_SLACK: SignedDuration = SignedDuration::from_secs(1);

/// The searches that a node serves, and how many of them read at the same time.
static SEARCHES: Semaphore = Semaphore::const_new(16);
static READERS: Semaphore = Semaphore::const_new(2);

pub(crate) type Time = [u8; TIME_BYTES];

pub(crate) fn time_text(time: Timestamp) -> Time {
    let text = format!("{:.9}", time.max(Timestamp::UNIX_EPOCH));
    time_of(text.as_bytes())
}

/// The time with which a line of the result begins.
pub(crate) fn time_of(line: &[u8]) -> Time {
    line.first_chunk().copied().unwrap_or_default()
}

/// Searches the archive, and the logs that `present` lists by their newest files. `None` if the node
/// serves too many searches. Dropping the stream ends the search.
pub fn search(
    archive: LogArchive,
    present: impl FnOnce() -> Vec<(LogOrigin, PathBuf)> + Send + 'static,
    query: LogQuery,
) -> Option<BoxStream<'static, io::Result<Bytes>>> {
    let (mut begin, mut search) = (Some(present), None);
    let step = move || {
        if let Some(present) = begin.take() {
            search = Some(Search::new(&archive, present(), &query)?);
        }
        search.as_mut().map_or(Ok(None), Search::next_chunk)
    };

    // No thread waits for a client that does not read.
    let chunks = stream::try_unfold(step, async |mut step| {
        let turn = READERS.acquire().await;
        let work = pontoon_blocking::spawn(move || {
            let _turn = turn;
            (step(), step)
        });
        let (chunk, step) = work.await?;
        Ok(chunk?.map(|chunk| (chunk.into(), step)))
    });
    admission::admit(&SEARCHES, Box::pin(chunks))
}

struct Search {
    filter: Arc<Filter>,
    /// The files that are not read yet, each with its place by time. The next is the last.
    waiting: Vec<(usize, LogFile)>,
    mode: Mode,
}

enum Mode {
    /// The files that are being read, and the next line of each.
    All { open: BTreeMap<usize, Scanner>, heads: BinaryHeap<Reverse<(Time, usize, Vec<u8>)>> },
    /// The newest lines so far, by their time, file and place in it.
    Tail { count: usize, lines: BTreeMap<(Time, usize, u64), Vec<u8>>, bytes: usize },
}

impl Search {
    fn new(
        archive: &LogArchive,
        present: Vec<(LogOrigin, PathBuf)>,
        query: &LogQuery,
    ) -> io::Result<Self> {
        // In this order, a file that enters the archive meanwhile is not missed.
        let mut files = Vec::new();
        for (origin, newest) in present {
            if origin.namespace == query.namespace
                && is_meant(&query.name, &origin.app, &origin.pod)
            {
                files.extend(files_of(&newest).iter().filter_map(|it| LogFile::open(&origin, it)));
            }
        }
        files.extend(archive.files_for(query));

        files.retain(|file| {
            ["", &file.origin.container].contains(&query.container.as_str())
                && query.since.is_none_or(|since| since.duration_since(file.last) <= CLOCK_SLACK)
                && query.until.is_none_or(|until| file.first <= until)
        });
        files.sort_by(|a, b| (a.first, &a.origin).cmp(&(b.first, &b.origin)));
        files.dedup_by(|a, b| (a.first, &a.origin) == (b.first, &b.origin));

        let mut waiting = Vec::from_iter(files.into_iter().enumerate());
        let mode = if let Some(count) = query.tail {
            waiting.sort_by_key(|(_, file)| file.last);
            Mode::Tail { count, lines: BTreeMap::new(), bytes: 0 }
        } else {
            waiting.reverse();
            Mode::All { open: BTreeMap::new(), heads: BinaryHeap::new() }
        };
        Ok(Self { filter: Arc::new(Filter::of(query)?), waiting, mode })
    }

    /// `None` at the end. A call opens one file at most.
    fn next_chunk(&mut self) -> io::Result<Option<Vec<u8>>> {
        let chunk = match self.mode {
            Mode::All { .. } => self.merge()?,
            Mode::Tail { .. } => self.gather()?,
        };
        Ok(Some(chunk).filter(|chunk| !chunk.is_empty()))
    }

    fn merge(&mut self) -> io::Result<Vec<u8>> {
        let (Mode::All { open, heads }, mut chunk) = (&mut self.mode, Vec::new()) else {
            return Ok(Vec::new());
        };
        while chunk.len() < CHUNK_BYTES {
            let next_time = heads.peek().map(|head| head.0.0);
            let is_due = |(_, file): &mut (usize, LogFile)| {
                next_time.is_none_or(|time| time_text(file.first) <= time)
            };
            let (place, is_new) = if let Some((place, file)) = self.waiting.pop_if(is_due) {
                chunk.extend(time_text(file.first).into_iter().chain(*b"\n"));
                open.extend(Scanner::open(file, &self.filter)?.map(|scanner| (place, scanner)));
                (place, true)
            } else if let Some(Reverse((_, place, line))) = heads.pop() {
                chunk.extend(line);
                (place, false)
            } else {
                break;
            };

            match open.get_mut(&place).map(Scanner::next_line).transpose()?.flatten() {
                Some(line) => heads.push(Reverse((time_of(&line), place, line))),
                None => drop(open.remove(&place)),
            }
            if is_new {
                break;
            }
        }
        Ok(chunk)
    }

    /// Reads the files from the newest, until the others can have no newer line.
    fn gather(&mut self) -> io::Result<Vec<u8>> {
        let Mode::Tail { count, lines, bytes } = &mut self.mode else { return Ok(Vec::new()) };
        let oldest = lines.keys().next().map(|key| key.0).filter(|_| lines.len() >= *count);
        let may_have_newer = |(_, file): &(usize, LogFile)| {
            let end = file.last.checked_add(CLOCK_SLACK).unwrap_or(file.last);
            oldest.is_none_or(|oldest| time_text(end) >= oldest)
        };
        let Some((place, file)) = self.waiting.pop().filter(may_have_newer) else {
            self.waiting.clear();
            return Ok(std::mem::take(lines).into_values().flatten().collect());
        };

        let (mut scanner, mut number) = (Scanner::open(file, &self.filter)?, 0);
        while let Some(line) = scanner.as_mut().map(Scanner::next_line).transpose()?.flatten() {
            (*bytes, number) = (*bytes + line.len(), number + 1);
            lines.insert((time_of(&line), place, number), line);
            while (lines.len() > *count || *bytes > TAIL_BYTES_MAX)
                && let Some((_, line)) = lines.pop_first()
            {
                *bytes -= line.len();
            }
        }
        Ok(time_text(Timestamp::UNIX_EPOCH).into_iter().chain(*b"\n").collect())
    }
}
