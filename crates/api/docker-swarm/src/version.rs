//! `Version.Index` of Swarm's objects, for optimistic concurrency: a client sends the version that
//! it has read. It is the revision of the object's last write. Because many writes change only a
//! status, an update conflicts only if the specification has changed since.

use pontoon_docker_types::call::DockerCall;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::names::Labels;
use pontoon_model::names::ANNOTATION_JOB_ITERATION;
pub(crate) use pontoon_services::version::{object_at, out_of_sequence};
use serde::Serialize;
use serde_json::{Value, json};

/// `Version.Index`: the revision of the newest write.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct VersionView {
    pub index: u64,
}

/// Parses the parameter `version` of an update. `kind` names the type of object in the error, such
/// as `node`.
pub(crate) fn parse(call: &DockerCall, kind: &str) -> DockerResult<u64> {
    let text = call.parameter("version").unwrap_or_default();
    text.parse().map_err(|_| {
        DockerError::bad_request(format!(
            "invalid {kind} version '{text}': strconv.ParseUint: parsing {text:?}: invalid syntax"
        ))
    })
}

/// The number of a job's run, from the annotations of the workload or the pod. Docker leaves out 0.
pub(crate) fn iteration(annotations: Option<&Labels>) -> Value {
    let text = annotations.and_then(|annotations| annotations.get(ANNOTATION_JOB_ITERATION));
    match text.and_then(|text| text.parse::<u64>().ok()) {
        Some(index) if index > 0 => json!({"Index": index}),
        _ => json!({}),
    }
}
