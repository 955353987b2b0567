//! A blog with its database on a volume. The volume is backed up, restored, moved, and copied to
//! another node by a schedule, so that the posts outlive its node. A CronJob saves them elsewhere.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use serde_json::{Value, json};

use super::SERVER;
use crate::api::send_request;
use crate::cluster::kubectl::{Kubectl, assert_contains};
use crate::world::{CommandOutput, WAIT_TIMEOUT, text, wait_until};

/// The blog, its database, the claim for the database's volume, and the nightly backup. It runs
/// every minute, because a test does not wait for the night. `HOST` is a directory of the host,
/// which stands for a file server.
const MANIFEST: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: posts}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: db}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 5
      containers:
      - name: main
        image: pontoon.local/hello
        command: [/pontoon, hello, store, /data]
        readinessProbe: {httpGet: {path: /posts, port: 8080}, periodSeconds: 1}
        volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: posts}}]
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {selector: {app: db}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: blog}
spec:
  replicas: 3
  selector: {matchLabels: {app: blog}}
  template:
    metadata: {labels: {app: blog}}
    spec: {containers: [{name: main, image: pontoon.local/hello}]}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: backup}
spec:
  schedule: '* * * * *'
  timeZone: Europe/Berlin
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 1
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: OnFailure
          containers:
          - name: main
            image: pontoon.local/hello
            command: [/pontoon, hello, get, 'http://db/posts', --file, /backup/posts.json]
            volumeMounts: [{name: backup, mountPath: /backup}]
          volumes: [{name: backup, hostPath: {path: HOST, type: DirectoryOrCreate}}]
";

/// Starts the blog, with one post.
pub(super) fn start(kubectl: &Kubectl) {
    kubectl.apply(&MANIFEST.replace("HOST", backup_dir(kubectl).to_str().unwrap()));
    kubectl.run("rollout status deploy/db");
    kubectl.run("rollout status deploy/blog");
    add_post(kubectl, "first");
}

fn backup_dir(kubectl: &Kubectl) -> PathBuf {
    kubectl.world.machine_dir("a").join("backup")
}

fn add_post(kubectl: &Kubectl, post: &str) {
    kubectl.store("POST", "services/db:80", "posts", &json!(post));
}

/// The posts, once the database responds.
#[track_caller]
pub(super) fn posts(kubectl: &Kubectl) -> Value {
    kubectl.store("GET", "services/db:80", "posts", &Value::Null)
}

#[track_caller]
fn assert_posts(kubectl: &Kubectl, expected: &[&str]) {
    assert_eq!(posts(kubectl), json!(expected));
}

/// Runs `pontoon volume` with the claim.
fn volume(kubectl: &Kubectl, command: &str, options: &[&str]) -> CommandOutput {
    kubectl.world.pontoon(SERVER, &[&["volume", command, "posts"][..], options].concat())
}

/// The node that has the volume.
fn volume_node(kubectl: &Kubectl) -> String {
    let volumes = kubectl.world.json(SERVER, &["volume", "ls"]);
    let mut volumes = volumes["volumes"].as_array().unwrap().iter();
    text(&volumes.find(|volume| volume["claim"] == "posts").unwrap()["node"])
}

/// The claim has a volume of the default class, which the database finds after a restart, and
/// which can grow.
pub(super) fn a_volume_survives_a_restart_and_grows(kubectl: &Kubectl) {
    assert_contains(&kubectl.run("get storageclass"), "local (default)");
    let claim = kubectl.run("get pvc posts");
    for column in ["Bound", "64Mi", "RWO", "local"] {
        assert_contains(&claim, column);
    }
    assert_contains(&kubectl.run("get pv"), "default/posts");
    let (pod, node) = (database_field(kubectl, "metadata.name"), volume_node(kubectl));
    assert_contains(&kubectl.run("describe pvc posts"), &pod);
    kubectl.run("rollout restart deploy/db");
    kubectl.run("rollout status deploy/db");
    let read = wait_until("the blog's node knows the new endpoint", || {
        let read = kubectl.try_run("exec deploy/blog -- /pontoon hello get http://db/posts");
        read.ok.then_some(read.out)
    });
    assert_eq!(read, "[\"first\"]\n");
    assert_ne!(database_field(kubectl, "metadata.name"), pod);
    assert_eq!(database_field(kubectl, "spec.nodeName"), node, "the pod follows its volume");
    let size = r#"{"spec":{"resources":{"requests":{"storage":"96Mi"}}}}"#;
    kubectl.run(&format!("patch pvc posts -p {size}"));
    kubectl.wait_for_field("pvc posts", ".status.capacity.storage", "96Mi");
}

/// A field of the database's pod.
fn database_field(kubectl: &Kubectl, path: &str) -> String {
    kubectl.field("pods -l app=db", &format!(".items[0].{path}"))
}

/// What the daemon reports while it moves the volume. `pontoon volume move` shows it only in a
/// terminal.
fn steps_of_move(kubectl: &Kubectl, node: &str) -> String {
    let socket = kubectl.world.run_dir(SERVER).join("pontoon.sock");
    let path = format!("/pontoon/v1/volumes/default/posts/move?node={node}");
    let stream = UnixStream::connect(socket).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    send_request(stream, "pontoon", "POST", &path, "").unwrap().1
}

/// The volume moves to other nodes, with what was written after the backup, which then replaces
/// it.
pub(super) fn a_volume_is_backed_up_moved_and_restored(kubectl: &Kubectl) {
    let archive = kubectl.world.machine_dir("a").join("posts.tar");
    let archive = archive.to_str().unwrap();
    volume(kubectl, "export", &["--file", archive]).expect_ok();
    let error = volume(kubectl, "export", &["--file", archive]).expect_error();
    assert_contains(&error, "exists");
    add_post(kubectl, "second");
    let target = if volume_node(kubectl) == "b" { "c" } else { "b" };
    let steps = steps_of_move(kubectl, target);
    let position = |step: &str| steps.find(step).unwrap_or_else(|| panic!("{step}: {steps}"));
    assert!(position("while the application runs") < position("stopping the application"));
    assert_eq!(volume_node(kubectl), target);
    volume(kubectl, "move", &["a"]).expect_ok();
    assert_contains(&kubectl.world.pontoon(SERVER, &["operations"]).expect_ok().out, "to node a");
    assert_posts(kubectl, &["first", "second"]);
    let copies = kubectl.world.pontoon(SERVER, &["volume", "ls", "--snapshots"]).expect_ok();
    assert_contains(&copies.out, "former");
    volume(kubectl, "restore", &[archive]).expect_ok();
    assert_posts(kubectl, &["first"]);
    assert_eq!(volume_node(kubectl), "a");
}

/// A volume that can't have one is a warning, which fails nothing.
pub(super) fn a_volume_without_backups_gets_a_daily_snapshot(kubectl: &Kubectl) {
    let world = &kubectl.world;
    let snapshots = || {
        let listed = world.json(SERVER, &["volume", "ls"]);
        let mut volumes = listed["volumes"].as_array().unwrap().iter();
        let copies =
            volumes.find(|volume| volume["claim"] == "posts").unwrap()["copies"].as_array();
        Vec::from_iter(copies.unwrap().iter().filter(|copy| copy["purpose"] == "schedule").cloned())
    };
    let warning = || world.json(SERVER, &["status"])["warning"].to_string();
    // Without a pause, the result doesn't depend on the speed of this computer.
    kubectl.run("annotate pvc posts pontoon.io/backup=pause=0 pontoon.io/erase-on-delete=true");
    wait_until("the volume is reported", || {
        world.run_leader_job("daily-snapshots");
        warning().contains("posts: the volume has no recent second copy").then_some(())
    });
    assert_eq!(world.json(SERVER, &["status"])["problem"], Value::Null);
    world.pontoon(SERVER, &["backup", "status"]).expect_ok();

    kubectl.run("annotate pvc posts pontoon.io/erase-on-delete-");
    wait_until("the report has ended", || {
        world.run_leader_job("daily-snapshots");
        (!warning().contains("posts: the volume has no recent")).then_some(())
    });
    world.run_leader_job("copy-schedules");
    let [snapshot] = <[Value; 1]>::try_from(snapshots()).unwrap();
    assert_ne!(snapshot["node"], volume_node(kubectl));
    assert_eq!(snapshot["expires"], Value::Null);
    kubectl.run("annotate pvc posts pontoon.io/backup-");
}

/// Has the volume copied to another node.
pub(super) fn copies_are_scheduled(kubectl: &Kubectl) {
    add_post(kubectl, "third");
    volume(kubectl, "set", &["--snapshots", "every=1h,nodes=1,keep=2"]).expect_ok();
}

/// Waits for the copy. The next post is not in it.
pub(super) fn a_scheduled_copy_is_made(kubectl: &Kubectl) {
    kubectl.world.run_leader_job("copy-schedules");
    kubectl.wait_for_event("VolumeCopied", "posts");
    add_post(kubectl, "lost");
    let error = volume(kubectl, "restore", &["--node-is-off"]).expect_error();
    assert_contains(&error, "responds");
}

/// Restores the copy after the volume's node has lost power. The command fails as long as that
/// seems to respond.
pub(super) fn restore_lost_volume(kubectl: &Kubectl) {
    let restored = wait_until("the last copy is restored", || {
        Some(volume(kubectl, "restore", &["--node-is-off"])).filter(|result| result.ok)
    });
    // The name of a copy begins with the year.
    assert_contains(&restored.out, "from snapshot 20");
    assert_posts(kubectl, &["first", "third"]);
}

/// The backup runs by its schedule, and by hand.
pub(super) fn a_cron_job_saves_the_posts(kubectl: &Kubectl) {
    wait_until("the schedule has made a backup", || {
        let time = kubectl.try_run("get cronjob backup -o jsonpath={.status.lastSuccessfulTime}");
        (!time.out.is_empty()).then_some(())
    });
    assert_contains(&kubectl.run("get cronjob backup"), "* * * * *");
    kubectl.run(r#"patch cronjob backup -p {"spec":{"suspend":true}}"#);
    let file = backup_dir(kubectl).join("posts.json");
    fs::remove_file(&file).unwrap();
    kubectl.run("create job by-hand --from=cronjob/backup");
    kubectl.run("wait --for=condition=complete job/by-hand --timeout=80s");
    let expected = format!("{}\n", posts(kubectl));
    assert_contains(&expected, "first");
    // A Job of the schedule may still write.
    wait_until("the backup has the posts", || {
        (fs::read_to_string(&file).ok()? == expected).then_some(())
    });
}

/// The claim stays while a pod uses it. Then its volume is deleted, too.
pub(super) fn a_claim_outlives_its_pods(kubectl: &Kubectl) {
    let volume = kubectl.field("pvc posts", ".spec.volumeName");
    let posts_before = posts(kubectl);
    kubectl.run("delete pvc posts --wait=false");
    assert_contains(&kubectl.run("get pvc posts"), "Terminating");
    assert_eq!(posts(kubectl), posts_before);
    kubectl.run("delete deploy db blog");
    kubectl.run("wait --for=delete pvc/posts --timeout=80s");
    kubectl.run(&format!("wait --for=delete pv/{volume} --timeout=80s"));
}
