//! The data of version 0.5.0, which has protocol 9: the objects of 0.4.0, a stack in two
//! namespaces, a preview and registry credentials.

use pontoon_model::bookkeeping::HIDDEN_BOOKKEEPING_PROTOCOL;
use pontoon_model::names::{ANNOTATION_ADDED_HOSTS, ANNOTATION_QUOTA_COUNTED};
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
    NODE, object, raise_protocol, secret_and_consul_key, the_store_is_intact_and_writable,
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
    a_stack_rolls_back (after stacks_of_two_namespaces),
    the_store_is_intact_and_writable,
    the_next_protocol_hides_bookkeeping_and_keeps_host_ownership,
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

fn secrets_have_their_key(Server { world, release }: &Server) {
    let status = world.json(NODE, &["secrets-key", "status"]);
    assert_eq!(json!([status["current"], status["plainSecrets"]]), json!([release.secrets_key, 0]));
    assert!(status["keys"][0]["secrets"].as_u64() >= Some(release.secrets as u64), "{status}");
}

fn stacks_of_two_namespaces(world: &World) {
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

fn registry_credentials(world: &World) {
    let listed = world.pontoon(NODE, &["registry", "ls"]).expect_ok().out;
    assert!(listed.contains("registry.example"), "{listed}");
}

fn the_stacks_run_with_their_data(world: &World) {
    for namespace in NAMESPACES {
        assert_runs_with_its_data(world, namespace);
    }
}

fn a_stack_rolls_back(world: &World) {
    assert_runs_with_its_data(world, "staging");
    world.pontoon(NODE, &["rollback", "wiki", "-n", "staging"]).expect_ok();
    assert_runs_with_its_data(world, "staging");
}

fn assert_runs_with_its_data(world: &World, namespace: &str) {
    let url = format!("https://{namespace}.wiki.example/");
    let curl = ["curl", "-sk", "-m5", "--noproxy", "*", "--connect-to", "::10.91.0.1:", &url];
    wait_until(&format!("{url} serves the copied directory"), || {
        (world.run_inside(NODE, &curl).out.trim_end() == "copied").then_some(())
    });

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

fn the_next_protocol_hides_bookkeeping_and_keeps_host_ownership(world: &World) {
    const INGRESS: &str = "/apis/networking.k8s.io/v1/namespaces/shop/ingresses/shop";
    const QUOTA: &str = "/api/v1/namespaces/shop/resourcequotas/small";
    let annotation =
        |path: &str, name: &str| object(world, path)["metadata"]["annotations"][name].clone();
    // The host belongs to the younger Ingress `site`, as long as this one's record is kept.
    let replace_ingress = || {
        let mut spec = object(world, INGRESS)["spec"].clone();
        spec["rules"][0]["host"] = json!("site.example");
        let body = json!({"metadata": {"name": "shop"}, "spec": spec});
        let (code, response) = world.api_request(NODE, "PUT", INGRESS, &body).unwrap();
        assert_eq!(code, 200, "{response}");
    };
    replace_ingress();
    let added_hosts = annotation(INGRESS, ANNOTATION_ADDED_HOSTS);
    assert!(added_hosts.is_string() && annotation(QUOTA, ANNOTATION_QUOTA_COUNTED).is_string());

    raise_protocol(world, HIDDEN_BOOKKEEPING_PROTOCOL);
    assert_eq!(annotation(INGRESS, ANNOTATION_ADDED_HOSTS), Value::Null);
    assert_eq!(annotation(QUOTA, ANNOTATION_QUOTA_COUNTED), Value::Null);
    replace_ingress();
    let stored = format!("{INGRESS}?showBookkeeping=true");
    assert_eq!(annotation(&stored, ANNOTATION_ADDED_HOSTS), added_hosts);
}
