//! The `continue` token of a chunked list.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use pontoon_model::status::Status;
use serde::{Deserialize, Serialize};

use crate::clock;

const VERSION: u8 = 1;
/// How long a token holds its revision, as in Kubernetes. A quiet store keeps its history longer,
/// but a client that came to rely on that would fail once the cluster is busy.
const LIFETIME_SECONDS: i64 = 300;

/// The position of the next chunk in a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ContinueToken {
    /// The version of the format.
    v: u8,
    /// The revision of all chunks; 0 if the next one is to have the newest.
    pub(crate) rev: u64,
    /// The last key of the previous chunk.
    pub(crate) after: String,
    /// When the token expires, in Unix seconds. `None` if it names no revision.
    pub(crate) expires: Option<i64>,
}

impl ContinueToken {
    pub(crate) fn new(rev: u64, after: String) -> Self {
        let expires = (rev > 0).then(|| clock::unix_seconds() + LIFETIME_SECONDS);
        Self { v: VERSION, rev, after, expires }
    }

    pub(crate) fn has_expired(&self) -> bool {
        self.expires.is_some_and(|expires| expires <= clock::unix_seconds())
    }

    pub(crate) fn write(&self) -> String {
        let text = serde_json::to_vec(self).expect("a token has only numbers and a string");
        BASE64_URL_SAFE_NO_PAD.encode(text)
    }

    /// Decodes the token of a list whose keys begin with `prefix`.
    pub(crate) fn read(text: &str, prefix: &str) -> Result<Self, Status> {
        let invalid = || Status::bad_request("continue key is not valid");
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).map_err(|_| invalid())?;
        let token: Self = serde_json::from_slice(&bytes).map_err(|_| invalid())?;
        let is_valid = token.v == VERSION && token.after.starts_with(prefix);
        if is_valid { Ok(token) } else { Err(invalid()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_valid_only_for_their_own_list() {
        let token = ContinueToken::new(7, "/registry/core/pods/a/b".to_owned());
        let text = token.write();
        assert_eq!(ContinueToken::read(&text, "/registry/core/pods/"), Ok(token));
        let empty_object = "e30";
        for (text, prefix) in [
            (text.as_str(), "/registry/core/secrets/"),
            ("", "/"),
            ("x!", "/"),
            (empty_object, "/"),
        ] {
            assert_eq!(ContinueToken::read(text, prefix).unwrap_err().code, 400, "{text}");
        }
    }
}
