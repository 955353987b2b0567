//! The SHA-256 digests that identify the content of files.

use std::io::{self, BufReader, Read, Write};

use data_encoding::HEXLOWER;
use ring::digest::{Context, SHA256};

const BUFFER_BYTES: usize = 128 << 10;

struct Hashing<'w> {
    context: Context,
    writer: &'w mut dyn Write,
}

impl Write for Hashing<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.writer.write_all(bytes)?;
        self.context.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }
}

/// Copies everything, and returns its size and its digest in hexadecimal.
///
/// # Errors
/// If reading or writing fails.
pub fn copy_with_digest(
    reader: &mut dyn Read,
    writer: &mut dyn Write,
) -> io::Result<(u64, String)> {
    let mut hashing = Hashing { context: Context::new(&SHA256), writer };
    let size = io::copy(&mut BufReader::with_capacity(BUFFER_BYTES, reader), &mut hashing)?;
    Ok((size, HEXLOWER.encode(hashing.context.finish().as_ref())))
}

#[must_use]
pub fn digest_of(bytes: &[u8]) -> String {
    HEXLOWER.encode(ring::digest::digest(&SHA256, bytes).as_ref())
}
