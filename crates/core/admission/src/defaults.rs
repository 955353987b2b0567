//! The defaults of the six kinds. Values of the wrong type are left to validation.

use pontoon_model::resource::{
    MUTATING_ADMISSION_POLICIES, MUTATING_ADMISSION_POLICY_BINDINGS,
    MUTATING_WEBHOOK_CONFIGURATIONS, Resource, VALIDATING_ADMISSION_POLICIES,
    VALIDATING_ADMISSION_POLICY_BINDINGS, VALIDATING_WEBHOOK_CONFIGURATIONS,
};
use serde_json::{Value, json};

use crate::endpoint::DEFAULT_PORT;
use crate::webhook::DEFAULT_TIMEOUT_SECONDS;

/// Sets the defaults of a webhook configuration, a policy or a binding. Other objects stay.
pub fn set_defaults(resource: &Resource, object: &mut Value) {
    let is_mutating = resource == MUTATING_WEBHOOK_CONFIGURATIONS;
    if is_mutating || resource == VALIDATING_WEBHOOK_CONFIGURATIONS {
        for webhook in items(object, "webhooks") {
            set(webhook, "failurePolicy", json!("Fail"));
            set(webhook, "timeoutSeconds", json!(DEFAULT_TIMEOUT_SECONDS));
            if is_mutating {
                set(webhook, "reinvocationPolicy", json!("Never"));
            }
            if let Some(service) = webhook.pointer_mut("/clientConfig/service") {
                set(service, "port", json!(DEFAULT_PORT));
            }
            set_matching(webhook, &["rules"]);
        }
    } else if resource == VALIDATING_ADMISSION_POLICIES || resource == MUTATING_ADMISSION_POLICIES {
        set(object, "spec", json!({}));
        if let Some(spec) = object.get_mut("spec") {
            set(spec, "failurePolicy", json!("Fail"));
        }
        set_resource_matching(object, "/spec/matchConstraints");
    } else if resource == VALIDATING_ADMISSION_POLICY_BINDINGS
        || resource == MUTATING_ADMISSION_POLICY_BINDINGS
    {
        set_resource_matching(object, "/spec/matchResources");
    }
}

fn set_resource_matching(object: &mut Value, pointer: &str) {
    if let Some(matching) = object.pointer_mut(pointer) {
        set_matching(matching, &["resourceRules", "excludeResourceRules"]);
    }
}

fn set_matching(matching: &mut Value, rule_lists: &[&str]) {
    set(matching, "matchPolicy", json!("Equivalent"));
    set(matching, "namespaceSelector", json!({}));
    set(matching, "objectSelector", json!({}));
    for list in rule_lists {
        items(matching, list).for_each(|rule| set(rule, "scope", json!("*")));
    }
}

fn set(object: &mut Value, name: &str, default: Value) {
    let Some(members) = object.as_object_mut() else { return };
    if members.get(name).is_none_or(Value::is_null) {
        members.insert(name.to_owned(), default);
    }
}

fn items<'v>(object: &'v mut Value, list: &str) -> std::slice::IterMut<'v, Value> {
    let items = object.get_mut(list).and_then(Value::as_array_mut);
    items.map(|items| items.iter_mut()).unwrap_or_default()
}
