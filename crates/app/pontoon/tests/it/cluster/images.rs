//! Images from archives, and their distribution to all nodes. The tests use images of busybox with
//! the name `box:1`, which differ in their entrypoint, and start pods with a fixed node: `on-a`
//! runs on a.

use std::process::Command;

use serde_json::{Value, json};

use super::kubectl::box_archive;
use crate::harness::{require, scenario};
use crate::world::{World, cluster_of_managers, text, wait_until};

const PODS: &str = "/api/v1/namespaces/default/pods";

scenario!(three_nodes: set_up => [
    an_imported_image_reaches_another_node,
    a_new_image_takes_over_the_name (after an_imported_image_reaches_another_node),
    a_failed_pull_is_reported,
    the_built_in_image_is_recreated,
    images_survive_their_origin (after a_new_image_takes_over_the_name),
]);

/// Three managers without `box:1`.
struct Cluster {
    world: World,
    /// The path of a tar file with the files of that image.
    archive: String,
}

fn set_up() -> Option<Cluster> {
    require("busybox");
    let world = cluster_of_managers(&["a", "b", "c"])?;
    Some(Cluster { archive: box_archive(&world), world })
}

/// Imports `box:1` with this entrypoint, and returns its digest.
fn import(world: &World, at: &str, archive: &str, entrypoint: &str) -> String {
    let args = ["image", "import", archive, "box:1", "--entrypoint", entrypoint];
    let result = world.pontoon(at, &[&args[..], &["--cmd", "900", "--user", "7"]].concat());
    let result = result.expect_ok();
    assert_eq!(result.err, "", "it would warn if no other node had a copy yet");
    digest_of_box(world, at).unwrap()
}

fn an_imported_image_reaches_another_node(Cluster { world, archive }: &Cluster) {
    let digest = import(world, "a", archive, "/bin/sleep");
    let container = json!({ "name": "main", "image": "box:1" });
    let spec = json!({
        "nodeName": "b", "terminationGracePeriodSeconds": 0, "containers": [container],
        "securityContext": { "runAsNonRoot": true },
    });
    world.api_create(
        "a",
        PODS,
        &json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "on-b" }, "spec": spec }),
    );
    let container = wait_until("the pod runs on b", || running_container(world, "on-b"));
    assert!(text(&container["imageID"]).ends_with(&digest));
    let process = "busybox id -u; busybox tr '\\0' ' ' < /proc/1/cmdline";
    let process = world.pontoon("b", &["exec", "on-b", "--", "/bin/sh", "-c", process]);
    assert_eq!(process.expect_ok().out, "7\n/bin/sleep 900 ");
    let (path, no_body) = (format!("{PODS}/on-b"), Value::Null);
    world.api_request("a", "DELETE", &path, &no_body).unwrap();
    wait_until("the pod is deleted", || {
        let (code, _) = world.api_request("a", "GET", &path, &no_body).ok()?;
        (code == 404).then_some(())
    });
}

/// Imports another image under the same name on another manager. All nodes use it, by the short
/// name or with the default registry, which is 127.0.0.1:9 in these tests.
fn a_new_image_takes_over_the_name(Cluster { world, archive }: &Cluster) {
    let first_digest = digest_of_box(world, "a").unwrap();
    let second_digest = import(world, "c", archive, "/bin/busybox");
    assert_ne!(first_digest, second_digest);
    for (node, name) in [("a", "box:1"), ("b", "127.0.0.1:9/box:1")] {
        run_on(world, node, name);
        let container = wait_until(&format!("the pod runs on {node}"), || {
            running_container(world, &format!("on-{node}"))
        });
        let id = text(&container["imageID"]);
        assert!(id.ends_with(&second_digest), "{node} runs {id} instead of {second_digest}");
    }
}

/// Saves `box:1` on b, and removes it from all nodes while c is off, on which it was imported. The
/// archive brings it back. Another image of c runs without that node.
fn images_survive_their_origin(Cluster { world, archive }: &Cluster) {
    let digest = digest_of_box(world, "a").unwrap();
    assert_eq!(digest_of_box(world, "b").as_ref(), Some(&digest));
    let saved_archive = world.machine_dir("b").join("saved.tar");
    let saved_archive = saved_archive.to_str().unwrap();
    world.pontoon("b", &["image", "save", "box:1", "--file", saved_archive]).expect_ok();
    import_late_image(world, archive);
    world.kill("c");
    wait_until("the remaining managers have a quorum", || {
        world.pontoon("a", &["image", "rm", "box:1", "--yes"]).ok.then_some(())
    });
    for node in ["a", "b"] {
        let pod = format!("late-{node}");
        run(world, &pod, node, "late:1");
        let condition = format!("{node} runs the image that was imported on c");
        wait_until(&condition, || running_container(world, &pod));
    }
    wait_until("the other nodes have removed the image", || {
        ["a", "b"].iter().all(|node| digest_of_box(world, node).is_none()).then_some(())
    });
    world.pontoon("a", &["image", "load", saved_archive]).expect_ok();
    assert_eq!(digest_of_box(world, "a"), Some(digest), "the archive has the same image");
}

/// Imports the image `late:1` on c. Its layer is that of `archive` with another file, so that no
/// other image has it.
fn import_late_image(world: &World, archive: &str) {
    let dir = world.machine_dir("c");
    std::fs::write(dir.join("late"), "").unwrap();
    let mut append = Command::new("tar");
    append.args(["--append", "--file", archive, "--directory"]).arg(dir).arg("late");
    assert!(append.status().unwrap().success());
    let imported = world.pontoon("c", &["image", "import", archive, "late:1"]).expect_ok();
    assert_eq!(imported.err, "", "another node has a copy");
}

/// A failed pull of an image that does not exist here is reported by `ps` and `logs`. The default
/// registry does not respond.
fn a_failed_pull_is_reported(Cluster { world, .. }: &Cluster) {
    run_on(world, "c", "nginx");
    let reasons = wait_until("`pontoon ps` shows the reason", || {
        Some(world.pontoon("a", &["ps"]).err).filter(|err| err.contains("127.0.0.1:9"))
    });
    assert!(reasons.contains("on-c: ") && reasons.contains("pontoon image load"), "{reasons}");
    // Repeat the command, because a pod has no reason while the next pull is attempted.
    wait_until("the error of `pontoon logs` names the reason", || {
        let logs = world.pontoon("a", &["logs", "on-c"]).expect_error();
        logs.contains("pontoon image load").then_some(())
    });
}

/// The built-in image `pontoon.local/hello` is recreated after a removal, and never pulled. There
/// is no other image below `pontoon.local/`.
fn the_built_in_image_is_recreated(Cluster { world, .. }: &Cluster) {
    world.pontoon("b", &["image", "rm", "pontoon.local/hello", "--yes"]).expect_ok();
    let pod = |name: &str, image: &str| {
        json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name },
            "spec": { "nodeName": "b", "containers": [
                { "name": "main", "image": image, "imagePullPolicy": "Never" }] },
        })
    };
    world.api_create("a", PODS, &pod("with-built-in-image", "pontoon.local/hello"));
    world.api_create("a", PODS, &pod("with-missing-image", "pontoon.local/missing"));
    wait_until("the built-in image runs again", || running_container(world, "with-built-in-image"));
    let message = wait_until("the missing image is reported", || {
        let pod = world.api_get("a", &format!("{PODS}/with-missing-image"))?;
        let waiting = &pod["status"]["containerStatuses"][0]["state"]["waiting"];
        waiting["message"].as_str().map(str::to_owned)
    });
    assert!(message.contains("only pontoon.local/hello:latest is there"), "{message}");
}

/// The digest of the image `box:1` on a node, if it has that image.
pub(super) fn digest_of_box(world: &World, machine: &str) -> Option<String> {
    let images = world.json(machine, &["image", "ls"]);
    let mut images = images["images"].as_array().unwrap().iter();
    let image = images.find(|image| text(&image["reference"]).ends_with("box:1"))?;
    Some(text(&image["digest"]))
}

/// Creates the pod `on-NODE` with this image.
fn run_on(world: &World, node: &str, image: &str) {
    run(world, &format!("on-{node}"), node, image);
}

/// Creates a pod with this image, but its own command instead of the image's entrypoint.
fn run(world: &World, pod: &str, node: &str, image: &str) {
    let command = ["/bin/sleep", "1000"];
    let container = json!({ "name": "main", "image": image, "command": command });
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": pod },
        "spec": { "nodeName": node, "terminationGracePeriodSeconds": 0, "containers": [container] },
    });
    world.api_create("a", PODS, &pod);
}

/// The status of a pod's only container, once it runs.
fn running_container(world: &World, pod: &str) -> Option<Value> {
    let pod = world.api_get("a", &format!("{PODS}/{pod}"))?;
    let status = pod["status"]["containerStatuses"][0].clone();
    status["state"]["running"].is_object().then_some(status)
}
