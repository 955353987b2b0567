//! The fields that only have an effect in a stack.

use pontoon_model::docker::TaskRestartCondition as Condition;
use pontoon_model::stack::StackName;
use pontoon_stack_types::StackVersion;

use crate::{App, DependencyCondition, load_kept};

fn load(services: &str) -> Result<App, String> {
    let files = [("compose.yaml".to_owned(), format!("services: {services}"))].into();
    let version = StackVersion { files, ..StackVersion::default() };
    load_kept(&StackName::new("default", "shop"), &version).map_err(|why| why.to_string())
}

#[test]
fn a_sidecar_has_its_own_restart_policy_unless_it_would_outlive_its_host() {
    for (host, sidecar, expected, warns) in [
        ("restart: always", "restart: 'no'", Some(Condition::None), false),
        ("restart: always", "restart: 'on-failure:3'", Some(Condition::OnFailure), false),
        ("restart: always", "restart: unless-stopped", None, false),
        ("restart: always", "init: true", Some(Condition::OnFailure), false),
        ("restart: always", "healthcheck: {test: a}", None, false),
        ("restart: 'no'", "init: true", None, false),
        ("restart: 'no'", "restart: always", None, true),
    ] {
        let side = format!("side: {{image: a, network_mode: 'service:web', {sidecar}}}");
        let app = load(&format!("{{web: {{image: a, {host}}}, {side}}}")).unwrap();
        let own = &app.sidecars[0].spec.container.compose.as_ref().unwrap().restart;
        let seen = (own.as_ref().map(|own| own.condition), !app.notices.is_empty());
        assert_eq!(seen, (expected, warns), "{host}; {sidecar}");
    }
}

#[test]
fn waiting_for_a_sidecar_does_not_make_its_host_a_job() {
    let app = load(
        "{db: {image: a}, init: {image: a, network_mode: 'service:db'},
  web: {image: a, depends_on: {init: {condition: service_completed_successfully}}}}",
    )
    .unwrap();
    let [db, web] = &app.services[..] else { panic!("{:?}", app.services) };
    assert_eq!(db.spec.restart_condition(), "any");
    assert_eq!(web.dependencies[0].service, "db");
    assert_eq!(web.dependencies[0].condition, DependencyCondition::Healthy);
    assert!(app.sidecars[0].spec.container.compose.as_ref().unwrap().is_awaited);
}

#[test]
fn the_network_of_a_container_in_the_file_makes_a_sidecar() {
    for (vpn, container) in [("container_name: gluetun", "gluetun"), ("init: true", "shop-vpn-1")] {
        let guest = format!("app: {{image: a, network_mode: 'container:{container}'}}");
        let app = load(&format!("{{vpn: {{image: a, {vpn}}}, {guest}}}")).unwrap();
        assert_eq!(app.sidecars[0].host.as_ref().unwrap().service, "vpn");
    }
}

#[test]
fn fields_that_cannot_apply_get_a_warning() {
    for (fields, expected) in [
        ("cpu_shares: 512", ""),
        ("cpu_shares: many", "it has no effect"),
        ("external_links: ['blog-db-1:db'], networks: [shared]", ""),
        ("external_links: [blog-db-1]", "with `external: true`"),
        ("external_links: [blog-db-1], network_mode: host", "no network of its own"),
    ] {
        let networks = "networks: {shared: {external: true}}";
        let notices =
            load(&format!("{{web: {{image: a, {fields}}}}}\n{networks}")).unwrap().notices;
        assert_eq!(notices.is_empty(), expected.is_empty(), "{fields}: {notices:?}");
        assert!(notices.concat().ends_with(expected), "{notices:?}");
    }
}

#[test]
fn the_network_of_another_stack_has_that_stacks_settings() {
    for (fields, expected) in [
        ("ports: ['80:80']", "move `ports` and `x-ports` to vpn"),
        ("dns: 1.1.1.1", "move the `dns` fields to vpn"),
        ("networks: [default]", "cannot be combined with `networks`"),
    ] {
        let services = format!("{{web: {{image: a, network_mode: 'container:vpn', {fields}}}}}");
        let error = load(&services).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }

    // Two replicas would listen on the same ports.
    let app = load("{web: {image: a, network_mode: 'container:vpn'}}").unwrap();
    assert_eq!(app.services[0].spec.update_config.as_ref().unwrap().order, "stop-first");
}
