//! The content of files: reads it without holes, hashes it by blocks, and writes it.

use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use rustix::fs::{FallocateFlags, SeekFrom, fallocate, ioctl_ficlone, seek};
use rustix::io::Errno;

use crate::blocks::{BLOCK, BlockDigest, ZERO_BLOCK, digest};

/// The size of a read or write.
pub(crate) const CHUNK: u64 = 256 << 10;

/// The next part of the file that is not a hole, from `range.start` on.
pub(crate) fn next_data(file: &File, range: Range<u64>) -> io::Result<Option<Range<u64>>> {
    if range.is_empty() {
        return Ok(None);
    }
    let start = match seek(file, SeekFrom::Data(range.start)) {
        // The rest of the file is a hole.
        Err(Errno::NXIO) => return Ok(None),
        // The file system does not know its holes.
        Err(Errno::INVAL | Errno::OPNOTSUPP) => return Ok(Some(range)),
        start => start?,
    };
    if start >= range.end {
        return Ok(None);
    }
    // Fails if the file was truncated meanwhile.
    let end = seek(file, SeekFrom::Hole(start)).unwrap_or(range.end);
    Ok(Some(start..end.min(range.end)))
}

/// Fills the buffer from this position on. What is beyond the end of the file stays zero. Returns
/// the number of bytes that the file has.
pub(crate) fn read_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read_at(&mut buffer[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    buffer[filled..].fill(0);
    Ok(filled)
}

/// The digests of all blocks of this part of the file.
pub(crate) fn digests(file: &File, range: Range<u64>) -> io::Result<Vec<BlockDigest>> {
    let mut digests = Vec::new();
    let mut buffer = vec![0; BLOCK as usize];
    let mut data = range.start..range.start;
    let mut start = range.start;
    while start < range.end {
        let end = range.end.min(start + BLOCK);
        if data.end <= start {
            data = next_data(file, start..range.end)?.unwrap_or(range.end..range.end);
        }
        if data.start >= end {
            digests.push(ZERO_BLOCK);
        } else {
            let block = &mut buffer[..(end - start) as usize];
            read_at(file, block, start)?;
            digests.push(digest(block));
        }
        start = end;
    }
    Ok(digests)
}

/// Clones the content of a file into another one, whose blocks are shared (reflink). False if the
/// file system does not support that.
pub(crate) fn share_blocks(from: &File, to: &File) -> bool {
    ioctl_ficlone(to, from).is_ok()
}

/// Copies the content of a file to an empty one, without holes. File systems that support it share
/// the blocks.
pub(crate) fn clone_content(
    from: &File,
    to: &File,
    written: &mut dyn FnMut(u64) -> io::Result<()>,
) -> io::Result<()> {
    if share_blocks(from, to) {
        return Ok(());
    }
    let size = from.metadata()?.len();
    to.set_len(size)?;
    let mut buffer = vec![0; CHUNK as usize];
    let mut start = 0;
    while let Some(data) = next_data(from, start..size)? {
        start = data.start;
        while start < data.end {
            let chunk = &mut buffer[..CHUNK.min(data.end - start) as usize];
            read_at(from, chunk, start)?;
            to.write_all_at(chunk, start)?;
            start += chunk.len() as u64;
            written(chunk.len() as u64)?;
        }
    }
    Ok(())
}

/// Makes a part of the file zeros, by a hole where the file system supports that.
pub(crate) fn clear(file: &File, range: &Range<u64>) -> io::Result<()> {
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    match fallocate(file, flags, range.start, range.end - range.start) {
        Err(Errno::OPNOTSUPP) => {}
        result => return Ok(result?),
    }
    let zeros = vec![0; CHUNK as usize];
    let mut start = range.start;
    while start < range.end {
        let length = CHUNK.min(range.end - start);
        file.write_all_at(&zeros[..length as usize], start)?;
        start += length;
    }
    Ok(())
}

/// A frame of the response to a request for the content of files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ContentFrame {
    /// Bytes of the file from this position on follow.
    Data { offset: u64, length: u32 },
    /// The end of the requested range. The parts that were not sent are zeros.
    End,
    /// The file does not exist any more.
    Gone,
}

impl ContentFrame {
    pub(crate) const BYTES: usize = 13;

    pub(crate) fn encode(self) -> [u8; Self::BYTES] {
        let (tag, offset, length) = match self {
            Self::End => (0, 0, 0),
            Self::Data { offset, length } => (1, offset, length),
            Self::Gone => (2, 0, 0),
        };
        let mut bytes = [tag; Self::BYTES];
        bytes[1..9].copy_from_slice(&offset.to_le_bytes());
        bytes[9..].copy_from_slice(&length.to_le_bytes());
        bytes
    }

    fn read(stream: &mut dyn Read) -> io::Result<Self> {
        let (mut tag, mut offset, mut length) = ([0; 1], [0; 8], [0; 4]);
        for field in [&mut tag[..], &mut offset, &mut length] {
            stream.read_exact(field)?;
        }
        match tag {
            [0] => Ok(Self::End),
            [1] => Ok(Self::Data {
                offset: u64::from_le_bytes(offset),
                length: u32::from_le_bytes(length),
            }),
            [2] => Ok(Self::Gone),
            _ => {
                Err(io::Error::new(io::ErrorKind::InvalidData, "the source sent an unknown frame"))
            }
        }
    }
}

/// Writes the next requested range of a stream to the file, which has zeros there. False if the
/// source has no such file any more.
pub(crate) fn receive_range(
    file: &File,
    range: &Range<u64>,
    stream: &mut dyn Read,
    written: &mut dyn FnMut(u64) -> io::Result<()>,
) -> io::Result<bool> {
    let mut buffer = Vec::new();
    loop {
        let (offset, length) = match ContentFrame::read(stream)? {
            ContentFrame::End => return Ok(true),
            ContentFrame::Gone => return Ok(false),
            ContentFrame::Data { offset, length } => (offset, u64::from(length)),
        };
        let is_in_range = offset >= range.start
            && length <= CHUNK
            && offset.checked_add(length).is_some_and(|end| end <= range.end);
        if !is_in_range {
            let message = "the source sent other data than requested";
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        buffer.resize(length as usize, 0);
        stream.read_exact(&mut buffer)?;
        file.write_all_at(&buffer, offset)?;
        written(length)?;
    }
}
