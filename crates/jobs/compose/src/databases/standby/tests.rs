//! Tests of a database's second seat.

use pontoon_stack_types::{Adjustment, ServiceScale, StackVersion};

use super::*;
use crate::{DeploymentInputs, DesiredStack};

const DATA: &str = "'data:/var/lib/postgresql/data'";

fn version(fields: &str) -> StackVersion {
    let volumes =
        if fields.contains("volumes") { String::new() } else { format!("volumes: [{DATA}], ") };
    let file = format!(
        "services: {{db: {{image: 'postgres:17', {volumes}{fields}}}}}
volumes: {{data: {{}}, other: {{}}}}"
    );
    StackVersion { files: [("compose.yaml".to_owned(), file)].into(), ..StackVersion::default() }
}

fn with_standby(mut version: StackVersion) -> StackVersion {
    version.controls.databases.entry("db".to_owned()).or_default().standby =
        Some(DatabaseStandby {
            node: "b".to_owned(),
            volume: "second".to_owned(),
            first_epoch: 1,
            password: Password("secret".to_owned()),
        });
    version
}

fn render(version: &StackVersion) -> Result<DesiredStack, ComposeError> {
    DesiredStack::of(&StackName::new("default", "shop"), version, &DeploymentInputs::default())
}

#[test]
fn a_standby_leaves_the_databases_own_service_alone() {
    let plain = version("environment: [POSTGRES_PASSWORD=a]");
    let paired = render(&with_standby(plain.clone())).unwrap();

    assert_eq!(paired.services, render(&plain).unwrap().services);
    assert!(paired.declared.contains("shop_db-peer"));
    let secret = paired.objects.iter().find(|it| it.name == "shop_second-replication").unwrap();
    assert_eq!(secret.manifest["stringData"][PASSWORD_KEY], "secret");
}

#[test]
fn the_second_seat_has_the_same_program_and_nothing_that_names_the_first() {
    let fields = format!(
        "volumes: [{DATA}, 'other:/docker-entrypoint-initdb.d'], ports: ['5432:5432'], \
         hostname: main, container_name: main, command: [postgres, -c, port=6000], \
         deploy: {{placement: {{constraints: [node.hostname == a]}}}}"
    );
    let stack = render(&with_standby(version(&fields))).unwrap();
    let database = &stack.databases[0];
    let seat = database.standby.as_ref().unwrap();
    let peer = seat.service(database, &stack.services[0]).spec;

    assert_eq!(seat.port, 6000);
    assert_eq!(peer.name, "shop_db-peer");
    assert_eq!(peer.container.config.args, stack.services[0].spec.container.config.args);
    assert_eq!(Vec::from_iter(peer.mounts().map(|it| it.source.as_str())), ["shop_second"]);
    assert_eq!(peer.placement.constraints, ["node.hostname==b"]);
    assert!(peer.endpoint.ports.is_empty() && peer.container.config.hostname.is_empty());
    assert_eq!(peer.networks[0].aliases, ["db-peer"]);
    assert_eq!(peer.container.compose.unwrap().container_name, None);
}

#[test]
fn an_obstacle_only_invalidates_a_version_that_has_a_standby() {
    for (fields, expected) in [
        ("volumes: ['/srv/db:/var/lib/postgresql/data']".to_owned(), "named volume"),
        (format!("volumes: [{DATA}, 'other:/backups']"), "mounts /backups"),
        ("network_mode: host".to_owned(), "network_mode"),
        ("deploy: {endpoint_mode: dnsrr}".to_owned(), "dnsrr"),
        ("deploy: {replicas: 2}".to_owned(), "several replicas"),
        ("deploy: {labels: [pontoon.wait-for-node=false]}".to_owned(), "without its data"),
        ("command: [/usr/lib/postgresql/17/bin/postgres]".to_owned(), "without a path"),
        ("command: [postgres, -c, fsync=OFF]".to_owned(), "fsync=off"),
        ("command: [postgres, --primary-conninfo=a]".to_owned(), "primary_conninfo"),
    ] {
        let plain = render(&version(&fields)).unwrap();
        let obstacle = plain.databases[0].standby_obstacle.as_ref().unwrap().to_string();
        assert!(obstacle.contains(expected), "{obstacle}");

        let error = render(&with_standby(version(&fields))).unwrap_err().to_string();
        assert!(error.contains(expected) && error.contains("standby rm db"), "{error}");
    }
}

#[test]
fn both_seats_have_claims_in_another_namespace() {
    let name = StackName::new("team", "shop");
    let version = with_standby(version("init: true"));
    let stack = DesiredStack::of(&name, &version, &DeploymentInputs::default()).unwrap();
    let database = &stack.databases[0];
    let peer = database.standby.as_ref().unwrap().service(database, &stack.services[0]).spec;

    let mount = peer.mounts().next().unwrap();
    assert_eq!(mount.source, "shop_second");
    assert!(mount.storage_class().is_some());
}

#[test]
fn neither_a_file_nor_a_scale_can_end_a_pair() {
    let mut removed = with_standby(version("init: true"));
    removed.files.insert("compose.yaml".to_owned(), "services: {web: {image: a}}".to_owned());
    assert!(render(&removed).unwrap_err().to_string().contains("doesn't run that database"));

    for (replicas, is_valid) in [(0, true), (2, false)] {
        let mut scaled = with_standby(version("init: true"));
        scaled.controls.scale.insert("db".to_owned(), ServiceScale { replicas, declared: 1 });
        assert_eq!(render(&scaled).is_ok(), is_valid, "{replicas}");
    }
}

#[test]
fn the_second_seat_cannot_be_adjusted_alone() {
    let mut version = with_standby(version("init: true"));
    let app = crate::load_kept(&StackName::new("default", "shop"), &version).unwrap();
    let scale = Adjustment::Scale([("db-peer".to_owned(), 0)].into());

    let error = app.adjust(&mut version.controls, &scale).unwrap_err().to_string();

    assert!(error.contains("second server of db"), "{error}");
}
