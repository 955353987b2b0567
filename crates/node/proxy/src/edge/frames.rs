//! The edge of a client's connection with HTTP/2. It takes a `:path` that `h2` would refuse out of
//! its frame, and leaves a number such as `?7`, by which the request gets it back.
//!
//! The client may add the path to the table of HPACK (RFC 7541), and refer to it later. The number
//! is never longer than the path, so the table of `h2` keeps all entries that the client's has.

#[cfg(test)]
mod fuzz;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use http::Uri;
use http::uri::PathAndQuery;
use octets::Octets;

use super::{Mender, Step};
use crate::target;

const PREFACE_BYTES: usize = 24;
/// The size of a frame's header, and the most of its payload that `h2` takes.
const HEADER_BYTES: usize = 9;
const PAYLOAD_BYTES_MAX: usize = 16 << 10;
/// The type of a frame, and two of its flags.
const HEADERS: u8 = 1;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
/// The entries of HPACK's static table for `:path`, and for headers that follow all pseudo-headers.
const PATHS: Range<usize> = 4..6;
const REGULAR_HEADERS: Range<usize> = 15..62;
/// The most bytes of paths that a connection remembers; far more than the client's table holds.
const REMEMBERED_BYTES_MAX: usize = 256 << 10;

pub(crate) struct Frames {
    /// The bytes until the next frame.
    left: usize,
    targets: Targets,
    /// Room for a decoded text.
    text: Vec<u8>,
}

/// The newest paths that were taken out.
#[derive(Clone, Default)]
pub(crate) struct Targets(Rc<RefCell<Remembered>>);

#[derive(Default)]
struct Remembered {
    paths: VecDeque<PathAndQuery>,
    /// The number of the first, and the size of all.
    first: usize,
    bytes: usize,
}

impl Targets {
    /// Replaces a number in a request's URI by its path. `None` if that is unknown.
    pub(crate) fn put_back(&self, uri: &mut Uri) -> Option<()> {
        let number = uri.path_and_query().and_then(|path| path.as_str().strip_prefix('?'));
        let Some(number) = number else { return Some(()) };
        let remembered = self.0.borrow();
        let index = usize::from_str_radix(number, 16).ok()?.checked_sub(remembered.first)?;

        let mut parts = uri.clone().into_parts();
        parts.path_and_query = Some(remembered.paths.get(index)?.clone());
        *uri = Uri::from_parts(parts).ok()?;
        Some(())
    }

    /// Remembers a path, and returns what stands for it, unless that has more than `room` bytes.
    fn take_out(&self, path: PathAndQuery, room: usize) -> Option<String> {
        let remembered = &mut *self.0.borrow_mut();
        let number = format!("?{:x}", remembered.first + remembered.paths.len());
        if number.len() > room {
            return None;
        }

        let size = |path: &PathAndQuery| path.as_str().len() + 2 * size_of::<PathAndQuery>();
        remembered.bytes += size(&path);
        remembered.paths.push_back(path);
        while remembered.bytes > REMEMBERED_BYTES_MAX {
            remembered.bytes -= size(&remembered.paths.pop_front()?);
            remembered.first += 1;
        }
        Some(number)
    }
}

impl Frames {
    pub(crate) fn new() -> (Self, Targets) {
        let targets = Targets::default();
        (Self { left: PREFACE_BYTES, targets: targets.clone(), text: Vec::new() }, targets)
    }

    /// A frame of headers with a number in place of its path; `None` if it needs none.
    fn mend(&mut self, frame: &[u8]) -> Option<Vec<u8>> {
        let has = |flag: u8| frame[4] & flag != 0;
        let padding = if has(PADDED) { usize::from(*frame.get(HEADER_BYTES)?) } else { 0 };
        let at = HEADER_BYTES + usize::from(has(PADDED)) + 5 * usize::from(has(PRIORITY));
        let mut block = Block { bytes: frame.get(..frame.len().checked_sub(padding)?)?, at };
        block.find_path(&mut self.text)?;

        let start = block.at;
        let sent = block.text(&mut self.text)?;
        let path = PathAndQuery::try_from(target::escape(sent)?).ok()?;
        let number = self.targets.take_out(path, sent.len().min(block.at - start - 1))?;

        let length = [u8::try_from(number.len()).ok()?];
        let mut mended = [&frame[..start], &length, number.as_bytes(), &frame[block.at..]].concat();
        let payload = u32::try_from(mended.len() - HEADER_BYTES).ok()?;
        mended[..3].copy_from_slice(&payload.to_be_bytes()[1..]);
        Some(mended)
    }
}

impl Mender for Frames {
    fn read(&mut self, bytes: &[u8]) -> Step {
        if self.left == 0 {
            let Some(&[high, middle, low, kind, ..]) = bytes.first_chunk::<HEADER_BYTES>() else {
                return Step::Wait;
            };
            let payload = u32::from_be_bytes([0, high, middle, low]) as usize;
            if kind == HEADERS && payload <= PAYLOAD_BYTES_MAX {
                let Some(frame) = bytes.get(..HEADER_BYTES + payload) else { return Step::Wait };
                let mended = self.mend(frame);
                return mended.map_or(Step::Pass(frame.len()), |it| Step::Replace(frame.len(), it));
            }
            self.left = HEADER_BYTES + payload;
        }

        let count = self.left.min(bytes.len());
        self.left -= count;
        Step::Pass(count)
    }
}

/// A place in a block of HPACK. Each method returns `None` where the block ends or is malformed.
struct Block<'b> {
    bytes: &'b [u8],
    at: usize,
}

impl<'b> Block<'b> {
    /// Moves to the value of `:path`, if the block spells it out.
    fn find_path(&mut self, room: &mut Vec<u8>) -> Option<()> {
        loop {
            let name = match *self.bytes.get(self.at)? {
                0x80.. => {
                    self.integer(7)?;
                    continue;
                }
                0x40.. => self.integer(6)?,
                // A new size of the table.
                0x20.. => {
                    self.integer(5)?;
                    continue;
                }
                _ => self.integer(4)?,
            };
            if PATHS.contains(&name) || (name == 0 && self.text(room)? == b":path") {
                return Some(());
            }
            if REGULAR_HEADERS.contains(&name) {
                return None;
            }
            self.string()?;
        }
    }

    /// An integer that begins in the last `bits` bits of a byte. None here needs more than three
    /// further bytes.
    fn integer(&mut self, bits: u32) -> Option<usize> {
        let mask = (1 << bits) - 1;
        let mut value = self.byte()? & mask;
        if value < mask {
            return Some(value);
        }
        for shift in [0, 7, 14] {
            let byte = self.byte()?;
            value += (byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    fn byte(&mut self) -> Option<usize> {
        self.at += 1;
        self.bytes.get(self.at - 1).copied().map(usize::from)
    }

    /// The bytes of a string, and whether they are in the Huffman code.
    fn string(&mut self) -> Option<(&'b [u8], bool)> {
        let is_coded = *self.bytes.get(self.at)? >= 0x80;
        let length = self.integer(7)?;
        self.at += length;
        Some((self.bytes.get(self.at - length..self.at)?, is_coded))
    }

    /// A string, decoded.
    fn text<'t>(&mut self, room: &'t mut Vec<u8>) -> Option<&'t [u8]> {
        let (bytes, is_coded) = self.string()?;
        room.clear();
        match is_coded {
            true => *room = Octets::with_slice(bytes).get_huffman_decoded().ok()?,
            false => room.extend_from_slice(bytes),
        }
        Some(room)
    }
}
