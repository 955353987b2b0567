//! An issuer's public keys (RFC 7517). The type of a key decides its algorithm; a token only
//! chooses among the keys.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, RSA_PKCS1_2048_8192_SHA256, RsaPublicKeyComponents, UnparsedPublicKey,
};
use serde_json::Value;

use crate::error::{OidcError, invalid};
use crate::token::IdToken;

/// The most keys of an issuer. A token without `kid` is tried with each.
const KEYS_MAX: usize = 64;
const RS256: &str = "RS256";
const ES256: &str = "ES256";

/// The keys of an issuer that can verify tokens.
pub(crate) struct KeySet(Vec<(String, PublicKey)>);

enum PublicKey {
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    P256(UnparsedPublicKey<Vec<u8>>),
}

impl KeySet {
    /// Reads a key set. Keys of other types and for other uses are left out.
    pub(crate) fn parse(set: &Value) -> Result<Self, String> {
        let all = set["keys"].as_array().ok_or("the key set has no list `keys`")?;
        let with_id = |key: &Value| {
            Some((key["kid"].as_str().unwrap_or_default().to_owned(), PublicKey::parse(key)?))
        };
        let keys: Vec<_> = all.iter().filter_map(with_id).collect();
        if keys.len() > KEYS_MAX {
            return Err(format!("the key set has more than {KEYS_MAX} keys"));
        }
        Ok(Self(keys))
    }

    /// Whether one of the keys has signed the token.
    pub(crate) fn has_signed(&self, token: &IdToken<'_>) -> bool {
        let wanted = token.header.get("kid").and_then(Value::as_str).unwrap_or_default();
        self.0.iter().any(|(id, key)| (wanted.is_empty() || id == wanted) && key.has_signed(token))
    }
}

impl PublicKey {
    fn parse(key: &Value) -> Option<Self> {
        let bytes =
            |name: &str| URL_SAFE_NO_PAD.decode(key[name].as_str()?.trim_end_matches('=')).ok();
        // Some issuers write numbers with a leading zero.
        let number = |name: &str| Some(bytes(name)?.into_iter().skip_while(|b| *b == 0).collect());
        let parsed = match (key["kty"].as_str()?, key["crv"].as_str()) {
            ("RSA", _) => Self::Rsa(RsaPublicKeyComponents { n: number("n")?, e: number("e")? }),
            ("EC", Some("P-256")) => {
                let point = [vec![4], bytes("x")?, bytes("y")?].concat();
                Self::P256(UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point))
            }
            _ => return None,
        };
        let allows = |name: &str, value: &str| key[name].is_null() || key[name] == value;
        (allows("use", "sig") && allows("alg", parsed.algorithm())).then_some(parsed)
    }

    fn algorithm(&self) -> &'static str {
        match self {
            Self::Rsa(_) => RS256,
            Self::P256(_) => ES256,
        }
    }

    fn has_signed(&self, token: &IdToken<'_>) -> bool {
        let (message, signature) = (token.message.as_bytes(), &token.signature);
        algorithm(token) == self.algorithm()
            && match self {
                Self::Rsa(key) => key.verify(&RSA_PKCS1_2048_8192_SHA256, message, signature),
                Self::P256(key) => key.verify(message, signature),
            }
            .is_ok()
    }
}

fn algorithm<'t>(token: &'t IdToken<'_>) -> &'t str {
    token.header.get("alg").and_then(Value::as_str).unwrap_or_default()
}

/// Refuses a token that no key could verify.
pub(crate) fn check_header(token: &IdToken<'_>) -> Result<(), OidcError> {
    if ![RS256, ES256].contains(&algorithm(token)) {
        return Err(invalid(format!("the token is signed with neither {RS256} nor {ES256}")));
    }
    if token.header.contains_key("crit") {
        return Err(invalid("the token needs an extension (`crit`), and none is supported"));
    }
    Ok(())
}
