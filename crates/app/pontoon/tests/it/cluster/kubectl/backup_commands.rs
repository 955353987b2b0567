//! `pontoon backup` with a directory as the target: its setup, hooks, retention, and the problems
//! that it reports. The manager is a, and the worker b has a database with two volumes.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};

use super::backup_proofs::{
    a_backup_that_lacks_a_file_fails_its_test, a_corrupt_image_is_named_until_it_is_repaired,
    a_volume_is_rebuilt_from_its_dump,
};
use super::{Kubectl, assert_contains};
use crate::harness::{require, scenario};
use crate::world::{CommandOutput, run, text, wait_until};

const MANIFEST: &str = "
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: CLAIM}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: wal}, spec: CLAIM}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: cache}, spec: CLAIM}
---
apiVersion: v1
kind: Pod
metadata: {name: db}
spec:
  nodeSelector: {kubernetes.io/hostname: b}
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: box:1
    command: [sh, -c, 'i=0; while :; do i=$((i+1)); echo $i >>/wal/log; echo $i >>/data/rows; sleep 0.01; done']
    volumeMounts: [{name: data, mountPath: /data}, {name: wal, mountPath: /wal}, {name: cache, mountPath: /cache}]
  volumes:
  - {name: data, persistentVolumeClaim: {claimName: data}}
  - {name: wal, persistentVolumeClaim: {claimName: wal}}
  - {name: cache, persistentVolumeClaim: {claimName: cache}}
";
const CLAIM: &str = "{accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}";

scenario!(directory: set_up => [
    setup_refuses_what_a_node_lacks_and_then_saves_everything,
    a_hook_runs_first_and_its_failure_is_a_problem
        (after setup_refuses_what_a_node_lacks_and_then_saves_everything),
    a_dump_that_is_cut_or_empty_makes_no_snapshot
        (after setup_refuses_what_a_node_lacks_and_then_saves_everything),
    a_prune_keeps_the_newest_backups
        (after setup_refuses_what_a_node_lacks_and_then_saves_everything),
    damage_is_named_and_healed (after setup_refuses_what_a_node_lacks_and_then_saves_everything),
    a_corrupt_image_is_named_until_it_is_repaired (after damage_is_named_and_healed),
    a_backup_that_lacks_a_file_fails_its_test
        (after setup_refuses_what_a_node_lacks_and_then_saves_everything),
    a_volume_is_rebuilt_from_its_dump (after a_backup_that_lacks_a_file_fails_its_test),
    a_worker_reaches_a_new_directory_only_through_the_manager
        (after setup_refuses_what_a_node_lacks_and_then_saves_everything),
]);

fn set_up() -> Option<Kubectl> {
    require("restic");
    let mut kubectl = Kubectl::with_box_image(&["a"])?;
    kubectl.world.create("b", &[]).expect_ok();
    kubectl.world.join("b", "a", "worker").expect_ok();

    kubectl.apply(&MANIFEST.replace("CLAIM", CLAIM));
    kubectl.run("wait --for=condition=Ready pod/db");
    Some(kubectl)
}

/// All machines see this directory.
fn target(kubectl: &Kubectl) -> PathBuf {
    kubectl.world.machine_dir("a").join("repository")
}

/// Sets backups up with one repository, which each node writes to.
fn set_up_single(kubectl: &Kubectl, directory: &str) -> CommandOutput {
    backup(kubectl, &["setup", directory, "--single-repository"])
}

fn backup(kubectl: &Kubectl, args: &[&str]) -> CommandOutput {
    kubectl.world.pontoon("a", &[&["backup"], args].concat())
}

fn status(kubectl: &Kubectl) -> Value {
    kubectl.world.json("a", &["status"])
}

fn metrics(kubectl: &Kubectl) -> String {
    kubectl.run("get --raw /metrics/state")
}

fn password(kubectl: &Kubectl) -> String {
    let template = "'go-template={{.data.RESTIC_PASSWORD|base64decode}}'";
    kubectl.run(&format!("-n kube-system get secret pontoon-backup -o {template}"))
}

/// The output of real restic.
fn restic(kubectl: &Kubectl, args: &[&str]) -> String {
    let mut command = Command::new(require("restic"));
    command.args(["--no-cache", "--no-lock", "--repo"]).arg(target(kubectl)).args(args);
    command.env("RESTIC_PASSWORD", password(kubectl));
    run(command).expect_ok().out
}

/// Waits until the round that a setup has started is over. The check comes last.
fn wait_for_round(kubectl: &Kubectl) {
    wait_until("the round is over", || {
        let status = kubectl.world.json_or_null("a", &["backup", "status"]);
        let time = |value: &Value| value.as_str()?.parse::<jiff::Timestamp>().ok();
        let checked = time(&status["jobs"]["check"]["succeeded"])?;
        (checked > time(&status["settings"]["since"])?).then_some(())
    });
}

/// Saves the volumes, and returns the ID of the snapshot.
fn save_volumes(kubectl: &Kubectl) -> String {
    let saved = kubectl.world.json("a", &["backup", "now", "data"]);
    let contents = [0, 1, 2].map(|index| text(&saved["backups"][index]["content"]));
    assert_eq!(contents, ["cluster", "images", "default/data, default/wal"], "{saved}");
    text(&saved["backups"][2]["snapshot"])
}

/// Takes one round of backups in another scenario's cluster, and reads a file of a claim from it.
pub(super) fn save_and_read(kubectl: &Kubectl, claim: &str, file: &str) -> String {
    set_up_single(kubectl, target(kubectl).to_str().unwrap()).expect_ok();
    wait_for_round(kubectl);
    backup(kubectl, &["off"]).expect_ok();

    let path = format!("/volumes/default/{claim}");
    restic(kubectl, &["dump", "--path", &path, "latest", &format!("{path}/{file}")])
}

fn setup_refuses_what_a_node_lacks_and_then_saves_everything(kubectl: &Kubectl) {
    kubectl.run("annotate pvc cache pontoon.io/backup=false");
    let before = wait_until("two volumes are unprotected", || {
        Some(status(kubectl)).filter(|status| status["backups"]["unprotected"] == 2)
    });
    assert_eq!(before["problem"], Value::Null);
    assert_contains(&backup(kubectl, &["now"]).expect_error(), "backups are not set up");

    let private = kubectl.world.machine_dir("a").join("private");
    fs::create_dir(&private).unwrap();
    let private = private.to_str().unwrap();
    kubectl.world.run_inside("a", &["mount", "-t", "tmpfs", "none", private]).expect_ok();
    let refusal = set_up_single(kubectl, private).expect_error();
    assert_contains(&refusal, "on node b");
    assert_contains(&refusal, "mount one share");

    let shown = set_up_single(kubectl, target(kubectl).to_str().unwrap()).expect_ok().out;
    assert_contains(&shown, &password(kubectl));
    wait_for_round(kubectl);

    let snapshots: Vec<Value> =
        serde_json::from_str(&restic(kubectl, &["snapshots", "--json"])).unwrap();
    let mut paths: Vec<String> = snapshots.iter().map(|it| it["paths"].to_string()).collect();
    paths.sort();
    let volumes = json!(["/volumes/default/data", "/volumes/default/wal"]);
    assert_eq!(paths, [json!(["/cluster"]), json!(["/images"]), volumes].map(|it| it.to_string()));
    assert_eq!(status(kubectl)["backups"]["unprotected"], 0);
    assert_contains(&metrics(kubectl), "pontoon_backup_enabled 1");

    // The log is written first, and may be one line ahead.
    let snapshot = save_volumes(kubectl);
    let [rows, log] = ["data/rows", "wal/log"].map(|file| {
        restic(kubectl, &["dump", &snapshot, &format!("/volumes/default/{file}")]).lines().count()
    });
    assert!(rows > 0 && (rows..=rows + 1).contains(&log), "{rows} rows, and {log} in the log");
}

fn a_hook_runs_first_and_its_failure_is_a_problem(kubectl: &Kubectl) {
    // Returns the result of the first backup in which the node knows the hook.
    let with_hook = |command: &str, expected: &str| {
        kubectl.run(&format!("annotate --overwrite pod db 'pontoon.io/backup-hook={command}'"));
        wait_until("the hook is known", || {
            let result = backup(kubectl, &["now", "data"]);
            (result.out + &result.err).contains(expected).then_some(())
        });
    };

    with_hook("echo no such table >&2; exit 3", "the hook of db exited with code 3: no such table");
    assert_contains(&text(&status(kubectl)["problem"]), "no such table");
    assert!(!backup(kubectl, &["status"]).ok);
    assert_contains(&metrics(kubectl), r#"pontoon_backup_problems{cause="failed"} 2"#);
    wait_until("the claim has an event", || {
        kubectl
            .run_with_warnings("get events --field-selector reason=BackupFailed")
            .contains("/wal")
            .then_some(())
    });

    // Whoever can annotate a claim cannot run commands.
    kubectl.run("annotate pvc data 'pontoon.io/backup-hook=echo claim >/data/dump'");
    with_hook("echo pod >/data/dump", " ms");
    let snapshot = save_volumes(kubectl);
    assert_eq!(restic(kubectl, &["dump", &snapshot, "/volumes/default/data/dump"]), "pod\n");
    assert_contains(&text(&status(kubectl)["problem"]), "does not run from a volume");

    kubectl.run("annotate pvc data pontoon.io/backup-hook-");
    wait_until("no problem is left", || status(kubectl)["problem"].is_null().then_some(()));
}

fn a_dump_that_is_cut_or_empty_makes_no_snapshot(kubectl: &Kubectl) {
    let options = "pontoon.io/backup-load=cat pontoon.io/backup-dump-volume=/data";
    for (command, expected) in [
        ("(echo half; exit 3) | cat", "the dump of db exited with code 3"),
        ("true", "the dump of db is empty"),
        ("echo a standby >&2; exit 78", "a standby. Its files are saved as"),
    ] {
        kubectl.run(&format!(
            "annotate --overwrite pod db 'pontoon.io/backup-dump={command}' {options}"
        ));
        wait_until("the dump fails", || {
            backup(kubectl, &["now", "data"]).err.contains(expected).then_some(())
        });
    }
    assert_eq!(restic(kubectl, &["snapshots", "--json", "--tag", "dump"]).trim(), "[]");

    kubectl.run("annotate pod db pontoon.io/backup-dump- pontoon.io/backup-load- pontoon.io/backup-dump-volume-");
    wait_until("the volumes are one set again", || {
        backup(kubectl, &["now", "data"]).out.contains("default/data, default/wal").then_some(())
    });
    wait_until("no problem is left", || status(kubectl)["problem"].is_null().then_some(()));
}

fn a_prune_keeps_the_newest_backups(kubectl: &Kubectl) {
    let rules = ["--keep-last=1", "--keep-hourly=0", "--keep-daily=0", "--keep-weekly=0"];
    let changed = backup(kubectl, &[&["setup", "--keep-monthly=0"][..], &rules].concat());
    assert!(!changed.expect_ok().out.contains(&password(kubectl)));
    wait_for_round(kubectl);

    let newest = save_volumes(kubectl);
    let expired = backup(kubectl, &["prune", "--dry-run"]).expect_ok().out;
    assert_eq!(expired.lines().filter(|line| line.starts_with("  ")).count(), 2, "{expired}");
    assert_eq!(kubectl.world.json("a", &["backup", "prune"])["forgotten"], 2);
    assert_eq!(backup(kubectl, &["password", "--show"]).expect_ok().out.trim(), password(kubectl));

    let listed = kubectl.world.json("a", &["backup", "ls"]);
    let listed = listed["snapshots"].as_array().unwrap();
    let mut kinds: Vec<String> = listed.iter().map(|it| text(&it["kind"])).collect();
    kinds.sort();
    assert_eq!(kinds, ["cluster", "images", "volumes"]);
    assert!(listed.iter().any(|it| it["id"] == newest), "{listed:?}");
    restic(kubectl, &["check", "--read-data"]);
}

fn damage_is_named_and_healed(kubectl: &Kubectl) {
    let earlier = packs(kubectl);
    kubectl
        .run("exec db -- sh -c 'head -c 3000000 /dev/urandom >/data/photo; echo hi >/data/note'");
    let snapshot = save_volumes(kubectl);
    // No backup can heal the damage until the file is back.
    kubectl.run("exec db -- sh -c 'mv /data/photo /cache/photo'");

    let new_packs = packs(kubectl).into_iter().filter(|pack| !earlier.contains(pack));
    let pack = new_packs.max_by_key(|pack| pack.metadata().unwrap().len()).unwrap();
    let mut content = fs::read(&pack).unwrap();
    content[1_500_000] ^= 1;
    fs::write(pack, content).unwrap();

    let finding = backup(kubectl, &["check", "--read-data"]).expect_error();
    assert_contains(&finding, "data is missing from 1 backup of default/data (");
    assert_contains(&backup(kubectl, &["prune"]).expect_error(), "has found damage");
    save_volumes(kubectl);
    assert_contains(&text(&status(kubectl)["problem"]), "the backup check failed");
    turn_off(kubectl);

    let listed = backup(kubectl, &["files", "data", "--time", &snapshot]).expect_ok().out;
    assert_contains(&listed, "photo (damaged)");
    assert_eq!(backup(kubectl, &["get", "data", "note"]).expect_ok().out, "hi\n");
    let restore = ["volume", "restore", "data", "--backup", &snapshot, "--as", "rest"];
    assert_contains(&kubectl.world.pontoon("a", &restore).expect_error(), "--skip-damaged");
    let restored = kubectl.world.json("a", &[&restore[..], &["--skip-damaged"]].concat());
    assert_eq!(restored["leftOut"], json!([{"volume": "default/rest", "path": "photo"}]));

    kubectl.run("exec db -- sh -c 'mv /cache/photo /data/photo'");
    save_volumes(kubectl);
    assert_eq!(kubectl.world.json("a", &["backup", "check"])["warning"], Value::Null);
    backup(kubectl, &["prune"]).expect_ok();

    // Without its snapshots, all data of the repository would look unused.
    let [snapshots, away] = ["snapshots", "away"].map(|name| target(kubectl).join(name));
    fs::rename(&snapshots, &away).unwrap();
    assert_contains(&backup(kubectl, &["prune"]).expect_error(), "snapshots are missing");
    fs::rename(&away, &snapshots).unwrap();
    restic(kubectl, &["check", "--read-data"]);

    // A snapshot that no prune has seen yet is missed, too, until a check has confirmed its loss.
    let lost = save_volumes(kubectl);
    save_volumes(kubectl);
    let before = packs(kubectl);
    fs::remove_file(snapshots.join(&lost)).unwrap();
    assert_contains(&backup(kubectl, &["prune"]).expect_error(), &lost[..8]);
    assert_contains(&backup(kubectl, &["check"]).expect_error(), "snapshots are missing");
    assert_eq!(packs(kubectl), before);
    backup(kubectl, &["check"]).expect_ok();
    backup(kubectl, &["prune"]).expect_ok();
}

fn a_worker_reaches_a_new_directory_only_through_the_manager(kubectl: &Kubectl) {
    let world = &kubectl.world;
    let [directory, password] = ["isolated", "password"]
        .map(|name| world.machine_dir("a").join(name).display().to_string());
    fs::create_dir(&directory).unwrap();
    fs::write(&password, "a new password").unwrap();
    world.run_inside("b", &["mount", "-t", "tmpfs", "-o", "ro", "none", &directory]).expect_ok();
    let exposure = || world.json_or_null("a", &["backup", "status"])["exposure"].take();
    assert_contains(&exposure().to_string(), "read and delete all backups");

    backup(kubectl, &["setup", &directory, "--password-file", &password]).expect_ok();
    assert_eq!(exposure(), json!([]));
    assert_no_backup_is_from_the_old_target(&world.json_or_null("a", &["backup", "status"]));
    kubectl
        .run("exec db -- sh -c 'head -c 3000000 /dev/urandom >/data/large; echo kept >/data/last'");
    backup(kubectl, &["now", "data"]).expect_ok();
    backup(kubectl, &["check", "--read-data"]).expect_ok();

    kubectl.run("exec db -- rm /data/last");
    assert_eq!(backup(kubectl, &["get", "data", "last"]).expect_ok().out, "kept\n");
    let restore = ["volume", "restore", "data", "--backup", "--as", "lent", "--node", "b"];
    world.pontoon("a", &restore).expect_ok();
    assert_eq!(world.run_inside("b", &["ls", &directory]).expect_ok().out, "");
}

fn assert_no_backup_is_from_the_old_target(status: &Value) {
    let time = |value: &Value| value.as_str()?.parse::<jiff::Timestamp>().ok();
    let since = time(&status["settings"]["since"]).unwrap();
    for volume in status["volumes"].as_array().unwrap() {
        assert!(time(&volume["record"]["succeeded"]).is_none_or(|at| at >= since), "{volume}");
    }
}

fn packs(kubectl: &Kubectl) -> Vec<PathBuf> {
    let entries = |dir: PathBuf| fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries(target(kubectl).join("data")).flat_map(entries).collect()
}

fn turn_off(kubectl: &Kubectl) {
    let cache = kubectl.world.data_dir("b").join("backup-cache");
    assert!(cache.exists());
    backup(kubectl, &["off"]).expect_ok();
    assert!(!cache.exists());
    wait_until("the volumes are unprotected again", || {
        (status(kubectl)["backups"]["unprotected"] == 2).then_some(())
    });
    backup(kubectl, &["ls"]).expect_ok();
}
