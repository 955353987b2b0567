//! Runs the protocol on two real servers.

mod machine;
mod pair;

use std::fs;
use std::time::Duration;

use pontoon_failover::node::Step;
use pontoon_failover::{Phase, Record, authority};

use self::pair::{PASSWORD, Pair};
use crate::{Error, Problem, TERM_FILE};

const POLL_INTERVAL: Duration = Duration::from_millis(30);

#[tokio::test]
async fn a_pair_keeps_its_commits_through_failures() {
    let Some(mut pair) = Pair::new().await else { return };
    Box::pin(add_standby(&mut pair)).await;
    Box::pin(end_another_roles_sender(&mut pair)).await;
    Box::pin(switch_over(&mut pair)).await;
    Box::pin(fail_over_past_a_frozen_receiver(&mut pair)).await;
    Box::pin(restart_both_without_sql(&mut pair)).await;
    Box::pin(change_a_limit(&mut pair)).await;
    Box::pin(lose_needed_wal(&mut pair)).await;
    Box::pin(dissolve(&mut pair)).await;
}

/// Commits a row, and checks that the earlier ones are there.
async fn write(pair: &Pair, number: u32) {
    let sql =
        format!("INSERT INTO public.writes VALUES ({number}); SELECT count(*) FROM public.writes;");
    assert_eq!(pair.sql(pair.primary(), &sql).await, number.to_string());
}

async fn add_standby(pair: &mut Pair) {
    let driver = &pair.nodes[0].driver;
    let create = "CREATE TABLE public.writes (n int); CREATE UNLOGGED TABLE public.cache (n int);
        CREATE ROLE app; ALTER ROLE app SET synchronous_commit = off;";
    pair.sql(0, create).await;
    driver.dissolve().await.unwrap();

    pair.sql(0, "ALTER SYSTEM SET primary_slot_name = 'mine'; SELECT pg_reload_conf();").await;
    pair.until_shown(0, "primary_slot_name", "mine").await;
    let Err(Error::Obstacles(obstacles)) = driver.prepare(1, PASSWORD).await else {
        unreachable!("the user's setting is an obstacle")
    };
    assert_eq!(obstacles, [Problem::Conflict { name: "primary_slot_name" }]);
    pair.sql(0, "ALTER SYSTEM RESET primary_slot_name; SELECT pg_reload_conf();").await;
    pair.until_shown(0, "primary_slot_name", "").await;

    let run = driver.prepare(1, PASSWORD).await.unwrap();
    assert_eq!(driver.prepare(1, PASSWORD).await.unwrap(), run);
    let late = driver.perform(run + 1, &Step::SetTerm(9), &pair.record, None).await;
    assert!(matches!(late, Err(Error::Restarted)));
    let problems = driver.maintain().await.unwrap();
    assert!(
        matches!(problems[..], [Problem::Weak { .. }, Problem::UnloggedTables]),
        "{problems:?}"
    );

    pair.record = Record::new(1, 0, run, 1);
    pair.until_promotable_again().await;
    assert_eq!(pair.record.primary.run, Some(run));
    let sender = "SELECT ssl, sync_state FROM pg_stat_replication JOIN pg_stat_ssl USING (pid);";
    assert_eq!(pair.sql(0, sender).await, "t|sync");
    assert_eq!(pair.nodes[1].driver.maintain().await.unwrap(), problems[..1]);
    write(pair, 1).await;
}

/// The name of a link isn't case-sensitive. A connection under another name stays.
async fn end_another_roles_sender(pair: &mut Pair) {
    const NAMES: &str = "SELECT application_name FROM pg_stat_replication WHERE usename = 'owner';";
    let link = format!("PONTOON_LINK_{}", pair.record.link);
    for name in ["other", &link] {
        let connect = format!(
            "find_server; log_in; sleep 600 2> /dev/null | \
             PGAPPNAME={name} psql 'dbname=postgres replication=database' > /dev/null 2>&1 & disown"
        );
        pair.shell(0, &format!("({connect}) < /dev/null > /dev/null 2>&1")).await.unwrap();
    }

    pair.until_promotable_again().await;

    assert_eq!(pair.sql(0, NAMES).await, "other");
    let problems = pair.nodes[0].driver.maintain().await.unwrap();
    assert_eq!(problems[0], Problem::Intruder { role: "owner".to_owned() });
    let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_replication WHERE usename = 'owner';";
    pair.sql(0, end).await;
}

async fn switch_over(pair: &mut Pair) {
    pair.record = authority::switch_over(&pair.record).unwrap();
    pair.until_serving(1).await;
    write(pair, 2).await;
    pair.until("the old primary follows", |pair| pair.record.phase == Phase::Promotable).await;
    assert_eq!(pair.nodes.each_ref().map(|node| node.rebuilds), [0, 1]);
    write(pair, 3).await;
}

/// The old primary has WAL that the standby never got, so it's rebuilt.
async fn fail_over_past_a_frozen_receiver(pair: &mut Pair) {
    let [old, new] = [pair.primary(), pair.standby()];
    pair.shell(new, "find_server; find_child walreceiver; kill -STOP $child").await.unwrap();
    let unacknowledged = "SET synchronous_commit = local;
        CREATE TABLE public.lost AS SELECT generate_series(1, 200000);";
    pair.shell(old, "find_server; ! find_child walsender || kill -STOP $child").await.unwrap();
    pair.sql(old, unacknowledged).await;
    pair.cut_power(old);
    pair.until_serving(new).await;
    write(pair, 4).await;

    let rebuilds = pair.nodes[old].rebuilds;
    pair.nodes[old].is_on = true;
    pair.until_promotable_again().await;
    assert_eq!(pair.nodes[old].rebuilds, rebuilds + 1);
}

/// After a checkpoint with over 64 open subtransactions, a read-only server accepts no connections.
async fn restart_both_without_sql(pair: &mut Pair) {
    let mut session = pair.nodes[pair.primary()].driver.session(None).await.unwrap();
    let savepoints = "SAVEPOINT s; INSERT INTO public.writes VALUES (0);".repeat(70);
    session.run(&format!("BEGIN; {savepoints}")).await.unwrap();
    pair.sql(pair.primary(), "CHECKPOINT;").await;
    write(pair, 5).await;

    for index in 0..2 {
        pair.cut_power(index);
        pair.nodes[index].is_on = true;
    }
    let primary = pair.primary();
    pair.nodes[1 - primary].is_on = false;
    pair.until("the primary waits", |pair| pair.nodes[primary].server.is_some()).await;
    assert!(matches!(pair.nodes[primary].driver.session(None).await, Err(Error::Replaying)));
    let position = pair.nodes[primary].server.unwrap().copy.position;
    pair.until_serving(primary).await;
    let replayed = pair.sql(primary, "SELECT pg_last_wal_replay_lsn() - '0/0';").await;
    assert_eq!(replayed, position.to_string());
    write(pair, 6).await;

    pair.nodes[1 - primary].is_on = true;
    pair.until_promotable_again().await;
}

/// A standby needs its primary's limits, whatever it's configured with.
async fn change_a_limit(pair: &mut Pair) {
    let [primary, standby] = [pair.primary(), pair.standby()];
    pair.cut_power(standby);
    pair.until_serving(primary).await;
    pair.nodes[primary].max_connections = 40;
    pair.nodes[primary].machine.kill();
    pair.until_serving(primary).await;

    pair.nodes[standby].is_on = true;
    pair.until_promotable_again().await;
    let problems = pair.nodes[standby].driver.maintain().await.unwrap();
    assert!(problems.contains(&Problem::KeptLimits { limits: "max_connections = 40".to_owned() }));
    write(pair, 7).await;
}

async fn lose_needed_wal(pair: &mut Pair) {
    let [primary, standby] = [pair.primary(), pair.standby()];
    let rebuilds = pair.nodes[standby].rebuilds;
    pair.cut_power(standby);
    pair.until_serving(primary).await;
    pair.sql(primary, "ALTER SYSTEM SET max_slot_wal_keep_size = 0; SELECT pg_reload_conf();")
        .await;
    for number in 8..=10 {
        write(pair, number).await;
        pair.sql(primary, "SELECT pg_switch_wal(); CHECKPOINT;").await;
    }
    pair.sql(primary, "ALTER SYSTEM RESET max_slot_wal_keep_size; SELECT pg_reload_conf();").await;
    pair.until_shown(primary, "max_slot_wal_keep_size", "-1").await;
    pair.nodes[primary].driver.maintain().await.unwrap();

    pair.nodes[standby].is_on = true;
    pair.until_promotable_again().await;
    assert_eq!(pair.nodes[standby].rebuilds, rebuilds + 1);
    write(pair, 11).await;
}

/// One server leaves while it runs, and the other when it starts.
async fn dissolve(pair: &mut Pair) {
    let [primary, standby] = [pair.primary(), pair.standby()];
    assert!(matches!(pair.nodes[standby].driver.dissolve().await, Err(Error::ReadOnly)));
    pair.nodes[primary].driver.dissolve().await.unwrap();
    write(pair, 12).await;
    assert_eq!(pair.sql(primary, "SELECT to_regrole('pontoon_replication');").await, "");
    pair.start_alone(standby).await;

    for index in 0..2 {
        let data = pair.nodes[index].machine.data();
        assert!(!data.join(TERM_FILE).exists());
        for name in ["postgresql.auto.conf", "pg_hba.conf"] {
            let text = fs::read_to_string(data.join(name)).unwrap();
            assert!(!text.contains("pontoon") && !text.contains("restart_after_crash"), "{text}");
        }
        let state = "SELECT pg_is_in_recovery(), count(*) FROM pg_replication_slots;";
        assert_eq!(pair.sql(index, state).await, "f|0");
    }
}
