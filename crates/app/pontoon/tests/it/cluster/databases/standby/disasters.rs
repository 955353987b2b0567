//! What a person does when no failover is safe, when the managers are lost, when their state is
//! restored, and when all is lost.

use std::fs;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use pontoon_admin_types::databases::RecoveryWindow;

use super::pair::{self, NODES, Pair};
use super::shop;
use super::writers::now;
use crate::harness::scenario;
use crate::world::{World, machines, wait_long_until, wait_until};

/// The server on which the cluster is restored.
const NEW: &str = "new";

scenario!(one_after_another: cluster => [
    a_standby_that_may_lack_commits_needs_force,
    the_peers_commits_are_saved (after a_standby_that_may_lack_commits_needs_force),
    a_forced_cluster_needs_a_choice (after the_peers_commits_are_saved),
    a_restored_cluster_has_the_data_and_no_standby (after a_forced_cluster_needs_a_choice),
], if super::runs_slow_checks());

scenario!(restored_state: cluster_with_one_manager => [
    a_forgotten_standby_is_dropped,
    a_forgotten_primary_is_offered (after a_forgotten_standby_is_dropped),
    a_removed_standby_stays_the_standby (after a_forgotten_primary_is_offered),
], if super::runs_slow_checks());

fn cluster() -> Option<World> {
    let world = machines(&[&NODES[..], &[NEW]].concat())?;
    world.form_cluster(&NODES);
    pair::deploy_shop(&world, "");
    Some(world)
}

fn wait_for_advice_to_force(shop: &Pair) {
    wait_until("a problem names the choice", || {
        let problems = shop.pontoon("problems --stack shop").out;
        problems.contains("db failover postgres --stack shop --force").then_some(())
    });
}

fn a_standby_that_may_lack_commits_needs_force(world: &World) {
    let shop = shop(world);
    shop.pontoon(&backup_command(world, "setup")).expect_ok();
    wait_for_archive(&shop, "a", Timestamp::now());
    let before = shop.wait_until_promotable();
    let standby_lost = now();
    world.kill(before.standby);
    shop.sql("create table if not exists given_up ()");
    let given_up = Timestamp::now();
    shop.wait_for_writers_except(before.standby);
    wait_for_archive(&shop, before.primary, Timestamp::now());
    world.kill(before.primary);
    world.start(before.standby);
    wait_for_advice_to_force(&shop);
    assert_eq!(shop.roles().primary, before.primary);

    shop.db("failover --force --yes --node-is-off").expect_ok();

    assert_eq!(shop.roles().primary, before.standby);
    shop.wait_for_writers_except(before.primary);
    world.start(before.primary);
    let activate = format!("node activate {}", before.primary);
    wait_until("the node is activated", || shop.pontoon(&activate).ok.then_some(()));
    shop.wait_until_promotable();
    shop.discard_commits_since(standby_lost);
    shop.assert_no_commit_is_lost();

    // The archive still has what was given up.
    let query = "select to_regclass('given_up') is not null";
    assert_eq!(shop.sql(query), "f");
    wait_for_archive(&shop, "a", Timestamp::now());
    shop.db(&format!("restore postgres --time {given_up:.6} --yes")).expect_ok();
    let connect = ["db", "connect", "postgres-copy", "--stack", "shop", "--", "-qAtc", query];
    let in_copy = wait_until("the copy answers", || {
        Some(world.pontoon("a", &connect)).filter(|result| result.ok)
    });
    assert_eq!(in_copy.out.trim(), "t");
    shop.db("rm postgres-copy --yes").expect_ok();
}

fn wait_for_archive(shop: &Pair, manager: &str, time: Timestamp) {
    wait_long_until("a recovery window reaches the present", || {
        shop.world.run_leader_job("wal-archive");
        let status = shop.world.json_or_null(manager, &["backup", "status"]);
        let windows = status["databases"][0]["recovery"]["windows"].clone();
        let windows: Vec<RecoveryWindow> = serde_json::from_value(windows).ok()?;
        (windows.last()?.until >= time).then_some(())
    });
}

fn backup_command(world: &World, words: &str) -> String {
    let [target, password] = ["backups", "password"].map(|name| world.machine_dir(NEW).join(name));
    fs::write(&password, "a long password").unwrap();
    format!("backup {words} {} --password-file {}", target.display(), password.display())
}

fn the_peers_commits_are_saved(world: &World) {
    let shop = shop(world);
    if shop.roles().primary == wait_until("the pair is read", || shop.stored()).spec.home.node {
        shop.switch_over();
    }
    shop.sql("create table if not exists on_the_peer as select 1 as saved");

    shop.pontoon("backup now").expect_ok();
    // The forced cluster would add backups of its own, and a restore would have to choose.
    shop.pontoon("backup off --yes").expect_ok();
}

/// The standby may have taken over without this manager knowing it.
fn a_forced_cluster_needs_a_choice(world: &World) {
    let shop = shop(world);
    let primary = shop.roles().primary;
    NODES.into_iter().filter(|node| *node != primary).for_each(|node| world.kill(node));
    let force = "init --force-new-cluster --yes";
    wait_until("the manager goes on alone", || shop.pontoon(force).ok.then_some(()));
    wait_for_advice_to_force(&shop);

    wait_until("the node has shown its note", || {
        shop.stored()?.can_be_forced(primary).then_some(())
    });
    shop.db("failover --force --yes").expect_ok();

    shop.wait_for_a_write();
    shop.assert_no_commit_is_lost();
}

fn a_restored_cluster_has_the_data_and_no_standby(world: &World) {
    NODES.into_iter().filter(|node| world.is_up(node)).for_each(|node| world.kill(node));
    let on_new = |line: &str| world.pontoon(NEW, &Vec::from_iter(line.split(' ')));

    // It may miss the writers' logs, but no volume.
    let restored = on_new(&backup_command(world, "restore"));
    let said = format!("{}{}", restored.out, restored.err);
    assert!(said.contains("comes back without its standby"), "{said}");
    assert!(!said.contains("has no backup, so"), "{said}");

    wait_long_until("the standby is removed", || {
        let pairs = world.api_get(NEW, "/apis/pontoon.io/v1/postgrespairs")?;
        pairs["items"].as_array()?.is_empty().then_some(())
    });
    let insert = "insert into on_the_peer select max(saved) + 1 from on_the_peer";
    let connect = ["db", "connect", "--stack", "shop", "--", "-qAtc", insert];
    wait_until("the database accepts a write", || world.pontoon(NEW, &connect).ok.then_some(()));
}

/// A restore of the cluster's state removes the other managers, but keeps workers.
fn cluster_with_one_manager() -> Option<World> {
    let world = machines(&NODES)?;
    world.form_cluster(&["a"]);
    for worker in ["b", "c"] {
        world.join(worker, "a", "worker").expect_ok();
    }
    world.wait_for_nodes("a", NODES.len());
    pair::deploy_shop(&world, "");
    Some(world)
}

fn save_state(world: &World, name: &str) -> PathBuf {
    let file = world.machine_dir("a").join(format!("{name}.snap"));
    world.pontoon("a", &["store", "snapshot", "save", file.to_str().unwrap()]).expect_ok();
    file
}

fn restore_state(shop: &Pair, file: &Path) {
    let world = shop.world;
    let data_dir = world.data_dir("a");
    let restore = ["store", "snapshot", "restore", file.to_str().unwrap(), "--replace"];
    let options = ["--node-name", "a", "--data-dir", data_dir.to_str().unwrap()];
    world.keep_daemon_down("a");
    wait_until("the state is restored", || {
        world.pontoon("a", &[&restore[..], &options].concat()).ok.then_some(())
    });
    world.let_daemon_restart("a");
    wait_until("the manager responds", || shop.db("ls").ok.then_some(()));
    world.wait_for_nodes("a", NODES.len());
}

/// Adds a standby on a worker, and returns that.
fn add_standby_on_a_worker(shop: &Pair) -> &'static str {
    let is_added = |node: &&str| shop.db(&format!("standby add --node {node} --yes")).ok;
    ["b", "c"].into_iter().find(is_added).expect("a worker has got the standby")
}

fn wait_until_in_no_pair(world: &World, node: &str) {
    let notes = world.data_dir(node).join("standbys");
    wait_until("the node has left its pair", || {
        fs::read_dir(&notes).unwrap().next().is_none().then_some(())
    });
}

fn a_forgotten_standby_is_dropped(world: &World) {
    let shop = Pair::new(world, "shop");
    let state = save_state(world, "before-the-standby");
    add_standby_on_a_worker(&shop);
    let home = shop.wait_until_promotable().primary;

    restore_state(&shop, &state);

    wait_until_in_no_pair(world, home);
    wait_until("the pair is gone", || shop.stored().is_none().then_some(()));
    shop.wait_for_all_writers();
    shop.assert_no_commit_is_lost();
}

fn a_forgotten_primary_is_offered(world: &World) {
    let shop = Pair::new(world, "shop");
    let state = save_state(world, "before-the-switchover");
    add_standby_on_a_worker(&shop);
    let roles = shop.make_the_peer_primary();
    shop.wait_for_all_writers();

    restore_state(&shop, &state);

    let advice = format!("db failover postgres --stack shop --force --node {}", roles.primary);
    wait_until("a problem names the last primary", || {
        let problems = shop.pontoon("problems --stack shop").out;
        (problems.contains("was its last primary") && problems.contains(&advice)).then_some(())
    });
    let ask = ["db", "connect", "--stack", "shop", "--", "-qAtc", "create table too_early ()"];
    assert!(world.pontoon("a", &ask).expect_error().contains("read-only"));
    assert!(shop.pontoon("stack rm shop --yes").expect_error().contains("db failover postgres"));

    let peer = wait_until("the pair is read", || shop.stored()).spec.peer;
    let forced = wait_until("the peer's volume is recorded again", || {
        Some(shop.db("failover --force --yes")).filter(|it| !it.err.contains("lacks the volume"))
    });
    assert!(forced.expect_ok().out.contains(&format!("the data on node {}", peer.node)));
    shop.wait_for_all_writers();
    shop.assert_no_commit_is_lost();
}

/// The standby's node is down during the removal, so both volumes have data afterward.
fn a_removed_standby_stays_the_standby(world: &World) {
    let shop = Pair::new(world, "shop");
    let standby = add_standby_on_a_worker(&shop);
    let before = shop.wait_until_promotable();
    let volume = wait_until("the pair is read", || shop.stored()).spec.peer.volume;
    for (line, expected) in [
        ("service rm shop_postgres-peer --yes".to_owned(), "db standby rm"),
        (format!("volume move {volume} {}", before.third()), "db standby rm"),
        ("db set max_connections=50 --stack shop --yes".to_owned(), "can't lower"),
    ] {
        let error = shop.pontoon(&line).expect_error();
        assert!(error.contains(expected), "{error}");
    }
    let drain = shop.pontoon(&format!("node drain {standby} --dry-run")).expect_ok();
    assert!(drain.err.contains("can't fail over") && !drain.err.contains(&volume), "{drain:?}");

    let state = save_state(world, "before-the-removal");
    world.kill(standby);
    shop.wait_for_writers_except(standby);
    shop.db("standby rm --yes").expect_ok();
    world.start(standby);
    world.wait_for_nodes("a", NODES.len());
    wait_until_in_no_pair(world, standby);

    restore_state(&shop, &state);

    assert_eq!(shop.wait_until_promotable().primary, before.primary);
    shop.wait_for_all_writers();
    shop.assert_no_commit_is_lost();
}
