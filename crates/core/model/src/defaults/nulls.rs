//! What `null` means. Kubernetes decodes requests into Go's types, which have no such value: a
//! field that is `null` is unset, and an entry of a map or an item of a list has its type's zero
//! value. Templates of charts produce all three for a missing value.
//!
//! The types are known by the names of their fields; a test of `api-kube` compares the lists below
//! with the schemas.

use serde_json::{Value, json};

use super::{JsonObject, each_of, set_default, with};
use crate::resource::{
    CONTROLLER_REVISIONS, CUSTOM_RESOURCE_DEFINITIONS, EVENTS_V1, POD_DISRUPTION_BUDGETS,
    REPLICATION_CONTROLLERS, RESOURCE_CLAIMS, Resource, SERVICE_CIDRS, SERVICES,
    VALIDATING_ADMISSION_POLICIES,
};
use crate::validate::definition_shape::DEFINITION;

/// Go's unset time, which its clients read as such.
const ZERO_TIME: &str = "0001-01-01T00:00:00Z";
/// The same with microseconds.
const ZERO_MICRO_TIME: &str = "0001-01-01T00:00:00.000000Z";

const MAPS_OF_STRINGS: &str = "allocatedResourceStatuses annotations attachmentMetadata binaryData \
    data deprecatedTopology labels matchLabels nodeSelector options stringData userAnnotations \
    volumeAttributes";
const MAPS_OF_QUANTITIES: &str = "allocatable allocatedResources capacity default defaultRequest \
    hard max maxLimitRequestRatio min overhead podFixed used";
const LISTS_OF_STRINGS: &str = "accessModes add apiGroups args bindMountOptions clusterIPs command \
    declaredFeatures disableResizePreemption drop except externalIPs failed finalizers hostnames \
    hosts ipFamilies loadBalancerSourceRanges matchLabelKeys mismatchLabelKeys monitors \
    mountOptions names nameservers namespaces nonResourceURLs podCIDRs policyTypes portals \
    resourceNames scopes searches succeeded targetWWNs topologyKeys values verbs \
    volumeLifecycleModes volumesInUse wwids admissionReviewVersions apiVersions bindingConditions \
    bindingFailureConditions cidrs compatibilityGroups groups ips operations skipNodeOperations \
    strings usages validationActions versions";

/// Leaves `null` only in fields that take any JSON, and gives required fields their zero values.
pub fn remove_nulls(resource: &Resource, object: &mut Value) {
    NullReplacer { resource, keeps_fields: false }.object(object);
    set_required_fields(resource, object);
}

/// Replaces `null` in maps and lists only. In the configuration of a server-side apply, a field
/// that is `null` removes the object's.
pub fn replace_null_entries(resource: &Resource, configuration: &mut Value) {
    NullReplacer { resource, keeps_fields: true }.object(configuration);
}

/// Sets what clients may leave out, but readers of the schemas, such as nodes, insist on.
fn set_required_fields(resource: &Resource, object: &mut Value) {
    let with_conditions =
        [SERVICES, POD_DISRUPTION_BUDGETS, SERVICE_CIDRS, VALIDATING_ADMISSION_POLICIES];
    if with_conditions.contains(&resource) {
        with(object.get_mut("status"), |status| {
            each_of(status, "conditions", |condition| {
                set_default(condition, "lastTransitionTime", json!(ZERO_TIME));
                for field in ["message", "reason", "status", "type"] {
                    set_default(condition, field, json!(""));
                }
            });
        });
    } else if resource == EVENTS_V1 {
        with(object.get_mut("series"), |series| {
            set_default(series, "lastObservedTime", json!(ZERO_MICRO_TIME));
        });
    }
}

#[derive(Clone, Copy)]
struct NullReplacer<'r> {
    resource: &'r Resource,
    /// Whether fields that are `null` stay.
    keeps_fields: bool,
}

impl NullReplacer<'_> {
    /// Visits a whole object. Of a custom one only the metadata: its schema decides on the rest.
    fn object(self, object: &mut Value) {
        if self.resource == CUSTOM_RESOURCE_DEFINITIONS {
            // The names of its properties are the user's, and say nothing about their types.
            DEFINITION.replace_nulls(object, self.keeps_fields);
        } else if !self.resource.is_custom {
            return self.fields(object, "", 0);
        }
        if let Some(metadata) = object.get_mut("metadata") {
            self.fields(metadata, "metadata", 1);
        }
    }

    /// Visits the fields of the value of the field `parent`, which is `depth` fields below the
    /// object.
    fn fields(self, value: &mut Value, parent: &str, depth: usize) {
        let Value::Object(fields) = value else { return };
        if !self.keeps_fields {
            fields.retain(|_, value| !value.is_null());
        }
        for (name, value) in fields {
            let is_any_json = (name == "data" && self.resource == CONTROLLER_REVISIONS)
                || (name == "parameters" && parent == "opaque")
                || (name == "data" && parent == "devices")
                || (name == "managedFields" && parent == "metadata");
            match value {
                _ if is_any_json => {}
                Value::Array(items) => {
                    for item in items {
                        if item.is_null() {
                            *item = zero_item(parent, name);
                        }
                        self.nested(item, name, depth + 1);
                    }
                }
                Value::Object(entries) => {
                    let is_map = self.replace_entries(entries, parent, name, depth);
                    if !is_map {
                        self.fields(value, name, depth + 1);
                    }
                }
                _ => {}
            }
        }
    }

    /// Visits an item of a list. Only unknown fields have lists in lists.
    fn nested(self, item: &mut Value, list: &str, depth: usize) {
        if let Value::Array(items) = item {
            items.retain(|item| !item.is_null());
            items.iter_mut().for_each(|item| self.nested(item, list, depth));
        } else {
            self.fields(item, list, depth);
        }
    }

    /// Returns false, and changes nothing, unless the field is a map.
    fn replace_entries(
        self,
        entries: &mut JsonObject,
        parent: &str,
        name: &str,
        depth: usize,
    ) -> bool {
        let has_plain_selector = [SERVICES, REPLICATION_CONTROLLERS].contains(&self.resource);
        let is_of_devices = self.resource.group == RESOURCE_CLAIMS.group && parent != "metadata";
        let zero = match (parent, name) {
            // Kubernetes stores the amount 0, and then refuses each request as above that limit.
            (_, "limits" | "requests") => {
                entries.retain(|_, amount| !amount.is_null());
                return true;
            }
            ("devices", "attributes" | "capacity" | "nodeAllocatableResources")
            | (_, "counters")
                if is_of_devices =>
            {
                for entry in entries.values_mut() {
                    if entry.is_null() {
                        *entry = json!({});
                    }
                    self.fields(entry, name, depth + 2);
                }
                return true;
            }
            ("results", "consumedCapacity") => json!("0"),
            _ if is_of_devices => return false,
            ("spec", "extra") => json!([]),
            ("drivers", "allocatable") | ("", "overhead") => return false,
            ("", "parameters") => json!(""),
            ("spec", "selector") if depth == 1 && has_plain_selector => json!(""),
            (_, "disruptedPods") => json!(ZERO_TIME),
            // Most objects have no `null`, and the search for a name takes longer than this.
            _ if !entries.values().any(Value::is_null) => return false,
            _ if has_word(MAPS_OF_STRINGS, name) => json!(""),
            _ if has_word(MAPS_OF_QUANTITIES, name) => json!("0"),
            _ => return false,
        };
        entries
            .values_mut()
            .filter(|value| value.is_null())
            .for_each(|value| *value = zero.clone());
        true
    }
}

/// The zero value of the items of a list.
fn zero_item(parent: &str, list: &str) -> Value {
    match (parent, list) {
        ("attributes", "bools") => json!(false),
        ("requestPolicy", "validValues") => json!("0"),
        (_, "ints" | "supplementalGroups") | ("exitCodes" | "onExitCodes", "values") => json!(0),
        ("endpoints", "addresses")
        | ("rules" | "resourceRules" | "excludeResourceRules", "resources")
        | ("config" | "constraints", "requests")
        | ("nodeAllocatableResourceClaimStatuses", "containers") => json!(""),
        _ if has_word(LISTS_OF_STRINGS, list) => json!(""),
        _ => json!({}),
    }
}

fn has_word(words: &str, wanted: &str) -> bool {
    words.split(' ').any(|word| word == wanted)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resource::DEPLOYMENTS;

    #[test]
    fn fields_go_and_entries_become_empty() {
        let deployment = |container: Value, metadata: Value| {
            let template = json!({"metadata": metadata, "spec": {"containers": [container]}});
            json!({"metadata": metadata, "spec": {"template": template}})
        };
        let sent = deployment(
            json!({"args": [null], "env": null, "resources": {"limits": {"cpu": null}}}),
            json!({"annotations": {"a": null}, "labels": null}),
        );
        let (mut stored, mut applied) = (sent.clone(), sent);
        remove_nulls(DEPLOYMENTS, &mut stored);
        let container = json!({"args": [""], "resources": {"limits": {}}});
        assert_eq!(stored, deployment(container, json!({"annotations": {"a": ""}})));
        replace_null_entries(DEPLOYMENTS, &mut applied);
        assert_eq!(applied["metadata"], json!({"annotations": {"a": ""}, "labels": null}));
    }

    #[test]
    fn unknown_fields_keep_no_null_either() {
        let mut object = json!({"a": {"b": null, "c": [[null, {"d": null}]]}});
        remove_nulls(DEPLOYMENTS, &mut object);
        assert_eq!(object, json!({"a": {"c": [[{}]]}}));
    }
}
