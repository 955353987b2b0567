//! Pods.

mod printer;
mod quota;
mod update;

use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use crate::conditions::ConditionExt;
use crate::defaults::host_ports::{keep_zero_host_ports, set_host_ports};
use crate::defaults::{JsonObject, pod_spec, qos_class, set, set_default, set_default_text, with};
use crate::limit_range::POD_LIMITS;
use crate::patch::{MergeField, MergeType, OBJECT_META, POD_SPEC, POD_STATUS};
use crate::pod_state::{PodConditionType, PodPhase};
use crate::quota::QuotaUsage;
use crate::resource::{
    Admission, CONNECT, CREATE, GET_WRITE, Resource, RoleAccess, Subresource, Typed, resource,
    status, typed,
};
use crate::validate::{self, ErrorList, MAX_GRACE_SECONDS, SPEC};

/// The default grace period, in seconds.
const DEFAULT_GRACE_SECONDS: i64 = 30;

/// The resource `pods`.
pub const PODS: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    short_names: &["po"],
    categories: &["all"],
    subresources: &[
        subresource("attach", "PodAttachOptions", &["create", "get"]),
        subresource("binding", "Binding", CREATE),
        subresource("ephemeralcontainers", "Pod", GET_WRITE),
        Subresource { group: "policy", ..subresource("eviction", "Eviction", CREATE) },
        subresource("exec", "PodExecOptions", &["create", "get"]),
        subresource("log", "Pod", &["get"]),
        subresource("portforward", "PodPortForwardOptions", &["create", "get"]),
        subresource("proxy", "PodProxyOptions", CONNECT),
        subresource("resize", "Pod", GET_WRITE),
        status("", "v1", "Pod"),
    ],
    has_generation: true,
    returns_deleted: true,
    // The default without the owner references, as in Kubernetes.
    status_metadata: &["annotations", "finalizers", "labels"],
    selectable_fields: &[
        "spec.nodeName",
        "spec.restartPolicy",
        "spec.schedulerName",
        "spec.serviceAccountName",
        "spec.hostNetwork",
        "status.phase",
        "status.podIP",
        "status.nominatedNodeName",
    ],
    watch_index: Some("spec.nodeName"),
    merge: &MergeType {
        name: "Pod",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of("spec", &POD_SPEC),
            MergeField::of("status", &POD_STATUS),
        ],
    },
    pod_spec: Some("spec"),
    admission: &[
        Admission::ServiceAccount,
        Admission::RuntimeClass,
        Admission::Priority,
        Admission::Networks,
    ],
    limit_ranger: Some(&POD_LIMITS),
    quota: QuotaUsage::Amounts(&quota::AMOUNTS),
    role_access: RoleAccess::ViewAndEdit,
    printer: printer::PRINTER,
    strategy: typed::<Pod>(),
    ..resource!("", "v1", "Pod", "pod", "pods")
};

const fn subresource(
    name: &'static str,
    kind: &'static str,
    verbs: &'static [&'static str],
) -> Subresource {
    Subresource { name, kind, group: "", version: "v1", verbs }
}

impl Typed for Pod {
    const RESOURCE: &'static Resource = PODS;

    fn set_defaults(object: &mut Value) {
        with(object.get_mut("spec"), |spec| {
            pod_spec::set_defaults(spec);
            pod_spec::set_requests(spec);
            set_host_ports(spec);
            set_admission_defaults(spec);
            if let Some(seconds) = spec.get_mut("terminationGracePeriodSeconds")
                && seconds.as_i64().is_some_and(i64::is_negative)
            {
                *seconds = json!(1);
            }
        });
    }

    fn prepare_for_create(object: &mut Value) {
        let qos = object.get("spec").map_or("BestEffort", qos_class);
        set(object, "status", json!({"phase": PodPhase::Pending, "qosClass": qos}));
    }

    /// Keeps the priority, which clients need not send.
    fn prepare_for_update(new: &mut Value, old: &Value) {
        with(new.get_mut("spec"), |spec| {
            for field in ["priority", "preemptionPolicy"] {
                if let Some(value) = old.get("spec").and_then(|spec| spec.get(field)) {
                    set_default(spec, field, value.clone());
                }
            }
            keep_zero_host_ports(spec, &old["spec"]);
        });
    }

    /// Keeps the condition of an evicted pod: its node may report a status before it knows.
    fn prepare_for_status_update(new: &mut Value, old: &Value) {
        let is_target = |condition: &Value| condition.is(PodConditionType::DisruptionTarget);
        let mut conditions = old["status"]["conditions"].as_array().into_iter().flatten();
        if let Some(target) = conditions.find(|condition| is_target(condition))
            && let Some(Value::Array(conditions)) = new.pointer_mut("/status/conditions")
            && !conditions.iter().any(is_target)
        {
            conditions.push(target.clone());
        }
    }

    fn has_ended(pod: &Value) -> bool {
        PodPhase::of_json(pod).is_finished()
    }

    /// 0 if the pod is not scheduled or has ended: no node has to stop it.
    fn grace_period(pod: &Value, requested: Option<i64>) -> i64 {
        let is_scheduled = pod["spec"]["nodeName"].as_str().is_some_and(|name| !name.is_empty());
        if !is_scheduled || Self::has_ended(pod) {
            return 0;
        }
        let specified = pod["spec"]["terminationGracePeriodSeconds"].as_i64();
        match requested.or(specified).unwrap_or(DEFAULT_GRACE_SECONDS) {
            // As in Kubernetes, a negative grace period counts as 1 s.
            ..0 => 1,
            // Pods that an earlier version has stored may exceed the limit.
            seconds => seconds.min(MAX_GRACE_SECONDS),
        }
    }

    fn validate(&self, errors: &mut ErrorList) {
        match &self.spec {
            Some(spec) => validate::pod_spec::check(&SPEC, spec, errors),
            None => errors.required(&SPEC, ""),
        }
    }

    fn validate_update(&self, old: &Self, errors: &mut ErrorList) {
        if let (Some(new), Some(old)) = (&self.spec, &old.spec) {
            update::check(new, old, errors);
        }
    }
}

/// Defaults that Kubernetes' admission controllers set on pods, but not on templates.
fn set_admission_defaults(spec: &mut JsonObject) {
    set_default(spec, "enableServiceLinks", json!(true));
    set_default_text(spec, "serviceAccountName", "default");
    spec.insert("serviceAccount".to_owned(), spec["serviceAccountName"].clone());
}
