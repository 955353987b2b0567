//! An HTTP client for one repository of a registry: manifests, blobs, uploads and authentication.

use std::time::Duration;

use bytes::Bytes;
use reqwest::header::{
    ACCEPT, AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HeaderValue, LOCATION, RANGE,
    WWW_AUTHENTICATE,
};
use reqwest::{RequestBuilder, Response, StatusCode, Url};
use tokio::sync::Mutex;

use super::RegistryConfig;
use super::connection::{Connection, READ_TIMEOUT, http_client};
use super::failure::{RegistryFailure, Result};
use super::response::{body, check_status, send};
use super::source::{ImageSource, Transport};
use super::tokens::{Challenge, TokenResponse};
use crate::digest::Digest;
use crate::image::BlobInfo;
use crate::keychain::{IDENTITY_TOKEN, RegistryCredentials};
use crate::manifest::{
    DOCKER_INDEX_TYPE, DOCKER_MANIFEST_TYPE, INDEX_TYPE, MANIFEST_TYPE, MAX_MANIFEST,
};

/// The largest response of a token server.
const MAX_TOKEN: u64 = 1 << 20;
const CLIENT_ID: &str = "pontoon";
/// The slowest upload of a blob, in bytes per second. It has no other time limit.
const SLOWEST_UPLOAD: u64 = 16 << 10;
const MANIFEST_TYPES: [&str; 4] =
    [MANIFEST_TYPE, INDEX_TYPE, DOCKER_MANIFEST_TYPE, DOCKER_INDEX_TYPE];
/// The header with the digest of a manifest.
const CONTENT_DIGEST: &str = "docker-content-digest";

/// A client for one repository.
pub(super) struct RegistryClient<'c> {
    source: &'c ImageSource<'c>,
    config: &'c RegistryConfig,
    http: reqwest::Client,
    /// `SCHEME://HOST[:PORT]/v2/`.
    base: Url,
    transport: Transport,
    /// Those of the source, if the connection may carry them.
    credentials: Option<&'c RegistryCredentials>,
    authentication: Mutex<AuthenticationState>,
    /// For uploads, which get no response for long; `None` if nothing is pushed.
    uploads: Option<reqwest::Client>,
}

/// The registry's challenge and the current authorization. Tokens expire after some minutes.
struct AuthenticationState {
    /// `None` as long as the registry has not asked for authentication.
    challenge: Option<Challenge>,
    /// The current `Authorization` header.
    authorization: Option<HeaderValue>,
}

impl<'c> RegistryClient<'c> {
    /// Connects to a registry.
    pub(super) async fn connect(
        source: &'c ImageSource<'c>,
        config: &'c RegistryConfig,
    ) -> Result<Self> {
        let Connection { http, base, transport, greeting } =
            Connection::open(source, config).await?;
        let may_log_in = transport == Transport::Verified || config.is_insecure(source.host);
        // A server to which the registry redirects must not choose where the password goes.
        let challenge = challenge(&greeting).filter(|_| greeting.url().origin() == base.origin());
        Ok(Self {
            source,
            config,
            http,
            base,
            transport,
            credentials: source.credentials.filter(|_| may_log_in),
            authentication: Mutex::new(AuthenticationState { challenge, authorization: None }),
            uploads: None,
        })
    }

    /// A client that can also push.
    pub(super) async fn for_push(
        source: &'c ImageSource<'c>,
        config: &'c RegistryConfig,
    ) -> Result<Self> {
        let client = Self::connect(source, config).await?;
        let uploads = http_client(config, &client.base, client.transport, None).await?;
        Ok(Self { uploads: Some(uploads), ..client })
    }

    /// The registry, for messages.
    pub(super) fn host(&self) -> &str {
        self.source.host
    }

    /// The digest of a manifest or index, by a request that Docker Hub does not count as a pull.
    /// `None` if the registry does not tell it in this way, for whatever reason.
    pub(super) async fn manifest_digest(&self, name: &str) -> Option<Digest> {
        let (url, accepted) = (self.url(&format!("manifests/{name}")), MANIFEST_TYPES.join(", "));
        let request = || self.http.head(&url).header(ACCEPT, &accepted);
        let response = self.send_authorized(request).await.ok()?;
        let told = response.headers().get(CONTENT_DIGEST).and_then(|text| text.to_str().ok());
        name.parse().ok().or_else(|| told?.parse().ok())
    }

    /// Fetches a manifest or index by tag or digest, with retries.
    pub(super) async fn manifest(&self, name: &str) -> Result<Bytes> {
        for attempt in 1.. {
            let failure = match self.try_manifest(name).await {
                Err(failure) => failure,
                result => return result,
            };
            let Some(backoff) = failure.backoff(attempt) else { return Err(failure) };
            tracing::warn!(registry = self.host(), ?failure, "retrying a registry request");
            tokio::time::sleep(backoff).await;
        }
        Err(RegistryFailure::NotFound)
    }

    async fn try_manifest(&self, name: &str) -> Result<Bytes> {
        let (url, accepted) = (self.url(&format!("manifests/{name}")), MANIFEST_TYPES.join(", "));
        let response = self.send_authorized(|| self.http.get(&url).header(ACCEPT, &accepted));
        body(response.await?, MAX_MANIFEST).await
    }

    /// Requests a blob's content from an offset on. The registry may send all of it instead.
    pub(super) async fn blob(&self, digest: &Digest, offset: u64) -> Result<Response> {
        let url = self.url(&format!("blobs/{digest}"));
        let request = || match offset {
            0 => self.http.get(&url),
            _ => self.http.get(&url).header(RANGE, format!("bytes={offset}-")),
        };
        self.send_authorized(request).await
    }

    /// Whether the repository has a blob.
    pub(super) async fn has_blob(&self, digest: &Digest) -> Result<bool> {
        let url = self.url(&format!("blobs/{digest}"));
        match self.send_authorized(|| self.http.head(&url)).await {
            Ok(_) => Ok(true),
            Err(RegistryFailure::NotFound) => Ok(false),
            Err(failure) => Err(failure),
        }
    }

    /// Uploads a blob.
    pub(super) async fn upload(&self, blob: &BlobInfo, content: reqwest::Body) -> Result<()> {
        let url = self.url("blobs/uploads/");
        let begun = self.send_authorized(|| self.http.post(&url).header(CONTENT_LENGTH, 0)).await?;
        let registry = begun.url().clone();
        let location = begun.headers().get(LOCATION).and_then(|url| url.to_str().ok());
        let location = location.and_then(|location| registry.join(location).ok());
        let mut location = location.ok_or_else(|| {
            RegistryFailure::Permanent("its answer does not say where to upload a layer".to_owned())
        })?;
        let is_same_server = location.origin() == self.base.origin();
        location.query_pairs_mut().append_pair("digest", &blob.digest.to_string());
        let limit = READ_TIMEOUT + Duration::from_secs(blob.size / SLOWEST_UPLOAD);
        let mut request = self.uploads.as_ref().unwrap_or(&self.http).put(location);
        request = request.header(CONTENT_TYPE, "application/octet-stream");
        request = request.header(CONTENT_LENGTH, blob.size).timeout(limit).body(content);
        // Another server, to which some registries send their clients, must not get the password.
        if is_same_server && let Some(authorization) = self.authorization(None).await? {
            request = request.header(AUTHORIZATION, authorization);
        }
        check_status(send(request).await?).await.map(drop)
    }

    /// Gives a manifest a tag.
    pub(super) async fn put_manifest(&self, tag: &str, kind: &str, manifest: &Bytes) -> Result<()> {
        let url = self.url(&format!("manifests/{tag}"));
        let request = || self.http.put(&url).header(CONTENT_TYPE, kind).body(manifest.clone());
        self.send_authorized(request).await.map(drop)
    }

    /// The address of a path below the repository. A mirror is told whose image is meant.
    fn url(&self, path: &str) -> String {
        let query = self.source.mirrored.map(|registry| format!("?ns={registry}"));
        format!("{}{}/{path}{}", self.base, self.source.repository, query.unwrap_or_default())
    }

    /// Sends a request with the current authorization. After a 401 it answers the challenge, once:
    /// a token has expired, or the registry protects only some of its repositories.
    async fn send_authorized(&self, build: impl Fn() -> RequestBuilder) -> Result<Response> {
        let authorized = |authorization: &Option<HeaderValue>| match authorization {
            Some(authorization) => build().header(AUTHORIZATION, authorization.clone()),
            None => build(),
        };
        let first = self.authorization(None).await?;
        let mut response = send(authorized(&first)).await?;
        // A server to which the registry redirects must not choose where the password goes.
        let is_own = response.url().origin() == self.base.origin();
        if response.status() == StatusCode::UNAUTHORIZED && is_own {
            if let Some(challenge) = challenge(&response) {
                self.authentication.lock().await.challenge = Some(challenge);
            }
            let second = self.authorization(first.as_ref()).await?;
            if second.is_some() {
                response = send(authorized(&second)).await?;
            }
        }
        self.checked(response).await
    }

    /// Converts an error status to a failure, which says so if the password was kept back.
    async fn checked(&self, response: Response) -> Result<Response> {
        let is_withheld = self.source.credentials.is_some() && self.credentials.is_none();
        check_status(response).await.map_err(|failure| match failure {
            RegistryFailure::Denied(_) if is_withheld => RegistryFailure::Permanent(format!(
                "{0} asks for the password, but has no trusted certificate; name that with --registry-ca, or start the daemons with --insecure-registry {0}",
                self.host()
            )),
            other => other,
        })
    }

    /// Requests the root of the API, which the registry answers to users that it knows.
    pub(super) async fn check_login(&self) -> Result<()> {
        self.send_authorized(|| self.http.get(self.base.clone())).await.map(drop)
    }

    /// The `Authorization` header. `expired` is one that the registry has rejected.
    async fn authorization(&self, expired: Option<&HeaderValue>) -> Result<Option<HeaderValue>> {
        let mut state = self.authentication.lock().await;
        if state.authorization.is_some() && state.authorization.as_ref() != expired {
            return Ok(state.authorization.clone());
        }
        state.authorization = match &state.challenge {
            Some(Challenge::Bearer { realm, service }) => {
                Some(self.token(realm, service.as_deref()).await?)
            }
            Some(Challenge::Basic) => self.credentials.and_then(basic_authorization),
            None => None,
        };
        Ok(state.authorization.clone())
    }

    /// Requests an access token from the token server.
    async fn token(&self, realm: &str, service: Option<&str>) -> Result<HeaderValue> {
        let invalid = |reason: String| {
            RegistryFailure::Permanent(format!("its token server {realm:?}: {reason}"))
        };
        let mut url = Url::parse(realm).map_err(|e| invalid(e.to_string()))?;
        let actions = if self.uploads.is_some() { "pull,push" } else { "pull" };
        let scope = format!("repository:{}:{actions}", self.source.repository);
        let mut query = Vec::new();
        if !self.source.repository.is_empty() {
            query.push(("scope", scope.as_str()));
        }
        query.extend(service.map(|service| ("service", service)));
        let http = self.token_client(&url).await?;
        let request = match self.credentials {
            Some(credentials) if credentials.username == IDENTITY_TOKEN => {
                query.extend([
                    ("grant_type", "refresh_token"),
                    ("client_id", CLIENT_ID),
                    ("refresh_token", &credentials.password),
                ]);
                // A form is encoded like a URL's query.
                let mut form = url.clone();
                form.query_pairs_mut().clear().extend_pairs(query);
                let form = form.query().unwrap_or_default().to_owned();
                let kind = "application/x-www-form-urlencoded";
                http.post(url).header(CONTENT_TYPE, kind).body(form)
            }
            credentials => {
                url.query_pairs_mut().extend_pairs(query);
                let request = http.get(url);
                match credentials.and_then(basic_authorization) {
                    Some(header) => request.header(AUTHORIZATION, header),
                    None => request,
                }
            }
        };
        let token_response = body(self.checked(send(request).await?).await?, MAX_TOKEN).await?;
        let token_response: TokenResponse = serde_json::from_slice(&token_response)
            .map_err(|_| invalid("its response is not JSON".to_owned()))?;
        let token = token_response
            .token()
            .ok_or_else(|| invalid("its response has no token".to_owned()))?;
        sensitive_header(&format!("Bearer {token}"))
            .ok_or_else(|| invalid("its token is malformed".to_owned()))
    }

    /// The client for a token server. One that gets a password is verified, even if its registry is
    /// not, unless it is named as insecure itself.
    async fn token_client(&self, url: &Url) -> Result<reqwest::Client> {
        let is_insecure =
            url.origin() == self.base.origin() || self.config.is_insecure(url.authority());
        if self.transport == Transport::Verified || self.credentials.is_none() || is_insecure {
            return Ok(self.http.clone());
        }
        http_client(self.config, url, Transport::Verified, Some(READ_TIMEOUT)).await
    }
}

/// The first challenge of a response that has a supported scheme.
fn challenge(response: &Response) -> Option<Challenge> {
    let mut challenges = response.headers().get_all(WWW_AUTHENTICATE).iter();
    challenges.find_map(|value| Challenge::parse(value.to_str().ok()?))
}

/// The header for Basic authentication.
fn basic_authorization(credentials: &RegistryCredentials) -> Option<HeaderValue> {
    use base64::Engine as _;
    let text = format!("{}:{}", credentials.username, credentials.password);
    sensitive_header(&format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(text)))
}

/// A header value that is omitted from debug output.
fn sensitive_header(value: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_str(value).ok()?;
    value.set_sensitive(true);
    Some(value)
}
