//! Ingresses as tables, and the routes that requests find there.

use std::collections::BTreeSet;
use std::sync::Arc;

use http::{HeaderMap, HeaderName, Method};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::networking::v1::Ingress;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::{ObjectMap, References, Site, assemble};
use crate::compiler::Compiler;
use crate::path::RequestPath;
use crate::table::{Backend, Filter, Found, HTTP_PORT, RequestHead, RouteTable, apply};

/// An Ingress `NAMESPACE/NAME` with rules such as `example.com Prefix /a web`. Names tell the age.
fn ingress(source: &str, rules: &[&str], annotations: &[(&str, &str)]) -> Value {
    let (namespace, name) = source.split_once('/').unwrap();
    let rule = |rule: &&str| {
        let [host, kind, path, service] = rule.split(' ').collect::<Vec<_>>()[..] else { panic!() };
        let backend = json!({"service": {"name": service, "port": {"number": 80}}});
        json!({"host": host, "http": {"paths": [{"path": path, "pathType": kind, "backend": backend}]}})
    };
    let annotation = |(name, value): &(&str, &str)| {
        let prefix = if name.contains('/') { "" } else { "nginx.ingress.kubernetes.io/" };
        (format!("{prefix}{name}"), json!(value))
    };
    let annotations: serde_json::Map<_, _> = annotations.iter().map(annotation).collect();
    json!({
        "metadata": {"namespace": namespace, "name": name, "uid": name, "annotations": annotations},
        "spec": {"rules": rules.iter().map(rule).collect::<Vec<_>>()},
    })
}

fn typed(ingress: &Value) -> Arc<Ingress> {
    Arc::new(serde_json::from_value(ingress.clone()).unwrap())
}

fn site(ingress: &Value) -> Site {
    Site::read(&typed(ingress), |_| None)
}

fn update(compiler: &mut Compiler, ingresses: &[Value]) {
    let keyed = |ingress: Arc<Ingress>| {
        let meta = ingress.metadata.clone();
        ((meta.namespace.unwrap(), meta.name.unwrap()), ingress)
    };
    let ingresses: ObjectMap<Ingress> = ingresses.iter().map(typed).map(keyed).collect();
    let (gateways, secrets) = (ObjectMap::new(), ObjectMap::new());
    compiler.update(&ingresses, &gateways, &secrets, &BTreeSet::new(), |_| Backend::default());
}

fn table(ingresses: &[Value]) -> RouteTable {
    let mut compiler = Compiler::default();
    update(&mut compiler, ingresses);
    compiler.table
}

/// The Services that get a request for `HOST/PATH`, or what happens to it instead.
fn outcome_with(table: &RouteTable, url: &str, headers: &[(&'static str, &str)]) -> String {
    let (host, path) = url.split_at(url.find('/').unwrap());
    let header = |(name, value): &(&'static str, &str)| {
        (HeaderName::from_static(name), value.parse().unwrap())
    };
    let headers: HeaderMap = headers.iter().map(header).collect();
    let request = RequestHead {
        host,
        address: None,
        port: HTTP_PORT,
        is_tls: false,
        method: &Method::GET,
        query: None,
        headers: &headers,
    };
    match table.find(&request, &RequestPath::parse(path).unwrap()) {
        Found::Route(route) if route.filters == [Filter::Closed] => "closed".to_owned(),
        Found::Route(route) if route.backends.is_empty() => "redirect".to_owned(),
        Found::Route(route) => {
            let services =
                route.backends.iter().map(|one| one.name.split(['/', ':']).nth(1).unwrap());
            services.collect::<Vec<_>>().join("+")
        }
        Found::Nothing => "none".to_owned(),
        Found::Ambiguous => "ambiguous".to_owned(),
    }
}

#[track_caller]
fn check(table: &RouteTable, cases: &[(&str, &str)]) {
    for (url, expected) in cases {
        assert_eq!(outcome_with(table, url, &[]), *expected, "{url}");
    }
}

#[test]
fn the_most_specific_host_and_path_win() {
    let rules = [
        "a.test Prefix / root",
        "a.test Prefix /docs/ docs",
        "a.test Exact /docs index",
        "a.test ImplementationSpecific /docs/api/* api",
        "a.test Prefix /café cafe",
        "*.test Prefix /x wild",
        " Prefix /any any",
    ];
    check(
        &table(&[ingress("n/1", &rules, &[])]),
        &[
            ("a.test/docs", "index"),
            ("a.test/docs/", "docs"),
            ("a.test/docsx", "root"),
            ("a.test/Docs/", "root"),
            ("a.test/docs/api", "api"),
            ("a.test/docs/%61pi//v1/x/../y", "api"),
            ("a.test/x/../docs/api", "ambiguous"),
            ("a.test/docs//api", "ambiguous"),
            ("b.test/y/../x", "ambiguous"),
            ("b.test/x/..%2Fy", "ambiguous"),
            ("b.test/x/a/..%2Fy", "wild"),
            ("a.test/caf%C3%A9/x", "cafe"),
            ("b.test/x", "wild"),
            ("b.test/y", "none"),
            ("b.test/any", "any"),
            ("c.b.test/x", "none"),
            ("test/x", "none"),
            ("other/any/thing", "any"),
        ],
    );
}

#[test]
fn a_path_that_backends_may_read_as_another_route_is_ambiguous() {
    let open = ingress("n/1", &["a Prefix / web"], &[]);
    let admin = ingress("n/2", &["a Prefix /admin web"], &[("whitelist-source-range", "10.0.0.1")]);
    check(
        &table(&[open, admin]),
        &[
            ("a/admin%2Fusers", "ambiguous"),
            ("a/%2fadmin", "ambiguous"),
            ("a/admin;x/users", "ambiguous"),
            ("a/admin\\users", "ambiguous"),
            ("a/projects/group%2Fname;v=1", "web"),
        ],
    );
}

#[test]
fn expressions_match_prefixes_in_any_case_and_only_in_their_ingress() {
    let rewriting = ingress("n/1", &["a Prefix /api(/|$)(.*) api"], &[("rewrite-target", "/$2")]);
    let plain = ingress("n/2", &["a Prefix /v1.0 plain"], &[]);
    let broken = ingress("n/3", &["a Prefix /v1.0/in(?!dex) x"], &[("use-regex", "true")]);
    assert!(site(&broken).problems[0].text.contains("look-around"));
    let cases = [("a/API/x", "api"), ("a/apix", "none"), ("a/v1.0", "plain"), ("a/v1x0", "none")];
    check(&table(&[rewriting, plain.clone()]), &cases);
    check(&table(&[plain, broken]), &[("a/v1.0/in", "closed"), ("a/v1.0", "plain")]);
}

#[test]
fn a_host_belongs_to_the_namespace_of_its_oldest_ingress() {
    let late = ingress("b/2", &["a Prefix /login late", " Prefix / catch-all"], &[]);
    let first = ingress("z/1", &["a Prefix /app first"], &[]);
    check(&table(&[first.clone(), late.clone()]), &[("a/login", "none"), ("b/login", "catch-all")]);
    let sites = [site(&first), site(&late)];
    let conflicts = assemble("a", sites.iter().collect(), None).unwrap().conflicts;
    assert!(
        matches!(&conflicts[..], [(site, why)] if site.source == "b/2" && why.text.contains("namespace z"))
    );
    let sharing = ingress("z/1", &["a Prefix /app first"], &[("pontoon.io/share-hosts", "c, b")]);
    let same_path = ingress("b/3", &["a Prefix /app/ second"], &[]);
    check(&table(&[sharing, late, same_path]), &[("a/login", "late"), ("a/app", "first")]);
}

#[test]
fn a_wildcard_does_not_serve_the_host_of_another_namespace() {
    let wildcard = ingress("b/1", &["*.test Prefix / wild"], &[]);
    for (source, expected) in [("b/2", "wild"), ("c/2", "none")] {
        let mut only_tls = ingress(source, &["other Prefix / other"], &[]);
        only_tls["spec"]["tls"] = json!([{"hosts": ["a.test"], "secretName": "key"}]);
        check(&table(&[wildcard.clone(), only_tls]), &[("a.test/", expected), ("b.test/", "wild")]);
    }
}

#[test]
fn the_default_backend_comes_last() {
    let mut with_default = ingress("n/1", &["a Prefix /x x"], &[]);
    with_default["spec"]["defaultBackend"] =
        json!({"service": {"name": "rest", "port": {"name": "http"}}});
    check(&table(&[with_default.clone()]), &[("a/x", "x"), ("a/y", "rest"), ("b/", "rest")]);
    with_default["spec"]["ingressClassName"] = json!("nginx");
    check(&table(&[with_default]), &[("a/y", "rest"), ("b/", "none")]);
}

#[test]
fn what_may_restrict_access_is_served_or_closes_the_route() {
    for (name, value, expected) in [
        ("auth-tls-secret", "n/ca", "closed"),
        ("configuration-snippet", "deny all;", "closed"),
        ("enable-modsecurity", "true", "closed"),
        ("whitelist-source-range", "10.0.0.0/33", "closed"),
        ("auth-type", "digest", "closed"),
        ("auth-secret", "other/users", "closed"),
        ("auth-url", "http://$args/check", "closed"),
        ("auth-url", "auth.example.com", "closed"),
        ("rewrite-target", "/public/$cookie_a", "closed"),
        ("traefik.ingress.kubernetes.io/router.middlewares", "auth@file", "closed"),
        ("traefik.ingress.kubernetes.io/router.entrypoints", "internal", "closed"),
        ("ingress.kubernetes.io/auth-url", "http://auth", "closed"),
        ("haproxy.org/allow-list", "10.0.0.1", "closed"),
        ("pontoon.io/closed", "a reason", "closed"),
        ("auth-url", "https://$http_host/oauth2/auth", "web"),
        ("enable-modsecurity", "false", "web"),
        ("enable-access-log", "true", "web"),
        ("proxy-body-size", "large", "web"),
        ("cors-allow-origin", "*", "web"),
        ("traefik.ingress.kubernetes.io/router.entrypoints", "web, websecure", "web"),
        ("example.com/author", "me", "web"),
    ] {
        let ingress = ingress("n/1", &["a Prefix / web"], &[(name, value)]);
        let says_so = site(&ingress).problems.iter().any(|problem| problem.kind.closes_a_route());
        assert_eq!(outcome_with(&table(&[ingress]), "a/", &[]), expected, "{name}: {value}");
        assert_eq!(says_so, expected == "closed", "{name}: {value}");
    }
    let any_host = ingress("n/1", &[" Prefix / web"], &[("auth-url", "https://$host/auth")]);
    check(&table(&[any_host]), &[("a/", "closed")]);
    let unknown = site(&ingress("n/1", &[], &[("mirror-target", "x"), ("proxy-buffering", "on")]));
    assert!(
        matches!(&unknown.problems[..], [one] if one.text.contains("mirror-target is not supported"))
    );
}

#[test]
fn users_are_read_as_htpasswd_writes_them() {
    let ingress =
        ingress("n/1", &["a Prefix / web"], &[("auth-type", "basic"), ("auth-secret", "n/users")]);
    check(&table(std::slice::from_ref(&ingress)), &[("a/", "closed")]);
    let file = "\u{feff}ann:$apr1$a$b\r\n# c\r\n\r\nbob:$2y$05$x:a comment\ndes:abcdefghijklm\nslow:$2y$31$x";
    let data = [("auth".to_owned(), ByteString(file.into()))].into();
    let secret = Arc::new(Secret { data: Some(data), ..Secret::default() });
    let site = Site::read(&typed(&ingress), |name| (name == "users").then_some(secret));
    let host = assemble("a", vec![&site], None).unwrap().host;
    let [Filter::BasicAuth(auth)] = &host.routes[0].filters[..] else { panic!("{host:?}") };
    assert_eq!(Vec::from_iter(auth.users.values()), ["$apr1$a$b", "$2y$05$x"]);
    assert_eq!(site.problems.len(), 2);
}

#[test]
fn a_canary_takes_its_share_of_the_main_route() {
    let annotations = [
        ("canary", "true"),
        ("canary-weight", "20"),
        ("canary-by-header", "x-new"),
        ("canary-by-cookie", "new"),
    ];
    let canary = ingress("n/1", &["a Prefix / new"], &annotations);
    check(&table(std::slice::from_ref(&canary)), &[("a/", "none")]);
    let table = table(&[canary, ingress("n/2", &["a Prefix / old"], &[])]);
    let with = |headers: &[(&'static str, &str)]| outcome_with(&table, "a/", headers);
    assert_eq!(with(&[]), "new+old");
    assert_eq!(with(&[("cookie", "a=b; new=always")]), "new");
    assert_eq!(with(&[("x-new", "never"), ("cookie", "new=always")]), "old");
    let weights = table.hosts["a"].routes.last().unwrap().backends.iter().map(|one| one.weight);
    assert_eq!(Vec::from_iter(weights), [20, 80]);
}

#[test]
fn certificates_are_ordered_where_none_is_named_or_an_issuer_is() {
    let tls = |entries: Value, annotations: &[(&str, &str)]| {
        let mut ingress = ingress("n/1", &["a.test Prefix / web"], annotations);
        ingress["spec"]["tls"] = entries;
        let hosts = References::of(&typed(&ingress)).hosts.into_iter();
        let describe = |(host, tls): (String, Option<super::HostTls>)| {
            tls.map(|tls| format!("{host} {} {}", tls.secret.unwrap(), tls.is_managed))
        };
        hosts.filter_map(describe).collect::<Vec<_>>().join(", ")
    };
    let named = json!([{"hosts": ["a.test"], "secretName": "own"}]);
    assert_eq!(tls(json!([{"hosts": ["a.test"]}]), &[]), "a.test pontoon-tls-a.test true");
    assert_eq!(tls(json!([{}]), &[]), "a.test pontoon-tls-a.test true");
    assert_eq!(tls(named.clone(), &[]), "a.test own false");
    assert_eq!(tls(named, &[("cert-manager.io/cluster-issuer", "x")]), "a.test own true");
    assert_eq!(
        tls(json!([{"hosts": ["*.test"]}]), &[]),
        "*.test pontoon-wildcard-tls-test true, a.test pontoon-wildcard-tls-test false"
    );
    let long = ["a".repeat(61).as_str(); 4].join(".");
    let name = tls(json!([{"hosts": [long]}]), &[]);
    assert_eq!(name.split(' ').nth(1).unwrap().len(), 253);
}

proptest! {
    /// Also for a proxy that gets the changes as JSON.
    #[test]
    fn changes_lead_to_the_same_table_as_a_fresh_start(
        steps in prop::collection::vec((0..5usize, prop::option::of((0..4usize, 0..3usize, 0..4usize))), 1..20),
    ) {
        let annotations = [("a/b", "c"), ("canary", "true"), ("from-to-www-redirect", "true"), ("use-regex", "true")];
        let (mut compiler, mut received, mut all) = (Compiler::default(), RouteTable::default(), vec![None; 5]);
        for (index, content) in steps {
            all[index] = content.map(|(host, path, annotation)| {
                let rule = format!("{} Prefix /{path} s{path}", ["a", "www.a", "*.a", ""][host]);
                ingress(&format!("n{}/{index}", index % 2), &[&rule], &[annotations[annotation]])
            });
            let (before, ingresses) = (compiler.table.clone(), Vec::from_iter(all.iter().flatten().cloned()));
            update(&mut compiler, &ingresses);
            let sent = serde_json::to_string(&compiler.table.changes_since(&before)).unwrap();
            let sent: crate::table::TableUpdate = serde_json::from_str(&sent).unwrap();
            apply(&mut received.hosts, sent.hosts);
            apply(&mut received.backends, sent.backends);
            prop_assert_eq!(&received, &table(&ingresses));
        }
    }
}

#[test]
fn an_update_takes_no_host_from_who_has_named_it_before() {
    let added = [("pontoon.io/added-hosts", "b=2020-01-01T00:00:00Z,a=2026-01-01T00:00:00Z")];
    let mut owner = ingress("a/2", &["a Prefix / owner"], &[]);
    owner["metadata"]["creationTimestamp"] = json!("2025-01-01T00:00:00Z");
    let alias = ingress("c/0", &["www.a Prefix / x"], &[("from-to-www-redirect", "true")]);
    check(&table(&[ingress("b/1", &["a Prefix / x"], &added), owner, alias]), &[("a/", "owner")]);
}

#[test]
fn a_closed_expression_keeps_all_its_requests() {
    let regex = [("use-regex", "true")];
    let paths = ["a Prefix /api(?!/pub).* x", "b Prefix /apis?(?!a) x", "c Prefix /a|/b(?!a) x"];
    let public = [
        "a Prefix /(.*) web",
        "b Prefix /(.*) web",
        "c Prefix /(.*) web",
        r"d Prefix /(\w{40}) web",
    ];
    let table = table(&[ingress("n/1", &paths, &regex), ingress("n/2", &public, &regex)]);
    check(
        &table,
        &[("a/api/x", "closed"), ("a/API/x", "closed"), ("b/api", "closed"), ("c/b", "closed")],
    );
    check(&table, &[("a/other", "web"), (&format!("d/{}", "a".repeat(40)), "web")]);
}

#[test]
fn no_protection_depends_on_the_client_or_is_dropped() {
    let by_host = [("auth-url", "https://$host/auth")];
    let guarded =
        [("canary", "true"), ("canary-weight", "50"), ("allowlist-source-range", "10.0.0.0/8")];
    let table = table(&[
        ingress("n/1", &["*.a Prefix / web"], &by_host),
        ingress("n/2", &["b Prefix / web"], &by_host),
        ingress("n/3", &["b Prefix / canary"], &guarded),
    ]);
    check(&table, &[("x.a/", "closed"), ("b/", "web")]);
}

#[test]
fn any_ingress_of_a_secret_can_ask_for_its_certificate() {
    let issuer = [("cert-manager.io/issuer", "a")];
    let mut both =
        [ingress("n/1", &["a Prefix / x"], &[]), ingress("n/2", &["a Prefix /b x"], &issuer)];
    for (secret, is_managed) in [("key", true), ("other", false)] {
        both[0]["spec"]["tls"] = json!([{"hosts": ["a"], "secretName": "key"}]);
        both[1]["spec"]["tls"] = json!([{"hosts": ["a"], "secretName": secret}]);
        assert_eq!(table(&both).hosts["a"].answers_challenges, is_managed);
    }
}

const TOKEN: &str = "0123456789-abcdefghij_ABCDEFGHIJ";

fn challenge_request<'r>(host: &'r str, headers: &'r HeaderMap) -> RequestHead<'r> {
    let (address, port, method) = (None, HTTP_PORT, &Method::GET);
    RequestHead { host, address, port, is_tls: false, method, query: None, headers }
}

#[test]
fn a_solver_wins_over_the_answer_of_the_cluster() {
    let path = |token: &str| format!("/.well-known/acme-challenge/{token}");
    let mut shop = ingress("n/1", &["a Prefix / web"], &[("cert-manager.io/issuer", "ca")]);
    shop["spec"]["tls"] = json!([{"hosts": ["a"], "secretName": "key"}]);
    // The host is not the second one's.
    for (source, is_solved) in [("n/2", true), ("other/2", false)] {
        let solver = ingress(source, &[&format!("a Exact {} solver", path(TOKEN))], &[]);
        let mut table = table(&[shop.clone(), solver]);
        Arc::make_mut(&mut table.settings).acme_thumbprint = Some("print".to_owned());
        let answer = |token: &str| {
            let (path, headers) = (path(token), HeaderMap::new());
            let request = challenge_request("a", &headers);
            table.challenge_answer(&request, &RequestPath::parse(&path).unwrap())
        };

        assert_eq!(answer(TOKEN).is_none(), is_solved);
        assert_eq!(answer("another-token-of-the-ca").unwrap(), "another-token-of-the-ca.print");
        assert_eq!(answer("short"), None);
    }
}

#[test]
fn no_annotation_of_a_site_stands_between_the_ca_and_a_solver() {
    let path = format!("/.well-known/acme-challenge/{TOKEN}");
    let obstacles = [
        ("force-ssl-redirect", "true"),
        ("whitelist-source-range", "10.0.0.0/8"),
        ("auth-url", "http://sso.test/check"),
        ("rewrite-target", "/app"),
        ("permanent-redirect", "https://b.test"),
        ("pontoon.io/closed", "for repairs"),
    ];
    for (obstacle, kind) in obstacles.iter().zip(["Exact", "ImplementationSpecific"].iter().cycle())
    {
        let rule = format!("a {kind} {path} solver");
        let rules = [rule.as_str(), "a Prefix / web"];
        let table = table(&[ingress("n/1", &rules, &[*obstacle, ("backend-protocol", "GRPC")])]);
        let route = |path: &str| {
            let headers = HeaderMap::new();
            let request = challenge_request("a", &headers);
            let found = table.find(&request, &RequestPath::parse(path).unwrap());
            let Found::Route(route) = found else { panic!("{found:?}") };
            Arc::clone(route)
        };

        let solver = route(&path);
        assert_eq!(solver.backends[0].name, "n/solver:80");
        assert!(solver.filters.is_empty() && solver.forwarding.protocol.is_none(), "{obstacle:?}");
        assert!(!route(&format!("{path}/more")).filters.is_empty(), "{obstacle:?}");
    }
}

#[test]
fn a_name_keeps_the_routes_of_its_wildcard_beside_a_solver() {
    let path = format!("/.well-known/acme-challenge/{TOKEN}");
    let table = table(&[
        ingress("n/1", &["*.test Prefix / web"], &[]),
        ingress("n/2", &[&format!("a.test Exact {path} solver")], &[]),
    ]);
    let url = format!("a.test{path}");
    check(&table, &[("a.test/", "web"), (url.as_str(), "solver")]);
}

#[test]
fn the_dashboard_shares_its_host_with_nobody() {
    let shared = [("pontoon.io/share-hosts", "*")];
    let with_owner = |source| {
        table(&[
            ingress(source, &["ui Prefix / page"], &shared),
            ingress("shop/a-older", &["ui Prefix /a shop"], &shared),
            ingress("kube-system/z-newer", &["ui Exact /z system"], &[]),
            ingress("kube-system/z-canary", &["ui Prefix / canary"], &[("canary", "true")]),
        ])
    };
    let sources = |table: &RouteTable| {
        Vec::from_iter(table.hosts["ui"].routes.iter().map(|route| route.source.clone()))
    };
    assert_eq!(sources(&with_owner("kube-system/other")).len(), 3);
    assert_eq!(sources(&with_owner("kube-system/pontoon-ui")), ["kube-system/pontoon-ui"]);
}
