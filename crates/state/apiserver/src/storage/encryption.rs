//! Encrypts Secrets before they reach the store, so that its log, its snapshots and backups never
//! have their content. The keys are in files of the managers, and never in the store.
//!
//! Each value has its own key, which HKDF derives from the cluster's key and a random salt: so no
//! nonce repeats, however often Secrets are written. The format is `pontoon:encrypted:1:ID:`, salt,
//! ciphertext, tag. The cipher (ChaCha20-Poly1305) also authenticates the text before the salt and
//! the object's key in the store, so that a value cannot be moved to another object.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use data_encoding::HEXLOWER;
use parking_lot::RwLock;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::{SHA256, digest};
use ring::hkdf::{HKDF_SHA256, Prk};
use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};

/// The beginning of an encrypted value, with the number of the format.
const PREFIX: &[u8] = b"pontoon:encrypted:1:";
/// The length of a key's ID: hexadecimal digits.
const ID_LEN: usize = 16;
const KEY_LEN: usize = 32;
const SALT_LEN: usize = 32;
const TAG_LEN: usize = 16;

/// The key of [`SecretsEncryption`] in the store. Clients of etcd's API have no access to it.
pub const SECRETS_ENCRYPTION: &str = "/pontoon/secrets-key";

/// Which key encrypts Secrets. It has IDs only; the keys are in the managers' files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretsEncryption {
    /// The key that encrypts Secrets; `None` stores them as plain text.
    #[serde(default)]
    pub current: Option<String>,
    /// The keys that an administrator has removed, the oldest first. Managers delete them from
    /// their files.
    #[serde(default)]
    pub removed: Vec<String>,
}

/// Why a Secret cannot be encrypted or decrypted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncryptionError {
    #[error(
        "this manager does not have the key {0}, which encrypts it; `pontoon secrets-key status` says what to do"
    )]
    MissingKey(String),
    #[error("its value in the store is damaged, or not in a format that this version knows")]
    Damaged,
    #[error("the kernel provides no random bytes")]
    NoRandomBytes,
}

/// A key that encrypts Secrets, as it is in the managers' files.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretsKey {
    /// A digest of the key.
    pub id: String,
    /// When the key was created, in seconds since 1970.
    pub created: i64,
    /// 32 bytes in base64.
    key: String,
}

impl SecretsKey {
    /// A new random key.
    ///
    /// # Errors
    /// When the kernel provides no random bytes.
    pub fn create(now: i64) -> Result<Self, EncryptionError> {
        let key = random_bytes::<KEY_LEN>()?;
        Ok(Self { id: id_of(&key), created: now, key: STANDARD.encode(key) })
    }

    /// Whether the key is complete and has its ID.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        self.bytes().is_some()
    }

    fn bytes(&self) -> Option<[u8; KEY_LEN]> {
        let key: [u8; KEY_LEN] = STANDARD.decode(&self.key).ok()?.try_into().ok()?;
        (id_of(&key) == self.id).then_some(key)
    }
}

/// Does not print the key.
impl std::fmt::Debug for SecretsKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SecretsKey").field("id", &self.id).finish_non_exhaustive()
    }
}

fn id_of(key: &[u8; KEY_LEN]) -> String {
    let digest = digest(&SHA256, key);
    HEXLOWER.encode(&digest.as_ref()[..ID_LEN / 2])
}

fn random_bytes<const N: usize>() -> Result<[u8; N], EncryptionError> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(|_| EncryptionError::NoRandomBytes)?;
    Ok(bytes)
}

/// The ID of the key that encrypts a stored value; `None` if the value is plain text.
#[must_use]
pub fn key_id_of(stored: &[u8]) -> Option<&str> {
    std::str::from_utf8(stored.strip_prefix(PREFIX)?.get(..ID_LEN)?).ok()
}

/// The keys that this manager has. Clones share them.
#[derive(Clone, Default)]
pub struct SecretsKeyring {
    keys: Arc<RwLock<BTreeMap<String, Prk>>>,
}

impl SecretsKeyring {
    /// Replaces the keys. Damaged ones are left out.
    pub fn set(&self, keys: &[SecretsKey]) {
        let cipher_key = |key: &SecretsKey| {
            Some((key.id.clone(), Prk::new_less_safe(HKDF_SHA256, &key.bytes()?)))
        };
        let keys = keys.iter().filter_map(cipher_key).collect();
        *self.keys.write() = keys;
    }

    /// Whether this manager has the key with this ID.
    #[must_use]
    pub fn contains(&self, id: &str) -> bool {
        self.keys.read().contains_key(id)
    }

    /// Encrypts a value for the object with this key in the store.
    pub fn encrypt(
        &self,
        id: &str,
        object_key: &[u8],
        plain: &[u8],
    ) -> Result<Bytes, EncryptionError> {
        let salt = random_bytes::<SALT_LEN>()?;
        let value_key = self.value_key(id, &salt)?;
        let head = [PREFIX, id.as_bytes(), b":"].concat();
        let mut stored = Vec::with_capacity(head.len() + SALT_LEN + plain.len() + TAG_LEN);
        stored.extend_from_slice(&head);
        stored.extend_from_slice(&salt);
        stored.extend_from_slice(plain);
        let body = &mut stored[head.len() + SALT_LEN..];
        let sealed = value_key.seal_in_place_separate_tag(nonce(), aad(&head, object_key), body);
        let tag = sealed.expect("objects are shorter than the cipher's limit of 256 GiB");
        stored.extend_from_slice(tag.as_ref());
        Ok(stored.into())
    }

    /// Decrypts a stored value. One that was stored as plain text is returned as it is.
    pub fn decrypt(&self, object_key: &[u8], stored: &Bytes) -> Result<Bytes, EncryptionError> {
        // A JSON object. An encrypted value does not become one by a flipped bit.
        if stored.trim_ascii_start().starts_with(b"{") {
            return Ok(stored.clone());
        }
        let id = key_id_of(stored).ok_or(EncryptionError::Damaged)?;
        let head_len = PREFIX.len() + ID_LEN + 1;
        let (head, rest) = stored.split_at_checked(head_len).ok_or(EncryptionError::Damaged)?;
        let (salt, sealed) = rest.split_at_checked(SALT_LEN).ok_or(EncryptionError::Damaged)?;
        let value_key = self.value_key(id, salt)?;
        let mut plain = sealed.to_vec();
        let opened = value_key.open_in_place(nonce(), aad(head, object_key), &mut plain);
        let length = opened.map_err(|_| EncryptionError::Damaged)?.len();
        plain.truncate(length);
        Ok(plain.into())
    }

    /// Derives the key of the value with this salt.
    fn value_key(&self, id: &str, salt: &[u8]) -> Result<LessSafeKey, EncryptionError> {
        let keys = self.keys.read();
        let key = keys.get(id).ok_or_else(|| EncryptionError::MissingKey(id.to_owned()))?;
        let info = [salt];
        let derived = key.expand(&info, &CHACHA20_POLY1305);
        let derived = derived.expect("HKDF can derive more than the 32 bytes of a key");
        Ok(LessSafeKey::new(UnboundKey::from(derived)))
    }
}

/// The same for all values, because no two have the same key.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

fn aad(head: &[u8], object_key: &[u8]) -> Aad<Vec<u8>> {
    Aad::from([head, object_key].concat())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    const OBJECT_KEY: &[u8] = b"/registry/core/secrets/shop/login";

    /// A keyring with one new key, and the key's ID.
    fn keyring() -> (SecretsKeyring, String) {
        let (keyring, key) = (SecretsKeyring::default(), SecretsKey::create(7).unwrap());
        keyring.set(std::slice::from_ref(&key));
        (keyring, key.id)
    }

    /// Format 1: a value and the key in its file. Every later version must decrypt it.
    #[test]
    fn values_of_the_first_format_can_be_decrypted() {
        let key = r#"{"id": "630dcd2966c43366", "created": 1800000000,
            "key": "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="}"#;
        let key: SecretsKey = serde_json::from_str(key).unwrap();
        let salt_and_ciphertext = "BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwee1V2M4uLi8ZnEpZlfRZ4x+WHmr1cui4B6VeHDa2Bqzvfb\
                                   2Srqdh2mEbqNdrPQ32PwCMM=";
        let body = STANDARD.decode(salt_and_ciphertext).unwrap();
        let stored = [b"pontoon:encrypted:1:630dcd2966c43366:", &body[..]].concat();
        assert_eq!(key_id_of(&stored), Some("630dcd2966c43366"));
        let keyring = SecretsKeyring::default();
        let missing = EncryptionError::MissingKey(key.id.clone());
        assert_eq!(keyring.decrypt(OBJECT_KEY, &stored.clone().into()), Err(missing));
        keyring.set(&[key]);
        let plain = keyring.decrypt(OBJECT_KEY, &stored.into()).unwrap();
        assert_eq!(&plain[..], br#"{"apiVersion":"v1","kind":"Secret"}"#);
    }

    #[test]
    fn plain_text_is_returned_unchanged() {
        let (keyring, _) = keyring();
        for text in ["{}", " \n{\"a\":1}"] {
            let stored = Bytes::from(text);
            assert_eq!(key_id_of(&stored), None);
            assert_eq!(keyring.decrypt(OBJECT_KEY, &stored), Ok(stored));
        }
    }

    #[test]
    fn a_damaged_key_is_not_used() {
        let (keyring, key) = (SecretsKeyring::default(), SecretsKey::create(7).unwrap());
        let other = SecretsKey { id: "0123456789abcdef".to_owned(), ..key.clone() };
        assert!(key.is_intact() && !other.is_intact());
        keyring.set(&[key.clone(), other]);
        assert!(keyring.contains(&key.id) && !keyring.contains("0123456789abcdef"));
        assert!(!format!("{key:?}").contains(&key.key), "logs must not have the key");
    }

    proptest! {
        #[test]
        fn any_bytes_are_decrypted_to_the_same(plain in any::<Vec<u8>>()) {
            let (keyring, id) = keyring();
            let stored = keyring.encrypt(&id, OBJECT_KEY, &plain).unwrap();
            prop_assert_eq!(key_id_of(&stored), Some(id.as_str()));
            let decrypted = keyring.decrypt(OBJECT_KEY, &stored).unwrap();
            prop_assert_eq!(&decrypted[..], &plain[..]);
            let again = keyring.encrypt(&id, OBJECT_KEY, &plain).unwrap();
            prop_assert!(again != stored, "each value has its own salt");
        }

        #[test]
        fn changed_and_moved_values_are_refused(
            plain in any::<Vec<u8>>(),
            at in any::<Index>(),
            bit in 0..8_u32,
        ) {
            let (keyring, id) = keyring();
            let stored = keyring.encrypt(&id, OBJECT_KEY, &plain).unwrap();
            let mut flipped = stored.to_vec();
            let at = at.index(flipped.len());
            flipped[at] ^= 1 << bit;
            prop_assert!(keyring.decrypt(OBJECT_KEY, &flipped.into()).is_err());
            prop_assert!(keyring.decrypt(OBJECT_KEY, &stored.slice(..at)).is_err());
            prop_assert!(keyring.decrypt(b"/registry/core/secrets/shop/other", &stored).is_err());
        }
    }
}
