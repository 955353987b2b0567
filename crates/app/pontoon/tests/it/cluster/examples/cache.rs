//! Redis with a replica. The data is a key.

use super::installation::{Form, Installation};
use super::{Application, Part, cluster_for, keeps_its_data, templates};
use crate::harness::scenario;
use crate::world::{World, wait_until};

const PRIMARY: Part = Part { service: "primary", workload: "cache-0", image: "redis:8.2" };
const REPLICA: Part = Part { service: "replica", workload: "cache-1", image: "redis:8.2" };
const CACHE: Application = Application {
    name: "cache",
    parts: &[PRIMARY, REPLICA],
    settings: ["maxmemory 100mb", "maxmemory 200mb"],
    write,
    read,
};

scenario!(keeps_its_data: || cluster_for(&CACHE) => [
    with_docker_compose,
    with_docker_stack,
    with_helm,
    templates::redis,
]);

fn with_docker_compose(world: &World) {
    keeps_its_data(world, &CACHE, Form::DockerCompose).down();
}

fn with_docker_stack(world: &World) {
    keeps_its_data(world, &CACHE, Form::DockerStack).down();
}

fn with_helm(world: &World) {
    let cache = keeps_its_data(world, &CACHE, Form::Helm);
    let identity = cache.exec(&PRIMARY, "id -u; touch /file 2>&1 || true").unwrap();
    assert_eq!(identity, "1001\ntouch: /file: Read-only file system\n");
}

/// The answers to commands, each in a line.
fn ask(cache: &Installation, part: &Part, commands: &[&str]) -> Option<String> {
    let password = "$(cat /run/secrets/password 2> /dev/null || cat /etc/redis/secrets/password)";
    let commands = commands.join("\n");
    cache.exec(part, &format!("echo \"{commands}\" | REDISCLI_AUTH={password} redis-cli"))
}

fn write(cache: &Installation) {
    wait_until("the key is written", || {
        ask(cache, &PRIMARY, &["set boat afloat"]).filter(|answer| answer == "OK\n")
    });
}

/// Both have the key, and the replica follows the primary.
fn read(cache: &Installation) -> Option<String> {
    let answers = ask(cache, &PRIMARY, &["get boat", "config get maxmemory"])?;
    let bytes: u64 = answers.strip_prefix("afloat\nmaxmemory\n")?.trim().parse().ok()?;
    let answers = ask(cache, &REPLICA, &["get boat", "info replication"])?;
    let follows = answers.starts_with("afloat\n") && answers.contains("master_link_status:up");
    follows.then(|| format!("maxmemory {}mb", bytes >> 20))
}
