//! Finds out why a pod does not run, for `ps`, `run`, `logs` and errors.

use std::collections::BTreeMap;

use pontoon_http::percent::encode;
use serde_json::Value;

use crate::client::DaemonClient;
use crate::output::{note, text};

/// The maximum number of pods to check for one list.
const PODS_MAX: usize = 30;
/// The maximum number of reasons to print.
const REASONS_MAX: usize = 5;
/// Pod statuses and waiting reasons that are not a problem.
const HEALTHY: [&str; 6] =
    ["Running", "Completed", "Succeeded", "Terminating", "ContainerCreating", "PodInitializing"];
/// The reasons of the events that report why a pod has no sandbox.
const SANDBOX_FAILURES: [&str; 2] = ["FailedCreatePodSandBox", "FailedMount"];
/// The reason of the event that reports a failed probe.
const PROBE_FAILURE: &str = "Unhealthy";

/// Why a pod does not run or is not ready, if its status or its events show a problem. As with
/// kubelet, a failure to set up the sandbox and a failed probe are only events.
pub(super) async fn look_up_reason(client: &DaemonClient, pod: &Value) -> Option<String> {
    if let Some(in_status) = reason(pod) {
        return Some(in_status);
    }
    let reasons: &[&str] = match (waits_for_sandbox(pod), has_unready_container(pod)) {
        (true, _) => &SANDBOX_FAILURES,
        (false, true) => &[PROBE_FAILURE],
        (false, false) => return None,
    };
    let namespace = encode(&text(&pod["metadata"]["namespace"]));
    let selector = encode(&format!("involvedObject.uid={}", text(&pod["metadata"]["uid"])));
    let path = format!("/api/v1/namespaces/{namespace}/events?fieldSelector={selector}");
    last_event(&client.get(&path).await.ok()?, reasons)
}

/// Whether a container runs, but is not ready.
fn has_unready_container(pod: &Value) -> bool {
    let mut containers = pod["status"]["containerStatuses"].as_array().into_iter().flatten();
    containers.any(|c| c["state"]["running"].is_object() && c["ready"] == false)
}

/// Whether the pod's node has not reported that its volumes and network are set up. An event can
/// arrive before the first status.
fn waits_for_sandbox(pod: &Value) -> bool {
    let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    pod["status"]["phase"] == "Pending"
        && !conditions.any(|c| c["type"] == "PodReadyToStartContainers" && c["status"] == "True")
}

/// The newest event in a list that has one of these reasons.
fn last_event(events: &Value, reasons: &[&str]) -> Option<String> {
    let events = events["items"].as_array()?.iter();
    let failures = events.filter(|event| reasons.iter().any(|r| event["reason"] == *r));
    let last = failures.max_by_key(|event| event["lastTimestamp"].as_str())?;
    Some(format!("{}: {}", text(&last["reason"]), text(&last["message"])))
}

/// Like [`look_up_reason`], by the pod's name. `None` if the pod has been deleted meanwhile.
async fn look_up_by_name(client: &DaemonClient, namespace: &str, name: &str) -> Option<String> {
    let path = format!("/api/v1/namespaces/{}/pods/{}", encode(namespace), encode(name));
    look_up_reason(client, &client.get(&path).await.ok()?).await
}

/// Why a pod does not run, if its status shows a problem.
pub(super) fn reason(pod: &Value) -> Option<String> {
    let status = &pod["status"];
    let containers = ["initContainerStatuses", "containerStatuses"]
        .into_iter()
        .flat_map(|kind| status[kind].as_array().into_iter().flatten());
    for container in containers {
        let waiting = &container["state"]["waiting"];
        let Some(reason) = waiting["reason"].as_str().filter(|reason| !HEALTHY.contains(reason))
        else {
            continue;
        };
        if reason == "CrashLoopBackOff" {
            let (code, pod) =
                (&container["lastState"]["terminated"]["exitCode"], text(&pod["metadata"]["name"]));
            return Some(format!(
                "{reason}: the container exited with exit code {code}; `pontoon logs {pod} --previous` shows its output"
            ));
        }
        return Some(match waiting["message"].as_str() {
            Some(message) => format!("{reason}: {message}"),
            None => reason.to_owned(),
        });
    }
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    let unscheduled = conditions.find(|c| c["type"] == "PodScheduled" && c["status"] == "False")?;
    Some(format!("{}: {}", text(&unscheduled["reason"]), text(&unscheduled["message"])))
}

/// Whether the pod does not run because of its image.
pub(super) fn has_image_error(pod: &Value) -> bool {
    reason(pod).is_some_and(|reason| {
        ["ErrImage", "ImagePull", "InvalidImage"].iter().any(|kind| reason.starts_with(kind))
    })
}

/// Prints to standard error why the pods in a table do not run, each reason once. The table is the
/// server's, as for `kubectl get pods`.
pub(super) async fn print_reasons(client: &DaemonClient, table: &Value) {
    let columns = table["columnDefinitions"].as_array().into_iter().flatten();
    let column = |name: &str| columns.clone().position(|column| column["name"] == name);
    let (Some(status_column), Some(ready_column)) = (column("Status"), column("Ready")) else {
        return;
    };
    let rows = table["rows"].as_array().into_iter().flatten();
    let status = |row: &Value| text(&row["cells"][status_column]);
    let is_unready = |row: &Value| {
        let cell = text(&row["cells"][ready_column]);
        cell.split_once('/').is_some_and(|(ready, all)| ready != all)
    };
    let unhealthy = rows.clone().filter(|row| !HEALTHY.contains(&status(row).as_str()));
    // These come last, because most of them are about to start.
    let starting = rows.filter(|row| {
        status(row) == "ContainerCreating" || (status(row) == "Running" && is_unready(row))
    });
    let suspects: Vec<&Value> = unhealthy.chain(starting).take(PODS_MAX).collect();
    let mut reasons: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for row in suspects {
        let meta = &row["object"]["metadata"];
        let (namespace, name) = (text(&meta["namespace"]), text(&meta["name"]));
        if let Some(reason) = look_up_by_name(client, &namespace, &name).await {
            reasons.entry(reason).or_default().push(name);
        }
    }
    for (reason, pods) in reasons.iter().take(REASONS_MAX) {
        let others = match pods.len() {
            1 => String::new(),
            many => format!(" and {} more", many - 1),
        };
        note(&format!("{}{others}: {reason}", pods[0]));
    }
}

/// Adds to a request's error why the pod does not run, if it has a problem.
pub(super) async fn explain(
    client: &DaemonClient,
    namespace: &str,
    pod: &str,
    error: anyhow::Error,
) -> anyhow::Error {
    match look_up_by_name(client, namespace, pod).await {
        Some(reason) => anyhow::anyhow!("{error:#}: {reason}"),
        None => error,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A pod with a running container, and one that waits for this reason.
    fn waiting(reason: &str, message: &str) -> Value {
        let waiting = json!({ "reason": reason, "message": message });
        json!({ "metadata": { "name": "p" }, "status": { "containerStatuses": [
            { "state": { "running": {} } },
            { "state": { "waiting": waiting }, "lastState": { "terminated": { "exitCode": 3 } } },
        ] } })
    }

    #[test]
    fn the_reason_is_the_first_problem_of_a_container_or_condition() {
        let pod = waiting("ErrImagePull", "the registry does not respond");
        assert_eq!(reason(&pod).unwrap(), "ErrImagePull: the registry does not respond");
        assert!(has_image_error(&pod) && has_image_error(&waiting("ImagePullBackOff", "x")));
        let pod = waiting("CrashLoopBackOff", "back-off");
        assert!(reason(&pod).unwrap().contains("exit code 3; `pontoon logs p --previous`"));
        assert!(!has_image_error(&pod));
        assert_eq!(reason(&waiting("ContainerCreating", "")), None);
        let condition = json!({ "type": "PodScheduled", "status": "False",
            "reason": "Unschedulable", "message": "0/1 nodes are available" });
        let pod = json!({ "status": { "conditions": [condition] } });
        assert_eq!(reason(&pod).unwrap(), "Unschedulable: 0/1 nodes are available");
        assert_eq!(reason(&json!({})), None);
    }

    #[test]
    fn a_pod_without_a_sandbox_has_its_reason_in_the_newest_event() {
        let pod = |phase: &str, is_ready: &str| {
            let condition = json!({ "type": "PodReadyToStartContainers", "status": is_ready });
            json!({ "status": { "phase": phase, "conditions": [condition] } })
        };
        assert!(waits_for_sandbox(&pod("Pending", "False")));
        assert!(waits_for_sandbox(&json!({ "status": { "phase": "Pending" } })));
        assert!(!waits_for_sandbox(&pod("Pending", "True")));
        assert!(!waits_for_sandbox(&pod("Succeeded", "False")));
        let event = |reason: &str, second: u8| {
            let time = format!("2026-01-01T00:00:0{second}Z");
            json!({ "reason": reason, "message": "why", "lastTimestamp": time })
        };
        let items =
            [event("FailedMount", 2), event("FailedCreatePodSandBox", 1), event("Scheduled", 3)];
        let last = |items: &[Value]| last_event(&json!({ "items": items }), &SANDBOX_FAILURES);
        assert_eq!(last(&items).unwrap(), "FailedMount: why");
        assert_eq!(last(&[event("Scheduled", 3)]), None);
    }
}
