//! Fuzzes the edge of a backend's responses: it must not change one that hyper accepts.

use std::pin::pin;
use std::task::Poll;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::join;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::BodyExt;
use hyper_util::rt::TokioIo;
use pontoon_test_support::fuzz_target;

use super::{Exchanges, State, http1_client};
use crate::edge::driver;

const SEEDS: &[&[u8]] = &[
    b"HTTP/1.1 200 OK\r\nContent-Length: 15\r\n\r\nHTTP/1.2  200\r\n",
    b"HTTP/1.2  200OK\x01\nA : b\n c\n\nbody",
    b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.0 204\r\n\r\n",
    b"HTTP/1.1 100\n\nHTTP/1.1 200\nTransfer-Encoding: chunked\n\n1\r\na\r\n0\r\n\r\n",
    b"HTTP/1.1 101 Switching\r\nUpgrade: a\r\n\r\nHTTP/2 200\n",
];

fuzz_target!(edge_responses, Vec::from_iter(SEEDS.iter().map(|seed| seed.to_vec())));

fn edge_responses(input: &[u8]) -> bool {
    let new_edge = || Exchanges { state: State::StatusLine, ..Exchanges::new().0 };
    let rewritten = response(&driver::output(input, new_edge));
    if let Some(plain) = response(input) {
        assert_eq!(Some(plain), rewritten);
    }
    rewritten.is_some()
}

/// What hyper makes of the bytes that a backend sends before it closes the connection.
fn response(bytes: &[u8]) -> Option<(StatusCode, HeaderMap, Bytes)> {
    let (mut backend, stream) = driver::connection();
    let handshake = http1_client().handshake(TokioIo::new(stream));
    let (mut sender, connection) = handshake.now_or_never().unwrap().unwrap();
    let exchange = async move {
        let (head, body) =
            sender.send_request(Request::new(String::new())).await.ok()?.into_parts();
        Some((head.status, head.headers, body.collect().await.ok()?.to_bytes()))
    };

    let mut both = pin!(join(exchange, connection));
    assert!(driver::run_until_idle(both.as_mut()).is_pending());
    driver::send(&mut backend, bytes);
    drop(backend);
    match driver::run_until_idle(both) {
        Poll::Ready((response, _)) => response,
        Poll::Pending => panic!("hyper waits on a closed connection"),
    }
}
