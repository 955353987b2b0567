//! Tests of Traefik's labels. The head of `cases/traefik.case` shows the format of the cases.

use pontoon_model::ingress_label::host_name;
use proptest::prelude::*;

use super::*;
use crate::label_routes::site::SSL_REDIRECT;

/// Labels with the prefix that the cases leave out, and the port 80 unless they have services.
fn labels<'t>(lines: impl IntoIterator<Item = &'t str>) -> Labels {
    let mut labels = Labels::from([("traefik.enable".to_owned(), "true".to_owned())]);
    for (name, value) in lines.into_iter().filter_map(|line| line.split_once('=')) {
        let prefix = if name.starts_with(PREFIX) { "" } else { "traefik.http." };
        labels.insert(format!("{prefix}{name}"), value.to_owned());
    }
    if !labels.keys().any(|name| name.starts_with("traefik.http.services.")) {
        labels.insert("traefik.http.services.s.loadbalancer.server.port".into(), "80".into());
    }
    labels
}

/// A line for each route and each problem, sorted.
fn shown(all: &Sites) -> Vec<String> {
    let mut lines: Vec<String> = all.problems.iter().map(|why| format!("problem: {why}")).collect();
    for (site, route) in all.sites.iter().flat_map(|s| s.routes.iter().map(move |r| (s, r))) {
        let exact = if route.path_type == "Exact" { "$" } else { "" };
        let place = format!("{}{}{exact}", route.host, route.path.replace("(/?(.*))", "*"));
        if let Some(why) = site.options.get(ANNOTATION_CLOSED) {
            lines.push(format!("{place} closed: {}", why.trim_start_matches("Traefik's router ")));
            continue;
        }
        let scheme = match (site.has_tls, site.options.contains_key(SSL_REDIRECT)) {
            (true, true) => "both",
            (true, false) => "https",
            (false, _) => "http",
        };
        let options = site.options.iter().filter(|o| ![SSL_REDIRECT, USE_REGEX].contains(o.0));
        let options: String = options
            .map(|(name, value)| {
                format!(" {}={}", name.split_once('/').unwrap().1, value.replace('\n', " | "))
            })
            .collect();
        lines.push(format!("{place} {scheme} {}{options}", route.port));
    }
    lines.sort();
    lines
}

#[test]
fn cases() {
    let text = include_str!("../../../cases/traefik.case");
    for case in text.split("\n\n") {
        let lines = case.lines().filter(|line| !line.starts_with('#'));
        let (expected, given): (Vec<&str>, Vec<&str>) = lines.partition(|l| l.starts_with("=> "));
        let mut expected: Vec<&str> = expected.iter().map(|line| &line[3..]).collect();
        expected.sort_unstable();
        let (other, given): (Vec<&str>, _) =
            given.into_iter().partition(|l| l.starts_with("other "));
        let other =
            |_: &str| vec![("other".to_owned(), labels(other.iter().map(|line| &line[6..])))];
        assert_eq!(shown(&sites(&complete("own", labels(given), &other))), expected, "{case}");
    }
}

#[test]
fn nothing_opens_beyond_the_limits() {
    let routers: Vec<String> =
        (0..=ROUTES_MAX).map(|n| format!("routers.r{n}.rule=Host(`h{n}.test`)")).collect();
    let of_routers = |count: usize| sites(&labels(routers[..count].iter().map(String::as_str)));
    assert_eq!(of_routers(ROUTES_MAX).sites.len(), ROUTES_MAX);
    let expected = "problem: Traefik's labels have no effect: they have over 100 routes";
    assert_eq!(shown(&of_routers(ROUTES_MAX + 1)), [expected]);
    for rule in [
        format!("{}Path(`/a`){}", "(".repeat(1_000), ")".repeat(1_000)),
        format!("{}Path(`/a`)", "!".repeat(4_000)),
        vec!["(PathPrefix(`/`) || PathPrefix(`/a`))"; 60].join(" && "),
        format!("Path(`/a`){}", " ".repeat(5_000) + "|| Path(`/b`)"),
    ] {
        let admin = format!("routers.admin.rule={rule}");
        let lines = shown(&sites(&labels(["routers.web.rule=Host(`a.test`)", &admin])));
        assert!(lines[0].starts_with("a.test/ closed") && lines.len() == 2, "{lines:?}");
    }
}

/// Whether the routes let a request through: an exact path wins, and then the longest one.
fn lets_through(all: &Sites, host: &str, path: &str) -> bool {
    let routes = all.sites.iter().flat_map(|site| site.routes.iter().map(move |r| (site, r)));
    let matching = routes.filter(|(_, route)| {
        let prefix = route.path.trim_end_matches("(/?(.*))");
        let is_exact = route.path_type == "Exact";
        route.host == host && if is_exact { path == prefix } else { path.starts_with(prefix) }
    });
    let best = matching.max_by_key(|(_, route)| (route.path_type == "Exact", route.path.len()));
    best.is_some_and(|(site, _)| !site.options.contains_key(ANNOTATION_CLOSED))
}

/// A rule, and which of [`REQUESTS`] it matches, a bit for each.
fn rules() -> impl Strategy<Value = (String, u32)> {
    let matcher = |text: &str, matches: fn(&(&str, &str)) -> bool| {
        let bits = REQUESTS.iter().enumerate().map(|(i, request)| u32::from(matches(request)) << i);
        (text.to_owned(), bits.sum::<u32>())
    };
    let leaves = proptest::sample::select(vec![
        matcher("Host(`a.test`)", |r| r.0 == "a.test"),
        matcher("Host(`a.test`, \"b.test\")", |_| true),
        matcher("Path(`/x`)", |r| r.1 == "/x"),
        matcher("PathPrefix(`/x`)", |r| r.1.starts_with("/x")),
        matcher("PathPrefix(`/x/`,`/z`)", |r| r.1.starts_with("/x/") || r.1 == "/z"),
    ]);
    leaves.prop_recursive(2, 4, 2, |inner| {
        (inner.clone(), inner, any::<bool>()).prop_map(|((a, of_a), (b, of_b), both)| match both {
            true => (format!("{a} && {b}"), of_a & of_b),
            false => (format!("({a}||{b})"), of_a | of_b),
        })
    })
}

const REQUESTS: [(&str, &str); 8] = [
    ("a.test", "/"),
    ("a.test", "/x"),
    ("a.test", "/xy"),
    ("a.test", "/x/y"),
    ("a.test", "/z"),
    ("b.test", "/"),
    ("b.test", "/x"),
    ("b.test", "/x/y"),
];

proptest! {
    #[test]
    fn routes_match_what_the_rule_matches((rule, matched) in rules()) {
        let rule = format!("routers.r.rule=Host(`a.test`,`b.test`) && {rule}");
        let all = sites(&labels([rule.as_str()]));
        for (i, (host, path)) in REQUESTS.iter().enumerate() {
            prop_assert_eq!(lets_through(&all, host, path), matched >> i & 1 == 1, "{}{}", host, path);
        }
    }

    #[test]
    fn no_request_passes_a_router_with_an_unknown_middleware((rule, matched) in rules()) {
        let rule = format!("routers.admin.rule={rule}");
        let open = "routers.web.rule=Host(`a.test`,`b.test`)";
        let all = sites(&labels([open, rule.as_str(), "routers.admin.middlewares=auth@file"]));
        for (i, (host, path)) in REQUESTS.iter().enumerate() {
            prop_assert_eq!(lets_through(&all, host, path), matched >> i & 1 == 0, "{}{}", host, path);
        }
    }

    #[test]
    fn any_text_gives_valid_routes(
        lines in proptest::collection::vec(
            "(routers\\.[ab]\\.(rule|middlewares|entrypoints|tls|service)\
             |middlewares\\.a\\.(stripprefix\\.prefixes|addprefix\\.prefix)|\\PC{0,9})=\
             (Host\\(`a`\\)|PathPrefix\\(`/a`\\)|&&|\\|\\||[()!`,/aé]|web|\\PC){0,6}",
            0..8,
        ),
    ) {
        let all = sites(&labels(lines.iter().map(String::as_str)));
        let mut seen = BTreeSet::new();
        for route in all.sites.iter().flat_map(|site| &site.routes) {
            prop_assert!(route.host.is_empty() || host_name(&route.host).is_some());
            prop_assert!(route.path.starts_with('/') && seen.insert((&route.host, &route.path)));
        }
    }
}
