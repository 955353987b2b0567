//! Kubernetes' mandatory and suggested FlowSchemas and priority levels. Those of its controller
//! manager and scheduler are left out: here these send no requests.

use serde::Deserialize;
use serde_json::{Value, json};

use super::{CATCH_ALL, EXEMPT, FlowSchemaSpec, LAST_PRECEDENCE, PriorityLevelConfigurationSpec};
use crate::names::NAMESPACE_SYSTEM;
use crate::resource::{FLOW_SCHEMAS, PRIORITY_LEVEL_CONFIGURATIONS, Resource};

/// An administrator sets it to `false` on a default object that is to keep another `spec`.
pub(super) const AUTO_UPDATE: &str = "apf.kubernetes.io/autoupdate-spec";

/// The default levels, and then the default schemas.
pub fn default_objects() -> Vec<(&'static Resource, Value)> {
    let object = |(name, spec): (&str, Value)| json!({"metadata": {"name": name, "annotations": {AUTO_UPDATE: "true"}}, "spec": spec});
    let levels = levels().into_iter().map(|level| (PRIORITY_LEVEL_CONFIGURATIONS, object(level)));
    levels.chain(schemas().into_iter().map(|schema| (FLOW_SCHEMAS, object(schema)))).collect()
}

/// What an existing default object becomes; `None` if it stays as it is.
pub fn reconcile(existing: &Value, wanted: &Value) -> Option<Value> {
    let is_updated = existing["metadata"]["annotations"][AUTO_UPDATE] == "true";
    (is_updated && existing["spec"] != wanted["spec"]).then(|| {
        let mut restored = existing.clone();
        restored["spec"] = wanted["spec"].clone();
        restored
    })
}

/// The `spec` of the schema with this name, if it is mandatory.
pub fn mandatory_schema(name: &str) -> Option<FlowSchemaSpec> {
    Deserialize::deserialize(&mandatory(schemas, name)?).ok()
}

/// The `spec` of the level with this name, if it is mandatory.
pub fn mandatory_level(name: &str) -> Option<PriorityLevelConfigurationSpec> {
    Deserialize::deserialize(&mandatory(levels, name)?).ok()
}

/// The names and the `spec` of objects.
type Specs = Vec<(&'static str, Value)>;

fn mandatory(all: fn() -> Specs, name: &str) -> Option<Value> {
    let all = [CATCH_ALL, EXEMPT].contains(&name).then(all)?;
    all.into_iter().find(|(own, _)| *own == name).map(|(_, spec)| spec)
}

fn levels() -> Specs {
    let limited = |shares: u32, lendable: u32, response: Value| {
        let limited = json!({
            "nominalConcurrencyShares": shares,
            "lendablePercent": lendable,
            "limitResponse": response,
        });
        json!({"type": "Limited", "limited": limited})
    };
    let queues = |count: u32, hand: u32| {
        let queuing = json!({"queues": count, "handSize": hand, "queueLengthLimit": 50});
        json!({"type": "Queue", "queuing": queuing})
    };
    let no_seats = json!({"nominalConcurrencyShares": 0, "lendablePercent": 0});
    vec![
        (EXEMPT, json!({"type": "Exempt", "exempt": no_seats})),
        (CATCH_ALL, limited(5, 0, json!({"type": "Reject"}))),
        ("leader-election", limited(10, 0, queues(16, 4))),
        ("node-high", limited(40, 25, queues(64, 6))),
        ("system", limited(30, 33, queues(64, 6))),
        ("workload-high", limited(40, 50, queues(128, 6))),
        ("workload-low", limited(100, 90, queues(128, 6))),
        ("global-default", limited(20, 50, queues(128, 6))),
    ]
}

fn schemas() -> Specs {
    let group = |name: &str| json!({"kind": "Group", "group": {"name": name}});
    let everybody = json!([group("system:unauthenticated"), group("system:authenticated")]);
    let (masters, nodes) = (json!([group("system:masters")]), json!([group("system:nodes")]));
    let accounts = json!([group("system:serviceaccounts")]);
    let account = json!({"namespace": NAMESPACE_SYSTEM, "name": "*"});
    let of_system = json!([{"kind": "ServiceAccount", "serviceAccount": account}]);
    let anywhere = |group: &str, resources: &[&str]| {
        json!({
            "verbs": ["*"], "apiGroups": [group], "resources": resources,
            "namespaces": ["*"], "clusterScope": true,
        })
    };
    let leases = |verbs: &[&str]| {
        json!({
            "verbs": verbs, "apiGroups": ["coordination.k8s.io"], "resources": ["leases"],
            "namespaces": ["*"],
        })
    };
    let all = json!({
        "resourceRules": [anywhere("*", &["*"])],
        "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}],
    });
    let health = json!({"verbs": ["get"], "nonResourceURLs": ["/healthz", "/readyz", "/livez"]});
    let probes = json!({"nonResourceRules": [health]});
    let election = json!({"resourceRules": [leases(&["get", "create", "update"])]});
    let heartbeats =
        json!({"resourceRules": [anywhere("", &["nodes", "nodes/status"]), leases(&["*"])]});
    let (user, namespace) = (Some("ByUser"), Some("ByNamespace"));
    let table = [
        (EXEMPT, 1, EXEMPT, None, &masters, &all),
        ("probes", 2, EXEMPT, None, &everybody, &probes),
        ("system-leader-election", 100, "leader-election", user, &of_system, &election),
        ("system-node-high", 400, "node-high", user, &nodes, &heartbeats),
        ("system-nodes", 500, "system", user, &nodes, &all),
        ("kube-system-service-accounts", 900, "workload-high", namespace, &of_system, &all),
        ("service-accounts", 9000, "workload-low", user, &accounts, &all),
        ("global-default", 9900, "global-default", user, &everybody, &all),
        (CATCH_ALL, LAST_PRECEDENCE, CATCH_ALL, user, &everybody, &all),
    ];
    Vec::from(table.map(|(name, precedence, level, method, subjects, requests)| {
        let mut spec = json!({"matchingPrecedence": precedence, "rules": [requests]});
        spec["rules"][0]["subjects"] = subjects.clone();
        spec["priorityLevelConfiguration"] = json!({"name": level});
        if let Some(method) = method {
            spec["distinguisherMethod"] = json!({"type": method});
        }
        (name, spec)
    }))
}
