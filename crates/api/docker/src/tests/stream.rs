//! Tests of connections that become raw streams, with the bytes that clients send and get.

use std::io;
use std::time::Duration;

use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use pontoon_docker_types::stream::{FrameKind, StreamFormat, hijack};
use pontoon_http::Body;
use pontoon_http::server::{ConnectionLimits, Http2Limits, serve};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use crate::router::parse;

const LIMITS: ConnectionLimits = ConnectionLimits {
    head_timeout: Duration::from_secs(5),
    read_buffer: 8192,
    http2: Some(Http2Limits {
        max_streams: 8,
        max_header_bytes: 1024,
        ping_after: Duration::from_secs(5),
        ping_timeout: Duration::from_secs(5),
    }),
};

/// Reads the JSON body, if the request has a type for it, and then answers with what the client
/// sends, in capitals.
async fn shout(request: Request<Incoming>) -> Response<Body> {
    let request = request.map(|body| body.map_err(io::Error::other).boxed_unsync());
    let mut call = parse(request, false).unwrap();
    if call.headers.contains_key("content-type") {
        assert_eq!(call.json::<Value>().await.unwrap()["Tty"], false);
    }
    hijack(&mut call, StreamFormat::of_terminal(false), |mut connection| async move {
        let mut input = String::new();
        connection.input.read_to_string(&mut input).await.unwrap();
        connection.output.send(FrameKind::Stdout, b"got ").await.unwrap();
        let input = input.to_uppercase();
        connection.output.send(FrameKind::Stderr, input.as_bytes()).await.unwrap();
        connection.output.finish(connection.input).await;
    })
}

/// Sends a request, and returns the connection after the head of the response, which is the text.
async fn connect(request: &str) -> (DuplexStream, String) {
    let (mut client, server) = tokio::io::duplex(64 << 10);
    tokio::spawn(serve(server, LIMITS, shout));
    client.write_all(request.as_bytes()).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(client.read_u8().await.unwrap());
    }
    (client, String::from_utf8(head).unwrap())
}

const FRAMES: &[u8] = b"\x01\0\0\0\0\0\0\x04got \x02\0\0\0\0\0\0\x03ABC";

#[tokio::test]
async fn output_follows_after_the_client_has_closed_its_side() {
    let upgrade = "Connection: Upgrade\r\nUpgrade: tcp\r\n";
    let json = "Content-Type: application/json\r\nContent-Length: 13\r\n";
    for (version, head, body, content_type) in [
        ("v1.41", "", "", "application/vnd.docker.raw-stream"),
        ("v1.42", json, "{\"Tty\":false}", "application/vnd.docker.multiplexed-stream"),
    ] {
        let request = format!("POST /{version}/exec/1/start HTTP/1.1\r\n{upgrade}{head}\r\n{body}");
        let (mut client, head) = connect(&request).await;
        assert!(head.starts_with("HTTP/1.1 101 Switching Protocols\r\n"), "{head}");
        let head = head.to_ascii_lowercase();
        assert!(head.contains("upgrade: tcp") && head.contains(content_type), "{head}");
        client.write_all(b"abc").await.unwrap();
        client.shutdown().await.unwrap();
        let mut output = Vec::new();
        client.read_to_end(&mut output).await.unwrap();
        assert_eq!(output, FRAMES);
    }
}

#[tokio::test]
async fn clients_without_an_upgrade_get_the_stream_as_body() {
    let request = "POST /containers/a/attach HTTP/1.1\r\nContent-Length: 3\r\n\r\nabc";
    let (mut client, head) = connect(request).await;
    assert!(head.contains(" 200 OK\r\n") && !head.to_lowercase().contains("chunked"), "{head}");
    let mut output = Vec::new();
    client.read_to_end(&mut output).await.unwrap();
    assert_eq!(output, FRAMES);
}
