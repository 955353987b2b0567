//! The stack `notes`, which is older than grants, and has its variable in plain text.

use serde_json::{Value, json};

use crate::cluster::released::{NODE, object};
use crate::harness::require;
use crate::world::{World, is_ready, text, wait_until};

/// The names in Kubernetes of its service and of that service's ReplicaSets, and its pod's UID.
const WORKLOAD: &str = "notes-web-b42c1a";
const REPLICA_SETS: [&str; 2] = ["notes-web-b42c1a-dxmzb65hss", "notes-web-b42c1a-wsbrpgcnx4"];
const POD_UID: &str = "7eb2a548-ea12-49aa-8eba-e6fbd1527abd";

const APPS: &str = "/apis/apps/v1/namespaces/default";
const PODS: &str = "/api/v1/namespaces/default/pods";
const STACK: &str = "/apis/pontoon.io/v1/namespaces/default/stacks/notes";

/// The objects of the stack's service in a list.
fn own(world: &World, list: &str) -> Vec<Value> {
    let mut items = object(world, list)["items"].as_array().unwrap().clone();
    items.retain(|item| text(&item["metadata"]["name"]).starts_with(WORKLOAD));
    items
}

fn metadata(world: &World, list: &str, field: &str) -> Vec<String> {
    own(world, list).iter().map(|item| text(&item["metadata"][field])).collect()
}

fn wait_for_page(world: &World, page: &str) {
    let curl = require("curl");
    let request =
        [curl.to_str().unwrap(), "-s", "--max-time", "5", "--noproxy", "*", "10.91.0.1:8081"];
    wait_until(&format!("the stack serves `{page}`"), || {
        (world.run_inside(NODE, &request).out.trim_end() == page).then_some(())
    });
}

/// Waits until the stack serves a page, and checks its task's variable and its volume.
fn wait_for_version(world: &World, page: &str, mode: &str) {
    wait_for_page(world, page);
    let pod = wait_until("the task is ready", || own(world, PODS).into_iter().find(is_ready));
    let pod = text(&pod["metadata"]["name"]);
    let shown = world.pontoon(NODE, &["exec", &pod, "--", "sh", "-c", "echo $MODE"]).expect_ok();
    assert_eq!(shown.out.trim_end(), mode);

    let archive = world.pontoon(NODE, &["volume", "export", "notes_pages"]).expect_ok().out;
    assert!(archive.contains("table") && archive.contains("rows\n"));
}

/// Whether a workload, a revision or a task has the value of `MODE`.
fn has_plain_value(world: &World) -> bool {
    let of_apps = ["deployments", "replicasets", "controllerrevisions"];
    let lists = of_apps.map(|kind| format!("{APPS}/{kind}")).into_iter().chain([PODS.to_owned()]);
    let all = Value::from_iter(lists.flat_map(|list| own(world, &list))).to_string();
    ["\"live\"", "\"old\"", "=live", "=old", "\\\"live\\", "\\\"old\\"]
        .iter()
        .any(|value| all.contains(value))
}

pub(super) fn it_keeps_its_task_and_its_names(world: &World) {
    // With its grants, the leader has done all that it does to an old stack.
    it_gets_grants_for_what_it_uses(world);
    wait_for_version(world, "second", "live");
    assert_eq!(metadata(world, PODS, "uid"), [POD_UID]);
    assert_eq!(metadata(world, &format!("{APPS}/replicasets"), "name"), REPLICA_SETS);

    let docker = |args: &[&str]| world.docker(NODE, args).expect_ok().out;
    assert_eq!(docker(&["stack", "ls", "--format", "{{.Name}} {{.Services}}"]), "notes 1\n");
    let services = docker(&["service", "ls", "--format", "{{.Name}}"]);
    assert!(services.lines().any(|name| name == "notes_web"), "{services}");
    assert_eq!(metadata(world, &format!("{APPS}/deployments"), "name"), [WORKLOAD]);

    let stack = &world.json(NODE, &["stack", "ls"])["stacks"][0];
    assert_eq!(
        json!([stack["name"], stack["state"], stack["latest"]]),
        json!(["notes", "Succeeded", 2])
    );
}

pub(super) fn it_gets_grants_for_what_it_uses(world: &World) {
    let grants = wait_until("the stack has grants", || {
        world.api_get(NODE, STACK)?["spec"]["grants"].as_array().cloned()
    });
    assert_eq!(grants, ["domain=*", "port=*"]);
}

pub(super) fn a_deployment_hides_its_variables(world: &World) {
    assert!(has_plain_value(world));
    world.pontoon(NODE, &["stack", "redeploy", "notes"]).expect_ok();
    wait_for_version(world, "second", "live");
    wait_until("no revision has the value", || (!has_plain_value(world)).then_some(()));

    // A version from before the conversion is converted, too.
    world.pontoon(NODE, &["rollback", "notes", "--to", "1"]).expect_ok();
    wait_for_version(world, "first", "live");
    assert!(!has_plain_value(world));
}

/// A rollback needs the first deployment's file, variables and built image.
pub(super) fn it_runs_and_rolls_back(world: &World) {
    wait_for_version(world, "second", "live");

    world.pontoon(NODE, &["rollback", "notes", "--exact"]).expect_ok();
    wait_for_version(world, "first", "old");
}
