//! Signs requests to a bucket with its keys.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use md5::{Digest, Md5};
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::HttpRequest;

use super::refusal::is_region;
use crate::error::{Error, Reason, Result};
use crate::repository::Repository;
use crate::target::{AMAZON, Bucket};

const DEFAULT_REGION: &str = "us-east-1";
/// A bucket with Object Lock refuses a write without this header.
pub(super) const CONTENT_MD5: &str = "content-md5";

/// The keys to a bucket, for one region.
#[derive(Debug)]
pub(super) struct BucketKeys {
    /// Without keys, requests are not signed.
    credential: Option<AwsCredential>,
    region: String,
    /// The URL of the region's server.
    pub(super) endpoint: String,
}

impl BucketKeys {
    /// `asked` is the region that the server has asked for.
    pub(super) fn new(
        repository: &Repository,
        bucket: &Bucket,
        asked: Option<&str>,
    ) -> Result<Self> {
        let invalid = |message: &str| Err(Error::new(Reason::Invalid, message));
        let region = repository.region.as_deref().or(asked).unwrap_or(DEFAULT_REGION);
        if !is_region(region) {
            return invalid("the region is not valid: write one like eu-central-1");
        }
        let endpoint = match bucket.host == AMAZON && region != DEFAULT_REGION {
            true => format!("https://s3.{region}.amazonaws.com"),
            false => bucket.endpoint(),
        };

        let credential = repository.credentials.as_ref().map(|keys| AwsCredential {
            key_id: keys.access_key_id.trim().to_owned(),
            secret_key: keys.secret_access_key.expose().trim().to_owned(),
            token: keys.session_token.as_ref().map(|token| token.expose().trim().to_owned()),
        });
        let sent = credential.iter().flat_map(|keys| keys.token.iter().chain([&keys.key_id]));
        if !sent.flat_map(|text| text.bytes()).all(|byte| byte.is_ascii_graphic()) {
            return invalid("the access key or the session token has an invalid character");
        }
        Ok(Self { credential, region: region.to_owned(), endpoint })
    }

    /// Signs the method, the URL, all headers, and the SHA-256 of the body: by default, of the
    /// request's own.
    pub(super) fn sign(&self, request: &mut HttpRequest, sha256: Option<&[u8]>) -> Result<()> {
        let Some(credential) = &self.credential else { return Ok(()) };
        let authorizer = AwsAuthorizer::new(credential, "s3", &self.region);
        authorizer.try_authorize(request, sha256).map_err(Error::crashed)
    }
}

/// The value of [`CONTENT_MD5`].
pub(super) fn md5_of(content: &[u8]) -> String {
    BASE64_STANDARD.encode(Md5::digest(content))
}
