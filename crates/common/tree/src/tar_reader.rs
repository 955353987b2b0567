//! A streaming tar reader for untrusted archives, with limits on all sizes. Headers are decoded by
//! the `tar` crate. Long names and PAX records are read here, because the crate reads them into
//! memory without a limit.

mod sparse;

use std::io::{self, Read};
use std::ops::Range;

use tar::{EntryType, Header};

use self::sparse::{SparseMap, SparseSegment};
use crate::error::invalid;

const BLOCK: usize = 512;
/// Fields of a header block.
const MODE: Range<usize> = 100..108;
const UID: Range<usize> = 108..116;
const GID: Range<usize> = 116..124;
const SIZE: Range<usize> = 124..136;
const MTIME: Range<usize> = 136..148;
const CHECKSUM: Range<usize> = 148..156;
const DEVICE_MAJOR: Range<usize> = 329..337;
const DEVICE_MINOR: Range<usize> = 337..345;
const MAX_LONG_NAME: u64 = 64 * 1024;
const MAX_PAX: u64 = 1024 * 1024;

/// The type of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TarEntryKind {
    File,
    Directory,
    Symlink,
    Hardlink,
    Fifo,
    Char { major: u32, minor: u32 },
    Block { major: u32, minor: u32 },
}

/// An entry's metadata. Its content follows by reading the `TarReader`.
#[derive(Debug, Clone)]
pub struct TarEntry {
    pub path: Vec<u8>,
    /// The target of a symlink or hard link; empty for other entries.
    pub link: Vec<u8>,
    pub kind: TarEntryKind,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Seconds since 1970, and nanoseconds.
    pub mtime: (i64, u32),
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

/// Iterates over the entries of a tar. Reading it gives the content of the current entry.
pub struct TarReader<R> {
    inner: R,
    /// The unread bytes of the current entry in the archive.
    data: u64,
    /// The padding after them, up to a full block.
    padding: u64,
    /// For a sparse file: the remaining holes and data.
    sparse: Option<SparseMap>,
    /// The number of headers read.
    entries: u64,
    max_entries: u64,
    /// Whether the block of zeros after the last entry was read.
    has_end_mark: bool,
}

/// Values of PAX records and long names, which replace those in the next entry's header.
#[derive(Default)]
struct Extension {
    path: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    size: Option<u64>,
    uid: Option<u32>,
    gid: Option<u32>,
    mtime: Option<(i64, u32)>,
    xattrs: Vec<(Vec<u8>, Vec<u8>)>,
    sparse: Option<sparse::SparseRecords>,
}

impl<R: Read> TarReader<R> {
    pub fn new(inner: R, max_entries: u64) -> Self {
        let (data, padding, sparse, entries) = (0, 0, None, 0);
        Self { inner, data, padding, sparse, entries, max_entries, has_end_mark: false }
    }

    /// The next entry, or `None` at the end. Unread content of the current entry is skipped.
    pub fn next_entry(&mut self) -> io::Result<Option<TarEntry>> {
        let mut extension = Extension::default();
        loop {
            self.skip_rest()?;
            let Some(header) = self.header()? else { return Ok(None) };
            let size = size_of(&header)?;
            match header.entry_type() {
                EntryType::XHeader => {
                    let records = self.extension_data(size, MAX_PAX)?;
                    parse_pax(&records, &mut extension)?;
                }
                EntryType::XGlobalHeader => {
                    self.extension_data(size, MAX_PAX)?;
                }
                EntryType::GNULongName => {
                    extension.path = Some(until_nul(self.extension_data(size, MAX_LONG_NAME)?));
                }
                EntryType::GNULongLink => {
                    extension.link = Some(until_nul(self.extension_data(size, MAX_LONG_NAME)?));
                }
                _ => return self.entry(&header, extension).map(Some),
            }
        }
    }

    /// Skips a hole at the current position of a sparse file, and returns its length. Without this
    /// call, reading gives its zeros.
    pub fn skip_hole(&mut self) -> u64 {
        match self.sparse.as_mut().map(|sparse| (sparse.next(), sparse)) {
            Some((SparseSegment::Hole(length), sparse)) => {
                sparse.advance(length);
                length
            }
            _ => 0,
        }
    }

    /// Whether the stream was empty.
    pub fn is_empty(&self) -> bool {
        self.entries == 0 && !self.has_end_mark
    }

    /// Whether the end-of-archive mark was read. Without it the archive may be truncated between
    /// two entries.
    pub fn has_end_mark(&self) -> bool {
        self.has_end_mark
    }

    /// Reads to the end of the stream, so that a hashing reader below sees all of it.
    pub fn drain(mut self) -> io::Result<R> {
        io::copy(&mut self.inner, &mut io::sink())?;
        Ok(self.inner)
    }

    /// Reads the next header; `None` at the end.
    fn header(&mut self) -> io::Result<Option<Header>> {
        if self.has_end_mark {
            return Ok(None);
        }
        let mut block = [0; BLOCK];
        match read_block(&mut self.inner, &mut block)? {
            BLOCK => {}
            0 => return Ok(None),
            _ if self.entries == 0 => return Err(not_a_tar()),
            _ => return Err(truncated()),
        }
        if block.iter().all(|byte| *byte == 0) {
            self.has_end_mark = true;
            return Ok(None);
        }
        let header = Header::from_byte_slice(&block).clone();
        // The sum of all bytes, where those of the checksum itself count as spaces.
        let other_bytes = block[..CHECKSUM.start].iter().chain(&block[CHECKSUM.end..]);
        let sum: u32 = other_bytes.map(|b| u32::from(*b)).sum();
        // The header's text is untrusted, and so is not quoted in the message.
        if header.cksum().ok() != Some(sum + CHECKSUM.len() as u32 * u32::from(b' ')) {
            return Err(match self.entries {
                0 => not_a_tar(),
                _ => invalid("a header's checksum is wrong: the archive is damaged"),
            });
        }
        self.entries += 1;
        if self.entries > self.max_entries {
            return Err(invalid("too many entries"));
        }
        Ok(Some(header))
    }

    /// Reads the content of an extended header.
    fn extension_data(&mut self, size: u64, limit: u64) -> io::Result<Vec<u8>> {
        if size > limit {
            return Err(invalid("an extended header is too large"));
        }
        self.begin_data(size);
        let mut out = Vec::new();
        self.read_to_end(&mut out)?;
        Ok(out)
    }

    fn begin_data(&mut self, size: u64) {
        self.data = size;
        self.padding = (BLOCK as u64 - size % BLOCK as u64) % BLOCK as u64;
    }

    /// Skips the unread content of the current entry.
    fn skip_rest(&mut self) -> io::Result<()> {
        let rest = self.data.saturating_add(self.padding);
        let skipped = io::copy(&mut self.inner.by_ref().take(rest), &mut io::sink())?;
        // Some archives lack the padding of the last entry; missing content is an error.
        if skipped < self.data {
            return Err(truncated());
        }
        (self.data, self.padding, self.sparse) = (0, 0, None);
        Ok(())
    }

    /// Combines a header with its extensions, and begins the entry's content.
    fn entry(&mut self, header: &Header, mut extension: Extension) -> io::Result<TarEntry> {
        let records = extension.sparse.take();
        let path = records.as_ref().and_then(|records| records.name.clone()).or(extension.path);
        let path = path.unwrap_or_else(|| header.path_bytes().into_owned());
        let kind = entry_kind(header, &path)?;
        // Only regular files have content, whatever size the header of another type claims (like
        // Go's reader).
        let size = if kind == TarEntryKind::File {
            extension.size.map_or_else(|| size_of(header), Ok)?
        } else {
            0
        };
        if kind == TarEntryKind::File {
            self.begin_file(header, size, records)?;
        } else {
            self.begin_data(size);
        }
        let id = |value: u64| {
            u32::try_from(value).map_err(|_| invalid("an owner's number is too large"))
        };
        Ok(TarEntry {
            path,
            link: match extension.link {
                Some(link) => link,
                None => {
                    header.link_name_bytes().map_or_else(Vec::new, std::borrow::Cow::into_owned)
                }
            },
            kind,
            mode: number_or_blank(header, MODE, 0, Header::mode)? & 0o7777,
            uid: extension
                .uid
                .map_or_else(|| number_or_blank(header, UID, 0, Header::uid).and_then(id), Ok)?,
            gid: extension
                .gid
                .map_or_else(|| number_or_blank(header, GID, 0, Header::gid).and_then(id), Ok)?,
            mtime: match extension.mtime {
                Some(time) => time,
                None => (
                    i64::try_from(number_or_blank(header, MTIME, 0, Header::mtime)?).unwrap_or(0),
                    0,
                ),
            },
            xattrs: extension.xattrs,
        })
    }

    /// Begins the content of a file, which has `stored` bytes in the archive.
    fn begin_file(
        &mut self,
        header: &Header,
        stored: u64,
        records: Option<sparse::SparseRecords>,
    ) -> io::Result<()> {
        if header.entry_type() == EntryType::GNUSparse {
            let (numbers, size) = sparse::read_gnu_map(header, &mut self.inner)?;
            self.begin_data(stored);
            self.sparse = Some(SparseMap::new(&numbers, size, stored)?);
            return Ok(());
        }
        self.begin_data(stored);
        let Some(records) = records else { return Ok(()) };
        let size = records.size.ok_or_else(|| invalid("a sparse file has no size"))?;
        let numbers =
            if records.major > 0 { sparse::read_leading_map(self)? } else { records.numbers };
        self.sparse = Some(SparseMap::new(&numbers, size, self.data)?);
        Ok(())
    }
}

impl<R> TarReader<R> {
    /// Advances the position in a sparse file.
    fn advance_sparse(&mut self, bytes: usize) {
        if let Some(sparse) = &mut self.sparse {
            sparse.advance(bytes as u64);
        }
    }
}

impl<R: Read> Read for TarReader<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let at_most = |bytes: u64| buf.len().min(usize::try_from(bytes).unwrap_or(usize::MAX));
        let length =
            match self.sparse.as_ref().map_or(SparseSegment::Data(self.data), SparseMap::next) {
                SparseSegment::Data(bytes) => at_most(bytes.min(self.data)),
                SparseSegment::End => 0,
                SparseSegment::Hole(bytes) => {
                    let zeros = at_most(bytes);
                    buf[..zeros].fill(0);
                    self.advance_sparse(zeros);
                    return Ok(zeros);
                }
            };
        if length == 0 {
            return Ok(0);
        }
        let read = self.inner.read(&mut buf[..length])?;
        if read == 0 {
            return Err(truncated());
        }
        self.data -= read as u64;
        self.advance_sparse(read);
        Ok(read)
    }
}

fn size_of(header: &Header) -> io::Result<u64> {
    number_or_blank(header, SIZE, 0, Header::entry_size)
}

/// The type of an entry. Old archives mark a directory only by the slash at the end of its path.
fn entry_kind(header: &Header, path: &[u8]) -> io::Result<TarEntryKind> {
    let device = || -> io::Result<(u32, u32)> {
        let major = number_or_blank(header, DEVICE_MAJOR, None, Header::device_major)?.unwrap_or(0);
        let minor = number_or_blank(header, DEVICE_MINOR, None, Header::device_minor)?.unwrap_or(0);
        Ok((major, minor))
    };
    Ok(match header.entry_type() {
        EntryType::Regular | EntryType::Continuous if path.ends_with(b"/") => {
            TarEntryKind::Directory
        }
        EntryType::Regular | EntryType::Continuous => TarEntryKind::File,
        EntryType::Directory => TarEntryKind::Directory,
        EntryType::Symlink => TarEntryKind::Symlink,
        EntryType::Link => TarEntryKind::Hardlink,
        EntryType::Fifo => TarEntryKind::Fifo,
        EntryType::Char => device().map(|(major, minor)| TarEntryKind::Char { major, minor })?,
        EntryType::Block => device().map(|(major, minor)| TarEntryKind::Block { major, minor })?,
        EntryType::GNUSparse => TarEntryKind::File,
        other => {
            return Err(invalid(&format!(
                "entries of type {:#x} are not supported",
                other.as_byte()
            )));
        }
    })
}

/// Reads a number of a header, or returns `blank` if the field is empty, as some programs leave it.
fn number_or_blank<T>(
    header: &Header,
    field: Range<usize>,
    blank: T,
    read: fn(&Header) -> io::Result<T>,
) -> io::Result<T> {
    if header.as_bytes()[field].iter().all(|byte| matches!(byte, 0 | b' ')) {
        return Ok(blank);
    }
    read(header)
}

/// Reads a block, or the rest of the stream. Returns the number of bytes.
fn read_block(reader: &mut impl Read, block: &mut [u8; BLOCK]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < BLOCK {
        match reader.read(&mut block[filled..]) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

/// Parses PAX records: `LENGTH KEY=VALUE\n`, where the length is that of the whole record.
fn parse_pax(mut records: &[u8], extension: &mut Extension) -> io::Result<()> {
    let malformed = || invalid("a PAX record is malformed");
    while !records.is_empty() {
        let space = records.iter().position(|b| *b == b' ').ok_or_else(malformed)?;
        let length: usize = std::str::from_utf8(&records[..space])
            .ok()
            .and_then(|digits| digits.parse().ok())
            .filter(|length| *length > space + 1 && *length <= records.len())
            .ok_or_else(malformed)?;
        let record = records[space + 1..length].strip_suffix(b"\n").ok_or_else(malformed)?;
        let equals = record.iter().position(|b| *b == b'=').ok_or_else(malformed)?;
        apply_pax(&record[..equals], &record[equals + 1..], extension)?;
        records = &records[length..];
    }
    Ok(())
}

fn apply_pax(key: &[u8], value: &[u8], extension: &mut Extension) -> io::Result<()> {
    fn number<T: std::str::FromStr>(value: &[u8]) -> io::Result<T> {
        std::str::from_utf8(value)
            .ok()
            .and_then(|text| text.parse().ok())
            .ok_or_else(|| invalid("a PAX record has an invalid number"))
    }
    match key {
        b"path" => extension.path = Some(value.to_vec()),
        b"linkpath" => extension.link = Some(value.to_vec()),
        b"size" => extension.size = Some(number(value)?),
        b"uid" => extension.uid = Some(number(value)?),
        b"gid" => extension.gid = Some(number(value)?),
        b"mtime" => extension.mtime = Some(parse_time(value)?),
        _ if key.starts_with(b"GNU.sparse.") => {
            let records = extension.sparse.get_or_insert_default();
            match &key[b"GNU.sparse.".len()..] {
                b"major" => records.major = number(value)?,
                b"name" => records.name = Some(value.to_vec()),
                b"size" | b"realsize" => records.size = Some(number(value)?),
                b"offset" | b"numbytes" => records.numbers.push(number(value)?),
                b"map" => {
                    let numbers = value.split(|byte| *byte == b',').map(number::<u64>);
                    records.numbers = numbers.collect::<io::Result<_>>()?;
                }
                // Ignored: the number of fragments, and the minor version.
                _ => {}
            }
        }
        _ => {
            if let Some(name) = key.strip_prefix(b"SCHILY.xattr.") {
                extension.xattrs.push((name.to_vec(), value.to_vec()));
            }
        }
    }
    Ok(())
}

/// `[-]SECONDS[.FRACTION]`.
fn parse_time(value: &[u8]) -> io::Result<(i64, u32)> {
    let malformed = || invalid("a PAX time is malformed");
    let text = std::str::from_utf8(value).map_err(|_| malformed())?;
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let seconds = whole.parse::<i64>().map_err(|_| malformed())?;
    let digits: String = fraction.chars().chain("000000000".chars()).take(9).collect();
    let nanos = digits.parse::<u32>().map_err(|_| malformed())?;
    // For times before 1970 the fraction is subtracted; rounding down to the second is precise
    // enough.
    Ok(if whole.starts_with('-') && nanos > 0 {
        (seconds.saturating_sub(1), 0)
    } else {
        (seconds, nanos)
    })
}

fn until_nul(mut bytes: Vec<u8>) -> Vec<u8> {
    if let Some(end) = bytes.iter().position(|b| *b == 0) {
        bytes.truncate(end);
    }
    bytes
}

fn not_a_tar() -> io::Error {
    invalid("this is not a tar archive")
}

fn truncated() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the archive is cut off")
}

#[cfg(test)]
mod tests;
