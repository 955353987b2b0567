//! Shared volumes, volumes without a name, and copies before a migration.

use std::path::Path;

use super::{Cluster, QUICK, assert_refused};
use crate::world::wait_until;

/// A node keeps the files of `/empty` and `/seeded` in different places.
const DOCKERFILE: &str = "FROM box:1
RUN mkdir /seeded && touch /seeded/rows
VOLUME /empty /seeded
CMD trap exit TERM; sleep 3600 & wait
";

const TALLY: &str = "services:
  db: {build: ., volumes: [/anonymous, 'shared:/shared'], QUICK,
       labels: ['pontoon.ephemeral-volumes=${EPHEMERAL}']}
  reader: {image: 'box:1', command: sleep 3600, volumes: ['shared:/shared:ro'], QUICK}
volumes: {shared: {}}
";

const FILES: &str = "/empty/rows /seeded/rows /anonymous/rows /shared/rows";

/// With the label, the first task has its volumes as under earlier releases.
pub(super) fn data_is_shared_and_outlives_its_task(cluster: &Cluster) {
    let tally = TALLY.replace("QUICK", QUICK);
    let directory = cluster.write("tally", &[("compose.yaml", &tally), ("Dockerfile", DOCKERFILE)]);
    let exec = |service: &str, command: &str| {
        let pod = cluster.task("default", service);
        cluster.world.kubectl("a", &["exec", &pod, "--", "sh", "-c", command]).expect_ok().out
    };

    cluster.dev(&directory, "deploy --env EPHEMERAL=all").expect_ok();
    exec("tally_db", &format!("echo row | tee {FILES}"));
    assert_eq!(exec("tally_reader", "cat /shared/rows"), "row\n");

    let first = cluster.task("default", "tally_db");
    cluster.dev(&directory, "env set --stack tally EPHEMERAL=/none").expect_ok();
    assert_ne!(cluster.task("default", "tally_db"), first);
    assert_eq!(exec("tally_db", &format!("cat {FILES}")), "row\n".repeat(4));
    cluster.remove("tally");
}

const LEDGER: &str = "services:
  db: {image: 'box:1', command: sleep 3600, volumes: ['rows:/data', /anonymous],
       deploy: {placement: {constraints: [node.hostname==a]}, update_config: {monitor: 1s}},
       x-pre_deploy: {command: [sh, -c, 'echo SCHEMA | tee -a /data/schema /anonymous/schema']},
       stop_grace_period: 0s}
volumes: {rows: {}}
";

pub(super) fn a_rollback_can_undo_a_migration(cluster: &Cluster) {
    let deploy = |schema: &str| {
        let file = LEDGER.replace("SCHEMA", schema);
        cluster
            .dev(&cluster.write("accounts", &[("compose.yaml", &file)]), "deploy")
            .expect_ok()
            .err
    };
    let schema = || {
        let pod = cluster.task("default", "accounts_db");
        let read = "cmp /anonymous/schema /data/schema && cat /data/schema";
        cluster.world.kubectl("a", &["exec", &pod, "--", "sh", "-c", read]).expect_ok().out
    };

    deploy("old");
    wait_until("the volume has a claim", || {
        cluster.root("volume ls -o json").contains("accounts_rows").then_some(())
    });
    let shown = deploy("new");
    assert!(shown.contains("saved a snapshot of accounts_"), "{shown}");

    let offered = "rollback accounts --to 1 --restore-data";
    let shown = cluster.world.pontoon("a", &["rollback", "accounts"]).expect_ok().err;
    assert!(shown.contains(offered), "{shown}");
    assert_eq!(schema(), "old\nnew\n");

    let shown = cluster.dev(Path::new("/"), offered).expect_ok().err;
    assert_eq!(schema(), "old\n");

    // A deployer can undo that, but only while she holds all the grants of the stack.
    let undo = shown.split_once("7 days, run `pontoon ").and_then(|(_, it)| it.split_once('`'));
    let (undo, _) = undo.expect(&shown);
    let dev = |line: &str| cluster.dev(Path::new("/"), line);
    dev(undo).expect_ok();
    assert_refused(dev("volume restore accounts_rows --backup"), &["--snapshot", "`edit`"]);
    assert_eq!(schema(), "old\nnew\n");

    // She takes and deletes her own snapshots, but not those that undo a deploy or a restore.
    let taken = dev("volume snapshot rows --stack accounts").expect_ok().out;
    let name = taken.rsplit(' ').next().unwrap().trim();
    dev(&format!("volume rm rows --stack accounts --snapshot {name} --yes")).expect_ok();
    let removal = undo.replacen("volume restore", "volume rm --yes", 1);
    assert_refused(dev(&removal), &["cluster-admin"]);

    cluster.root("stack grant accounts host-path=/srv");
    assert_refused(dev(undo), &["host-path=/srv"]);
    cluster.root("stack revoke accounts host-path=/srv");
    cluster.remove("accounts");
}

/// Outside `default`, an anonymous volume is a claim that only one pod can mount.
pub(super) fn a_replica_makes_way_for_its_pre_deploy_command(cluster: &Cluster) {
    cluster.kubectl("create namespace books");
    let deploy = |command: &str| {
        let fields = format!("volumes: [/data], x-pre_deploy: {{command: [sh, -c, '{command}']}}");
        let file =
            format!("services: {{db: {{image: 'box:1', command: sleep 3600, {fields}, {QUICK}}}}}");
        let directory = cluster.write("journal", &[("compose.yaml", &file)]);
        cluster.world.pontoon("a", &["deploy", "-n", "books", directory.to_str().unwrap()])
    };

    deploy("echo old >> /data/schema").expect_ok();
    let error = deploy("echo new >> /data/schema; false").expect_error();
    assert!(error.contains("stopped service books_journal_db"), "{error}");

    // The rollback has started the replica again.
    let pod = cluster.task("books", "journal_db");
    assert_eq!(cluster.kubectl(&format!("-n books exec {pod} -- cat /data/schema")), "old\nnew\n");
    cluster.root("stack rm journal -n books");
}
