//! Tests for what objects use of quotas, and for the messages of exceeded ones.

use serde_json::{Value, json};

use super::*;
use crate::pod_resources::ONE;
use crate::resource::{CONFIG_MAPS, EVENTS, PODS, Resource, SERVICES};

fn quota(hard: Value, used: Value, scopes: Value) -> QuotaRules {
    let quota = json!({
        "metadata": {"name": "q"},
        "spec": {"hard": hard, "scopes": scopes},
        "status": {"used": used},
    });
    QuotaRules::of(&serde_json::from_value(quota).unwrap())
}

fn pod(resources: Value) -> Value {
    json!({"spec": {"containers": [{"name": "c", "resources": resources}]}})
}

/// What the object uses of everything.
fn uses(resource: &Resource, object: &Value) -> Vec<String> {
    let usage = ObjectUsage::of(resource, object).unwrap();
    usage.amounts.iter().map(|(name, amount)| format!("{name}={}", format(name, *amount))).collect()
}

#[test]
fn objects_use_what_quotas_count() {
    let mut running = pod(json!({"requests": {"cpu": "100m"}, "limits": {"memory": "1Gi"}}));
    assert_eq!(
        uses(PODS, &running),
        ["count/pods=1", "cpu=100m", "limits.memory=1Gi", "pods=1", "requests.cpu=100m"]
    );
    running["spec"]["overhead"] = json!({"cpu": "10m", "memory": "1Gi"});
    let all = "count/pods=1 cpu=110m limits.memory=2Gi memory=1Gi pods=1 requests.cpu=110m requests.memory=1Gi";
    assert_eq!(uses(PODS, &running).join(" "), all);
    running["status"] = json!({"phase": "Succeeded"});
    assert_eq!(uses(PODS, &running), ["count/pods=1"], "it has ended");
    let balancer = json!({"spec": {"type": "LoadBalancer", "ports": [{"port": 1}, {"port": 2}]}});
    assert_eq!(
        uses(SERVICES, &balancer),
        ["count/services=1", "services=1", "services.loadbalancers=1", "services.nodeports=2"]
    );
    assert_eq!(uses(CONFIG_MAPS, &json!({})), ["configmaps=1", "count/configmaps=1"]);
    assert!(ObjectUsage::of(EVENTS, &json!({})).is_none());
}

#[test]
fn scopes_select_pods() {
    let check = |scope: &str, pod: &Value, expected: bool| {
        let quota = quota(json!({"pods": "1"}), json!({}), json!([scope]));
        let usage = quota.usage(&ObjectUsage::of(PODS, pod).unwrap());
        assert_eq!(!usage.is_empty(), expected, "{scope}: {pod}");
    };
    let best_effort = pod(json!({}));
    let mut limited = pod(json!({"limits": {"cpu": "1"}}));
    check("BestEffort", &best_effort, true);
    check("BestEffort", &limited, false);
    check("NotBestEffort", &limited, true);
    check("NotTerminating", &limited, true);
    check("PriorityClass", &limited, false);
    limited["spec"]["activeDeadlineSeconds"] = json!(5);
    limited["spec"]["priorityClassName"] = json!("high");
    check("Terminating", &limited, true);
    check("PriorityClass", &limited, true);
}

#[test]
fn an_exceeded_quota_says_by_how_much() {
    let quota =
        quota(json!({"pods": "2", "cpu": "1"}), json!({"pods": "2", "cpu": "1"}), json!(null));
    let usage = |object: &Value| quota.usage(&ObjectUsage::of(PODS, object).unwrap());
    let (old, new) = (Amounts::new(), usage(&pod(json!({"requests": {"cpu": "500m"}}))));
    assert_eq!(
        quota.used_after(&old, &new).unwrap_err(),
        "exceeded quota: q, requested: cpu=500m,pods=1, used: cpu=1,pods=2, limited: cpu=1,pods=2"
    );
    // What a deleted pod has used is free again, even if the quota was exceeded.
    let left = quota.used_after(&new, &old).unwrap();
    assert_eq!(left, Amounts::from([("cpu".to_owned(), ONE / 2), ("pods".to_owned(), ONE)]));
}

#[test]
fn new_pods_need_a_counted_quota_and_requests() {
    let quota = quota(json!({"limits.cpu": "1", "pods": "9"}), json!({"pods": "1"}), json!(null));
    assert!(!quota.is_counted());
    let specified = ObjectUsage::of(PODS, &pod(json!({"limits": {"cpu": "1"}}))).unwrap();
    assert_eq!(quota.check_specified(&specified), Ok(()));
    assert_eq!(
        quota.used_after(&Amounts::new(), &quota.usage(&specified)).unwrap_err(),
        "status unknown for quota: q, resources: limits.cpu"
    );
    let unspecified = ObjectUsage::of(PODS, &pod(json!({}))).unwrap();
    assert_eq!(
        quota.check_specified(&unspecified).unwrap_err(),
        "failed quota: q: must specify limits.cpu for: c"
    );
    let of_class = self::quota(json!({"limits.cpu": "1"}), json!({}), json!(["PriorityClass"]));
    assert_eq!(of_class.check_specified(&unspecified), Ok(()), "it is not in the scope");
    let total = quota.total([(specified, 2), (unspecified, 1)]);
    let expected = [("limits.cpu".to_owned(), 2 * ONE), ("pods".to_owned(), 3 * ONE)];
    assert_eq!(total, Amounts::from(expected));
    let limited = [PODS, SERVICES, CONFIG_MAPS].map(|resource| quota.limits(resource));
    assert_eq!(limited, [true, false, false]);
}
