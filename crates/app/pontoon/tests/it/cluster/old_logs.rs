//! Logs that outlive their pods. These checks share the cluster of the notifications, whose leader
//! is switched off and on again.

use jiff::Timestamp;
use serde_json::{Value, json};

use super::kubectl::split_words;
use super::notifications::{Cluster, viewer};
use crate::world::{text, wait_until};

/// A script that waits until its pod is deleted.
pub(super) const IDLE: &str = "trap 'exit 0' TERM; sleep 3600 & wait";
/// What the pods of the Deployment `talk` write, in this order.
const TALK: [&str; 6] = ["a: 1", "b: 2", "c: 3", "b: 4", "a: 5", "c: 6"];
/// What the tasks of the service `crew_hand` write.
const CREW: [&str; 3] = ["a: aboard", "b: aboard", "c: aboard"];

/// A pod that runs a script in the image `box:1`.
pub(super) fn pod_spec(node: Option<&str>, script: &str) -> Value {
    let container = json!({"name": "main", "image": "box:1", "command": ["sh", "-c", script]});
    let selector = node.map(|node| json!({"kubernetes.io/hostname": node}));
    json!({"containers": [container], "nodeSelector": selector})
}

/// A Deployment or a StatefulSet.
pub(super) fn workload(name: &str, pod: &Value) -> Value {
    let template = json!({"metadata": {"labels": {"app": name}}, "spec": pod});
    let spec = json!({"selector": {"matchLabels": {"app": name}}, "template": template});
    json!({"metadata": {"name": name}, "spec": spec})
}

/// The lines that `pontoon logs` finds, each after its node. `None` unless all nodes answer.
fn search(cluster: &Cluster, arguments: &str) -> Option<Vec<String>> {
    let found = cluster.pontoon(&format!("logs {arguments} --since 1h -o json"));
    let lines = found.out.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    found
        .ok
        .then(|| lines.map(|it| format!("{}: {}", text(&it["node"]), text(&it["line"]))).collect())
}

/// Waits until a search finds so many lines.
#[track_caller]
fn wait_for_lines(cluster: &Cluster, arguments: &str, count: usize) -> Vec<String> {
    wait_until(&format!("`logs {arguments}` finds {count} lines"), || {
        search(cluster, arguments).filter(|lines| lines.len() == count)
    })
}

#[track_caller]
fn assert_all_lines_are_found(cluster: &Cluster) {
    assert_eq!(search(cluster, "talk").unwrap(), TALK);
    let mut crew = search(cluster, "crew_hand").unwrap();
    crew.sort();
    assert_eq!(crew, CREW);
}

fn start_pod(cluster: &Cluster, namespace: &str, name: &str, script: &str) {
    let spec = pod_spec(Some("b"), &format!("{script}; {IDLE}"));
    let path = format!("/api/v1/namespaces/{namespace}/pods");
    cluster.world.api_create("b", &path, &json!({"metadata": {"name": name}, "spec": spec}));
}

pub(super) fn deleted_pods_are_merged_by_time(cluster: &Cluster) {
    let (world, mut pod) = (&cluster.world, pod_spec(None, IDLE));
    let own = json!({"matchLabels": {"app": "talk"}});
    let apart = json!([{"labelSelector": own, "topologyKey": "kubernetes.io/hostname"}]);
    pod["affinity"] =
        json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": apart}});
    let mut talk = workload("talk", &pod);
    talk["spec"]["replicas"] = json!(3);
    world.api_create("b", "/apis/apps/v1/namespaces/default/deployments", &talk);

    let (service, script) =
        ("service create -d --name crew_hand --mode global", format!("echo aboard; {IDLE}"));
    world
        .docker("b", &[&split_words(service)[..], &["box:1", "sh", "-c", &script]].concat())
        .expect_ok();

    let pods = world.wait_for_pods("b", "talk", 3);
    for (before, line) in TALK.into_iter().enumerate() {
        let (node, number) = line.split_once(": ").unwrap();
        let (pod, _) = pods.iter().find(|(_, own)| own == node).unwrap();
        cluster.pontoon(&format!("exec {pod} -- sh -c 'echo {number} > /proc/1/fd/1'")).expect_ok();
        wait_for_lines(cluster, "talk", before + 1);
    }
    wait_for_lines(cluster, "crew_hand", CREW.len());

    cluster.kubectl("delete deployment talk");
    world.docker("b", &["service", "rm", "crew_hand"]).expect_ok();
    wait_until("their pods are gone", || {
        world.api_get("b", "/api/v1/namespaces/default/pods")?["items"]
            .as_array()?
            .is_empty()
            .then_some(())
    });

    assert_all_lines_are_found(cluster);
    assert_eq!(search(cluster, "talk --tail 2").unwrap(), TALK[4..]);
    assert_eq!(search(cluster, "talk --grep 4").unwrap(), ["b: 4"]);
    assert_eq!(search(cluster, "crew --grep ABOARD -i").unwrap().len(), CREW.len());
    assert_eq!(search(cluster, "crew --grep ABOARD").unwrap(), [""; 0]);
}

pub(super) fn a_flood_pushes_out_only_its_own_lines(cluster: &Cluster) {
    // A full file of 10 MiB, and 2 MB in the next. The budget has room only for the second.
    let flood = "x=x; for _ in $(seq 12); do x=$x$x; done; for _ in $(seq 3000); do echo $x; done";
    start_pod(cluster, "default", "flood", &format!("echo first mark; {flood}; echo last mark"));
    wait_for_lines(cluster, "flood --grep mark", 2);

    cluster.pontoon("settings set log-budget=4Mi").expect_ok();
    cluster.kubectl("delete pod flood");
    assert_eq!(wait_for_lines(cluster, "flood --grep mark", 1), ["b: last mark"]);
    // These are older.
    assert_all_lines_are_found(cluster);
}

pub(super) fn a_namespace_does_not_inherit_lines(cluster: &Cluster) {
    let move_in = |tenant: &str| {
        cluster.kubectl("create namespace flat");
        start_pod(cluster, "flat", "diary", &format!("echo {tenant}"));
        wait_for_lines(cluster, &format!("diary -n flat --grep {tenant}"), 1);
    };
    move_in("predecessor");
    let written = Timestamp::now().as_second();
    cluster.kubectl("delete namespace flat");
    // A namespace has the time of its creation in seconds.
    wait_until("the next second begins", || (Timestamp::now().as_second() > written).then_some(()));
    move_in("successor");

    let user = viewer::add(cluster, "successor", "flat");
    let (status, lines) = viewer::request(cluster, &user, ("GET", "logs?namespace=flat", ""));
    assert!(
        status == 200 && lines.contains("successor") && !lines.contains("predecessor"),
        "{status} {lines}"
    );
    // Whoever may read the logs of all namespaces gets both.
    assert_eq!(search(cluster, "diary -n flat").unwrap(), ["b: predecessor", "b: successor"]);
    cluster.kubectl("delete pod -n flat diary");
}

pub(super) fn a_node_that_is_off_is_named(cluster: &Cluster) {
    let killed = cluster.killed.get().unwrap();
    let found = cluster.pontoon("logs talk --since 1h");
    assert!(found.code == Some(1) && found.err.contains(&format!("node {killed}")), "{found:?}");

    let lines = Vec::from_iter(found.out.lines().map(|line| line.split_once(" | ").unwrap().1));
    let of_others = TALK.iter().filter(|line| !line.starts_with(killed)).map(|line| &line[3..]);
    assert_eq!(lines, Vec::from_iter(of_others));
}

pub(super) fn lines_outlive_a_restart(cluster: &Cluster) {
    wait_until("all nodes answer", || search(cluster, "talk"));
    assert_all_lines_are_found(cluster);
}
