//! The list of blobs with which a pack ends; pure. Its length follows it.

use std::num::NonZeroU32;

use data_encoding::HEXLOWER;
use rustic_core::Id;
use rustic_core::repofile::BlobType;

use crate::cipher::{Cipher, OVERHEAD};
use crate::error::{Error, Result};
use crate::index::IndexedBlob;

/// The bits in the first byte of an entry.
const TREE: u8 = 1;
const COMPRESSED: u8 = 2;
/// The size of a length, and that of an entry without an uncompressed length.
const LENGTH_BYTES: u64 = 4;
const ENTRY_BYTES: u64 = 37;

/// What follows the blobs in their pack.
pub(crate) fn encode(cipher: &Cipher, blobs: &[IndexedBlob]) -> Result<Vec<u8>> {
    let mut header = Vec::new();
    for blob in blobs {
        let kind = if blob.kind == BlobType::Tree { TREE } else { 0 };
        header.push(kind | blob.uncompressed_length.map_or(0, |_| COMPRESSED));
        header.extend(blob.length.to_le_bytes());
        if let Some(length) = blob.uncompressed_length {
            header.extend(length.get().to_le_bytes());
        }
        header.extend(HEXLOWER.decode(blob.id.to_hex().as_bytes()).map_err(Error::crashed)?);
    }

    let mut sealed = cipher.seal(header)?;
    sealed.extend((sealed.len() as u32).to_le_bytes());
    Ok(sealed)
}

/// The blobs that a pack lists; `None` if the list is damaged.
pub(crate) fn decode(cipher: &Cipher, pack: &[u8]) -> Option<Vec<IndexedBlob>> {
    let (rest, length) = pack.split_last_chunk()?;
    let start = rest.len().checked_sub(u32::from_le_bytes(*length) as usize)?;
    let header = cipher.open(&rest[start..])?;

    let (mut unread, mut blobs, mut offset) = (&header[..], Vec::new(), 0_u32);
    while let Some([bits]) = take(&mut unread) {
        let kind = if bits & TREE == 0 { BlobType::Data } else { BlobType::Tree };
        let length = u32::from_le_bytes(take(&mut unread)?);
        let uncompressed_length = match bits & !TREE {
            0 => None,
            COMPRESSED => NonZeroU32::new(u32::from_le_bytes(take(&mut unread)?)),
            _ => return None,
        };
        let id = Id::new(take(&mut unread)?);
        blobs.push(IndexedBlob { offset, length, id, kind, uncompressed_length });
        offset = offset.checked_add(length)?;
    }
    Some(blobs)
}

/// Whether these sorted blobs and their list fill a pack of this size, without a gap.
pub(crate) fn fills(blobs: &[IndexedBlob], size: u64) -> bool {
    let (mut end, mut header) = (0, OVERHEAD as u64 + LENGTH_BYTES);
    for blob in blobs {
        if u64::from(blob.offset) != end {
            return false;
        }
        end += u64::from(blob.length);
        header += ENTRY_BYTES + blob.uncompressed_length.map_or(0, |_| LENGTH_BYTES);
    }
    end + header == size
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}
