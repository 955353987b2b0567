//! What the options and the snippets refuse. The proxy's tests show what they do.

use std::sync::Arc;

use proptest::prelude::*;
use serde_json::json;

use super::{faults, names, service_in};
use crate::ingress::Site;

/// An Ingress with one annotation, whose name lacks its prefix.
fn site(name: &str, value: &str) -> Site {
    let is_nginx = name.ends_with("snippet") || name == "default-backend";
    let prefix = if is_nginx { "nginx.ingress.kubernetes.io/" } else { names::PREFIX };
    let annotations = json!({format!("{prefix}{name}"): value});
    let ingress = json!({"metadata": {"namespace": "n", "annotations": annotations}, "spec": {}});
    Site::read(&Arc::new(serde_json::from_value(ingress).unwrap()), |_| None)
}

#[test]
fn a_fault_is_named_and_closes_the_site_unless_it_is_cosmetic() {
    for (name, value, closes, expected) in [
        ("pasword", "x", true, "pasword\" is unknown"),
        ("allowlist", "", true, "the value is empty"),
        ("denylist", "10.0.0.0/33", true, "neither an address nor a range"),
        ("basic-auth", "ann:secret", true, "hash of \"ann\" is not supported"),
        ("basic-auth", "ann", true, "write USER:HASH"),
        ("basic-auth-secret", "users", true, "\"users\" does not exist"),
        ("basic-auth-realm", "Staff", true, "needs ingress.pontoon.io/basic-auth"),
        ("forward-auth", "login:80", true, "must begin with http://"),
        ("forward-auth-headers", "X-User", true, "needs ingress.pontoon.io/forward-auth"),
        ("rate-limit", "10", true, "is not a limit"),
        ("rate-limit", "0/s", true, "is not a limit"),
        ("rate-limit", "1/0s", true, "is not a limit"),
        ("rate-limit", "1/s burst=0", true, "is not a limit"),
        ("redirect", "example.com", true, "is not [PATTERN] URL"),
        ("redirect", "https://example.com 200", true, "is not [PATTERN] URL"),
        ("redirect", "( /a", true, "unclosed group"),
        ("request-headers", "Content-Length: 0", true, "cannot be changed"),
        ("response-headers", "X-A", false, "write NAME: VALUE"),
        ("hsts", "a year", false, "max-age"),
        ("compress", "lzma", false, "zstd, br and gzip"),
        ("compress-types", "text/*", false, "needs ingress.pontoon.io/compress"),
        ("error-service", "http://example.com/", false, "a Service's URL"),
        ("error-statuses", "404", false, "needs ingress.pontoon.io/error-page"),
        ("configuration-snippet", "add_header A b; deny all;", true, "\"deny\" is not supported"),
        ("configuration-snippet", "if ($a) { add_header A b; }", true, "without blocks"),
        ("configuration-snippet", "more_set_headers -s 404 'A: b';", true, "in this form"),
        ("configuration-snippet", "more_clear_headers 'X-*';", true, "cannot be changed"),
        ("configuration-snippet", "add_header A $cookie_b;", true, "$cookie_b is unknown"),
        ("configuration-snippet", "add_header A b", true, "lacks its `;`"),
        ("configuration-snippet", "add_header A 'b;", true, "has no end"),
        ("auth-snippet", "add_header A b;", true, "\"add_header\" is not supported"),
    ] {
        let site = site(name, value);
        let [problem] = &site.problems[..] else { panic!("{name}: {:?}", site.problems) };
        let problem = &problem.text;
        assert!(problem.contains(expected) && !problem.contains("secret\""), "{problem}");
        assert_eq!(site.is_closed, closes, "{problem}");
    }
}

#[test]
fn a_host_without_a_dot_is_a_service_of_the_namespace() {
    assert_eq!(service_in("http://shop_login:9091/a.b?c"), Some(("shop_login", 9091)));
    assert_eq!(service_in("https://login"), Some(("login", 443)));
    for url in ["http://login.example.com/", "http://$host/a", "http://[::1]/", "http:///", "a"] {
        assert_eq!(service_in(url), None, "{url}");
    }
    for (name, value, backend) in [
        ("forward-auth", "http://login:81/", "n/login:81"),
        ("error-service", "http://login/{status}", "n/login:80"),
        ("default-backend", "login", "n/login:"),
    ] {
        let site = site(name, value);
        assert_eq!(Vec::from_iter(site.backends().map(ToString::to_string)), [backend]);
        assert!(site.references.services.contains("login") && site.problems.is_empty());
    }
}

/// These are the words for which version 0.3.0 closes an Ingress.
#[test]
fn older_nodes_close_a_site_with_a_guard() {
    assert!(names::PREFIX.contains("ingress"));
    for name in names::GUARDS {
        assert!(["allow", "auth", "deny"].iter().any(|word| name.contains(word)), "{name}");
    }
}

proptest! {
    #[test]
    fn any_text_is_read_or_refused(
        name in prop::sample::select(names::ALL),
        value in "(http://|add_header |burst=|permanent|[0-9/:;,=$'\"\\\\{}#+sé \n-]|\\PC){0,12}",
    ) {
        prop_assert!(faults(&[(name.to_owned(), value.clone())].into()).len() <= 1);
        let snippet = site("configuration-snippet", &value);
        prop_assert_eq!(snippet.is_closed, !snippet.problems.is_empty());
    }
}
