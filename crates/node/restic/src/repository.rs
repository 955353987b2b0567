//! Where a repository is, and what opens it.

use std::fmt;

use rustic_core::repofile::MasterKey;
use serde::{Deserialize, Serialize};

use crate::Target;

/// All that it takes to reach and open a repository. The serialized form holds the secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repository {
    pub target: Target,
    pub password: Secret,
    /// Without credentials, requests to a bucket are not signed. They are never taken from the
    /// environment or from a metadata service.
    pub credentials: Option<Credentials>,
    /// The bucket's region. By default `us-east-1`, or the one that the server then asks for.
    pub region: Option<String>,
    /// Certificates in PEM that are trusted beside the system's.
    pub ca_certificate: Option<String>,
    /// The most bytes to upload in a second, at least 4,096.
    pub upload_limit: Option<u64>,
    /// The id that [`crate::Client::init`] returned. Store it and set it from then on: every call
    /// then refuses another repository in the same place, and `init` creates none.
    pub id: Option<String>,
    /// Whether other repositories are nested in this one. [`crate::Client::init`] creates a new
    /// repository so, and [`crate::Opened`] says what an existing one is.
    #[serde(default)]
    pub is_root: bool,
    /// Present in a nested repository, where it stands in for the password.
    pub nested: Option<Nested>,
    /// Stands in for the credentials: what the borrower knows its [`crate::Signer`] by.
    #[serde(rename = "loan")]
    pub access_id: Option<String>,
}

/// What opens a nested repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nested {
    pub name: String,
    /// The master key, in restic's JSON.
    pub key: Secret,
}

impl Repository {
    pub fn new(target: Target, password: impl Into<Secret>) -> Self {
        Self {
            target,
            password: password.into(),
            credentials: None,
            region: None,
            ca_certificate: None,
            upload_limit: None,
            id: None,
            is_root: false,
            nested: None,
            access_id: None,
        }
    }

    /// A repository that is nested in this root. It has the keys to the bucket, but no password.
    pub fn below(&self, nested: Nested) -> Self {
        Self {
            target: self.target.nested(&nested.name),
            password: "".into(),
            id: None,
            is_root: false,
            nested: Some(nested),
            ..self.clone()
        }
    }

    /// All that a borrower gets of a nested repository.
    pub fn for_borrower(&self, access_id: Option<String>) -> Self {
        Self {
            ca_certificate: self.ca_certificate.clone(),
            upload_limit: self.upload_limit,
            nested: self.nested.clone(),
            access_id,
            ..Self::new(self.target.clone(), "")
        }
    }

    pub(crate) fn master_key(&self) -> Option<MasterKey> {
        serde_json::from_str(self.nested.as_ref()?.key.expose()).ok()
    }
}

/// The keys to a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credentials {
    pub access_key_id: String,
    pub secret_access_key: Secret,
    pub session_token: Option<Secret>,
}

/// A text that `Debug` does not show.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("<secret>")
    }
}
