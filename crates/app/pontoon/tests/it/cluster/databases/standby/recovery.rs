//! Backups and point-in-time recovery while the primary moves between the servers.
//!
//! `PONTOON_STANDBY_RESTORES=10` restores to so many random times across three failovers and a
//! switchover. `PONTOON_NEMESIS_SEED=N` chooses other times.

use std::collections::BTreeSet;

use jiff::Timestamp;
use pontoon_admin_types::databases::RecoveryWindow;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::endurance::number_in;
use super::pair::{self, Pair};
use super::writers::now;
use crate::harness::scenario;
use crate::world::{World, wait_long_until, wait_until};

const RESTORES: &str = "PONTOON_STANDBY_RESTORES";
const FAILOVERS: usize = 3;

scenario!(restores: pair::cluster => [random_times_across_three_failovers_are_exact], if number_in(RESTORES).is_some());

pub(super) fn restores_across_a_failover_are_exact(world: &World) {
    let shop = archived_shop(world);
    let start = now();

    let resumed = fail_over(&shop);

    let times = [vec![resumed], random_times(start, 1)].concat();
    assert_restores_are_exact(&shop, start, &times);
    assert_only_the_first_volume_has_backups(&shop);
    assert_a_switch_gets_a_new_standby(&shop);
    shop.pontoon("backup off --yes").expect_ok();
}

fn random_times_across_three_failovers_are_exact(world: &World) {
    let shop = archived_shop(world);
    let start = now();

    let mut times = Vec::from_iter((0..FAILOVERS).map(|_| fail_over(&shop)));
    shop.switch_over();

    times.extend(random_times(start, number_in(RESTORES).unwrap()));
    assert_restores_are_exact(&shop, start, &times);
    shop.switch_over();
    assert_only_the_first_volume_has_backups(&shop);
}

/// The stack `shop` with a standby and a recovery window.
fn archived_shop(world: &World) -> Pair<'_> {
    let shop = super::shop(world);
    shop.sql("alter table writes add if not exists written timestamptz default clock_timestamp()");
    let target = world.machine_dir("a").join("repository");
    shop.pontoon(&format!("backup setup {} --verify-every 0", target.display())).expect_ok();
    wait_long_until("the first base backup has finished", || {
        world.run_leader_job("wal-archive");
        windows(&shop).pop()
    });
    shop
}

/// Returns the time of the new primary's first commit. It has no base backup by then, so a restore
/// to that time replays both timelines.
fn fail_over(shop: &Pair) -> f64 {
    // A new standby lacks the WAL from before its copy, until a round has archived that.
    shop.wait_until_promotable();
    shop.world.run_leader_job("wal-archive");
    let before = now();
    shop.fail_over();

    let writes = shop.acknowledged();
    let pauses = writes.windows(2).filter(|two| two[1].time > before);
    let longest = pauses.max_by_key(|two| ((two[1].time - two[0].time) * 1e6) as u64);
    longest.unwrap()[1].time
}

/// Times from `start` to the present.
fn random_times(start: f64, count: u64) -> Vec<f64> {
    let mut random = StdRng::seed_from_u64(number_in("PONTOON_NEMESIS_SEED").unwrap_or(1));
    let seconds = now() - start;
    (0..count).map(|_| start + seconds * random.random::<f64>()).collect()
}

/// Rounds up to PostgreSQL's precision.
fn timestamp(seconds: f64) -> Timestamp {
    Timestamp::from_microsecond((seconds * 1e6).ceil() as i64).unwrap()
}

fn windows(shop: &Pair) -> Vec<RecoveryWindow> {
    let status = shop.world.json_or_null("a", &["backup", "status"]);
    let mut databases = status["databases"].as_array().into_iter().flatten();
    let windows = databases.find(|it| it["stack"] == "shop").map(|it| &it["recovery"]["windows"]);
    windows.and_then(|windows| serde_json::from_value(windows.clone()).ok()).unwrap_or_default()
}

fn assert_restores_are_exact(shop: &Pair, start: f64, times: &[f64]) {
    let end = timestamp(now());
    let window = wait_long_until("the window reaches the present", || {
        shop.world.run_leader_job("wal-archive");
        windows(shop).pop().filter(|window| window.until >= end)
    });
    assert!(window.from <= timestamp(start), "the window starts late: {:?}", windows(shop));

    for time in times {
        assert_restore_is_exact(shop, *time);
    }
    shop.db("rm postgres-copy --yes").expect_ok();
}

/// A commit happens between the time in its row and its acknowledgement. A row that the database
/// doesn't have now was committed after a fork.
fn assert_restore_is_exact(shop: &Pair, seconds: f64) {
    let time = timestamp(seconds);
    shop.db(&format!("restore postgres --time {time} --yes")).expect_ok();

    let in_copy = |query: &str| {
        let command = ["db", "connect", "postgres-copy", "--stack", "shop", "--", "-qAtc", query];
        wait_until("the copy answers", || {
            let result = shop.world.pontoon("a", &command);
            result.ok.then_some(result.out)
        })
    };
    let restored = in_copy("select id from writes");
    let restored = BTreeSet::from_iter(restored.lines());
    let allowed = shop.sql(&format!("select id from writes where written <= '{time}'"));
    let allowed = BTreeSet::from_iter(allowed.lines());
    let mut lost = shop.acknowledged();
    lost.retain(|write| write.time < seconds && !restored.contains(write.id.as_str()));

    println!("restored {} of {} possible rows at {time}", restored.len(), allowed.len());
    assert!(lost.is_empty(), "the restore to {time} lacks {lost:?}");
    let extra = Vec::from_iter(restored.difference(&allowed));
    assert!(extra.is_empty(), "the restore to {time} has {extra:?}");
    assert_eq!(in_copy("show synchronous_standby_names").trim(), "");
}

/// The old standby has the replaced data, which must never come back.
fn assert_a_switch_gets_a_new_standby(shop: &Pair) {
    shop.make_the_peer_primary();
    let restored = now();
    shop.db("restore postgres --yes").expect_ok();
    shop.sql("create table if not exists after_the_restore ()");

    shop.db("switch postgres --yes").expect_ok();

    shop.discard_commits_since(restored);
    shop.switch_over();
    assert_eq!(shop.sql("select to_regclass('after_the_restore') is null"), "t");
    shop.assert_no_commit_is_lost();
}

/// Its backup has the primary's data, wherever that is.
fn assert_only_the_first_volume_has_backups(shop: &Pair) {
    let spec = wait_until("the pair is read", || shop.stored()).spec;
    shop.pontoon("backup now").expect_ok();

    let status = shop.world.json("a", &["backup", "status"]);
    let is_saved = |name: &str| {
        let mut volumes = status["volumes"].as_array().unwrap().iter();
        volumes.any(|it| it["dockerName"] == name && it["record"]["succeeded"].is_string())
    };
    assert!(is_saved(&spec.home.volume) && !is_saved(&spec.peer.volume), "{status}");
}
