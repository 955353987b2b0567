//! Requests that are made to pass a route's rules, or to use up the proxy.

use pontoon_routes::table::{ProxySettings, Tenant};

use super::{Setup, echo, eventually, ingress, server};

const HIDDEN: &str = "GET /admin HTTP/1.1\r\nHost: a.test\r\n\r\n";

/// `/admin` is only for other clients.
fn guarded(server: std::net::SocketAddr) -> Setup {
    let admin = ingress("b", "a.test/admin", &[("allowlist-source-range", "192.0.2.0/24")]);
    Setup::new(server, &[ingress("a", "a.test/", &[]), admin])
}

#[test]
fn no_request_hides_in_another() {
    let (backend, paths) = echo();
    let proxy = guarded(backend).start();
    let chunked = format!("{:x}\r\n{HIDDEN}\r\n0\r\n\r\n", HIDDEN.len());
    let length = HIDDEN.len();
    for (headers, body, status) in [
        ("Content-Length: 4\r\nTransfer-Encoding: chunked", &*chunked, 200),
        ("Transfer-Encoding: chunked\r\nContent-Length: 4", &chunked, 200),
        ("Transfer-Encoding: chunked\r\nConnection: transfer-encoding", &chunked, 200),
        (&format!("Content-Length: {length}\r\nConnection: content-length"), HIDDEN, 200),
        (&format!("Content-Length: 0\r\nContent-Length: {length}"), HIDDEN, 400),
        (&format!("Content-Length: +{length}"), HIDDEN, 400),
        (&format!("Content-Length : {length}"), HIDDEN, 400),
        ("Transfer-Encoding: xchunked", &chunked, 400),
        ("Transfer-Encoding: chunked, identity", &chunked, 400),
        ("Transfer-Encoding: gzip, chunked", &chunked, 501),
        ("Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked", &chunked, 501),
        ("Transfer-Encoding:\r\n chunked", &chunked, 400),
        ("X: a\rTransfer-Encoding: chunked", &chunked, 400),
        ("Transfer-Encoding: chunked", &format!("2;\nxx\r\n{chunked}"), 400),
        ("Transfer-Encoding: chunked", &format!("0x{chunked}"), 400),
        ("Host: b.test", "", 400),
    ] {
        for method in ["POST", "GET"] {
            let request = format!("{method} / HTTP/1.1\r\nHost: a.test\r\n{headers}\r\n\r\n{body}");
            let response = proxy.send(&request);
            assert_eq!(response.status(), status, "{request}");
            if status == 200 {
                let got = response.echoed();
                let lengths = [got.headers("content-length"), got.headers("transfer-encoding")];
                assert_eq!((lengths.concat().len(), &*got.body), (1, HIDDEN), "{request}");
            }
        }
    }
    assert!(paths.lock().iter().all(|path| path == "/"));
}

#[test]
fn an_upgrade_that_the_backend_declines_opens_no_tunnel() {
    let (backend, paths) = echo();
    let proxy = guarded(backend).start();
    for (protocol, passed) in [("websocket", &["websocket"][..]), ("h2c", &[])] {
        let mut client = proxy.connect();
        let upgrade = format!("Connection: upgrade\r\nUpgrade: {protocol}");
        client.write(&format!("GET / HTTP/1.1\r\nHost: a.test\r\n{upgrade}\r\n\r\n{HIDDEN}"));
        assert_eq!(client.read().unwrap().echoed().headers("upgrade"), passed);
        assert!(client.read().is_none_or(|response| response.status() == 403));
    }
    assert_eq!(proxy.send("CONNECT a.test:80 HTTP/1.1\r\nHost: a.test\r\n\r\n").status(), 405);
    assert_eq!(*paths.lock(), ["/", "/"]);
}

#[test]
fn no_spelling_of_a_path_passes_its_rules() {
    let (backend, paths) = echo();
    let proxy = guarded(backend).start();
    for path in [
        "/admin",
        "//admin",
        "/./admin",
        "/a/../admin",
        "/a/%2e%2e/admin",
        "/a/.%2E/admin/",
        "/%61dmin",
        "/a/..%2fadmin",
        "/a/..;/admin",
        "/admin;a",
        "/a\\..\\admin",
        "/admin%2fa",
        "/../admin",
        "/a/%00/../../admin",
        "http://a.test/admin",
        "/admin/../a",
        "/admin/%2e%2e/a",
        "/a/../admin/%2e%2e/b",
        "/admin//../a",
        "//a/admin",
        "/\\a/admin",
        "/a%2F..%2Fadmin",
        "/</../admin",
        "/admin?<",
    ] {
        let status = proxy.get(path, "").status();
        assert!([400, 403].contains(&status), "{path}: {status}");
    }
    assert!(paths.lock().is_empty());
    for (sent, got) in [
        ("/a/../b//c/./d?e=/../admin", "/a/../b//c/./d?e=/../admin"),
        ("/files/a/..%2Fb", "/files/a/..%2Fb"),
        ("/api/projects/a%2Fb", "/api/projects/a%2Fb"),
        ("/administer", "/administer"),
    ] {
        assert_eq!(proxy.get(sent, "").echoed().word(1), got);
    }
}

#[test]
fn no_spelling_of_a_path_leaves_what_is_published() {
    let (backend, paths) = echo();
    let proxy = Setup::new(backend, &[ingress("a", "a.test/public", &[])]).start();
    for path in ["/admin/../public", "/public/..%2Fadmin", "/public/..;/admin", "//public/admin"] {
        assert_eq!(proxy.get(path, "").status(), 400, "{path}");
    }
    assert!(paths.lock().is_empty());
    assert_eq!(proxy.get("/public//a/../b", "").echoed().word(1), "/public//a/../b");
}

#[test]
fn an_external_name_leads_to_no_other_tenant() {
    let (backend, paths) = echo();
    let status = |name: &str, change: &dyn Fn(&mut ProxySettings)| {
        let mut setup = Setup::plain(backend, &[]);
        setup.external = Some((name.to_owned(), backend.port()));
        change(&mut setup.settings);
        setup.start().get("/", "").status()
    };
    let owned_by = |tenant: &'static str| {
        move |settings: &mut ProxySettings| {
            let own = Tenant { addresses: [backend.ip()].into(), ..Tenant::default() };
            settings.borders.tenants.insert(tenant.to_owned(), own);
        }
    };
    for name in ["127.0.0.1", "::ffff:127.0.0.1"] {
        assert_eq!(status(name, &owned_by("other")), 502);
    }
    assert!(paths.lock().is_empty());
    assert_eq!(status("127.0.0.1", &owned_by("default")), 200);
}

#[test]
fn heads_have_a_limit() {
    let proxy = Setup::plain(echo().0, &[]).start();
    let cookie = |bytes| format!("Cookie: {}\r\n", "a".repeat(bytes));
    assert_eq!(proxy.get("/", &cookie(60_000)).status(), 200);
    assert_eq!(proxy.get("/", &cookie(70_000)).status(), 431);
    assert_eq!(proxy.get("/", &"A: b\r\n".repeat(490)).status(), 200);
    assert_eq!(proxy.get("/", &"A: b\r\n".repeat(510)).status(), 431);
    assert!([414, 431].contains(&proxy.get(&"/a".repeat(35_000), "").status()));
}

#[test]
fn bodies_have_the_limit_of_their_route() {
    let proxy = Setup::plain(echo().0, &[("proxy-body-size", "1k")]).start();
    for (bytes, status) in [(1_024, 200), (1_025, 413)] {
        let (head, body) = ("PUT / HTTP/1.1\r\nHost: a.test\r\n", "a".repeat(bytes));
        let sized = format!("{head}Content-Length: {bytes}\r\n\r\n{body}");
        let chunked =
            format!("{head}Transfer-Encoding: chunked\r\n\r\n{bytes:x}\r\n{body}\r\n0\r\n\r\n");
        assert_eq!([proxy.send(&sized).status(), proxy.send(&chunked).status()], [status; 2]);
    }
}

#[test]
fn a_slow_head_delays_nobody_and_is_cut_off() {
    let proxy = Setup::plain(echo().0, &[]).start();
    let mut slow = proxy.connect();
    slow.write("GET / HTTP/1.1\r\nHost: a.test\r\nA: ");
    assert_eq!(proxy.get("/", "").status(), 200);
    // More bytes earn no time.
    eventually(|| std::io::Write::write_all(slow.0.get_mut(), b"a").err());
    eventually(|| (proxy.shared.connections() == 0).then_some(()));
}

#[test]
fn a_backend_cannot_be_the_host_itself() {
    let (backend, paths) = echo();
    let mut setup = Setup::plain(backend, &[("proxy-connect-timeout", "1")]);
    setup.settings.pod_range = None;
    assert_eq!(setup.start().get("/", "").status(), 502);
    assert!(paths.lock().is_empty());
}

#[test]
fn a_malformed_response_reaches_no_client() {
    for response in [
        "HTTP/1.1 200 OK\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nab",
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: a\r\nConnection: upgrade\r\n\r\n",
        "SSH-2.0-OpenSSH\r\n\r\n",
    ] {
        let backend = server(move |mut peer| {
            peer.read().unwrap();
            peer.write(response);
        });
        assert_eq!(Setup::plain(backend, &[]).start().get("/", "").status(), 502, "{response}");
    }
}
