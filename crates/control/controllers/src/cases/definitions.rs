//! Tests the controllers of CustomResourceDefinitions, and the garbage collector with custom
//! objects.

use pontoon_cache::{Cache, Key};
use pontoon_crd::CLEANUP_FINALIZER;
use pontoon_model::object::Object;
use pontoon_model::patch;
use pontoon_model::resource::{
    CONFIG_MAPS, CUSTOM_RESOURCE_DEFINITIONS, CustomNames, CustomResources, Resource,
    ResourceRegistry,
};
use serde_json::{Value, json};

use super::{add_object, ago, now};
use crate::plan::PlanAction;
use crate::{definition_cleanup, definition_names, garbage};

fn definition(plural: &str, kind: &str, age: i64) -> Value {
    let name = format!("{plural}.example.com");
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    let mut definition = json!({
        "metadata": {"name": name, "uid": name, "generation": 1, "creationTimestamp": ago(age)},
        "spec": {
            "group": "example.com", "scope": "Namespaced",
            "names": {"plural": plural, "singular": format!("a-{plural}"), "kind": kind},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        },
    });
    pontoon_crd::set_defaults(&mut definition);
    pontoon_crd::prepare_for_create(&mut definition);
    definition
}

fn definition_key(plural: &str) -> Key {
    Key::new(CUSTOM_RESOURCE_DEFINITIONS, None, &format!("{plural}.example.com"))
}

/// Carries out the plans for these keys, and for those that their writes cause. All plans of a
/// round are made before any is carried out, as by concurrent workers.
fn settle_names(cache: &mut Cache, mut keys: Vec<Key>) {
    for _ in 0..10 {
        keys.sort();
        keys.dedup();
        let plans = keys.drain(..).map(|key| definition_names::reconcile(now(), &key, cache));
        for action in plans.flat_map(|plan| plan.actions).collect::<Vec<_>>() {
            let PlanAction::Patch { key, patch, .. } = action else { panic!("{action:?}") };
            let old = &cache.entry(&key).unwrap().object;
            let mut value = old.value().unwrap();
            patch::merge(&mut value, &patch).unwrap();
            let new =
                Object::from_value(key.resource, value, old.meta.resource_version + 1).unwrap();
            let change = cache.apply(key.resource, None, &key.name, Some(new)).unwrap().unwrap();
            keys.extend(definition_names::keys(&change, cache));
        }
    }
    assert!(keys.is_empty(), "the statuses settle");
}

#[test]
fn the_older_definition_gets_a_name_and_the_other_gets_it_later() {
    let mut cache = Cache::default();
    for (plural, kind, age) in [("as", "Widget", 1), ("bs", "Widget", 2), ("cs", "Other", 3)] {
        add_object(&mut cache, CUSTOM_RESOURCE_DEFINITIONS, definition(plural, kind, age));
    }
    let is_established = |cache: &Cache, plural: &str| {
        cache.entry(&definition_key(plural)).unwrap().definition().unwrap().is_established()
    };
    let keys = cache.changes().iter().flat_map(|c| definition_names::keys(c, &cache)).collect();
    settle_names(&mut cache, keys);
    assert_eq!(
        ["as", "bs", "cs"].map(|plural| is_established(&cache, plural)),
        [false, true, true]
    );
    let deleted = cache.delete(definition_key("bs"), u64::MAX).unwrap();
    let keys = definition_names::keys(&deleted, &cache);
    settle_names(&mut cache, keys);
    assert!(is_established(&cache, "as"));
}

/// Adds the kind `Widget` to the registry, unlisted. Returns its unversioned resource.
fn serve_widgets(cache: &mut Cache) -> &'static Resource {
    let names = CustomNames::new("example.com", "Widget", "widgets", &["v1"]);
    let widgets = CustomResources::default().intern(&names).unwrap();
    cache.set_registry(ResourceRegistry::with_custom([&widgets]));
    widgets.stored
}

fn object(name: &str, metadata: &Value) -> Value {
    let mut object = json!({"metadata": {"name": name, "namespace": "default", "uid": name}});
    patch::merge(&mut object["metadata"], metadata).unwrap();
    object
}

/// A ConfigMap that the widget `w` owns, by a version that is no longer served.
fn add_dependent(cache: &mut Cache) -> Key {
    let owner = json!({"apiVersion": "example.com/v0", "kind": "Widget", "name": "w", "uid": "w"});
    add_object(cache, CONFIG_MAPS, object("c", &json!({"ownerReferences": [owner]})));
    Key::new(CONFIG_MAPS, Some("default"), "c")
}

#[test]
fn a_definition_goes_after_its_objects_and_their_dependents() {
    let mut cache = Cache::default();
    let widgets = serve_widgets(&mut cache);
    cache.mark_listed(widgets);
    let mut terminating = definition("widgets", "Widget", 1);
    terminating["metadata"]["deletionTimestamp"] = json!(ago(0));
    terminating["metadata"]["finalizers"] = json!([CLEANUP_FINALIZER]);
    add_object(&mut cache, CUSTOM_RESOURCE_DEFINITIONS, terminating);
    add_object(&mut cache, widgets, object("w", &json!({})));
    let finalizing = json!({"deletionTimestamp": ago(0), "finalizers": ["example.com/f"]});
    add_object(&mut cache, widgets, object("f", &finalizing));
    let dependent = add_dependent(&mut cache);
    let key = definition_key("widgets");
    let plan = |cache: &Cache| definition_cleanup::reconcile(now(), &key, cache);
    let widget = |name: &str| Key::new(widgets, Some("default"), name);

    assert_eq!(plan(&cache).actions, [PlanAction::delete(widget("w"), "w".to_owned())]);
    assert!(garbage::reconcile(now(), &dependent, &cache).is_empty());
    cache.delete(widget("w"), u64::MAX);
    assert!(plan(&cache).is_empty(), "an operator has yet to remove its finalizer");
    let deleted = cache.delete(widget("f"), u64::MAX).unwrap();
    assert_eq!(definition_cleanup::keys(&deleted, &cache), std::slice::from_ref(&key));
    assert!(plan(&cache).is_empty() && plan(&cache).requeue_after.is_some());
    let collected = garbage::reconcile(now(), &dependent, &cache).actions;
    let [PlanAction::Delete { only_if_absent, .. }] = &collected[..] else {
        panic!("{collected:?}")
    };
    assert_eq!(only_if_absent[0].key, widget("w"));
    cache.delete(dependent, u64::MAX);
    let last = plan(&cache).actions;
    assert!(matches!(last[..], [PlanAction::CheckNoObjects { .. }, PlanAction::Patch { .. }]));
}

#[test]
fn dependents_stay_if_the_kind_of_their_owner_is_removed_by_force() {
    let mut cache = Cache::default();
    let widgets = serve_widgets(&mut cache);
    add_object(&mut cache, widgets, object("w", &json!({})));
    let dependent = add_dependent(&mut cache);
    assert_eq!(cache.set_registry(ResourceRegistry::default()).len(), 1);
    assert!(cache.by_uid("w").is_none() && !cache.has_unlisted_kinds());
    assert!(garbage::reconcile(now(), &dependent, &cache).is_empty());
    let late = Object::from_value(widgets, object("w", &json!({})), 2).unwrap();
    assert!(cache.apply(widgets, Some("default"), "w", Some(late)).unwrap().is_none());
}

#[test]
fn an_owner_waits_for_dependents_of_kinds_that_are_not_listed_yet() {
    for finalizer in ["orphan", "foregroundDeletion"] {
        let mut cache = Cache::default();
        let widgets = serve_widgets(&mut cache);
        let terminating = json!({"deletionTimestamp": ago(0), "finalizers": [finalizer]});
        add_object(&mut cache, CONFIG_MAPS, object("c", &terminating));
        let key = Key::new(CONFIG_MAPS, Some("default"), "c");
        let waiting = garbage::reconcile(now(), &key, &cache);
        assert!(waiting.is_empty() && waiting.requeue_after.is_some(), "{finalizer}");
        cache.mark_listed(widgets);
        assert_eq!(garbage::reconcile(now(), &key, &cache).actions.len(), 1, "{finalizer}");
    }
}
