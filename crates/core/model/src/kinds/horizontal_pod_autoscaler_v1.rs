//! HorizontalPodAutoscalers in `autoscaling/v1`: the same objects as those of `v2`. As in
//! Kubernetes, what this version has no field for is in annotations, so that its clients keep it.

use k8s_openapi::api::autoscaling::v1::HorizontalPodAutoscaler;
use k8s_openapi::api::autoscaling::v2;
use serde_json::{Value, json};

use super::horizontal_pod_autoscaler::{
    AUTOSCALERS, DEFAULT_UTILIZATION, PRINTER, cpu_utilization,
};
use crate::defaults::{set, set_default, with};
use crate::patch::{MergeField, MergeType, OBJECT_META};
use crate::printer::Printer;
use crate::printer::value::list;
use crate::resource::{Resource, RoleAccess, StorageVersion, Typed, resource, status, typed};
use crate::validate::{ErrorList, FieldPath, read};

/// The resource `horizontalpodautoscalers` in `autoscaling/v1`.
pub const AUTOSCALERS_V1: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    short_names: &["hpa"],
    categories: &["all"],
    subresources: &[status("autoscaling", "v1", "HorizontalPodAutoscaler")],
    storage_version: Some(StorageVersion { resource: AUTOSCALERS, encode: to_v2, decode: to_v1 }),
    // Annotations hold parts of the specification.
    status_metadata: &["finalizers", "labels", "ownerReferences"],
    merge: &MergeType {
        name: "HorizontalPodAutoscaler",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of(
                "spec",
                &MergeType {
                    name: "HorizontalPodAutoscalerSpec",
                    fields: &[MergeField::atomic("scaleTargetRef")],
                },
            ),
        ],
    },
    role_access: RoleAccess::ViewAndEdit,
    printer: Printer {
        cells: |autoscaler, now| (PRINTER.cells)(&to_v2(autoscaler.clone()), now),
        ..PRINTER
    },
    strategy: typed::<HorizontalPodAutoscaler>(),
    ..resource!(
        "autoscaling",
        "v1",
        "HorizontalPodAutoscaler",
        "horizontalpodautoscaler",
        "horizontalpodautoscalers"
    )
};

const METRICS: &str = "autoscaling.alpha.kubernetes.io/metrics";
const BEHAVIOR: &str = "autoscaling.alpha.kubernetes.io/behavior";
const CURRENT_METRICS: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
const CONDITIONS: &str = "autoscaling.alpha.kubernetes.io/conditions";
const TARGET_CPU: &str = "targetCPUUtilizationPercentage";
const CURRENT_CPU: &str = "currentCPUUtilizationPercentage";

/// The fields of a metric's source that differ: the name in `v1`, and the path in `v2`. `#` stands
/// for the word `target`, or in a status `current`.
fn moved_fields(source: &str) -> &'static [(&'static str, &'static [&'static str])] {
    const NAME: (&str, &[&str]) = ("metricName", &["metric", "name"]);
    const SELECTOR: (&str, &[&str]) = ("selector", &["metric", "selector"]);
    const VALUE: (&str, &[&str]) = ("#Value", &["#", "value"]);
    const AVERAGE: (&str, &[&str]) = ("#AverageValue", &["#", "averageValue"]);
    match source {
        "pods" => &[NAME, SELECTOR, AVERAGE],
        "external" => &[NAME, ("metricSelector", &["metric", "selector"]), VALUE, AVERAGE],
        "object" => &[
            ("target", &["describedObject"]),
            NAME,
            SELECTOR,
            VALUE,
            ("averageValue", &["#", "averageValue"]),
        ],
        _ => &[
            ("name", &["name"]),
            ("container", &["container"]),
            ("#AverageUtilization", &["#", "averageUtilization"]),
            AVERAGE,
        ],
    }
}

/// A metric with each of its sources converted.
fn convert_sources(metric: &Value, convert: impl Fn(&str, &Value) -> Value) -> Value {
    let Value::Object(fields) = metric else { return metric.clone() };
    let converted = fields.iter().map(|(name, value)| {
        (name.clone(), if value.is_object() { convert(name, value) } else { value.clone() })
    });
    Value::Object(converted.collect())
}

fn metric_to_v1(metric: &Value, word: &str) -> Value {
    convert_sources(metric, |name, source| {
        let mut old = json!({});
        for (field, path) in moved_fields(name) {
            let value = path.iter().fold(source, |value, step| &value[step.replace('#', word)]);
            if !value.is_null() {
                old[field.replace('#', word)] = value.clone();
            }
        }
        old
    })
}

fn metric_to_v2(metric: &Value, word: &str) -> Value {
    convert_sources(metric, |name, source| {
        let mut new = json!({word: {}});
        for (field, path) in moved_fields(name) {
            if let Some(value) = source.get(field.replace('#', word)) {
                let place = path.iter().fold(&mut new, |at, step| &mut at[step.replace('#', word)]);
                *place = value.clone();
            }
        }
        if word == "target" {
            let has = |field: &str| !new[word][field].is_null();
            let kind = match (has("averageUtilization"), has("averageValue")) {
                (true, _) => "Utilization",
                (false, true) => "AverageValue",
                (false, false) => "Value",
            };
            new[word]["type"] = json!(kind);
        }
        new
    })
}

/// The percentage in a metric of CPU, if it has one.
fn cpu_percent<'m>(metric: &'m Value, word: &str) -> Option<&'m Value> {
    let source = &metric["resource"];
    source[word].get("averageUtilization").filter(|_| source["name"] == "cpu")
}

/// Changes the first letter of all names: in the annotation of the behavior it is a capital.
fn with_initials(value: &Value, change: fn(&str) -> String) -> Value {
    match value {
        Value::Array(items) => items.iter().map(|item| with_initials(item, change)).collect(),
        Value::Object(fields) => {
            let set = fields.iter().filter(|(_, value)| !value.is_null());
            let renamed = set.map(|(name, value)| {
                let (initial, rest) = name.split_at_checked(1).unwrap_or(("", name));
                (change(initial) + rest, with_initials(value, change))
            });
            Value::Object(renamed.collect())
        }
        _ => value.clone(),
    }
}

/// Removes a field of a part of the object, and returns it.
fn take(object: &mut Value, pointer: &str, field: &str) -> Option<Value> {
    object.pointer_mut(pointer)?.as_object_mut()?.remove(field).filter(|value| !value.is_null())
}

/// Sets a field of a part of the object, if there is a value.
fn put(object: &mut Value, part: &str, field: &str, value: Option<Value>) {
    if let (Some(part), Some(value)) = (object.get_mut(part), value) {
        set(part, field, value);
    }
}

/// Sets an annotation, or removes it.
fn annotate(object: &mut Value, name: &str, text: Option<Value>) {
    with(object.get_mut("metadata"), |metadata| {
        set_default(metadata, "annotations", json!({}));
        with(metadata.get_mut("annotations"), |annotations| {
            annotations.remove(name);
            annotations.extend(text.map(|text| (name.to_owned(), text)));
        });
        metadata.retain(|field, value| field != "annotations" || *value != json!({}));
    });
}

/// Makes `managedFields` speak of the other version. `renamed` has the fields of `spec` and
/// `status` that take each other's place.
fn convert_owners(object: &mut Value, version: &str, renamed: [(&str, &str); 2]) {
    let entries = object.pointer_mut("/metadata/managedFields").and_then(Value::as_array_mut);
    for entry in entries.into_iter().flatten() {
        set(entry, "apiVersion", json!(version));
        for (part, (from, to)) in ["f:spec", "f:status"].into_iter().zip(renamed) {
            with(entry.pointer_mut(&format!("/fieldsV1/{part}")), |fields| {
                if let Some(owned) = fields.remove(&format!("f:{from}")) {
                    fields.insert(format!("f:{to}"), owned);
                }
            });
        }
    }
}

fn to_v1(mut object: Value) -> Value {
    let metrics = list(&object, "/spec/metrics");
    let target = metrics.iter().find_map(|metric| cpu_percent(metric, "target")).cloned();
    let others = metrics.iter().filter(|metric| cpu_percent(metric, "target").is_none());
    let others: Value = others.map(|metric| metric_to_v1(metric, "target")).collect();
    let statuses = list(&object, "/status/currentMetrics");
    let current = statuses.iter().find_map(|metric| cpu_percent(metric, "current")).cloned();
    let statuses: Value = statuses.iter().map(|metric| metric_to_v1(metric, "current")).collect();
    take(&mut object, "/spec", "metrics");
    take(&mut object, "/status", "currentMetrics");
    let behavior = take(&mut object, "/spec", "behavior");
    for (name, value) in [
        (METRICS, Some(others)),
        (BEHAVIOR, behavior.map(|behavior| with_initials(&behavior, str::to_ascii_uppercase))),
        (CURRENT_METRICS, Some(statuses)),
        (CONDITIONS, take(&mut object, "/status", "conditions")),
    ] {
        let value = value.filter(|value| *value != json!([]));
        annotate(&mut object, name, value.map(|value| json!(value.to_string())));
    }
    put(&mut object, "spec", TARGET_CPU, target);
    put(&mut object, "status", CURRENT_CPU, current);
    with(object.get_mut("status"), |status| set_default(status, "currentReplicas", json!(0)));
    let renamed = [("metrics", TARGET_CPU), ("currentMetrics", CURRENT_CPU)];
    convert_owners(&mut object, "autoscaling/v1", renamed);
    object
}

fn to_v2(mut object: Value) -> Value {
    let [metrics, behavior, statuses, conditions] =
        [METRICS, BEHAVIOR, CURRENT_METRICS, CONDITIONS].map(|name| {
            let text = object["metadata"]["annotations"][name].as_str();
            let value = text.and_then(|text| serde_json::from_str::<Value>(text).ok());
            annotate(&mut object, name, None);
            value
        });
    let converted = |metrics: Option<Value>, word: &str| -> Vec<Value> {
        let metrics = metrics.as_ref().and_then(Value::as_array).into_iter().flatten();
        metrics.map(|metric| metric_to_v2(metric, word)).collect()
    };
    let mut metrics = converted(metrics, "target");
    metrics.extend(take(&mut object, "/spec", TARGET_CPU).map(cpu_utilization));
    let mut statuses = converted(statuses, "current");
    if let Some(percent) = take(&mut object, "/status", CURRENT_CPU).filter(|_| statuses.is_empty())
    {
        let source = json!({"name": "cpu", "current": {"averageUtilization": percent}});
        statuses.push(json!({"type": "Resource", "resource": source}));
    }
    let behavior = behavior.map(|behavior| with_initials(&behavior, str::to_ascii_lowercase));
    put(&mut object, "spec", "metrics", Some(metrics.into()));
    put(&mut object, "spec", "behavior", behavior);
    put(&mut object, "status", "currentMetrics", (!statuses.is_empty()).then(|| statuses.into()));
    put(&mut object, "status", "conditions", conditions);
    let renamed = [(TARGET_CPU, "metrics"), (CURRENT_CPU, "currentMetrics")];
    convert_owners(&mut object, "autoscaling/v2", renamed);
    v2::HorizontalPodAutoscaler::set_defaults(&mut object);
    object
}

impl Typed for HorizontalPodAutoscaler {
    const RESOURCE: &'static Resource = AUTOSCALERS_V1;

    fn set_defaults(object: &mut Value) {
        let has_metrics = !object["metadata"]["annotations"][METRICS].is_null();
        with(object.get_mut("spec"), |spec| {
            set_default(spec, "minReplicas", json!(1));
            if !has_metrics {
                set_default(spec, TARGET_CPU, json!(DEFAULT_UTILIZATION));
            }
        });
    }

    fn prepare_for_create(object: &mut Value) {
        set(object, "status", json!({"currentReplicas": 0, "desiredReplicas": 0}));
        Self::prepare_for_update(object, &Value::Null);
    }

    /// Keeps the annotations that hold parts of the status.
    fn prepare_for_update(new: &mut Value, old: &Value) {
        for name in [CURRENT_METRICS, CONDITIONS] {
            annotate(new, name, old["metadata"]["annotations"].get(name).cloned());
        }
    }

    /// As in Kubernetes, the rules and their field names are those of `v2`.
    fn validate(&self, errors: &mut ErrorList) {
        let at = FieldPath::root("metadata.annotations");
        for (name, is_list) in [(METRICS, true), (BEHAVIOR, false)] {
            let text = self.metadata.annotations.as_ref().and_then(|all| all.get(name));
            let is_right =
                |value: Value| if is_list { value.is_array() } else { value.is_object() };
            if let Some(text) = text.filter(|text| !serde_json::from_str(text).is_ok_and(is_right))
            {
                let why = if is_list { "must be a list in JSON" } else { "must be a JSON object" };
                errors.invalid(&at.key(name), text, why);
            }
        }
        let mut converted = to_v2(json!(self));
        converted["apiVersion"] = json!(AUTOSCALERS.api_version());
        match read::<v2::HorizontalPodAutoscaler>(&converted) {
            Ok(autoscaler) => autoscaler.validate(errors),
            Err(why) => errors.invalid(&at, "autoscaling.alpha.kubernetes.io/*", &why.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::validate;

    fn autoscaler(spec: Value) -> Value {
        let mut object = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": spec});
        object["spec"]["scaleTargetRef"] = json!({"kind": "Deployment", "name": "web"});
        object["spec"]["maxReplicas"] = json!(3);
        object
    }

    #[test]
    fn nothing_is_lost_on_the_way_through_v1() {
        let average = json!({"type": "AverageValue", "averageValue": "1k"});
        let metric = json!({"name": "m", "selector": {"matchLabels": {"a": "b"}}});
        let described = json!({"kind": "Service", "name": "s"});
        let mut stored = autoscaler(json!({
            "behavior": {"scaleDown": {"stabilizationWindowSeconds": 7, "tolerance": "50m"}},
            "metrics": [
                {"type": "Resource", "resource": {"name": "memory", "target": average}},
                {"type": "ContainerResource",
                 "containerResource": {"name": "cpu", "container": "c", "target": average}},
                {"type": "Pods", "pods": {"metric": metric, "target": average}},
                {"type": "External",
                 "external": {"metric": metric, "target": {"type": "Value", "value": "2"}}},
                {"type": "Object",
                 "object": {"metric": metric, "describedObject": described, "target": average}},
                cpu_utilization(json!(70)),
            ],
        }));
        v2::HorizontalPodAutoscaler::set_defaults(&mut stored);
        let current = json!({"averageUtilization": 9, "averageValue": "9m"});
        stored["status"] = json!({
            "currentReplicas": 1, "desiredReplicas": 2,
            "conditions": [{"type": "AbleToScale", "status": "True"}],
            "currentMetrics": [
                {"type": ""},
                {"type": "Resource", "resource": {"name": "cpu", "current": current}},
            ],
        });
        stored["metadata"]["managedFields"] =
            json!([{"apiVersion": "autoscaling/v2", "fieldsV1": {"f:spec": {"f:metrics": {}}}}]);
        let old = to_v1(stored.clone());
        assert_eq!(old["spec"][TARGET_CPU], 70);
        assert_eq!(old["status"][CURRENT_CPU], 9);
        let owned = &old["metadata"]["managedFields"][0]["fieldsV1"]["f:spec"];
        assert_eq!(*owned, json!({"f:targetCPUUtilizationPercentage": {}}));
        assert_eq!(validate::unknown_fields(AUTOSCALERS_V1, &old).unwrap(), Vec::<String>::new());
        assert_eq!(to_v2(old), stored);
    }

    #[test]
    fn annotations_that_cannot_be_stored_are_refused() {
        for (name, text, field) in [
            (METRICS, "{", "metadata.annotations[autoscaling.alpha.kubernetes.io/metrics]"),
            (METRICS, r#"[{"type": 1}]"#, "metadata.annotations"),
            (METRICS, r#"[{"type": "Pods"}]"#, "spec.metrics[0].pods"),
            (BEHAVIOR, "[]", "metadata.annotations[autoscaling.alpha.kubernetes.io/behavior]"),
            (BEHAVIOR, r#"{"ScaleUp": {"Policies": []}}"#, "spec.behavior.scaleUp.policies"),
        ] {
            let mut object = autoscaler(json!({}));
            object["metadata"]["annotations"] = json!({name: text});
            let errors = validate::create(AUTOSCALERS_V1, &object).unwrap();
            assert_eq!(errors[0].field, field, "{text}");
        }
    }
}
