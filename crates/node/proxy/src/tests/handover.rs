//! Requests while a backend's endpoint is replaced.

use std::sync::mpsc;

use futures::FutureExt;

use super::*;

fn set_backend(proxy: &Proxy, backend: Backend) {
    let old = proxy.shared.served.borrow().table.clone();
    let mut new = old.clone();
    new.backends.insert(old.backends.keys().next().unwrap().clone(), Arc::new(backend));
    proxy.shared.update(new.changes_since(&old), false);
}

fn is_closed(peer: &mut Peer) -> bool {
    peer.0.read(&mut [0]).unwrap() == 0
}

#[test]
fn a_draining_endpoint_finishes_its_requests_while_new_ones_wait() {
    let (sender, accepted) = mpsc::channel();
    let old = server(move |peer| sender.send(peer).unwrap());
    let proxy = Setup::plain(old, &[]).start();
    // Returns the client's and the server's end, after the head of the response.
    let open = |method: &str, headers: &str, response: &str| {
        let mut client = proxy.connect();
        client.write(&format!("{method} / HTTP/1.1\r\nHost: a.test\r\n{headers}\r\n"));
        let mut server: Peer = accepted.recv_timeout(TEST_TIMEOUT).unwrap();
        server.read().unwrap();
        server.write(&format!("HTTP/1.1 {response}\r\n"));
        client.head().unwrap();
        (client, server)
    };
    let upgrade = "Connection: upgrade\r\nUpgrade: websocket\r\n";
    let stream = "200 X\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n";
    let (_client, mut socket) = open("GET", upgrade, &format!("101 X\r\n{upgrade}"));
    let (mut subscriber, mut events) = open("GET", "", stream);
    let (mut poster, mut result) = open("POST", "", stream);

    let draining = vec![old.ip()];
    set_backend(&proxy, Backend { draining, holds_requests: true, ..Backend::default() });
    assert!(is_closed(&mut socket) && is_closed(&mut events));
    assert_eq!(subscriber.chunk().unwrap(), "");

    result.write("4\r\ndone\r\n0\r\n\r\n");
    assert_eq!(poster.chunk().unwrap(), "done");
    assert!(is_closed(&mut result));

    let mut held = proxy.connect();
    held.write("POST / HTTP/1.1\r\nHost: a.test\r\nContent-Length: 5\r\n\r\norder");
    eventually(|| (!proxy.shared.held.is_empty()).then_some(()));
    set_backend(&proxy, Backend { endpoints: vec![echo().0], ..Backend::default() });
    assert_eq!(held.read().unwrap().echoed().body, "order");
}

#[test]
fn only_a_request_with_the_password_waits_for_a_sleeping_backend() {
    let users = ("ingress.pontoon.io/basic-auth", "ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=");
    let proxy = Setup::plain(echo().0, &[users]).start();
    set_backend(&proxy, Backend { holds_requests: true, ..Backend::default() });
    let awaited = || proxy.shared.held.awaited_services().now_or_never();

    assert_eq!(proxy.get("/", "").status(), 401);
    assert_eq!(awaited(), None);

    let mut held = proxy.connect();
    held.write("GET / HTTP/1.1\r\nHost: a.test\r\nAuthorization: Basic YW5uOnBhc3N3b3Jk\r\n\r\n");
    assert_eq!(eventually(awaited), ["default/web"]);
}
