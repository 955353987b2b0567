//! LimitRanges: the default requests and limits of containers, and which amounts are allowed.
//! `objects` applies them to new pods and claims.

use k8s_openapi::api::core::v1::{LimitRange, LimitRangeItem, PodSpec};
use serde_json::{Value, json};

use crate::defaults::{JsonObject, each_of, set_default, text, with};
use crate::pod_resources::{Amounts, ONE, RequestsOrLimits, amounts, format, of_container, of_pod};
use crate::quantity;
use crate::validate::read;

/// Says which amounts of a pod are defaults.
const ANNOTATION: &str = "kubernetes.io/limit-ranger";
const CONTAINER: &str = "Container";
const POD: &str = "Pod";
const CLAIM: &str = "PersistentVolumeClaim";

/// How LimitRanges apply to the objects of a kind, as in Kubernetes' admission controller of this
/// name.
pub struct LimitRanger {
    /// Gives a new object the default amounts that it lacks.
    pub set_defaults: fn(&[LimitRange], &mut Value),
    /// Adds an error for each amount that a range does not allow.
    add_errors: fn(&[LimitRange], &Value, &mut Vec<String>),
    /// The subresource by which the amounts of an object change; empty for the object itself.
    pub changed_by: &'static str,
}

/// Limits what pods and their containers request, and are limited to.
pub(crate) static POD_LIMITS: LimitRanger =
    LimitRanger { set_defaults: set_pod_defaults, add_errors: check_pod, changed_by: "resize" };

/// Limits the storage that claims request.
pub(crate) static CLAIM_LIMITS: LimitRanger =
    LimitRanger { set_defaults: |_, _| {}, add_errors: check_claim, changed_by: "" };

impl LimitRanger {
    /// Checks what an object requests and is limited to.
    ///
    /// # Errors
    /// When a range does not allow it.
    pub fn check(&self, ranges: &[LimitRange], object: &Value) -> Result<(), String> {
        // Most namespaces have none, and finding the resources of a pod means decoding its spec.
        if ranges.is_empty() {
            return Ok(());
        }
        let mut errors = Vec::new();
        (self.add_errors)(ranges, object, &mut errors);
        match errors.as_slice() {
            [] => Ok(()),
            [one] => Err(one.clone()),
            many => Err(format!("[{}]", many.join(", "))),
        }
    }
}

/// The items of this type in all ranges.
fn items<'r>(
    ranges: &'r [LimitRange],
    item_type: &'static str,
) -> impl Iterator<Item = &'r LimitRangeItem> {
    let all = ranges.iter().filter_map(|range| range.spec.as_ref()).flat_map(|spec| &spec.limits);
    all.filter(move |item| item.type_ == item_type)
}

/// Gives the containers of a new pod the default requests and limits that they lack.
fn set_pod_defaults(ranges: &[LimitRange], pod: &mut Value) {
    let mut notes = Vec::new();
    with(pod.get_mut("spec"), |spec| {
        for (list, what) in [("containers", "container"), ("initContainers", "init container")] {
            each_of(spec, list, |container| {
                let name = text(container, "name").to_owned();
                for (field, kind) in [("requests", "request"), ("limits", "limit")] {
                    let set = set_container_defaults(ranges, container, field);
                    if !set.is_empty() {
                        notes.push(format!("{} {kind} for {what} {name}", set.join(", ")));
                    }
                }
            });
        }
    });
    if notes.is_empty() {
        return;
    }
    let note = format!("LimitRanger plugin set: {}", notes.join("; "));
    with(pod.get_mut("metadata"), |meta| {
        set_default(meta, "annotations", json!({}));
        with(meta.get_mut("annotations"), |annotations| {
            annotations.insert(ANNOTATION.to_owned(), json!(note));
        });
    });
}

/// Sets the default `requests` or `limits` of a container. Returns the names of the resources.
fn set_container_defaults(
    ranges: &[LimitRange],
    container: &mut JsonObject,
    field: &str,
) -> Vec<String> {
    let mut set = Vec::new();
    for item in items(ranges, CONTAINER) {
        let defaults = if field == "limits" { &item.default } else { &item.default_request };
        for (name, amount) in defaults.iter().flatten() {
            set_default(container, "resources", json!({}));
            with(container.get_mut("resources"), |resources| {
                set_default(resources, field, json!({}));
                with(resources.get_mut(field), |amounts| {
                    if !amounts.contains_key(name) {
                        amounts.insert(name.clone(), json!(amount));
                        set.push(name.clone());
                    }
                });
            });
        }
    }
    set.sort_unstable();
    set
}

fn check_pod(ranges: &[LimitRange], pod: &Value, errors: &mut Vec<String>) {
    // Validation rejects specifications that cannot be decoded.
    let Some(spec) = pod.get("spec").and_then(|spec| read::<PodSpec>(spec).ok()) else {
        return;
    };
    for item in items(ranges, CONTAINER) {
        for container in &spec.containers {
            let checked = CheckedAmounts {
                subject: CONTAINER,
                requests: of_container(container, RequestsOrLimits::Requests),
                limits: Some(of_container(container, RequestsOrLimits::Limits)),
            };
            checked.check(item, errors);
        }
    }
    let pod = CheckedAmounts {
        subject: POD,
        requests: of_pod(&spec, RequestsOrLimits::Requests),
        limits: Some(of_pod(&spec, RequestsOrLimits::Limits)),
    };
    items(ranges, POD).for_each(|item| pod.check(item, errors));
}

fn check_claim(ranges: &[LimitRange], claim: &Value, errors: &mut Vec<String>) {
    if crate::docker_volumes::is_exempt_claim(claim) {
        return;
    }

    let requests = claim.pointer("/spec/resources/requests").and_then(Value::as_object);
    let amount = |value: &Value| quantity::nanos(value.as_str().unwrap_or_default()).ok();
    let requests = requests.into_iter().flatten();
    let requests = requests.filter_map(|(name, value)| Some((name.clone(), amount(value)?)));
    let claim = CheckedAmounts { subject: CLAIM, requests: requests.collect(), limits: None };
    items(ranges, CLAIM).for_each(|item| claim.check(item, errors));
}

/// The amounts of a container, pod or claim.
struct CheckedAmounts {
    /// The type of the items that apply.
    subject: &'static str,
    requests: Amounts,
    /// `None` if only requests count.
    limits: Option<Amounts>,
}

impl CheckedAmounts {
    fn check(&self, item: &LimitRangeItem, errors: &mut Vec<String>) {
        for (name, min) in amounts(item.min.as_ref()) {
            errors.extend(self.below(&name, min));
        }
        for (name, max) in amounts(item.max.as_ref()) {
            errors.extend(self.above(&name, max));
        }
        for (name, ratio) in amounts(item.max_limit_request_ratio.as_ref()) {
            errors.extend(self.overcommitted(&name, ratio));
        }
    }

    /// The error if a request or limit is below the minimum.
    fn below(&self, name: &str, min: i128) -> Option<String> {
        let rule = format!("minimum {name} usage per {} is {}", self.subject, format(name, min));
        let Some(request) = self.requests.get(name) else {
            return Some(format!("{rule}.  No request is specified"));
        };
        if *request < min {
            return Some(format!("{rule}, but request is {}", format(name, *request)));
        }
        let limit = self.limits.as_ref()?.get(name).filter(|limit| **limit < min)?;
        Some(format!("{rule}, but limit is {}", format(name, *limit)))
    }

    /// The error if a request or limit is above the maximum.
    fn above(&self, name: &str, max: i128) -> Option<String> {
        let rule = format!("maximum {name} usage per {} is {}", self.subject, format(name, max));
        if let Some(limits) = &self.limits {
            let Some(limit) = limits.get(name) else {
                return Some(format!("{rule}.  No limit is specified"));
            };
            if *limit > max {
                return Some(format!("{rule}, but limit is {}", format(name, *limit)));
            }
        } else if !self.requests.contains_key(name) {
            return Some(format!("{rule}.  No request is specified"));
        }
        let request = self.requests.get(name).filter(|request| **request > max)?;
        Some(format!("{rule}, but request is {}", format(name, *request)))
    }

    /// The error if the limit is more than `max_ratio` times the request.
    fn overcommitted(&self, name: &str, max_ratio: i128) -> Option<String> {
        let shown = format(name, max_ratio);
        let rule = format!("{name} max limit to request ratio per {} is {shown}", self.subject);
        let amount = |amounts: &Amounts| amounts.get(name).copied().filter(|amount| *amount != 0);
        let Some(request) = amount(&self.requests) else {
            return Some(format!("{rule}, but no request is specified or request is 0"));
        };
        let Some(limit) = self.limits.as_ref().and_then(amount) else {
            return Some(format!("{rule}, but no limit is specified or limit is 0"));
        };
        let is_allowed = limit.saturating_mul(ONE) <= request.saturating_mul(max_ratio);
        let ratio = limit as f64 / request as f64;
        (!is_allowed).then(|| format!("{rule}, but provided ratio is {ratio:.6}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(item: Value) -> Vec<LimitRange> {
        let mut range = json!({"metadata": {"name": "r"}, "spec": {"limits": [item]}});
        crate::resource::LIMIT_RANGES.strategy.set_defaults(&mut range);
        vec![serde_json::from_value(range).unwrap()]
    }

    fn pod(resources: Value) -> Value {
        json!({"metadata": {}, "spec": {"containers": [{"name": "c", "resources": resources}]}})
    }

    #[test]
    fn containers_get_defaults() {
        let ranges = range(json!({"type": "Container", "max": {"cpu": "2"}, "min": {"cpu": "1"},
            "default": {"memory": "1Gi"}, "defaultRequest": {"memory": "64Mi"}}));
        let mut object = pod(json!({"limits": {"memory": "128Mi"}}));
        (POD_LIMITS.set_defaults)(&ranges, &mut object);
        assert_eq!(
            object["spec"]["containers"][0]["resources"],
            json!({"limits": {"cpu": "2", "memory": "128Mi"}, "requests": {"cpu": "2", "memory": "64Mi"}})
        );
        assert_eq!(
            object["metadata"]["annotations"][ANNOTATION],
            "LimitRanger plugin set: cpu, memory request for container c; cpu limit for container c"
        );
        let mut complete = object.clone();
        (POD_LIMITS.set_defaults)(&ranges, &mut complete);
        assert_eq!(complete, object);
    }

    #[test]
    fn amounts_must_be_in_the_range() {
        let error = |item: Value, resources: Value| {
            POD_LIMITS.check(&range(item), &pod(resources)).err().unwrap_or_default()
        };
        let max = json!({"type": "Container", "max": {"memory": "1Gi"}});
        assert_eq!(error(max.clone(), json!({"limits": {"memory": "1Gi"}})), "");
        assert_eq!(
            error(max.clone(), json!({"limits": {"memory": "1536Mi"}})),
            "maximum memory usage per Container is 1Gi, but limit is 1536Mi"
        );
        assert_eq!(
            error(max, json!({})),
            "maximum memory usage per Container is 1Gi.  No limit is specified"
        );
        let min = json!({"type": "Pod", "min": {"cpu": "200m"}});
        assert_eq!(
            error(min, json!({"requests": {"cpu": "0.1"}})),
            "minimum cpu usage per Pod is 200m, but request is 100m"
        );
        let ratio = json!({"type": "Pod", "maxLimitRequestRatio": {"cpu": "2"}});
        assert_eq!(
            error(ratio, json!({"requests": {"cpu": "1"}, "limits": {"cpu": "3"}})),
            "cpu max limit to request ratio per Pod is 2, but provided ratio is 3.000000"
        );
        let claims = range(json!({"type": "PersistentVolumeClaim", "max": {"storage": "1Gi"}}));
        let claim = json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}}});
        assert_eq!(
            CLAIM_LIMITS.check(&claims, &claim).unwrap_err(),
            "maximum storage usage per PersistentVolumeClaim is 1Gi, but request is 2Gi"
        );
    }
}
