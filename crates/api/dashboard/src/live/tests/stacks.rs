//! What the start page reads: a stack's commit, its previews, and the apps outside stacks.

use serde_json::{Value, json};

use super::objects::{ago, object, of_swarm, with, workload};
use super::{Cluster, show};
use crate::endpoint::Action;

const STACK_LABEL: &str = "com.docker.stack.namespace";

fn image(number: u32) -> String {
    format!("shop.stack.local/till/web:hash{number}")
}

fn stack(latest: u32, current: u32, phase: &str) -> Value {
    let status = json!({"latest": latest, "current": current, "phase": phase, "since": ago(20)});
    object("Stack", "till", json!({"spec": {}, "status": status}))
}

fn deployment(number: u32, message: &str, build: u32) -> Value {
    let version = json!({"commit": "0123456789", "message": message,
        "builds": {"web": {"image": image(build)}}});
    let fields = json!({"metadata": {"labels": {"pontoon.io/stack": "till"}},
        "spec": {"number": number, "user": "kim", "version": version}});
    object("StackDeployment", &format!("till-{number}"), fields)
}

fn web(build: u32) -> Value {
    let containers = json!([{"name": "web", "image": image(build)}]);
    let patch = json!({"metadata": {"labels": {STACK_LABEL: "shop_till"}},
        "spec": {"template": {"spec": {"containers": containers}}}});
    with(of_swarm(workload("Deployment", "web", 1, 1)), patch)
}

#[test]
fn a_stack_and_its_builds_name_the_commit_that_runs() {
    let mut cluster =
        Cluster::of([stack(1, 1, "Succeeded"), deployment(1, "Add carts", 1), web(1)]);
    let steps = [
        (vec![], "Add carts"),
        (vec![stack(2, 1, "RollingOut"), web(2), deployment(2, "Add taxes", 2)], "Add taxes"),
        (vec![stack(2, 1, "RolledBack"), web(1)], "Add carts"),
        // This commit doesn't change the image, so only the stack changes.
        (vec![deployment(3, "Fix the README", 1)], "Add carts"),
        (vec![stack(3, 3, "Succeeded")], "Fix the README"),
    ];

    for (objects, message) in steps {
        for object in objects {
            cluster.put(object);
            cluster.settle();
        }
        let stacks = cluster.show(json!({"list": "stacks"}), &["release/commit/message"]);
        let apps = cluster.show(json!({"list": "apps"}), &["commit/message"]);
        assert_eq!(stacks, [message]);
        assert_eq!(apps, [message]);
    }
}

#[test]
fn a_service_has_the_deployments_that_concern_it() {
    let mut cluster = Cluster::of([stack(3, 3, "Succeeded"), web(1)]);
    for (what, services) in [("one", json!(["web"])), ("two", json!(["db"])), ("three", json!([]))]
    {
        let entry = json!({"kind": "Stack", "name": "till", "what": what, "services": services});
        cluster.record(20, entry);
    }
    let of = |kind: &str, name: &str| {
        let subject = json!({"kind": kind, "namespace": "shop", "name": name});
        cluster.show(json!({"list": "changes", "of": subject}), &["status"])
    };

    assert_eq!(of("Stack", "till"), ["three", "two", "one"]);
    assert_eq!(of("Deployment", "web"), ["three", "one"]);
}

#[test]
fn commits_need_the_permission_to_list_deployments() {
    let mut cluster =
        Cluster::of([stack(1, 1, "Succeeded"), deployment(1, "Add carts", 1), web(1)]);
    cluster.record(20, json!({"kind": "Stack", "name": "till", "commit": "Add carts"}));
    let limited = |action: &Action<'_>| action.resource != "stackdeployments";

    for list in ["stacks", "apps", "changes"] {
        let query = json!({"list": list});
        let all = cluster.result(query.clone(), &super::everything).to_string();
        let some = cluster.result(query, &limited).to_string();
        assert!(all.contains("Add carts"), "{all}");
        assert!(!some.contains("Add carts"), "{some}");
    }
}

#[test]
fn top_level_rows_leave_out_what_a_visible_stack_shows() {
    let version = json!({"preview": {"parent": "till", "name": "feat/tax"}});
    let preview = object("Stack", "till-feat", json!({"spec": {"version": version}}));
    let other = workload("Deployment", "legacy", 1, 1);
    let cluster = Cluster::of([stack(1, 1, "Succeeded"), preview, web(1), other]);
    let top = |list: &str| json!({"list": list, "topLevel": true});

    assert_eq!(cluster.show(top("stacks"), &["name"]), ["till"]);
    assert_eq!(cluster.show(top("apps"), &["name"]), ["legacy"]);

    let viewer = |action: &Action<'_>| action.resource != "stacks";
    assert_eq!(show(&cluster.result(top("apps"), &viewer), &["name"]), ["legacy", "web"]);

    let of = json!({"kind": "Stack", "namespace": "shop", "name": "till"});
    let query = json!({"list": "stacks", "of": of, "sort": "name"});
    assert_eq!(cluster.show(query, &["name", "preview/name"]), ["till", "till-feat | feat/tax"]);
}
