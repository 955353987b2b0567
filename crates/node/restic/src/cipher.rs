//! How restic hashes, compresses and encrypts. The primitives are those of `rustic_core`.

use std::cell::RefCell;
use std::io::Read;
use std::num::NonZeroU32;

use aes256ctr_poly1305aes::aead::{Aead, AeadInPlace};
use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, Key, Nonce};
use rustic_core::Id;
use rustic_core::repofile::MasterKey;
use sha2::{Digest, Sha256};
use zstd::bulk::{Compressor, Decompressor};

use crate::error::{Error, Result};

const NONCE_BYTES: usize = 16;
/// By how much encryption makes data longer: the nonce and the tag.
pub(crate) const OVERHEAD: usize = 32;
/// The first byte of a compressed file. Other files begin with their JSON.
const COMPRESSED: u8 = 2;
/// A larger index or snapshot counts as damaged. Our index files have about 3 MiB.
pub(crate) const FILE_BYTES_MAX: u64 = 64 << 20;

thread_local! {
    // Making a context takes longer than compressing a small file.
    static COMPRESSOR: RefCell<Compressor<'static>> = RefCell::default();
    static DECOMPRESSOR: RefCell<Decompressor<'static>> = RefCell::default();
}

pub(crate) fn hash(content: &[u8]) -> Id {
    Id::new(Sha256::digest(content).into())
}

fn compress(content: &[u8]) -> Result<Vec<u8>> {
    COMPRESSOR.with_borrow_mut(|zstd| zstd.compress(content)).map_err(Error::crashed)
}

fn decompress(content: &[u8], length: usize) -> Option<Vec<u8>> {
    DECOMPRESSOR.with_borrow_mut(|zstd| zstd.decompress(content, length)).ok()
}

pub(crate) struct Cipher(Aes256CtrPoly1305Aes);

impl Cipher {
    /// From the key for encryption, and the parts `k` and `r` of that for authentication.
    pub(crate) fn new(encrypt: &[u8], k: &[u8], r: &[u8]) -> Option<Self> {
        let key = Key::from_exact_iter([encrypt, k, r].concat())?;
        Some(Self(Aes256CtrPoly1305Aes::new(&key)))
    }

    pub(crate) fn of(key: &MasterKey) -> Option<Self> {
        Self::new(&key.encrypt, &key.mac.k, &key.mac.r)
    }

    /// Encrypts in place.
    pub(crate) fn seal(&self, mut content: Vec<u8>) -> Result<Vec<u8>> {
        let nonce: [u8; NONCE_BYTES] = rand::random();
        let tag = self.0.encrypt_in_place_detached(&Nonce::from(nonce), &[], &mut content);
        let tag = tag.map_err(Error::crashed)?;

        content.reserve_exact(OVERHEAD);
        content.splice(..0, nonce);
        content.extend_from_slice(&tag);
        Ok(content)
    }

    /// `None` if the content was changed, or encrypted with another key.
    pub(crate) fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = sealed.split_first_chunk::<NONCE_BYTES>()?;
        self.0.decrypt(&Nonce::from(*nonce), rest).ok()
    }

    /// Encrypts a blob, compressed if its `length` is given. Also opens it again: a blob that bad
    /// memory has spoilt would be a part of all later snapshots too.
    pub(crate) fn seal_blob(&self, content: &[u8], length: Option<NonZeroU32>) -> Result<Vec<u8>> {
        let sealed =
            self.seal(if length.is_some() { compress(content)? } else { content.into() })?;
        if self.open_blob(&sealed, length).as_deref() != Some(content) {
            return Err(Error::crashed("data changed while it was packed; test the node's memory"));
        }
        Ok(sealed)
    }

    pub(crate) fn open_blob(&self, sealed: &[u8], length: Option<NonZeroU32>) -> Option<Vec<u8>> {
        let opened = self.open(sealed)?;
        match length {
            Some(length) => decompress(&opened, length.get() as usize),
            None => Some(opened),
        }
    }

    /// Encrypts the JSON of an index, a snapshot or a lock.
    pub(crate) fn seal_file(&self, json: Vec<u8>, is_compressed: bool) -> Result<Vec<u8>> {
        self.seal(if is_compressed { [vec![COMPRESSED], compress(&json)?].concat() } else { json })
    }

    pub(crate) fn open_file(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        self.open_file_within(sealed, FILE_BYTES_MAX)
    }

    /// Longer JSON is cut off, and so is malformed.
    pub(crate) fn open_file_within(&self, sealed: &[u8], bytes_max: u64) -> Option<Vec<u8>> {
        let plain = self.open(sealed).filter(|plain| plain.len() as u64 <= bytes_max)?;
        let Some((&COMPRESSED, compressed)) = plain.split_first() else { return Some(plain) };

        let mut json = Vec::new();
        zstd::Decoder::new(compressed).ok()?.take(bytes_max).read_to_end(&mut json).ok()?;
        Some(json)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blob_has_its_own_nonce_and_is_authenticated_and_read_back() {
        let cipher = Cipher::new(&[1; 32], &[2; 16], &[3; 16]).unwrap();
        let (content, length) = (b"content", NonZeroU32::new(7));
        let [one, other] = [(); 2].map(|()| cipher.seal_blob(content, length).unwrap());
        assert_ne!(one[..NONCE_BYTES], other[..NONCE_BYTES]);

        for position in 0..one.len() {
            let mut changed = one.clone();
            changed[position] ^= 1;
            assert_eq!(cipher.open(&changed), None);
        }
        assert!(cipher.seal_blob(content, NonZeroU32::new(6)).is_err());
    }
}
