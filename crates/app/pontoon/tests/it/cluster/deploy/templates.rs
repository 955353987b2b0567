//! Templates of the user's own, and domains that are not in a stack's file.

use super::Cluster;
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

pub(super) fn a_password_and_a_domain_outlast_a_deployment(cluster: &Cluster) {
    let directory = cluster.write("own", &[("guestbook.yaml", GUESTBOOK)]);
    let dev = |line: &str| cluster.dev(&directory, line);
    cluster.root(&format!("template add {}", directory.display()));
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

    let error = dev("stack domain guests visitors.test wbe:8080").expect_error();
    assert!(error.contains("wbe"), "{error}");
    dev("stack domain guests visitors.test web:8080").expect_ok();
    cluster.wait_for_page("https://visitors.test/", &format!("Ahoy {password}"));

    cluster.root("deploy --template guestbook --name guests --env GREETING=Moin");
    for url in ["https://guests.test/", "https://visitors.test/"] {
        cluster.wait_for_page(url, &format!("Moin {password}"));
    }

    let logs = cluster.root("logs guests");
    assert!(logs.contains(&format!("| Moin {password}")), "{logs}");
    let warning = dev("stack set guests GRETING=Hej").expect_ok().err;
    assert!(warning.contains("GRETING has no effect"), "{warning}");

    cluster.root("template rm own");
    assert!(!cluster.root("template ls").contains("guestbook"));
    cluster.remove("guests");
}
