//! The data of version 0.5.0, which has protocol 9: the objects of 0.4.0, a stack in two
//! namespaces, a preview and registry credentials.

use pontoon_model::names::ANNOTATION_PINS;
use serde_json::{Value, json};

use super::protocol_6::{
    Release, Server, cron_job_quota_and_ingress, docker_network_secret_and_config, docker_service,
    exited_container, field_manager, file_in_the_volume, loaded_image, name_of_the_loaded_image,
    restore_backup, service_account_and_user, stateful_set,
};
use super::protocol_7::{custom_resource, files_in_named_volumes, policy_and_autoscaler, site};
use super::protocol_8::{
    archived_log, deployments_of_the_stack, open_data_directory, restore_repository,
    settings_and_channel,
};
use super::{
    NODE, object, secret_and_consul_key, the_next_protocol_replaces_no_pod,
    the_store_is_intact_and_writable, wait_for_site,
};
use crate::harness::scenario;
use crate::world::{World, wait_until};

const RELEASE: Release = Release {
    version: "0.5.0",
    prints: "pontoon 0.5.0\n",
    built_in_layer: "83c209a79ffbdff2efc5d34fcff70475d1accdb8e2afe8a46f9f9221e1747175",
    note_digest: "sha256:a3d26d1e25952142c3fb7e3bf60c51b07ea0987af82c51e5935feb2cdcb95f19",
    secrets_key: "c669609b0163864d",
    // Without the three of the preview, which expires.
    secrets: 23,
};
const ARCHIVED_LOG: &str = "log-archive/default/notes_web/notes-web-b42c1a-c2htrh8vqz-zlzv2/\
                            1798868542516939430.notes-web-b42c1a";
const NAMESPACES: [&str; 2] = ["default", "staging"];
/// The preview is erased on this day, a week after its deployment.
const PREVIEW_EXPIRES: &str = "2027-01-09T00:00Z";

scenario!(data_directory: || open_data_directory(&RELEASE, ARCHIVED_LOG) => [
    secret_and_consul_key,
    secrets_have_their_key,
    field_manager,
    cron_job_quota_and_ingress,
    service_account_and_user,
    docker_network_secret_and_config,
    docker_service,
    custom_resource,
    policy_and_autoscaler,
    site,
    settings_and_channel,
    deployments_of_the_stack,
    stacks_of_two_namespaces,
    preview,
    registry_credentials,
    stateful_set,
    file_in_the_volume,
    exited_container,
    loaded_image,
    files_in_named_volumes,
    archived_log,
    the_stacks_run_with_their_data,
    the_service_with_a_bind_mount_is_pinned,
    a_stack_rolls_back (after stacks_of_two_namespaces),
    the_store_is_intact_and_writable,
    the_next_protocol_replaces_no_pod,
]);

scenario!(backup: || restore_backup(&RELEASE) => [
    secret_and_consul_key,
    secrets_have_their_key,
    field_manager,
    cron_job_quota_and_ingress,
    service_account_and_user,
    docker_network_secret_and_config,
    docker_service,
    custom_resource,
    policy_and_autoscaler,
    site,
    settings_and_channel,
    deployments_of_the_stack,
    stacks_of_two_namespaces,
    preview,
    registry_credentials,
    stateful_set,
    name_of_the_loaded_image,
    the_store_is_intact_and_writable,
]);

scenario!(repository: || restore_repository(&RELEASE) => [
    secret_and_consul_key,
    secrets_have_their_key,
    field_manager,
    cron_job_quota_and_ingress,
    service_account_and_user,
    docker_network_secret_and_config,
    docker_service,
    custom_resource,
    policy_and_autoscaler,
    site,
    settings_and_channel,
    deployments_of_the_stack,
    stacks_of_two_namespaces,
    preview,
    registry_credentials,
    file_in_the_volume,
    loaded_image,
    files_in_named_volumes,
    the_stacks_run_with_their_data,
    the_store_is_intact_and_writable,
]);

pub(super) fn secrets_have_their_key(Server { world, release }: &Server) {
    let status = world.json(NODE, &["secrets-key", "status"]);
    assert_eq!(json!([status["current"], status["plainSecrets"]]), json!([release.secrets_key, 0]));
    assert!(status["keys"][0]["secrets"].as_u64() >= Some(release.secrets as u64), "{status}");
}

pub(super) fn stacks_of_two_namespaces(world: &World) {
    for namespace in NAMESPACES {
        let history = world.json(NODE, &["stack", "history", "wiki", "-n", namespace]);
        let rows = history["deployments"].as_array().unwrap().iter();
        let phases = Value::from_iter(rows.map(|row| json!([row["number"], row["phase"]])));
        assert_eq!(phases, json!([[1, "Succeeded"], [2, "Succeeded"]]), "{history}");
    }
}

fn preview(world: &World) {
    let has_expired = jiff::Timestamp::now() >= PREVIEW_EXPIRES.parse().unwrap();
    let previews = world.json(NODE, &["preview", "list", "--stack", "notes"]).to_string();
    assert!(previews.contains("preview.example"), "{previews}");
    assert!(previews.contains("notes-cart-8ada1d") || has_expired, "{previews}");
}

pub(super) fn registry_credentials(world: &World) {
    let listed = world.pontoon(NODE, &["registry", "ls"]).expect_ok().out;
    assert!(listed.contains("registry.example"), "{listed}");
}

pub(super) fn the_stacks_run_with_their_data(world: &World) {
    for namespace in NAMESPACES {
        assert_runs_with_its_data(world, namespace);
    }
}

pub(super) fn a_stack_rolls_back(world: &World) {
    assert_runs_with_its_data(world, "staging");
    world.pontoon(NODE, &["rollback", "wiki", "-n", "staging"]).expect_ok();
    assert_runs_with_its_data(world, "staging");
}

fn assert_runs_with_its_data(world: &World, namespace: &str) {
    wait_for_site(world, &format!("https://{namespace}.wiki.example/"), "copied");

    for (service, script, expected) in [
        ("wiki_web", "read row < /unnamed/table; echo $WORD $row", "from-a-file rows\n"),
        ("wiki_db", "read row < /db/table; echo $row", "rows\n"),
    ] {
        let exec = ["exec", "-n", namespace, service, "--", "sh", "-c", script];
        let result = wait_until(&format!("{service} runs"), || {
            Some(world.pontoon(NODE, &exec)).filter(|result| result.ok)
        });
        assert_eq!(result.out, expected, "{service} in {namespace}: {}", result.err);
    }
}

fn the_service_with_a_bind_mount_is_pinned(world: &World) {
    let path = "/apis/pontoon.io/v1/namespaces/default/stacks/wiki?showBookkeeping=true";
    let pins = wait_until("the stack has pins", || {
        object(world, path)["metadata"]["annotations"][ANNOTATION_PINS].as_str().map(str::to_owned)
    });
    let expected = json!({"wiki_web": {"nodes": [NODE], "data": [super::PHOTOS_DIR]}});
    assert_eq!(serde_json::from_str::<Value>(&pins).unwrap(), expected);
}
