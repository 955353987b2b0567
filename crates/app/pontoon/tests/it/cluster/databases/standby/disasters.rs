//! What a person does when no failover is safe, when the managers are lost, and when all is lost.

use std::fs;

use super::pair::{self, NODES, Pair};
use super::shop;
use super::writers::now;
use crate::harness::scenario;
use crate::world::{World, machines, wait_long_until, wait_until};

/// The server on which the cluster is restored.
const NEW: &str = "new";

scenario!(one_after_another: cluster => [
    a_standby_that_may_lack_commits_needs_force,
    the_peers_commits_are_saved,
    a_forced_cluster_needs_a_choice (after the_peers_commits_are_saved),
    a_restored_cluster_has_the_data_and_no_standby (after a_forced_cluster_needs_a_choice),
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
    let before = shop.roles();
    let standby_lost = now();
    world.kill(before.standby);
    shop.wait_for_writers_except(before.standby);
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

    shop.pontoon(&backup_command(world, "setup")).expect_ok();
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
