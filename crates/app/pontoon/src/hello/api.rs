//! `hello api`: sends a request to the Kubernetes API from a pod. It finds the address and the
//! token as client libraries do with their in-cluster configuration.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, anyhow};
use http::{Request, StatusCode, header};
use pontoon_dial::tls::Trust;
use pontoon_http::full;
use tokio::net::TcpStream;

use super::{fetch_text, println_now};

/// Where pods have the token of their service account.
const ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Prints the response. The exit code is a failure unless its status is a success.
///
/// # Errors
/// When this is not a pod with a token, or the API does not answer.
pub(super) async fn get(path: &str, timeout: Duration) -> anyhow::Result<ExitCode> {
    let response = tokio::time::timeout(timeout, request(path)).await;
    let response = response.map_err(|_| anyhow!("no response within {} ms", timeout.as_millis()));
    let (status, text) = response??;
    println_now(text.trim_end())?;
    Ok(if status.is_success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn request(path: &str) -> anyhow::Result<(StatusCode, String)> {
    let variable = |name: &str| std::env::var(name).with_context(|| format!("read ${name}"));
    let read = |name: &str| {
        let path = Path::new(ACCOUNT_DIR).join(name);
        std::fs::read(&path).with_context(|| format!("read {}", path.display()))
    };
    let host = variable("KUBERNETES_SERVICE_HOST")?;
    let address = format!("{host}:{}", variable("KUBERNETES_SERVICE_PORT")?);
    let token = String::from_utf8(read("token")?).context("the token is not text")?;
    let trust = Trust::from_pem(&read("ca.crt")?).context("read ca.crt")?;
    let stream = TcpStream::connect(&address).await;
    let stream = stream.with_context(|| format!("connect to {address}"))?;
    let stream = pontoon_dial::tls::connect(stream, &host, trust, &[b"http/1.1"]).await;
    let stream = stream.with_context(|| format!("TLS handshake with {address}"))?;
    let request = Request::get(path)
        .header(header::HOST, &address)
        .header(header::AUTHORIZATION, format!("Bearer {}", token.trim()))
        .body(full(""))?;
    fetch_text(Box::new(stream), request).await
}
