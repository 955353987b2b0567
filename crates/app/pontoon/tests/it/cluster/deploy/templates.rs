//! Templates of the user's own, and domains that are not in a stack's file.

use super::{Cluster, split_words};
use crate::world::text;

/// A site that shows its greeting and its password.
const GUESTBOOK: &str = r#"
x-template:
  title: Guestbook
  variables:
    GREETING: {default: Ahoy}
    PASSWORD: {kind: password}
    SITE: {kind: host}
services:
  web:
    image: box:1
    x-ports: ["${SITE:?}:8080/https"]
    environment: {PAGE: "${GREETING:?} ${PASSWORD:?}"}
    command: [sh, -c, "echo $$PAGE | tee /tmp/index.html; trap exit TERM; httpd -f -p 8080 -h /tmp & wait"]
"#;

/// An app in Dokploy's format. Its page is a mounted file, and it publishes a port.
const NOTES_COMPOSE: &str = r#"
services:
  web:
    image: box:1
    ports: [8080, "18391:8080"]
    volumes: ["../files/site:/site"]
    command: [sh, -c, "trap exit TERM; httpd -f -p 8080 -h /site & wait"]
"#;
const NOTES_CONFIG: &str = r#"
[variables]
main_domain = "${domain}"
key = "${password:20}"

[config]
domains = [{serviceName = "web", port = 8080, host = "${main_domain}"}]
mounts = [{filePath = "/site/index.html", content = "http://${main_domain} ${key}"}]
"#;

pub(super) fn a_password_and_a_domain_outlast_a_deployment(cluster: &Cluster) {
    let directory = cluster.write("own", &[("guestbook.yaml", GUESTBOOK)]);
    let dev = |line: &str| cluster.dev(&directory, line);
    let notes = [("docker-compose.yml", NOTES_COMPOSE), ("template.toml", NOTES_CONFIG)];
    cluster.write("own/blueprints/notes", &notes);
    cluster.write("own/blueprints/broken", &notes[..1]);
    let added = cluster.root(&format!("template add {}", directory.display()));
    assert!(added.contains("templates: 2, skipped: 1"), "{added}");
    let listed = cluster.root("template ls");
    assert!(listed.contains("guestbook") && listed.contains("postgres"), "{listed}");

    cluster.root("deploy --template guestbook --name guests --host guests.test");
    let stack = cluster.dev_json("stack show guests");
    let password = text(&stack["spec"]["version"]["variables"]["PASSWORD"]);
    assert!(
        password.len() == 32 && password.bytes().all(|it| it.is_ascii_hexdigit()),
        "{password}"
    );
    cluster.wait_for_page("https://guests.test/", &format!("Ahoy {password}"));
    let objects = cluster.kubectl("get deployments,replicasets,pods,configmaps -o json");
    assert!(objects.contains("guests_web") && !objects.contains(&password), "{objects}");

    let error =
        dev("domain add --no-site-check --stack guests visitors.test wbe:8080").expect_error();
    assert!(error.contains("wbe"), "{error}");
    dev("domain add --no-site-check --stack guests visitors.test web:8080").expect_ok();
    cluster.wait_for_page("https://visitors.test/", &format!("Ahoy {password}"));

    cluster.root("deploy --template guestbook --name guests --env GREETING=Moin");
    for url in ["https://guests.test/", "https://visitors.test/"] {
        cluster.wait_for_page(url, &format!("Moin {password}"));
    }

    let logs = cluster.root("logs guests");
    assert!(logs.contains(&format!("| Moin {password}")), "{logs}");
    let warning = dev("env set --stack guests GRETING=Hej").expect_ok().err;
    assert!(warning.contains("GRETING has no effect"), "{warning}");

    an_app_of_a_catalog_needs_its_grant(cluster);

    cluster.root("template rm own --dry-run");
    cluster.root("template rm own");
    let listed = cluster.root("template ls");
    assert!(!listed.contains("guestbook") && !listed.contains("notes"), "{listed}");
    cluster.remove("guests");
}

fn an_app_of_a_catalog_needs_its_grant(cluster: &Cluster) {
    let found = cluster.root("template ls NOTES");
    assert!(found.contains("notes") && !found.contains("guestbook"), "{found}");

    let deploy = "deploy --template notes --name memos --host memos.test";
    let error = cluster.world.pontoon("a", &split_words(deploy)).expect_error();
    assert!(error.contains("add --grant port=18391"), "{error}");

    cluster.root(&format!("{deploy} --grant port=18391"));
    let stack = cluster.dev_json("stack show memos");
    let key = text(&stack["spec"]["version"]["variables"]["KEY"]);
    cluster.wait_for_page("https://memos.test/", &format!("https://memos.test {key}"));
    cluster.remove("memos");
}
