//! Defaults of a status that a client writes.

use serde_json::{Value, json};

use super::{each_of, set_default, text, with};
use crate::resource::{
    AUTOSCALERS, AUTOSCALERS_V1, DAEMON_SETS, NODES, POD_DISRUPTION_BUDGETS, REPLICA_SETS,
    REPLICATION_CONTROLLERS, RESOURCE_CLAIMS, Resource, SERVICES, STATEFUL_SETS,
};

/// The numbers that Kubernetes writes even if they are 0, and on which clients therefore insist.
const COUNTS: [(&Resource, &[&str]); 7] = [
    (AUTOSCALERS, &["desiredReplicas"]),
    (AUTOSCALERS_V1, &["currentReplicas", "desiredReplicas"]),
    (
        DAEMON_SETS,
        &["currentNumberScheduled", "desiredNumberScheduled", "numberMisscheduled", "numberReady"],
    ),
    (
        POD_DISRUPTION_BUDGETS,
        &["currentHealthy", "desiredHealthy", "disruptionsAllowed", "expectedPods"],
    ),
    (REPLICATION_CONTROLLERS, &["replicas"]),
    (REPLICA_SETS, &["replicas"]),
    (STATEFUL_SETS, &["availableReplicas", "replicas"]),
];

/// Sets the defaults of an object's status.
pub fn set_status_defaults(resource: &Resource, object: &mut Value) {
    let is_load_balancer = resource == SERVICES && object["spec"]["type"] == "LoadBalancer";
    let counts = COUNTS.iter().find(|(counted, _)| *counted == resource).map(|(_, counts)| *counts);
    if counts.is_some() {
        with(Some(&mut *object), |object| set_default(object, "status", json!({})));
    }
    with(object.get_mut("status"), |status| {
        for count in counts.unwrap_or_default() {
            set_default(status, count, json!(0));
        }
        if let Some(capacity) = status.get("capacity").filter(|_| resource == NODES).cloned() {
            set_default(status, "allocatable", capacity);
        }
        with(status.get_mut("allocation").filter(|_| resource == RESOURCE_CLAIMS), |allocation| {
            set_default(allocation, "devices", json!({}));
        });
        with(status.get_mut("loadBalancer").filter(|_| is_load_balancer), |balancer| {
            each_of(balancer, "ingress", |point| {
                if !text(point, "ip").is_empty() {
                    set_default(point, "ipMode", json!("VIP"));
                }
            });
        });
    });
}
