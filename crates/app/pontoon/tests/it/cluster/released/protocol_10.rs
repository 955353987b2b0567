//! The data of version 0.6.0, which has protocol 10: the objects of 0.5.0, a stack with a database
//! and project volumes, and a separate repository with a point-in-time archive.

use std::path::PathBuf;

use serde_json::{Value, json};

use super::protocol_6::{
    Release, cron_job_quota_and_ingress, docker_network_secret_and_config, docker_service,
    exited_container, field_manager, file_in_the_volume, loaded_image, name_of_the_loaded_image,
    restore_backup, service_account_and_user, stateful_set,
};
use super::protocol_7::{custom_resource, files_in_named_volumes, policy_and_autoscaler, site};
use super::protocol_8::{
    archived_log, deployments_of_the_stack, open_data_directory, restore_repository,
    restore_repository_with, settings_and_channel,
};
use super::protocol_9::{
    a_stack_rolls_back, registry_credentials, secrets_have_their_key, stacks_of_two_namespaces,
    the_stacks_run_with_their_data,
};
use super::{
    NODE, object, secret_and_consul_key, the_next_protocol_replaces_no_pod,
    the_store_is_intact_and_writable, wait_for_site,
};
use crate::cluster::kubectl::split_words;
use crate::harness::{scenario, skip};
use crate::world::{World, machines, wait_until};

const RELEASE: Release = Release {
    version: "0.6.0",
    prints: "pontoon 0.6.0\n",
    built_in_layer: "a33a9d86c09565b4a6cccb77169401196ca5be62115265c9e935fb9a111793b2",
    note_digest: "sha256:8c3183c1125c82712ac0950604983c4b7245a02e75ac87aa7d152464bcaec608",
    secrets_key: "3ca9ea2c2529e6a9",
    secrets: 36,
};
const ARCHIVED_LOG: &str = "log-archive/default/notes_web/notes-web-b42c1a-s26nqtbfcq-bb98c/\
                            1799155467885094942.notes-web-b42c1a";
/// In the point-in-time archive, the row `early` was committed before this time, and `late` after.
const BETWEEN_THE_ROWS: &str = "2027-01-05T19:44:14Z";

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
    dns_record,
    deployments_of_the_stack,
    stacks_of_two_namespaces,
    preview,
    registry_credentials,
    changes_made_by_commands,
    host_access_needs_a_grant_in_the_rollback_window,
    stateful_set,
    file_in_the_volume,
    exited_container,
    loaded_image,
    files_in_named_volumes,
    archived_log,
    the_notes_run_with_their_data,
    the_stacks_run_with_their_data,
    the_diary_runs_with_its_data,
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
    dns_record,
    deployments_of_the_stack,
    stacks_of_two_namespaces,
    preview,
    registry_credentials,
    changes_made_by_commands,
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
    dns_record,
    deployments_of_the_stack,
    stacks_of_two_namespaces,
    preview,
    registry_credentials,
    changes_made_by_commands,
    file_in_the_volume,
    loaded_image,
    files_in_named_volumes,
    the_notes_run_with_their_data,
    the_stacks_run_with_their_data,
    the_diary_runs_with_its_data,
    the_store_is_intact_and_writable,
]);

scenario!(point_in_time_archive: restore_to_a_time => [only_the_earlier_row_is_restored]);

fn dns_record(world: &World) {
    let settings = world.json(NODE, &["settings", "ls"]);
    let mut settings = settings["settings"].as_array().unwrap().iter();
    let records = settings.find(|setting| setting["name"] == "dns-records").unwrap();
    assert_eq!(records["value"], "nas.lan=192.0.2.5");
}

fn preview(world: &World) {
    let listed = world.json(NODE, &["preview", "list", "--stack", "notes"]);
    assert_eq!(listed["previews"][0]["stack"], "notes-cart-8ada1d", "{listed}");
}

fn changes_made_by_commands(world: &World) {
    let stack = object(world, "/apis/pontoon.io/v1/namespaces/default/stacks/diary");
    let version = &stack["spec"]["version"];
    assert_eq!(version["variables"], json!({"TOKEN": "hush"}));
    assert_eq!(version["controls"]["databases"]["redis"]["data"]["image"], "redis:7.0");
    let clerk = object(world, "/apis/apps/v1/namespaces/default/deployments/diary-clerk-0b8e06");
    assert_eq!(clerk["spec"]["replicas"], 2);

    let history = world.json(NODE, &["stack", "history", "diary"]);
    let phases = history["deployments"].as_array().unwrap().iter().map(|row| row["phase"].clone());
    assert_eq!(Value::from_iter(phases), Value::from(vec!["Succeeded"; 4]), "{history}");
}

fn host_access_needs_a_grant_in_the_rollback_window(world: &World) {
    world.pontoon(NODE, &["user", "add", "ann", "--role", "edit", "-n", "default"]).expect_ok();
    let line = "--as ann run root --image a --privileged --dry-run=server";
    let kubectl = world.kubectl_command(NODE, &split_words(line));
    // Only the machine itself reaches its address.
    let words = [kubectl.get_program()].into_iter().chain(kubectl.get_args());
    let words = Vec::from_iter(words.map(|word| word.to_str().unwrap()));
    wait_until("the exceptions are stored", || {
        world.run_inside(NODE, &words).err.contains("privilege=privileged").then_some(())
    });

    // The stack `wiki` has the grant for its host path.
    let listed = world.json(NODE, &["user", "host-access"]);
    assert!(!listed.to_string().contains("wiki"), "{listed}");
}

/// Waits until a command succeeds, and returns its output.
fn output_of(world: &World, command: &[&str]) -> String {
    let what = format!("`{}` succeeds", command.join(" "));
    wait_until(&what, || Some(world.pontoon(NODE, command)).filter(|result| result.ok)).out
}

fn the_notes_run_with_their_data(world: &World) {
    let script = "echo $MODE $(cat /www/index.html) $(cat /p/table)";
    let shown = output_of(world, &["exec", "notes_web", "--", "sh", "-c", script]);
    assert_eq!(shown, "live second rows\n");
}

fn the_diary_runs_with_its_data(world: &World) {
    wait_for_site(world, "https://diary.example/first", "seeded");
    wait_for_site(world, "https://diary.example/table", "rows");

    let script = "cat /conf/mode; touch /conf/new 2>/dev/null || echo read-only";
    let shown = output_of(world, &["exec", "diary_web", "--", "sh", "-c", script]);
    assert_eq!(shown, "plain\nread-only\n");

    let get = ["db", "connect", "redis", "--stack", "diary", "--", "get", "table"];
    assert_eq!(output_of(world, &get), "rows\n");
}

/// The repository has no images, to keep it small.
fn restore_to_a_time() -> Option<World> {
    let Some(archives) = std::env::var_os("PONTOON_IMAGES").map(PathBuf::from) else {
        skip("the images are missing: `cargo xtask test` makes them, or PONTOON_IMAGES names them")
    };
    let world = machines(&[NODE])?;
    let image = archives.join("postgres.tar");
    world.pontoon(NODE, &["image", "load", image.to_str().unwrap()]).expect_ok();

    let address = world.address(NODE).to_string();
    let options = ["--time", BETWEEN_THE_ROWS, "--advertise-addr", &address];
    restore_repository_with(&world, "0.6.0.postgres.restic", &options);
    Some(world)
}

fn only_the_earlier_row_is_restored(world: &World) {
    let query = ["db", "connect", "postgres", "--stack", "shop", "--", "-qAtc", "table notes"];
    assert_eq!(output_of(world, &query), "early\n");
}
