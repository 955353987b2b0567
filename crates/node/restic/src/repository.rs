//! Where a repository is, and what opens it.

use std::fmt;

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
        }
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
