//! Looks up the terms of service of an ACME server.

use std::time::Duration;

use anyhow::{Context, ensure};
use http::header::HOST;
use http::{Method, Uri};
use pontoon_acme_state::config::Config;
use pontoon_dial::tls::{self, Trust};
use pontoon_http::{client, full};
use serde::Deserialize;

use crate::client::request;
use crate::client::route::{CONNECT_TIMEOUT, connect_tcp, host_of};

const TIMEOUT: Duration = Duration::from_secs(30);
const DIRECTORY_BYTES_MAX: usize = 1 << 20;

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Directory {
    new_order: Option<String>,
    meta: Option<Metadata>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    terms_of_service: Option<String>,
}

/// The URL of the CA's terms, if it has any.
pub(super) async fn terms_of_service(config: &Config) -> anyhow::Result<Option<String>> {
    let fetched = async { tokio::time::timeout(TIMEOUT, fetch_directory(config)).await? };
    let directory = fetched.await.with_context(|| {
        format!(
            "could not get the terms of {} from this computer (if you've already read them, add \
             --accept-terms)",
            config.server
        )
    })?;
    Ok(directory.meta.and_then(|meta| meta.terms_of_service))
}

async fn fetch_directory(config: &Config) -> anyhow::Result<Directory> {
    let url: Uri = config.server.parse()?;
    let own_trust = config.own_trust().map_err(anyhow::Error::msg)?;
    let trust = own_trust.map_or_else(|| Trust::system_and(&[]), Ok)?;
    let stream = connect_tcp(&url, CONNECT_TIMEOUT).await?;
    let stream = tls::connect(stream, host_of(&url), trust, &[]).await?;

    let path = url.path_and_query().map_or("/", |path| path.as_str());
    let mut request = request(Method::GET, path, full(""))?;
    let authority = url.authority().context("the URL has no host")?;
    request.headers_mut().insert(HOST, authority.as_str().parse()?);
    let response = client::fetch(Box::new(stream), request, DIRECTORY_BYTES_MAX).await?;

    let directory: Directory = serde_json::from_slice(response.body()).unwrap_or_default();
    ensure!(directory.new_order.is_some(), "it is no ACME directory ({})", response.status());
    Ok(directory)
}
