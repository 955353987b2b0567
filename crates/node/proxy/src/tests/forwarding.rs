//! What backends learn about clients, and how requests find an endpoint that works.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::net::{AddressFamily, SocketType};
use serde_json::Value;

use super::{Setup, echo, eventually, server};
use crate::ACCESS_LOG;

const FORGED: &str = "X-Forwarded-For: 192.0.2.1, 198.51.100.1, 127.0.0.9\r\nX-Real-IP: 192.0.2.2\r\n\
    X_Forwarded_For: 192.0.2.3\r\nX-Forwarded-Proto: https\r\nProxy: a\r\nConnection: a\r\nA: b\r\n";

/// An address that refuses connections while the socket exists.
fn refusing() -> (SocketAddr, OwnedFd) {
    let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
    rustix::net::bind(&socket, &SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    (rustix::net::getsockname(&socket).unwrap().try_into().unwrap(), socket)
}

fn named(name: &'static str) -> SocketAddr {
    server(move |mut peer| {
        while peer.read().is_some() {
            peer.respond(200, "", name);
        }
    })
}

#[test]
fn only_trusted_proxies_name_the_client() {
    let got = Setup::plain(echo().0, &[]).start().get("/", FORGED).echoed();
    assert_eq!([got.headers("x-forwarded-for"), got.headers("x-real-ip")], [["127.0.0.1"]; 2]);
    assert_eq!(got.headers("x-forwarded-proto"), ["http"]);
    assert_eq!([got.headers("host"), got.headers("x-forwarded-host")], [["a.test"]; 2]);
    assert!(["x_forwarded_for", "proxy", "a"].iter().all(|name| got.headers(name).is_empty()));

    let proxy = Setup::plain(echo().0, &[]).trusting("127.0.0.0", "127.0.0.255").start();
    let got = proxy.get("/", FORGED).echoed();
    assert_eq!(got.headers("x-real-ip"), ["198.51.100.1"]);
    assert_eq!(got.headers("x-forwarded-for"), ["192.0.2.1, 198.51.100.1, 127.0.0.9, 127.0.0.1"]);
    assert_eq!(got.headers("x-forwarded-proto"), ["https"]);
}

#[test]
fn only_trusted_proxies_vouch_for_a_certificate() {
    let sent = "SSL-Client-Verify: SUCCESS\r\nssl_client_cert: a\r\n\
        X-Original-Forwarded-For: 192.0.2.1\r\nX-Forwarded-For: 192.0.2.2\r\n";
    for (class, trusted, verify, original) in [
        ("pontoon", "127.0.0.2", &[][..], &[][..]),
        ("nginx", "127.0.0.2", &[], &["192.0.2.2"]),
        ("pontoon", "127.0.0.1", &["SUCCESS"], &["192.0.2.1"]),
    ] {
        let mut setup = Setup::plain(echo().0, &[]).trusting(trusted, trusted);
        setup.ingresses[0]["spec"]["ingressClassName"] = class.into();
        let got = setup.start().get("/", sent).echoed();
        assert_eq!(got.headers("ssl-client-verify"), verify);
        assert_eq!(got.headers("x-original-forwarded-for"), original);
        assert!(got.headers("ssl_client_cert").is_empty());
    }
}

#[test]
fn only_trusted_proxies_speak_the_proxy_protocol() {
    let text = b"PROXY TCP4 192.0.2.7 192.0.2.8 1000 80\r\n";
    let binary = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x07\xc0\0\x02\x08\x03\xe8\0\x50";
    for (trusted, header, client) in [
        ("127.0.0.1", &text[..], Some("192.0.2.7")),
        ("127.0.0.1", binary, Some("192.0.2.7")),
        ("127.0.0.1", b"", Some("127.0.0.1")),
        ("127.0.0.2", text, None),
    ] {
        let mut setup = Setup::plain(echo().0, &[]).trusting(trusted, trusted);
        setup.settings.proxy_protocol = true;
        let mut peer = setup.start().connect();
        let bytes = [header, b"GET / HTTP/1.1\r\nHost: a.test\r\n\r\n"].concat();
        std::io::Write::write_all(peer.0.get_mut(), &bytes).unwrap();
        match (peer.read().unwrap(), client) {
            (response, Some(client)) => {
                assert_eq!(response.echoed().headers("x-real-ip"), [client])
            }
            (response, None) => assert_eq!(response.status(), 400),
        }
    }
}

#[test]
fn endpoints_take_turns_and_one_that_refuses_costs_no_request() {
    let ((dead, _socket), mut setup) = (refusing(), Setup::plain(named("a"), &[]));
    setup.endpoints.extend([dead, named("b")]);
    let proxy = setup.start();
    let post = |_| proxy.send("POST / HTTP/1.1\r\nHost: a.test\r\nContent-Length: 1\r\n\r\na").body;
    assert_eq!(Vec::from_iter((0..12).map(post).collect::<BTreeSet<_>>()), ["a", "b"]);
    assert_eq!(
        Setup { endpoints: Vec::new(), ..Setup::plain(dead, &[]) }.start().get("/", "").status(),
        503
    );
    assert_eq!(proxy.send("GET / HTTP/1.1\r\nHost: b.test\r\n\r\n").status(), 404);
}

#[test]
fn a_request_that_may_have_had_an_effect_is_never_repeated() {
    for (method, status, sends) in [("PUT", 200, 2), ("POST", 502, 1)] {
        let count = Arc::new(AtomicUsize::new(0));
        let requests = count.clone();
        let backend = server(move |mut peer| {
            let request = peer.read().unwrap();
            if requests.fetch_add(1, Ordering::SeqCst) > 0 {
                peer.respond(200, "", &request.body);
            }
        });
        let request = format!("{method} / HTTP/1.1\r\nHost: a.test\r\nContent-Length: 1\r\n\r\na");
        let response = Setup::plain(backend, &[]).start().send(&request);
        assert_eq!((response.status(), count.load(Ordering::SeqCst)), (status, sends));
    }
}

#[test]
fn a_silent_backend_times_out() {
    let backend = server(|mut peer| while peer.read().is_some() {});
    assert_eq!(
        Setup::plain(backend, &[("proxy-read-timeout", "1")]).start().get("/", "").status(),
        504
    );
}

#[test]
fn a_cookie_keeps_a_client_at_its_endpoint() {
    let mut setup = Setup::plain(named("a"), &[("affinity", "cookie")]);
    setup.endpoints.push(named("b"));
    let proxy = setup.start();
    let first = proxy.get("/", "");
    let cookie = first.headers("set-cookie")[0].split(';').next().unwrap();
    for _ in 0..4 {
        let next = proxy.get("/", &format!("Cookie: a=b; {cookie}\r\n"));
        assert_eq!((&next.body, next.headers("set-cookie").len()), (&first.body, 0));
    }
}

#[test]
fn a_draining_proxy_finishes_its_requests_and_then_closes() {
    let proxy = Setup::plain(echo().0, &[]).start();
    let mut client = proxy.connect();
    let mut get = || {
        client.write("GET / HTTP/1.1\r\nHost: a.test\r\n\r\n");
        client.read().unwrap()
    };
    assert!(get().headers("connection").is_empty());
    proxy.shared.drain();
    eventually(|| (get().headers("connection") == ["close"]).then_some(()));
    eventually(|| (proxy.shared.connections() == 0).then_some(()));
}

#[test]
fn the_access_log_is_json_without_queries() {
    let mut setup = Setup::plain(echo().0, &[]);
    setup.settings.access_log = true;
    let proxy = setup.start();
    assert_eq!(proxy.get("/a\"b?token=secret", "User-Agent: \"\\\r\n").status(), 200);
    let read = || std::fs::read_to_string(proxy.logs.path().join(ACCESS_LOG)).ok();
    let line = eventually(|| read().filter(|text| text.ends_with('\n')));
    let entry: Value = serde_json::from_str(&line).unwrap();
    assert_eq!((&entry["host"], &entry["path"]), (&"a.test".into(), &"/a%22b".into()));
    assert_eq!((&entry["status"], &entry["ingress"]), (&200.into(), &"default/a".into()));
    assert!(!line.contains("secret"));
}
