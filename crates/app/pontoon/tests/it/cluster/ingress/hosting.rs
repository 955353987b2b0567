//! The proxy as a process of its node: when it runs, with which ports, and what it reports.

use std::io::ErrorKind;
use std::net::TcpListener;

use pontoon_admin_types::services::traffic::TrafficReport;
use serde_json::json;

use super::client::{connect, get};
use super::{INGRESSES, NAMES, SERVICES, addresses, delete, proxies, rule, serve, wait_for_status};
use crate::world::{World, in_network, text, wait_until};

pub(super) fn wait_for_no_proxy(world: &World, nodes: &[&str]) {
    for node in nodes {
        wait_until(&format!("{node} has no proxy"), || {
            proxies(world, node).is_empty().then_some(())
        });
        assert_eq!(
            connect(world.address(node), 443).unwrap_err().kind(),
            ErrorKind::ConnectionRefused
        );
    }
}

#[track_caller]
fn wait_for_event(world: &World, name: &str, reason: &str, words: &str) {
    let path =
        format!("/api/v1/namespaces/default/events?fieldSelector=involvedObject.name%3D{name}");
    wait_until(&format!("{name} has the event {reason}: {words}"), || {
        let events = world.api_get("a", &path)?;
        let is_it = |event: &serde_json::Value| {
            event["reason"] == reason && text(&event["message"]).contains(words)
        };
        events["items"].as_array()?.iter().any(is_it).then_some(())
    });
}

pub(super) fn a_proxy_runs_only_while_there_are_routes(world: &World) {
    wait_for_no_proxy(world, &NAMES);
    serve(world, "first", &NAMES);
    let status = format!("/proc/{}/status", proxies(world, "a")[0]);
    let status = world.run_inside("a", &["cat", &status]).expect_ok().out;
    for line in ["Uid:\t65523\t65523", "CapEff:\t0000000000000000", "NoNewPrivs:\t1"] {
        assert!(status.contains(line), "{status}");
    }
    wait_until("the request is logged", || {
        let log = world.pontoon("a", &["ingress", "logs", "first.test"]).expect_ok().out;
        log.contains(" 200 GET first.test/ ").then_some(())
    });
    requests_are_counted_and_found_on_all_nodes(world);
    world.pontoon("a", &["settings", "set", "ingress=false"]).expect_ok();
    wait_for_no_proxy(world, &NAMES);
    wait_until("it has no address", || addresses(world, "first").is_empty().then_some(()));
    world.pontoon("a", &["settings", "set", "ingress=true"]).expect_ok();
    wait_for_status(world, &NAMES, "first.test", 200);
    delete(world, "first");
    wait_for_no_proxy(world, &NAMES);
}

/// Every node has served `first.test/`.
fn requests_are_counted_and_found_on_all_nodes(world: &World) {
    let search = ["requests", "--host", "first.test", "--status", "2xx", "-o", "wide"];
    wait_until("the requests of all nodes are found", || {
        let found = world.pontoon("a", &search).expect_ok().out;
        NAMES.iter().all(|node| found.contains(&format!(" node={node} "))).then_some(())
    });
    wait_until("the requests of all nodes are counted", || {
        let report = world.pontoon("a", &["traffic", "--host", "first.test", "-o", "json"]);
        let report: TrafficReport = serde_json::from_str(&report.expect_ok().out).unwrap();
        let totals = report.routes.iter().find(|route| route.path == "/")?.totals;
        let successes = totals.requests - totals.client_errors - totals.server_errors;
        (successes >= NAMES.len() as u64).then_some(())
    });
    assert!(world.pontoon("a", &["traffic"]).expect_ok().out.contains("ingress first"));
}

pub(super) fn problems_are_shown_and_closed_routes_refuse(world: &World) {
    for (name, annotation, reason, status) in [
        ("guarded", "auth-tls-secret", "RouteClosed", 503),
        ("tuned", "proxy-nonsense", "InvalidAnnotation", 200),
    ] {
        let annotations = json!({format!("nginx.ingress.kubernetes.io/{annotation}"): "a"});
        let spec = json!({"ingressClassName": "nginx", "rules": [rule(&format!("{name}.test"), &["Prefix / web"])]});
        let ingress = json!({"metadata": {"name": name, "annotations": annotations}, "spec": spec});
        world.api_create("a", INGRESSES, &ingress);
        wait_for_event(world, name, reason, annotation);
        wait_for_status(world, &["b"], &format!("{name}.test"), status);
    }
    let listed = world.pontoon("a", &["ingress", "ls"]).expect_ok().out;
    let row = listed.lines().find(|line| line.starts_with("tuned.test ")).unwrap();
    assert_eq!(
        row.split_whitespace().take(4).collect::<Vec<_>>(),
        ["tuned.test", "/", "web:80", "3"]
    );
    assert!(
        listed
            .lines()
            .any(|line| line.starts_with("guarded.test: ") && line.contains("auth-tls-secret"))
    );
    ["guarded", "tuned"].iter().for_each(|name| delete(world, name));
    wait_for_no_proxy(world, &NAMES);
}

pub(super) fn others_keep_the_ports_that_they_have(world: &World) {
    let program = in_network(world.pid("b"), || TcpListener::bind("0.0.0.0:80")).unwrap();
    serve(world, "ports", &["a", "c"]);
    wait_for_event(world, "ports", "ProxyUnavailable", "node b: 80/tcp is in use by ");
    let without_b = ["a", "c"].map(|name| world.address(name));
    wait_until("b is not listed", || (addresses(world, "ports") == without_b).then_some(()));
    drop(program);
    wait_for_status(world, &["b"], "ports.test", 200);

    // As the Service of another ingress controller, which has to ask for the port of live sites.
    let spec = json!({"type": "LoadBalancer", "selector": {"app": "wild"}, "ports": [{"port": 80, "targetPort": 8080}]});
    world.api_create("a", SERVICES, &json!({"metadata": {"name": "edge"}, "spec": spec}));
    wait_until("the Service is pending", || {
        let service = world.api_get("a", &format!("{SERVICES}/edge"))?;
        service["status"].to_string().contains("serves the sites").then_some(())
    });
    world.kubectl("a", &["annotate", "service", "edge", "pontoon.io/any-port=true"]).expect_ok();
    wait_for_event(world, "ports", "ProxyUnavailable", "default/edge");
    let responder = |expected: &str| {
        (get(world.address("a"), "ports.test").ok()?.responder() == expected).then_some(())
    };
    wait_until("the Service has the port", || responder("wild"));
    world.kubectl("a", &["delete", "service", "edge"]).expect_ok();
    wait_until("the proxy has it again", || responder("web"));
}

pub(super) fn a_label_chooses_the_nodes(world: &World) {
    let label =
        |label| world.kubectl("a", &["label", "--overwrite", "node", "c", label]).expect_ok();
    for (value, serving, idle) in [
        ("pontoon.io/ingress=false", &["a", "b"][..], &["c"][..]),
        ("pontoon.io/ingress=true", &["c"], &["a", "b"]),
        ("pontoon.io/ingress-", &NAMES, &[]),
    ] {
        label(value);
        wait_for_no_proxy(world, idle);
        wait_for_status(world, serving, "ports.test", 200);
        let expected = Vec::from_iter(serving.iter().map(|name| world.address(name)));
        wait_until("they are listed", || (addresses(world, "ports") == expected).then_some(()));
    }
}

pub(super) fn the_proxy_leaves_with_its_node(world: &World) {
    world.pontoon("c", &["leave", "--force"]).expect_ok();
    wait_for_no_proxy(world, &["c"]);
}
