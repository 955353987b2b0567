//! An ID token, split into its parts: a JSON web token (RFC 7519).

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::digest::SHA256;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

/// The longest token.
const TOKEN_BYTES_MAX: usize = 32 << 10;

/// A token that is well-formed. Nothing in it is verified.
pub struct IdToken<'t> {
    pub(crate) header: Map<String, Value>,
    pub(crate) claims: Map<String, Value>,
    /// What is signed.
    pub(crate) message: &'t str,
    pub(crate) signature: Vec<u8>,
}

impl<'t> IdToken<'t> {
    /// `None` if the token is malformed or too long.
    #[must_use]
    pub fn parse(token: &'t str) -> Option<Self> {
        if token.len() > TOKEN_BYTES_MAX {
            return None;
        }
        let (message, signature) = token.rsplit_once('.')?;
        let (header, claims) = message.split_once('.')?;
        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
        Some(Self { header: decode(header)?, claims: decode(claims)?, message, signature })
    }

    /// The issuer that the token names.
    #[must_use]
    pub fn issuer(&self) -> Option<&str> {
        self.claims.get("iss")?.as_str()
    }
}

fn decode<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

/// SHA-256, in base64 for URLs.
pub(crate) fn digest(text: &str) -> String {
    URL_SAFE_NO_PAD.encode(ring::digest::digest(&SHA256, text.as_bytes()))
}
