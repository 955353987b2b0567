//! Warns of NetworkPolicies that select pods on a node whose version does not enforce them.

use std::collections::BTreeSet;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_model::names::ANNOTATION_SERVES_TRAFFIC;
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::{NETWORK_POLICIES, NODES};
use pontoon_model::selector::ParsedLabelSelector;

use crate::edit;
use crate::plan::{EventType, Plan};

/// The changed policy, or those in the namespace of a pod that was bound to such a node.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    if change.key.is(NETWORK_POLICIES) {
        return vec![change.key.clone()];
    }
    let [old, new] =
        [&change.old, &change.new].map(|state| state.as_ref()?.get::<Pod>()?.node_name());
    if old == new || !new.is_some_and(|node| is_older(cache, node)) {
        return Vec::new();
    }
    let policies = cache.entries(NETWORK_POLICIES, Some(change.key.namespace()));
    policies.map(|(key, _)| key.clone()).collect()
}

/// Emits an Event that names these nodes.
pub(crate) fn reconcile(_now: Timestamp, key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let policy = cache.get::<NetworkPolicy>(Some(key.namespace()), &key.name);
    let selector = policy.and_then(|policy| policy.spec.as_ref()?.pod_selector.as_ref());
    let Some(Ok(selector)) = selector.map(ParsedLabelSelector::of_typed) else { return plan };
    let mut nodes = BTreeSet::new();
    for node in cache.nodes_with_pods().filter(|node| is_older(cache, node)) {
        let is_selected = |pod: &Pod| {
            pod.metadata.namespace == key.namespace
                && !pod.is_finished()
                && pod.spec.as_ref().is_some_and(|spec| spec.host_network != Some(true))
                && selector.matches(&pod.metadata.labels.clone().unwrap_or_default())
        };
        if cache.pods_on(node).any(|pod| is_selected(pod)) {
            nodes.insert(node);
        }
    }
    if !nodes.is_empty() {
        let message = format!(
            "The policy does not protect its pods on nodes with an older version; upgrade {}",
            Vec::from_iter(nodes).join(", ")
        );
        plan.event(&edit::object_reference(cache, key), EventType::Warning, "NotEnforced", message);
    }
    plan
}

/// Whether the node has reported, and not that it enforces policies.
fn is_older(cache: &Cache, node: &str) -> bool {
    let has_reported = |node: &str| Some(cache.node(node)?.status.as_ref()?.node_info.is_some());
    let entry = cache.entry(&Key::new(NODES, None, node));
    entry.is_some_and(|entry| !entry.meta().annotations.contains_key(ANNOTATION_SERVES_TRAFFIC))
        && has_reported(node) == Some(true)
}

#[cfg(test)]
mod tests {
    use pontoon_model::object::Object;
    use pontoon_model::resource::{PODS, Resource};
    use serde_json::{Value, json};

    use super::*;
    use crate::plan::PlanAction;

    fn add(cache: &mut Cache, resource: &'static Resource, body: Value) -> CacheChange {
        let object = Object::from_value(resource, body, 1).unwrap();
        let Key { namespace, name, .. } = Key::of(&object);
        cache.apply(resource, namespace.as_deref(), &name, Some(object)).unwrap().unwrap()
    }

    #[test]
    fn a_selected_pod_on_an_older_node_causes_a_warning() {
        let mut cache = Cache::default();
        let spec = json!({"podSelector": {"matchLabels": {"a": "1"}}});
        let policy = json!({"metadata": {"name": "p", "namespace": "n", "uid": "p"}, "spec": spec});
        let key = add(&mut cache, NETWORK_POLICIES, policy).key;
        for (node, is_new, label) in
            [("new", true, "1"), ("other", false, "2"), ("old", false, "1")]
        {
            assert!(reconcile(Timestamp::UNIX_EPOCH, &key, &cache).is_empty());
            let own = if is_new { json!({ANNOTATION_SERVES_TRAFFIC: "true"}) } else { json!({}) };
            let metadata = json!({"name": node, "uid": node, "annotations": own});
            add(&mut cache, NODES, json!({"metadata": metadata, "status": {"nodeInfo": {}}}));
            let uid = format!("pod-{node}");
            let metadata =
                json!({"name": node, "namespace": "n", "uid": uid, "labels": {"a": label}});
            let spec = json!({"nodeName": node, "containers": []});
            let change = add(&mut cache, PODS, json!({"metadata": metadata, "spec": spec}));
            assert_eq!(keys(&change, &cache).contains(&key), !is_new);
        }
        let plan = reconcile(Timestamp::UNIX_EPOCH, &key, &cache);
        let [PlanAction::Event { message, .. }] = &plan.actions[..] else { panic!("{plan:?}") };
        assert!(message.ends_with("upgrade old"), "{message}");
    }
}
