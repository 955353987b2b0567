//! Tests the garbage collector with a cache that lags behind the store.

use pontoon_cache::{Cache, Key};
use pontoon_model::resource;
use serde_json::{Value, json};

use super::{add_object, ago, now};
use crate::garbage::reconcile;
use crate::plan::{PlanAction, Propagation};

fn owner(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "name": name, "uid": name})
}

#[test]
fn an_owner_is_removed_only_if_the_store_lacks_it_too() {
    let mut cache = Cache::default();
    let known = json!({"metadata": {"name": "known", "uid": "known"}});
    add_object(&mut cache, resource::CONFIG_MAPS, known);
    let owners = json!([owner("known"), owner("new")]);
    let metadata = json!({"name": "s", "uid": "s", "ownerReferences": owners});
    add_object(&mut cache, resource::SECRETS, json!({"metadata": metadata}));
    let plan = reconcile(now(), &Key::new(resource::SECRETS, Some("default"), "s"), &cache);
    let [PlanAction::CheckAbsent(absent), PlanAction::Patch { .. }] = &plan.actions[..] else {
        panic!("{:?}", plan.actions);
    };
    assert_eq!((absent.key.name.as_str(), absent.uid.as_deref()), ("new", Some("new")));
}

#[test]
fn an_object_without_a_namespace_is_not_collected_for_an_owner_with_one() {
    let mut cache = Cache::default();
    let mut blocking = owner("o");
    blocking["blockOwnerDeletion"] = json!(true);
    let metadata = json!({"name": "r", "uid": "r", "ownerReferences": [blocking]});
    add_object(&mut cache, resource::CLUSTER_ROLES, json!({"metadata": metadata}));
    let role = Key::new(resource::CLUSTER_ROLES, None, "r");
    assert!(reconcile(now(), &role, &cache).is_empty());
    // Nor does it hold up its owner.
    let metadata = json!({
        "name": "o", "uid": "o", "deletionTimestamp": ago(0), "finalizers": ["foregroundDeletion"],
    });
    add_object(&mut cache, resource::CONFIG_MAPS, json!({"metadata": metadata}));
    assert!(reconcile(now(), &role, &cache).is_empty());
    let key = Key::new(resource::CONFIG_MAPS, Some("default"), "o");
    let actions = reconcile(now(), &key, &cache).actions;
    assert!(matches!(&actions[..], [PlanAction::Patch { key: patched, .. }] if *patched == key));
}

#[test]
fn a_collected_object_keeps_the_policy_of_its_finalizers() {
    for (kind, finalizers, expected) in [
        (resource::SECRETS, json!([]), None),
        (resource::SECRETS, json!(["orphan"]), None),
        (resource::REPLICATION_CONTROLLERS, json!(["orphan"]), None),
        (resource::REPLICATION_CONTROLLERS, json!([]), Some(Propagation::Background)),
    ] {
        let mut cache = Cache::default();
        let metadata = json!({
            "name": "d", "uid": "d", "finalizers": finalizers, "ownerReferences": [owner("gone")],
        });
        add_object(&mut cache, kind, json!({"metadata": metadata, "spec": {}}));
        let actions = reconcile(now(), &Key::new(kind, Some("default"), "d"), &cache).actions;
        let [PlanAction::Delete { propagation, .. }] = &actions[..] else { panic!("{actions:?}") };
        assert_eq!(*propagation, expected, "{kind} {finalizers}");
    }
}
