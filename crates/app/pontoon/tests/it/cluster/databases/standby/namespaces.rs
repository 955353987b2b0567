//! A standby outside the namespace `default`, where a stack's volumes are claims.

use std::fs;
use std::path::PathBuf;

use jiff::Timestamp;
use pontoon_admin_types::databases::{RecoveryWindow, StandbyState, StandbySummary};
use pontoon_model::postgres_pair::{PostgresPair, Seat};
use serde_json::Value;

use super::pair::{NODES, Pair};
use crate::cluster::kubectl::split_words;
use crate::harness::scenario;
use crate::world::{CommandOutput, World, cluster_of_managers, wait_long_until, wait_until};

const STACK: [&str; 4] = ["--stack", "shop", "-n", "team"];
const ROWS: &str = "select string_agg(name, ',' order by name) from rows";

scenario!(on_claims: cluster => [
    a_standby_is_added,
    the_peer_takes_over_and_the_first_claim_is_rebuilt (after a_standby_is_added),
    the_peers_commits_are_archived (after the_peer_takes_over_and_the_first_claim_is_rebuilt),
    a_removal_keeps_the_peers_claim (after the_peers_commits_are_archived),
], if super::runs_slow_checks());

fn cluster() -> Option<World> {
    let world = cluster_of_managers(&NODES)?;
    Pair::new(&world, "shop").load_images("postgres");
    db(&world, "add postgres:17").expect_ok();
    sql(&world, "postgres", "create table if not exists rows (name text primary key)");
    Some(world)
}

fn manager(world: &World) -> &'static str {
    wait_until("a manager responds", || NODES.into_iter().find(|node| world.is_up(node)))
}

fn db(world: &World, line: &str) -> CommandOutput {
    Pair::new(world, "shop").pontoon(&format!("db {line} {}", STACK.join(" ")))
}

/// Runs statements until they succeed.
fn sql(world: &World, database: &str, statements: &str) -> String {
    let command = [&["db", "connect", database][..], &STACK, &["--", "-qAtc", statements]].concat();
    wait_until(&format!("`{statements}` succeeds"), || {
        let result = world.pontoon(manager(world), &command);
        result.ok.then(|| result.out.trim().to_owned())
    })
}

fn insert(world: &World, name: &str) {
    sql(world, "postgres", &format!("insert into rows values ('{name}') on conflict do nothing"));
}

fn get(world: &World, path: &str) -> Value {
    wait_until(&format!("{path} is read"), || world.api_get(manager(world), path))
}

fn stored(world: &World) -> Option<PostgresPair> {
    let mut list = get(world, "/apis/pontoon.io/v1/namespaces/team/postgrespairs");
    serde_json::from_value::<Vec<_>>(list["items"].take()).unwrap().pop()
}

fn wait_until_promotable(world: &World) -> PostgresPair {
    wait_long_until("the standby is promotable", || {
        let list = world.json_or_null(manager(world), &[&["db", "ls"][..], &STACK].concat());
        let summary = list["databases"][0]["standby"].clone();
        let summary: StandbySummary = serde_json::from_value(summary).ok()?;
        stored(world).filter(|pair| pair.is_promotable() && summary.state == StandbyState::Ready)
    })
}

fn directory_of(world: &World, seat: &Seat) -> PathBuf {
    let name = seat.claim.as_ref().unwrap();
    let claim = get(world, &format!("/api/v1/namespaces/team/persistentvolumeclaims/{name}"));
    let name = claim["spec"]["volumeName"].as_str().unwrap();
    let volume = get(world, &format!("/api/v1/persistentvolumes/{name}"));
    volume["spec"]["local"]["path"].as_str().unwrap().into()
}

fn windows(world: &World) -> Vec<RecoveryWindow> {
    world.run_leader_job("wal-archive");
    let status = world.json_or_null("a", &["backup", "status"]);
    serde_json::from_value(status["databases"][0]["recovery"]["windows"].clone())
        .unwrap_or_default()
}

fn a_standby_is_added(world: &World) {
    insert(world, "1");

    let added = wait_until("a quorum would survive the loss of a node", || {
        Some(db(world, "standby add")).filter(|result| !result.err.contains("no quorum"))
    });

    added.expect_ok();
    let pair = wait_until_promotable(world);
    assert!(directory_of(world, &pair.spec.peer).join("PG_VERSION").exists());
}

fn the_peer_takes_over_and_the_first_claim_is_rebuilt(world: &World) {
    let target = world.machine_dir("a").join("repository");
    let setup = format!("backup setup {} --verify-every 0", target.display());
    world.pontoon("a", &split_words(&setup)).expect_ok();
    wait_long_until("the first base backup has finished", || windows(world).pop());
    insert(world, "2");
    let spec = wait_until_promotable(world).spec;
    let data = directory_of(world, &spec.home);

    world.kill(&spec.home.node);

    insert(world, "3");
    assert_eq!(*stored(world).unwrap().primary_seat(), spec.peer);
    // A copy without a term is never reused.
    fs::remove_file(data.join("pontoon-term")).unwrap();
    world.start(&spec.home.node);
    world.wait_for_nodes(&spec.home.node, NODES.len());
    wait_until_promotable(world);
    assert_eq!(sql(world, "postgres", ROWS), "1,2,3");
    let deleted_in = |namespace| {
        world.pontoon("a", &["volume", "ls", "--deleted", "-n", namespace]).expect_ok().out
    };
    // The table has the stack in a column of its own.
    let name = spec.home.volume.trim_start_matches("shop_");
    wait_until("the old data is kept", || deleted_in("team").contains(name).then_some(()));
    assert!(!deleted_in("default").contains(name));
}

fn the_peers_commits_are_archived(world: &World) {
    let time = Timestamp::from_microsecond(Timestamp::now().as_microsecond()).unwrap();
    insert(world, "4");
    let end = Timestamp::now();
    wait_long_until("the window reaches the present", || {
        windows(world).pop().filter(|window| window.until >= end)
    });

    db(world, &format!("restore postgres --time {time} --yes")).expect_ok();

    assert_eq!(sql(world, "postgres-copy", ROWS), "1,2,3");
    db(world, "rm postgres-copy --yes").expect_ok();
    world.pontoon("a", &["backup", "now"]).expect_ok();
    let status = world.json("a", &["backup", "status"]);
    let is_saved = |seat: &Seat| {
        let mut volumes = status["volumes"].as_array().unwrap().iter();
        volumes.any(|it| it["dockerName"] == seat.volume && it["record"]["succeeded"].is_string())
    };
    let spec = stored(world).unwrap().spec;
    assert!(is_saved(&spec.home) && !is_saved(&spec.peer), "{status}");
}

/// With the first seat's node down, the database's own service has to move to the peer's claim.
fn a_removal_keeps_the_peers_claim(world: &World) {
    let pair = wait_until_promotable(world);
    assert_eq!(*pair.primary_seat(), pair.spec.peer);
    world.kill(&pair.spec.home.node);
    world.wait_for_nodes(&pair.spec.peer.node, NODES.len() - 1);
    insert(world, "5");

    db(world, "standby rm --yes").expect_ok();

    assert_eq!(stored(world), None);
    insert(world, "6");
    assert_eq!(sql(world, "postgres", ROWS), "1,2,3,4,5,6");
}
