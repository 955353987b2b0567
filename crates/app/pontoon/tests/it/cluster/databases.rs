//! `pontoon db` with real servers, while an app writes all the time.

mod engines;
mod first_deploy;
mod lost_data;
mod settings;
mod sort_order;
mod standby;
mod supervision;
mod transfer;

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use super::kubectl::split_words;
use crate::harness::{scenario, skip};
use crate::world::{CommandOutput, World, machines, wait_until};

/// The app logs the ID of each acknowledged row, or `failed`. Its image has PostgreSQL's client.
const SHOP: &str = r#"
services:
  web:
    image: client:1
    entrypoint:
      - bash
      - -c
      - |
        trap exit INT
        export PGCONNECT_TIMEOUT=5
        psql "$$DATABASE_URL" -c 'create table if not exists orders (id serial primary key)'
        while sleep 0.2; do
          psql "$$DATABASE_URL" -qAtc 'insert into orders default values returning id' || echo failed
        done >> "$$PGDATA/writes"
    environment: {PARTS: "host=$DATABASE_HOST port=$DATABASE_PORT dbname=$DATABASE_NAME
      user=$DATABASE_USER password=$DATABASE_PASSWORD"}
    volumes: ["log:/var/lib/postgresql/data"]
    deploy: {update_config: {monitor: 1ms}}
volumes: {log: {}}
"#;
const OWN: &str = r#"
services:
  db:
    image: postgres:17
    environment: {POSTGRES_USER: own, POSTGRES_PASSWORD: $PASSWORD}
    volumes: ["data:/var/lib/postgresql/data"]
    deploy: {update_config: {monitor: 1ms}}
volumes: {data: {}}
"#;
const IDLE: &str = "services: {app: {image: 'client:1', deploy: {replicas: 0}}}";

scenario!(with_an_app_that_writes: set_up => [
    a_rotation_fails_no_write,
    a_changed_variable_changes_the_password,
    a_deployer_manages_the_databases_of_their_stacks,
    first_deploy::a_failed_first_deploy_can_get_its_data,
    sort_order::another_sort_order_never_gets_the_old_indexes,
    transfer::a_foreign_dump_replaces_the_data_only_if_it_is_complete,
    a_restore_has_exactly_the_earlier_rows,
    lost_data::a_replay_keeps_the_volumes_other_files (after a_restore_has_exactly_the_earlier_rows),
    an_upgrade_loses_no_write,
    engines::mariadb_rotates_and_imports,
    engines::redis_rotates_and_imports,
    settings::redis_keeps_its_limit_in_an_upgrade (after engines::redis_rotates_and_imports),
    settings::a_bad_setting_is_rolled_back,
    supervision::a_hook_leaves_a_background_process,
    supervision::a_crash_is_a_problem,
]);

struct Shop {
    world: World,
    archives: PathBuf,
    files: tempfile::TempDir,
}

fn set_up() -> Option<Shop> {
    let Some(archives) = std::env::var_os("PONTOON_IMAGES").map(PathBuf::from) else {
        skip("the images are missing: `cargo xtask test` makes them, or PONTOON_IMAGES names them")
    };
    let shop = Shop { world: machines(&["a"])?, archives, files: tempfile::tempdir().unwrap() };
    shop.pontoon("init").expect_ok();
    shop.load("postgres");
    let user = format!("--namespace default --file {}", shop.path("dev.yaml"));
    shop.pontoon(&format!("user add dev --role pontoon:deployer {user}")).expect_ok();
    shop.pontoon("image tag postgres:17 client:1").expect_ok();

    shop.pontoon("db add postgres:17 --stack shop").expect_ok();
    shop.pontoon(&format!("deploy {} --name shop", shop.project("shop", SHOP))).expect_ok();
    shop.wait_for_a_write();
    Some(shop)
}

impl Shop {
    fn pontoon(&self, line: &str) -> CommandOutput {
        self.world.pontoon("a", &split_words(line))
    }

    /// Runs a `db` command as a user with the role `pontoon:deployer`.
    fn db_as_deployer(&self, line: &str) -> CommandOutput {
        self.pontoon(&format!("db --kubeconfig {} {line}", self.path("dev.yaml")))
    }

    fn load(&self, image: &str) {
        let archive = self.archives.join(image).with_extension("tar");
        if !archive.exists() {
            skip(&format!("{} is missing: `cargo xtask test` makes it", archive.display()));
        }
        self.pontoon(&format!("image load {}", archive.display())).expect_ok();
    }

    fn path(&self, name: &str) -> String {
        self.files.path().join(name).display().to_string()
    }

    /// Returns a directory with this Compose file.
    fn project(&self, name: &str, compose: &str) -> String {
        fs::create_dir(self.path(name)).unwrap();
        fs::write(self.path(&format!("{name}/compose.yaml")), compose).unwrap();
        self.path(name)
    }

    /// Runs the client of a database, and returns its output.
    #[track_caller]
    fn connect(&self, stack: &str, database: &str, arguments: &[&str]) -> String {
        let command = [&["db", "connect", database, "--stack", stack, "--"], arguments].concat();
        self.world.pontoon("a", &command).expect_ok().out.trim().to_owned()
    }

    #[track_caller]
    fn sql(&self, statements: &str) -> String {
        self.connect("shop", "postgres", &["-qAtc", statements])
    }

    /// Runs a script in a service's container.
    fn exec(&self, service: &str, script: &str) -> CommandOutput {
        self.world.pontoon("a", &["exec", service, "--", "sh", "-c", script])
    }

    /// Asserts that a client that requires TLS connects, and that the key is outside of the volume.
    #[track_caller]
    fn assert_offers_tls(&self) {
        self.exec("shop_web", "psql \"$PARTS sslmode=require\" -c select").expect_ok();
        let key = self.sql("set role none; show ssl_key_file");
        assert!(key.starts_with("/.pontoon/"), "{key}");
    }

    /// The lines of the app's log.
    fn writes(&self) -> Vec<String> {
        let log = wait_until("the app runs", || {
            Some(self.exec("shop_web", "cat $PGDATA/writes")).filter(|result| result.ok)
        });
        log.out.lines().map(str::to_owned).collect()
    }

    /// Returns the app's log once it has another acknowledged row.
    fn wait_for_a_write(&self) -> Vec<String> {
        let before = self.writes().len();
        wait_until("the app has written a row", || {
            Some(self.writes()).filter(|writes| writes[before..].iter().any(|id| id != "failed"))
        })
    }

    /// Asserts that the database has each row that was acknowledged after this line of the log.
    #[track_caller]
    fn assert_no_write_is_lost(&self, since: usize) {
        let mut acknowledged = self.wait_for_a_write().split_off(since);
        acknowledged.retain(|id| id != "failed");
        let stored = self.sql("select id from orders");
        let mut stored: BTreeSet<&str> = stored.lines().collect();
        // If a row was lost, a later one could get the same ID.
        acknowledged.retain(|id| !stored.remove(id.as_str()));
        assert!(acknowledged.is_empty(), "lost rows: {acknowledged:?}");
    }
}

fn a_rotation_fails_no_write(shop: &Shop) {
    let old_url = shop.exec("shop_web", "echo $DATABASE_URL").expect_ok().out;
    let with_old_url = || shop.exec("shop_web", &format!("psql '{}' -c select", old_url.trim()));
    let started = shop.sql("select pg_postmaster_start_time()");
    with_old_url().expect_ok();
    shop.assert_offers_tls();
    let copy =
        format!("deploy {} --name copy -e URL={}", shop.project("copy", IDLE), old_url.trim());
    shop.pontoon(&copy).expect_ok();
    let error = shop.pontoon("db rotate --stack shop").expect_error();
    assert!(error.contains("lock out the stack copy") && error.contains("variable URL"), "{error}");
    shop.pontoon("stack rm copy").expect_ok();
    let since = shop.wait_for_a_write().len();

    shop.pontoon("db rotate --stack shop").expect_ok();

    let writes = shop.wait_for_a_write().split_off(since);
    assert!(writes.iter().all(|id| id != "failed"), "{writes:?}");
    assert_eq!(shop.sql("select pg_postmaster_start_time()"), started);
    let error = with_old_url().expect_error();
    assert!(error.contains("password authentication failed"), "{error}");
    // The new login can migrate what the old one has created.
    let migration = "alter table orders add note text; create extension pg_stat_statements";
    shop.exec("shop_web", &format!("psql \"$PARTS\" -c '{migration}'")).expect_ok();
}

fn a_changed_variable_changes_the_password(shop: &Shop) {
    let log_in = |password: &str| {
        shop.exec("own_db", &format!("PGPASSWORD={password} psql -h own_db -U own -c select"))
    };
    let project = shop.project("own", OWN);
    shop.pontoon(&format!("deploy {project} --name own -e PASSWORD=leaked")).expect_ok();
    wait_until("the first password works", || log_in("leaked").ok.then_some(()));

    shop.pontoon("env set --stack own PASSWORD=fresh").expect_ok();

    // Without a health check, the deployment doesn't wait for the server.
    wait_until("the new password works", || log_in("fresh").ok.then_some(()));
    let error = log_in("leaked").expect_error();
    assert!(error.contains("password authentication failed"), "{error}");
    shop.pontoon("stack rm own").expect_ok();
}

fn a_deployer_manages_the_databases_of_their_stacks(shop: &Shop) {
    let db = |line: &str| shop.db_as_deployer(line);
    let answer = db("connect postgres --stack shop -- -qAtc 'select 42'").expect_ok().out;
    assert_eq!(answer.trim(), "42");
    for tag in ["17-3.5", "18-3.6"] {
        shop.pontoon(&format!("image tag postgres:17 postgis/postgis:{tag}")).expect_ok();
    }
    db("add postgis/postgis:17-3.5 --stack blog").expect_ok();
    let question = db("upgrade 18 --stack blog").expect_error();
    assert!(question.contains("to postgis/postgis:18-3.6."), "{question}");

    let attach = "attach shop --stack blog --variable SHOP_URL";
    shop.pontoon("stack grant shop host-path=/srv").expect_ok();
    let error = db(attach).expect_error();
    assert!(error.contains("host-path=/srv"), "{error}");
    shop.pontoon("stack revoke shop host-path=/srv").expect_ok();
    db(attach).expect_ok();

    db("rm postgres --stack blog --yes").expect_ok();
    shop.pontoon("stack rm blog").expect_ok();
}

fn a_restore_has_exactly_the_earlier_rows(shop: &Shop) {
    const NOTES: &str = "select string_agg(note, ' ' order by note) from notes";
    const NOW: &str = "select to_json(clock_timestamp()) #>> '{}'";
    let target = shop.world.machine_dir("a").join("repository");
    shop.pontoon(&format!("backup setup {}", target.display())).expect_ok();
    wait_until("the first base backup has finished", || {
        shop.world.run_leader_job("wal-archive");
        let status = shop.world.json("a", &["backup", "status"]);
        status["databases"][0]["recovery"]["windows"].get(0).map(drop)
    });
    shop.sql("create table notes (note text); insert into notes values ('early')");
    let time = shop.sql(NOW);
    shop.sql("insert into notes values ('late')");

    let error = shop.pontoon("db restore --stack shop --time 2020-01-01T00:00:00Z").expect_error();
    assert!(error.contains("outside the recovery window; choose a time from"), "{error}");
    let dry_run = |time: &str| {
        shop.world.pontoon("a", &["db", "restore", "-s", "shop", "--dry-run", "--time", time])
    };
    let error = dry_run("2020-01-01 10:00").expect_error();
    assert!(error.contains("outside the recovery window"), "{error}");
    let planned = dry_run(&time).expect_ok().out;
    assert!(planned.contains("This creates postgres-copy"), "{planned}");
    // The dry run has left no copy, or this would need --yes.
    shop.db_as_deployer(&format!("restore --stack shop --time {time}")).expect_ok();
    let planned = shop.pontoon("db switch --stack shop --dry-run --yes").expect_ok().out;
    assert!(planned.contains("no longer sees any later write"), "{planned}");
    assert_eq!(shop.connect("shop", "postgres-copy", &["-qAtc", NOTES]), "early");
    assert_eq!(shop.sql(NOTES), "early late");

    let error = shop.pontoon("db switch --stack shop").expect_error();
    assert!(error.contains("--yes"), "{error}");
    shop.db_as_deployer("switch --stack shop --yes").expect_ok();
    assert_eq!(shop.sql(NOTES), "early");
    shop.wait_for_a_write();
    shop.assert_offers_tls();
    wait_for_a_backup_of_the_new_volume(shop);
}

/// Other new volumes wait for five minutes.
fn wait_for_a_backup_of_the_new_volume(shop: &Shop) {
    let stack = shop.world.kubectl_get("a", &["stacks.pontoon.io", "shop"]);
    let data = &stack["spec"]["version"]["controls"]["databases"]["postgres"]["data"];
    let name = format!("shop_{}", data["volume"].as_str().unwrap());
    wait_until("the new volume has a backup", || {
        let status = shop.world.json("a", &["backup", "status"]);
        let volume = status["volumes"].as_array()?.iter().find(|it| it["dockerName"] == name)?;
        volume["record"]["succeeded"].as_str().map(drop)
    });
}

fn an_upgrade_loses_no_write(shop: &Shop) {
    const STATE: &str = "select current_setting('server_version_num')::int / 10000, \
                         current_setting('work_mem'), encode(lo_get(1000), 'escape'), \
                         current_setting('wal_keep_size')";
    // The image of version 17 is a later release than that of 18, whose pg_upgrade rejects the
    // option `pg_attver` that it gives each column.
    const DROP_COLUMN_OPTIONS: &str =
        "update pg_attribute set attoptions = null where attrelid >= 16384";
    let upgrade = || {
        let output = shop.pontoon("db upgrade 18 --stack shop --yes").expect_ok();
        format!("{}{}", output.out, output.err)
    };
    shop.load("postgres18");
    shop.sql("select lo_from_bytea(1000, 'large'); create extension ltree");
    let setting = ["-c", "set role none", "-c", "alter system set work_mem = '9MB'"];
    shop.connect("shop", "postgres", &setting);
    let since = shop.wait_for_a_write().len();

    let error = shop.pontoon("db upgrade 18 --stack shop --yes").expect_error();
    assert!(error.contains("doesn't have the extension ltree"), "{error}");
    shop.sql("drop extension ltree");

    shop.connect("shop", "postgres", &["-c", "set role none", "-c", DROP_COLUMN_OPTIONS]);
    let log = upgrade();
    assert!(log.contains("running pg_upgrade") && !log.contains("using a dump"), "{log}");
    shop.assert_no_write_is_lost(since);
    assert_eq!(shop.sql(STATE), "18|9MB|large|0");
    shop.exec("shop_postgres", "cd $PGDATA && [ ! -e pontoon-seed ]").expect_ok();
    shop.assert_offers_tls();

    // A new stack with this name gets the upgraded database, and can still undo the upgrade. It
    // also ends a read-only mode that no upgrade owns.
    shop.exec("shop_postgres", "cd $PGDATA && touch pontoon-read-only standby.signal").expect_ok();
    shop.pontoon("stack rm shop").expect_ok();
    shop.pontoon(&format!("deploy {} --name shop", shop.path("shop"))).expect_ok();
    shop.assert_no_write_is_lost(since);
    assert_eq!(shop.sql(STATE), "18|9MB|large|0");

    let listed = shop.world.json_or_null("a", &["volume", "ls"]);
    let mut volumes = listed["volumes"].as_array().unwrap().iter();
    let old = volumes.find(|volume| volume["users"][0] == "undo of shop/postgres").unwrap();
    let [name, claim] = ["name", "claim"].map(|field| old[field].as_str().unwrap());
    for refused in [
        shop.pontoon(&format!("volume rm --force {name}")),
        shop.world.kubectl("a", &["delete", "pvc", claim]),
    ] {
        let error = refused.expect_error();
        assert!(error.contains("db undo postgres --discard"), "{error}");
    }

    // The old volume has never seen this login.
    shop.pontoon("db rotate --stack shop").expect_ok();
    shop.pontoon("db undo --stack shop --yes").expect_ok();
    assert_eq!(shop.sql(STATE), "17|9MB|large|0");

    shop.sql("create table names (name text collate unicode primary key)");
    let since = shop.wait_for_a_write().len();
    let log = upgrade();
    assert!(log.contains("using a dump") && log.contains("uses ICU"), "{log}");
    shop.assert_no_write_is_lost(since);
    assert_eq!(shop.sql(STATE), "18|9MB|large|0");
    shop.pontoon("db undo --stack shop --yes").expect_ok();
    shop.sql("drop table names");
    shop.wait_for_a_write();
}
