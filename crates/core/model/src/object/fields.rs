//! The fields that field selectors use. Only these are decoded to filter objects.

use std::borrow::Cow;

use serde::Deserialize;
use serde_json::Value;

use crate::resource::Resource;

/// The selectable fields of an object.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct SelectableFields {
    /// Those of a custom object by their paths. The others are for the built-in kinds.
    #[serde(skip)]
    custom: Option<Vec<(&'static str, String)>>,
    spec: Option<SpecFields>,
    status: Option<StatusFields>,
    involved_object: Option<InvolvedObject>,
    source: Option<SourceFields>,
    reporting_component: Option<String>,
    reason: Option<String>,
    #[serde(rename = "type")]
    type_: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct SpecFields {
    node_name: Option<String>,
    restart_policy: Option<String>,
    scheduler_name: Option<String>,
    service_account_name: Option<String>,
    host_network: Option<bool>,
    unschedulable: Option<bool>,
    #[serde(rename = "clusterIP")]
    cluster_ip: Option<String>,
    #[serde(rename = "type")]
    type_: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct StatusFields {
    phase: Option<String>,
    #[serde(rename = "podIP")]
    pod_ip: Option<String>,
    nominated_node_name: Option<String>,
    replicas: Option<i64>,
    succeeded: Option<i64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct InvolvedObject {
    kind: Option<String>,
    namespace: Option<String>,
    name: Option<String>,
    uid: Option<String>,
    api_version: Option<String>,
    resource_version: Option<String>,
    field_path: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
struct SourceFields {
    component: Option<String>,
}

impl SelectableFields {
    /// Decodes them. If one has the wrong type, all count as unset.
    pub(super) fn read(resource: &Resource, stored: &[u8]) -> Self {
        if resource.is_custom {
            let object: Value = serde_json::from_slice(stored).unwrap_or_default();
            let fields =
                resource.selectable_fields.iter().map(|&path| (path, scalar(&object, path)));
            return Self { custom: Some(fields.collect()), ..Self::default() };
        }
        let mut fields: Self = serde_json::from_slice(stored).unwrap_or_default();
        // `get` needs them to tell an unset field from one that no built-in kind has.
        fields.spec.get_or_insert_default();
        fields.status.get_or_insert_default();
        fields.involved_object.get_or_insert_default();
        fields
    }

    /// The value of a field, empty if unset; `None` if it was not decoded.
    pub(super) fn get(&self, path: &str) -> Option<Cow<'_, str>> {
        if let Some(custom) = &self.custom {
            return custom.iter().find(|(own, _)| *own == path).map(|(_, value)| value.into());
        }
        let (field, subfield) = path.split_once('.').unwrap_or((path, ""));
        let text = match field {
            "spec" => return self.spec.as_ref()?.get(subfield),
            "status" => return self.status.as_ref()?.get(subfield),
            "involvedObject" => return self.involved_object.as_ref()?.get(subfield),
            // As in Kubernetes, events without a source have that of `reportingComponent`.
            "source" => {
                let component = self.source.as_ref().and_then(|s| s.component.as_deref());
                component.filter(|c| !c.is_empty()).or(self.reporting_component.as_deref())
            }
            "reportingComponent" => self.reporting_component.as_deref(),
            "reason" => self.reason.as_deref(),
            "type" => self.type_.as_deref(),
            _ => return None,
        };
        Some(Cow::Borrowed(text.unwrap_or_default()))
    }
}

impl SpecFields {
    fn get(&self, field: &str) -> Option<Cow<'_, str>> {
        let flag = |value: Option<bool>| if value == Some(true) { "true" } else { "false" };
        let text = match field {
            "nodeName" => self.node_name.as_deref(),
            "restartPolicy" => self.restart_policy.as_deref(),
            "schedulerName" => self.scheduler_name.as_deref(),
            "serviceAccountName" => self.service_account_name.as_deref(),
            "clusterIP" => self.cluster_ip.as_deref(),
            "type" => self.type_.as_deref(),
            "hostNetwork" => Some(flag(self.host_network)),
            "unschedulable" => Some(flag(self.unschedulable)),
            _ => return None,
        };
        Some(Cow::Borrowed(text.unwrap_or_default()))
    }
}

impl StatusFields {
    fn get(&self, field: &str) -> Option<Cow<'_, str>> {
        let text = match field {
            "phase" => self.phase.as_deref(),
            "podIP" => self.pod_ip.as_deref(),
            "nominatedNodeName" => self.nominated_node_name.as_deref(),
            "replicas" => return Some(Cow::Owned(self.replicas.unwrap_or(0).to_string())),
            // The selector of Jobs has another name than the field.
            "successful" => return Some(Cow::Owned(self.succeeded.unwrap_or(0).to_string())),
            _ => return None,
        };
        Some(Cow::Borrowed(text.unwrap_or_default()))
    }
}

impl InvolvedObject {
    fn get(&self, field: &str) -> Option<Cow<'_, str>> {
        let text = match field {
            "kind" => self.kind.as_deref(),
            "namespace" => self.namespace.as_deref(),
            "name" => self.name.as_deref(),
            "uid" => self.uid.as_deref(),
            "apiVersion" => self.api_version.as_deref(),
            "resourceVersion" => self.resource_version.as_deref(),
            "fieldPath" => self.field_path.as_deref(),
            _ => return None,
        };
        Some(Cow::Borrowed(text.unwrap_or_default()))
    }
}

/// The value of any field as text; empty if it is unset or not a scalar.
pub(super) fn scalar_at(stored: &[u8], path: &str) -> String {
    scalar(&serde_json::from_slice(stored).unwrap_or_default(), path)
}

fn scalar(object: &Value, path: &str) -> String {
    match path.split('.').try_fold(object, |value, field| value.get(field)) {
        Some(Value::String(text)) => text.clone(),
        Some(value @ (Value::Bool(_) | Value::Number(_))) => value.to_string(),
        _ => String::new(),
    }
}
