//! Faults in the middle of a backup, targets that fail, hooks, and a rehearsal beside the original.
//!
//! The managers a and b each have a pod with a claim, both named after the node.

use std::thread::scope;

use serde_json::{Value, json};

use super::super::failure::{other_names, wait_for_leader};
use super::gate::Step;
use super::s3::PASSWORD;
use super::{Site, once_it_works};
use crate::harness::scenario;
use crate::world::{CommandOutput, machines, text, wait_until};

/// The job has uploaded its data, and nothing names that yet.
const MIDDLE: Step = Step("PUT", "index");

scenario!(three_managers: set_up => [
    a_prune_waits_for_a_running_backup,
    a_hook_runs_first_and_a_claim_opts_out,
    a_full_target_and_a_wrong_password_are_problems,
    a_rehearsal_leaves_the_original_alone,
    the_target_loses_power,
    a_backup_continues_after_its_daemon_restarts,
    the_node_loses_power,
    the_leader_loses_power,
]);

fn set_up() -> Option<Site> {
    Site::require_programs();
    let world = machines(&["a", "b", "c", "r"])?;
    world.pontoon("a", &["init"]).expect_ok();
    let site = Site::new(world);
    for manager in ["b", "c"] {
        site.world.join(manager, "a", "manager").expect_ok();
    }
    site.world.wait_for_nodes("a", 3);

    for node in ["a", "b"] {
        let size = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Mi"}}});
        let claim = json!({"metadata": {"name": node}, "spec": size});
        site.world.api_create("a", "/api/v1/namespaces/default/persistentvolumeclaims", &claim);
        site.world.api_create(
            "a",
            "/apis/apps/v1/namespaces/default/statefulsets",
            &application(node),
        );
        site.kubectl("a", &format!("label node {node} home-of-{node}=true")).expect_ok();
    }
    for node in ["a", "b"] {
        write(&site, node, "first");
    }
    site.set_up_backups("a");
    Some(site)
}

fn application(node: &str) -> Value {
    let container = json!({
        "name": "main", "image": "box:1", "command": ["sleep", "3600"],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    });
    let pod = json!({
        "containers": [container], "terminationGracePeriodSeconds": 0,
        "nodeSelector": {format!("home-of-{node}"): "true"},
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": node}}],
    });
    let template = json!({"metadata": {"labels": {"app": node}}, "spec": pod});
    json!({"metadata": {"name": node}, "spec": {"selector": {"matchLabels": {"app": node}}, "template": template}})
}

/// Writes the file in the volume of a node.
fn write(site: &Site, node: &str, content: &str) {
    let script = format!("exec {node}-0 -- sh -c 'echo {content} > /data/file'");
    once_it_works("the pod writes its file", || site.pontoon(node, &script));
}

/// A file in the newest backup of a volume, as restic reads it.
fn saved(site: &Site, claim: &str, file: &str) -> String {
    let path = format!("/volumes/default/{claim}");
    let dump = ["dump", "--no-lock", "--path", &path, "latest", &format!("{path}/{file}")];
    site.s3().restic(&format!("volume.default.{claim}."), &dump).expect_ok().out.trim().to_owned()
}

/// Has the manager c back up the volume of a, and calls `fault` in the middle of that.
fn interrupt_backup(site: &Site, fault: impl FnOnce()) -> CommandOutput {
    site.gate.hold(site.world.address("a"), MIDDLE);
    scope(|scope| {
        let backup = scope.spawn(|| site.pontoon("c", "backup now a"));
        site.gate.wait_until_holding();
        fault();
        backup.join().unwrap()
    })
}

/// Waits until `pontoon status` names this cause.
fn wait_for_problem(site: &Site, cause: &str) {
    wait_until(&format!("the status says {cause:?}"), || {
        site.world.json_or_null("c", &["status"])["problem"].as_str()?.contains(cause).then_some(())
    });
    assert_eq!(site.pontoon("c", "backup status").code, Some(1));
}

/// The next backup has the volume's present content, and ends the problem.
fn assert_backups_recover(site: &Site, content: &str) {
    once_it_works("a backup succeeds", || site.pontoon("c", "backup now a"));
    assert_eq!(saved(site, "a", "file"), content);
    wait_until("the problem is gone", || {
        let status = site.world.json_or_null("c", &["status"]);
        (status.is_object() && status["backups"]["problem"].is_null()).then_some(())
    });
}

fn a_prune_waits_for_a_running_backup(site: &Site) {
    write(site, "a", "beside-a-prune");
    let (b, read_of_lock) = (site.world.address("b"), Step("GET", "locks"));
    let reads = || site.gate.count(b, read_of_lock, "/volume.default.a.");
    let reads_before = reads();

    let prune_meanwhile = || {
        let refusal = site.s3().restic("volume.default.a.", &["prune"]).expect_error();
        assert!(refusal.contains("already locked"), "{refusal}");
        scope(|scope| {
            let prune = scope.spawn(|| site.pontoon("b", "backup prune"));
            wait_until("the prune has seen the backup's lock", || {
                (reads() > reads_before).then_some(())
            });
            site.gate.open();
            prune.join().unwrap().expect_ok();
        });
    };
    interrupt_backup(site, prune_meanwhile).expect_ok();

    assert_eq!(saved(site, "a", "file"), "beside-a-prune");
    site.assert_repository_is_sound();
}

fn a_hook_runs_first_and_a_claim_opts_out(site: &Site) {
    write(site, "a", "for-the-hook");
    let set_hook = |hook: &str| {
        let annotation = format!("pontoon.io/backup-hook={hook}");
        site.world
            .kubectl("a", &["annotate", "--overwrite", "pod", "a-0", &annotation])
            .expect_ok();
    };

    // The node hears of the annotation a moment later.
    set_hook("echo no room for a dump >&2; exit 3");
    let failure = wait_until("the hook fails", || {
        Some(site.pontoon("c", "backup now a")).filter(|it| !it.ok)
    });
    assert!(failure.err.contains("exited with code 3: no room for a dump"), "{failure:?}");
    wait_for_problem(site, "no room for a dump");

    set_hook("cat /data/file > /data/dump");
    assert_backups_recover(site, "for-the-hook");
    assert_eq!(saved(site, "a", "dump"), "for-the-hook");
    site.pontoon("c", "backup verify a").expect_ok();
    site.kubectl("a", "annotate pod a-0 pontoon.io/backup-hook-").expect_ok();

    write(site, "b", "private");
    site.pontoon("c", "volume set b --backup off").expect_ok();
    wait_until("the manager knows of it", || {
        let status = site.backup_status("c");
        let volume = status["volumes"].as_array()?.iter().find(|it| it["claim"] == "b")?.clone();
        (volume["protection"] == "optedOut").then_some(())
    });
    site.pontoon("c", "backup now").expect_ok();
    assert_eq!(saved(site, "b", "file"), "first");
    site.kubectl("c", "annotate pvc b pontoon.io/backup-").expect_ok();
}

fn a_full_target_and_a_wrong_password_are_problems(site: &Site) {
    write(site, "a", "too-much");
    site.gate.fill();
    site.pontoon("c", "backup now a").expect_error();
    wait_for_problem(site, "make room there");
    site.gate.open();
    assert_backups_recover(site, "too-much");

    let set_password = |password: &str| {
        let patch = json!({"stringData": {"RESTIC_PASSWORD": password}}).to_string();
        let patch = ["patch", "secret", "-n", "kube-system", "pontoon-backup", "-p", &patch];
        site.world.kubectl("c", &patch).expect_ok();
    };
    set_password("another");
    site.pontoon("c", "backup now a").expect_error();
    wait_for_problem(site, "password");
    set_password(PASSWORD);
    assert_backups_recover(site, "too-much");

    let file = tempfile::NamedTempFile::new().unwrap();
    for password in ["a new password\n", PASSWORD] {
        std::fs::write(file.path(), password).unwrap();
        let change = format!("backup password --new-password-file {}", file.path().display());
        site.pontoon("c", &change).expect_ok();
        let opened = site.s3().restic("volume.default.a.", &["cat", "config", "--no-lock"]);
        assert_eq!(opened.ok, password == PASSWORD, "{opened:?}");
    }
}

/// The server r goes back to the first backup while its daemon is off, and then to the newest.
fn a_rehearsal_leaves_the_original_alone(site: &Site) {
    let world = &site.world;
    write(site, "a", "newest");
    site.pontoon("c", "backup now").expect_ok();
    let before = site.s3().snapshots();
    let state = before.iter().find(|snapshot| snapshot["paths"][0] == "/cluster").unwrap();
    let read =
        || once_it_works("the pod runs on r", || site.pontoon("r", "exec a-0 -- cat /data/file"));

    world.pontoon_on_host(&["machine", "stop", "r"]).expect_ok();
    let restore = format!("backup restore TARGET --rehearsal --time {}", text(&state["short_id"]));
    let as_r = format!("--node-name r --advertise-addr {}", world.address("r"));
    let written = site.pontoon("r", &format!("{restore} {as_r}")).expect_ok();
    assert!(written.out.contains("Start the daemon"), "{written:?}");
    world.start("r");
    site.pontoon("r", &restore).expect_ok();
    assert_eq!(read(), "first\n");

    let refusal = site.pontoon("r", "backup restore TARGET").expect_error();
    assert!(refusal.contains("--replace"), "{refusal}");
    let replaced = site.pontoon("r", "backup restore TARGET --rehearsal --replace").expect_ok();
    assert!(
        replaced.out.contains("backups are off") && replaced.out.contains("former-state-"),
        "{replaced:?}"
    );
    assert_eq!(read(), "newest\n");

    assert_eq!(site.backup_status("r")["enabled"], false);
    for command in ["backup now", "backup prune", "backup setup", "backup setup TARGET"] {
        let refusal = site.pontoon("r", command).expect_error();
        assert!(refusal.contains("is a rehearsal"), "{refusal}");
    }
    assert_eq!(site.s3().snapshots(), before);
    assert_eq!(world.json("a", &["node", "ls"])["nodes"].as_array().unwrap().len(), 3);

    assert_enclosed_until_allowed(site);
    world.kill("r");
}

/// The rehearsal's pod reaches its own node, but the original only once the user allows it.
fn assert_enclosed_until_allowed(site: &Site) {
    let connect = |node: &str| {
        let address = site.world.address(node);
        site.pontoon("r", &format!("exec a-0 -- busybox nc {address} 6443 -e busybox true"))
    };
    connect("r").expect_ok();
    let refusal = connect("a").expect_error();
    assert!(refusal.contains("refused"), "{refusal}");

    site.pontoon("r", "backup rehearsal allow network --yes").expect_ok();
    once_it_works("the pod reaches the original", || connect("a"));
    assert_eq!(site.world.json("r", &["status"])["rehearsal"]["allowed"], json!(["network"]));
}

fn the_target_loses_power(site: &Site) {
    write(site, "a", "before-the-cut");
    site.pontoon("c", "backup now a").expect_ok();
    write(site, "a", "during-the-cut");

    // The server is slow to start, and does so behind the gate.
    let cut = || {
        site.s3().kill();
        site.gate.go_down();
        site.s3().start();
    };
    let failure = interrupt_backup(site, cut).expect_error();
    assert!(
        failure.contains("of 3 backups failed") && failure.contains("default/a: "),
        "{failure}"
    );
    wait_for_problem(site, &site.gate.address.to_string());

    site.s3().wait_until_writable();
    site.gate.open();
    assert_backups_recover(site, "during-the-cut");
    site.assert_repository_is_sound();
}

fn a_backup_continues_after_its_daemon_restarts(site: &Site) {
    write(site, "a", "before-the-restart");
    let restart = || {
        site.world.kill_daemon("a");
        site.gate.open();
    };
    interrupt_backup(site, restart).expect_ok();
    assert_eq!(saved(site, "a", "file"), "before-the-restart");
    site.world.wait_for_nodes("c", 3);
}

fn the_node_loses_power(site: &Site) {
    let before = saved(site, "a", "file");
    write(site, "a", "on-the-lost-node");

    let cut = || {
        site.world.kill("a");
        site.gate.go_down();
    };
    interrupt_backup(site, cut).expect_error();
    assert_eq!(saved(site, "a", "file"), before, "a part of a backup is visible");

    site.gate.open();
    site.world.start("a");
    site.world.wait_for_nodes("c", 3);
    assert_backups_recover(site, "on-the-lost-node");
    site.assert_repository_is_sound();
}

/// Nobody asks for the backup again: the next leader finishes the round.
fn the_leader_loses_power(site: &Site) {
    let leader = wait_for_leader(&site.world, "c");
    let node = other_names(&leader).into_iter().find(|name| *name != "c").unwrap();
    write(site, node, "without-a-leader");

    // New settings begin a round.
    site.gate.hold(site.world.address(node), MIDDLE);
    site.pontoon(node, "backup setup --keep-last 6").expect_ok();
    let round =
        site.backup_status(node)["round"].as_str().unwrap().parse::<jiff::Timestamp>().unwrap();
    site.gate.wait_until_holding();
    site.world.kill(&leader);
    site.gate.go_down();
    wait_until("there is another leader", || {
        (wait_for_leader(&site.world, node) != leader).then_some(())
    });
    site.gate.open();

    wait_until("the next leader has saved the volume", || {
        let status = site.backup_status(node);
        let volume = status["volumes"].as_array()?.iter().find(|it| it["claim"] == node)?.clone();
        (volume["record"]["succeeded"].as_str()?.parse::<jiff::Timestamp>().ok()? >= round)
            .then_some(())
    });
    assert_eq!(saved(site, node, "file"), "without-a-leader");
    site.assert_repository_is_sound();
    site.world.start(&leader);
    site.world.wait_for_nodes(node, 3);
}
