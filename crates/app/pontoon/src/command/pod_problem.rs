//! Shows the diagnosis of pods for `ps`, `run`, `logs` and errors. A line begins with Kubernetes'
//! reason, which users also see in `kubectl`, and can search for.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use pontoon_codec::Codec;
use pontoon_diagnosis::cause::{ContainerCause, Exit, PodCause};
use pontoon_diagnosis::pod::PodCase;
use pontoon_diagnosis::warnings::{Warning, Warnings};
use pontoon_diagnosis::{Clock, Finding};
use pontoon_http::percent::encode;
use serde_json::Value;

use crate::client::DaemonClient;
use crate::output::{note, text};

/// The maximum number of pods to check for one list.
const PODS_MAX: usize = 30;
/// The maximum number of reasons to print.
const REASONS_MAX: usize = 5;
/// The values of a table's column STATUS for which a pod is not among the first to be checked.
const HEALTHY: [&str; 6] =
    ["Running", "Completed", "Succeeded", "Terminating", "ContainerCreating", "PodInitializing"];

/// Decodes a pod. Returns `None` if the JSON is not a valid pod.
pub(super) fn decode(pod: &Value) -> Option<Pod> {
    Pod::from_json_value(pod).ok()
}

/// All that is not fine in a pod.
fn findings(pod: &Pod, warnings: &Warnings) -> Vec<Finding> {
    let clock = Clock::new(Timestamp::now().as_second());
    PodCase::new(pod, warnings, &clock).map(|case| case.findings()).unwrap_or_default()
}

/// The line for the first finding that is an obstacle.
fn first_line(findings: &[Finding]) -> Option<String> {
    findings.iter().find_map(|finding| image_line(finding).or_else(|| line(finding)))
}

fn line(Finding { cause, evidence, .. }: &Finding) -> Option<String> {
    let line = format!("{}: {}", cause.of_pod()?.kubernetes_reason()?, cause.sentence());
    Some(match evidence.pod.as_ref().filter(|_| evidence.previous) {
        Some(pod) => format!("{line}; `pontoon logs {pod} --previous` shows its output"),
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

/// Why a pod does not run, if its status shows a problem.
pub(super) fn reason(pod: &Pod) -> Option<String> {
    first_line(&findings(pod, &Warnings::default()))
}

/// The reason, if the pod does not run because of an image.
pub(super) fn image_error(pod: &Pod) -> Option<String> {
    findings(pod, &Warnings::default()).iter().find_map(image_line)
}

/// How a container of the pod has ended, if one ever has.
pub(super) fn any_exit(pod: &Pod) -> Option<Exit> {
    let (warnings, clock) = (Warnings::default(), Clock::new(Timestamp::now().as_second()));
    PodCase::new(pod, &warnings, &clock)?.any_exit()
}

/// Why a pod does not run or is not ready, if its status or its events show a problem. The events
/// take another request, so they are read only if the status has no answer.
pub(super) async fn look_up_reason(client: &DaemonClient, pod: &Pod) -> Option<String> {
    let in_status = findings(pod, &Warnings::default());
    let reason = first_line(&in_status);
    if reason.is_some() || in_status.is_empty() {
        return reason;
    }

    let (namespace, uid) = (encode(pod.metadata.namespace.as_ref()?), pod.metadata.uid.as_ref()?);
    let selector = encode(&format!("involvedObject.uid={uid},type=Warning"));
    let path = format!("/api/v1/namespaces/{namespace}/events?fieldSelector={selector}");
    reason_with_events(pod, &client.get(&path).await.ok()?)
}

fn reason_with_events(pod: &Pod, events: &Value) -> Option<String> {
    let (mut warnings, now) = (Warnings::default(), Timestamp::now().as_second());
    let events = events["items"].as_array()?.iter();
    for warning in events.filter_map(|event| Warning::read(event.to_string().as_bytes(), now)) {
        warnings.add(warning);
    }
    first_line(&findings(pod, &warnings))
}

/// Like [`look_up_reason`], by the pod's name. `None` if the pod has been deleted meanwhile.
async fn look_up_by_name(client: &DaemonClient, namespace: &str, name: &str) -> Option<String> {
    let path = format!("/api/v1/namespaces/{}/pods/{}", encode(namespace), encode(name));
    let pod = decode(&client.get(&path).await.ok()?)?;
    look_up_reason(client, &pod).await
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

    for line in summary(&reasons) {
        note(&line);
    }
}

/// A line for each of the first reasons, and one that counts the pods with the other reasons.
fn summary(pods_by_reason: &BTreeMap<String, Vec<String>>) -> Vec<String> {
    let pods_text = |first: &str, others: usize| match others {
        0 => first.to_owned(),
        _ => format!("{first} and {others} more"),
    };
    let shown = pods_by_reason.iter().take(REASONS_MAX);
    let mut lines = Vec::from_iter(
        shown.map(|(reason, pods)| format!("{}: {reason}", pods_text(&pods[0], pods.len() - 1))),
    );

    let mut unexplained = pods_by_reason.values().skip(REASONS_MAX).flatten();
    if let Some(first) = unexplained.next() {
        let pods = pods_text(first, unexplained.count());
        lines.push(format!("{pods}: other problems, which `kubectl describe pod NAME` shows"));
    }
    lines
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
    use pontoon_model::pod_state::NODE_NOT_READY;
    use pontoon_model::task_runs::REASON_NOT_STARTED;
    use serde_json::json;

    use super::*;

    fn pod(node: Option<&str>, status: Value) -> Pod {
        let metadata = json!({"name": "p", "namespace": "n", "uid": "u"});
        let spec =
            json!({"nodeName": node, "containers": [{"name": "a"}, {"name": "b", "image": "i"}]});
        decode(&json!({"metadata": metadata, "spec": spec, "status": status})).unwrap()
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
        assert!(reason(&crashing).unwrap().contains("with code 3; `pontoon logs p --previous`"));
        assert_eq!(image_error(&crashing), None);
        assert_eq!(reason(&waiting("ContainerCreating", "")), None);

        let condition = json!({ "type": "PodScheduled", "status": "False",
            "reason": "Unschedulable", "message": "0/1 nodes are available: why" });
        let unscheduled = pod(None, json!({"conditions": [condition]}));
        assert_eq!(reason(&unscheduled).unwrap(), "Unschedulable: No node takes the pod: why");
        assert_eq!(reason(&Pod::default()), None);

        let condition = json!({"type": "Ready", "status": "False", "reason": NODE_NOT_READY});
        let stranded = pod(Some("a"), json!({"phase": "Running", "conditions": [condition]}));
        assert_eq!(reason(&stranded).unwrap(), "NodeNotReady: Node a does not respond");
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
    fn the_pods_beyond_the_last_reason_are_counted() {
        let lines = |count: usize| {
            let pods = |number| vec![format!("a{number}"), format!("b{number}")];
            summary(&(0..count).map(|number| (format!("why {number}"), pods(number))).collect())
        };
        assert_eq!(lines(REASONS_MAX).last().unwrap(), "a4 and 1 more: why 4");
        assert!(lines(REASONS_MAX + 2)[REASONS_MAX].starts_with("a5 and 3 more: other problems"));
    }

    #[test]
    fn a_pod_without_a_sandbox_has_its_reason_in_the_newest_event() {
        let with_sandbox = |phase: &str, is_ready: &str| {
            let condition = json!({"type": "PodReadyToStartContainers", "status": is_ready});
            pod(Some("a"), json!({"phase": phase, "conditions": [condition]}))
        };
        let items =
            [event("FailedMount", 2), event("FailedCreatePodSandBox", 1), event("Scheduled", 3)];
        let last = |pod: &Pod, items: &[Value]| reason_with_events(pod, &json!({"items": items}));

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
        let events = json!({"items": [event("Unhealthy", 1)]});
        let unready = waiting("ContainerCreating", "");
        assert_eq!(
            reason_with_events(&unready, &events).unwrap(),
            "Unhealthy: Container a is not ready: why"
        );
    }
}
