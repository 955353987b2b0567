//! The HTTP client for Consul's API.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use pontoon_http::client::{self, BodyError, ResponseConnection};
use pontoon_http::full;
use serde_json::Value;
use tokio::net::TcpStream;

use crate::cli::ConsulApiOptions;

/// The timeout for the headers of a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The additional time for blocking queries. Servers hold them for up to 5 minutes by default, plus
/// a jitter of 1/16.
const BLOCKING_QUERY_TIMEOUT: Duration = Duration::from_secs(319);
/// The timeout for reading a response body.
const BODY_TIMEOUT: Duration = Duration::from_secs(600);
/// The size limit of a response.
const RESPONSE_MAX: usize = 1 << 30;

/// A client for one server of Consul's API.
pub(super) struct ConsulClient {
    address: String,
    token: Option<String>,
}

/// A response.
pub(super) struct ConsulResponse {
    pub(super) status: StatusCode,
    /// The index for the next blocking query, or 0 without one.
    pub(super) index: u64,
    body: Bytes,
}

impl ConsulResponse {
    /// The body as JSON.
    pub(super) fn json(&self) -> anyhow::Result<Value> {
        serde_json::from_slice(&self.body).context("read the server's response")
    }
}

impl ConsulClient {
    /// A client without a token.
    pub(super) fn anonymous(address: SocketAddr) -> ConsulClient {
        ConsulClient { address: address.to_string(), token: None }
    }

    /// A client of the server at this address.
    ///
    /// # Errors
    /// When the address has an unsupported scheme.
    pub(super) fn new(api: &ConsulApiOptions) -> anyhow::Result<ConsulClient> {
        let http_addr = api.http_addr.trim();
        let address = match http_addr.split_once("://") {
            None => http_addr,
            Some(("http" | "tcp", address)) => address,
            Some((scheme, _)) => bail!(
                "{http_addr}: {scheme}:// is not supported; specify the Consul API address as \
                 HOST:PORT or http://HOST:PORT"
            ),
        };
        let address = address.trim_end_matches('/');
        if address.rsplit_once(':').is_none_or(|(_, port)| port.parse::<u16>().is_err()) {
            bail!(
                "{http_addr}: specify the Consul API address as HOST:PORT, such as \
                 127.0.0.1:8500"
            );
        }
        let token = api.token.clone().filter(|token| !token.is_empty());
        Ok(ConsulClient { address: address.to_owned(), token })
    }

    /// Whether the server responds, and has ACLs turned on. Without them, it returns 401.
    pub(super) async fn has_acls(&self) -> bool {
        let sending = self.send(Method::GET, "/v1/acl/tokens", Vec::new());
        let Ok(Ok((response, _))) = tokio::time::timeout(RESPONSE_TIMEOUT, sending).await else {
            return false;
        };
        [StatusCode::OK, StatusCode::FORBIDDEN].contains(&response.status())
    }

    /// Sends a request. A 404 is a response, other error statuses are errors.
    ///
    /// # Errors
    /// The server's error, or that it cannot be reached or does not answer.
    pub(super) async fn request(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> anyhow::Result<ConsulResponse> {
        let is_blocking_query = path.contains("?index=") || path.contains("&index=");
        let timeout = if is_blocking_query {
            RESPONSE_TIMEOUT + BLOCKING_QUERY_TIMEOUT
        } else {
            RESPONSE_TIMEOUT
        };
        let timeout_error = || {
            let address = &self.address;
            format!("Consul's API at {address} does not answer; use another node with --http-addr")
        };
        let sending = tokio::time::timeout(timeout, self.send(method, path, body));
        let (response, _connection) = sending.await.with_context(timeout_error)??;
        let (head, body) = response.into_parts();
        let body = match client::read_body_within(body, RESPONSE_MAX, BODY_TIMEOUT).await {
            Ok(body) => body,
            Err(BodyError::TimedOut) => bail!(timeout_error()),
            Err(error) => bail!("read the server's response: {error}"),
        };
        if !head.status.is_success() && head.status != StatusCode::NOT_FOUND {
            bail!("{} ({})", String::from_utf8_lossy(&body).trim(), head.status);
        }
        let index = head.headers.get("x-consul-index").and_then(|index| index.to_str().ok());
        let index = index.and_then(|index| index.parse().ok()).unwrap_or(0);
        Ok(ConsulResponse { status: head.status, index, body })
    }

    /// Sends a request and returns when the headers have arrived. The body needs the connection to
    /// stay open.
    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> anyhow::Result<(Response<Incoming>, ResponseConnection)> {
        let address = &self.address;
        let stream = TcpStream::connect(address).await.with_context(|| {
            format!(
                "reach Consul's API at {address}; to use another node, set --http-addr or \
                 $CONSUL_HTTP_ADDR"
            )
        })?;
        let mut request = Request::builder().method(method).uri(path).header(header::HOST, address);
        if let Some(token) = &self.token {
            request = request.header("x-consul-token", token);
        }
        client::send(Box::new(stream), request.body(full(body))?).await.context("send the request")
    }
}

/// Pauses if a response has no index, to avoid a busy loop.
pub(super) async fn pause_without_index(index: u64) {
    if index == 0 {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(http_addr: &str) -> Option<String> {
        let api = ConsulApiOptions { http_addr: http_addr.to_owned(), token: None };
        ConsulClient::new(&api).ok().map(|consul| consul.address)
    }

    #[test]
    fn addresses_are_parsed_as_by_the_consul_command() {
        assert_eq!(address("127.0.0.1:8500").as_deref(), Some("127.0.0.1:8500"));
        assert_eq!(address("http://[::1]:8500/").as_deref(), Some("[::1]:8500"));
        for invalid in ["", "localhost", "https://a:8501", "unix:///run/consul", "a:b"] {
            assert_eq!(address(invalid), None, "{invalid}");
        }
    }

    /// With tokio's paused clock, which advances when all tasks wait.
    #[tokio::test(start_paused = true)]
    async fn requests_to_a_silent_server_time_out() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let http_addr = listener.local_addr().unwrap().to_string();
        let consul = ConsulClient::new(&ConsulApiOptions { http_addr, token: None }).unwrap();
        for path in ["/v1/kv/a", "/v1/kv/a?index=7"] {
            let result = consul.request(Method::GET, path, Vec::new()).await;
            let error = result.err().expect("the server does not respond").to_string();
            assert!(error.contains("does not answer"), "{error}");
        }
    }
}
