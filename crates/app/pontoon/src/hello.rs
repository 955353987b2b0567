//! The program of the built-in image `pontoon.local/hello`: an HTTP server that describes its pod
//! and the request, a small client and a small database. With it, demo and tests need no registry.

mod api;
mod store;
mod work;

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use futures::FutureExt;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use pontoon_http::client::{self, ClientError};
use pontoon_http::{Body, BoxedStream, full};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::cli::{Hello, HelloCommand};

/// How long to wait for open connections at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay after a failed accept (too many open files), so that the loop does not spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The largest response that `hello get` reads.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Runs the server or the client.
///
/// # Errors
/// When the port is in use, or the server does not respond.
pub(crate) async fn run(hello: Hello) -> anyhow::Result<ExitCode> {
    match hello.command {
        None => serve(hello.port, respond).await,
        Some(HelloCommand::Get { url, times, timeout_ms, file }) => {
            get(&url, times, Duration::from_millis(timeout_ms), file.as_deref()).await
        }
        Some(HelloCommand::Store { dir, witness }) => {
            store::run(hello.port, &dir, witness.as_deref()).await
        }
        Some(HelloCommand::Work { url }) => work::run(&url).await,
        Some(HelloCommand::Api { path, timeout_ms }) => {
            api::get(&path, Duration::from_millis(timeout_ms)).await
        }
        Some(HelloCommand::Resolve { name }) => {
            for address in resolve(&name).await? {
                println_now(&address.to_string())?;
            }
            Ok(ExitCode::SUCCESS)
        }
    }
}

/// Serves HTTP until a signal stops it. `respond` gets each request with the client's address.
async fn serve<F>(
    port: u16,
    respond: impl Fn(Request<Incoming>, SocketAddr) -> F + Clone + Send + 'static,
) -> anyhow::Result<ExitCode>
where
    F: Future<Output = Response<Full<Bytes>>> + Send + 'static,
{
    // Install the handlers first: the kernel drops signals to PID 1 that it does not handle.
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    // The first serves both families, unless the kernel has no IPv6.
    let any =
        [IpAddr::from([0_u16; 8]), IpAddr::from([0_u8; 4])].map(|ip| SocketAddr::new(ip, port));
    let listener =
        TcpListener::bind(&any[..]).await.with_context(|| format!("listen on port {port}"))?;
    println_now(&format!("listening on port {port}"))?;
    let mut connections = JoinSet::new();
    let stopping = CancellationToken::new();
    loop {
        let (stream, client) = tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    println_now(&format!("accept: {error}"))?;
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            },
            _ = terminate.recv() => break,
            _ = interrupt.recv() => break,
            Some(_) = connections.join_next(), if !connections.is_empty() => continue,
        };
        let client = SocketAddr::new(client.ip().to_canonical(), client.port());
        let respond = respond.clone();
        let respond = move |request| respond(request, client);
        connections.spawn(serve_connection(stream, respond, stopping.clone()).boxed());
    }
    drop(listener);
    stopping.cancel();
    // Finish running requests, but do not wait for idle connections.
    drop(tokio::time::timeout(SHUTDOWN_TIMEOUT, connections.join_all()).await);
    println_now("stopped")?;
    Ok(ExitCode::SUCCESS)
}

/// Serves a connection. At shutdown, it closes after the current request.
async fn serve_connection<F>(
    stream: TcpStream,
    respond: impl Fn(Request<Incoming>) -> F + Send,
    stopping: CancellationToken,
) where
    F: Future<Output = Response<Full<Bytes>>> + Send,
{
    let service = service_fn(move |request| {
        let response = respond(request);
        async move { Ok::<_, Infallible>(response.await) }
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(Duration::from_secs(10))
        .serve_connection(TokioIo::new(stream), service);
    tokio::pin!(connection);
    tokio::select! {
        _ = connection.as_mut() => return,
        () = stopping.cancelled() => connection.as_mut().graceful_shutdown(),
    }
    drop(connection.await);
}

/// Responds with a JSON object that describes this pod and the request.
async fn respond(request: Request<Incoming>, client: SocketAddr) -> Response<Full<Bytes>> {
    let variable = |name: &str| std::env::var(name).ok();
    let node = variable("PONTOON_NODE").or_else(|| variable("NODE_NAME"));
    let headers: serde_json::Map<_, _> = request
        .headers()
        .iter()
        .map(|(name, value)| (name.to_string(), String::from_utf8_lossy(value.as_bytes()).into()))
        .collect();
    let body = json!({
        "pod": pod_name(),
        "node": node,
        "address": variable("POD_IP").or_else(own_address),
        "method": request.method().as_str(),
        "path": request.uri().path_and_query().map(|p| p.as_str()),
        "headers": headers,
        "client": client.to_string(),
    });
    json_response(StatusCode::OK, &body)
}

fn json_response(status: StatusCode, body: &Value) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(format!("{body}\n"))));
    *response.status_mut() = status;
    let content_type = header::HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

/// The name of the pod in which this binary runs.
fn pod_name() -> Option<String> {
    let variable = |name: &str| std::env::var(name).ok();
    variable("POD_NAME").or_else(|| variable("HOSTNAME")).or_else(host_name)
}

fn host_name() -> Option<String> {
    Some(rustix::system::uname().nodename().to_str().ok()?.to_owned())
}

/// The source address of the default route. Connecting a UDP socket sends no packet.
fn own_address() -> Option<String> {
    let socket = std::net::UdpSocket::bind(("0.0.0.0", 0)).ok()?;
    socket.connect((std::net::Ipv4Addr::new(192, 0, 2, 1), 9)).ok()?;
    Some(socket.local_addr().ok()?.ip().to_string())
}

/// Sends requests one after the other, and prints each response or error. The last response is
/// written to `file`. The exit code is a failure if one failed.
async fn get(
    url: &str,
    times: u32,
    timeout: Duration,
    file: Option<&Path>,
) -> anyhow::Result<ExitCode> {
    let uri: http::Uri = url.parse().with_context(|| format!("parse the URL {url}"))?;
    let mut failures = 0;
    for _ in 0..times {
        let response = tokio::time::timeout(timeout, send(Method::GET, &uri, Bytes::new())).await;
        match response
            .map_err(|_| anyhow!("no response within {} ms", timeout.as_millis()))
            .flatten()
        {
            Ok((_, text)) => {
                println_now(text.trim_end())?;
                if let Some(file) = file {
                    std::fs::write(file, &text)
                        .with_context(|| format!("write {}", file.display()))?;
                }
            }
            Err(error) => {
                failures += 1;
                println_now(&format!("error: {error:#}"))?;
            }
        }
    }
    Ok(if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Sends a request on a new connection. Returns the status and the text of the response.
async fn send(
    method: Method,
    uri: &http::Uri,
    body: Bytes,
) -> anyhow::Result<(StatusCode, String)> {
    let host = uri.host().context("the URL has no host")?;
    let stream = connect(host, uri.port_u16().unwrap_or(80)).await?;
    let path = uri.path_and_query().map_or("/", |p| p.as_str());
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(header::HOST, host)
        .header(header::CONNECTION, "close")
        .body(full(body))?;
    fetch_text(Box::new(stream), request).await
}

/// Sends a request. Returns the status and the text of the response.
async fn fetch_text(
    stream: BoxedStream,
    request: Request<Body>,
) -> anyhow::Result<(StatusCode, String)> {
    match client::fetch(stream, request, RESPONSE_BYTES_MAX).await {
        Ok(response) => {
            Ok((response.status(), String::from_utf8_lossy(response.body()).into_owned()))
        }
        Err(ClientError::Body(error)) => Err(anyhow!("read the response: {error}")),
        Err(error) => Err(error.into()),
    }
}

/// Connects to the first address of the host that accepts. `localhost` has two, and many servers
/// listen on one of them only.
async fn connect(host: &str, port: u16) -> anyhow::Result<TcpStream> {
    let mut failure = anyhow!("could not resolve {host} to an IP address");
    for address in resolve(host).await? {
        let address = SocketAddr::new(address, port);
        match TcpStream::connect(address).await {
            Ok(stream) => return Ok(stream),
            Err(error) => {
                failure = anyhow::Error::new(error).context(format!("connect to {address}"));
            }
        }
    }
    Err(failure)
}

/// The addresses of a name, or the address itself.
async fn resolve(name: &str) -> anyhow::Result<Vec<IpAddr>> {
    if let Ok(address) = name.trim_matches(['[', ']']).parse() {
        return Ok(vec![address]);
    }
    pontoon_dial::resolver::addresses(name).await.with_context(|| format!("look up {name}"))
}

/// Prints a line and flushes it, so that logs show it at once.
fn println_now(line: &str) -> std::io::Result<()> {
    use std::io::Write;
    let mut out = std::io::stdout().lock();
    writeln!(out, "{line}")?;
    out.flush()
}
