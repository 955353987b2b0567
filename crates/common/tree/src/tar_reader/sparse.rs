//! Sparse files, of which an archive contains only the data fragments, with a map of their offsets
//! and lengths. GNU tar writes the map in four formats: in its own headers, in PAX records for each
//! number (0.0), in one PAX record (0.1), or at the beginning of the content (1.0).

use std::collections::VecDeque;
use std::io::{self, Read};

use tar::{GnuExtSparseHeader, GnuSparseHeader, Header};

use super::BLOCK;
use crate::error::invalid;

/// The largest apparent size of a sparse file. Holes take no space.
const MAX_SIZE: u64 = 8 << 40;
/// The most fragments of a file.
const MAX_FRAGMENTS: usize = 1 << 20;
/// The most digits of a number in the sparse map.
const MAX_DIGITS: usize = 20;

/// The PAX records of a sparse file.
#[derive(Debug, Default)]
pub(super) struct SparseRecords {
    /// From version 1.0 on the map is at the beginning of the content.
    pub(super) major: u64,
    pub(super) size: Option<u64>,
    pub(super) name: Option<Vec<u8>>,
    /// Alternating offsets and lengths.
    pub(super) numbers: Vec<u64>,
}

/// What follows at the current position of a sparse file, with its length.
pub(super) enum SparseSegment {
    Hole(u64),
    Data(u64),
    End,
}

/// The remaining fragments of a sparse file, and the position in it.
#[derive(Debug)]
pub(super) struct SparseMap {
    /// Offsets and lengths of the remaining fragments.
    fragments: VecDeque<(u64, u64)>,
    position: u64,
    /// The apparent size.
    size: u64,
}

impl SparseMap {
    /// Parses alternating offsets and lengths, which must add up to `stored` bytes.
    pub(super) fn new(numbers: &[u64], size: u64, stored: u64) -> io::Result<Self> {
        let malformed = || invalid("the fragments of a sparse file are invalid");
        if size > MAX_SIZE {
            return Err(invalid("a sparse file is larger than 8 TiB"));
        }
        let (mut fragments, mut previous_end, mut sum) = (VecDeque::new(), 0, 0);
        let (pairs, []) = numbers.as_chunks::<2>() else { return Err(malformed()) };
        for [offset, length] in pairs.iter().copied().filter(|[_, length]| *length > 0) {
            if offset < previous_end {
                return Err(malformed());
            }
            previous_end =
                offset.checked_add(length).filter(|end| *end <= size).ok_or_else(malformed)?;
            sum += length;
            fragments.push_back((offset, length));
        }
        if sum == stored { Ok(Self { fragments, position: 0, size }) } else { Err(malformed()) }
    }

    /// The segment at the current position.
    pub(super) fn next(&self) -> SparseSegment {
        match self.fragments.front() {
            Some((offset, _)) if self.position < *offset => {
                SparseSegment::Hole(offset - self.position)
            }
            Some((offset, length)) => SparseSegment::Data(offset + length - self.position),
            None if self.position < self.size => SparseSegment::Hole(self.size - self.position),
            None => SparseSegment::End,
        }
    }

    pub(super) fn advance(&mut self, bytes: u64) {
        self.position += bytes;
        if self.fragments.front().is_some_and(|(offset, length)| self.position >= offset + length) {
            self.fragments.pop_front();
        }
    }
}

/// Reads the map and the size from an old GNU header and its extension blocks.
pub(super) fn read_gnu_map(header: &Header, reader: &mut impl Read) -> io::Result<(Vec<u64>, u64)> {
    let header =
        header.as_gnu().ok_or_else(|| invalid("a sparse file has no header of GNU tar"))?;
    let mut numbers = Vec::new();
    add_fragments(&header.sparse, &mut numbers)?;
    let mut is_extended = header.is_extended();
    while is_extended {
        if numbers.len() > 2 * MAX_FRAGMENTS {
            return Err(invalid("a sparse file has too many fragments"));
        }
        let mut extension = GnuExtSparseHeader::new();
        reader.read_exact(extension.as_mut_bytes())?;
        add_fragments(&extension.sparse, &mut numbers)?;
        is_extended = extension.is_extended();
    }
    Ok((numbers, header.real_size()?))
}

/// Adds the offsets and lengths of a header.
fn add_fragments(fragments: &[GnuSparseHeader], numbers: &mut Vec<u64>) -> io::Result<()> {
    for fragment in fragments.iter().filter(|fragment| !fragment.is_empty()) {
        numbers.extend([fragment.offset()?, fragment.length()?]);
    }
    Ok(())
}

/// Reads the map at the beginning of the content (version 1.0): the number of fragments, then the
/// offset and length of each, one number per line, padded to a block.
pub(super) fn read_leading_map(reader: &mut impl Read) -> io::Result<Vec<u64>> {
    let malformed = || invalid("the map of a sparse file is malformed");
    let (mut numbers, mut count, mut digits) = (Vec::new(), None, String::new());
    let mut block = [0; BLOCK];
    while count.is_none_or(|count| numbers.len() < 2 * count) {
        reader.read_exact(&mut block)?;
        for byte in block {
            if byte.is_ascii_digit() && digits.len() < MAX_DIGITS {
                digits.push(char::from(byte));
            } else if byte == b'\n' {
                let number: u64 = digits.parse().map_err(|_| malformed())?;
                digits.clear();
                match count {
                    None => count = Some(usize::try_from(number).unwrap_or(usize::MAX)),
                    Some(_) => numbers.push(number),
                }
                if count.is_some_and(|count| count > MAX_FRAGMENTS) {
                    return Err(invalid("a sparse file has too many fragments"));
                }
                if count.is_some_and(|count| numbers.len() == 2 * count) {
                    break;
                }
            } else {
                return Err(malformed());
            }
        }
    }
    Ok(numbers)
}
