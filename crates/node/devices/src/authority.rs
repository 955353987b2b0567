//! Replaces the `:authority` in the requests of a client of HTTP/2.
//!
//! Most plugins are written in Go, and send the path of the socket there. The crate `h2` resets
//! such a stream, and has no setting for that. The replacement has the length of the original, so
//! the client's and the server's tables of headers stay in step.

use std::io;

use octets::Octets;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const PREFACE_BYTES: usize = 24;
/// The server permits no larger frames.
const FRAME_MAX: usize = 1 << 14;
const HEADERS: u8 = 1;
const END_HEADERS: u8 = 0x4;
/// gRPC's clients set neither.
const PADDED_OR_PRIORITY: u8 = 0x8 | 0x20;
/// The index of the name `:authority` in HPACK's static table.
const AUTHORITY: usize = 1;

/// Copies what a client sends, until it ends or breaks the protocol.
pub(crate) async fn copy(
    mut client: impl AsyncRead + Unpin,
    mut server: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut preface = [0; PREFACE_BYTES];
    client.read_exact(&mut preface).await?;
    server.write_all(&preface).await?;

    loop {
        let mut head = [0; 9];
        client.read_exact(&mut head).await?;
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
        if length > FRAME_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut payload = vec![0; length];
        client.read_exact(&mut payload).await?;

        let is_whole_block = head[4] & (END_HEADERS | PADDED_OR_PRIORITY) == END_HEADERS;
        if head[3] == HEADERS && is_whole_block {
            // The server refuses a block that is malformed.
            payload = replace(&payload).unwrap_or(payload);
            head[..3].copy_from_slice(&(payload.len() as u32).to_be_bytes()[1..]);
        }
        server.write_all(&head).await?;
        server.write_all(&payload).await?;
    }
}

/// A block of headers with another authority; `None` if it is malformed.
fn replace(mut block: &[u8]) -> Option<Vec<u8>> {
    let mut replaced = Vec::new();
    while let Some(&first) = block.first() {
        let field = block;
        let read_so_far = |rest: &[u8]| &field[..field.len() - rest.len()];
        let (bits, is_literal) = match first {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let index = integer(&mut block, bits)?;
        if !is_literal {
            replaced.extend_from_slice(read_so_far(block));
            continue;
        }

        let is_authority =
            if index == 0 { string(&mut block)? == b":authority" } else { index == AUTHORITY };
        let name = read_so_far(block);
        let value = string(&mut block)?;
        if is_authority {
            replaced.extend_from_slice(name);
            put_length(&mut replaced, value.len());
            replaced.resize(replaced.len() + value.len(), b'x');
        } else {
            replaced.extend_from_slice(read_so_far(block));
        }
    }
    Some(replaced)
}

/// Reads an integer that begins in the lowest `bits` of a byte.
fn integer(bytes: &mut &[u8], bits: u32) -> Option<usize> {
    let mask = (1 << bits) - 1;
    let mut value = usize::from(*bytes.split_off_first()?) & mask;
    if value < mask {
        return Some(value);
    }

    for shift in [0, 7, 14] {
        let byte = *bytes.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// Reads and decodes a string.
fn string(bytes: &mut &[u8]) -> Option<Vec<u8>> {
    let is_coded = *bytes.first()? >= 0x80;
    let length = integer(bytes, 7)?;
    let text = bytes.split_off(..length)?;
    if is_coded { Octets::with_slice(text).get_huffman_decoded().ok() } else { Some(text.to_vec()) }
}

/// Writes the length of a string that is not in the Huffman code.
fn put_length(block: &mut Vec<u8>, length: usize) {
    let Some(mut rest) = length.checked_sub(0x7f) else { return block.push(length as u8) };

    block.push(0x7f);
    while rest >= 0x80 {
        block.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    block.push(rest as u8);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_authority_changes_and_keeps_its_length() {
        // RFC 7541, C.4.1: three indexed fields, and `www.example.com` in the Huffman code.
        let coded = b"\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
        let other = b"\x40\x02te\x08trailers";
        let expected = [&b"\x82\x86\x84\x41\x0f"[..], &[b'x'; 15], other].concat();
        assert_eq!(replace(&[&coded[..], other].concat()), Some(expected));

        let long = |byte| [&b"\x00\x0a:authority\x7f\xad\x01"[..], &[byte; 300]].concat();
        assert_eq!(replace(&long(b'/')), Some(long(b'x')));
        for length in 4..coded.len() {
            assert_eq!(replace(&coded[..length]), None);
        }
    }
}
