//! A fake pod with an HTTP server, which responds with a description of the request:
//!
//! ```text
//! 10.244.0.7:8080 GET /path?query
//! HOST AUTHORIZATION X-OWN
//! X-FORWARDED-URI X-FORWARDED-FOR X-FORWARDED-HOST X-FORWARDED-PROTO
//! BODY
//! ```
//!
//! A header that is not set is `-`. `/moved`, `/page`, `/echo` and `/h2c` have other responses. On
//! port 443 the pod uses TLS, on port 2 its response never ends, and port 1 refuses connections.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use pontoon_http::{BoxedStream, ByteStream};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;

pub(super) fn connect(address: SocketAddr) -> io::Result<BoxedStream> {
    if address.port() == 1 {
        return Err(io::Error::new(io::ErrorKind::ConnectionRefused, "connection refused"));
    }
    let (ours, theirs) = tokio::io::duplex(64 * 1024);
    tokio::spawn(async move {
        match address.port() {
            443 => serve(with_tls(theirs).await, address).await,
            2 => send_incomplete_response(theirs).await,
            _ => serve(theirs, address).await,
        }
    });
    Ok(Box::new(ours))
}

/// Sends the beginning of a response.
async fn send_incomplete_response(mut stream: DuplexStream) {
    stream.read_u8().await.unwrap();
    let response = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nab\r\n";
    stream.write_all(response).await.unwrap();
    std::future::pending().await
}

async fn with_tls(stream: DuplexStream) -> impl ByteStream {
    let certificate = rcgen::generate_simple_self_signed(vec!["pod".to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(certificate.signing_key.serialize_der());
    let config = ServerConfig::builder_with_provider(pontoon_dial::tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.cert.der().clone()], key.into())
        .unwrap();
    TlsAcceptor::from(Arc::new(config)).accept(stream).await.unwrap()
}

async fn serve(stream: impl ByteStream + 'static, address: SocketAddr) {
    let service =
        service_fn(
            move |request| async move { Ok::<_, io::Error>(respond(request, address).await) },
        );
    let connection = hyper::server::conn::http1::Builder::new()
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    drop(connection.await);
}

async fn respond(request: Request<Incoming>, address: SocketAddr) -> Response<Full<Bytes>> {
    let mut names = request.headers().keys();
    assert!(!names.any(|name| name.as_str().starts_with("impersonate-")), "not for pods");
    let header = |name: &str| {
        let value = request.headers().get(name).and_then(|value| value.to_str().ok());
        value.unwrap_or("-").to_owned()
    };
    let response = Response::builder()
        .header("connection", "x-private")
        .header("x-private", "1")
        .header("access-control-allow-origin", "*");
    match request.uri().path() {
        "/moved" => {
            let location = format!("http://{address}/there?a=b");
            return response
                .status(StatusCode::FOUND)
                .header("location", location)
                .body(Full::default())
                .unwrap();
        }
        "/page" => {
            let page = r#"<a href="/x">x</a><a href="y">y</a>"#;
            return response
                .header("content-type", "text/html; charset=utf-8")
                .body(page.into())
                .unwrap();
        }
        "/echo" => {
            let protocol = request.headers()["upgrade"].clone();
            return echo(request, protocol);
        }
        "/h2c" => return echo(request, HeaderValue::from_static("h2c")),
        _ => {}
    }
    let request_line = format!("{} {}", request.method(), request.uri());
    let forwarded =
        ["uri", "for", "host", "proto"].map(|part| header(&format!("x-forwarded-{part}")));
    let headers = ["host", "authorization", "x-own"].map(header).join(" ");
    let headers = format!("{headers}\n{}", forwarded.join(" "));
    let body = request.into_body().collect().await.unwrap().to_bytes();
    let body = String::from_utf8_lossy(&body).into_owned();
    response.body(format!("{address} {request_line}\n{headers}\n{body}").into()).unwrap()
}

/// Upgrades to a protocol that echoes everything.
fn echo(request: Request<Incoming>, protocol: HeaderValue) -> Response<Full<Bytes>> {
    tokio::spawn(async move {
        let upgraded = hyper::upgrade::on(request).await.unwrap();
        let (mut read, mut write) = tokio::io::split(TokioIo::new(upgraded));
        drop(tokio::io::copy(&mut read, &mut write).await);
    });
    Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header("connection", "upgrade")
        .header("upgrade", protocol)
        .body(Full::default())
        .unwrap()
}
