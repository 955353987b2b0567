//! The data of version 0.3.0, which has protocol 7: the objects of 0.2.0, and those of its own
//! features.

use serde_json::{Value, json};

use super::protocol_6::{
    Release, cron_job_quota_and_ingress, docker_json, docker_network_secret_and_config,
    docker_service, exited_container, field_manager, file_in_container, file_in_the_volume,
    loaded_image, name_of_the_loaded_image, open_data_directory, restore_backup,
    secrets_are_encrypted, service_account_and_user, stateful_set,
};
use super::{
    NODE, object, secret_and_consul_key, the_store_is_intact_and_writable, wait_for_running_pods,
};
use crate::harness::{require, scenario};
use crate::world::{World, pod_in_response, text, wait_until};

const RELEASE: Release = Release {
    version: "0.3.0",
    prints: "pontoon 0.3.0\n",
    built_in_layer: "c44053428f557d10ff9e4c97eb73d3c2eedf93309b28212d332b07da46aaf134",
    note_digest: "sha256:aaa06fdd745a2e632e5a1925c1bae9bdc93b67dafe052fdb251f4de5ca5d360c",
    secrets_key: "061d2a26c6dc05c9",
    secrets: 3,
};

scenario!(data_directory: || open_data_directory(&RELEASE) => [
    secret_and_consul_key,
    secrets_are_encrypted,
    field_manager,
    cron_job_quota_and_ingress,
    service_account_and_user,
    stateful_set,
    file_in_the_volume,
    docker_network_secret_and_config,
    docker_service,
    exited_container,
    loaded_image,
    custom_resource,
    policy_and_autoscaler,
    site,
    files_in_named_volumes,
    the_store_is_intact_and_writable,
    named_volumes_get_claims_in_place,
]);

scenario!(backup: || restore_backup(&RELEASE) => [
    secret_and_consul_key,
    secrets_are_encrypted,
    field_manager,
    cron_job_quota_and_ingress,
    service_account_and_user,
    stateful_set,
    docker_network_secret_and_config,
    docker_service,
    name_of_the_loaded_image,
    custom_resource,
    policy_and_autoscaler,
    site,
    the_store_is_intact_and_writable,
]);

pub(super) fn custom_resource(world: &World) {
    let boats = "/apis/shop.example/v1/namespaces/shop/boats";
    let red = wait_until("the kind is served", || {
        world.api_get(NODE, &format!("{boats}/red")).filter(|boat| boat["kind"] == "Boat")
    });
    assert_eq!(red["spec"]["seats"], 4);

    let seatless = json!({
        "apiVersion": "shop.example/v1", "kind": "Boat",
        "metadata": {"name": "raft"}, "spec": {"seats": 0},
    });
    let (code, response) = world.api_request(NODE, "POST", boats, &seatless).unwrap();
    assert_eq!(code, 422, "the definition's rule holds: {response}");
}

pub(super) fn policy_and_autoscaler(world: &World) {
    let policy = object(world, "/apis/networking.k8s.io/v1/namespaces/shop/networkpolicies/closed");
    assert_eq!(policy["spec"]["policyTypes"], json!(["Ingress"]));
    let autoscaler =
        object(world, "/apis/autoscaling/v2/namespaces/shop/horizontalpodautoscalers/db");
    assert_eq!(autoscaler["spec"]["maxReplicas"], 1);
}

pub(super) fn site(world: &World) {
    let curl = require("curl");
    wait_for_running_pods(world, "default", "site-", 1);

    let request = [curl.to_str().unwrap(), "-sk", "--max-time", "5", "--noproxy", "*"];
    let target = ["--resolve", "site.example:443:10.91.0.1", "https://site.example/"];
    wait_until("the proxy serves the site", || {
        let response = world.run_inside(NODE, &[&request[..], &target].concat());
        pod_in_response(response.out.lines().next()?)
    });
}

pub(super) fn files_in_named_volumes(world: &World) {
    assert_eq!(file_in_container(world, "done", "/f/table"), "rows\n");

    wait_for_running_pods(world, "default", "keeper-", 1);
    let service = docker_json(world, "/services/keeper");
    let mount = &service["Spec"]["TaskTemplate"]["ContainerSpec"]["Mounts"][0];
    assert_eq!(mount["Source"], "kept");
    let task = wait_until("the task is listed", || {
        let containers = docker_json(world, "/containers/json");
        let is_keeper = |task: &&Value| task["Labels"]["com.docker.swarm.service.name"] == "keeper";
        containers.as_array()?.iter().find(is_keeper)?["Id"].as_str().map(str::to_owned)
    });
    let path = format!("{}/table", mount["Target"].as_str().unwrap());
    assert_eq!(file_in_container(world, &task, &path), "rows\n");
}

fn named_volumes_get_claims_in_place(world: &World) {
    let named = || {
        let listed = world.json_or_null(NODE, &["volume", "ls"]);
        let volumes = listed["volumes"].as_array().into_iter().flatten();
        let named = volumes.filter(|volume| volume["docker"] == true && volume["node"] == NODE);
        named.map(|volume| text(&volume["name"])).collect::<Vec<_>>()
    };
    wait_until("both volumes are listed", || (named() == ["files", "kept"]).then_some(()));
    let archive = world.pontoon(NODE, &["volume", "export", "kept"]).expect_ok().out;
    assert!(archive.contains("table") && archive.contains("rows\n"));
    assert_eq!(file_in_container(world, "done", "/f/table"), "rows\n");
}
