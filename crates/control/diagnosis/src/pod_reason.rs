//! Why a pod does not run, as one line for `ps`, `run`, `logs` and errors. The line begins with
//! Kubernetes' reason, which users also see in `kubectl`, and can search for.

use k8s_openapi::api::core::v1::Pod;

use crate::cause::{ContainerCause, PodCause};
use crate::clock::Clock;
use crate::finding::Finding;
use crate::pod::PodCase;
use crate::warnings::Warnings;

/// All that is not fine in a pod.
pub fn findings(pod: &Pod, warnings: &Warnings, now: i64) -> Vec<Finding> {
    PodCase::new(pod, warnings, &Clock::new(now)).map(|case| case.findings()).unwrap_or_default()
}

/// The line for the first finding that is an obstacle.
pub fn first_line(findings: &[Finding]) -> Option<String> {
    findings.iter().find_map(|finding| image_line(finding).or_else(|| line(finding)))
}

fn line(Finding { cause, evidence, .. }: &Finding) -> Option<String> {
    let line = format!("{}: {}", cause.of_pod()?.kubernetes_reason()?, cause.sentence());
    Some(match evidence.pod.as_ref().filter(|_| evidence.previous) {
        Some(pod) => format!("{line}; run `pontoon logs {pod} --previous` to see its output"),
        None => line,
    })
}

/// The node's whole message about an image. The cause's sentence may lack its advice.
fn image_line(finding: &Finding) -> Option<String> {
    let PodCause::Container(_, ContainerCause::NoImage { reason, message, .. }) =
        finding.cause.of_pod()?
    else {
        return None;
    };
    let reason = reason.as_str();
    Some(if message.is_empty() { reason.to_owned() } else { format!("{reason}: {message}") })
}

#[cfg(test)]
mod tests {
    use pontoon_model::pod_state::NODE_NOT_READY;
    use pontoon_model::task_runs::REASON_NOT_STARTED;
    use serde_json::{Value, json};

    use super::*;
    use crate::warnings::Warning;

    /// A minute after the events.
    const NOW: i64 = 1_767_225_660;

    fn reason_with_events(pod: &Pod, events: &[Value]) -> Option<String> {
        let mut warnings = Warnings::default();
        let read = |event: &Value| Warning::read(event.to_string().as_bytes(), NOW);
        for warning in events.iter().filter_map(read) {
            warnings.add(warning);
        }
        first_line(&findings(pod, &warnings, NOW))
    }

    fn reason(pod: &Pod) -> Option<String> {
        reason_with_events(pod, &[])
    }

    fn image_error(pod: &Pod) -> Option<String> {
        findings(pod, &Warnings::default(), NOW).iter().find_map(image_line)
    }

    fn pod(node: Option<&str>, status: Value) -> Pod {
        let metadata = json!({"name": "p", "namespace": "n", "uid": "u"});
        let spec =
            json!({"nodeName": node, "containers": [{"name": "a"}, {"name": "b", "image": "i"}]});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec, "status": status}))
            .unwrap()
    }

    /// A pod with a running container, and one that waits for this reason.
    fn waiting(reason: &str, message: &str) -> Pod {
        let waiting = json!({"waiting": {"reason": reason, "message": message}});
        let containers = json!([
            {"name": "a", "state": {"running": {}}},
            {"name": "b", "state": waiting, "lastState": {"terminated": {"exitCode": 3}}},
        ]);
        pod(Some("a"), json!({"containerStatuses": containers}))
    }

    fn event(reason: &str, second: u8) -> Value {
        let path = (reason == "Unhealthy").then_some("spec.containers{a}");
        let object = json!({"kind": "Pod", "name": "p", "uid": "u", "fieldPath": path});
        json!({"metadata": {"namespace": "n"}, "involvedObject": object, "reason": reason,
            "message": "why", "lastTimestamp": format!("2026-01-01T00:00:0{second}Z")})
    }

    #[test]
    fn the_reason_is_the_first_problem_of_a_container_or_condition() {
        let message = "docker.io has no image `i`; load it with `pontoon image load`";
        let unpulled = waiting("ErrImagePull", message);
        assert_eq!(reason(&unpulled).unwrap(), format!("ErrImagePull: {message}"));
        assert_eq!(image_error(&unpulled), reason(&unpulled));
        assert!(image_error(&waiting("ImagePullBackOff", "x")).is_some());

        let crashing = waiting("CrashLoopBackOff", "back-off");
        assert!(
            reason(&crashing).unwrap().contains("with code 3; run `pontoon logs p --previous`")
        );
        assert_eq!(image_error(&crashing), None);
        assert_eq!(reason(&waiting("ContainerCreating", "")), None);

        let condition = json!({ "type": "PodScheduled", "status": "False",
            "reason": "Unschedulable", "message": "0/1 nodes are available: why" });
        let unscheduled = pod(None, json!({"conditions": [condition]}));
        assert_eq!(reason(&unscheduled).unwrap(), "Unschedulable: No node can run the pod: why");
        assert_eq!(reason(&Pod::default()), None);

        let condition = json!({"type": "Ready", "status": "False", "reason": NODE_NOT_READY});
        let stranded = pod(Some("a"), json!({"phase": "Running", "conditions": [condition]}));
        assert_eq!(reason(&stranded).unwrap(), "NodeNotReady: Node a is not responding");
    }

    #[test]
    fn a_program_that_cannot_start_is_explained_without_its_log() {
        let end = json!({"exitCode": 128, "reason": REASON_NOT_STARTED, "message": "no such file"});
        let container = json!({"name": "a", "state": {"waiting": {"reason": "CrashLoopBackOff"}},
            "lastState": {"terminated": end}});

        let crashing = pod(Some("a"), json!({"containerStatuses": [container]}));
        assert_eq!(
            reason(&crashing).unwrap(),
            "CrashLoopBackOff: Container a cannot start: no such file"
        );
    }

    #[test]
    fn a_pod_without_a_sandbox_has_its_reason_in_the_newest_event() {
        let with_sandbox = |phase: &str, is_ready: &str| {
            let condition = json!({"type": "PodReadyToStartContainers", "status": is_ready});
            pod(Some("a"), json!({"phase": phase, "conditions": [condition]}))
        };
        let items =
            [event("FailedMount", 2), event("FailedCreatePodSandBox", 1), event("Scheduled", 3)];
        let last = reason_with_events;

        let expected = "FailedMount: A volume cannot be mounted: why";
        let unreported = pod(Some("a"), json!({"phase": "Pending"}));
        assert_eq!(last(&unreported, &items).unwrap(), expected);
        assert_eq!(last(&with_sandbox("Pending", "False"), &items).unwrap(), expected);
        assert_eq!(last(&with_sandbox("Pending", "True"), &items), None);
        assert_eq!(last(&with_sandbox("Succeeded", "False"), &items), None);
        assert_eq!(last(&unreported, &[event("Scheduled", 3)]), None);
    }

    #[test]
    fn an_unready_container_has_its_reason_in_the_event_of_its_probe() {
        let events = [event("Unhealthy", 1)];
        let unready = waiting("ContainerCreating", "");
        assert_eq!(
            reason_with_events(&unready, &events).unwrap(),
            "Unhealthy: Container a is not ready: why"
        );
    }
}
