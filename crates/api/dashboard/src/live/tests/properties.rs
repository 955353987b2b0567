//! Whatever happens to the objects, the kept index equals a new one, and a browser that applies the
//! lines has the windows of a new tab.

use std::collections::BTreeMap;

use pontoon_index::row::List;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::objects::{
    bound_claim, certificate, crashing, created, ended, endpoints, ingress, job, lost_node, node,
    object, owned, pod, replica_set, service, stranded, template, unready, using_claim, waiting,
    waiting_claim, warning, with, with_tls, without_image, without_room, workload,
};
use super::{Client, Cluster, everything, tab};
use crate::endpoint::Action;

const KEPT: [List; 12] = [
    List::Apps,
    List::Nodes,
    List::Hosts,
    List::Services,
    List::Volumes,
    List::Pods,
    List::Networks,
    List::Configs,
    List::Stacks,
    List::Changes,
    List::Moves,
    List::Problems,
];

fn pick<T: Clone>(random: &mut StdRng, all: &[T]) -> T {
    all[random.random_range(0..all.len())].clone()
}

fn any_pod(random: &mut StdRng, owners: &[Value]) -> Value {
    let name = pick(random, &["cart-a", "cart-b", "db-a", "db-b", "report-a", "crat-a"]);
    let mut pod = match random.random_range(0..9) {
        0 => without_image(name),
        1 => crashing(name, "Error", 1),
        2 => ended(name, random.random_range(0..2)),
        3 => unready(name),
        4 => stranded(name, 5),
        5 => waiting(name, "ContainerCreating", ""),
        6 => return without_room(name, "0/1 nodes are available: 1 Insufficient cpu."),
        _ => pod(name),
    };
    pod = with(pod, json!({"spec": {"nodeName": pick(random, &["a", "b"])}}));
    match random.random_range(0..6) {
        0 => pod = using_claim(pod),
        1 => pod["metadata"]["labels"]["app"] = json!(pick(random, &["cart", "db", "crat"])),
        2 => pod["spec"]["containers"][0]["image"] = json!("cart:9"),
        _ => {}
    }
    if random.random_bool(0.8) { owned(pod, &pick(random, owners)) } else { pod }
}

fn any_object(random: &mut StdRng, secrets: &[Value]) -> Value {
    let (ready, desired) = (random.random_range(0..3), random.random_range(0..3));
    let (app, name) = (pick(random, &["cart", "db", "crat"]), pick(random, &["s", "t"]));
    let deployment = workload("Deployment", "cart", ready, desired);
    let revision = random.random_range(1..4);
    let set = replica_set(&deployment, revision, &format!("cart:{revision}"));
    let cron_job =
        object("CronJob", "nightly", json!({"spec": {"schedule": "@daily", "jobTemplate": {}}}));
    let job = job("report", pick(random, &["Complete", "Failed", "Other"]));
    let owners = [set.clone(), workload("StatefulSet", "db", ready, desired), job.clone()];
    match random.random_range(0..24) {
        0 => with(deployment, json!({"spec": {"template": template(app, "cart:7")}})),
        1 => created(set, 500 - revision * 130),
        2 => with(set, json!({"metadata": {"ownerReferences": null}})),
        3 => pick(random, &owners),
        4 => pick(random, &[owned(job, &cron_job), cron_job]),
        5 => node(pick(random, &["a", "b"])),
        6 => lost_node(pick(random, &["a", "b"]), 5),
        7 | 8 => service(name, app),
        9 => endpoints(name),
        10 => ingress("i", pick(random, &["x.example", "y.example"]), name),
        11 => with_tls(ingress("j", "cart.example", name)),
        12 => pick(random, secrets),
        13 => {
            let objects = bound_claim(pick(random, &["a", "b"]));
            pick(random, &objects)
        }
        14 => waiting_claim("data", "ProvisioningFailed", "no class"),
        15 => warning(
            &any_pod(random, &owners),
            pick(random, &["Unhealthy", "FailedMount", "BackOff"]),
            "no",
        ),
        _ => any_pod(random, &owners),
    }
}

#[test]
fn the_index_and_the_lines_follow_any_changes() {
    let secrets = [certificate(3), certificate(100)];
    let queries = json!({
        "a": {"list": "pods", "offset": 1, "limit": 3},
        "b": {"list": "problems"},
        "c": {"list": "apps", "sort": "ready", "descending": true, "limit": 2},
        "d": {"list": "search", "filter": "cart"},
        "e": {"list": "moves"},
        "f": {"list": "zones"},
    });
    for seed in 0..12 {
        let (mut random, mut cluster) = (StdRng::seed_from_u64(seed), Cluster::of([]));
        let (mut open, mut clients) = (tab(queries.clone()), BTreeMap::<String, Client>::new());
        for step in 0..80 {
            for _ in 0..random.random_range(1..5) {
                let object = any_object(&mut random, &secrets);
                match object["kind"] != "Event" && random.random_bool(0.2) {
                    true => cluster.delete(&object),
                    false => cluster.put(object),
                }
            }
            cluster.now += pick(&mut random, &[0, 0, 0, 3, 200]);
            // The view is ahead of the index, or not.
            cluster.catch_up(random.random_range(0..3));
            if random.random_bool(0.3) {
                continue;
            }
            cluster.settle();
            let fresh = cluster.fresh_index();
            for list in KEPT {
                let [kept, fresh] = [&cluster.index, &fresh]
                    .map(|index| Vec::from_iter(index.tables.rows(list, "")));
                assert_eq!(kept, fresh, "{list:?}, seed {seed}, step {step}");
            }
            assert_eq!(cluster.index.relations, fresh.relations, "seed {seed}, step {step}");
            assert_eq!(cluster.index.tables.loads, fresh.tables.loads, "seed {seed}, step {step}");

            let hidden = pick(&mut random, &["", "", "events", "pods", "nodes"]);
            let permissions =
                move |action: &Action<'_>| everything(action) && action.resource != hidden;
            let (line, first) = (
                cluster.line(&mut open, &permissions),
                cluster.line(&mut tab(queries.clone()), &permissions),
            );
            for (name, whole) in first["results"].as_object().unwrap() {
                let (client, mut new) =
                    (clients.entry(name.clone()).or_default(), Client::default());
                client.apply(&line["results"][name]);
                new.apply(whole);
                assert_eq!(*client, new, "query {name}, seed {seed}, step {step}");
            }
            assert_eq!(cluster.line(&mut open, &permissions), Value::Null);
        }
    }
}
