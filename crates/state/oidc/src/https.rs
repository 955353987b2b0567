//! Requests to the issuer: each on a new connection, and without redirects.

use std::io;
use std::time::Duration;

use http::header::{ACCEPT, HOST, USER_AGENT};
use http::{StatusCode, Uri, request};
use pontoon_dial::tls::{self, Trust};
use pontoon_egress::Route;
use pontoon_http::{client, full};
use serde_json::Value;
use tokio::time::timeout;

/// How long the issuer has for one request.
const TIMEOUT: Duration = Duration::from_secs(4);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Parses a URL that begins with `https://`.
pub(crate) fn parse_url(url: &str) -> Result<Uri, String> {
    let is_https = |uri: &Uri| {
        let has_host = uri.authority().is_some_and(|host| !host.as_str().contains('@'));
        url.starts_with("https://") && !url.contains('#') && has_host
    };
    url.parse().ok().filter(is_https).ok_or_else(|| format!("{url:?} is not a URL with https://"))
}

/// Sends a request. Returns the status, and the body: null unless it is JSON.
pub(crate) async fn send(
    ca: &str,
    url: &str,
    request: request::Builder,
    body: String,
) -> Result<(StatusCode, Value), String> {
    let uri = parse_url(url)?;
    match timeout(TIMEOUT, exchange(ca, &uri, request, body)).await {
        Ok(result) => result.map_err(|error| format!("request {url}: {error}")),
        Err(_) => Err(format!("request {url}: no response within {} s", TIMEOUT.as_secs())),
    }
}

/// Gets a JSON object.
pub(crate) async fn get(ca: &str, url: &str) -> Result<Value, String> {
    match send(ca, url, request::Builder::new(), String::new()).await? {
        (StatusCode::OK, body) if body.is_object() => Ok(body),
        (StatusCode::OK, _) => Err(format!("request {url}: the response is no JSON object")),
        (status, _) => Err(format!("request {url}: {status}")),
    }
}

async fn exchange(
    ca: &str,
    uri: &Uri,
    request: request::Builder,
    body: String,
) -> io::Result<(StatusCode, Value)> {
    let trust = Trust::of_bundle(ca.as_bytes()).await;
    let trust = trust.map_err(|error| io::Error::other(format!("oidc-ca: {error}")))?;
    let host = uri.host().unwrap_or_default();
    let stream = Route::of(uri).connect(uri).await?;
    let stream = tls::connect(stream, host, trust, &[b"http/1.1"]).await?;
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let request = request
        .uri(format!("{}{query}", uri.path()))
        .header(HOST, uri.authority().map_or(host, |authority| authority.as_str()))
        .header(ACCEPT, "application/json")
        .header(USER_AGENT, "pontoon")
        .body(full(body))
        .map_err(io::Error::other)?;
    let response = client::fetch(Box::new(stream), request, RESPONSE_BYTES_MAX).await;
    let response = response.map_err(io::Error::other)?;
    Ok((response.status(), serde_json::from_slice(response.body()).unwrap_or_default()))
}
