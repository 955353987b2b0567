//! The built-in templates of databases, each in the cluster of an example that has its image.

use super::installation::docker;
use crate::world::{World, text};

pub(super) fn postgres(world: &World) {
    let client = "PGPASSWORD=SECRET psql -h store_postgres -U app -tAc \"select 6 * 7\"";
    answers_with_its_password(world, "postgres", client, "password authentication failed");
}

pub(super) fn mariadb(world: &World) {
    let client = "mariadb -h store_mariadb -u app -pSECRET -Ne \"select 6 * 7\" app";
    answers_with_its_password(world, "mariadb", client, "Access denied");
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

    let service = format!("store_{template}");
    let task = docker(world, "a", &format!("service ps -q -f desired-state=running {service}"));
    let exec = format!("exec {service}.1.{}", task.expect_ok().out.trim());
    let connect = |password: &str| {
        docker(world, "a", &format!("{exec} sh -c '{}'", client.replace("SECRET", password)))
    };

    assert_eq!(connect(&password).expect_ok().out, "42\n");
    let refused = connect("wrong");
    assert!(refused.err.contains(refusal), "{refused:?}");
}
