//! Which zero values of a message mean that a field is not set. Go sends them for every field that
//! is not a pointer. The lists name a field of any message, or of one as `Message.field`.

use serde_json::Value;

use super::messages::{NamedField, ProtobufType};

/// Booleans for which false differs from unset, or which JSON always has.
const MEANINGFUL_WHEN_FALSE: &[&str] = &[
    "CustomResourceDefinitionVersion.served",
    "CustomResourceDefinitionVersion.storage",
    "DeviceAttribute.bool",
    "adminAccess",
    "allNodes",
    "allocateLoadBalancerNodePorts",
    "allowMultipleAllocations",
    "allowPrivilegeEscalation",
    "allowVolumeExpansion",
    "attachRequired",
    "automountServiceAccountToken",
    "bindsToNode",
    "blockOwnerDeletion",
    "controller",
    "enableServiceLinks",
    "hostProcess",
    "hostUsers",
    "immutable",
    "optional",
    "optionalOldSelf",
    "orphanDependents",
    "perDeviceNodeSelection",
    "privileged",
    "readOnlyRootFilesystem",
    "ready",
    "runAsNonRoot",
    "serving",
    "setHostnameAsFQDN",
    "shareProcessNamespace",
    "started",
    "terminating",
    "x-kubernetes-preserve-unknown-fields",
];

/// Strings that differ from unset ones when they are empty. For example, a claim with an empty
/// `storageClassName` wants no class, instead of the default one.
const MEANINGFUL_WHEN_EMPTY: &[&str] =
    &["DeviceAttribute.string", "deprecationWarning", "storageClassName"];

/// Numbers for which 0 means unset. `targetPort` is a number or a name, `divisor` a quantity.
const UNSET_WHEN_ZERO: &[&str] = &[
    "CustomResourceColumnDefinition.priority",
    "ObjectMeta.generation",
    "Probe.timeoutSeconds",
    "count",
    "divisor",
    "failureThreshold",
    "handSize",
    "healthCheckNodePort",
    "hostPort",
    "initialDelaySeconds",
    "matchingPrecedence",
    "minReadySeconds",
    "nodePort",
    "observedGeneration",
    "periodSeconds",
    "queueLengthLimit",
    "queues",
    "successThreshold",
    "targetPort",
];

/// Whether Go sends this value for the field when it is not set.
pub(super) fn is_unset(field: &NamedField, value: &Value) -> bool {
    let is_in = |names: &[&str]| {
        let is_field = |name: &&str| match name.split_once('.') {
            Some(qualified) => qualified == (field.message, field.name),
            None => *name == field.name,
        };
        names.iter().any(is_field)
    };
    match (value, &field.field_type) {
        (Value::Null, _) => true,
        // A message is around these, which Go only sends if they are set.
        (_, ProtobufType::Json | ProtobufType::SchemaOrFlag) => false,
        (Value::String(text), _) if text.is_empty() => !is_in(MEANINGFUL_WHEN_EMPTY),
        (Value::String(text), ProtobufType::Quantity) => text == "0" && is_in(UNSET_WHEN_ZERO),
        (Value::Bool(false), _) => !is_in(MEANINGFUL_WHEN_FALSE),
        (Value::Number(number), _) => number.as_i64() == Some(0) && is_in(UNSET_WHEN_ZERO),
        _ => false,
    }
}
