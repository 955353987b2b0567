//! Tests of what follows from the roles of a pair.

use pontoon_compose::DeploymentInputs;
use pontoon_model::postgres_pair::{Candidate, Phase, Point, Record, Report, Seat};
use pontoon_model::resource::Typed;
use pontoon_stack_types::{DatabaseStandby, StackVersion};
use serde_json::json;

use super::*;
use crate::read::drift;
use crate::read::needs::tests::{cache_with, insert};

fn shop() -> StackName {
    StackName::new("default", "shop")
}

fn record() -> StackDatabase {
    let standby = DatabaseStandby {
        node: "b".to_owned(),
        volume: "second".to_owned(),
        ..DatabaseStandby::default()
    };
    StackDatabase { standby: Some(standby), ..StackDatabase::default() }
}

fn desired() -> DesiredStack {
    let file = "services: {db: {image: 'postgres:17', volumes: ['data:/var/lib/postgresql/data']}}
volumes: {data: {}}";
    let mut version = StackVersion::default();
    version.files.insert("compose.yaml".to_owned(), file.to_owned());
    version.controls.databases.insert("db".to_owned(), record());
    DesiredStack::of(&shop(), &version, &DeploymentInputs::default()).unwrap()
}

/// The database's own seat is on `a`, and its peer on `b`. The standby has run 2.
fn pair(primary: &str, phase: Phase, streaming_run: u64) -> PostgresPair {
    let seat = |service: &str, node: &str, volume: &str| Seat {
        service: object_name(service),
        node: node.to_owned(),
        volume: volume.to_owned(),
        claim: None,
    };
    let mut pair = PostgresPair::default();
    pair.metadata.namespace = Some("default".to_owned());
    pair.metadata.name = Some(name_of(&shop(), "db"));
    pair.spec.stack = "shop".to_owned();
    pair.spec.database = "db".to_owned();
    pair.spec.home = seat("shop_db", "a", "shop_data");
    pair.spec.peer = seat("shop_db-peer", "b", "shop_second");

    let standby = pair.other_seat(primary).node.clone();
    let mut record = Record::new(1, primary.to_owned(), 1, standby.clone());
    record.phase = phase;
    record.standby.as_mut().unwrap().run = Some(2);
    pair.status.record = Some(record);

    let serving = pair.status.reports.entry(primary.to_owned()).or_default();
    serving.accepts_clients = true;
    serving.pod_uid = Some("pod".to_owned());
    let status = Status::Streaming(Candidate { run: streaming_run, copy: Point::default() });
    pair.status.reports.entry(standby).or_default().report = Some(Report { epoch: 1, status });
    pair
}

#[test]
fn a_deployment_only_needs_a_seat_that_has_every_commit() {
    let desired = desired();
    let own = &desired.services[0];
    for (primary, phase, awaited, copied) in [
        ("a", Phase::Syncing, "shop_db", "shop_db"),
        ("b", Phase::Promotable, "shop_db-peer", "shop_db"),
        ("b", Phase::Syncing, "shop_db-peer", "shop_db-peer"),
    ] {
        let mut cache = cache_with(&[]);
        insert(&mut cache, PostgresPair::RESOURCE, json!(pair(primary, phase, 2)));

        assert_eq!(as_primary(&desired, own, &cache).spec.name, awaited);
        assert_eq!(service_name("shop", &primary_service(&shop(), "db", &cache)), awaited);
        assert_eq!(for_snapshot(&desired, own, &cache).spec.name, copied);
    }
}

#[test]
fn only_a_standby_with_every_commit_saves_the_downtime() {
    let desired = desired();
    for (phase, expected) in [(Phase::Promotable, true), (Phase::Syncing, false)] {
        let mut cache = cache_with(&[]);
        insert(&mut cache, PostgresPair::RESOURCE, json!(pair("a", phase, 2)));

        assert_eq!(has_successor(&desired, &desired.services[0], &cache), expected);
    }
}

#[test]
fn a_restarted_standby_is_not_in_sync() {
    assert!(is_in_sync(&pair("a", Phase::Promotable, 2)));
    assert!(!is_in_sync(&pair("a", Phase::Promotable, 3)));
}

#[test]
fn a_preview_and_a_removed_stack_get_the_primarys_volume() {
    let desired = desired();
    let database = &desired.databases[0];
    let own = &desired.services[0];
    let peer = database.standby.as_ref().unwrap().service(database, own);
    for (primary, mounted, recorded) in
        [("a", "shop_data", None), ("b", "shop_second", Some("second"))]
    {
        let pair = pair(primary, Phase::Promotable, 2);
        let mut specs = vec![own.spec.clone(), peer.spec.clone()];
        merge_seats(&mut specs, &pair);
        let sources = specs.iter().flat_map(AppService::mounts).map(|it| it.source.as_str());
        assert_eq!(Vec::from_iter(sources), [mounted]);

        let kept = without_standby(&record(), &pair, Some(&database.data));
        assert_eq!(kept.data.as_ref().map(|data| data.volume.as_str()), recorded);
        assert!(kept.standby.is_none() && kept.last_epoch > 1);
    }
}

#[test]
fn a_standby_with_data_is_never_dropped_without_the_primarys_word() {
    for (phase, is_running, is_only) in [
        (Phase::Promotable, true, false),
        (Phase::Promotable, false, false),
        (Phase::Syncing, true, false),
        (Phase::Syncing, false, true),
    ] {
        let mut pair = pair("a", phase, 2);
        pair.status.reports.retain(|node, _| is_running || node == "a");
        assert_eq!(has_only_copy(&pair, "a"), is_only, "{phase:?} {is_running}");
        assert!(!has_only_copy(&pair, "b"));
    }
}

#[test]
fn a_change_of_the_peers_service_is_drift() {
    let desired = desired();
    let database = &desired.databases[0];
    let mut both = self::desired();
    both.services.push(database.standby.as_ref().unwrap().service(database, &desired.services[0]));
    let records = drift::records(&desired, &cache_with(&[&both]));
    assert!(drift::differences("default", &records, &cache_with(&[&both])).is_empty());

    both.services[1].spec.container.config.image = "postgres:18".to_owned();

    let found = drift::differences("default", &records, &cache_with(&[&both]));
    assert_eq!(found, ["the service shop_db-peer runs the image postgres:18"]);
}
