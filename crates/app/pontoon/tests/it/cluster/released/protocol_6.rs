//! The data of version 0.2.0, which has protocol 6. Later releases have the same objects.

use std::fs;
use std::ops::Deref;
use std::os::unix::net::UnixStream;
use std::path::Path;

use serde_json::{Value, json};

use super::{
    NODE, data_file, object, original_server, restore_command, run, secret_and_consul_key,
    the_store_is_intact_and_writable, unpack, wait_for_running_pods,
};
use crate::api::send_request;
use crate::harness::scenario;
use crate::world::{WAIT_TIMEOUT, World, binary, pod_in_response, text, wait_until};

const RELEASE: Release = Release {
    version: "0.2.0",
    prints: "pontoon 0.1.0\n",
    built_in_layer: "896d3f7bb9b24e0478419fd554974d01cc019a9fae5de20f42a0d08f69d428ba",
    note_digest: "sha256:46ea5fbf6cd4459ae50adf15ecd5571afd99f532f48c5f08b7995d5ebdfb0ac8",
    secrets_key: "2783662dff118b55",
    secrets: 2,
};

/// What differs between the releases that have this data.
pub(super) struct Release {
    pub version: &'static str,
    /// The output of its `--version`.
    pub prints: &'static str,
    /// The layer of its built-in image, which is left out of the archive.
    pub built_in_layer: &'static str,
    /// The manifest of the image `note:1`.
    pub note_digest: &'static str,
    /// The id of the key that encrypts Secrets, and their number.
    pub secrets_key: &'static str,
    pub secrets: usize,
}

/// A server with the data of a release.
pub(super) struct Server {
    pub world: World,
    pub release: &'static Release,
}

impl Deref for Server {
    type Target = World;

    fn deref(&self) -> &World {
        &self.world
    }
}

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
    the_store_is_intact_and_writable,
]);

pub(super) fn open_data_directory(release: &'static Release) -> Option<Server> {
    let world = original_server(|dir| unpack_data_directory(release, dir))?;
    Some(Server { world, release })
}

/// An empty layer takes the place of the built-in image.
pub(super) fn unpack_data_directory(release: &Release, dir: &Path) {
    unpack(release.version, dir);

    let layer = dir.join("images/layers").join(release.built_in_layer);
    fs::create_dir_all(layer.join("fs")).unwrap();
    let record = json!({"diff": format!("sha256:{}", release.built_in_layer), "size": 0});
    fs::write(layer.join("layer.json"), record.to_string()).unwrap();
}

/// Restores the backup with nothing but the key of the Secrets.
pub(super) fn restore_backup(release: &'static Release) -> Option<Server> {
    let world = original_server(|dir| {
        let original = tempfile::tempdir().unwrap();
        unpack(release.version, original.path());
        let backup = data_file(&format!("{}.snap", release.version));
        let mut restore = restore_command(binary(), &backup, NODE, dir);
        run(restore.arg("--secrets-keys").arg(original.path().join("secrets.keys")));
    })?;
    Some(Server { world, release })
}

pub(super) fn secrets_are_encrypted(Server { world, release }: &Server) {
    let status = world.json(NODE, &["secrets-key", "status"]);
    assert_eq!(status["current"], release.secrets_key, "{status}");
    assert_eq!(
        (&status["keys"][0]["secrets"], &status["plainSecrets"]),
        (&json!(release.secrets), &json!(0))
    );
}

pub(super) fn field_manager(world: &World) {
    let settings = object(world, "/api/v1/namespaces/shop/configmaps/settings");
    assert_eq!(settings["data"], json!({"colour": "blue"}));
    let owner = &settings["metadata"]["managedFields"][0];
    assert_eq!((&owner["manager"], &owner["operation"]), (&json!("owner"), &json!("Apply")));
    assert_eq!(owner["fieldsV1"], json!({"f:data": {"f:colour": {}}}));
}

pub(super) fn cron_job_quota_and_ingress(world: &World) {
    let cron_job = object(world, "/apis/batch/v1/namespaces/shop/cronjobs/nightly");
    assert_eq!(cron_job["spec"]["schedule"], "0 3 * * *");
    let quota = object(world, "/api/v1/namespaces/shop/resourcequotas/small");
    assert_eq!(quota["spec"]["hard"], json!({"pods": "20"}));
    let ingress = object(world, "/apis/networking.k8s.io/v1/namespaces/shop/ingresses/shop");
    let rule = &ingress["spec"]["rules"][0];
    assert_eq!(rule["host"], "shop.example");
    assert_eq!(rule["http"]["paths"][0]["backend"]["service"]["name"], "db");
}

pub(super) fn service_account_and_user(world: &World) {
    object(world, "/api/v1/namespaces/shop/serviceaccounts/robot");
    let rbac = "/apis/rbac.authorization.k8s.io/v1";
    let binding = object(world, &format!("{rbac}/namespaces/shop/rolebindings/robot"));
    assert_eq!(binding["roleRef"]["name"], "view");
    let may = |user: &str, verb: &str| {
        let attributes = json!({"namespace": "shop", "resource": "pods", "verb": verb});
        let review = json!({
            "apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview",
            "spec": {"user": user, "resourceAttributes": attributes},
        });
        let path = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
        world.api_create(NODE, path, &review)["status"]["allowed"] == true
    };
    for user in ["system:serviceaccount:shop:robot", "anna"] {
        assert!(may(user, "list") && !may(user, "delete"), "{user}");
    }
    assert!(!may("stranger", "list"));
    let users = world.json(NODE, &["user", "ls"]);
    assert_eq!(users["users"][0]["name"], "anna", "{users}");
    assert_eq!(users["users"][0]["roles"], json!([{"name": "view", "namespace": null}]));
}

pub(super) fn stateful_set(world: &World) {
    let set = object(world, "/apis/apps/v1/namespaces/shop/statefulsets/db");
    assert_eq!(set["spec"]["volumeClaimTemplates"][0]["metadata"]["name"], "data");
    let claim = object(world, "/api/v1/namespaces/shop/persistentvolumeclaims/data-db-0");
    assert_eq!(claim["status"]["phase"], "Bound");
    let name = text(&claim["spec"]["volumeName"]);
    let volume = object(world, &format!("/api/v1/persistentvolumes/{name}"));
    assert_eq!(volume["spec"]["local"]["path"], format!("{}/volumes/{name}/data", super::DATA_DIR));
}

pub(super) fn file_in_the_volume(world: &World) {
    wait_for_running_pods(world, "shop", "db-0", 1);
    let archive = world.pontoon(NODE, &["volume", "export", "data-db-0", "-n", "shop"]).expect_ok();
    assert_eq!(file_in_archive(&archive.out, "table"), "rows\n");
}

pub(super) fn docker_network_secret_and_config(world: &World) {
    let network = docker_json(world, "/networks/demo-network");
    assert_eq!(network["Driver"], "overlay");
    assert_eq!(network["IPAM"]["Config"][0]["Subnet"], "192.168.10.0/24");
    assert_eq!(docker_json(world, "/secrets/word")["Spec"]["Name"], "word");
    assert_eq!(docker_json(world, "/configs/note")["Spec"]["Data"], "cGxhaW4K", "`plain`");
}

pub(super) fn docker_service(world: &World) {
    let spec = &docker_json(world, "/services/web")["Spec"];
    assert_eq!(spec["Labels"], json!({"team": "blue"}));
    assert_eq!(spec["Mode"]["Replicated"]["Replicas"], 2);
    assert_eq!(spec["EndpointSpec"]["Ports"][0]["PublishedPort"], 8080);
    wait_for_running_pods(world, "default", "web-", 2);
    let request = [binary().to_str().unwrap(), "hello", "get", "http://10.91.0.1:8080/"];
    wait_until("a task responds at the published port", || {
        pod_in_response(world.run_inside(NODE, &request).out.lines().next()?)
    });
    // Only a task can read a secret.
    let task = wait_until("both tasks are in the network", || {
        let network = docker_json(world, "/networks/demo-network");
        let tasks = network["Containers"].as_object().filter(|tasks| tasks.len() == 2)?;
        tasks.keys().next().cloned()
    });
    assert_eq!(file_in_container(world, &task, "/run/secrets/word"), "hush\n");
    assert_eq!(file_in_container(world, &task, "/note"), "plain\n");
}

pub(super) fn exited_container(Server { world, release }: &Server) {
    let container = docker_json(world, "/containers/done/json");
    let state = &container["State"];
    assert_eq!((&state["Status"], &state["ExitCode"]), (&json!("exited"), &json!(0)));
    let log = docker(world, "/containers/done/logs?stdout=1");
    assert!(log.ends_with(release.prints), "{log:?}");
    assert_eq!(file_in_container(world, "done", "/made"), "loaded\n");
    let mount = &container["Mounts"][0];
    assert_eq!((&mount["Name"], &mount["Destination"]), (&json!("files"), &json!("/f")));
    assert_eq!(docker_json(world, "/volumes/files")["Mountpoint"], mount["Source"]);
    assert_eq!(file_in_container(world, "done", "/f/a"), "loaded\n");
}

pub(super) fn loaded_image(Server { world, release }: &Server) {
    // By then the node has compared its images with the cluster's list.
    wait_for_running_pods(world, "default", "web-", 2);
    let images = world.json(NODE, &["image", "ls"]);
    let note = images["images"].as_array().unwrap().iter().find(|i| i["reference"] == "note:1");
    assert_eq!(note.map(|image| &image["digest"]), Some(&json!(release.note_digest)), "{images}");
    let config = json!({"Image": "note:1", "Cmd": ["/note"]}).to_string();
    docker_request(world, "POST", "/containers/create?name=reader", &config);
    assert_eq!(file_in_container(world, "reader", "/note"), "loaded\n");
}

/// A backup has only the name. No command lists names without an image, but they can be removed.
pub(super) fn name_of_the_loaded_image(world: &World) {
    let remove = |name: &str| world.pontoon(NODE, &["image", "rm", name, "--yes"]);
    let error = remove("note:2").expect_error();
    assert!(error.contains("note:2"), "{error}");
    wait_until("the cluster knows the image", || remove("note:1").ok.then_some(()));
}

/// Sends a request to Docker's API, which must succeed, and returns the body of the response.
#[track_caller]
fn docker_request(world: &World, method: &str, path: &str, body: &str) -> String {
    let stream = UnixStream::connect(world.run_dir(NODE).join("docker.sock")).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let (code, response) = send_request(stream, "docker", method, path, body).unwrap();
    assert!(matches!(code, 200 | 201), "{path}: {code} {response}");
    response
}

#[track_caller]
fn docker(world: &World, path: &str) -> String {
    docker_request(world, "GET", path, "")
}

#[track_caller]
pub(super) fn docker_json(world: &World, path: &str) -> Value {
    serde_json::from_str(&docker(world, path)).unwrap()
}

/// The content of a file, as `docker cp` gets it.
#[track_caller]
pub(super) fn file_in_container(world: &World, container: &str, path: &str) -> String {
    let archive = docker(world, &format!("/containers/{container}/archive?path={path}"));
    file_in_archive(&archive, path.rsplit('/').next().unwrap())
}

/// The content of the short text file with this name in a tar archive: the block after its header.
#[track_caller]
fn file_in_archive(archive: &str, name: &str) -> String {
    let until_zero = |block: &[u8]| {
        String::from_utf8_lossy(block.split(|byte| *byte == 0).next().unwrap()).into_owned()
    };
    let mut blocks = archive.as_bytes().chunks(512).map(until_zero);
    blocks.find(|path| path.rsplit('/').next() == Some(name));
    blocks.next().unwrap_or_else(|| panic!("the archive has no file {name}"))
}
