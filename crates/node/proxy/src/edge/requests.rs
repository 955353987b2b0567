//! The edge of a client's connection with HTTP/1. It mends request lines, drops headers whose names
//! hyper cannot hold, and writes interim responses.
//!
//! To find the heads, it follows the framing of valid requests. hyper refuses all others, and then
//! closes the connection.

#[cfg(test)]
mod fuzz;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use http::Response;
use hyper::server::conn::http1;
use parking_lot::Mutex;

use super::{Mender, Step, first_line};
use crate::limits::{BUFFER_BYTES, HEAD_BYTES_MAX, HEADERS_MAX};
use crate::target;

/// Makes hyper refuse a request in place of a trailer.
const INVALID_TRAILER: &[u8] = b"\r\r";

/// The settings of hyper behind this edge.
pub(crate) fn http1_server() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder.max_buf_size(BUFFER_BYTES).max_header_size(HEAD_BYTES_MAX).title_case_headers(true);
    builder.max_headers(HEADERS_MAX).preserve_header_case(true);
    builder
}

pub(crate) struct Requests {
    state: State,
    /// The bytes of the head that were dropped. hyper cannot count these against its limit.
    dropped: usize,
    outlet: Outlet,
}

/// What comes next.
#[derive(Clone, Copy)]
enum State {
    RequestLine,
    /// A header, or the end of the head. With what the headers so far say about the body.
    Header {
        length: u64,
        is_chunked: bool,
    },
    /// So many bytes of a body; more than none.
    Data {
        left: u64,
        is_chunk: bool,
    },
    ChunkSize,
    Trailer,
    /// Nothing that is understood.
    Opaque,
}

/// The service's side of the edge.
#[derive(Clone, Default)]
pub(crate) struct Outlet(Arc<Signals>);

#[derive(Default)]
struct Signals {
    interim: Mutex<Vec<u8>>,
    /// Saves the lock while there is no interim response.
    has_interim: AtomicBool,
    /// Whether hyper has bytes that it has yet to write.
    is_writing: AtomicBool,
    is_tunnel: AtomicBool,
}

impl Outlet {
    /// Sends an interim response before the final one. It is dropped if the client has yet to take
    /// an earlier response, into which it would fall.
    pub(crate) fn send(&self, response: &Response<()>) {
        let (signals, status) = (&self.0, response.status());
        if signals.is_writing.load(Ordering::Relaxed) {
            return;
        }

        let reason = status.canonical_reason().unwrap_or_default();
        let mut head = signals.interim.lock();
        head.extend(format!("HTTP/1.1 {} {reason}\r\n", status.as_str()).bytes());
        for (name, value) in response.headers() {
            for word in name.as_str().as_bytes().split_inclusive(|byte| *byte == b'-') {
                head.push(word[0].to_ascii_uppercase());
                head.extend(&word[1..]);
            }
            head.extend([b": ", value.as_bytes(), b"\r\n"].concat());
        }
        head.extend(b"\r\n");
        signals.has_interim.store(true, Ordering::Relaxed);
    }

    /// Lets all further bytes pass as they are.
    pub(crate) fn begin_tunnel(&self) {
        self.0.is_tunnel.store(true, Ordering::Relaxed);
    }

    fn is_tunnel(&self) -> bool {
        self.0.is_tunnel.load(Ordering::Relaxed)
    }
}

impl Requests {
    pub(crate) fn new() -> (Self, Outlet) {
        let outlet = Outlet::default();
        (Self { state: State::RequestLine, dropped: 0, outlet: outlet.clone() }, outlet)
    }

    /// Moves on by a line. Returns what replaces it, if anything does.
    fn read_line(&mut self, line: &[u8]) -> Option<Vec<u8>> {
        self.state = match (self.state, line) {
            (State::RequestLine | State::Trailer, []) => State::RequestLine,
            (State::RequestLine, _) => {
                (self.state, self.dropped) = (State::Header { length: 0, is_chunked: false }, 0);
                return mend_request_line(line);
            }
            (State::Header { is_chunked: true, .. }, []) => State::ChunkSize,
            (State::Header { length: 0, .. }, []) => State::RequestLine,
            (State::Header { length, .. }, []) => State::Data { left: length, is_chunk: false },
            (State::Header { length, is_chunked }, _) => {
                let (name, value) = line.split_at(memchr::memchr(b':', line).unwrap_or(0));
                if has_odd_name(name) && self.dropped < HEAD_BYTES_MAX {
                    self.dropped += line.len();
                    return Some(Vec::new());
                }
                // hyper ignores a length after `Transfer-Encoding`, even an invalid one.
                if !is_chunked && name.eq_ignore_ascii_case(b"content-length") {
                    let length = number(value[1..].trim_ascii(), 10);
                    length.map_or(State::Opaque, |length| State::Header { length, is_chunked })
                } else {
                    let is_chunked = is_chunked || name.eq_ignore_ascii_case(b"transfer-encoding");
                    State::Header { length, is_chunked }
                }
            }
            (State::ChunkSize, _) => match number(line, 16) {
                Some(0) => State::Trailer,
                // A line break follows the data.
                Some(size) => State::Data { left: size.saturating_add(2), is_chunk: true },
                None => State::Opaque,
            },
            (same, _) => same,
        };
        None
    }
}

impl Mender for Requests {
    fn read(&mut self, bytes: &[u8]) -> Step {
        if matches!(self.state, State::RequestLine) {
            // hyper refuses another protocol, such as TLS, before it has sent a line break.
            let is_text = bytes[0].is_ascii_graphic() || bytes[0].is_ascii_whitespace();
            if !is_text || self.outlet.is_tunnel() {
                self.state = State::Opaque;
            }
        }

        match self.state {
            State::Opaque => Step::Pass(bytes.len()),
            State::Data { left, is_chunk } => {
                let count = bytes.len().min(usize::try_from(left).unwrap_or(usize::MAX));
                self.state = match left - count as u64 {
                    0 if is_chunk => State::ChunkSize,
                    0 => State::RequestLine,
                    left => State::Data { left, is_chunk },
                };
                Step::Pass(count)
            }
            _ => match first_line(bytes) {
                // hyper would read past a bare LF, and take the next request's head for trailers.
                // A proxy in front may or may not end the line there, so no reading is safe.
                Some((line, length))
                    if matches!(self.state, State::Trailer) && length == line.len() + 1 =>
                {
                    self.state = State::Opaque;
                    Step::Replace(length, INVALID_TRAILER.to_vec())
                }
                Some((line, length)) => match self.read_line(line) {
                    Some(mended) => Step::Replace(length, mended),
                    None => Step::Pass(length),
                },
                None if bytes.len() < HEAD_BYTES_MAX && !self.outlet.is_tunnel() => Step::Wait,
                None => {
                    self.state = State::Opaque;
                    Step::Pass(bytes.len())
                }
            },
        }
    }

    fn write(&mut self, bytes: Option<&[u8]>, before: &mut Vec<u8>) -> usize {
        let signals = &self.outlet.0;
        signals.is_writing.store(bytes.is_some(), Ordering::Relaxed);
        if signals.has_interim.load(Ordering::Relaxed) {
            signals.has_interim.store(false, Ordering::Relaxed);
            before.extend(std::mem::take(&mut *signals.interim.lock()));
        }
        0
    }
}

/// The line with single spaces, and a target that hyper takes; `None` if it is so already, or is no
/// request line.
fn mend_request_line(line: &[u8]) -> Option<Vec<u8>> {
    let (first, last) = (memchr::memchr(b' ', line)?, memchr::memrchr(b' ', line)?);
    let usual = line.get(first + 1..last)?;
    let has_more_spaces = memchr::memchr(b' ', usual).is_some();
    if !has_more_spaces && target::escape(usual).is_none() {
        return None;
    }

    let words = Vec::from_iter(line.split(|byte| *byte == b' ').filter(|word| !word.is_empty()));
    let &[method, sent, version] = words.as_slice() else { return None };
    let escaped = target::escape(sent);
    let target = escaped.as_ref().map_or(sent, String::as_bytes);
    (first > 0 && version.starts_with(b"HTTP/1."))
        .then(|| [method, b" ", target, b" ", version, b"\r\n"].concat())
}

/// Whether a name has a delimiter, as in `X-Item[1]`. One with a space or a control character is
/// left for hyper to refuse, since a proxy in front may have taken it for another header.
fn has_odd_name(name: &[u8]) -> bool {
    let is_delimiter = |byte: &u8| matches!(byte, b'"' | b'(' | b')' | b',' | b'/' | b';'..=b'@' | b'['..=b']' | b'{' | b'}');
    name.iter().any(is_delimiter) && name.iter().all(u8::is_ascii_graphic)
}

/// The number with which the bytes begin.
fn number(bytes: &[u8], radix: u32) -> Option<u64> {
    let digits = bytes.iter().take_while(|byte| char::from(**byte).is_digit(radix)).count();
    u64::from_str_radix(str::from_utf8(&bytes[..digits]).ok()?, radix).ok()
}
