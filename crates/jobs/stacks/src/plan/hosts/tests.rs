//! Where the services of the stack `shop` are pinned, on the nodes `a` and `b`.

use pontoon_cache::Cache;
use pontoon_data_wire::host::{HostFacts, HostPath};
use pontoon_model::names::ANNOTATION_VOLUMES_DIRECTORY;
use pontoon_model::resource::{NODES, PERSISTENT_VOLUME_CLAIMS};
use pontoon_model::stack_volumes::Pins;
use serde_json::json;

use super::*;

const PATH: &str = "/srv/db";

#[derive(Clone, Copy, Debug)]
enum State {
    Missing,
    Empty,
    Files,
    /// The files are on a network file system.
    Shared,
    /// The node does not respond.
    Unknown,
}
use State::{Empty, Files, Missing, Shared, Unknown};

use crate::read::needs::tests::{cache_with, desired, insert};

fn cluster() -> Cache {
    let mut cache = cache_with(&[]);
    for node in ["a", "b"] {
        insert(&mut cache, NODES, json!({"metadata": {"name": node}}));
    }
    cache
}

fn facts_of(node: &str, state: State) -> Option<(String, HostFacts)> {
    let empty = HostPath { identity: node.to_owned(), ..HostPath::default() };
    let path = match state {
        Missing => HostPath { missing: 1, ..empty },
        Empty => empty,
        Files => HostPath { has_data: true, ..empty },
        Shared => HostPath { has_data: true, identity: "nas".to_owned(), ..empty },
        Unknown => return None,
    };
    let paths = [(PATH.to_owned(), path)].into();
    Some((node.to_owned(), HostFacts { paths, ..HostFacts::default() }))
}

fn locate(source: &str, [a, b]: [State; 2], earlier: &Pins) -> Result<Locations, String> {
    let file = format!("services: {{db: {{image: pg, volumes: ['{source}:/data']}}}}");
    let desired = desired("default", "shop", &file);
    let facts = &facts_of("a", a).into_iter().chain(facts_of("b", b)).collect();
    Locator { desired: &desired, present: &[], earlier, facts, takeover: None, cache: &cluster() }
        .locate()
}

fn nodes(found: &Locations) -> String {
    found.pins.values().flat_map(|pin| pin.nodes.clone()).collect()
}

#[test]
fn a_new_service_goes_to_its_data() {
    for (states, expected) in [
        ([Missing, Files], "b"),
        ([Empty, Files], "b"),
        ([Files, Empty], "a"),
        ([Missing, Empty], "b"),
        ([Unknown, Files], "b"),
        ([Shared, Shared], "ab"),
    ] {
        let found = locate(PATH, states, &Pins::new()).unwrap();
        assert_eq!(nodes(&found), expected, "{states:?}");
        assert!(found.created.is_empty() && found.warnings.is_empty(), "{states:?}");
    }
}

#[test]
fn a_pinned_service_stays_whatever_other_nodes_have() {
    let pins = locate(PATH, [Missing, Files], &Pins::new()).unwrap().pins;
    for states in [[Files, Files], [Files, Empty], [Files, Unknown], [Empty, Unknown]] {
        assert_eq!(nodes(&locate(PATH, states, &pins).unwrap()), "b", "{states:?}");
    }
}

#[test]
fn a_directory_is_created_only_for_the_first_start() {
    let first = locate(PATH, [Missing, Missing], &Pins::new()).unwrap();
    assert_eq!(first.created, [(PATH.to_owned(), nodes(&first))].into());

    let error = locate(PATH, [Missing, Missing], &first.pins).err().unwrap();
    assert!(error.contains("/srv/db is gone from node a"), "{error}");
}

#[test]
fn no_directory_is_created_while_a_silent_node_may_have_it() {
    let error = locate(PATH, [Missing, Unknown], &Pins::new()).err().unwrap();
    assert!(error.contains("node b is not responding"), "{error}");
}

#[test]
fn files_on_two_nodes_need_a_choice() {
    let error = locate(PATH, [Files, Files], &Pins::new()).err().unwrap();
    assert!(error.contains("separate files on the nodes a, b"), "{error}");
}

#[test]
fn system_paths_and_sockets_pin_nothing() {
    for source in ["/dev/dri", "/proc", "/run/dbus", "/etc/localtime", "/srv/app.sock"] {
        assert_eq!(nodes(&locate(source, [Files, Missing], &Pins::new()).unwrap()), "", "{source}");
    }
}

#[test]
fn a_service_goes_to_the_nodes_with_its_device() {
    let desired = desired("default", "shop", "services: {hub: {image: a, devices: [/dev/zb]}}");
    let cache = &cluster();

    for ([a, b], expected, warnings) in [
        ([Missing, Empty], "b", 0),
        ([Empty, Empty], "", 0),
        ([Missing, Unknown], "", 0),
        ([Missing, Missing], "", 1),
    ] {
        let mut facts = Facts::from_iter(facts_of("a", a).into_iter().chain(facts_of("b", b)));
        for node in facts.values_mut() {
            node.paths = [("/dev/zb".to_owned(), node.paths[PATH].clone())].into();
        }
        let locator = Locator {
            desired: &desired,
            present: &[],
            earlier: &Pins::new(),
            facts: &facts,
            takeover: None,
            cache,
        };
        assert_eq!(nodes(&locator.locate().unwrap()), expected, "{a:?} {b:?}");
        assert_eq!(missing::devices(&desired, &facts, cache).len(), warnings, "{a:?} {b:?}");
    }
}

#[test]
fn a_missing_external_volume_stops_the_deployment() {
    let file = "services: {db: {image: a, volumes: ['own:/a', 'old:/b', /c]}}\n\
                volumes: {own: {}, old: {external: true}}";
    let mut cache = cache_with(&[]);
    let annotations = json!({ANNOTATION_VOLUMES_DIRECTORY: "/data/volumes"});
    insert(&mut cache, NODES, json!({"metadata": {"name": "a", "annotations": annotations}}));
    let unknown = |namespace: &str, cache: &Cache| {
        UnknownVolumes::new(&desired(namespace, "shop", file), &[], None, cache)
    };

    let path = "/data/docker-volumes/old";
    assert_eq!(unknown("default", &cache).paths(&cache), [path]);
    for (missing, is_refused) in [(1, true), (0, false)] {
        let paths = [(path.to_owned(), HostPath { missing, ..HostPath::default() })].into();
        let facts = [("a".to_owned(), HostFacts { paths, ..HostFacts::default() })].into();
        let error = unknown("default", &cache).check(&facts, &cache).err().unwrap_or_default();
        assert_eq!(error.contains("`docker volume create old`"), is_refused, "{error}");
    }

    let error = unknown("team", &cache).check(&Facts::new(), &cache).unwrap_err();
    assert!(error.contains("create the PersistentVolumeClaim old"), "{error}");
    let claim = json!({"metadata": {"namespace": "team", "name": "old"}});
    insert(&mut cache, PERSISTENT_VOLUME_CLAIMS, claim);
    assert_eq!(unknown("team", &cache).check(&Facts::new(), &cache), Ok(()));
}
