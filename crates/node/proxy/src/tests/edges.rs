//! What the HTTP libraries cannot do alone: odd targets on a connection that has other requests,
//! and interim responses.

use std::io::{Read, Write};
use std::sync::mpsc;

use http::Request;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::protocols::connect_tls;
use super::{Setup, echo, server};
use crate::edge::{Edge, Requests};

const HINTS: &str = "HTTP/1.1 103 Early Hints\r\nLink: </a.css>; rel=preload\r\n\r\n";
/// A body that must not be taken for a request.
const DECOY: &str = "GET /< HTTP/1.1\r\nX(: a\r\n\r\n";

/// Requests with this target, between and after bodies of both kinds.
fn pipeline(target: &str) -> String {
    let (head, length) = (format!("PUT {target} HTTP/1.1\r\nHost: a.test\r\n"), DECOY.len());
    let chunks = format!("{length:x};a\r\n{DECOY}\r\n0\r\nA: b\r\n\r\n");
    format!(
        "{head}Content-Length: {length}\r\n\r\n{DECOY}\
         {head}Transfer-Encoding: chunked\r\n\r\n{chunks}\
         {head}Connection: upgrade\r\nUpgrade: h2c\r\n\r\n{head}\r\n"
    )
}

#[test]
fn odd_targets_pass_and_bodies_stay_as_they_are() {
    let target = "/`a`?b=\"<c>\"";
    let mut client = Setup::plain(echo().0, &[]).start().connect();
    client.write(&pipeline(target));
    for body in [DECOY, DECOY, "", ""] {
        let got = client.read().unwrap().echoed();
        assert_eq!((got.word(1), &*got.body), (target, body));
    }
}

#[tokio::test]
async fn it_does_not_matter_where_packets_end() {
    let sent = pipeline("/<") + "GET /unfinished";
    for size in 1..sent.len() {
        let (mut near, far) = tokio::io::duplex(size);
        let (mut edge, mut read) = (Edge::new(far, Requests::new().0), String::new());
        let bytes = sent.as_bytes();
        let writing = async move { near.write_all(bytes).await };
        tokio::try_join!(writing, edge.read_to_string(&mut read)).unwrap();
        assert_eq!(read, pipeline("/\u{f73c}") + "GET /unfinished", "{size}");
    }
}

#[test]
fn a_tunnel_is_not_mended() {
    const UPGRADE: &str = "Connection: Upgrade\r\nUpgrade: a\r\n\r\n";
    let sent = format!("{DECOY}no line break");
    let length = sent.len();
    let backend = server(move |mut peer| {
        peer.read().unwrap();
        peer.write(&format!("HTTP/1.1 101 Switching Protocols\r\n{UPGRADE}"));
        let got = peer.take(length).unwrap();
        peer.write(&got);
    });
    let mut client = Setup::plain(backend, &[]).start().connect();
    client.write(&format!("GET /< HTTP/1.1\r\nHost: a.test\r\n{UPGRADE}"));
    assert_eq!(client.head().unwrap().status(), 101);
    client.write(&sent);
    assert_eq!(client.take(length).unwrap(), sent);
}

/// No library sends such paths, so the frames are written here.
#[test]
fn odd_targets_pass_with_http2() {
    let (backend, paths) = echo();
    let mut client = Setup::plain(backend, &[]).start().connect();
    client.write("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0");
    let string = |text: &[u8]| [&[text.len() as u8], text].concat();
    let coded = |text: &str| {
        let mut code = [0; 64];
        let mut writer = octets::OctetsMut::with_slice(&mut code);
        writer.put_huffman_encoded::<false>(text.as_bytes()).unwrap();
        let length = writer.off();
        [&[0x80 | length as u8], &code[..length]].concat()
    };
    let fields = [
        // Without the table; into it; from it; and with the name spelled out.
        ([vec![0x04], coded("/a?b=\"c\"")].concat(), "/a?b=\"c\""),
        ([vec![0x45], coded("/<d>")].concat(), "/<d>"),
        (vec![0x80 | 62], "/<d>"),
        ([vec![0], string(b":path"), string(b"/`")].concat(), "/`"),
        ([vec![0x04], coded("/e?f")].concat(), "/e?f"),
    ];

    for (stream, (path, expected)) in (1..).step_by(2).zip(fields) {
        let block = [vec![0x82, 0x86, 0x01], string(b"a.test"), path].concat();
        let frame = [vec![0, 0, block.len() as u8, 1, 5, 0, 0, 0, stream], block].concat();
        client.0.get_mut().write_all(&frame).unwrap();
        // Until the response begins, or the stream is reset.
        let mut header = [0; 9];
        while header[8] != stream {
            client.0.read_exact(&mut header).unwrap();
            let length = u16::from_be_bytes([header[1], header[2]]);
            client.0.read_exact(&mut vec![0; length.into()]).unwrap();
        }
        assert_eq!(paths.lock().pop().as_deref(), Some(expected));
    }
}

#[test]
fn early_hints_arrive_before_the_response_exists() {
    let (go_on, told) = mpsc::channel();
    let told = Mutex::new(told);
    let backend = server(move |mut peer| {
        while peer.read().is_some() {
            peer.write(HINTS);
            told.lock().recv().unwrap();
            peer.write(&format!("{HINTS}HTTP/1.1  200 OK\r\nContent-Length: 2\r\n\r\nok"));
        }
    });
    let proxy = Setup::plain(backend, &[]).start();
    let mut client = proxy.connect();
    for _ in 0..2 {
        client.write("GET / HTTP/1.1\r\nHost: a.test\r\n\r\n");
        assert_eq!(client.head().unwrap().head, HINTS);
        go_on.send(()).unwrap();
        assert_eq!(client.head().unwrap().head, HINTS);
        assert_eq!(client.read().unwrap().body, "ok");
    }

    // Such a client would take them for the response.
    go_on.send(()).unwrap();
    assert_eq!(proxy.send("GET / HTTP/1.0\r\nHost: a.test\r\n\r\n").status(), 200);
}

#[tokio::test]
async fn early_hints_reach_a_client_with_http2() {
    let backend = server(|mut peer| {
        peer.read().unwrap();
        peer.write(HINTS);
        peer.respond(200, "", "ok");
    });
    let proxy = Setup::plain(backend, &[]).start();
    let stream = connect_tls(proxy.https, "a.test").await.unwrap();
    let (mut sender, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);

    let request = Request::get("https://a.test/").body(()).unwrap();
    let (mut response, _) = sender.send_request(request, true).unwrap();
    let hints = std::future::poll_fn(|cx| response.poll_informational(cx)).await.unwrap().unwrap();
    assert_eq!(hints.status(), 103);
    assert_eq!(hints.headers()["link"], "</a.css>; rel=preload");
    assert_eq!(response.await.unwrap().status(), 200);
}
