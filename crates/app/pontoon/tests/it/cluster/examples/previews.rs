//! The preview of a branch, with a copy of a real database.

use std::collections::BTreeSet;
use std::fs;

use super::installation::request;
use crate::cluster::deploy::repository::Repository;
use crate::cluster::kubectl::split_words;
use crate::world::{World, text, wait_until};

/// The names are those that a second stack of this file would share with the first.
const COMPOSE: &str = "services:
  web:
    build: .
    x-ports: ['notes.test:8080/https']
    environment: {PGPASSWORD: $PASSWORD, KEY: '${KEY:-none}'}
    labels: {pontoon.ephemeral-volumes: all}
    stop_signal: SIGKILL
    deploy: {update_config: {monitor: 1ms}}
  db:
    image: postgres:17
    environment: {POSTGRES_PASSWORD: $PASSWORD}
    volumes: ['data:/var/lib/postgresql/data']
    deploy: {update_config: {monitor: 1ms}, placement: {constraints: [node.labels.data == true]}}
volumes: {data: {name: notes-data}}
networks: {default: {name: notes-network}}
";
const DOCKERFILE: &str = r#"FROM postgres:17
COPY --chmod=755 add /www/cgi-bin/add
CMD ["busybox", "httpd", "-f", "-p", "8080", "-h", "/www"]
"#;
/// Adds the query as a row, and prints the key and all rows.
const SCRIPT: &str = r#"#!/bin/sh
echo
psql -h db -U postgres -qtAc "create table if not exists notes (note text);
  insert into notes values ('$QUERY_STRING');
  select '$KEY: ' || string_agg(distinct note, ' ') from notes"
"#;
const KINDS: &str = "stacks,stackdeployments,all,ingresses,secrets,configmaps,networks,pvc,pv";

pub(super) fn a_branch_gets_a_copy_of_the_rows_and_leaves_nothing(world: &World) {
    let pontoon = |line: &str| world.pontoon("a", &split_words(line)).expect_ok();
    let repository = Repository::new(world, "notes");
    repository.push(&[("compose.yaml", COMPOSE), ("Dockerfile", DOCKERFILE), ("add", SCRIPT)]);
    pontoon(&format!("deploy {} --poll 1s -e PASSWORD=hush -e KEY=live", repository.options()));
    assert_eq!(add(world, "notes.test", ":", "a"), "live: a");

    pontoon(
        "preview enable --stack notes --domain p.test --branches feat/* --copy-volumes --inherit PASSWORD",
    );
    let before = inventory(world);
    repository.git("push origin HEAD:refs/heads/feat/x");
    let preview = wait_until("the preview runs", || {
        let preview =
            world.json("a", &["preview", "list", "--stack", "notes"])["previews"][0].clone();
        (preview["state"] == "Succeeded").then_some(preview)
    });

    let host = "feat-x-web.p.test";
    assert_eq!(add(world, host, &text(&preview["login"]), "b"), "none: a b");
    assert_eq!(add(world, host, "preview:guess", "c"), "401 Unauthorized");
    assert_eq!(add(world, "notes.test", ":", "d"), "live: a d");

    // No webhook tells of this.
    repository.git("push origin :feat/x");
    wait_until("nothing of the preview is left", || {
        inventory(world).is_subset(&before).then_some(())
    });
    assert_eq!(add(world, "notes.test", ":", "e"), "live: a d e");
    pontoon("stack rm notes");
}

/// Returns the rows, or the refusal of the login.
fn add(world: &World, host: &str, login: &str, note: &str) -> String {
    let node = format!("::{}:", world.address("a"));
    let options = ["--no-fail", "--insecure", "--connect-to", &node, "--user", login];
    wait_until(&format!("{host} has its database"), || {
        let (head, body) = request(&format!("https://{host}/cgi-bin/add?{note}"), &options)?;
        let is_final = matches!(head.split(' ').nth(1), Some("200" | "401"));
        Some(body.trim().to_owned()).filter(|body| is_final && !body.is_empty())
    })
}

/// The objects and images of both stacks, and all directories of volumes and of their copies.
fn inventory(world: &World) -> BTreeSet<String> {
    let objects = world.kubectl("a", &["get", KINDS, "-o", "name"]).expect_ok().out;
    let lists = ["image ls", "volume ls --deleted -o yaml"];
    let lists = lists.map(|line| world.pontoon("a", &split_words(line)).expect_ok().out);
    let words = lists.iter().chain([&objects]).flat_map(|list| list.split_whitespace());
    let names = words.filter(|word| word.contains("notes") || word.contains("/pvc-"));

    let data = world.machine_dir("b").join("data");
    let volumes = fs::read_dir(data.join("volumes")).unwrap();
    let copies = fs::read_dir(data.join("volume-copies/default")).into_iter().flatten();
    let paths = volumes.chain(copies).flatten().map(|entry| entry.path().display().to_string());
    names.map(str::to_owned).chain(paths).collect()
}
