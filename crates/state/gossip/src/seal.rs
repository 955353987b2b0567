//! Encrypts and decrypts datagrams and frames with the cluster's gossip key. The cipher is
//! ChaCha20-Poly1305; the format is `version, nonce, ciphertext, tag`.

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};
use std::sync::Arc;

use parking_lot::RwLock;

/// The largest datagram sent or opened, in bytes.
pub(crate) const MAX_DATAGRAM: usize = 1400;
/// The number of bytes that encryption adds: version, nonce and tag.
pub(crate) const OVERHEAD: usize = 1 + NONCE_LEN + 16;

const VERSION: u8 = 1;

/// What a message was encrypted for. It is authenticated, so a datagram cannot be replayed as a
/// frame.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SealPurpose {
    Datagram = 0,
    Frame = 1,
}

/// The cluster's gossip keys: the first encrypts, all of them decrypt.
pub(crate) struct Keyring {
    keys: RwLock<Arc<[LessSafeKey]>>,
    random: SystemRandom,
}

fn cipher_keys(keys: &[[u8; 32]]) -> Arc<[LessSafeKey]> {
    let unbound = |bytes: &[u8; 32]| {
        UnboundKey::new(&CHACHA20_POLY1305, bytes).expect("the key has the cipher's 32 bytes")
    };
    keys.iter().map(|bytes| LessSafeKey::new(unbound(bytes))).collect()
}

impl Keyring {
    pub(crate) fn new(key: &[u8; 32]) -> Self {
        Self { keys: RwLock::new(cipher_keys(&[*key])), random: SystemRandom::new() }
    }

    /// Replaces the keys, of which there must be at least one.
    pub(crate) fn replace(&self, new: &[[u8; 32]]) {
        *self.keys.write() = cipher_keys(new);
    }

    fn current_keys(&self) -> Arc<[LessSafeKey]> {
        Arc::clone(&self.keys.read())
    }

    /// Encrypts a message. `None` if the kernel provides no random bytes.
    pub(crate) fn seal(&self, purpose: SealPurpose, plain: &[u8]) -> Option<Vec<u8>> {
        let mut nonce = [0; NONCE_LEN];
        self.random.fill(&mut nonce).ok()?;
        let mut out = Vec::with_capacity(plain.len() + OVERHEAD);
        out.push(VERSION);
        out.extend_from_slice(&nonce);
        out.extend_from_slice(plain);
        let aad = Aad::from([VERSION, purpose as u8]);
        let body = &mut out[1 + NONCE_LEN..];
        let nonce = Nonce::assume_unique_for_key(nonce);
        let keys = self.current_keys();
        let tag = keys.first()?.seal_in_place_separate_tag(nonce, aad, body).ok()?;
        out.extend_from_slice(tag.as_ref());
        Some(out)
    }

    /// Decrypts in place; `None` if the message was not encrypted with one of the keys for this
    /// purpose.
    pub(crate) fn open<'a>(&self, purpose: SealPurpose, sealed: &'a mut [u8]) -> Option<&'a [u8]> {
        let (head, body) = sealed.split_at_mut_checked(1 + NONCE_LEN)?;
        let (version, nonce) = head.split_first()?;
        if *version != VERSION {
            return None;
        }
        let nonce = <[u8; NONCE_LEN]>::try_from(nonce).ok()?;
        let open_with = |key: &LessSafeKey, body: &mut [u8]| {
            let nonce = Nonce::assume_unique_for_key(nonce);
            let aad = Aad::from([VERSION, purpose as u8]);
            key.open_in_place(nonce, aad, body).ok().map(|plain| plain.len())
        };
        let keys = self.current_keys();
        let (last, others) = keys.split_last()?;
        // Decryption with a wrong key destroys the bytes: all but the last key try a copy. There
        // are several keys only during a rotation.
        for key in others {
            let mut copy = body.to_vec();
            if let Some(length) = open_with(key, &mut copy) {
                body.copy_from_slice(&copy);
                return body.get(..length);
            }
        }
        let length = open_with(last, body)?;
        body.get(..length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decryption_needs_the_right_key_and_purpose() {
        let keyring = Keyring::new(&[7; 32]);
        let sealed = keyring.seal(SealPurpose::Datagram, b"hello").unwrap();
        assert_eq!(sealed.len(), 5 + OVERHEAD);
        let open = |keyring: &Keyring, purpose, mut bytes: Vec<u8>| {
            keyring.open(purpose, &mut bytes).map(<[u8]>::to_vec)
        };
        assert_eq!(open(&keyring, SealPurpose::Datagram, sealed.clone()).unwrap(), b"hello");
        assert!(open(&keyring, SealPurpose::Frame, sealed.clone()).is_none());
        assert!(open(&Keyring::new(&[8; 32]), SealPurpose::Datagram, sealed.clone()).is_none());
        for at in 0..sealed.len() {
            let mut flipped = sealed.clone();
            flipped[at] ^= 1;
            assert!(
                open(&keyring, SealPurpose::Datagram, flipped).is_none(),
                "bit flipped at {at}"
            );
            assert!(
                open(&keyring, SealPurpose::Datagram, sealed[..at].to_vec()).is_none(),
                "cut at {at}"
            );
        }
        assert_ne!(sealed, keyring.seal(SealPurpose::Datagram, b"hello").unwrap(), "nonces differ");
    }

    #[test]
    fn the_first_key_encrypts_and_all_keys_decrypt() {
        let (old, new) = ([7; 32], [8; 32]);
        let (a, b) = (Keyring::new(&old), Keyring::new(&new));
        let can_decrypt = |receiver: &Keyring, sender: &Keyring| {
            let mut sealed = sender.seal(SealPurpose::Frame, b"hello").unwrap();
            receiver.open(SealPurpose::Frame, &mut sealed).is_some_and(|plain| plain == b"hello")
        };
        assert!(!can_decrypt(&a, &b) && !can_decrypt(&b, &a));
        a.replace(&[old, new, [9; 32]]);
        assert!(can_decrypt(&a, &b) && !can_decrypt(&b, &a));
        b.replace(&[new, old]);
        assert!(can_decrypt(&a, &b) && can_decrypt(&b, &a));
        b.replace(&[new]);
        assert!(!can_decrypt(&b, &a), "the old key is removed");
    }
}
