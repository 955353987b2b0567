//! Searches access logs on disk.

use std::fs;

use pontoon_route_stats::query::Scope;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;

fn time(second: i64) -> Option<Timestamp> {
    Timestamp::from_second(second).ok()
}

/// A line that is logged at this second, with some fields changed.
fn line(second: i64, changes: Value) -> String {
    let mut line = json!({
        "time": time(second), "client": "192.0.2.1", "method": "GET", "path": "/", "host": "a.test",
        "ingress": "shop/web", "status": 200, "bytes": 2, "micros": 900,
    });
    line.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    format!("{line}\n")
}

fn log(lines: &[String]) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join(ACCESS_LOG), lines.concat()).unwrap();
    directory
}

fn all() -> RequestQuery {
    let scope = Scope { namespaces: [("shop".to_owned(), 0)].into(), ingresses: None };
    RequestQuery { scope, limit: LIMIT_MAX, ..RequestQuery::default() }
}

fn seconds(log: &TempDir, query: &RequestQuery) -> Vec<i64> {
    let found = search(log.path(), query).unwrap().requests;
    found.iter().map(|request| request.time.as_second()).collect()
}

#[test]
fn each_filter_selects_its_requests() {
    let log = log(&[
        line(1, json!({"path": "/orders/17", "status": 503})),
        line(2, json!({"path": "/orders/17/items", "method": "POST"})),
        line(3, json!({"host": "x.b.test", "micros": 2_000_000})),
        line(4, json!({"path": "/events", "micros": 600_000_000, "headMicros": 700})),
    ]);
    let text = |text: &str| Some(text.to_owned());
    for (query, expected) in [
        (all(), &[1, 2, 3, 4][..]),
        (RequestQuery { route: text("/orders/:id"), ..all() }, &[1]),
        (RequestQuery { path_prefix: text("/orders/17"), ..all() }, &[1, 2]),
        (RequestQuery { method: text("post"), ..all() }, &[2]),
        (RequestQuery { host: text("a.test"), ..all() }, &[1, 2, 4]),
        (RequestQuery { host: text("*.b.test"), ..all() }, &[3]),
        (RequestQuery { statuses: Some(500..=599), ..all() }, &[1]),
        (RequestQuery { latency_micros_min: 1_000_000, ..all() }, &[3]),
        (RequestQuery { since: time(2), until: time(3), ..all() }, &[2, 3]),
        (RequestQuery { limit: 2, ..all() }, &[3, 4]),
    ] {
        assert_eq!(seconds(&log, &query), expected, "{query:?}");
    }
}

#[test]
fn the_whole_log_has_unrouted_requests_and_tls_passthrough() {
    let partial = |second, key: &str, value: &str| {
        let line = json!({"time": time(second), key: value, "status": 0, "bytes": 0, "micros": 1});
        format!("{line}\n")
    };
    let log =
        log(&[line(1, json!({})), partial(2, "method", "GET"), partial(3, "ingress", "shop/web")]);
    assert_eq!(seconds(&log, &all()), [1]);

    let whole = RequestQuery { is_whole_log: true, ..all() };
    assert_eq!(seconds(&log, &whole), [1, 2, 3]);
    let found = search(log.path(), &whole).unwrap().requests;
    assert_eq!(found[0].line.as_ref().unwrap()["micros"], 900);
}

#[test]
fn requests_outside_the_scope_are_never_returned() {
    let log = log(&[
        line(1, json!({})),
        line(2, json!({"ingress": "shopping/web"})),
        line(3, json!({"ingress": null})),
        line(4, json!({"ingress": "shop/admin"})),
        line(5, json!({})),
    ]);
    let mut query = all();
    assert_eq!(seconds(&log, &query), [1, 4, 5]);
    query.scope.ingresses = Some(["shop/web".to_owned()].into());
    assert_eq!(seconds(&log, &query), [1, 5]);
    query.scope.namespaces.insert("shop".to_owned(), 2);
    assert_eq!(seconds(&log, &query), [5]);
}

#[test]
fn batches_are_ordered_and_broken_lines_are_skipped() {
    let endless = format!("{}\n", "x".repeat(200_000));
    let [late, early] = [7, 5].map(|second| line(second, json!({})));
    let log = log(&[late, endless, "{\"time\":\"cut\n".to_owned(), early, "{\"ti".to_owned()]);
    assert_eq!(seconds(&log, &all()), [5, 7]);
    assert_eq!(seconds(&log, &RequestQuery { limit: 1, ..all() }), [7]);
}

#[test]
fn a_search_continues_in_the_rotated_file_and_says_where_it_ends() {
    let lines = Vec::from_iter((100..1_000).map(|second| line(second, json!({}))));
    let log = log(&lines[600..]);
    assert_eq!(search(log.path(), &all()).unwrap().complete_since, None);

    fs::write(log.path().join(ROTATED_ACCESS_LOG), lines[..600].concat()).unwrap();
    assert_eq!(seconds(&log, &all()), Vec::from_iter(100..1_000));
    assert_eq!(search(log.path(), &all()).unwrap().complete_since, time(100));
    let recent = RequestQuery { since: time(500), ..all() };
    assert_eq!(search(log.path(), &recent).unwrap().complete_since, None);
}

#[test]
fn a_symlink_is_not_followed() {
    let other = log(&[line(1, json!({}))]);
    let directory = tempfile::tempdir().unwrap();
    assert!(seconds(&directory, &all()).is_empty());
    let link = directory.path().join(ACCESS_LOG);
    std::os::unix::fs::symlink(other.path().join(ACCESS_LOG), link).unwrap();
    let error = search(directory.path(), &all()).unwrap_err();
    assert_eq!(error.raw_os_error(), Some(rustix::io::Errno::LOOP.raw_os_error()));
}
