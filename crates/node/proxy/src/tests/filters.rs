//! The annotations of ingress-nginx, as clients and backends see them.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::json;

use super::{Setup, echo, ingress, server};

#[test]
fn a_rewrite_keeps_captures_as_text() {
    let annotations = [("rewrite-target", "/$2"), ("x-forwarded-prefix", "/app")];
    let proxy = Setup::new(echo().0, &[ingress("a", "a.test/app(/|$)(.*)", &annotations)]).start();
    for (sent, got) in
        [("/app", "/"), ("/app/a/b?c=d", "/a/b?c=d"), ("/app/a%20b%3Fc%0d%0a", "/a%20b%3Fc%0d%0a")]
    {
        let request = proxy.get(sent, "").echoed();
        assert!(request.word(1).eq_ignore_ascii_case(got), "{sent}: {request:?}");
        assert_eq!(request.headers("x-forwarded-prefix"), ["/app"]);
    }
    let proxy = Setup::plain(echo().0, &[("rewrite-target", "/")]).start();
    assert_eq!(proxy.get("/app.css", "").echoed().word(1), "/app.css");
}

#[test]
fn a_rewrite_keeps_slashes_and_brings_no_dots() {
    let mut site = ingress("a", "a.test/app(.*)", &[("rewrite-target", "/public/$1")]);
    let proxy = Setup::new(echo().0, &[site.clone()]).start();
    for (sent, got) in [("/appa//b?c=<", "/public/a//b?c=<"), ("/appa/b/../c", "/public/a/c")] {
        assert_eq!(proxy.get(sent, "").echoed().word(1), got);
    }
    for path in ["/app../a", "/app..%2Fa", "/app..//a", "/app..;/a", "/app/../../a", "//app"] {
        assert_eq!(proxy.get(path, "").status(), 400, "{path}");
    }

    site["spec"]["ingressClassName"] = json!("nginx");
    let proxy = Setup::new(echo().0, &[site]).start();
    assert_eq!(proxy.get("/appa//b", "").echoed().word(1), "/public/a/b");
}

#[test]
fn the_server_that_decides_must_admit_both_forms_of_a_path() {
    let judge = server(|mut peer| {
        while let Some(request) = peer.read() {
            let is_public = request.headers("x-original-uri")[0].starts_with("/public/");
            peer.respond(if is_public { 200 } else { 403 }, "", "");
        }
    });
    let proxy = Setup::plain(echo().0, &[("auth-url", &format!("http://{judge}/"))]).start();
    let paths = ["/public/../admin", "/admin/../public/a", "/public/..%2Fadmin"];
    assert_eq!(paths.map(|path| proxy.get(path, "").status()), [403, 403, 400]);
    assert_eq!(proxy.get("/public/a//b", "").echoed().word(1), "/public/a//b");
}

#[test]
fn a_backend_gets_the_path_that_its_auth_server_has_understood() {
    let url = format!("http://{}/", echo().0);
    let proxy = Setup::plain(echo().0, &[("auth-url", &url)]).start();
    for (sent, got) in [
        ("/admin/../public?a=<", "/public?a=<"),
        ("/admin/%2e%2e/public", "/public"),
        ("//public/admin", "/public/admin"),
        ("/public//a", "/public//a"),
    ] {
        assert_eq!(proxy.get(sent, "").echoed().word(1), got);
    }
}

#[test]
fn redirects_name_their_location() {
    for (annotation, path, status, location) in [
        (("force-ssl-redirect", "true"), "/a?b", 308, "https://a.test/a?b"),
        (("permanent-redirect", "https://b.test$request_uri"), "/a?b", 301, "https://b.test/a?b"),
        (("force-ssl-redirect", "true"), "/a//b?<", 308, "https://a.test/a//b?%3C"),
        (("permanent-redirect", "$request_uri/"), "//b.test", 301, "/b.test/"),
        (("app-root", "/app"), "/", 302, "/app"),
    ] {
        let response = Setup::plain(echo().0, &[annotation]).start().get(path, "");
        assert_eq!((response.status(), response.headers("location")), (status, vec![location]));
    }
}

#[test]
fn basic_authentication_admits_only_its_users() {
    let annotations = [("auth-type", "basic"), ("auth-secret", "users"), ("auth-realm", "Staff")];
    let mut setup = Setup::plain(echo().0, &annotations);
    let file = BASE64_STANDARD.encode("ann:$apr1$saltsalt$Sc9gzqsLIvcjoTFi00qPP/\n");
    setup.secrets.push(json!({"metadata": {"name": "users"}, "data": {"auth": file}}));
    let proxy = setup.start();
    let status = |credentials: &str| {
        let header = format!("Authorization: Basic {}\r\n", BASE64_STANDARD.encode(credentials));
        proxy.get("/", &header).status()
    };
    let right = "ann:a long, long pässword";
    let tries = [right, "ann:another", "bob:a long, long pässword", "ann", right];
    assert_eq!(tries.map(status), [200, 401, 401, 401, 200]);
    assert!(proxy.get("/", "").headers("www-authenticate")[0].contains("realm=\"Staff\""));
    // Without its Secret, the route is closed.
    assert_eq!(Setup::plain(echo().0, &annotations).start().get("/", "").status(), 503);
}

#[test]
fn another_server_can_decide() {
    let judge = server(|mut peer| {
        while let Some(request) = peer.read() {
            assert_eq!(request.headers("x-original-url"), ["http://a.test/a?b=c&d"]);
            let status =
                request.headers("cookie").first().map_or(401, |code| code.parse().unwrap());
            peer.respond(status, "X-User: ann\r\nX-Other: a\r\n", "");
        }
    });
    let url = format!("http://{judge}/check");
    let annotations = [
        ("auth-url", &*url),
        ("auth-signin", "https://login.test/start?rd=$escaped_request_uri"),
        ("auth-response-headers", "X-User, X-Groups"),
    ];
    let proxy = Setup::plain(echo().0, &annotations).start();
    let get = |headers| proxy.get("/a?b=c&d", headers);
    let got = get("Cookie: 200\r\nX-User: root\r\nX_Groups: admins\r\n").echoed();
    assert_eq!(got.headers("x-user"), ["ann"]);
    assert!(got.headers("x_groups").is_empty() && got.headers("x-other").is_empty());
    assert_eq!(get("").headers("location"), ["https://login.test/start?rd=%2Fa%3Fb%3Dc%26d"]);
    assert_eq!([get("Cookie: 403\r\n").status(), get("Cookie: 302\r\n").status()], [403, 500]);
}

#[test]
fn only_allowed_origins_get_the_headers_of_cors() {
    let annotations = [("enable-cors", "true"), ("cors-allow-origin", "https://*.b.test")];
    let (backend, paths) = echo();
    let proxy = Setup::plain(backend, &annotations).start();
    let preflight =
        proxy.send("OPTIONS / HTTP/1.1\r\nHost: a.test\r\nOrigin: https://a.b.test\r\n\r\n");
    assert_eq!(preflight.status(), 204);
    assert_eq!(preflight.headers("access-control-allow-origin"), ["https://a.b.test"]);
    assert!(paths.lock().is_empty());
    let other = proxy.get("/", "Origin: https://a.b.test.c.test\r\n");
    assert!(other.status() == 200 && other.headers("access-control-allow-origin").is_empty());
}

#[test]
fn a_client_over_its_rate_is_refused() {
    let proxy = Setup::plain(echo().0, &[("limit-rpm", "1"), ("limit-burst-multiplier", "2")]);
    let proxy = proxy.trusting("127.0.0.1", "127.0.0.1").start();
    let status =
        |client| proxy.get("/", &format!("X-Forwarded-For: 192.0.2.{client}\r\n")).status();
    let statuses = [1, 1, 1, 1, 1, 2].map(status);
    assert_eq!([statuses[0], statuses[1], statuses[4], statuses[5]], [200, 200, 429, 200]);
}
