//! A registry that requires a password: only pods with the pull secret can pull images from it.

mod outage;
mod stacks;
mod updates;

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::Child;

use serde_json::Value;

use super::{Kubectl, assert_contains};
use crate::harness::{require, scenario};
use crate::world::{CommandOutput, World, in_network, machines_with_variable, text, wait_until};

/// The program of the registry, from Debian's package of this name. It runs inside the machine.
const REGISTRY_PROGRAM: &str = "docker-registry";
const REGISTRY_ADDRESS: &str = "127.0.0.1:5000";
/// The image in the registry.
const IMAGE: &str = "127.0.0.1:5000/team/box:1";
/// The user `me` with the password `open sesame`, as bcrypt.
const HTPASSWD: &str = "me:$2y$04$abcdefghijklmnopqrstuu/LVz6MZlItEy42I2juLihZ66HnQx/cy\n";

/// The manifest of a pod with [`IMAGE`] and this `imagePullPolicy`. Its spec names no pull secret.
fn pod(name: &str, pull_policy: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec:\n  terminationGracePeriodSeconds: 1\n  containers:\n  - {{name: main, image: '{IMAGE}', imagePullPolicy: {pull_policy}, command: [sleep, '1000']}}\n"
    )
}

/// The same as [`pod`], with the pull secret `key`.
fn pod_with_secret(name: &str, pull_policy: &str) -> String {
    pod(name, pull_policy) + "  imagePullSecrets: [{name: key}]\n"
}

/// Copies an image from `image_store`, a machine's directory, to `registry_dir`, as `team/box:1`.
/// In both, the files of an image are named by their digests. The registry also has a repository
/// with a `link` file, which contains the digest, for each layer, manifest and tag:
///
/// ```text
/// blobs/sha256/12/1234…/data
/// repositories/team/box/_layers/sha256/1234…/link
/// repositories/team/box/_manifests/revisions/sha256/5678…/link
/// repositories/team/box/_manifests/tags/1/current/link
/// ```
fn fill_registry(registry_dir: &Path, image_store: &Path, manifest_digest: &str) {
    let repository = registry_dir.join("docker/registry/v2/repositories/team/box");
    let write_link = |dir: &str, digest: &str| {
        let dir = repository.join(dir);
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join("link"), digest).unwrap();
    };
    let copy_blob = |digest: &str| -> Vec<u8> {
        let hex = digest.strip_prefix("sha256:").unwrap();
        let bytes = fs::read(image_store.join("blobs/sha256").join(hex)).unwrap();
        let blob_dir =
            registry_dir.join("docker/registry/v2/blobs/sha256").join(&hex[..2]).join(hex);
        fs::create_dir_all(&blob_dir).unwrap();
        fs::write(blob_dir.join("data"), &bytes).unwrap();
        bytes
    };
    let manifest: Value = serde_json::from_slice(&copy_blob(manifest_digest)).unwrap();
    let layers = manifest["layers"].as_array().unwrap();
    for blob in layers.iter().chain([&manifest["config"]]) {
        let digest = text(&blob["digest"]);
        copy_blob(&digest);
        let hex = digest.strip_prefix("sha256:").unwrap();
        write_link(&format!("_layers/sha256/{hex}"), &digest);
    }
    let manifest_hex = manifest_digest.strip_prefix("sha256:").unwrap();
    write_link(&format!("_manifests/revisions/sha256/{manifest_hex}"), manifest_digest);
    write_link("_manifests/tags/1/current", manifest_digest);
    write_link(&format!("_manifests/tags/1/index/sha256/{manifest_hex}"), manifest_digest);
}

scenario!(registry: set_up => [
    a_manual_pull_needs_the_password,
    a_pod_needs_a_pull_secret,
    a_service_account_provides_the_secret (after a_pod_needs_a_pull_secret),
    plain_http_stays_allowed_after_a_restart,
    stacks::a_login_serves_only_its_namespace,
    stacks::a_wrong_image_changes_no_service (after stacks::a_login_serves_only_its_namespace),
    stacks::a_commit_is_built_with_the_login (after stacks::a_login_serves_only_its_namespace),
    stacks::deploy_stores_the_clients_login,
    stacks::deploy_runs_a_credential_helper,
    stacks::a_revoked_login_is_a_problem_until_it_is_removed,
    updates::a_moved_tag_waits_for_an_update,
]);

/// A single-node cluster that may use its registry over plain HTTP.
struct Cluster {
    registry: Registry,
    kubectl: Kubectl,
}

/// The process of the registry, which has [`IMAGE`].
struct Registry(Child);

impl Registry {
    /// Starts it, and waits until it listens.
    fn start(world: &World) -> Self {
        let (program, config) =
            (require(REGISTRY_PROGRAM), world.machine_dir("a").join("registry.yml"));
        let serve = [program.to_str().unwrap(), "serve", config.to_str().unwrap()];
        let registry = Self(world.spawn_inside("a", &serve));
        wait_until("the registry listens", || {
            in_network(world.pid("a"), || TcpStream::connect(REGISTRY_ADDRESS).ok())
        });
        registry
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

fn set_up() -> Option<Cluster> {
    for program in ["kubectl", "busybox", REGISTRY_PROGRAM] {
        require(program);
    }
    let world = machines_with_variable(&["a"], "PONTOON_INSECURE_REGISTRY", REGISTRY_ADDRESS)?;
    world.pontoon("a", &["init"]).expect_ok();
    world.wait_for_nodes("a", 1);
    let kubectl = Kubectl::new(world);
    publish(&kubectl.world, "first");
    configure_registry(&kubectl.world, REGISTRY_ADDRESS);
    Some(Cluster { registry: Registry::start(&kubectl.world), kubectl })
}

/// Makes `team/box:1` a new image of busybox, with this version in its environment. The image is
/// imported on a, copied to the registry, and removed from the cluster again.
fn publish(world: &World, version: &str) {
    let archive = super::box_archive(world);
    // The next call packs the files again.
    fs::remove_dir_all(Path::new(&archive).with_extension("")).unwrap();
    let variable = format!("VERSION={version}");
    let image = world.json("a", &["image", "import", &archive, "box:1", "--env", &variable]);
    let image_store = world.data_dir("a").join("images");
    fill_registry(&world.machine_dir("a").join("registry"), &image_store, &text(&image["digest"]));
    world.pontoon("a", &["image", "rm", "box:1", "--yes"]).expect_ok();
}

fn configure_registry(world: &World, listen_address: &str) {
    let dir = world.machine_dir("a");
    fs::write(dir.join("htpasswd"), HTPASSWD).unwrap();
    let config = format!(
        "version: 0.1\nstorage: {{filesystem: {{rootdirectory: '{0}/registry'}}}}\nhttp: {{addr: '{listen_address}'}}\nauth: {{htpasswd: {{realm: r, path: '{0}/htpasswd'}}}}\n",
        dir.display()
    );
    fs::write(dir.join("registry.yml"), config).unwrap();
}

/// The option `--insecure-registry` still applies after a restart of the machine.
fn plain_http_stays_allowed_after_a_restart(Cluster { kubectl, registry }: &mut Cluster) {
    kubectl.run_with_warnings("delete pods --all --force --grace-period=0");
    kubectl.world.pontoon_on_host(&["machine", "stop", "a"]).expect_ok();
    kubectl.world.start("a");
    *registry = Registry::start(&kubectl.world);
    kubectl.world.wait_for_nodes("a", 1);
    pull(kubectl, "open sesame\n").expect_ok();
}

/// Pulls the image with `pontoon image pull`, as the user `me`. The line with the password is the
/// standard input.
fn pull(kubectl: &Kubectl, password_line: &str) -> CommandOutput {
    let args = ["image", "pull", IMAGE, "--username", "me", "--password-stdin"];
    kubectl.world.pontoon_with_input("a", &args, password_line)
}

/// `pontoon image pull` with a wrong password, without credentials, without a password, and with
/// the right one. Removes the image again.
fn a_manual_pull_needs_the_password(Cluster { kubectl, .. }: &Cluster) {
    let pull_error = pull(kubectl, "wrong\n").expect_error();
    assert_contains(&pull_error, "denies");
    assert_contains(&pull_error, "asked as \"me\"");
    assert_contains(
        &kubectl.world.pontoon("a", &["image", "pull", IMAGE]).expect_error(),
        "without credentials",
    );
    assert_contains(&pull(kubectl, "").expect_error(), "standard input has no password");
    let too_long = "x".repeat((64 << 10) + 1);
    assert_contains(&pull(kubectl, &too_long).expect_error(), "more than 65536 bytes");
    pull(kubectl, "open sesame\n").expect_ok();
    kubectl.world.pontoon("a", &["image", "rm", IMAGE, "--yes"]).expect_ok();
}

/// A pod pulls the image with the secret `key`, which is created after the first attempt.
fn a_pod_needs_a_pull_secret(Cluster { kubectl, .. }: &Cluster) {
    kubectl.apply(&pod("without-secret", "IfNotPresent"));
    assert_contains(
        &kubectl.wait_for_event("Failed", "without-secret"),
        "asked without credentials",
    );
    kubectl.apply(&pod_with_secret("with-secret", "Always"));
    let missing = kubectl.wait_for_event("FailedToRetrieveImagePullSecret", "with-secret");
    assert_contains(&missing, "secret default/key: not found");
    // The pull is retried as soon as the secret exists, without waiting for the back-off.
    kubectl.run(
        "create secret docker-registry key --docker-server=http://127.0.0.1:5000/v2/ --docker-username=me '--docker-password=open sesame'",
    );
    kubectl.run("wait --for=condition=Ready pod/with-secret --timeout=60s");
    // The namespace has proven its access now. Its pods can use the node's image without the secret,
    // unless their policy is to pull it nevertheless.
    kubectl.world.run_leader_job("image-copies");
    kubectl.apply(&pod("pulls-always", "Always"));
    assert_contains(&kubectl.wait_for_event("Failed", "pulls-always"), "asked without credentials");
    kubectl.apply(&pod("uses-present", "IfNotPresent"));
    kubectl.run("wait --for=condition=Ready pod/uses-present --timeout=60s");

    kubectl.run("create namespace strangers");
    for (name, policy) in [("cached", "IfNotPresent"), ("never", "Never")] {
        let message = refusal(kubectl, "strangers", name, IMAGE, policy);
        assert_contains(&message, "asked without credentials");
        assert_contains(&message, "is private");
    }
}

/// Creates a pod without credentials, and returns why its image isn't available.
fn refusal(kubectl: &Kubectl, namespace: &str, name: &str, image: &str, policy: &str) -> String {
    wait_until("the namespace accepts pods", || {
        let line = format!(
            "-n {namespace} run {name} --image {image} --image-pull-policy {policy} -- sleep 1000"
        );
        kubectl.world.kubectl("a", &super::split_words(&line)).ok.then_some(())
    });
    wait_until("the pull has failed", || {
        let pod = kubectl.world.kubectl_get("a", &["-n", namespace, "pod", name]);
        let state = &pod["status"]["containerStatuses"][0]["state"];
        assert!(state["running"].is_null(), "{state}");
        state["waiting"]["message"].as_str().map(str::to_owned)
    })
}

/// New pods get the pull secret of their service account.
fn a_service_account_provides_the_secret(Cluster { kubectl, .. }: &Cluster) {
    kubectl.run(r#"patch serviceaccount default -p '{"imagePullSecrets":[{"name":"key"}]}'"#);
    kubectl.apply(&pod("new", "Always"));
    assert_eq!(kubectl.field("pod new", ".spec.imagePullSecrets[0].name"), "key");
    kubectl.run("wait --for=condition=Ready pod/new --timeout=60s");
}
