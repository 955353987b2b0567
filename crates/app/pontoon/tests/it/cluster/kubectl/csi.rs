//! Volumes of a CSI driver, which runs as a pod on the manager a and the worker b. The tests play
//! its sidecars: they make the PersistentVolumes, attach them, and resize them.

mod snapshots;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use serde_json::{Value, json};

use self::snapshots::a_volume_is_backed_up_from_a_snapshot;
use super::{Kubectl, assert_contains};
use crate::csi_driver::{self, FIRST_SIZE, NAME, TOPOLOGY_KEY, USED};
use crate::harness::scenario;
use crate::world::wait_until;

scenario!(driver: set_up => [
    the_driver_registers_with_its_node,
    two_pods_share_one_staged_volume,
    a_volume_is_backed_up_through_its_pod (after two_pods_share_one_staged_volume),
    a_volume_is_backed_up_from_a_snapshot (after two_pods_share_one_staged_volume),
    a_volume_is_measured_and_expanded (after two_pods_share_one_staged_volume),
    volumes_outlive_the_daemon_and_the_driver (after two_pods_share_one_staged_volume),
    data_stays_while_the_driver_refuses (after two_pods_share_one_staged_volume),
    an_inline_volume_gets_the_pods_identity,
    a_block_volume_is_a_device,
    a_volume_is_mounted_again_after_a_reboot,
    a_second_node_waits_until_the_first_is_fenced (after a_volume_is_mounted_again_after_a_reboot),
    a_node_that_leaves_releases_its_volumes (after a_second_node_waits_until_the_first_is_fenced),
]);

fn set_up() -> Option<Kubectl> {
    let mut kubectl = Kubectl::with_box_image(&["a"])?;
    kubectl.world.create("b", &[]).expect_ok();
    kubectl.world.join("b", "a", "worker").expect_ok();
    kubectl.world.wait_for_nodes("a", 2);
    fs::create_dir(stored(&kubectl, "")).unwrap();

    let settings = json!({
        "volumeLifecycleModes": ["Persistent", "Ephemeral"], "podInfoOnMount": true,
        "fsGroupPolicy": "File", "tokenRequests": [{"audience": "vault"}],
    });
    let class = json!({"provisioner": NAME, "allowVolumeExpansion": true});
    apply(
        &kubectl,
        &[
            object("storage.k8s.io/v1", "CSIDriver", NAME, json!({"spec": settings})),
            object("storage.k8s.io/v1", "StorageClass", "test", class),
            object("v1", "Secret", "key", json!({"stringData": {"password": "sesame"}})),
            driver_pod(&kubectl, "a"),
            driver_pod(&kubectl, "b"),
        ],
    );
    for node in ["a", "b"] {
        kubectl.wait_for_field(&format!("csinode {node}"), ".spec.drivers[0].name", NAME);
    }
    Some(kubectl)
}

/// A path in the driver's storage system.
fn stored(kubectl: &Kubectl, name: &str) -> PathBuf {
    kubectl.world.machine_dir("a").join("storage").join(name)
}

fn object(version: &str, kind: &str, name: &str, mut rest: Value) -> Value {
    (rest["apiVersion"], rest["kind"]) = (version.into(), kind.into());
    rest["metadata"] = json!({"name": name});
    rest
}

#[track_caller]
fn apply(kubectl: &Kubectl, objects: &[Value]) {
    kubectl.apply(&json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string());
}

/// The driver, with the mounts that the manifests of real ones have.
fn driver_pod(kubectl: &Kubectl, node: &str) -> Value {
    let (mut volumes, mut mounts) = (Vec::new(), Vec::new());
    let mut mount = |from: &str, kind: &str, to: &str, propagation: &str| {
        let name = format!("v{}", volumes.len());
        volumes.push(json!({"name": name, "hostPath": {"path": from, "type": kind}}));
        mounts.push(json!({"name": name, "mountPath": to, "mountPropagation": propagation}));
    };
    for (name, propagation) in
        [("plugins", "Bidirectional"), ("pods", "Bidirectional"), ("plugins_registry", "None")]
    {
        let path = format!("/var/lib/kubelet/{name}");
        mount(&path, "Directory", &path, propagation);
    }
    mount("/dev", "Directory", "/dev", "None");
    mount(stored(kubectl, "").to_str().unwrap(), "Directory", "/storage", "None");
    mount(std::env::current_exe().unwrap().to_str().unwrap(), "File", "/driver", "None");

    let container = json!({
        "name": "driver", "image": "box:1", "command": ["/driver", csi_driver::ARGUMENT, node],
        "securityContext": {"privileged": true}, "volumeMounts": mounts,
        // The usual path would make a file in the host's /dev.
        "terminationMessagePath": "/tmp/message",
    });
    let spec = json!({"nodeName": node, "containers": [container], "volumes": volumes});
    object("v1", "Pod", &format!("driver-{node}"), json!({"spec": spec}))
}

/// Makes a volume, and a claim that is bound to it, both with this name.
fn provision(kubectl: &Kubectl, name: &str, mode: &str) {
    match mode {
        "Block" => fs::write(stored(kubectl, name), vec![0; 1 << 20]).unwrap(),
        _ => fs::create_dir(stored(kubectl, name)).unwrap(),
    }
    let common =
        json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "test", "volumeMode": mode});
    let (mut volume, mut claim) = (common.clone(), common);
    let secret = json!({"namespace": "default", "name": "key"});
    volume["csi"] = json!({"driver": NAME, "volumeHandle": name, "nodeStageSecretRef": secret});
    volume["capacity"] = json!({"storage": "1Mi"});
    volume["mountOptions"] = json!(["noatime"]);
    claim["resources"] = json!({"requests": {"storage": "1Mi"}});
    claim["volumeName"] = name.into();

    apply(
        kubectl,
        &[
            object("v1", "PersistentVolume", name, json!({"spec": volume})),
            object("v1", "PersistentVolumeClaim", name, json!({"spec": claim})),
        ],
    );
    kubectl.wait_for_field(&format!("pvc {name}"), ".status.phase", "Bound");
}

/// A pod on this node that has the claim at `/data`.
fn pod(name: &str, node: &str, claim: &str) -> Value {
    let container = json!({
        "name": "box", "image": "box:1", "command": ["sleep", "3600"],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    });
    let spec = json!({
        "nodeName": node, "terminationGracePeriodSeconds": 0, "containers": [container],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}],
    });
    object("v1", "Pod", name, json!({"spec": spec}))
}

#[track_caller]
fn wait_until_running(kubectl: &Kubectl, pod: &str) {
    kubectl.wait_for_field(&format!("pod {pod}"), ".status.phase", "Running");
}

/// The names of a volume's VolumeAttachments, each with its node.
fn attachments(kubectl: &Kubectl, volume: &str) -> Vec<(String, String)> {
    let all = kubectl.object("volumeattachments");
    let all = all["items"].as_array().unwrap().iter();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    all.filter(|one| one["spec"]["source"]["persistentVolumeName"] == volume)
        .map(|one| (text(&one["metadata"]["name"]), text(&one["spec"]["nodeName"])))
        .collect()
}

/// Waits until the managers ask for an attachment, and grants it.
#[track_caller]
fn attach(kubectl: &Kubectl, volume: &str, node: &str) {
    let (name, _) = wait_until(&format!("{volume} is to be attached to {node}"), || {
        attachments(kubectl, volume).into_iter().find(|(_, to)| to == node)
    });
    let stages = calls(kubectl, node, volume).into_iter().filter(|(call, _)| call == "stage");
    assert_eq!(stages.count(), 0, "{volume} was staged before it was attached");

    let status = json!({"status": {"attached": true, "attachmentMetadata": {"lun": "3"}}});
    kubectl.run(&format!(
        "patch volumeattachment {name} --subresource=status --type=merge -p '{status}'"
    ));
}

/// The calls about a volume that the driver on a node has served, with their details.
fn calls(kubectl: &Kubectl, node: &str, volume: &str) -> Vec<(String, Value)> {
    let log = fs::read_to_string(stored(kubectl, &format!("{node}.calls"))).unwrap();
    let all = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    all.filter(|one| {
        one["volume"]
            .as_str()
            .is_some_and(|id| id.starts_with(volume) && id.is_empty() == volume.is_empty())
    })
    .map(|one| (one["call"].as_str().unwrap().to_owned(), one["details"].clone()))
    .collect()
}

fn call_names(kubectl: &Kubectl, node: &str, volume: &str) -> String {
    Vec::from_iter(calls(kubectl, node, volume).into_iter().map(|(call, _)| call)).join(" ")
}

/// Deletes a pod, and waits until its node has removed it.
#[track_caller]
fn delete(kubectl: &Kubectl, pod: &str) {
    kubectl.run(&format!("delete pod {pod} --grace-period=1"));
}

fn the_driver_registers_with_its_node(kubectl: &Kubectl) {
    let driver = &kubectl.object("csinode b")["spec"]["drivers"][0];
    assert_eq!(
        (&driver["nodeID"], &driver["allocatable"]["count"]),
        (&json!("id-of-b"), &json!(7))
    );
    wait_until("the node has the driver's topology", || {
        (kubectl.object("node b")["metadata"]["labels"][TOPOLOGY_KEY] == "rack-b").then_some(())
    });
    wait_until("the driver is told", || {
        call_names(kubectl, "b", "").starts_with("registered").then_some(())
    });
    assert!(kubectl.world.data_dir("b").join("kubelet/plugins/test/csi.sock").exists());
}

fn two_pods_share_one_staged_volume(kubectl: &Kubectl) {
    provision(kubectl, "shared", "Filesystem");
    let (mut writer, mut reader) = (pod("writer", "b", "shared"), pod("reader", "b", "shared"));
    writer["spec"]["securityContext"] = json!({"runAsUser": 1000, "fsGroup": 2000});
    apply(kubectl, &[writer]);
    attach(kubectl, "shared", "b");
    wait_until_running(kubectl, "writer");
    kubectl.run("exec writer -- sh -c 'busybox mkdir /data/part && echo kept > /data/part/file'");
    assert_eq!(fs::metadata(stored(kubectl, "shared/part/file")).unwrap().gid(), 2000);

    reader["spec"]["volumes"][0]["persistentVolumeClaim"]["readOnly"] = true.into();
    reader["spec"]["containers"][0]["volumeMounts"][0]["subPath"] = "part".into();
    apply(kubectl, &[reader]);
    wait_until_running(kubectl, "reader");
    assert_eq!(kubectl.run("exec reader -- cat /data/file"), "kept\n");
    assert_contains(&kubectl.expect_error("exec reader -- touch /data/new"), "Read-only");
    delete(kubectl, "reader");

    assert_eq!(call_names(kubectl, "b", "shared"), "stage publish publish unpublish");
    let calls = calls(kubectl, "b", "shared");
    let staged =
        json!({"context": {"lun": "3"}, "secrets": {"password": "sesame"}, "options": ["noatime"]});
    assert_eq!((&calls[0].1, &calls[2].1["readOnly"]), (&staged, &json!(true)));
    assert_eq!(
        kubectl.field("node b", ".status.volumesInUse[0]"),
        format!("kubernetes.io/csi/{NAME}^shared")
    );
}

fn a_volume_is_backed_up_through_its_pod(kubectl: &Kubectl) {
    let saved = super::backup_commands::save_and_read(kubectl, "shared", "part/file");
    assert_eq!(saved, "kept\n");
}

fn a_volume_is_measured_and_expanded(kubectl: &Kubectl) {
    let resize = |object: &str, patch: Value| {
        kubectl.run(&format!("patch {object} --type=merge -p '{patch}'"))
    };
    resize("pvc shared", json!({"spec": {"resources": {"requests": {"storage": "2Mi"}}}}));
    resize("pv shared", json!({"spec": {"capacity": {"storage": "2Mi"}}}));
    let handed_over = json!({"allocatedResourceStatuses": {"storage": "NodeResizePending"}});
    resize("pvc shared --subresource=status", json!({"status": handed_over}));

    kubectl.wait_for_field("pvc shared", ".status.capacity.storage", "2Mi");
    assert!(calls(kubectl, "b", "shared").contains(&("expand".to_owned(), json!(2 * FIRST_SIZE))));
    wait_until("the node has the driver's statistics", || {
        let summary = kubectl.run("get --raw /api/v1/nodes/b/proxy/stats/summary");
        let summary: Value = serde_json::from_str(&summary).unwrap();
        let writer =
            summary["pods"].as_array()?.iter().find(|pod| pod["podRef"]["name"] == "writer")?;
        let volume =
            writer["volume"].as_array()?.iter().find(|it| it["pvcRef"]["name"] == "shared")?;
        (volume["usedBytes"] == USED && volume["capacityBytes"] == 2 * FIRST_SIZE).then_some(())
    });
}

fn volumes_outlive_the_daemon_and_the_driver(kubectl: &Kubectl) {
    let registrations = || calls(kubectl, "b", "").len();
    let before = registrations();
    kubectl.world.kill_daemon("b");
    wait_until("the driver is registered again", || (registrations() > before).then_some(()));

    delete(kubectl, "driver-b");
    kubectl.wait_for_field("csinode b", ".spec.drivers[*].name", "");
    kubectl.run("exec writer -- sh -c 'echo more > /data/part/later'");
    assert!(stored(kubectl, "shared/part/later").exists());

    // The driver's own pod starts while another one waits for it.
    apply(kubectl, &[pod("waiter", "b", "shared"), driver_pod(kubectl, "b")]);
    wait_until_running(kubectl, "waiter");
    assert_eq!(kubectl.run("exec waiter -- cat /data/part/later"), "more\n");
    delete(kubectl, "waiter");
    assert_eq!(kubectl.field("pod writer", ".status.containerStatuses[0].restartCount"), "0");
}

fn data_stays_while_the_driver_refuses(kubectl: &Kubectl) {
    let uid = kubectl.field("pod writer", ".metadata.uid");
    fs::write(stored(kubectl, "refuse"), "").unwrap();
    kubectl.run("delete pod writer --grace-period=1 --wait=false");
    assert_contains(
        &kubectl.wait_for_event("FailedUnmount", "writer"),
        "the storage system is busy",
    );
    assert_eq!(kubectl.field("pod writer", ".metadata.uid"), uid);

    // Not even a pod that is gone, under a daemon that never knew it, takes its data along.
    kubectl.world.keep_daemon_down("b");
    kubectl.run_with_warnings("delete pod writer --force --grace-period=0");
    kubectl.world.let_daemon_restart("b");
    wait_until("the node says what is wrong", || {
        let status = kubectl.world.pontoon("b", &["status"]);
        (status.out + &status.err).contains("the volume shared of").then_some(())
    });
    assert_eq!(attachments(kubectl, "shared").len(), 1);
    assert!(!call_names(kubectl, "b", "shared").contains("unstage"));

    fs::remove_file(stored(kubectl, "refuse")).unwrap();
    wait_until("the volume is detached", || {
        attachments(kubectl, "shared").is_empty().then_some(())
    });
    assert!(call_names(kubectl, "b", "shared").ends_with("unpublish unstage"));
    assert_eq!(fs::read_to_string(stored(kubectl, "shared/part/file")).unwrap(), "kept\n");
    assert!(!kubectl.world.data_dir("b").join("kubelet/pods").join(uid).exists());
}

fn an_inline_volume_gets_the_pods_identity(kubectl: &Kubectl) {
    let mut inline = pod("inline", "a", "");
    let source = json!({"driver": NAME, "volumeAttributes": {"size": "small"}, "nodePublishSecretRef": {"name": "key"}});
    inline["spec"]["volumes"][0] = json!({"name": "data", "csi": source});
    apply(kubectl, &[inline]);
    wait_until_running(kubectl, "inline");
    kubectl.run("exec inline -- touch /data/file");
    delete(kubectl, "inline");

    assert_eq!(call_names(kubectl, "a", "csi-"), "publish unpublish");
    let (_, details) = &calls(kubectl, "a", "csi-")[0];
    let told =
        |key: &str| details["context"][format!("csi.storage.k8s.io/{key}")].as_str().unwrap();
    assert_eq!([told("pod.name"), told("ephemeral")], ["inline", "true"]);
    assert_eq!([&details["context"]["size"], &details["secrets"]["password"]], ["small", "sesame"]);
    let tokens: Value = serde_json::from_str(told("serviceAccount.tokens")).unwrap();
    assert_eq!(tokens["vault"]["token"].as_str().unwrap().split('.').count(), 3);
}

fn a_block_volume_is_a_device(kubectl: &Kubectl) {
    provision(kubectl, "raw", "Block");
    let mut user = pod("raw", "a", "raw");
    user["spec"]["containers"][0]["volumeMounts"] = json!([]);
    user["spec"]["containers"][0]["volumeDevices"] =
        json!([{"name": "data", "devicePath": "/dev/disk"}]);
    apply(kubectl, &[user, pod("mistaken", "a", "raw")]);
    attach(kubectl, "raw", "a");
    wait_until_running(kubectl, "raw");

    kubectl.run("exec raw -- sh -c 'test -b /dev/disk && echo written > /dev/disk'");
    assert_contains(&kubectl.wait_for_event("FailedMount", "mistaken"), "has volumeMode Block");
    delete(kubectl, "raw mistaken");
    wait_until("the volume is detached", || attachments(kubectl, "raw").is_empty().then_some(()));
    assert_eq!(call_names(kubectl, "a", "raw"), "stage publish unpublish unstage");
    wait_until("the disk has the data", || {
        fs::read(stored(kubectl, "raw")).unwrap().starts_with(b"written").then_some(())
    });
}

fn a_volume_is_mounted_again_after_a_reboot(kubectl: &Kubectl) {
    provision(kubectl, "once", "Filesystem");
    apply(kubectl, &[pod("first", "b", "once")]);
    attach(kubectl, "once", "b");
    wait_until_running(kubectl, "first");
    kubectl.run("exec first -- sh -c 'echo moved > /data/file'");

    kubectl.world.kill("b");
    kubectl.world.start("b");
    kubectl.wait_for_field("pod first", ".status.containerStatuses[0].restartCount", "1");
    wait_until("the pod has its file again", || {
        (kubectl.try_run("exec first -- cat /data/file").out == "moved\n").then_some(())
    });
    assert_eq!(call_names(kubectl, "b", "once"), "stage publish stage publish");
}

/// Leaves b off.
fn a_second_node_waits_until_the_first_is_fenced(kubectl: &Kubectl) {
    // The pod is gone, but nobody knows whether its node still writes.
    kubectl.world.kill("b");
    kubectl.run_with_warnings("delete pod first --force --grace-period=0");
    apply(kubectl, &[pod("second", "a", "once")]);
    wait_until("the second pod is told why it waits", || {
        let events =
            kubectl.run_with_warnings("get events --field-selector=involvedObject.name=second");
        events.contains("has not unmounted it yet").then_some(())
    });
    assert!(matches!(attachments(kubectl, "once").as_slice(), [(_, node)] if node == "b"));

    kubectl.run("taint node b node.kubernetes.io/out-of-service=off:NoExecute");
    attach(kubectl, "once", "a");
    assert_eq!(attachments(kubectl, "once").len(), 1);
    wait_until_running(kubectl, "second");
    assert_eq!(kubectl.run("exec second -- cat /data/file"), "moved\n");
}

/// Ends the cluster.
fn a_node_that_leaves_releases_its_volumes(kubectl: &Kubectl) {
    kubectl.world.pontoon("a", &["leave", "--force"]).expect_ok();

    assert_eq!(call_names(kubectl, "a", "once"), "stage publish unpublish unstage");
    assert_eq!(fs::read_to_string(stored(kubectl, "once/file")).unwrap(), "moved\n");
    assert!(!kubectl.world.data_dir("a").join("kubelet").exists());
}
