//! Files as people publish them. Each becomes Kubernetes objects, and what is lost is named.

use std::collections::BTreeMap;
use std::path::PathBuf;

use pontoon_docker_types::manifests;
use serde_json::Value;

use super::testdata;
use crate::{App, LocalFiles, ProjectOptions, load};

fn stack(name: &str) -> App {
    let variables = [("ACME_EMAIL", "a@example.com"), ("DB_ROOT_PASSWORD", "secret")];
    let variable = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
    let options = ProjectOptions {
        files: vec![PathBuf::from(format!("{name}.yaml"))],
        directory: testdata("stacks"),
        environment: variables.into_iter().map(variable).collect(),
        name: Some(name.to_owned()),
        ..ProjectOptions::default()
    };
    load(&options, &LocalFiles).unwrap()
}

/// Checks the numbers of objects by kind, and the fields that are named in the notices.
fn check(name: &str, kinds: &[(&str, usize)], notices: &[&str]) {
    let stack = stack(name);
    let objects = manifests(&stack.requests()).unwrap();
    let mut counts = BTreeMap::new();
    for object in &objects {
        *counts.entry(object["kind"].as_str().unwrap()).or_insert(0) += 1;
    }
    assert_eq!(counts, kinds.iter().copied().collect(), "{name}");
    // `FILE:LINE: FIELD: …`
    let fields: Vec<&str> =
        stack.notices.iter().filter_map(|notice| notice.split(": ").nth(1)).collect();
    assert_eq!(fields, notices, "{name}: {:?}", stack.notices);
}

#[test]
fn public_files_become_objects() {
    check(
        "voting",
        &[("Network", 3), ("Deployment", 6), ("Service", 6)],
        &["services.visualizer.volumes[0]"],
    );
    check(
        "traefik",
        &[("Network", 1), ("DaemonSet", 1), ("Deployment", 1), ("Service", 2)],
        &["services.traefik.volumes[0]"],
    );
    check(
        "portainer",
        &[("Network", 1), ("DaemonSet", 1), ("Deployment", 1), ("Service", 2)],
        &["services.agent.volumes[0]"],
    );
    check("wordpress", &[("Network", 1), ("Deployment", 2), ("Service", 2)], &[]);
    check(
        "nextcloud",
        &[("Network", 2), ("Secret", 1), ("Deployment", 4), ("Service", 4)],
        &["networks.proxy.driver", "services.app.ports[0]"],
    );
    check(
        "prometheus",
        &[("Network", 1), ("ConfigMap", 1), ("DaemonSet", 2), ("Deployment", 2), ("Service", 4)],
        &["services.grafana.volumes[1]", "services.nodeexporter.pid"],
    );
}

/// The specification of a service.
fn spec(stack: &str, service: &str) -> Value {
    let services = self::stack(stack).requests().services;
    let name = format!("{stack}_{service}");
    services.into_iter().find(|spec| spec["Name"] == name.as_str()).unwrap()
}

#[test]
fn their_fields_have_the_meaning_that_users_expect() {
    let whoami = spec("traefik", "whoami");
    let rule = &whoami["Labels"]["traefik.http.routers.whoami.rule"];
    assert_eq!(rule, "Host(`whoami.example.com`) && PathPrefix(`/`)");
    assert_eq!(whoami["TaskTemplate"]["Networks"][0]["Target"], "proxy");

    let cadvisor = spec("prometheus", "cadvisor");
    assert_eq!(cadvisor["Labels"]["pontoon.privileged"], "true");
    assert_eq!(cadvisor["Labels"]["pontoon.devices"], "/dev/kmsg");
    let exporter = spec("prometheus", "nodeexporter");
    let exclude = exporter["TaskTemplate"]["ContainerSpec"]["Args"][1].as_str().unwrap();
    assert!(exclude.ends_with("etc)($|/)"), "{exclude}");

    // A name that other services use.
    let db = spec("nextcloud", "db");
    let aliases = &db["TaskTemplate"]["Networks"][0]["Aliases"];
    assert_eq!(aliases, &serde_json::json!(["nextcloud-db", "db"]));
    assert!(spec("nextcloud", "app").get("EndpointSpec").is_none());
    let names: Vec<String> =
        stack("nextcloud").services.into_iter().map(|service| service.name).collect();
    assert_eq!(names, ["db", "redis", "app", "cron"]);
}
