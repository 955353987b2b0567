//! The built-in templates of databases, each in the cluster of an example that has its image.

use super::installation::docker;
use crate::world::{CommandOutput, World, text, wait_long_until, wait_until};

pub(super) fn postgres(world: &World) {
    let client = "PGPASSWORD=SECRET psql -h store_postgres -U app -tAc \"select 6 * 7\"";
    answers_with_its_password(world, "postgres", client, "password authentication failed");
    comes_back_from_its_dump(world, "postgres", "psql -U app -tAc");
}

pub(super) fn mariadb(world: &World) {
    let client = "mariadb -h store_mariadb -u app -pSECRET -Ne \"select 6 * 7\" app";
    answers_with_its_password(world, "mariadb", client, "Access denied");
    comes_back_from_its_dump(world, "mariadb", "mariadb -u app -p$MARIADB_PASSWORD app -Ne");
}

pub(super) fn redis(world: &World) {
    let client = "REDISCLI_AUTH=SECRET redis-cli -h store_redis incrby answer 42";
    answers_with_its_password(world, "redis", client, "WRONGPASS");
}

/// `client` is a script that prints 42, with `SECRET` for the password.
fn answers_with_its_password(world: &World, template: &str, client: &str, refusal: &str) {
    world.pontoon("a", &["deploy", "--template", template, "--name", "store"]).expect_ok();
    let variables = &world.json("a", &["stack", "show", "store"])["spec"]["version"]["variables"];
    let password = text(&variables[format!("{}_PASSWORD", template.to_uppercase())]);

    let connect = |password: &str| exec(world, template, &client.replace("SECRET", password));

    assert_eq!(connect(&password).expect_ok().out, "42\n");
    let refused = connect("wrong");
    assert!(refused.err.contains(refusal), "{refused:?}");
}

/// `client` is a command that runs the statements after it.
fn comes_back_from_its_dump(world: &World, template: &str, client: &str) {
    let query = |statements: &str| exec(world, template, &format!("{client} \"{statements}\""));
    let backup = |args: &[&str]| world.pontoon("a", &[&["backup"], args].concat()).expect_ok();
    let settings = "${PGDATA:-/var/lib/mysql}/own.cnf";
    query("create table answers as select 42 as answer").expect_ok();
    exec(world, template, &format!("echo edited >{settings}")).expect_ok();

    backup(&["setup", world.machine_dir("a").join("repository").to_str().unwrap()]);
    let dump = wait_long_until("the first round has the dump", || {
        let listed = world.json("a", &["backup", "ls", "store_data"]);
        listed["snapshots"][0]["id"].as_str().map(|id| format!("{id:.8}"))
    });
    backup(&["off"]);
    query("drop table answers").expect_ok();
    backup(&["load", "store_data", "--backup", &dump]);

    wait_until("the row is back", || (query("select * from answers").out == "42\n").then_some(()));
    assert_eq!(exec(world, template, &format!("cat {settings}")).expect_ok().out, "edited\n");
}

/// Runs a script in the template's task.
fn exec(world: &World, template: &str, script: &str) -> CommandOutput {
    let service = format!("store_{template}");
    let task = docker(world, "a", &format!("service ps -q -f desired-state=running {service}"));
    docker(
        world,
        "a",
        &format!("exec {service}.1.{} sh -c '{script}'", task.expect_ok().out.trim()),
    )
}
