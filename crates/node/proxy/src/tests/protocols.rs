//! Streams, WebSocket, HTTP/2, gRPC and TLS.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::{HeaderMap, Request, Response, Version};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::{Setup, echo, ingress, server};

#[test]
fn bodies_stream_in_both_directions_at_once() {
    let backend = server(|mut peer| {
        peer.head().unwrap();
        peer.write("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n");
        while let Some(chunk) = peer.chunk() {
            peer.write(&format!("{:x}\r\n{chunk}\r\n", chunk.len()));
        }
    });
    let mut client = Setup::plain(backend, &[]).start().connect();
    client.write("POST / HTTP/1.1\r\nHost: a.test\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n");
    assert_eq!(client.head().unwrap().status(), 200);
    assert_eq!(client.chunk().unwrap(), "a");
    client.write("1\r\nb\r\n");
    assert_eq!(client.chunk().unwrap(), "b");
}

#[test]
fn a_response_that_breaks_off_does_not_look_complete() {
    let backend = server(|mut peer| {
        peer.read().unwrap();
        peer.write("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n");
    });
    let mut client = Setup::plain(backend, &[]).start().connect();
    client.write("GET / HTTP/1.1\r\nHost: a.test\r\n\r\n");
    assert!(client.read().is_none());
}

#[test]
fn a_large_upload_arrives_whole() {
    let body: String = (0..500_000).map(|number| format!("{number} ")).collect();
    let mut client = Setup::plain(echo().0, &[]).start().connect();
    let headers = format!("Host: a.test\r\nExpect: 100-continue\r\nContent-Length: {}", body.len());
    client.write(&format!("PUT / HTTP/1.1\r\n{headers}\r\n\r\n"));
    assert_eq!(client.head().unwrap().status(), 100);
    client.write(&body);
    assert!(client.read().unwrap().echoed().body == body);
}

#[test]
fn a_websocket_becomes_a_tunnel() {
    const UPGRADE: &str = "Connection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
    let backend = server(|mut peer| {
        assert_eq!(peer.read().unwrap().headers("upgrade"), ["websocket"]);
        peer.write(&format!("HTTP/1.1 101 Switching Protocols\r\n{UPGRADE}first\n"));
        while let Some(line) = peer.line() {
            peer.write(&line.to_uppercase());
        }
    });
    let mut client = Setup::plain(backend, &[]).start().connect();
    client.write(&format!("GET / HTTP/1.1\r\nHost: a.test\r\n{UPGRADE}"));
    assert_eq!(client.head().unwrap().status(), 101);
    client.write("second\n");
    client.0.get_ref().shutdown(std::net::Shutdown::Write).unwrap();
    let lines: Vec<_> = std::iter::from_fn(|| client.line()).collect();
    assert_eq!(lines, ["first\n", "SECOND\n"]);
}

pub(super) async fn connect_tls(
    address: SocketAddr,
    name: &str,
) -> std::io::Result<TlsStream<TcpStream>> {
    connect_tls_for(b"h2", address, name).await
}

async fn connect_tls_for(
    protocol: &[u8],
    address: SocketAddr,
    name: &str,
) -> std::io::Result<TlsStream<TcpStream>> {
    let mut config = pontoon_dial::tls::client_config(pontoon_dial::tls::Trust::Any).unwrap();
    config.alpn_protocols = vec![protocol.to_vec()];
    let (name, stream) = (name.to_owned().try_into().unwrap(), TcpStream::connect(address).await?);
    TlsConnector::from(Arc::new(config)).connect(name, stream).await
}

async fn send_http2(address: SocketAddr, request: Request<Full<Bytes>>) -> Response<Incoming> {
    let stream = TokioIo::new(connect_tls(address, "a.test").await.unwrap());
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream);
    let (mut sender, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    sender.send_request(request).await.unwrap()
}

#[tokio::test]
async fn a_client_may_offer_only_http_1_0() {
    let proxy = Setup::plain(echo().0, &[]).start();
    let mut stream = connect_tls_for(b"http/1.0", proxy.https, "a.test").await.unwrap();

    stream.write_all(b"GET / HTTP/1.0\r\nHost: a.test\r\n\r\n").await.unwrap();

    let mut status_line = [0; b"HTTP/1.0 200".len()];
    stream.read_exact(&mut status_line).await.unwrap();
    assert!(status_line.ends_with(b" 200"), "{}", status_line.escape_ascii());
}

#[tokio::test]
async fn http2_reaches_a_backend_as_http1() {
    let proxy = Setup::plain(echo().0, &[]).start();
    let request = Request::post("https://a.test/a").header("cookie", "a=1").header("cookie", "b=2");
    let response = send_http2(proxy.https, request.body("hello".into()).unwrap()).await;
    let got = response.into_body().collect().await.unwrap().to_bytes();
    let got = String::from_utf8_lossy(&got);
    for part in
        ["POST /a HTTP/1.1\r\n", "Host: a.test", "Cookie: a=1; b=2", "Proto: https", "\nhello"]
    {
        assert!(got.contains(part), "{part}: {got}");
    }
}

#[tokio::test]
async fn the_refusal_of_head_has_no_body() {
    let proxy = Setup::plain(echo().0, &[]).start();
    let request = Request::head("https://b.test/").body(Full::default()).unwrap();
    let response = send_http2(proxy.https, request).await;
    assert_eq!(response.status(), 404);
    assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "");
}

#[tokio::test]
async fn grpc_keeps_http2_and_its_trailers() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = Setup::plain(listener.local_addr().unwrap(), &[]).start();
    let answer = |request: Request<Incoming>| async {
        assert_eq!((request.version(), request.uri().host()), (Version::HTTP_2, Some("a.test")));
        assert_eq!(request.headers()["te"], "trailers");
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", 7.into());
        let body = request.into_body().with_trailers(std::future::ready(Some(Ok(trailers))));
        Ok::<_, Infallible>(Response::new(body))
    };
    tokio::spawn(async move {
        let stream = TokioIo::new(listener.accept().await.unwrap().0);
        let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        builder.serve_connection(stream, service_fn(answer)).await
    });
    let request = Request::post("https://a.test/a.B/C").header("content-type", "application/grpc");
    let request = request.header("te", "trailers").body("hello".into()).unwrap();
    let body = send_http2(proxy.https, request).await.into_body().collect().await.unwrap();
    assert_eq!(body.trailers().unwrap()["grpc-status"], "7");
    assert_eq!(body.to_bytes(), "hello");
}

/// An Ingress with a certificate of its own for the host, which is also returned, and its Secret.
pub(super) fn secured(name: &str, host: &str) -> (Value, Value, Vec<u8>) {
    let made = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
    let mut ingress = ingress(name, &format!("{host}/"), &[]);
    ingress["spec"]["tls"] = json!([{"hosts": [host], "secretName": name}]);
    let [chain, key] =
        [made.cert.pem(), made.signing_key.serialize_pem()].map(|pem| BASE64_STANDARD.encode(pem));
    let secret = json!({"metadata": {"name": name}, "data": {"tls.crt": chain, "tls.key": key}});
    (ingress, secret, made.cert.der().to_vec())
}

#[tokio::test]
async fn the_name_chooses_the_certificate() {
    let (exact, wildcard) = (secured("a", "a.test"), secured("b", "*.test"));
    let mut setup = Setup::new(echo().0, &[exact.0, wildcard.0]);
    setup.secrets = vec![exact.1, wildcard.1];
    let proxy = setup.start();
    for (name, expected) in [("A.test", Some(0)), ("b.test", Some(1)), ("a.b.test", None)] {
        let stream = connect_tls(proxy.https, name).await.unwrap();
        let leaf = &stream.get_ref().1.peer_certificates().unwrap()[0];
        assert_eq!([&exact.2, &wildcard.2].iter().position(|der| der[..] == leaf[..]), expected);
    }
    assert_eq!(proxy.get("/a", "").headers("location"), ["https://a.test/a"]);
}

#[tokio::test]
async fn passthrough_hands_the_hello_to_the_backend() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy =
        Setup::plain(listener.local_addr().unwrap(), &[("ssl-passthrough", "true")]).start();
    tokio::spawn(connect_tls(proxy.https, "a.test"));
    let mut stream = listener.accept().await.unwrap().0;
    let mut record = [0; 5];
    stream.read_exact(&mut record).await.unwrap();
    let mut hello = vec![0; u16::from_be_bytes([record[3], record[4]]).into()];
    stream.read_exact(&mut hello).await.unwrap();
    assert!(record[0] == 22 && hello.windows(6).any(|name| name == b"a.test"));
}

#[tokio::test]
async fn passthrough_to_the_proxy_itself_ends_at_once() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy =
        Setup::plain(listener.local_addr().unwrap(), &[("ssl-passthrough", "true")]).start();
    let client = tokio::spawn(connect_tls(proxy.https, "a.test"));
    let mut near = listener.accept().await.unwrap().0;
    let mut far = TcpStream::connect(proxy.https).await.unwrap();
    tokio::select! {
        _ = tokio::io::copy(&mut near, &mut far) => panic!("the first connection has ended"),
        _ = listener.accept() => panic!("the hello has passed twice"),
        () = tokio::time::sleep(std::time::Duration::from_millis(300)) => {}
    }
    assert_eq!(far.read(&mut [0]).await.unwrap_or(0), 0);
    client.abort();
}
