//! Reads the log of a container line by line, with the times that its node has recorded.

use anyhow::Context;
use bytes::BytesMut;
use http::Method;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use jiff::Timestamp;
use pontoon_http::full;

use super::sources::LogSource;
use crate::client::{DaemonClient, error_for_status, request};

/// Longer lines are split.
const LINE_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogLine {
    pub time: Timestamp,
    /// Without the line break.
    pub text: Vec<u8>,
}

/// Splits a log with timestamps into lines.
#[derive(Default)]
struct LineSplitter {
    buffer: BytesMut,
    /// The time of the last line.
    time: Timestamp,
    /// Whether the buffer begins within a line.
    is_within_line: bool,
}

impl LineSplitter {
    /// The next line, if it is complete or the log `has_ended`.
    fn next(&mut self, has_ended: bool) -> Option<LogLine> {
        let line_break = self.buffer.iter().take(LINE_BYTES_MAX + 1).position(|b| *b == b'\n');
        let length = match line_break {
            Some(end) => end + 1,
            None if self.buffer.len() > LINE_BYTES_MAX => LINE_BYTES_MAX,
            None if has_ended && !self.buffer.is_empty() => self.buffer.len(),
            None => return None,
        };
        let line = self.buffer.split_to(length);
        let mut text = line.strip_suffix(b"\n").unwrap_or(&line[..]);
        if !self.is_within_line
            && let Some(space) = text.iter().position(|byte| *byte == b' ')
            && let Ok(time) = String::from_utf8_lossy(&text[..space]).parse()
        {
            (self.time, text) = (time, &text[space + 1..]);
        }
        self.is_within_line = line_break.is_none();
        Some(LogLine { time: self.time, text: text.to_vec() })
    }
}

pub(super) struct LogStream {
    /// `None` once it has ended.
    body: Option<Incoming>,
    lines: LineSplitter,
}

impl LogStream {
    pub(super) async fn open(
        client: &DaemonClient,
        source: &LogSource,
        query: &str,
    ) -> anyhow::Result<Self> {
        let path = format!("{}&timestamps=true&{query}", source.path);
        let response = client.send(request(Method::GET, &path, full(""))?).await?;
        let body = Some(error_for_status(response).await?.into_body());
        Ok(Self { body, lines: LineSplitter::default() })
    }

    /// Whether [`Self::next_line`] returns without waiting for the network.
    pub(super) fn has_buffered_line(&self) -> bool {
        self.lines.buffer.contains(&b'\n')
    }

    /// `None` at the end.
    pub(super) async fn next_line(&mut self) -> anyhow::Result<Option<LogLine>> {
        loop {
            let line = self.lines.next(self.body.is_none());
            let Some(body) = self.body.as_mut().filter(|_| line.is_none()) else { return Ok(line) };
            match body.frame().await.transpose().context("read the log")? {
                Some(frame) => {
                    self.lines.buffer.extend_from_slice(&frame.into_data().unwrap_or_default());
                }
                None => self.body = None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_bounded_and_have_their_times() {
        let long = "x".repeat(LINE_BYTES_MAX);
        let log = format!(
            "1970-01-01T00:00:01.5Z a b\n1970-01-01T00:00:02Z {long}\n1970-01-01T00:00:03Z \nend"
        );
        let (mut splitter, mut lines) = (LineSplitter::default(), Vec::new());
        for chunk in log.as_bytes().chunks(5000) {
            splitter.buffer.extend_from_slice(chunk);
            lines.extend(std::iter::from_fn(|| splitter.next(false)));
        }
        assert_eq!(lines.len(), 4);
        lines.extend(splitter.next(true));
        let found = Vec::from_iter(lines.iter().map(|of| (of.time.as_second(), of.text.len())));
        assert_eq!(found, [(1, 3), (2, LINE_BYTES_MAX - 21), (2, 21), (3, 0), (3, 3)]);
    }
}
