//! Checks the limits of the history, and the answers to queries.

use std::collections::BTreeSet;

use proptest::collection::vec;
use proptest::prelude::{prop_assert, prop_assert_eq, proptest};

use super::*;
use crate::paths::tests::word;
use crate::paths::{PathTally, confirms_route};
use crate::query::{FailureQuery, PERIOD_SECONDS_MAX, Scope, Stats, StatsQuery, Window};

const HOUR: i64 = 3_600;
const NOW: i64 = 500_000 * HOUR;
const HOST: &str = "shop.test";

fn site(ingress: &str) -> Site {
    Site { ingress: ingress.to_owned(), host: HOST.to_owned() }
}

/// One request for each path.
fn counted(paths: impl IntoIterator<Item = impl Into<String>>, status: u16) -> CountedPaths {
    let mut row = PathTally { is_confirmed: confirms_route(status), ..PathTally::default() };
    row.tally.observe(status, 1_000);
    let paths = paths.into_iter().map(|path| (path.into(), row)).collect();
    CountedPaths { paths, ..CountedPaths::default() }
}

fn add(history: &mut RouteHistory, at: i64, counted: CountedPaths) {
    history.add(at, at, &[(site("shop/web"), counted)]);
}

fn query(period_seconds: u32) -> StatsQuery {
    StatsQuery {
        scope: Scope { namespaces: [("shop".to_owned(), 0)].into(), ingresses: None },
        window: Window::covering(NOW, period_seconds, 100),
        host: None,
        path: None,
        is_per_ingress: false,
    }
}

fn stats(history: &RouteHistory, query: &StatsQuery) -> Stats {
    history.stats(query).remove("").unwrap_or_default()
}

/// The requests by path.
fn rows(history: &RouteHistory, query: &StatsQuery) -> BTreeMap<String, u64> {
    let paths = stats(history, query).routes.remove(HOST).unwrap_or_default();
    paths.into_iter().map(|(path, tally)| (path, tally.requests())).collect()
}

fn total(history: &RouteHistory, query: &StatsQuery) -> u64 {
    rows(history, query).values().sum()
}

#[test]
fn a_404_counts_for_a_known_route_but_creates_none() {
    let mut history = RouteHistory::default();
    add(&mut history, NOW, counted(["/orders/:id"], 200));
    add(&mut history, NOW, counted(["/orders/:id", "/wp-login.php", "/.env"], 404));
    let expected = [(OTHER.to_owned(), 2), ("/orders/:id".to_owned(), 2)];
    assert_eq!(rows(&history, &query(60)), BTreeMap::from(expected));
}

#[test]
fn slugs_share_a_wildcard_and_leave_quiet_routes_alone() {
    let mut history = RouteHistory::default();
    add(&mut history, NOW - HOUR / 2, counted(["/checkout", "/blog"], 200));
    for batch in 0..20 {
        let slugs = (0..100).map(|number| format!("/blog/{}", word(batch * 100 + number)));
        add(&mut history, NOW, counted(slugs, 200));
    }
    let rows = rows(&history, &query(3_600));
    assert_eq!((rows["/checkout"], rows["/blog"], rows["/blog/*"]), (1, 1, 2_000 - 32));
    assert_eq!(rows.len(), 35);
}

#[test]
fn a_new_failing_route_gets_a_row_among_busier_ones() {
    let mut history = RouteHistory::default();
    let busy = || counted((0..50).map(|number| format!("/{}", word(number))), 200);
    (0..20).for_each(|_| add(&mut history, NOW - HOUR / 2, busy()));
    for _ in 0..3 {
        add(&mut history, NOW, counted(["/checkout"], 500));
        add(&mut history, NOW, busy());
    }
    assert_eq!(rows(&history, &query(3_600))["/checkout"], 3);
}

#[test]
fn large_sites_give_up_routes_before_small_ones() {
    let mut history = RouteHistory::default();
    add(&mut history, NOW, counted(["/a", "/b", "/c"], 200));
    for tenant in 0..20 {
        let paths = (0..400).map(|number| format!("/{}/{}", word(number / 20), word(number % 20)));
        history.add(NOW, NOW, &[(site(&format!("other/{tenant}")), counted(paths, 200))]);
        assert!(history.route_count() <= ROUTES_MAX);
        assert!(history.sites.values().all(|routes| routes.count() <= SITE_ROUTES_MAX));
    }
    assert_eq!(Vec::from_iter(rows(&history, &query(60)).into_keys()), ["/a", "/b", "/c"]);
}

#[test]
fn the_longest_idle_site_is_forgotten_first() {
    let mut history = RouteHistory::default();
    add(&mut history, NOW - 120, counted(["/"], 200));
    let others = (0..SITES_MAX).map(|name| (site(&format!("a/{name}")), counted(["/"], 200)));
    history.add(NOW, NOW, &Vec::from_iter(others));
    assert_eq!((history.sites.len(), total(&history, &query(3_600))), (SITES_MAX, 0));
}

#[test]
fn each_period_has_its_own_requests_and_step() {
    let mut history = RouteHistory::default();
    for hours_ago in [200, 100, 10, 0] {
        add(&mut history, NOW - hours_ago * HOUR, counted(["/"], 200));
    }
    for (period, step, indexes) in [
        (3_600, 60, &[60][..]),
        (86_400, 900, &[56, 96]),
        (PERIOD_SECONDS_MAX, 7_200, &[34, 79, 84]),
    ] {
        let query = query(period);
        assert_eq!(query.window.step_seconds(), step);
        assert_eq!(Vec::from_iter(stats(&history, &query).steps.into_keys()), indexes);
    }
    history.age(NOW + 171 * HOUR);
    assert_eq!(history.route_count(), 0);
}

#[test]
fn a_query_only_sees_its_scope() {
    let mut history = RouteHistory::default();
    add(&mut history, NOW - 600, counted(["/old"], 200));
    for ingress in ["shop/web", "shop/admin", "shopping/web"] {
        history.add(NOW, NOW, &[(site(ingress), counted(["/"], 200))]);
    }
    let mut query = query(3_600);
    assert_eq!(total(&history, &query), 3);
    assert_eq!(total(&history, &StatsQuery { path: Some("/old".into()), ..query.clone() }), 1);
    assert_eq!(total(&history, &StatsQuery { host: Some("b.test".into()), ..query.clone() }), 0);
    query.scope.ingresses = Some(["shop/web".to_owned(), "shopping/web".to_owned()].into());
    assert_eq!(total(&history, &query), 2);
    // The namespace was created again in the minute of the old request.
    query.scope.namespaces.insert("shop".to_owned(), NOW - 590);
    assert_eq!(Vec::from_iter(rows(&history, &query).into_keys()), ["/"]);
}

#[test]
fn only_routes_with_recent_errors_are_failures() {
    let mut history = RouteHistory::default();
    add(&mut history, NOW - 50 * HOUR, counted(["/", "/checkout"], 200));
    add(&mut history, NOW - HOUR, counted(["/"], 500));
    add(&mut history, NOW - 60, counted(["/checkout"], 500));
    let window = Window::of_minutes(NOW, 5);
    let found = history.failures(&FailureQuery { window, routes: None });
    assert_eq!(Vec::from_iter(found.iter().map(|one| one.route.1.as_str())), ["/checkout"]);
    assert_eq!((&found[0].steps[..], found[0].earlier_successes), (&[(3, [1, 0, 1])][..], 1));

    let routes = Some(BTreeSet::from([(site("shop/web"), "/".to_owned())]));
    let named = history.failures(&FailureQuery { window, routes });
    assert_eq!((named.len(), named[0].steps.len(), named[0].earlier_successes), (1, 0, 1));
}

proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(16))]

    #[test]
    fn limits_never_change_the_total(batches in vec(vec("(/[g-m]{1,2}){1,3}", 0..120), 1..6)) {
        let mut history = RouteHistory::default();
        let mut sent = 0;
        for (index, paths) in batches.into_iter().enumerate() {
            sent += paths.len() as u64;
            let status = [200, 500, 404][index % 3];
            add(&mut history, NOW - (6 - index as i64) * 20 * HOUR, counted(paths, status));
        }
        prop_assert!(history.route_count() <= SITE_ROUTES_MAX);
        prop_assert_eq!(total(&history, &query(PERIOD_SECONDS_MAX)), sent);
    }
}
