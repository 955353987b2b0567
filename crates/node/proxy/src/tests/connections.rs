//! What a connection keeps from one request to the next, and how it ends.

use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, mpsc};

use http::{Request, Version};

use super::protocols::connect_tls;
use super::{Peer, Proxy, Setup, TEST_TIMEOUT, ingress, server};
use crate::HTTP_PORT;
use crate::headers::is_last_request;

const LAST_REQUEST: &str = "GET / HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n\r\n";

/// A proxy, and the connections that it makes to its backend.
fn proxy_with_backend() -> (Proxy, impl Fn() -> Peer) {
    let (sender, connections) = mpsc::channel();
    let backend = server(move |peer| sender.send(peer).unwrap());
    let proxy = Setup::plain(backend, &[("proxy-read-timeout", "3600")]).start();
    (proxy, move || connections.recv_timeout(TEST_TIMEOUT).unwrap())
}

/// Hands the proxy a connection whose request has already arrived.
fn connect_with(proxy: &Proxy, request: &str) -> Peer {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut client = Peer::new(TcpStream::connect(listener.local_addr().unwrap()).unwrap());
    client.write(request);
    listener.set_nonblocking(true).unwrap();

    let socket = Arc::new(listener.into());
    proxy.shared.served.send_modify(|served| drop(served.listeners.insert(HTTP_PORT, socket)));
    client
}

#[test]
fn a_request_that_meets_a_closing_connection_is_repeated_as_it_was() {
    let (proxy, accept) = proxy_with_backend();
    let mut client = proxy.connect();
    client.write("GET /earlier HTTP/1.1\r\nHost: a.test\r\nCookie: other\r\n\r\n");
    let mut backend = accept();
    backend.read().unwrap();
    backend.respond(200, "", "");
    client.read().unwrap();

    // With the proxy's headers, the last two are beyond the limits for clients.
    for (line, rest) in [
        ("GET /<a>?\"", "SOAPAction: a\r\nx-TWICE: 1\r\nX-Twice: 2\r\nX-Empty:\r\n\r\n".to_owned()),
        ("HEAD /", "\r\n".to_owned()),
        ("GET /", "Connection: upgrade\r\nUpgrade: websocket\r\n\r\n".to_owned()),
        ("PUT /", "content-LENGTH: 4\r\n\r\nbody".to_owned()),
        ("GET /", "A: b\r\n".repeat(499) + "\r\n"),
        ("GET /", format!("Cookie: {}\r\n\r\n", "a".repeat(65_450))),
    ] {
        client.write(&format!("{line} HTTP/1.1\r\nHost: a.test\r\n{rest}"));
        let first = backend.read().unwrap();
        for _ in 0..2 {
            drop(backend);
            backend = accept();
            let again = backend.read().unwrap();
            assert_eq!((&again.head, &again.body), (&first.head, &first.body));
        }

        backend.write("HTTP/1.1 103 Early Hints\r\n\r\n");
        assert_eq!(client.head().unwrap().status(), 103);
        backend.respond(200, "", "");
        assert_eq!(client.read().unwrap().status(), 200);
    }
}

#[tokio::test]
async fn a_request_of_a_client_with_http2_is_repeated() {
    let (proxy, accept) = proxy_with_backend();
    let backend = std::thread::spawn(move || {
        let first = accept().read().unwrap();
        let mut backend = accept();
        assert_eq!(backend.read().unwrap().head, first.head);
        backend.respond(200, "", "");
    });
    let stream = connect_tls(proxy.https, "a.test").await.unwrap();
    let (mut sender, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);

    let request = Request::get("https://a.test/").body(()).unwrap();
    assert_eq!(sender.send_request(request, true).unwrap().0.await.unwrap().status(), 200);
    backend.join().unwrap();
}

#[test]
fn a_broken_response_arrives_up_to_its_fault() {
    let backend = server(|mut peer| {
        peer.read().unwrap();
        peer.write("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n1\r\nb\r\nx");
    });
    let mut client = Setup::plain(backend, &[]).start().connect();
    client.write(LAST_REQUEST);

    assert_eq!(client.head().unwrap().status(), 200);
    let mut rest = String::new();
    client.0.read_to_string(&mut rest).unwrap();
    assert_eq!(rest, "1\r\na\r\n1\r\nb\r\n");
}

#[test]
fn interim_responses_do_not_reach_the_next_client() {
    let backend = server(|mut peer| {
        peer.read().unwrap();
        peer.write("HTTP/1.1 103 Early Hints\r\n\r\n");
        peer.respond(200, "", "");
        peer.read().unwrap();
        peer.respond(201, "", "");
    });
    let proxy = Setup::plain(backend, &[]).start();

    assert_eq!(proxy.send("GET / HTTP/1.0\r\nHost: a.test\r\n\r\n").status(), 200);
    assert_eq!(proxy.get("/", "").status(), 201);
}

#[test]
fn a_reused_connection_has_the_timeout_of_its_current_route() {
    let backend = server(|mut peer| {
        while let Some(request) = peer.read() {
            match request.word(1) {
                "/short/silent" => {}
                "/short/stalled" => peer.write("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\na"),
                _ => peer.respond(200, "", ""),
            }
        }
    });
    let ingresses = [
        ingress("a", "a.test/", &[("proxy-read-timeout", "3600")]),
        ingress("b", "a.test/short", &[("proxy-read-timeout", "1")]),
    ];
    let proxy = Setup::new(backend, &ingresses).start();

    let statuses = ["/", "/short/silent", "/"].map(|path| proxy.get(path, "").status());
    assert_eq!(statuses, [200, 504, 200]);

    let mut client = proxy.connect();
    client.write("GET /short/stalled HTTP/1.1\r\nHost: a.test\r\n\r\n");
    client.head().unwrap();
    assert_eq!(client.0.read_to_end(&mut Vec::new()).unwrap(), 1);
}

#[test]
fn a_client_that_leaves_ends_its_last_request() {
    let (proxy, accept) = proxy_with_backend();
    let client = connect_with(&proxy, LAST_REQUEST);
    let mut backend = accept();
    backend.read().unwrap();

    drop(client);
    assert_eq!(backend.0.read(&mut [0]).unwrap(), 0);
}

#[test]
fn a_last_response_arrives_whole_through_a_full_socket() {
    let body = String::from_iter((0..1_000_000).map(|number| format!("{number:8}")));
    let sent = body.clone();
    let backend = server(move |mut peer| {
        peer.read().unwrap();
        peer.respond(200, "", &sent);
    });
    let mut client = connect_with(&Setup::plain(backend, &[]).start(), LAST_REQUEST);

    assert!(client.read().unwrap().body == body);
    assert_eq!(client.0.read(&mut [0]).unwrap(), 0);
}

#[test]
fn a_request_is_the_last_only_if_nothing_can_follow() {
    for (version, headers, is_last) in [
        (Version::HTTP_11, &[][..], false),
        (Version::HTTP_11, &[("connection", "Close")], true),
        (Version::HTTP_11, &[("connection", "close"), ("upgrade", "websocket")], false),
        (Version::HTTP_10, &[], true),
        (Version::HTTP_10, &[("connection", "keep-alive")], false),
    ] {
        let mut request = Request::builder().version(version);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        assert_eq!(is_last_request(&request.body(()).unwrap()), is_last, "{headers:?}");
    }
}
