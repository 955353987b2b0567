//! Gateways and routes as tables, and the routes that requests find there.

use std::collections::BTreeSet;
use std::sync::Arc;

use http::{HeaderMap, HeaderName, Method};
use jiff::Timestamp;
use k8s_openapi::api::networking::v1::Ingress;
use proptest::prelude::*;
use serde_json::{Value, from_value, json};

use super::objects::{Kind, RouteSpec};
use super::{Point, ROUTE_BYTES_MAX, Served, analyze, hostname};
use crate::compiler::Compiler;
use crate::ingress::ObjectMap;
use crate::path::RequestPath;
use crate::table::{Backend, Filter, Found, RequestHead, RouteTable, covers};

/// A rule that leads these matches to a Service.
fn rule(service: &str, matches: Value) -> Value {
    json!({"matches": matches, "backendRefs": [{"name": service, "port": 80}]})
}

fn prefix(service: &str, path: &str) -> Value {
    rule(service, json!([{"path": {"value": path}}]))
}

/// The route `NAMESPACE/SECOND`, which was created in that second, on the port 80 of a Gateway in
/// `infra`. It reaches the node as JSON.
fn route(source: &str, host: &str, rules: Value) -> Served {
    let (namespace, name) = source.split_once('/').unwrap();
    let created = Timestamp::from_second(name.parse().unwrap()).unwrap();
    let spec: RouteSpec = from_value(json!({ "rules": rules })).unwrap();
    let point = Point {
        host: host.to_owned(),
        port: 80,
        gateway_namespace: "infra".to_owned(),
        since: (!host.is_empty()).then_some(created),
        ..Point::default()
    };
    let served = Served {
        kind: Kind::HttpRoute,
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        uid: name.to_owned(),
        created,
        shares: String::new(),
        points: vec![point],
        backends: spec.backends().filter_map(|one| one.backend(namespace)).collect(),
        rules: spec.rules,
    };
    serde_json::from_str(&serde_json::to_string(&served).unwrap()).unwrap()
}

/// The Ingress `NAMESPACE/SECOND` from a prefix of a host to the Service `ingress`.
fn ingress(source: &str, host: &str, path: &str) -> Value {
    let (namespace, name) = source.split_once('/').unwrap();
    let created = Timestamp::from_second(name.parse().unwrap_or(99)).unwrap();
    let backend = json!({"service": {"name": "ingress", "port": {"number": 80}}});
    let paths = json!([{"path": path, "pathType": "Prefix", "backend": backend}]);
    json!({
        "metadata": {"namespace": namespace, "name": name, "creationTimestamp": created},
        "spec": {"rules": [{"host": host, "http": {"paths": paths}}]},
    })
}

fn update(compiler: &mut Compiler, ingresses: &[Value], routes: &[Served]) {
    let keyed = |one: &Value| {
        let ingress: Ingress = from_value(one.clone()).unwrap();
        let meta = ingress.metadata.clone();
        ((meta.namespace.unwrap(), meta.name.unwrap()), Arc::new(ingress))
    };
    let ingresses: ObjectMap<Ingress> = ingresses.iter().map(keyed).collect();
    let routes: ObjectMap<Served> =
        routes.iter().map(|one| (one.key(), Arc::new(one.clone()))).collect();
    let (secrets, services) = (ObjectMap::new(), BTreeSet::new());
    compiler.update(&ingresses, &routes, &secrets, &services, |_| Backend::default());
}

fn table(ingresses: &[Value], routes: &[Served]) -> RouteTable {
    let mut compiler = Compiler::default();
    update(&mut compiler, ingresses, routes);
    compiler.table
}

/// The Service or the status for `METHOD HOST[:PORT][@ADDRESS]/PATH[?QUERY] [HEADER=VALUE]…`.
fn outcome(table: &RouteTable, request: &str) -> String {
    let words = Vec::from_iter(request.split(' '));
    let (url, query) = words[1].split_once('?').map_or((words[1], None), |(u, q)| (u, Some(q)));
    let (host, path) = url.split_at(url.find('/').unwrap());
    let (host, address) = crate::table::split_host_key(host);
    let (host, port) = host.split_once(':').map_or((host, 80), |(h, p)| (h, p.parse().unwrap()));
    let headers = HeaderMap::from_iter(words[2..].iter().map(|header| {
        let (name, value) = header.split_once('=').unwrap();
        (name.parse::<HeaderName>().unwrap(), value.parse().unwrap())
    }));
    let (method, headers) = (&words[0].parse::<Method>().unwrap(), &headers);
    let head = RequestHead { host, address, port, is_tls: port == 443, method, query, headers };
    let Found::Route(route) = table.find(&head, &RequestPath::parse(path).unwrap()) else {
        return "404".to_owned();
    };
    match route.filters.iter().chain(route.backends.iter().flat_map(|one| &one.filters)).next() {
        Some(Filter::Fail { status, .. }) => status.to_string(),
        _ => route.backends[0].name.split(['/', ':']).nth(1).unwrap().to_owned(),
    }
}

#[track_caller]
fn check(table: &RouteTable, cases: &[(&str, &str)]) {
    for (request, expected) in cases {
        assert_eq!(outcome(table, request), *expected, "{request}");
    }
}

#[test]
fn matches_have_the_precedence_of_the_specification() {
    let header = |name| json!({"name": name, "value": "1"});
    let expression = json!({"type": "RegularExpression", "value": "/a/[0-9]+"});
    let rules = json!([
        prefix("root", "/"),
        rule("query", json!([{"queryParams": [{"name": "q", "value": "a b"}]}])),
        rule("header", json!([{"headers": [header("X"), {"name": "x", "value": "2"}]}])),
        rule("headers", json!([{"headers": [header("x"), header("y")]}])),
        rule("method", json!([{"method": "POST"}])),
        prefix("long", "/a/"),
        prefix("second", "/a"),
        rule("expression", json!([{ "path": expression }])),
        rule("exact", json!([{"path": {"type": "Exact", "value": "/a/1"}}])),
    ]);
    let younger = route("n/2", "a.test", json!([prefix("young", "/"), prefix("young", "/y")]));
    check(
        &table(&[], &[younger, route("n/1", "a.test", rules)]),
        &[
            ("GET a.test/ab?q=a", "root"),
            ("GET a.test/?r&q=a+%62&q=c", "query"),
            ("GET a.test/?q=a+b x=1", "header"),
            ("GET a.test/ x=1 y=1", "headers"),
            ("POST a.test/ x=1 y=1", "method"),
            ("POST a.test/a", "long"),
            ("GET a.test/a/2", "expression"),
            ("GET a.test/a/2x", "long"),
            ("GET a.test/a/1", "exact"),
            ("GET a.test/y", "young"),
            ("GET a.test:443/", "404"),
            ("GET a.test:8080/", "404"),
        ],
    );
}

#[test]
fn calls_match_by_service_and_method() {
    let method = |method: Value| json!([{ "method": method }]);
    let rules = json!([
        rule("method", method(json!({"method": "Get"}))),
        rule("service", method(json!({"service": "a.B"}))),
        rule("both", method(json!({"service": "a.B", "method": "Put"}))),
        rule("expression", method(json!({"type": "RegularExpression", "service": "x|y"}))),
    ]);
    let calls = Served { kind: Kind::GrpcRoute, ..route("n/2", "", rules) };
    let table = table(&[], &[calls, route("n/1", "", json!([prefix("web", "/")]))]);
    for (path, expected) in [
        ("/a.B/Put", "both"),
        ("/a.B/Get", "service"),
        ("/a.BC/Get", "method"),
        ("/y/Put", "expression"),
        ("/xy/Put", "web"),
    ] {
        check(&table, &[(&format!("POST h{path} content-type=application/grpc"), expected)]);
        check(&table, &[(&format!("POST h{path}"), "web")]);
    }
}

#[test]
fn wider_hosts_get_the_rest_unless_another_listener_has_the_name() {
    let mut any = route("n/3", "", json!([prefix("any", "/")]));
    any.points[0].except = vec!["*.closed.test".to_owned()];
    let exact = route("n/1", "a.b.test", json!([prefix("exact", "/a")]));
    let wild = route("n/2", "*.test", json!([prefix("wild", "/a/b"), prefix("wild", "/w")]));
    check(
        &table(&[], &[any, exact, wild]),
        &[
            ("GET a.b.test/a/b", "exact"),
            ("GET a.b.test/w", "wild"),
            ("GET a.b.test/", "any"),
            ("GET test/w", "any"),
            ("GET x.y.closed.test/", "404"),
        ],
    );
}

#[test]
fn a_host_belongs_to_the_namespace_that_has_named_it_first() {
    let greedy =
        |source, host| route(source, host, json!([prefix("other", "/"), prefix("other", "/a/b")]));
    let mut first = route("shop/1", "a.test", json!([prefix("shop", "/a")]));
    let others = [greedy("other/2", "a.test"), greedy("other/3", "*.test"), greedy("other/4", "")];
    let with = |first: &Served, ingresses: &[Value]| {
        table(ingresses, &[&others[..], std::slice::from_ref(first)].concat())
    };
    let kept = [("GET a.test/a/b", "shop"), ("GET a.test/", "404"), ("GET b.test/", "other")];
    check(&with(&first, &[ingress("other/5", "a.test", "/")]), &kept);
    let of_ingress = [("GET a.test/a/b", "ingress"), ("GET a.test/", "404")];
    check(&with(&first, &[ingress("old/0", "a.test", "/a")]), &of_ingress);
    first.shares = "x, other".to_owned();
    check(&with(&first, &[]), &[("GET a.test/a/b", "other"), ("GET a.test/a", "shop")]);
    // The dashboard wins although it is the youngest.
    check(&with(&first, &[ingress("kube-system/pontoon-ui", "a.test", "/a")]), &of_ingress);
}

#[test]
fn ingresses_and_routes_of_one_namespace_share_a_host_by_their_paths() {
    let rules = json!([prefix("route", "/"), prefix("route", "/a"), prefix("route", "/a/b")]);
    let mut own = route("n/3", "a.test", json!([prefix("own", "/")]));
    own.points[0].address = "192.0.2.1".parse().ok();
    check(
        &table(&[ingress("n/2", "a.test", "/a")], &[route("n/1", "a.test", rules), own]),
        &[
            ("GET a.test/", "route"),
            ("GET a.test/a", "ingress"),
            ("GET a.test/a/b", "route"),
            ("GET a.test:443/a/b", "ingress"),
            ("GET a.test:8080/a", "404"),
            ("GET a.test@192.0.2.1/a", "own"),
            ("GET a.test@192.0.2.2/a", "404"),
        ],
    );
}

#[test]
fn what_is_not_served_is_named_and_keeps_its_requests() {
    let filter = |filter: Value| json!({ "filters": [filter] });
    let framing = json!({"set": [{"name": "Content-Length", "value": "0"}]});
    for (more, named) in [
        (filter(json!({"type": "ExtensionRef", "extensionRef": {}})), "ExtensionRef"),
        (filter(json!({"type": "ExternalAuth"})), "ExternalAuth"),
        (
            filter(json!({"type": "RequestHeaderModifier", "requestHeaderModifier": framing})),
            "Content-Length",
        ),
        (filter(json!({"type": "RequestRedirect", "requestRedirect": {"scheme": "ftp"}})), "ftp"),
        (json!({"retry": {"attempts": 2}}), "retry"),
        (json!({"timeouts": {"idle": "1s"}}), "idle"),
        (json!({"backendRefs": [{"name": "a", "port": 80, "tls": {}}]}), "tls"),
    ] {
        let mut refused = prefix("admin", "/admin");
        refused.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        let served = route("n/1", "", json!([prefix("web", "/"), refused]));
        let analysis = analyze(Kind::HttpRoute, &served.rules);
        assert!(analysis.problems[0].starts_with("rules[1]") && !analysis.is_unusable);
        assert!(analysis.problems[0].contains(named), "{analysis:?}");
        assert!(analyze(Kind::HttpRoute, &served.rules[1..]).is_unusable);
        check(&table(&[], &[served]), &[("GET h/admin", "500"), ("GET h/", "web")]);
    }
    let mut served =
        route("n/1", "", json!([prefix("web", "/"), {"matches": [{"method": "PUT"}]}]));
    served.backends.clear();
    check(&table(&[], &[served]), &[("GET h/", "500"), ("PUT h/", "500")]);
}

#[test]
fn an_expression_cannot_leave_its_anchors_and_counts_by_its_size() {
    let path = |value| json!({"path": {"type": "RegularExpression", "value": value}});
    let rules = |matches| route("n/1", "", json!([rule("web", matches)])).rules;
    assert!(analyze(Kind::HttpRoute, &rules(json!([path("/a)|(.*")]))).is_unusable);
    assert!(analyze(Kind::HttpRoute, &rules(json!([path("/[a-z]{5000}")]))).is_unusable);
    let bytes = |matches, point| analyze(Kind::HttpRoute, &rules(matches)).bytes_at(&point);
    assert!(bytes(json!(vec![path("/a"); 600]), Point::default()) > ROUTE_BYTES_MAX);
    let crowded = Point { except: vec!["a".repeat(250); 63], ..Point::default() };
    assert!(bytes(json!(vec![json!({}); 600]), crowded) > ROUTE_BYTES_MAX);
}

/// A Gateway with a listener on each of these ports, whose certificate is named after it.
fn gateway(source: &str, host: &str, ports: impl Iterator<Item = u16>) -> Served {
    let served = route(source, host, json!([]));
    let points = ports.map(|port| Point {
        port,
        is_tls: true,
        gateway_namespace: served.namespace.clone(),
        certificates: vec![source.to_owned()],
        ..served.points[0].clone()
    });
    Served { kind: Kind::Gateway, points: points.collect(), ..served.clone() }
}

#[test]
fn a_wildcard_listener_takes_nothing_that_it_does_not_serve_or_own() {
    let mut wild = route("infra/2", "*.a.test", json!([prefix("wild", "/")]));
    (wild.points[0].port, wild.points[0].is_tls) = (443, true);
    let any = route("infra/3", "", json!([prefix("any", "/")]));
    let [own, other] = [("infra/1", ""), ("other/4", "*.test")]
        .map(|(source, host)| gateway(source, host, 443..444));
    let table = table(&[], &[own, wild, any, other]);
    assert_eq!(table.listener_certificates("x.a.test", None, 443).0, ["infra/1"]);
    assert_eq!(table.listener_certificates("b.test", None, 443).0, ["other/4"]);
    check(&table, &[("GET b.test/", "any"), ("GET x.a.test:443/", "wild")]);
    assert!(hostname::is_too_wide("*.com") && !hostname::is_too_wide("*.lan"));
}

#[test]
fn a_namespace_has_only_its_share_of_ports() {
    let table =
        table(&[], &[gateway("a/2", "", 1..11), gateway("b/1", "", [443, 8443].into_iter())]);
    assert_eq!(table.ports.wanted, [8443, 1, 2, 3, 4, 5, 6, 7, 8]);
    assert_eq!(table.ports.excess, [9, 10]);
}

#[test]
fn neither_a_grpc_route_nor_an_older_ingress_hides_an_invited_route() {
    let calls = Served { kind: Kind::GrpcRoute, ..route("infra/2", "a.test", json!([{}])) };
    let mut invited = route("shop/3", "a.test", json!([prefix("shop", "/api")]));
    invited.points[0].is_invited = true;
    let table = table(&[ingress("infra/1", "a.test", "/")], &[calls, invited]);
    check(&table, &[("GET a.test/api", "shop"), ("GET a.test/", "ingress")]);
}

const HOST: &str = "(|(\\*\\.)?([ab]\\.){0,2}test)";

proptest! {
    #[test]
    fn an_intersection_has_the_names_that_both_have(
        listener in HOST, route in HOST, name in "([ab]\\.){0,3}test",
    ) {
        let both = hostname::intersection(&listener, &route);
        let expected = covers(&listener, &name) && covers(&route, &name);
        prop_assert_eq!(both.is_some_and(|both| covers(both, &name)), expected);
    }

    #[test]
    fn changes_give_the_table_of_a_new_start_and_take_no_host(
        steps in prop::collection::vec((0..6_u8, HOST, "/[ab]?", 0..3_u8), 1..12),
    ) {
        let (mut compiler, mut routes) = (Compiler::default(), Vec::<Served>::new());
        let owned = [ingress("owner/0", "a.test", "/a")];
        for (number, host, path, variant) in steps {
            let source = format!("n{}/{}", number % 2, number + 1);
            let mut new = route(&source, &host, json!([prefix("other", &path)]));
            new.points[0].port += u16::from(variant);
            routes.retain(|old| old.key() != new.key());
            routes.extend((variant < 2).then_some(new));
            update(&mut compiler, &owned, &routes);
            prop_assert_eq!(&compiler.table, &table(&owned, &routes));
            for request in ["GET a.test/", "GET a.test/a", "GET a.test/b", "GET a.test:81/"] {
                prop_assert_ne!(outcome(&compiler.table, request), "other");
            }
        }
    }
}
