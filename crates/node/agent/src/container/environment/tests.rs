//! Test cases for environment variables: precedence, expansion, and missing references.

use std::sync::Arc;

use pontoon_agent_state::Assignments;
use serde_json::{Value, json};

use super::*;

/// The ConfigMap `map`, and the Secrets `sec` and `bin` (whose value is not text).
fn assignments() -> Assignments {
    let mut assignments = Assignments::default();
    let key = |name: &str| ("d".to_owned(), name.to_owned());
    let map = json!({"metadata": {}, "data": {"A": "map-a", "B": "map-b"}});
    assignments.config_maps.insert(key("map"), Arc::new(serde_json::from_value(map).unwrap()));
    let secret = json!({"metadata": {}, "data": {"S": "c2VjcmV0"}});
    assignments.secrets.insert(key("sec"), Arc::new(serde_json::from_value(secret).unwrap()));
    // The bytes 0xff 0xff are not UTF-8.
    let binary = json!({"metadata": {}, "data": {"S": "//8="}});
    assignments.secrets.insert(key("bin"), Arc::new(serde_json::from_value(binary).unwrap()));
    assignments
}

/// The variables of this container as `NAME=VALUE`, or the message of the error.
fn environment_of(container: Value) -> Result<Vec<String>, String> {
    let pod =
        json!({"metadata": {"name": "p", "namespace": "d"}, "spec": {"containers": [container]}});
    let pod = serde_json::from_value(pod).unwrap();
    let context = PodContext {
        ipv6: Default::default(),
        pod: &pod,
        pod_ip: None,
        node_name: "n1",
        host_ip: "h",
        node_cpu_millis: 0,
        node_memory_bytes: 0,
        assignments: &assignments(),
    };
    let variables = environment(&context, &pod.spec.as_ref().unwrap().containers[0]);
    let list = variables.map_err(|error| error.to_string())?.into_list();
    Ok(list.into_iter().map(|(name, value)| format!("{name}={value}")).collect())
}

#[track_caller]
fn check(container: Value, expected: &[&str]) {
    let expected = expected.iter().map(|&line| line.to_owned()).collect();
    assert_eq!(environment_of(container), Ok(expected));
}

#[track_caller]
fn check_error(container: Value, expected: &str) {
    assert_eq!(environment_of(container), Err(expected.to_owned()));
}

#[test]
fn later_sources_override_and_can_refer_to_earlier_ones() {
    check(
        json!({"name": "c",
            "envFrom": [{"configMapRef": {"name": "map"}}, {"prefix": "P_", "secretRef": {"name": "sec"}}],
            "env": [{"name": "A", "value": "own"}, {"name": "C", "value": "$(A)/$(B)/$(D)"}, {"name": "D"}]}),
        &["A=own", "B=map-b", "P_S=secret", "C=own/map-b/$(D)", "D="],
    );
}

#[test]
fn values_come_from_config_maps_secrets_and_fields() {
    let key = |kind: &str, name: &str, key: &str| json!({kind: {"name": name, "key": key}});
    check(
        json!({"name": "c", "env": [
            {"name": "M", "valueFrom": key("configMapKeyRef", "map", "A")},
            {"name": "S", "valueFrom": key("secretKeyRef", "sec", "S")},
            {"name": "N", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}]}),
        &["M=map-a", "S=secret", "N=p"],
    );
}

#[test]
fn missing_references_are_errors_unless_they_are_optional() {
    // A container with one variable, whose value is a key of a ConfigMap.
    let with_key = |map: &str, key: &str, optional: bool| {
        let source = json!({"configMapKeyRef": {"name": map, "key": key, "optional": optional}});
        json!({"name": "c", "env": [{"name": "X", "valueFrom": source}]})
    };
    let (required, optional) = (false, true);
    check_error(with_key("none", "A", required), "configmap \"none\" not found");
    check_error(with_key("map", "none", required), "couldn't find key none in ConfigMap d/map");
    check(with_key("none", "A", optional), &[]);
    check(with_key("map", "none", optional), &[]);
    // A container with all keys of a Secret.
    let with_all_keys = |secret: Value| json!({"name": "c", "envFrom": [{"secretRef": secret}]});
    check_error(with_all_keys(json!({"name": "none"})), "secret \"none\" not found");
    check(with_all_keys(json!({"name": "none", "optional": true})), &[]);
    check_error(with_all_keys(json!({"name": "bin"})), "key S of secret bin is not text");
}
