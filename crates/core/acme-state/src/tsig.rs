//! TSIG keys, in the files that BIND's and Knot's tools write.

use base64::prelude::{BASE64_STANDARD, Engine};
use hickory_proto::rr::rdata::tsig::TsigAlgorithm;
use hickory_proto::rr::{Name, TSigner};
use serde::{Deserialize, Serialize};

/// The difference of the clocks that the server should accept, in seconds.
const FUDGE: u16 = 300;

/// The key that signs DNS updates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TsigKey {
    pub name: String,
    pub algorithm: String,
    /// In base64.
    pub secret: String,
}

impl TsigKey {
    /// Reads `ALGORITHM:NAME:SECRET`, with which the output of Knot's `keymgr -t` begins, or the
    /// output of BIND's `tsig-keygen`.
    ///
    /// # Errors
    /// When the text has no key that can be used. The message does not quote it.
    pub fn parse(text: &str) -> Result<Self, String> {
        let key = Self::from_line(text).or_else(|| Self::from_statement(text)).ok_or(
            "expected ALGORITHM:NAME:SECRET, or the output of `tsig-keygen` or `keymgr -t`",
        )?;
        key.signer().map(|_| key)
    }

    fn from_line(text: &str) -> Option<Self> {
        let line = text.trim().lines().next()?.trim_start_matches('#').trim();
        let [algorithm, name, secret] = line.split(':').collect::<Vec<_>>()[..] else {
            return None;
        };
        Some(Self { name: name.into(), algorithm: algorithm.into(), secret: secret.into() })
    }

    fn from_statement(text: &str) -> Option<Self> {
        let words = text.split(|c: char| c.is_whitespace() || "\"{};".contains(c));
        let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
        let after = |keyword: &str| {
            words.windows(2).find(|pair| pair[0] == keyword).map(|pair| pair[1].to_owned())
        };
        Some(Self { name: after("key")?, algorithm: after("algorithm")?, secret: after("secret")? })
    }

    pub fn signer(&self) -> Result<TSigner, String> {
        let algorithm = match self.algorithm.to_ascii_lowercase().as_str() {
            "hmac-sha256" => TsigAlgorithm::HmacSha256,
            "hmac-sha384" => TsigAlgorithm::HmacSha384,
            "hmac-sha512" => TsigAlgorithm::HmacSha512,
            _ => return Err("the algorithm must be hmac-sha256, hmac-sha384 or hmac-sha512".into()),
        };
        let secret = BASE64_STANDARD.decode(&self.secret).ok().filter(|secret| !secret.is_empty());
        let secret = secret.ok_or("the secret is not in base64")?;
        let name = Name::from_ascii(self.name.to_ascii_lowercase());
        let name = name.map_err(|_| "the key's name is not a DNS name")?;
        TSigner::new(secret, algorithm, name, FUDGE).map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_bind_and_knot_are_read() {
        let key =
            TsigKey { name: "acme".into(), algorithm: "hmac-sha512".into(), secret: "a2V5".into() };
        for text in [
            "hmac-sha512:acme:a2V5\n",
            "# hmac-sha512:acme:a2V5\nkey:\n  - id: acme\n",
            "key \"acme\" {\n\talgorithm hmac-sha512;\n\tsecret \"a2V5\";\n};\n",
        ] {
            assert_eq!(TsigKey::parse(text).as_ref(), Ok(&key), "{text}");
        }
        for (text, word) in
            [("", "expected"), ("hmac-md5:a:a2V5", "algorithm"), ("hmac-sha256:a:?", "base64")]
        {
            assert!(TsigKey::parse(text).unwrap_err().contains(word), "{text}");
        }
    }
}
