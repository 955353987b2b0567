//! Tests the controllers of CustomResourceDefinitions, and other controllers with custom objects.

use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::{Cache, Key};
use pontoon_crd::CLEANUP_FINALIZER;
use pontoon_model::object::Object;
use pontoon_model::patch;
use pontoon_model::resource::{
    API_SERVICES, CLUSTER_ROLES, CONFIG_MAPS, CUSTOM_RESOURCE_DEFINITIONS, CustomNames,
    CustomResources, POD_DISRUPTION_BUDGETS, PODS, Resource, ResourceRegistry,
};
use pontoon_scheduler::Move;
use serde_json::{Value, json};

use super::{add_object, ago, now};
use crate::plan::PlanAction;
use crate::{definition_cleanup, definition_names, disruption, garbage, rebalancing, task_history};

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
fn an_owner_in_an_aggregated_server_is_not_taken_for_deleted() {
    for (service, is_collected) in [(json!(null), true), (json!({"name": "api"}), false)] {
        let mut cache = Cache::default();
        let widgets = serve_widgets(&mut cache);
        cache.mark_listed(widgets);
        let metadata = json!({"name": "v0.example.com", "uid": "api"});
        let api = json!({"metadata": metadata, "spec": {"service": service}});
        add_object(&mut cache, API_SERVICES, api);
        let dependent = add_dependent(&mut cache);
        assert_eq!(!garbage::reconcile(now(), &dependent, &cache).is_empty(), is_collected);
    }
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

    assert_eq!(plan(&cache).actions, [PlanAction::delete_with(widget("w"), "w".to_owned(), None)]);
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

#[test]
fn a_dependent_is_collected_once_the_kind_of_its_owner_is_listed() {
    let mut cache = Cache::default();
    add_object(&mut cache, CUSTOM_RESOURCE_DEFINITIONS, definition("widgets", "Widget", 1));
    let dependent = add_dependent(&mut cache);
    let widgets = serve_widgets(&mut cache);
    let waiting = garbage::reconcile(now(), &dependent, &cache);
    assert!(waiting.is_empty() && waiting.requeue_after.is_some());
    let listed = cache.mark_listed(widgets).unwrap();
    assert_eq!(garbage::keys(&listed, &cache), std::slice::from_ref(&dependent));
    let actions = garbage::reconcile(now(), &dependent, &cache).actions;
    assert!(matches!(actions[..], [PlanAction::Delete { .. }]));
    assert!(cache.mark_listed(widgets).is_none());
}

#[test]
fn a_definition_names_the_dependent_that_holds_it() {
    let mut cache = Cache::default();
    let widgets = serve_widgets(&mut cache);
    cache.mark_listed(widgets);
    let mut terminating = definition("widgets", "Widget", 100);
    terminating["metadata"]["deletionTimestamp"] = json!(ago(60));
    terminating["metadata"]["finalizers"] = json!([CLEANUP_FINALIZER]);
    add_object(&mut cache, CUSTOM_RESOURCE_DEFINITIONS, terminating);
    let (dependent, key) = (add_dependent(&mut cache), definition_key("widgets"));
    // This one is never collected, so it must not hold the definition.
    let owners = &cache.entry(&dependent).unwrap().meta().owner_references;
    let role = json!({"metadata": {"name": "r", "uid": "r", "ownerReferences": owners}});
    add_object(&mut cache, CLUSTER_ROLES, role);
    let group = Key::new(CUSTOM_RESOURCE_DEFINITIONS, Some("example.com"), "");
    settle_names(&mut cache, vec![group, key.clone()]);

    let actions = definition_cleanup::reconcile(now(), &key, &cache).actions;
    let [PlanAction::Patch { patch, .. }] = &actions[..] else { panic!("{actions:?}") };
    let mut value = cache.entry(&key).unwrap().object.value().unwrap();
    patch::merge(&mut value, patch).unwrap();
    let message = definition_cleanup::progress_message(&mut value["status"]).unwrap();
    let name = "configmaps \"c\" in the namespace default";
    assert!(message.as_str().unwrap().contains(name), "{message}");
    let explained = Object::from_value(key.resource, value, 100).unwrap();
    cache.apply(key.resource, None, &key.name, Some(explained)).unwrap().unwrap();
    assert!(definition_names::reconcile(now(), &key, &cache).is_empty(), "the message stays");
    let waiting = definition_cleanup::reconcile(now(), &key, &cache);
    assert!(waiting.is_empty() && waiting.requeue_after.is_none(), "it does not poll");

    let deleted = cache.delete(dependent, u64::MAX).unwrap();
    assert_eq!(definition_cleanup::keys(&deleted, &cache), std::slice::from_ref(&key));
    let last = definition_cleanup::reconcile(now(), &key, &cache).actions;
    assert!(matches!(last[..], [PlanAction::CheckNoObjects { .. }, PlanAction::Patch { .. }]));
}

/// Adds the widget `w`, stored in this version, and its ready pod `p`.
fn add_workload(cache: &mut Cache, version: &str, spec: &Value) -> Key {
    let widgets = serve_widgets(cache);
    let mut widget = object("w", &json!({"generation": 1}));
    widget["apiVersion"] = json!(format!("example.com/{version}"));
    widget["spec"] = spec.clone();
    add_object(cache, widgets, widget);
    let owner = json!({
        "apiVersion": "example.com/v1", "kind": "Widget", "name": "w", "uid": "w",
        "controller": true,
    });
    let mut pod = object("p", &json!({"ownerReferences": [owner]}));
    pod["spec"] = json!({"containers": []});
    pod["status"] = json!({"conditions": [{"type": "Ready", "status": "True"}]});
    add_object(cache, PODS, pod);
    Key::new(widgets, Some("default"), "w")
}

#[test]
fn a_budget_reads_the_scale_of_a_custom_controller() {
    let scale = json!({"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size"});
    let sized = json!({"size": 3, "replicas": 7});
    for (scale, version, spec, expected) in [
        (&scale, "v1", &sized, Some(3)),
        (&scale, "v0", &sized, Some(3)),
        (&scale, "v1", &json!({"replicas": 7}), None),
        (&Value::Null, "v1", &sized, None),
    ] {
        let mut cache = Cache::default();
        let mut definition = definition("widgets", "Widget", 1);
        if !scale.is_null() {
            definition["spec"]["versions"][0]["subresources"] = json!({"scale": scale});
        }
        add_object(&mut cache, CUSTOM_RESOURCE_DEFINITIONS, definition);
        let widget = add_workload(&mut cache, version, spec);
        let mut budget = object("b", &json!({}));
        budget["spec"] = json!({"maxUnavailable": 3, "selector": {}});
        add_object(&mut cache, POD_DISRUPTION_BUDGETS, budget);
        let key = Key::new(POD_DISRUPTION_BUDGETS, Some("default"), "b");
        let actions = disruption::reconcile(now(), &key, &cache).actions;
        let PlanAction::Patch { patch, .. } = &actions[0] else { panic!("{actions:?}") };
        assert_eq!(patch["status"]["expectedPods"].as_i64(), expected, "{patch}");
        assert_eq!(patch["status"]["disruptionsAllowed"], i32::from(expected.is_some()));
        for (changed, concerns) in [(widget, !scale.is_null()), (definition_key("widgets"), true)] {
            let change = cache.changes().into_iter().find(|change| change.key == changed).unwrap();
            assert_eq!(disruption::keys(&change, &cache).contains(&key), concerns, "{changed}");
        }
    }
}

#[test]
fn a_custom_controller_is_not_taken_for_a_built_in_workload() {
    let mut cache = Cache::default();
    add_workload(&mut cache, "v1", &json!({"replicas": 1}));
    let [namespace, name, uid, from, to] = ["default", "p", "p", "a", "b"].map(str::to_owned);
    assert!(!rebalancing::will_be_replaced(&cache, &Move { namespace, name, uid, from, to }));
    let pod = cache.get::<Pod>(Some("default"), "p").unwrap();
    assert!(task_history::workload_of(pod, &cache).is_none());
}
