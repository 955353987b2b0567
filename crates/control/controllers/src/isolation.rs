//! Which nodes get no new pods, because pods there would reach those of no other node.

use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_model::node_paths::current_report;
use pontoon_model::node_state::NodeExt;
use pontoon_model::resource::NODES;
use pontoon_model::settings::SKIP_UNREACHABLE_NODES;

/// How often [`may_taint`] is asked again for an isolated node. It depends on all nodes.
pub(crate) const RECHECK: Duration = Duration::from_secs(5);

/// The nodes that a changed Node's report names, or has named.
pub(crate) fn reported_nodes(change: &CacheChange) -> impl Iterator<Item = Key> {
    let reports = change.states().filter_map(|state| current_report(state.get::<Node>()?));
    reports.flat_map(|report| report.paths.into_keys()).map(|name| Key::new(NODES, None, &name))
}

/// Whether the node says that it is isolated, and a node that is not isolated agrees.
pub(crate) fn is_confirmed(cache: &Cache, name: &str) -> bool {
    let report = cache.node(name).and_then(|node| current_report(node));
    report.is_some_and(|report| report.is_isolated)
        && cache.related::<Node>(&Relation::CutFrom(name.to_owned())).next().is_some()
}

/// Whether the setting allows it, and fewer than half of the ready nodes are isolated.
pub(crate) fn may_taint(cache: &Cache) -> bool {
    let isolated = cache.related::<Node>(&Relation::Isolated).count();
    let mut ready = cache.list::<Node>(None).filter(|node| node.is_ready());
    SKIP_UNREACHABLE_NODES.is_on(cache.setting_annotations()) && ready.nth(2 * isolated).is_some()
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use pontoon_cache::ClusterSettings;
    use pontoon_model::names::{
        ANNOTATION_OWN_LABELS, ANNOTATION_PATH_REPORT, NAMESPACE_SYSTEM, TAINT_NETWORK_UNAVAILABLE,
    };
    use pontoon_model::node_paths::CURRENT_MARK;
    use pontoon_model::object::Object;
    use pontoon_model::resource::{NAMESPACES, Resource};
    use serde_json::{Value, json};

    use super::*;

    fn put(cache: &mut Cache, resource: &'static Resource, name: &str, annotations: &Value) {
        let body = json!({
            "metadata": {"name": name, "uid": name, "annotations": annotations},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]},
        });
        let object = Object::from_value(resource, body, 1).unwrap();
        cache.apply(resource, None, name, Some(object)).unwrap();
    }

    /// The nodes that get the taint, if `a`, `b` and so on report cuts to these nodes.
    fn tainted(cuts: &[&str], setting: &str) -> String {
        let mut cache = Cache::new(ClusterSettings::default());
        let settings = json!({ SKIP_UNREACHABLE_NODES.annotation(): setting });
        put(&mut cache, NAMESPACES, NAMESPACE_SYSTEM, &settings);

        let cut = json!({"fault": "cut", "port": 1, "isEncrypted": false, "firewall": "admits"});
        for (name, peers) in ('a'..).zip(cuts) {
            let paths = Value::from_iter(peers.chars().map(|peer| (peer, cut.clone())));
            let report = json!({"paths": paths, "isIsolated": peers.len() + 1 == cuts.len()});
            let annotations = json!({
                ANNOTATION_OWN_LABELS: CURRENT_MARK,
                ANNOTATION_PATH_REPORT: report.to_string(),
            });
            put(&mut cache, NODES, &name.to_string(), &annotations);
        }

        let gets_taint = |key: &&Key| {
            let plan = crate::node_lifecycle::reconcile(Timestamp::UNIX_EPOCH, key, &cache);
            format!("{:?}", plan.actions).contains(TAINT_NETWORK_UNAVAILABLE)
        };
        let keys = cache.entries(NODES, None).map(|(key, _)| key);
        keys.filter(gets_taint).map(|key| key.name.as_str()).collect()
    }

    #[test]
    fn only_a_confirmed_minority_is_tainted() {
        assert_eq!(tainted(&["b", "ac", "b"], "true"), "b");
        assert_eq!(tainted(&["bcde", "acde", "ab", "ab", "ab"], "true"), "ab");

        assert_eq!(tainted(&["b", "ac", "b"], "false"), "");
        assert_eq!(tainted(&["", "ac", ""], "true"), "", "nobody confirms it");
        assert_eq!(tainted(&["b", "", "b"], "true"), "", "only others say so");
        assert_eq!(tainted(&["b", "a"], "true"), "", "either may be at fault");
        assert_eq!(tainted(&["bcd", "acd", "ab", "ab"], "true"), "", "half of the nodes");
    }
}
