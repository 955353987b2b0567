//! The SHA-256 digests that identify the content of files.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};

use data_encoding::HEXLOWER;
use ring::digest::{Context, SHA256};

const BUFFER_BYTES: usize = 256 << 10;

/// Adds a buffer that is large enough for the contents of files.
pub fn buffered<R: Read>(reader: R) -> BufReader<R> {
    BufReader::with_capacity(BUFFER_BYTES, reader)
}

/// Copies everything, and returns its size and its digest in hexadecimal.
///
/// # Errors
/// If reading or writing fails.
pub fn copy_with_digest(
    reader: &mut dyn BufRead,
    writer: &mut dyn Write,
) -> io::Result<(u64, String)> {
    let mut context = Context::new(&SHA256);
    let mut size = 0;
    loop {
        let bytes = match reader.fill_buf() {
            Ok([]) => return Ok((size, HEXLOWER.encode(context.finish().as_ref()))),
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            bytes => bytes?,
        };
        writer.write_all(bytes)?;
        context.update(bytes);
        let length = bytes.len();
        reader.consume(length);
        size += length as u64;
    }
}

#[must_use]
pub fn digest_of(bytes: &[u8]) -> String {
    HEXLOWER.encode(ring::digest::digest(&SHA256, bytes).as_ref())
}
