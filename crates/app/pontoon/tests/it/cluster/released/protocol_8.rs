//! The data of version 0.4.0, which has protocol 8: the objects of 0.3.0, those of its own
//! features, and a repository with one round of backups.

mod stack;

use std::fs::{self, File};
use std::process::Command;
use std::time::SystemTime;

use serde_json::{Value, json};

use super::protocol_6::{
    Release, Server, cron_job_quota_and_ingress, docker_network_secret_and_config, docker_service,
    exited_container, field_manager, file_in_the_volume, loaded_image, name_of_the_loaded_image,
    restore_backup, secrets_are_encrypted, service_account_and_user, stateful_set,
    unpack_data_directory,
};
use super::protocol_7::{custom_resource, files_in_named_volumes, policy_and_autoscaler, site};
use super::{
    NODE, original_server, run, secret_and_consul_key, server_at_original_address,
    the_store_is_intact_and_writable, unpack,
};
use crate::harness::scenario;
use crate::world::{CommandOutput, World, binary, wait_until};

const RELEASE: Release = Release {
    version: "0.4.0",
    prints: "pontoon 0.4.0\n",
    built_in_layer: "b57aed22d8a1d4ea930d87dabfc007ca539d159b0d01ad773fce3975b8f298ad",
    note_digest: "sha256:4eb66789c89d6945b8f93572aff6d85721ddc40b110a0077b637935d5ef6c984",
    secrets_key: "3d05de8f8224b316",
    // Five Secrets, the stack and its two deployments.
    secrets: 8,
};
/// The log of the first deployment's task, in the data directory.
const ARCHIVED_LOG: &str = "log-archive/default/notes_web/notes-web-b42c1a-dxmzb65hss-2b6np/\
                            1798684660297881867.notes-web-b42c1a";

scenario!(data_directory: || open_data_directory(&RELEASE, ARCHIVED_LOG) => [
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
    settings_and_channel,
    deployments_of_the_stack,
    archived_log,
    stack::it_keeps_its_task_and_its_names,
    stack::it_gets_grants_for_what_it_uses,
    stack::a_deployment_hides_its_variables
        (after deployments_of_the_stack, archived_log, stack::it_keeps_its_task_and_its_names),
    the_store_is_intact_and_writable,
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
    settings_and_channel,
    deployments_of_the_stack,
    the_store_is_intact_and_writable,
]);

scenario!(repository: || restore_repository(&RELEASE) => [
    secret_and_consul_key,
    secrets_are_encrypted,
    field_manager,
    cron_job_quota_and_ingress,
    service_account_and_user,
    file_in_the_volume,
    docker_network_secret_and_config,
    docker_service,
    loaded_image,
    custom_resource,
    policy_and_autoscaler,
    site,
    files_in_named_volumes,
    settings_and_channel,
    deployments_of_the_stack,
    stack::it_gets_grants_for_what_it_uses,
    stack::it_runs_and_rolls_back (after deployments_of_the_stack),
    the_store_is_intact_and_writable,
]);

pub(super) fn open_data_directory(release: &'static Release, archived_log: &str) -> Option<Server> {
    let world = original_server(|dir| {
        unpack_data_directory(release, dir);
        // The retention of a log begins with its last write.
        File::open(dir.join(archived_log)).unwrap().set_modified(SystemTime::now()).unwrap();
    })?;
    Some(Server { world, release })
}

/// Restores the cluster on an empty server, with nothing but the repository and its password.
pub(super) fn restore_repository(release: &'static Release) -> Option<Server> {
    let world = server_at_original_address(|_| {})?;
    let name = format!("{}.restic", release.version);
    restore_repository_with(&world, &name, &["--advertise-addr", "10.91.0.1"]);
    Some(Server { world, release })
}

/// Unpacks the repository `NAME.tgz`, and runs `backup restore` with these options.
pub(super) fn restore_repository_with(world: &World, name: &str, options: &[&str]) {
    let repository = world.machine_dir(NODE).join("repository");
    fs::create_dir(&repository).unwrap();
    unpack(name, &repository);
    wait_until("the daemon responds", || world.is_up(NODE).then_some(()));

    let mut restore = Command::new(binary());
    restore.arg("--run-dir").arg(world.run_dir(NODE)).args(["backup", "restore"]).arg(repository);
    restore.args(options).env("RESTIC_PASSWORD", "compat");
    let first = CommandOutput::from(restore.output().unwrap());
    if !first.ok {
        // These releases only backed up a host directory if it had a label.
        let text = format!("{}{}", first.out, first.err);
        let problems = text.split_once("is incomplete:\n\n").unwrap_or_else(|| panic!("{text}")).1;
        let mut problems = problems.lines().take_while(|line| !line.is_empty());
        assert!(problems.all(|line| line.trim_start().starts_with(super::PHOTOS_DIR)), "{text}");
        run(restore.arg("--allow-empty"));
    }

    world.wait_for_nodes(NODE, 1);
}

pub(super) fn settings_and_channel(world: &World) {
    let named = |list: &Value, name: &str| {
        let item = list.as_array().unwrap().iter().find(|item| item["name"] == name);
        item.unwrap_or_else(|| panic!("no {name} in {list}")).clone()
    };

    let settings = world.json(NODE, &["settings", "ls"]);
    assert_eq!(named(&settings["settings"], "encryption")["value"], "true");
    let channels = world.json(NODE, &["notify", "ls"]);
    assert_eq!(named(&channels["channels"], "ops")["type"], "webhook");
}

pub(super) fn deployments_of_the_stack(world: &World) {
    let history = world.json(NODE, &["stack", "history", "notes"]);

    let deployments = history["deployments"].as_array().unwrap().iter();
    let phases: Vec<Value> = deployments.map(|row| json!([row["number"], row["phase"]])).collect();
    assert_eq!(phases, [json!([1, "Succeeded"]), json!([2, "Succeeded"])], "{history}");
}

pub(super) fn archived_log(world: &World) {
    let search = ["logs", "notes", "--since", "2026-12-31T00:00Z", "--grep", "mode old"];
    wait_until("the search finds the line of the deleted task", || {
        world.pontoon(NODE, &search).out.contains("mode old").then_some(())
    });
}
