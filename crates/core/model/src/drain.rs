//! Which deleted pods drain: they get no new requests, and finish the open ones before their grace
//! period begins. The tasks of Docker services do so by default. Other pods must ask for it, since
//! in Kubernetes the grace period limits the whole termination.

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;

use crate::names::{ANNOTATION_DRAIN_TIMEOUT, LABEL_DOCKER_SERVICE};
use crate::pod_state::PodExt;

const TIMEOUT_OF_TASKS: Duration = Duration::from_secs(30);
const TIMEOUT_MAX: Duration = Duration::from_secs(3_600);

/// Parses the value of [`ANNOTATION_DRAIN_TIMEOUT`].
///
/// # Errors
/// What the value must be.
pub fn parse_timeout(text: &str) -> Result<Duration, String> {
    pontoon_units::parse_duration(text)
        .and_then(|signed| Duration::try_from(signed).ok())
        .filter(|timeout| *timeout <= TIMEOUT_MAX)
        .ok_or_else(|| "must be a duration from 0 to 1h, such as 90s".to_owned())
}

/// How long a pod may drain; `None` if it is not deleted, or does not drain.
#[must_use]
pub fn timeout(pod: &Pod) -> Option<Duration> {
    let (meta, spec) = (&pod.metadata, pod.spec.as_ref()?);
    let is_urgent = meta.deletion_grace_period_seconds.is_some_and(|seconds| {
        seconds == 0 || Some(seconds) < spec.termination_grace_period_seconds
    });
    // In the host's network, a pod's connections cannot be told from those of other programs.
    if !pod.is_terminating() || is_urgent || spec.host_network == Some(true) {
        return None;
    }

    let is_task = meta.labels.as_ref().is_some_and(|all| all.contains_key(LABEL_DOCKER_SERVICE));
    match meta.annotations.as_ref().and_then(|all| all.get(ANNOTATION_DRAIN_TIMEOUT)) {
        Some(text) => parse_timeout(text).ok().filter(|timeout| !timeout.is_zero()),
        None => is_task.then_some(TIMEOUT_OF_TASKS),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn tasks_drain_by_default_and_other_pods_on_request() {
        for (label, annotation, grace, expected) in [
            (LABEL_DOCKER_SERVICE, None, 10, Some(30)),
            (LABEL_DOCKER_SERVICE, Some("2m"), 10, Some(120)),
            (LABEL_DOCKER_SERVICE, Some("0"), 10, None),
            (LABEL_DOCKER_SERVICE, None, 1, None),
            ("app", None, 10, None),
            ("app", Some("5s"), 10, Some(5)),
        ] {
            let annotations = annotation.map(|text| json!({ANNOTATION_DRAIN_TIMEOUT: text}));
            let pod = json!({
                "metadata": {"labels": {label: "web"}, "annotations": annotations,
                    "deletionTimestamp": "2026-01-01T00:00:00Z",
                    "deletionGracePeriodSeconds": grace},
                "spec": {"containers": [], "terminationGracePeriodSeconds": 10},
            });
            let found = timeout(&serde_json::from_value(pod.clone()).unwrap());
            assert_eq!(found, expected.map(Duration::from_secs), "{pod}");
        }
    }

    #[test]
    fn malformed_timeouts_are_refused() {
        for text in ["", "30", "-1s", "61m", "soon"] {
            assert!(parse_timeout(text).is_err(), "{text}");
        }
    }
}
