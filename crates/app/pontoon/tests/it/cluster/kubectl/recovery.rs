//! The recovery procedures of `docs/guides/recovery.md` and `docs/guides/storage.md`, with data on every node.

use std::fs;

use serde_json::{Value, json};

use super::super::disaster::{MANAGERS, wait_for_write};
use super::{Kubectl, box_archive, split_words};
use crate::harness::{require, scenario};
use crate::world::{CommandOutput, World, disk_with_room, small_machines, text, wait_until};

scenario!(data_on_every_node: set_up => [
    snapshots_are_taken_by_themselves,
    a_refused_manager_keeps_its_membership,
    a_restore_keeps_all_volumes,
    a_forced_cluster_keeps_all_volumes,
    an_archive_and_a_move_keep_the_data,
    the_claims_of_a_pod_are_restored_together,
]);

/// The managers, of which a has a disk of its own. Each has a claim and a volume of Docker with a
/// file that names it.
fn set_up() -> Option<Kubectl> {
    for program in ["busybox", "docker", "kubectl"] {
        require(program);
    }
    let mut world = small_machines(&["b", "c"], &[])?;
    world.create("a", &["--disk", &disk_with_room(2500).to_string()]).expect_ok();
    world.form_cluster(&MANAGERS);
    // The host does not see the one on the disk.
    let kubeconfig = world.pontoon("a", &["kubeconfig"]).expect_ok().out;
    fs::write(world.data_dir("a").join("admin.kubeconfig"), kubeconfig).unwrap();
    world.pontoon("a", &["image", "import", &box_archive(&world), "box:1"]).expect_ok();
    let kubectl = Kubectl::new(world);
    for node in MANAGERS {
        let on_node = json!({"nodeSelector": {"kubernetes.io/hostname": node}});
        kubectl.apply(&stateful_set(node, &["data"], "sleep 3600", &on_node).to_string());
    }
    let service = "service create --detach --name task --constraint node.hostname==b \
                   --stop-grace-period 0s --mount src=of-task,dst=/data box:1 sleep 3600";
    kubectl.world.docker("a", &split_words(service)).expect_ok();
    for node in MANAGERS {
        in_pod(&kubectl, node, &format!("echo {node} > /data/file"));
        in_docker_volume(&kubectl.world, node, &format!("echo {node} > /data/file")).expect_ok();
    }
    Some(kubectl)
}

/// A StatefulSet with one pod, whose claims are at `/NAME`. `fields` are added to the pod.
fn stateful_set(name: &str, claims: &[&str], script: &str, fields: &Value) -> Value {
    let mounts =
        claims.iter().map(|claim| json!({"name": claim, "mountPath": format!("/{claim}")}));
    let mut pod = fields.clone();
    pod["terminationGracePeriodSeconds"] = json!(0);
    pod["containers"] = json!([{
        "name": "main", "image": "box:1", "command": ["sh", "-c", script],
        "volumeMounts": mounts.collect::<Value>(),
    }]);
    let size =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Mi"}}});
    let claims = claims.iter().map(|claim| json!({"metadata": {"name": claim}, "spec": size}));
    json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name},
        "spec": {
            "selector": {"matchLabels": {"app": name}},
            "template": {"metadata": {"labels": {"app": name}}, "spec": pod},
            "volumeClaimTemplates": claims.collect::<Value>(),
        },
    })
}

/// The output of a script in the pod of a StatefulSet, once it succeeds.
fn in_pod(kubectl: &Kubectl, set: &str, script: &str) -> String {
    wait_until(&format!("`{script}` succeeds in {set}-0"), || {
        let result = kubectl.try_run(&format!("exec {set}-0 -- sh -c '{script}'"));
        result.ok.then_some(result.out)
    })
}

fn in_docker_volume(world: &World, node: &str, script: &str) -> CommandOutput {
    world.docker(node, &["run", "--rm", "--volume", "kept:/data", "box:1", "sh", "-c", script])
}

fn assert_all_data_is_there(kubectl: &Kubectl) {
    kubectl.world.wait_for_nodes("a", MANAGERS.len());
    for node in MANAGERS {
        assert_eq!(in_pod(kubectl, node, "cat /data/file").trim(), node);
        let volume = in_docker_volume(&kubectl.world, node, "cat /data/file").expect_ok();
        assert_eq!(volume.out.trim(), node);
    }
    wait_until("the task runs", || {
        let replicas = kubectl
            .world
            .docker("a", &split_words("service ls -f name=task --format {{.Replicas}}"));
        (replicas.out == "1/1\n").then_some(())
    });
}

fn pontoon(kubectl: &Kubectl, line: &str) -> CommandOutput {
    kubectl.world.pontoon("a", &split_words(line))
}

/// Returns a former manager to the cluster of a.
fn join_by_force(world: &World, node: &str) -> CommandOutput {
    let token = wait_until("a has a token", || {
        world.json_or_null("a", &["join-token", "manager"])["token"].as_str().map(str::to_owned)
    });
    world.pontoon(node, &["join", "--force", "--token", &token, &world.address("a").to_string()])
}

fn snapshots_are_taken_by_themselves(kubectl: &Kubectl) {
    pontoon(kubectl, "settings set snapshot-retention=2").expect_ok();
    pontoon(kubectl, "settings set snapshot-interval=1s").expect_ok();
    let world = &kubectl.world;
    let newest =
        || world.json("b", &["status"])["lastSnapshot"]["file"].as_str().map(str::to_owned);
    let first = wait_until("b has a snapshot", || {
        world.run_job("b", "store-snapshots");
        newest()
    });
    wait_until("it is deleted", || {
        world.run_job("b", "store-snapshots");
        (!fs::exists(&first).unwrap()).then_some(())
    });
    pontoon(kubectl, "settings unset snapshot-interval").expect_ok();
    wait_until("b keeps two", || {
        (fs::read_dir(world.data_dir("b").join("backups")).ok()?.count() == 2).then_some(())
    });
    world.pontoon("b", &["store", "snapshot", "status", &newest().unwrap()]).expect_ok();
    let status = world.pontoon("b", &["status"]).out;
    assert!(status.contains("s old: "), "{status}");
}

fn a_refused_manager_keeps_its_membership(kubectl: &Kubectl) {
    // The cluster still has a node of this name.
    join_by_force(&kubectl.world, "b").expect_error();
    wait_for_write(&kubectl.world, "b", "still-a-manager");
    assert_all_data_is_there(kubectl);
}

fn a_restore_keeps_all_volumes(kubectl: &Kubectl) {
    let world = &kubectl.world;
    let backup = world.machine_dir("a").join("backup.snap").display().to_string();
    pontoon(kubectl, &format!("store snapshot save {backup}")).expect_ok();
    world.create_config_map("a", "after-the-backup").unwrap();
    for node in MANAGERS {
        world.pontoon_on_host(&["machine", "stop", node]).expect_ok();
    }
    let dir = world.data_dir("a");
    let restore =
        format!("store snapshot restore {backup} --node-name a --data-dir {}", dir.display());
    let refusal = pontoon(kubectl, &restore).expect_error();
    assert!(refusal.contains("--replace"), "{refusal}");
    pontoon(kubectl, &format!("{restore} --replace")).expect_ok();
    world.start("a");
    let names = wait_until("a responds", || world.config_map_names("a"));
    assert!(!names.contains("after-the-backup"), "{names:?}");
    for node in ["b", "c"] {
        world.start(node);
        let joined = join_by_force(world, node).expect_ok();
        // With b back, c may already have learned of its removal.
        assert!(node == "c" || joined.out.contains("former-state-"), "{joined:?}");
    }
    assert_all_data_is_there(kubectl);
}

fn a_forced_cluster_keeps_all_volumes(kubectl: &Kubectl) {
    let world = &kubectl.world;
    for node in ["b", "c"] {
        world.kill(node);
    }
    let force =
        || Some(pontoon(kubectl, "init --force-new-cluster --yes")).filter(|result| result.ok);
    let advice = wait_until("a goes on alone", force).out;
    assert!(advice.contains("Keep their data directories"), "{advice}");
    for node in ["b", "c"] {
        world.start(node);
        join_by_force(world, node).expect_ok();
    }
    assert_all_data_is_there(kubectl);
}

fn an_archive_and_a_move_keep_the_data(kubectl: &Kubectl) {
    kubectl.apply(&stateful_set("db", &["data"], "sleep 3600", &json!({})).to_string());
    in_pod(kubectl, "db", "echo saved > /data/file");
    let archive = kubectl.world.machine_dir("a").join("db.tar").display().to_string();
    pontoon(kubectl, &format!("volume export data-db-0 --file {archive}")).expect_ok();
    in_pod(kubectl, "db", "echo spoiled > /data/file");
    pontoon(kubectl, &format!("volume restore data-db-0 {archive}")).expect_ok();
    assert_eq!(kubectl.field("pod db-0", ".status.containerStatuses[0].ready"), "true");
    let other = if kubectl.field("pod db-0", ".spec.nodeName") == "b" { "c" } else { "b" };
    pontoon(kubectl, &format!("volume move data-db-0 {other}")).expect_ok();
    assert_eq!(in_pod(kubectl, "db", "cat /data/file"), "saved\n");
    assert_eq!(kubectl.field("pod db-0", ".spec.nodeName"), other);
    let advice = pontoon(kubectl, "volume restore data-db-0").expect_error();
    assert!(advice.contains("to restore the newest one, use --snapshot 2"), "{advice}");
    assert_all_data_is_there(kubectl);
}

/// A dry run of a new stack with a named volume.
fn plan_new_volume(kubectl: &Kubectl) -> CommandOutput {
    let directory = kubectl.world.machine_dir("a").join("fresh");
    let file = "services: {web: {image: pontoon.local/hello, volumes: ['data:/data']}}\n\
                volumes: {data: {}}";
    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join("compose.yaml"), file).unwrap();
    pontoon(kubectl, &format!("deploy --dry-run {}", directory.display()))
}

/// The pod counts in both of its volumes, and may not run on a.
fn the_claims_of_a_pod_are_restored_together(kubectl: &Kubectl) {
    let count = "test -e /data/n && exec sleep 3600; \
                 while :; do echo >> /wal/n; echo >> /data/n; sleep 0.01; done";
    let not_a = json!({"key": "kubernetes.io/hostname", "operator": "NotIn", "values": ["a"]});
    let terms = json!({"nodeSelectorTerms": [{"matchExpressions": [not_a]}]});
    let affinity =
        json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}});
    kubectl.apply(
        &stateful_set("two", &["data", "wal"], count, &json!({"affinity": affinity})).to_string(),
    );
    in_pod(kubectl, "two", "cat /data/n");
    kubectl.run("annotate pvc data-two-0 wal-two-0 pontoon.io/copies=every=60s");
    for claim in ["data-two-0", "wal-two-0"] {
        kubectl.world.run_leader_job("copy-schedules");
        kubectl.wait_for_event("VolumeCopied", claim);
    }
    let lost = kubectl.field("pod two-0", ".spec.nodeName");
    kubectl.world.kill(&lost);
    kubectl.world.wait_for_nodes("a", 2);
    pontoon(kubectl, "volume restore data-two-0 --node-is-off --snapshot none").expect_error();
    let recover = format!("node recover {lost}");
    let plan = pontoon(kubectl, &format!("{recover} --dry-run"));
    assert!(plan.out.contains("wal-two-0") && plan.out.contains("snapshot 2"), "{plan:?}");
    let refusal = pontoon(kubectl, &recover).expect_error();
    assert!(refusal.contains(&format!("pontoon {recover} --node-is-off")), "{refusal}");
    let taints = kubectl.field(&format!("node {lost}"), ".spec.taints[*].key");
    assert!(!taints.contains("out-of-service"), "{taints}");
    let second_writer = format!("node {lost} is not responding, and a container there may");
    let plan = plan_new_volume(kubectl);
    assert!(plan.out.contains(&second_writer) || plan.err.contains(&second_writer), "{plan:?}");
    // The node may also have volumes of earlier steps, which have no snapshot.
    let recovered = pontoon(kubectl, &format!("{recover} --node-is-off"));
    for claim in ["data-two-0", "wal-two-0"] {
        assert!(recovered.out.contains(&format!("recovered {claim} on node")), "{recovered:?}");
    }
    let plan = plan_new_volume(kubectl).expect_ok();
    assert!(!plan.out.contains(&second_writer), "{plan:?}");
    let again = pontoon(kubectl, &recover);
    assert!(again.out.contains("out of service") && !again.out.contains("two-0"), "{again:?}");
    let length = |file: &str| in_pod(kubectl, "two", &format!("cat {file}")).len();
    let (data, wal) = (length("/data/n"), length("/wal/n"));
    assert!(data > 0 && [data, data + 1].contains(&wal), "{data} and {wal}");
    kubectl.world.start(&lost);
    let activate = format!("node activate {lost}");
    wait_until("the problems say how to use the node again", || {
        pontoon(kubectl, "problems").out.contains(&activate).then_some(())
    });
    let is_listed_as_off = || pontoon(kubectl, "node ls").out.contains("OutOfService");
    assert!(is_listed_as_off());
    let note = pontoon(kubectl, &activate).expect_ok().err;
    assert!(note.contains("keeps their old data as snapshots"), "{note}");
    assert!(!is_listed_as_off());
    assert_all_data_is_there(kubectl);
    assert_ne!(text(&kubectl.object("pod two-0")["spec"]["nodeName"]), lost);
}
