//! What only the routes of Gateways do: their listeners, filters and timeouts.

use std::net::{SocketAddr, TcpStream};

use pontoon_routes::gateway::Served;
use pontoon_routes::gateway::objects::RouteSpec;
use serde_json::{Value, from_value, json};

use super::protocols::{connect_tls, secured};
use super::{OTHER_PORT, Peer, Proxy, Setup, echo, eventually, ingress, server};

/// A Gateway or a route for all hosts at these points. Its backends exist, except `missing`.
fn served(kind: &str, points: Value, rules: Value) -> Served {
    let spec: RouteSpec = from_value(json!({ "rules": rules })).unwrap();
    let backends = spec.backends().filter(|one| one.name != "missing");
    let backends = Vec::from_iter(backends.filter_map(|one| one.backend("default")));
    let served = json!({
        "kind": kind, "namespace": "default", "name": "a", "uid": "a", "shares": "",
        "created": "2026-01-01T00:00:00Z", "points": points, "rules": rules, "backends": backends,
    });
    from_value(served).unwrap()
}

/// A rule from the prefix `/a` to the Service `web`, with more fields.
fn rule(more: Value) -> Value {
    let backends = json!([{"name": "web", "port": 80}]);
    let mut rule = json!({"matches": [{"path": {"value": "/a"}}], "backendRefs": backends});
    rule.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    json!([rule])
}

fn start(server: SocketAddr, more: Value) -> Proxy {
    let points = json!([{"port": 80}, {"port": OTHER_PORT}]);
    Setup { gateways: vec![served("HttpRoute", points, rule(more))], ..Setup::new(server, &[]) }
        .start()
}

/// The filter with this type and content.
fn filter(kind: &str, field: &str, content: Value) -> Value {
    json!({"filters": [{"type": kind, field: content}]})
}

#[test]
fn headers_are_changed_by_the_rule_and_then_by_the_backend() {
    let header = |name: &str, value: &str| json!([{"name": name, "value": value}]);
    let changes = json!({"set": header("X-Set", "rule"), "add": header("x-add", "2"), "remove": ["X-Gone", "Server"]});
    let mut more = filter("RequestHeaderModifier", "requestHeaderModifier", changes.clone());
    let of_response = json!({"type": "ResponseHeaderModifier", "responseHeaderModifier": changes});
    more["filters"].as_array_mut().unwrap().push(of_response);
    let mut backend = filter(
        "RequestHeaderModifier",
        "requestHeaderModifier",
        json!({"add": header("x-set", "backend")}),
    );
    (backend["name"], backend["port"]) = (json!("web"), json!(80));
    more["backendRefs"] = json!([{"name": "missing", "port": 80, "weight": 0}, backend]);
    let response = start(echo().0, more).get("/a", "X-Set: client\r\nX-Add: 1\r\nX-Gone: 1\r\n");
    let request = response.echoed();
    assert_eq!(request.headers("x-set"), ["rule", "backend"]);
    assert_eq!((request.headers("x-add"), request.headers("x-gone")), (vec!["1", "2"], vec![]));
    assert_eq!((response.headers("x-set"), response.headers("server")), (vec!["rule"], vec![]));
}

#[test]
fn a_prefix_is_replaced_and_the_rest_keeps_its_encoding() {
    for (prefix, path, expected) in [
        ("/x/", "/%61/b%2Fc?q", "/x/b%2Fc?q"),
        ("/x", "/a/", "/x/"),
        ("/x", "/a", "/x"),
        ("/x", "/a/b//c", "/x/b//c"),
        ("/x", "/a/b/../c", "/x/c"),
        ("/", "/a", "/"),
        ("", "/a/b", "/b"),
    ] {
        let change = json!({"type": "ReplacePrefixMatch", "replacePrefixMatch": prefix});
        let more =
            filter("URLRewrite", "urlRewrite", json!({"hostname": "b.test", "path": change}));
        let request = start(echo().0, more).get(path, "").echoed();
        assert_eq!((request.word(1), request.headers("host")), (expected, vec!["b.test"]));
    }
}

#[test]
fn a_redirect_has_the_port_of_its_scheme_or_of_its_listener() {
    let full = json!({"type": "ReplaceFullPath", "replaceFullPath": ".other.test"});
    for (redirect, expected) in [
        (json!({"hostname": "b.test"}), ["http://b.test/a?q", "http://b.test:8443/a?q"]),
        (json!({"scheme": "https"}), ["https://a.test/a?q"; 2]),
        (json!({"scheme": "https", "port": 80}), ["https://a.test:80/a?q"; 2]),
        (json!({"port": 80, "path": full}), ["http://a.test/.other.test?q"; 2]),
    ] {
        let proxy = start(echo().0, filter("RequestRedirect", "requestRedirect", redirect));
        for (address, expected) in [proxy.http, proxy.other].into_iter().zip(expected) {
            let mut client = Peer::new(TcpStream::connect(address).unwrap());
            client.write("GET /a?q HTTP/1.1\r\nHost: a.test:1\r\n\r\n");
            let response = client.read().unwrap();
            assert_eq!((response.status(), response.headers("location")), (302, vec![expected]));
        }
    }
}

#[test]
fn an_invalid_backend_fails_only_its_share() {
    let backends = json!([{"name": "web", "port": 80}, {"name": "missing", "port": 80}]);
    let proxy = start(echo().0, json!({ "backendRefs": backends }));
    for status in [200, 500] {
        eventually(|| (proxy.get("/a", "").status() == status).then_some(()));
    }
}

#[test]
fn a_mirror_gets_a_copy() {
    let (backend, paths) = echo();
    let mirror = |percent| json!({"type": "RequestMirror", "requestMirror": {"percent": percent, "backendRef": {"name": "copy", "port": 80}}});
    let proxy = start(backend, json!({"filters": [mirror(0), mirror(100)]}));
    let response = proxy.send("POST /a HTTP/1.1\r\nHost: a.test\r\nContent-Length: 2\r\n\r\nhi");
    assert_eq!(response.echoed().body, "hi");
    eventually(|| (*paths.lock() == ["/a", "/a"]).then_some(()));
}

#[test]
fn a_timeout_ends_a_response_that_is_late_or_goes_on() {
    let backend = server(|mut peer| {
        if peer.read().unwrap().word(1) == "/a/begun" {
            peer.write("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n");
        }
        peer.line();
    });
    let proxy = start(backend, json!({"timeouts": {"request": "0s", "backendRequest": "200ms"}}));
    assert_eq!(proxy.get("/a", "").status(), 504);
    // On a busy machine, even the head may be late.
    let mut client = eventually(|| {
        let mut client = proxy.connect();
        client.write("GET /a/begun HTTP/1.1\r\nHost: a.test\r\n\r\n");
        (client.head()?.status() == 200).then_some(client)
    });
    assert!(std::io::Read::read_to_end(&mut client.0, &mut Vec::new()).is_ok());
}

#[test]
fn cors_repeats_what_an_allowed_origin_asks_for() {
    let cors = json!({"allowOrigins": ["https://*.b.test:443"], "allowMethods": ["*"], "allowCredentials": true});
    let proxy = start(echo().0, filter("CORS", "cors", cors));
    for (origin, is_allowed) in [("https://x.y.b.test", true), ("https://xb.test", false)] {
        let headers = format!("Origin: {origin}\r\nAccess-Control-Request-Method: PUT\r\n");
        let response = proxy.send(&format!("OPTIONS /a HTTP/1.1\r\nHost: a\r\n{headers}\r\n"));
        let allowed =
            ["origin", "methods"].map(|it| response.headers(&format!("access-control-allow-{it}")));
        assert_eq!(response.status(), 204);
        assert_eq!(allowed.concat(), if is_allowed { vec![origin, "PUT"] } else { vec![] });
    }
}

#[test]
fn cors_for_all_origins_admits_no_cookies_unless_it_says_so() {
    for (credentials, expected) in [(false, "*"), (true, "https://b.test")] {
        let cors = json!({"allowOrigins": ["*"], "allowCredentials": credentials});
        let proxy = start(echo().0, filter("CORS", "cors", cors));
        let response = proxy.get("/a", "Origin: https://b.test\r\n");
        assert_eq!(response.headers("access-control-allow-origin"), [expected]);
    }
}

#[tokio::test]
async fn a_listener_has_its_certificates_only_on_its_port() {
    let made = [secured("a", "a.test"), secured("b", "b.test")];
    let point =
        json!({"port": OTHER_PORT, "isTls": true, "certificates": ["default/a", "default/b"]});
    let mut setup = Setup::new(echo().0, &[]);
    setup.gateways = vec![served("Gateway", json!([point]), json!([]))];
    setup.secrets = made.iter().map(|(_, secret, _)| secret.clone()).collect();
    let proxy = setup.start();
    for (address, name, expected) in [
        (proxy.other, "b.test", Some(1)),
        (proxy.other, "c.test", Some(0)),
        (proxy.https, "b.test", None),
    ] {
        let stream = connect_tls(address, name).await.unwrap();
        let leaf = &stream.get_ref().1.peer_certificates().unwrap()[0];
        assert_eq!(made.iter().position(|(.., der)| der[..] == leaf[..]), expected, "{name}");
    }
}

#[test]
fn a_gateways_own_address_has_no_ingresses() {
    for (address, expected) in [("127.0.0.1", [200, 404]), ("192.0.2.1", [404, 200])] {
        let mut setup = Setup::new(echo().0, &[ingress("b", "a.test/b", &[])]);
        let points = json!([{"port": 80, "address": address}]);
        setup.gateways = vec![served("HttpRoute", points, rule(json!({})))];
        let proxy = setup.start();
        assert_eq!(["/a", "/b"].map(|path| proxy.get(path, "").status()), expected);
    }
}
