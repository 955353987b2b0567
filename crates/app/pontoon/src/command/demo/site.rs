//! The demo's requests from this computer to the application, by its host name and over HTTPS.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, ensure};
use pontoon_dial::tls::Trust;
use pontoon_http::{client, full};
use pontoon_proxy::HTTPS_PORT;
use serde_json::Value;
use tokio::net::TcpStream;

/// The application's name, which no DNS server knows.
pub(super) const HOST: &str = "hello.example.com";
const TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Requests the site at a node, and returns the name of the pod that responds.
pub(super) async fn responding_pod(node: Ipv4Addr) -> anyhow::Result<String> {
    let exchange = async {
        let stream = TcpStream::connect((node, HTTPS_PORT)).await?;
        // No CA signs a certificate for this name.
        let stream = pontoon_dial::tls::connect(stream, HOST, Trust::Any, &[]).await?;
        let request = http::Request::get("/").header("host", HOST).body(full(""))?;
        let response = client::fetch(Box::new(stream), request, RESPONSE_BYTES_MAX).await?;
        ensure!(response.status().is_success(), "the status is {}", response.status());
        let body: Value = serde_json::from_slice(response.body())?;
        body["pod"].as_str().map(str::to_owned).context("the response names no pod")
    };
    tokio::time::timeout(TIMEOUT, exchange).await?
}
