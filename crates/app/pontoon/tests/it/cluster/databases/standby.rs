//! PostgreSQL with a standby on three managers, while an app writes on each node.
//!
//! CI leaves out the checks that need `PONTOON_STANDBY_SLOW`, and the long runs of [`endurance`].

mod deploys;
mod disasters;
mod endurance;
mod faults;
mod features;
mod namespaces;
mod pair;
mod recovery;
mod writers;

use pontoon_admin_types::databases::StandbyState;

use self::deploys::a_stack_keeps_the_data_of_its_primary;
use self::pair::{ATTEMPTS, NODES, Pair};
use self::recovery::restores_across_a_failover_are_exact;
use self::writers::{TABLES, now};
use crate::harness::scenario;
use crate::world::{World, wait_until};

const STARTED: &str = "select pg_postmaster_start_time()";
const SENDERS: &str = "set role none; \
    select sync_state, ssl from pg_stat_replication join pg_stat_ssl using (pid)";

scenario!(three_managers: pair::cluster => [
    a_standby_is_added_under_writes,
    a_switchover_loses_no_commit,
    the_standby_takes_over_at_a_power_cut,
    the_primary_goes_on_alone_with_an_alert,
    a_daemon_restart_causes_no_failover,
    a_drain_switches_over,
    a_rotation_reaches_the_standby,
    the_official_image_gets_a_standby,
    a_standby_is_removed_under_writes,
    a_quorum_must_survive_the_loss_of_a_server (after a_standby_is_removed_under_writes),
]);

scenario!(slow_checks: pair::cluster => [
    restores_across_a_failover_are_exact,
    a_setting_reaches_both_servers,
    an_import_and_its_undo_get_new_standbys,
    a_stack_keeps_the_data_of_its_primary,
], if runs_slow_checks());

fn runs_slow_checks() -> bool {
    std::env::var_os("PONTOON_STANDBY_SLOW").is_some()
}

/// The stack `shop`, with a promotable standby.
fn shop(world: &World) -> Pair<'_> {
    let shop = Pair::new(world, "shop");
    shop.ensure_standby();
    shop
}

fn wait_for_one_synchronous_and_encrypted_sender(pair: &Pair) {
    wait_until("one sender is synchronous and encrypted", || {
        (pair.sql(SENDERS) == "sync|t").then_some(())
    });
}

fn a_standby_is_added_under_writes(world: &World) {
    let shop = Pair::new(world, "shop");
    let started = shop.sql(STARTED);
    assert_eq!(shop.summary(), None);

    shop.add_standby();

    assert_eq!(shop.sql(STARTED), started);
    let roles = shop.wait_until_promotable();
    assert_ne!(roles.primary, roles.standby);
    wait_for_one_synchronous_and_encrypted_sender(&shop);
    shop.wait_for_all_writers();
    shop.assert_no_commit_is_lost();
}

fn a_switchover_loses_no_commit(world: &World) {
    let shop = shop(world);

    shop.switch_over();

    shop.assert_no_commit_is_lost();
}

fn the_standby_takes_over_at_a_power_cut(world: &World) {
    let shop = shop(world);

    shop.fail_over();

    wait_for_one_synchronous_and_encrypted_sender(&shop);
    shop.assert_no_commit_is_lost();
}

fn the_primary_goes_on_alone_with_an_alert(world: &World) {
    let shop = shop(world);
    let roles = shop.roles();
    // A problem stays in the list for a while after its cause has ended.
    let has_alert = || {
        let listed = world.json_or_null(roles.primary, &["problems", "--stack", "shop"]);
        let mut problems = listed["problems"].as_array()?.iter();
        Some(problems.any(|it| it["verdict"] == "No failover" && it["isRecovering"] != true))
    };

    world.kill(roles.standby);

    shop.wait_for_writers_except(roles.standby);
    assert!(!wait_until("the pair is read", || shop.stored()).is_promotable());
    wait_until("the standby is listed as down", || {
        (shop.summary()?.state == StandbyState::StandbyDown).then_some(())
    });
    wait_until("the loss is a problem", || has_alert()?.then_some(()));
    let error = shop.db("switchover").expect_error();
    assert!(error.contains("standby"), "{error}");

    shop.start(roles.standby);
    shop.wait_until_promotable();
    wait_until("the problem has ended", || (!has_alert()?).then_some(()));
    shop.assert_no_commit_is_lost();
}

/// If a starved standby loses its connection just then, a failover is right. So one restart
/// without a failover is enough.
fn a_daemon_restart_causes_no_failover(world: &World) {
    let shop = shop(world);
    let keeps_the_primary = || {
        let before = shop.wait_until_promotable();
        let started = shop.sql(STARTED);

        world.keep_daemon_down(before.primary);
        world.wait_for_nodes(before.standby, NODES.len() - 1);
        world.let_daemon_restart(before.primary);

        world.wait_for_nodes(before.primary, NODES.len());
        shop.wait_for_all_writers();
        shop.wait_until_promotable() == before && shop.sql(STARTED) == started
    };

    assert!((0..ATTEMPTS).any(|_| keeps_the_primary()), "each restart has changed the primary");
    shop.assert_no_commit_is_lost();
}

fn a_drain_switches_over(world: &World) {
    let shop = shop(world);
    let before = shop.roles();

    shop.pontoon(&format!("node drain {} --yes", before.primary)).expect_ok();

    assert_eq!(shop.roles().primary, before.standby);
    shop.wait_for_writers_except(before.primary);
    shop.pontoon(&format!("node activate {}", before.primary)).expect_ok();
    shop.wait_until_promotable();
    shop.assert_no_commit_is_lost();
}

fn a_setting_reaches_both_servers(world: &World) {
    let shop = shop(world);

    shop.db("set shared_buffers=48MB --yes").expect_ok();

    assert_eq!(shop.sql("show shared_buffers"), "48MB");
    shop.switch_over();
    assert_eq!(shop.sql("show shared_buffers"), "48MB");
    shop.assert_no_commit_is_lost();
}

fn an_import_and_its_undo_get_new_standbys(world: &World) {
    const HAS_LATER: &str = "select to_regclass('later') is not null";
    let shop = shop(world);
    let dump = world.machine_dir("a").join("shop.dump");
    shop.db(&format!("export --file {}", dump.display())).expect_ok();
    shop.sql("create table if not exists later ()");
    let imported = now();

    shop.db(&format!("import {} --yes", dump.display())).expect_ok();

    shop.wait_until_promotable();
    assert_eq!(shop.sql(HAS_LATER), "f");
    wait_for_one_synchronous_and_encrypted_sender(&shop);

    shop.db("undo --yes").expect_ok();

    shop.discard_commits_since(imported);
    shop.switch_over();
    assert_eq!(shop.sql(HAS_LATER), "t");
    shop.assert_no_commit_is_lost();
}

fn a_rotation_reaches_the_standby(world: &World) {
    let shop = shop(world);

    shop.db("rotate").expect_ok();

    // The writers log in to the other server with the new password.
    shop.switch_over();
    shop.assert_no_commit_is_lost();
}

fn the_official_image_gets_a_standby(world: &World) {
    let own = Pair::new(world, "own");
    let writer = own.writers.service("DATABASE_URL: 'postgresql://own:secret@db/own'");
    let compose_file = |limit: u32| {
        format!(
            "volumes: {{data: {{}}}}
services:
{writer}  db:
    image: postgres:17
    command: [postgres, -c, max_connections={limit}]
    environment: {{POSTGRES_USER: own, POSTGRES_PASSWORD: secret}}
    volumes: ['data:/var/lib/postgresql/data']
    deploy: {{update_config: {{monitor: 1ms}}}}
"
        )
    };
    own.deploy(&compose_file(50));
    own.sql(TABLES);
    own.wait_for_all_writers();

    own.ensure_standby();
    wait_for_one_synchronous_and_encrypted_sender(&own);

    own.deploy(&compose_file(70));

    assert_eq!(own.sql("show max_connections"), "70");
    own.switch_over();
    assert_eq!(own.sql("show max_connections"), "70");
    own.assert_no_commit_is_lost();
    own.pontoon("stack rm own").expect_ok();
}

fn a_standby_is_removed_under_writes(world: &World) {
    const LEFT: &str = "set role none; select current_setting('synchronous_standby_names'), \
        (select count(*) from pg_replication_slots where slot_name <> 'pontoon_archive')";
    let shop = shop(world);
    // The harder case: the primary is on the node that the removal gives up.
    let home = wait_until("the pair is read", || shop.stored()).spec.home.node;
    if shop.roles().primary == home {
        shop.switch_over();
    }

    shop.db("standby rm --yes").expect_ok();

    assert_eq!(shop.summary(), None);
    assert_eq!(shop.sql(LEFT), "|0");
    shop.wait_for_all_writers();
    shop.assert_no_commit_is_lost();
}

/// This leaves two managers, so it is the last check. The first one is its control.
fn a_quorum_must_survive_the_loss_of_a_server(world: &World) {
    let shop = Pair::new(world, "shop");
    wait_until("a manager is demoted", || shop.pontoon("node demote c").ok.then_some(()));
    wait_until("two managers are left", || {
        (world.json_or_null("a", &["status"])["managers"].as_array()?.len() == 2).then_some(())
    });

    let error = shop.db("standby add").expect_error();

    assert!(error.contains("no quorum") && error.contains("--yes"), "{error}");
    assert_eq!(shop.summary(), None);
}
