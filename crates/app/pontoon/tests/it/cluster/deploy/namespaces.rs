//! Stacks of the same name in two namespaces.

use std::path::Path;

use serde_json::json;

use super::{Cluster, QUICK, assert_refused};
use crate::cluster::kubectl::split_words;
use crate::world::wait_until;

const NAMESPACES: [&str; 2] = ["east", "west"];
const DOCKERFILE: &str = "FROM box:1\nCOPY seed /data/rows";
/// Each task adds a row to those of the image.
const DEPOT: &str = r#"
services:
  web: {build: ., volumes: ["data:/data"], QUICK,
        command: [sh, -c, "echo ${ROW} >>/data/rows; trap exit TERM; sleep 1000 & wait"]}
volumes: {data: {}}
"#;
const SECOND_VOLUME: &str = r#"
---
services: {idle: {image: "box:1", volumes: ["more:/more"], deploy: {replicas: 0}}}
volumes: {more: {}}
"#;

pub(super) fn each_has_its_own_stacks_volumes_and_quota(cluster: &Cluster) {
    let depot = DEPOT.replace("QUICK", QUICK);
    let files = [("compose.yaml", &*depot), ("Dockerfile", DOCKERFILE), ("seed", "seed\n")];
    let directory = cluster.write("depot", &files);
    let deploy = |options: &str| {
        let line = format!("deploy {} {options}", directory.display());
        cluster.world.pontoon("a", &split_words(&line))
    };
    let wait_for_rows = |namespace: &str, rows: &str| {
        cluster.task(namespace, "depot_web");
        let line = format!("exec -n {namespace} depot_web -- cat /data/rows");
        wait_until(&format!("the volume in {namespace} has {rows:?}"), || {
            (cluster.root(&line) == rows).then_some(())
        });
    };

    std::thread::scope(|scope| {
        for namespace in NAMESPACES {
            scope.spawn(move || {
                deploy(&format!("-n {namespace} --env ROW={namespace}")).expect_ok()
            });
        }
    });
    for namespace in NAMESPACES {
        wait_for_rows(namespace, &format!("seed\n{namespace}\n"));
        let claims = cluster.world.kubectl_get("a", &["pvc", "-n", namespace]);
        assert_eq!(claims["items"][0]["status"]["phase"], "Bound", "{claims}");
    }
    assert_names(cluster);
    assert_commands_take_the_names(cluster);

    cluster.root("env set --stack depot ROW=later -n east");
    wait_for_rows("east", "seed\neast\nlater\n");

    cluster.kubectl("-n east create quota small --hard persistentvolumeclaims=1");
    cluster.write("depot", &[("compose.yaml", &(depot + SECOND_VOLUME))]);
    assert_refused(deploy("-n east"), &["exceeded quota", "persistentvolumeclaims"]);
    deploy("-n west").expect_ok();

    cluster.root("rollback depot -n west");
    assert!(!cluster.kubectl("-n west get deployments -o name").contains("idle"));
    cluster.root("stack rm depot -n east");
    wait_for_rows("west", "seed\nwest\n");

    let remove = |name| cluster.world.pontoon("a", &["service", "rm", name, "-n", "west"]);
    assert_refused(remove("depot"), &["`pontoon stack rm depot -n west`"]);
    remove("depot_web").expect_ok();
    assert!(!cluster.kubectl("-n west get deployments -o name").contains("depot"));
    cluster.root("stack rm depot -n west");
}

/// The commands run on a computer without a daemon.
fn assert_commands_take_the_names(cluster: &Cluster) {
    cluster.add_user("erin", "--role edit --namespace east");
    let erin = |line: &str| cluster.pontoon_as("erin", Path::new("/"), line);
    let pod = cluster.task("east", "depot_web");
    wait_until("the role has reached her manager", || erin("ps -n east").ok.then_some(()));

    for name in ["depot", "depot_web"] {
        assert!(erin(&format!("ps {name} -n east")).expect_ok().out.contains(&pod));
        let rows = erin(&format!("exec {name} -n east -- cat /data/rows")).expect_ok().out;
        assert_eq!(rows, "seed\neast\n");
    }
}

fn assert_names(cluster: &Cluster) {
    let depots = |options: &[&str]| {
        let list = cluster.world.json("a", &[&["stack", "ls"], options].concat());
        let stacks = list["stacks"].as_array().unwrap().iter();
        let depots = stacks.filter(|stack| stack["name"] == "depot");
        json!(Vec::from_iter(depots.map(|stack| &stack["namespace"])))
    };
    assert_eq!(depots(&["-A"]), json!(NAMESPACES));
    assert_eq!(depots(&["-n", "west"]), json!(["west"]));
    assert_eq!(depots(&[]), json!([]));

    let stacks = cluster.docker("stack ls --format {{.Name}}");
    let stacks = Vec::from_iter(stacks.lines().filter(|name| name.contains("depot")));
    assert_eq!(stacks, ["east_depot", "west_depot"]);
    assert_eq!(cluster.docker("stack services east_depot --format {{.Name}}"), "east_depot_web\n");
}
