//! Waits until the agent has applied a change of a local pod.

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent::Agent;

/// How long a request waits until a running container has its new settings, and how often it looks.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);
const APPLY_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Waits until the agent runs this version of a local pod, or not at all. It shows new limits and
/// networks only once it has applied them. Returns false if that takes too long.
pub(super) async fn is_seen(agent: &Agent, wanted: &Pod) -> bool {
    let settings = |pod: &Pod| {
        let container = pod.spec.as_ref().and_then(|spec| spec.containers.first());
        (pod.metadata.annotations.clone(), container.and_then(|one| one.resources.clone()))
    };
    let (uid, wanted) = (wanted.metadata.uid.as_deref().unwrap_or_default(), settings(wanted));
    let seen = async {
        while agent.pod(uid).is_some_and(|present| settings(&present) != wanted) {
            tokio::time::sleep(APPLY_POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(APPLY_TIMEOUT, seen).await.is_ok()
}
