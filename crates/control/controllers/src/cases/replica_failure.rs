//! Tests the condition `ReplicaFailure` of ReplicaSets and ReplicationControllers.

use pontoon_cache::{Cache, Key};
use pontoon_model::resource::{self, Resource};
use serde_json::{Value, json};

use super::{add_object, now};
use crate::plan::{EventType, PatchedPart, PlanAction};
use crate::replica_set::{self, failure};
use crate::replication_controller;

fn key(kind: &'static Resource) -> Key {
    Key::new(kind, Some("default"), "web")
}

fn cache_with(kind: &'static Resource, workload: &Value) -> Cache {
    let mut cache = Cache::default();
    add_object(&mut cache, kind, workload.clone());
    cache
}

/// The change of the status after a failure to create a pod.
fn report(kind: &'static Resource, workload: &Value) -> Option<Value> {
    let event = PlanAction::Event {
        regarding: Box::default(),
        kind: EventType::Warning,
        reason: "FailedCreate",
        message: "exceeded quota".to_owned(),
    };
    let cache = cache_with(kind, workload);
    let action = failure::report_replica_failure(now(), &key(kind), &cache, &event)?;
    let change = action.into_patch().unwrap();
    assert_eq!(change.sub, PatchedPart::Status);
    Some(change.patch["status"].clone())
}

/// The change of the status in the next plan, or null if there is none.
fn next_status(kind: &'static Resource, workload: &Value) -> Value {
    let reconcile = match kind == resource::REPLICA_SETS {
        true => replica_set::reconcile,
        false => replication_controller::reconcile,
    };
    let plan = reconcile(now(), &key(kind), &cache_with(kind, workload));
    let change = plan.actions.into_iter().find_map(PlanAction::into_patch);
    change.map_or(Value::Null, |change| change.patch["status"].clone())
}

#[test]
fn a_failure_is_shown_until_it_is_solved() {
    let labels = json!({"app": "web"});
    for (kind, selector) in [
        (resource::REPLICA_SETS, json!({"matchLabels": labels})),
        (resource::REPLICATION_CONTROLLERS, labels.clone()),
    ] {
        let mut workload = json!({
            "metadata": {"name": "web", "namespace": "default", "uid": "web"},
            "spec": {
                "replicas": 1,
                "selector": selector,
                "template": {"metadata": {"labels": labels}, "spec": {"containers": []}},
            },
        });
        workload["status"] = report(kind, &workload).unwrap();
        let condition = &workload["status"]["conditions"][0];
        assert_eq!(condition["type"], "ReplicaFailure", "{kind}");
        assert_eq!(condition["reason"], "FailedCreate");
        assert_eq!(condition["message"], "exceeded quota");
        assert_eq!(report(kind, &workload), None, "it is reported once");
        let status = next_status(kind, &workload);
        assert_eq!(status.get("conditions"), None, "a pod is still missing");
        workload["spec"]["replicas"] = json!(0);
        assert_eq!(next_status(kind, &workload).get("conditions"), Some(&Value::Null));
    }
}
