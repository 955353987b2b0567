//! Diagnoses the pods that `pontoon run` waits for.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
pub(super) use pontoon_client::command::pod_problem::decode;
use pontoon_client::command::pod_problem::look_up;
use pontoon_diagnosis::cause::Exit;
use pontoon_diagnosis::pod::PodCase;
use pontoon_diagnosis::pod_reason::{self, first_line, image_line};
use pontoon_diagnosis::warnings::Warnings;
use pontoon_diagnosis::{Clock, Finding};

use crate::client::DaemonClient;

fn findings(pod: &Pod) -> Vec<Finding> {
    pod_reason::findings(pod, &Warnings::default(), Timestamp::now().as_second())
}

/// Why a pod does not run, if its status shows a problem.
pub(super) fn reason(pod: &Pod) -> Option<String> {
    first_line(&findings(pod))
}

/// The reason, if the pod does not run because of an image.
pub(super) fn image_error(pod: &Pod) -> Option<String> {
    findings(pod).iter().find_map(image_line)
}

/// How a container of the pod has ended, if one ever has.
pub(super) fn any_exit(pod: &Pod) -> Option<Exit> {
    let (warnings, clock) = (Warnings::default(), Clock::new(Timestamp::now().as_second()));
    PodCase::new(pod, &warnings, &clock)?.any_exit()
}

/// Why a pod does not run or is not ready, if its status or its events show a problem. The events
/// take another request, so they are read only if the status has no answer.
pub(super) async fn look_up_reason(client: &DaemonClient, pod: &Pod) -> Option<String> {
    let in_status = findings(pod);
    let reason = first_line(&in_status);
    if reason.is_some() || in_status.is_empty() {
        return reason;
    }

    look_up(client, pod.metadata.namespace.as_ref()?, pod.metadata.name.as_ref()?).await
}
