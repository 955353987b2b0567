//! The edge of a connection with HTTP/1 to a backend. It puts the client's bytes back into request
//! lines, keeps the head of the current request, and mends status lines.

#[cfg(test)]
mod fuzz;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use hyper::client::conn::http1;
use parking_lot::Mutex;

use super::{Mender, Step, first_line};
use crate::limits::{BUFFER_BYTES, HEAD_BYTES_MAX, HEADERS_MAX};
use crate::target;

const PROTOCOL: &[u8] = b"HTTP/";

/// The settings of hyper behind this edge.
pub(crate) fn http1_client() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder.max_buf_size(BUFFER_BYTES).max_header_size(HEAD_BYTES_MAX).title_case_headers(true);
    builder.max_headers(HEADERS_MAX).preserve_header_case(true).writev(true);
    // The client gets each header in its correct form, or not at all.
    builder.allow_spaces_after_header_name_in_responses(true);
    builder.allow_obsolete_multiline_headers_in_responses(true);
    builder.ignore_invalid_headers_in_responses(true);
    builder
}

pub(crate) struct Exchanges {
    state: State,
    next: NextRequest,
    /// Whether hyper has bytes that it has yet to write.
    is_writing: bool,
}

/// What the backend sends next.
#[derive(Clone, Copy, PartialEq)]
enum State {
    StatusLine,
    /// A header of an interim response, or its end.
    InterimHeader,
    /// The rest of the final response.
    Rest,
}

/// Tells the edge where a request begins, and gets its head back.
#[derive(Clone, Default)]
pub(crate) struct NextRequest(Arc<Head>);

#[derive(Default)]
struct Head {
    is_next: AtomicBool,
    /// The last head, as hyper has written it. All requests of a connection use this buffer.
    bytes: Mutex<Vec<u8>>,
}

impl NextRequest {
    /// Says that the next write begins with a head, since hyper is ready for a request.
    pub(crate) fn announce(&self) {
        self.0.is_next.store(true, Ordering::Relaxed);
    }

    /// The head of the announced request, and never that of an earlier one.
    pub(crate) fn take_head(&self) -> Option<Vec<u8>> {
        let is_written = !self.0.is_next.load(Ordering::Relaxed);
        let head = std::mem::take(&mut *self.0.bytes.lock());
        (is_written && !head.is_empty()).then_some(head)
    }
}

impl Exchanges {
    pub(crate) fn new() -> (Self, NextRequest) {
        let next = NextRequest::default();
        (Self { state: State::Rest, next: next.clone(), is_writing: false }, next)
    }
}

impl Mender for Exchanges {
    fn read(&mut self, bytes: &[u8]) -> Step {
        let may_be_head = match self.state {
            State::StatusLine => bytes.starts_with(PROTOCOL) || PROTOCOL.starts_with(bytes),
            State::InterimHeader => true,
            State::Rest => false,
        };
        let Some((line, length)) = may_be_head.then(|| first_line(bytes)).flatten() else {
            if may_be_head && bytes.len() < HEAD_BYTES_MAX {
                return Step::Wait;
            }
            self.state = State::Rest;
            return Step::Pass(bytes.len());
        };

        if self.state == State::InterimHeader {
            self.state = if line.is_empty() { State::StatusLine } else { State::InterimHeader };
            return Step::Pass(length);
        }
        self.state = State::Rest;
        let Some((version, status, reason)) = split_status_line(line) else {
            return Step::Pass(length);
        };
        if status[0] == b'1' && status != b"101" {
            self.state = State::InterimHeader;
        }

        let is_text = |byte: &u8| !byte.is_ascii_control() || *byte == b'\t';
        let is_usual = matches!(version, b"HTTP/1.0" | b"HTTP/1.1")
            && line.len() == version.len() + 1 + status.len() + reason.len()
            && reason.first().is_none_or(|first| *first == b' ')
            && reason.iter().all(is_text);
        if is_usual {
            return Step::Pass(length);
        }
        let version: &[u8] = if version < &b"HTTP/1.1"[..] { b"HTTP/1.0 " } else { b"HTTP/1.1 " };
        let reason = Vec::from_iter(reason.trim_ascii().iter().copied().filter(is_text));
        Step::Replace(length, [version, status, b" ", &reason, b"\r\n"].concat())
    }

    fn write(&mut self, bytes: Option<&[u8]>, before: &mut Vec<u8>) -> usize {
        let was_writing = std::mem::replace(&mut self.is_writing, bytes.is_some());
        let kept = &self.next.0;
        let Some(head) = bytes.filter(|_| kept.is_next.load(Ordering::Relaxed)) else { return 0 };
        kept.is_next.store(false, Ordering::Relaxed);
        // If a backend has answered half a head, the other half comes first, and is not a request.
        let whole_head = if was_writing { &[] } else { head };
        whole_head.clone_into(&mut kept.bytes.lock());
        self.state = State::StatusLine;

        let Some((line, _)) = first_line(head) else { return 0 };
        let Some(restored) = target::restore(line) else { return 0 };
        before.extend(restored.iter().chain(&head[line.len()..]));
        head.len()
    }
}

/// The version, the three digits of the status, and what follows them.
fn split_status_line(line: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let (version, rest) = line.split_at(line.iter().position(|byte| *byte == b' ')?);
    let (status, reason) = rest.trim_ascii_start().split_at_checked(3)?;
    let is_number = |byte: &u8| byte.is_ascii_digit() || *byte == b'.';
    let is_valid = version.strip_prefix(PROTOCOL)?.iter().all(is_number)
        && status.iter().all(u8::is_ascii_digit)
        && !reason.first().is_some_and(u8::is_ascii_digit);
    is_valid.then_some((version, status, reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_head_of_the_current_request_comes_back() {
        let (mut edge, next) = Exchanges::new();
        let mut write = |text: Option<&str>| edge.write(text.map(str::as_bytes), &mut Vec::new());

        next.announce();
        write(Some("first head"));
        write(Some("body"));
        write(None);
        assert_eq!(next.take_head().unwrap(), b"first head");

        next.announce();
        write(Some("second head"));
        next.announce();
        assert_eq!(next.take_head(), None);

        write(Some("rest of the second head, and the third"));
        assert_eq!(next.take_head(), None);
    }
}
