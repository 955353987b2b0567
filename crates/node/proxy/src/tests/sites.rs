//! Pontoon's own options and the snippets of ingress-nginx, as clients and backends see them. All
//! Services lead to the same server, which tells its roles apart by the path.

use std::net::SocketAddr;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use pontoon_routes::ingress::own::names;
use pontoon_routes::table::{Backend, TableUpdate, Tenant};
use serde_json::json;

use super::{Message, Proxy, Setup, ingress, server};

const HTTPS: &str = "X-Forwarded-Proto: https\r\n";
const ANN: &str = "ann:$apr1$saltsalt$Sc9gzqsLIvcjoTFi00qPP/";

/// Answers `/verify` with the status in the request's cookie, and `/fail/STATUS` with that one.
/// Each body is the request.
fn site() -> SocketAddr {
    server(|mut peer| {
        while let Some(request) = peer.read() {
            let (status, headers) = match request.word(1) {
                "/verify" => (
                    request.headers("cookie").first().copied().unwrap_or("302"),
                    "Location: /login\r\nSet-Cookie: a=1\r\nSet-Cookie: b=2\r\nX-Auth-User: ann\r\n\
                     Content-Type: text/html\r\n",
                ),
                path => (
                    path.strip_prefix("/fail/").unwrap_or("200"),
                    "X-Powered-By: php\r\nLink: <a>\r\nETag: \"a\"\r\n",
                ),
            };
            peer.respond(status.parse().unwrap(), headers, &request.head);
        }
    })
}

fn start(annotations: &[(&str, &str)]) -> Proxy {
    start_with_pods_of("default", annotations)
}

/// All servers count as pods of this namespace.
fn start_with_pods_of(namespace: &str, annotations: &[(&str, &str)]) -> Proxy {
    let backend = site();
    let mut setup = Setup::plain(backend, annotations).trusting("127.0.0.1", "127.0.0.1");
    let own = Tenant { addresses: [backend.ip()].into(), ..Tenant::default() };
    setup.settings.borders.tenants.insert(namespace.to_owned(), own);
    setup.start()
}

/// The request that is the body of a response.
fn asked(response: &Message) -> Message {
    Message { head: response.body.clone(), body: String::new() }
}

/// Takes the endpoints of a backend away.
fn stop(proxy: &Proxy, backend: &str) {
    let settings = proxy.shared.served.borrow().table.settings.clone();
    let backends = vec![(backend.to_owned(), Some(Backend::default().into()))];
    let update = TableUpdate { settings, hosts: Vec::new(), backends, certificates: Vec::new() };
    proxy.shared.update(update, false);
}

#[test]
fn headers_are_set_added_and_removed() {
    let proxy = start(&[
        (names::HSTS, "true"),
        (names::RESPONSE_HEADERS, "X-Powered-By:\n+Link: <b>\nServer:\nX-Price: $1"),
        (names::REQUEST_HEADERS, "X-Tenant: blog\nX-Admin:\nHost: b.test"),
        (names::DENYLIST, "192.0.2.1"),
    ]);
    let response = proxy.get("/", "X_Admin: 1\r\nX-Admin: 1\r\nX-Tenant: other\r\n");
    assert_eq!(response.headers("link"), ["<a>", "<b>"]);
    for name in ["x-powered-by", "server", "strict-transport-security"] {
        assert!(response.headers(name).is_empty(), "{name}");
    }
    let request = response.echoed();
    assert_eq!([request.headers("x-tenant"), request.headers("host")], [["blog"], ["b.test"]]);
    assert!(!request.head.to_lowercase().contains("admin"), "{request:?}");

    let refused = proxy.get("/", &format!("{HTTPS}X-Forwarded-For: 192.0.2.1\r\n"));
    assert_eq!((refused.status(), refused.headers("x-price")), (403, vec!["$1"]));
    assert_eq!(refused.headers("strict-transport-security"), ["max-age=31536000"]);
}

#[test]
fn a_snippet_changes_headers_as_in_nginx() {
    let snippet = r#"
        # Caches.
        add_header X-Powered-By 'a; "b"';
        proxy_hide_header X-Powered-By;
        add_header X-Always $host always;
        more_set_headers "Link: <b>" "ETag:";
        proxy_http_version 1.1;
        proxy_set_header Upgrade $http_upgrade;
        proxy_set_header X-Visitor $http_cf_connecting_ip;"#;
    let proxy = start(&[("configuration-snippet", snippet)]);
    let response = proxy.get("/", "CF-Connecting-IP: 192.0.2.1\r\n");
    assert_eq!(
        [response.headers("x-powered-by"), response.headers("link")],
        [["a; \"b\""], ["<b>"]]
    );
    assert!(response.headers("etag").is_empty());
    assert_eq!(response.echoed().headers("x-visitor"), ["192.0.2.1"]);

    let failed = proxy.get("/fail/404", "");
    assert!(failed.headers("x-powered-by").is_empty() && failed.headers("x-always") == ["a.test"]);
}

#[test]
fn an_auth_snippet_changes_only_the_question() {
    let judge = server(|mut peer| {
        while let Some(request) = peer.read() {
            peer.respond(if request.headers("x-site") == ["a.test"] { 200 } else { 403 }, "", "");
        }
    });
    let url = format!("http://{judge}/");
    let proxy =
        start(&[("auth-url", &url), ("auth-snippet", "proxy_set_header X-Site $http_host;")]);
    assert!(proxy.get("/", "").echoed().headers("x-site").is_empty());
    assert_eq!(start(&[("auth-url", &url)]).get("/", "").status(), 403);
}

#[test]
fn forward_auth_passes_the_servers_answer_on() {
    let proxy = start(&[
        (names::FORWARD_AUTH, "http://login:9091/verify"),
        (names::FORWARD_AUTH_HEADERS, "X-Auth-User, X-Groups"),
    ]);
    let response = proxy.get("/a?b", "");
    assert_eq!((response.status(), response.headers("location")), (302, vec!["/login"]));
    assert_eq!(response.headers("set-cookie"), ["a=1", "b=2"]);
    assert_eq!(response.headers("content-type"), ["text/html"]);
    for (name, value) in [("uri", "/a?b"), ("host", "a.test"), ("method", "GET"), ("proto", "http")]
    {
        assert_eq!(asked(&response).headers(&format!("x-forwarded-{name}")), [value]);
    }
    assert_eq!(proxy.get("/", "Cookie: 429\r\n").status(), 429);

    let admitted = proxy.get("/", "Cookie: 200\r\nX-Auth-User: root\r\nX_Groups: admins\r\n");
    assert_eq!(admitted.headers("set-cookie"), ["a=1", "b=2"]);
    assert_eq!(admitted.echoed().headers("x-auth-user"), ["ann"]);
    assert!(!admitted.body.contains("admins"));

    stop(&proxy, "default/login:9091");
    super::eventually(|| (proxy.get("/", "Cookie: 200\r\n").status() == 500).then_some(()));
}

#[test]
fn forward_auth_publishes_no_page_of_another_namespace() {
    let url = format!("http://{}/verify", site());
    let options = [(names::FORWARD_AUTH, url.as_str())];
    let own = start(&options).get("/", "");
    assert!(own.body.starts_with("GET /verify") && own.headers("x-auth-user") == ["ann"]);

    let proxy = start_with_pods_of("other", &options);
    let foreign = proxy.get("/", "");
    assert_eq!((foreign.status(), foreign.body.as_str()), (302, "302 Found\n"));
    assert!(foreign.headers("x-auth-user").is_empty());
    assert_eq!(foreign.headers("location"), ["/login"]);
    assert_eq!(foreign.headers("set-cookie"), ["a=1", "b=2"]);
    assert_eq!(proxy.get("/", "Cookie: 200\r\n").status(), 200);
}

#[test]
fn forward_auth_has_the_options_of_traefik() {
    let url = format!("http://{}/verify", site());
    let proxy = start(&[
        (names::FORWARD_AUTH, &url),
        (names::FORWARD_AUTH_HEADERS_PATTERN, "^X-Auth-"),
        (names::FORWARD_AUTH_REQUEST_HEADERS, "Cookie, X-Early"),
        (names::FORWARD_AUTH_COOKIES, "b"),
        (names::FORWARD_AUTH_KEEP_METHOD, "true"),
        (names::FORWARD_AUTH_KEEP_LOCATION, "false"),
        (names::FORWARD_AUTH_SIGN_IN, "https://login.test/?rd=$escaped_request_uri"),
        (names::REQUEST_HEADERS_BEFORE_AUTH, "X-Early: 1"),
    ]);
    let response = proxy.send("DELETE / HTTP/1.1\r\nHost: a.test\r\nX-Private: 1\r\n\r\n");
    assert_eq!(response.headers("location"), [url.replace("/verify", "/login")]);
    let question = asked(&response);
    assert_eq!((question.word(0), question.headers("x-early")), ("DELETE", vec!["1"]));
    assert!(question.headers("x-private").is_empty());
    assert_eq!(
        proxy.get("/", "Cookie: 401\r\n").headers("location"),
        ["https://login.test/?rd=%2F"]
    );

    let admitted = proxy.get("/", "Cookie: 200\r\nX_Auth_Role: admin\r\n");
    assert_eq!(admitted.headers("set-cookie"), ["b=2"]);
    assert!(
        admitted.echoed().headers("x-auth-user") == ["ann"] && !admitted.body.contains("admin")
    );

    let small = start(&[(names::FORWARD_AUTH, &url), (names::FORWARD_AUTH_MAX_BODY, "10")]);
    assert_eq!(small.get("/", "").status(), 500);
}

#[test]
fn users_come_from_the_option_or_from_a_secret() {
    let password = BASE64_STANDARD.encode("ann:a long, long pässword");
    let right = format!("Authorization: Basic {password}\r\nX_User: root\r\n");
    let proxy = start(&[(names::BASIC_AUTH, ANN), (names::BASIC_AUTH_USER_HEADER, "X-User")]);
    assert_eq!(proxy.get("/", "").status(), 401);
    let request = proxy.get("/", &right).echoed();
    assert_eq!(request.headers("x-user"), ["ann"]);
    assert!(request.headers("authorization").is_empty() && !request.head.contains("root"));

    let options = [(names::BASIC_AUTH_SECRET, "staff"), (names::BASIC_AUTH_KEEP_HEADER, "true")];
    let mut setup = Setup::plain(site(), &options);
    let data = json!({"content": BASE64_STANDARD.encode(ANN)});
    setup.secrets.push(json!({"metadata": {"name": "staff"}, "data": data}));
    let proxy = setup.start();
    assert_eq!(proxy.get("/", "").status(), 401);
    assert_eq!(proxy.get("/", &right).echoed().headers("authorization").len(), 1);
}

#[test]
fn a_burst_passes_and_the_rest_learns_when_to_come_back() {
    let proxy = start(&[(names::RATE_LIMIT, "1/d burst=2"), (names::ALLOWLIST, "192.0.2.0/24")]);
    let get = |client| proxy.get("/", &format!("X-Forwarded-For: 192.0.{client}\r\n"));
    let statuses = ["2.1", "2.1", "2.1", "2.2", "3.1"].map(|client| get(client).status());
    assert_eq!(statuses, [200, 200, 429, 200, 403]);
    assert_eq!(get("2.1").headers("retry-after"), ["86400"]);
}

#[test]
fn the_first_redirect_that_changes_the_url_applies() {
    let rules = "/blog/(\\d+)$ /posts/${1} permanent\nhttps://a.test$request_uri 303";
    let proxy = start(&[(names::REDIRECT, rules)]);
    for (method, path, status, location) in [
        ("GET", "/blog/7", 301, "http://a.test/posts/7"),
        ("PUT", "/blog/7", 308, "http://a.test/posts/7"),
        ("GET", "/a?b", 303, "https://a.test/a?b"),
    ] {
        let response = proxy.send(&format!("{method} {path} HTTP/1.1\r\nHost: a.test\r\n\r\n"));
        assert_eq!((response.status(), response.headers("location")), (status, vec![location]));
    }
    assert_eq!(proxy.get("/a", HTTPS).status(), 200);
}

#[test]
fn a_path_does_not_choose_the_host_of_a_redirect() {
    for (option, path, location) in [
        ((names::REDIRECT, "^http://a.test/old/(.*) /${1}"), "/old//b.test", "/b.test"),
        ((names::REDIRECT, "$uri/"), "/\\b.test", "/b.test/"),
        (("permanent-redirect", "/$request_uri"), "/b.test", "/b.test"),
        ((names::REDIRECT, "//b.test$request_uri"), "/a", "//b.test/a"),
    ] {
        assert_eq!(start(&[option]).get(path, "").headers("location"), [location], "{option:?}");
    }
}

#[test]
fn an_error_page_replaces_errors_of_the_backend_and_the_proxy() {
    let page = (names::ERROR_PAGE, "<p>{status}</p>");
    let proxy = start(&[page]);
    let failed = proxy.get("/fail/502", "");
    assert_eq!((failed.status(), failed.body.as_str()), (502, "<p>502</p>"));
    assert_eq!(failed.headers("content-type"), ["text/html; charset=utf-8"]);
    assert!(proxy.get("/fail/404", "").body.starts_with("GET"));
    stop(&proxy, "default/web:80");
    super::eventually(|| (proxy.get("/", "").body == "<p>503</p>").then_some(()));

    // Browsers still ask for the password.
    let refused =
        start(&[page, (names::ERROR_STATUSES, "400-499"), (names::BASIC_AUTH, ANN)]).get("/", "");
    assert_eq!(
        (refused.body.as_str(), refused.headers("www-authenticate").len()),
        ("<p>401</p>", 1)
    );
}

#[test]
fn a_service_has_the_pages_until_it_fails_too() {
    let proxy = start(&[
        (names::ERROR_SERVICE, "http://pages/{status}/{originalStatus}?u={url}"),
        (names::ERROR_STATUSES, "404=410, 500-599"),
    ]);
    let page = proxy.get("/fail/404", "If-None-Match: \"a\"\r\n");
    assert_eq!((page.status(), page.headers("cache-control")), (410, vec!["no-store"]));
    assert_eq!(asked(&page).word(1), "/410/404?u=http%3A%2F%2Fa%2Etest%2Ffail%2F404");
    assert!(asked(&page).headers("if-none-match").is_empty() && page.headers("etag").is_empty());

    stop(&proxy, "default/pages:80");
    super::eventually(|| (asked(&proxy.get("/fail/500", "")).word(1) == "/fail/500").then_some(()));
}

#[test]
fn the_service_with_the_pages_gets_no_password_and_no_forged_user() {
    let proxy = start(&[
        (names::ERROR_SERVICE, "http://pages/"),
        (names::ERROR_STATUSES, "401"),
        (names::BASIC_AUTH, ANN),
        (names::BASIC_AUTH_USER_HEADER, "X-User"),
        (names::FORWARD_AUTH, "http://login/verify"),
        (names::FORWARD_AUTH_HEADERS, "X-Groups"),
        (names::REQUEST_HEADERS, "X-Role:"),
    ]);
    let forged =
        ["Authorization", "X_User", "X-Groups", "X-Role"].map(|name| format!("{name}: root\r\n"));
    let page = proxy.get("/", &format!("{}Accept-Language: de\r\n", forged.concat()));
    assert_eq!(asked(&page).headers("accept-language"), ["de"]);
    assert!(page.status() == 401 && !page.body.contains("root"), "{page:?}");
}

#[test]
fn the_default_backend_gets_errors_and_the_requests_of_a_site_without_pods() {
    let annotations = [("default-backend", "pages"), ("custom-http-errors", "404")];
    let ingresses = [ingress("a", "a.test/", &annotations), ingress("b", "a.test/bare", &[])];
    let proxy = Setup::new(site(), &ingresses).start();
    let request = proxy.get("/fail/404", "Accept: application/json\r\n").echoed();
    let names = ["x-code", "x-format", "x-original-uri", "x-ingress-name", "x-service-name"];
    let values = names.map(|name| request.headers(name).concat());
    assert_eq!(values, ["404", "application/json", "/fail/404", "a", "web"]);

    stop(&proxy, "default/web:80");
    super::eventually(|| (proxy.get("/bare", "").status() == 503).then_some(()));
    assert_eq!(proxy.get("/a", "").echoed().word(1), "/a");
}

#[test]
fn maintenance_shows_its_message_to_all_but_the_admitted() {
    let proxy = start(&[
        (names::MAINTENANCE, "Back at <14:00>"),
        (names::MAINTENANCE_ALLOWLIST, "192.0.2.1"),
        (names::ERROR_PAGE, "an error"),
    ]);
    let page = proxy.get("/", "");
    assert_eq!((page.status(), page.headers("cache-control")), (503, vec!["no-store"]));
    assert!(page.body.contains("<p>Back at &lt;14:00></p>"), "{page:?}");
    assert_eq!(proxy.get("/", "X-Forwarded-For: 192.0.2.1\r\n").status(), 200);

    let own = |value| {
        start(&[(names::MAINTENANCE, value), (names::MAINTENANCE_PAGE, "own")]).get("/", "")
    };
    assert_eq!((own("true").body.as_str(), own("false").status()), ("own", 200));
}
