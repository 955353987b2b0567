//! Connects to a registry: finds out whether it speaks TLS, where that is left open.

use std::time::Duration;

use pontoon_dial::tls::Trust;
use pontoon_egress::{Reach, client_builder};
use reqwest::header::WWW_AUTHENTICATE;
use reqwest::redirect::Policy;
use reqwest::{ClientBuilder, Response, StatusCode, Url};

use super::RegistryConfig;
use super::failure::{RegistryFailure, Result};
use super::response::{check_status, send};
use super::source::{ImageSource, Transport};

/// The header by which registries identify themselves.
const API_VERSION: &str = "docker-distribution-api-version";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A transfer without a byte for this long has failed.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// A way to a registry on which it has answered.
pub(super) struct Connection {
    pub(super) http: reqwest::Client,
    /// The root of its API.
    pub(super) base: Url,
    pub(super) transport: Transport,
    /// Its answer to a request for that root.
    pub(super) greeting: Response,
}

impl Connection {
    /// Connects to a registry, with retries.
    pub(super) async fn open(source: &ImageSource<'_>, config: &RegistryConfig) -> Result<Self> {
        let mut attempt = 1;
        loop {
            let failure = match Self::choose(source, config).await {
                Err(failure) => failure,
                connected => return connected,
            };
            let Some(backoff) = failure.backoff(attempt) else { return Err(failure) };
            tracing::warn!(registry = source.host, ?failure, "retrying a registry request");
            tokio::time::sleep(backoff).await;
            attempt += 1;
        }
    }

    /// The first transport on which a server says that it is a registry, or else answers like one,
    /// or else at all: a host may have its registry on port 80, and a website on port 443.
    async fn choose(source: &ImageSource<'_>, config: &RegistryConfig) -> Result<Self> {
        let (mut likely, mut any) = (None, Err(RegistryFailure::NotFound));
        for transport in source.transports(config) {
            let is_likely =
                |status: StatusCode| status.is_success() || status == StatusCode::UNAUTHORIZED;
            match Self::greet(source, config, *transport).await {
                Ok(connection) if is_likely(connection.greeting.status()) => {
                    if connection.greeting.headers().contains_key(API_VERSION) {
                        return Ok(connection);
                    }
                    likely = likely.or(Some(connection));
                }
                greeted => any = any.or(greeted),
            }
        }
        let mut connection = likely.map_or(any, Ok)?;
        let greeting = &connection.greeting;
        if greeting.status().is_server_error() && !greeting.headers().contains_key(WWW_AUTHENTICATE)
        {
            connection.greeting = check_status(connection.greeting).await?;
        }
        Ok(connection)
    }

    async fn greet(
        source: &ImageSource<'_>,
        config: &RegistryConfig,
        transport: Transport,
    ) -> Result<Self> {
        let base = Url::parse(&source.base(transport));
        let base = base.map_err(|why| RegistryFailure::Permanent(format!("its address: {why}")))?;
        let http = http_client(config, &base, transport, Some(READ_TIMEOUT)).await?;
        let greeting = send(http.get(base.clone())).await?;
        Ok(Self { http, base, transport, greeting })
    }
}

/// An HTTP client that trusts the system's authorities, and looks up names as the one of registries.
/// It follows redirects to any address, so it is for use behind the packet filter of containers.
///
/// # Errors
/// If the authorities cannot be read.
pub async fn web_client() -> std::io::Result<reqwest::Client> {
    let builder = configure(Vec::new(), Transport::Verified).await;
    let builder = builder.map_err(|failure| std::io::Error::other(format!("{failure:?}")))?;
    let builder = builder.read_timeout(READ_TIMEOUT).redirect(Policy::default());
    builder.build().map_err(std::io::Error::other)
}

/// An HTTP client for a server. A registry that is not verified may redirect downloads to any
/// server: that gets no password, and content is verified by its digest.
pub(super) async fn http_client(
    config: &RegistryConfig,
    server: &Url,
    transport: Transport,
    read_timeout: Option<Duration>,
) -> Result<reqwest::Client> {
    let mut files = config.ca_pem.clone();
    files.extend(config.cluster.authorities(server));
    let mut builder = configure(files, transport).await?;
    if let Some(timeout) = read_timeout {
        builder = builder.read_timeout(timeout);
    }
    builder.build().map_err(|error| RegistryFailure::from_request_error(&error))
}

/// `files` has the certificates (PEM) that are trusted in addition to the system's.
async fn configure(files: Vec<Vec<u8>>, transport: Transport) -> Result<ClientBuilder> {
    let invalid = |why: &dyn std::fmt::Display| RegistryFailure::Permanent(format!("TLS: {why}"));
    let trust = match transport {
        Transport::Verified => {
            let read = pontoon_blocking::spawn(move || Trust::system_and(&files)).await;
            read.map_err(|why| invalid(&why))?.map_err(|why| invalid(&why))?
        }
        Transport::Unverified | Transport::Plain => Trust::Any,
    };
    let tls = pontoon_dial::tls::client_config(trust).map_err(|why| invalid(&why))?;
    let builder = client_builder(Reach::AnyServer).tls_backend_preconfigured(tls);
    Ok(builder.connect_timeout(CONNECT_TIMEOUT))
}
