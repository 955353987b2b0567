//! The certificate authority, client certificates and token signing keys.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::optional::is_omitted;
use crate::data::Omittable;

/// The response to `GET authority` and `POST authority/rotate`.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AuthorityStatus {
    pub authority: Authority,
    /// The previous CA, which stays trusted until the rotation finishes.
    pub former: Option<Authority>,
    pub replaced: Option<Timestamp>,
    /// Empty unless a rotation is in progress.
    pub nodes: Vec<RotatingNode>,
    pub ready: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_keys: Option<Vec<TokenKey>>,
    #[serde(skip_serializing_if = "is_omitted")]
    pub warning: Omittable<String>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Authority {
    pub sha256: String,
    pub expires: Option<Timestamp>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RotatingNode {
    pub name: String,
    pub role: String,
    /// `ready`, `waiting`, `outdated` or `silent`.
    pub state: String,
}

/// A key for service account tokens. Once it's replaced, it only verifies them.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TokenKey {
    pub id: String,
    pub created: Option<Timestamp>,
    pub replaced: Option<Timestamp>,
}

/// The body of `POST authority/rotate`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RotateOptions {
    /// Finishes a rotation instead of starting one.
    #[serde(default)]
    pub finish: bool,
    /// Finishes it even if nodes still need the previous CA.
    #[serde(default)]
    pub force: bool,
    /// Rotates the token signing key instead of the CA.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub token_key: bool,
}

/// The response to `POST authority/rotate` with `tokenKey`.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RotatedTokenKeys {
    pub token_keys: Vec<TokenKey>,
}

/// `GET certificates`.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClientCertificates {
    pub certificates: Vec<ClientCertificate>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClientCertificate {
    pub serial: String,
    pub manager: Option<String>,
    pub user: Option<String>,
    pub expires: Option<Timestamp>,
    pub revoked: Option<Timestamp>,
}

/// The body of `POST certificates/revoke`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RevokeOptions {
    /// Serial numbers, or their first digits.
    #[serde(default)]
    pub serials: Vec<String>,
    /// Revokes all certificates, and ignores `serials`.
    #[serde(default)]
    pub all: bool,
}

/// The response to `POST certificates/revoke`.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RevokedCertificates {
    pub certificates: Vec<ClientCertificate>,
    pub revoked: Vec<String>,
    pub warning: Option<String>,
}
