//! What Pontoon's other features do with a database that has a standby.

use std::fs;
use std::os::unix::net::UnixStream;

use super::pair::{self, ATTEMPTS, NODES, Pair};
use super::writers::now;
use super::{STARTED, shop, wait_for_one_synchronous_and_encrypted_sender};
use crate::api::send_request;
use crate::cluster::failure::leader_seen_by;
use crate::harness::scenario;
use crate::world::{World, text, wait_until};

const NOTES: &str = "notes";
/// What a pair leaves in a server.
const TRACES: &str = "select pg_is_in_recovery(), current_setting('synchronous_standby_names'), \
    current_setting('primary_conninfo'), (select count(*) from pg_replication_slots), \
    (select count(*) from pg_hba_file_rules where 'pontoon_replication' = any (user_name))";

scenario!(added_database: pair::cluster => [
    weak_settings_are_refused_or_reported,
    the_metrics_show_the_roles,
    a_healthy_pair_outlives_the_quorum,
    an_upgrade_to_18_gets_a_new_standby,
], if super::runs_slow_checks());

scenario!(compose_file: pair::cluster => [
    a_variable_and_its_rollback_switch_over,
    a_new_image_and_its_rollback_switch_over,
    a_preview_has_the_primarys_data_and_no_replication,
    a_clone_gets_a_new_standby,
], if super::runs_slow_checks());

fn weak_settings_are_refused_or_reported(world: &World) {
    const WEAKEN: &str = "set role none; alter role jobs set synchronous_commit = local";
    const RESET: &str = "set role none; alter role jobs reset synchronous_commit";
    let shop = Pair::new(world, "shop");
    shop.sql("set role none; create role jobs");
    shop.sql(WEAKEN);

    let error = shop.db("standby add --yes").expect_error();
    assert!(error.contains("synchronous_commit is local for role \"jobs\""), "{error}");

    shop.sql(RESET);
    shop.ensure_standby();
    let error = shop.db("set synchronous_commit=off --yes").expect_error();
    assert!(error.contains("synchronous_commit"), "{error}");

    shop.sql(WEAKEN);
    wait_until("the setting is a problem", || {
        shop.pontoon("problems --stack shop").out.contains("can lose commits").then_some(())
    });
    shop.sql(RESET);
}

fn the_metrics_show_the_roles(world: &World) {
    const LABELS: &str = r#"namespace="default",stack="shop",name="postgres""#;
    let shop = shop(world);
    let wait_for = |at: &str, series: &[String]| {
        wait_until(&format!("the metrics have {series:?}"), || {
            let socket = UnixStream::connect(world.run_dir(at).join("pontoon.sock")).ok()?;
            let (_, metrics) = send_request(socket, "pontoon", "GET", "/metrics/state", "").ok()?;
            series.iter().all(|it| metrics.contains(it)).then_some(())
        });
    };
    let role = |node: &str, is_primary: u8| {
        format!("pontoon_database_primary{{{LABELS},node=\"{node}\"}} {is_primary}")
    };
    let gauge = |name: &str, value: &str| format!("pontoon_database_{name}{{{LABELS}}} {value}");

    let roles = shop.switch_over();
    wait_for(roles.primary, &[role(roles.primary, 1), role(roles.standby, 0)]);
    wait_for(roles.primary, &[gauge("standby_ready", "1"), gauge("standby_lag_bytes", "")]);

    world.kill(roles.standby);
    wait_for(roles.primary, &[gauge("standby_ready", "0"), gauge("accepts_writes", "1")]);
    shop.start(roles.standby);
}

/// If a starved standby loses its connection just then, the pair rightly stops until the quorum is
/// back. So one outage without a new link is enough.
fn a_healthy_pair_outlives_the_quorum(world: &World) {
    /// Two writers need longer for these than a primary may seem stalled.
    const COMMITS: usize = 700;
    const STOPPED_SECONDS: f64 = 15.0;
    let shop = shop(world);
    let keeps_working = || {
        let roles = shop.wait_until_promotable();
        let link = shop.link();
        let started = shop.sql(STARTED);

        world.kill(roles.third());
        world.keep_daemon_down(roles.standby);
        wait_until("there is no leader", || {
            leader_seen_by(world, roles.primary).is_none().then_some(())
        });
        let wanted = shop.acknowledged().len() + COMMITS;
        let has_worked = wait_until("the writers go on, or stop", || {
            let writes = shop.acknowledged();
            let has_stopped = now() - writes.last()?.time > STOPPED_SECONDS;
            (has_stopped || writes.len() >= wanted).then_some(!has_stopped)
        });

        world.let_daemon_restart(roles.standby);
        shop.start(roles.third());
        world.wait_for_nodes(roles.standby, NODES.len());
        let is_unchanged = shop.wait_until_promotable() == roles && shop.link() == link;
        has_worked && is_unchanged && shop.sql(STARTED) == started
    };

    assert!((0..ATTEMPTS).any(|_| keeps_working()), "each loss of the quorum has broken the pair");
    shop.assert_no_commit_is_lost();
}

/// From version 18, the data is in a subdirectory of the volume.
fn an_upgrade_to_18_gets_a_new_standby(world: &World) {
    let shop = shop(world);
    shop.load_images("postgres18");
    shop.make_the_peer_primary();

    shop.db("upgrade 18 --yes").expect_ok();

    shop.switch_over();
    shop.fail_over();
    assert_eq!(shop.sql("select current_setting('server_version_num')::int / 10000"), "18");
    wait_for_one_synchronous_and_encrypted_sender(&shop);
    shop.assert_no_commit_is_lost();
}

/// Returns the options that deploy it. It has no writers, whose bind mount a preview can't have.
fn write_notes(world: &World, image: &str) -> String {
    let project = world.machine_dir("a").join(NOTES);
    let compose_file = format!(
        "volumes: {{data: {{}}}}
services:
  db:
    image: {image}
    command: [postgres, -c, 'work_mem=${{WORK_MEM:-5MB}}']
    environment: {{POSTGRES_PASSWORD: m4QzT8vXw2LpR7nK}}
    volumes: ['data:/var/lib/postgresql']
    deploy: {{update_config: {{monitor: 1ms}}}}
"
    );
    fs::create_dir_all(&project).unwrap();
    fs::write(project.join("compose.yaml"), compose_file).unwrap();
    format!("{} --name {NOTES}", project.display())
}

/// The stack `notes`, with PostgreSQL 18 and a promotable standby.
fn notes(world: &World) -> Pair<'_> {
    let notes = Pair::new(world, NOTES);
    if !world.machine_dir("a").join(NOTES).exists() {
        notes.load_images("postgres18");
        notes.pontoon(&format!("deploy {}", write_notes(world, "postgres:18"))).expect_ok();
    }
    notes.ensure_standby();
    notes
}

/// Runs the command, and checks that both servers then give this answer to the query.
#[track_caller]
fn assert_switches_over(notes: &Pair, command: &str, query: &str, answer: &str) {
    let before = notes.wait_until_promotable();

    let result = notes.pontoon(command).expect_ok();

    let said = format!("{}{}", result.out, result.err);
    assert_eq!(notes.wait_until_promotable().primary, before.standby, "{said}");
    assert_eq!(notes.sql(query), answer);
    wait_until("the roles are swapped back", || notes.db("switchover").ok.then_some(()));
    assert_eq!(notes.sql(query), answer);
}

fn a_variable_and_its_rollback_switch_over(world: &World) {
    const SETTING: &str = "show work_mem";
    let notes = notes(world);

    assert_switches_over(&notes, "env set WORK_MEM=6MB --stack notes", SETTING, "6MB");
    assert_switches_over(&notes, "rollback notes --exact", SETTING, "5MB");

    // The first version had no standby.
    notes.pontoon("rollback notes --to 1").expect_ok();
    notes.wait_until_promotable();
}

fn a_new_image_and_its_rollback_switch_over(world: &World) {
    const TAG: &str = r"\echo `echo $IMAGE_TAG`";
    let notes = notes(world);
    let deploy = format!("deploy {}", write_notes(world, "postgres:18-next"));

    assert_switches_over(&notes, &deploy, TAG, "18-next");
    assert_switches_over(&notes, "rollback notes", TAG, "18");
}

fn a_preview_has_the_primarys_data_and_no_replication(world: &World) {
    let notes = notes(world);
    let roles = notes.make_the_peer_primary();
    // Now only the peer's volume has the newest commits.
    world.kill(roles.standby);
    notes.sql("create table if not exists newest ()");
    notes.pontoon("preview enable --stack notes --domain p.test --copy-volumes").expect_ok();

    let options = write_notes(world, "postgres:18");
    notes.pontoon(&format!("deploy {options} --preview try")).expect_ok();

    let previews = world.json(roles.primary, &["preview", "list", "--stack", NOTES]);
    let stack = text(&previews["previews"][0]["stack"]);
    let in_preview = |query: &str| {
        let command = ["db", "connect", "db", "--stack", &stack, "--", "-qAtc", query];
        wait_until("the preview answers", || {
            let result = world.pontoon(roles.primary, &command);
            result.ok.then(|| result.out.trim().to_owned())
        })
    };
    assert_eq!(in_preview(TRACES), "f|||0|0");
    in_preview("insert into newest default values");
    assert_eq!(notes.sql("select count(*) from newest"), "0");

    notes.pontoon("preview rm try --stack notes --yes").expect_ok();
    world.start(roles.standby);
    world.wait_for_nodes(roles.standby, NODES.len());
    notes.wait_until_promotable();
}

fn a_clone_gets_a_new_standby(world: &World) {
    const TABLES: &str = "select to_regclass('replaced'), to_regclass('cloned')";
    let shop = shop(world);
    let notes = notes(world);
    for (pair, table) in [(&shop, "cloned"), (&notes, "replaced")] {
        pair.make_the_peer_primary();
        pair.sql(&format!("create table if not exists {table} ()"));
    }

    notes.db("clone shop --yes").expect_ok();

    assert_eq!(notes.sql(TABLES), "|cloned");
    notes.make_the_peer_primary();
    assert_eq!(notes.sql(TABLES), "|cloned");
    shop.assert_no_commit_is_lost();
}
