//! Selects the container for `kubectl logs` and `exec`, and checks whether it has logs.

use pontoon_model::status::Status;
use serde_json::Value;

/// The name of the requested container if the pod has it; without a request that of the default
/// one. `name` is the pod's.
pub(super) fn select_container(
    pod: &Value,
    name: &str,
    requested: Option<&str>,
) -> Result<String, Status> {
    let containers = names(pod, "/spec/containers");
    let init = names(pod, "/spec/initContainers");
    let ephemeral = names(pod, "/spec/ephemeralContainers");
    if let Some(requested) = requested {
        let is_known =
            containers.iter().chain(&init).chain(&ephemeral).any(|name| *name == requested);
        return is_known.then(|| requested.to_owned()).ok_or_else(|| {
            Status::bad_request(format!("container {requested} is not valid for pod {name}"))
        });
    }
    if let [only] = containers.as_slice() {
        return Ok((*only).to_owned());
    }
    // The pod may name its default container in an annotation.
    let default_container = pod
        .pointer("/metadata/annotations")
        .and_then(|annotations| annotations.get("kubectl.kubernetes.io/default-container"))
        .and_then(Value::as_str);
    if let Some(default_container) =
        default_container.filter(|default_container| containers.contains(default_container))
    {
        return Ok(default_container.to_owned());
    }
    let mut message = format!(
        "a container name must be specified for pod {name}, choose one of: [{}]",
        containers.join(" ")
    );
    if !init.is_empty() {
        message.push_str(&format!(" or one of the init containers: [{}]", init.join(" ")));
    }
    Err(Status::bad_request(message))
}

fn names<'p>(pod: &'p Value, pointer: &str) -> Vec<&'p str> {
    let list = pod.pointer(pointer).and_then(Value::as_array);
    list.into_iter()
        .flatten()
        .filter_map(|container| container.get("name").and_then(Value::as_str))
        .collect()
}

/// Checks that the container has logs: it runs or has run before. With `previous` those of the run
/// before its last restart are requested (`kubectl logs --previous`). Only the node knows whether
/// there is such a run, because the pod's status lags behind a restart.
pub(super) fn check_has_logs(
    pod: &Value,
    name: &str,
    container: &str,
    previous: bool,
) -> Result<(), Status> {
    let refuse = |why: &str| Err(Status::bad_request(why.to_owned()));
    let Some(status) = status_of(pod, container) else {
        return refuse(&format!(
            "container \"{container}\" in pod \"{name}\" is waiting to start: ContainerCreating"
        ));
    };
    let state = |pointer: &str| status.pointer(pointer).filter(|state| state.is_object());
    let runs = ["/state/running", "/state/terminated", "/lastState/terminated"];
    if runs.into_iter().any(|pointer| state(pointer).is_some()) {
        return Ok(());
    }

    if previous {
        return refuse(&format!(
            "previous terminated container \"{container}\" in pod \"{name}\" not found"
        ));
    }
    let reason = status.pointer("/state/waiting/reason").and_then(Value::as_str);
    refuse(&match reason {
        Some("ErrImagePull") => format!(
            "container \"{container}\" in pod \"{name}\" is waiting to start: image can't be pulled"
        ),
        Some("ImagePullBackOff") => format!(
            "container \"{container}\" in pod \"{name}\" is waiting to start: trying and failing to pull image"
        ),
        Some(reason) => {
            format!("container \"{container}\" in pod \"{name}\" is waiting to start: {reason}")
        }
        None => {
            format!("container \"{container}\" in pod \"{name}\" is waiting to start - no logs yet")
        }
    })
}

fn status_of<'p>(pod: &'p Value, container: &str) -> Option<&'p Value> {
    ["containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"]
        .iter()
        .filter_map(|list| pod.pointer(&format!("/status/{list}")).and_then(Value::as_array))
        .flatten()
        .find(|status| status.get("name").and_then(Value::as_str) == Some(container))
}

/// The node that a pod is bound to.
pub(super) fn node(pod: &Value) -> Option<&str> {
    pod.pointer("/spec/nodeName").and_then(Value::as_str).filter(|node| !node.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn message_of(result: Result<impl std::fmt::Debug, Status>) -> String {
        let status = result.unwrap_err();
        assert_eq!(status.code, 400);
        status.message
    }

    #[test]
    fn the_container_is_selected_as_in_kubernetes() {
        let one = json!({"spec": {"containers": [{"name": "a"}], "initContainers": [{"name": "i"}],
            "ephemeralContainers": [{"name": "e"}]}});
        assert_eq!(select_container(&one, "p", None).unwrap(), "a");
        assert_eq!(
            message_of(select_container(&one, "p", Some("z"))),
            "container z is not valid for pod p"
        );
        let many = json!({"spec": {"containers": [{"name": "a"}, {"name": "b"}], "initContainers": [{"name": "i"}]}});
        assert_eq!(select_container(&many, "p", Some("i")).unwrap(), "i");
        assert_eq!(
            message_of(select_container(&many, "p", None)),
            "a container name must be specified for pod p, choose one of: [a b] or one of the init containers: [i]"
        );
        let mut annotated = many;
        annotated["metadata"]["annotations"]["kubectl.kubernetes.io/default-container"] =
            "b".into();
        assert_eq!(select_container(&annotated, "p", None).unwrap(), "b");
    }

    // The argument `previous` of `check_has_logs`.
    const CURRENT: bool = false;
    const PREVIOUS: bool = true;
    /// No error is expected.
    const HAS_LOGS: Option<&str> = None;

    /// Checks the error for a container with this status.
    fn check(status: Value, previous: bool, expected_error: Option<&str>) {
        let pod = json!({"status": {"containerStatuses": [status]}});
        let result = check_has_logs(&pod, "p", "c", previous);
        assert_eq!(result.err().map(|status| status.message).as_deref(), expected_error);
    }

    #[test]
    fn the_error_says_why_there_are_no_logs() {
        check(json!({"name": "c", "state": {"running": {}}}), CURRENT, HAS_LOGS);
        check(json!({"name": "c", "state": {"terminated": {}}}), CURRENT, HAS_LOGS);
        check(
            json!({"name": "c", "state": {"waiting": {"reason": "ImagePullBackOff"}}}),
            CURRENT,
            Some(
                "container \"c\" in pod \"p\" is waiting to start: trying and failing to pull image",
            ),
        );
        check(
            json!({"name": "c", "state": {"waiting": {"reason": "ContainerCreating"}}}),
            CURRENT,
            Some("container \"c\" in pod \"p\" is waiting to start: ContainerCreating"),
        );
        let backing_off = json!({"name": "c", "state": {"waiting": {"reason": "CrashLoopBackOff"}},
            "lastState": {"terminated": {"exitCode": 1}}});
        check(backing_off.clone(), CURRENT, HAS_LOGS);
        check(backing_off, PREVIOUS, HAS_LOGS);
        // The node may have restarted the container since.
        check(json!({"name": "c", "state": {"terminated": {}}}), PREVIOUS, HAS_LOGS);
        check(
            json!({"name": "c", "state": {"waiting": {"reason": "ContainerCreating"}}}),
            PREVIOUS,
            Some("previous terminated container \"c\" in pod \"p\" not found"),
        );
        check(
            json!({"name": "other"}),
            CURRENT,
            Some("container \"c\" in pod \"p\" is waiting to start: ContainerCreating"),
        );
    }
}
