//! Delays the stop of a terminating pod until it is removed from the endpoints of its Services:
//! until then, nodes send it new connections.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::discovery::v1::EndpointSlice;
use pontoon_agent_state::Assignments;
use pontoon_discovery::services::{is_ready, is_terminating};
use pontoon_model::names::LABEL_NETWORK;
use tokio::sync::watch;

/// The longest wait for the managers to update the endpoints.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The time that other nodes get to apply the change. Busy ones take more than half a second.
const PROPAGATION: Duration = Duration::from_secs(1);

/// The state of a pod in the EndpointSlices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EndpointState {
    /// In no EndpointSlice.
    Absent,
    /// It receives new connections.
    Ready,
    /// It is terminating or not ready.
    NotReady,
}

/// Returns when nodes prefer other pods for new connections; at once if no Service selects it.
pub(super) async fn wait_for_removal(
    uid: String,
    mut assignments: watch::Receiver<Arc<Assignments>>,
) {
    if !is_listed(&assignments.borrow(), &uid) {
        return;
    }
    let removed =
        assignments.wait_for(|newest| endpoint_state(newest, &uid) != EndpointState::Ready);
    // After a timeout, or when the agent ends, the pod is stopped anyway.
    drop(tokio::time::timeout(TIMEOUT, removed).await);
    tokio::time::sleep(PROPAGATION).await;
}

/// Whether a Service has the pod with this uid among its endpoints, ready or not.
pub(super) fn is_listed(assignments: &Assignments, uid: &str) -> bool {
    endpoint_state(assignments, uid) != EndpointState::Absent
}

/// The state of the pod with this uid. It is ready if any of its endpoints is. The members of
/// networks are in EndpointSlices, too, but get no connections because of that.
fn endpoint_state(assignments: &Assignments, uid: &str) -> EndpointState {
    let is_of_network = |slice: &EndpointSlice| {
        slice.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(LABEL_NETWORK))
    };
    let slices = assignments.slices.values().filter(|slice| !is_of_network(slice));
    let endpoints = slices.flat_map(|slice| slice.endpoints.iter().flatten());
    let of_pod = endpoints.filter(|endpoint| {
        endpoint.target_ref.as_ref().is_some_and(|target| target.uid.as_deref() == Some(uid))
    });
    of_pod
        .map(|endpoint| {
            // One that is ready although it terminates stays so: there is nothing to wait for.
            if is_ready(endpoint) && !is_terminating(endpoint) {
                EndpointState::Ready
            } else {
                EndpointState::NotReady
            }
        })
        .fold(EndpointState::Absent, |so_far, next| match (so_far, next) {
            (EndpointState::Ready, _) | (_, EndpointState::Ready) => EndpointState::Ready,
            (_, next) => next,
        })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Assignments in which the pod `u` has an endpoint with these conditions; `None`: no endpoint.
    fn with_endpoint(conditions: Option<serde_json::Value>) -> Arc<Assignments> {
        let mut assignments = Assignments::default();
        if let Some(conditions) = conditions {
            let slice = json!({"metadata": {"namespace": "d", "name": "s"}, "addressType": "IPv4",
                "endpoints": [
                    {"addresses": ["10.244.9.9"], "targetRef": {"uid": "other"}},
                    {"addresses": ["10.244.1.2"], "targetRef": {"uid": "u"}, "conditions": conditions}]});
            let slice = Arc::new(serde_json::from_value(slice).unwrap());
            assignments.slices.insert(("d".into(), "s".into()), slice);
        }
        Arc::new(assignments)
    }

    #[tokio::test(start_paused = true)]
    async fn a_pod_without_services_is_stopped_at_once() {
        // As the member of a network.
        let mut member = with_endpoint(Some(json!({"ready": true})));
        let slices = &mut Arc::make_mut(&mut member).slices;
        let slice = slices.get_mut(&("d".to_owned(), "s".to_owned())).unwrap();
        let labels = [(LABEL_NETWORK.to_owned(), "net".to_owned())].into();
        Arc::make_mut(slice).metadata.labels = Some(labels);
        for assignments in [with_endpoint(None), member] {
            let (_sender, receiver) = watch::channel(assignments);
            let started_at = tokio::time::Instant::now();
            wait_for_removal("u".into(), receiver).await;
            assert_eq!(started_at.elapsed(), Duration::ZERO);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_pod_in_a_service_waits_until_its_endpoint_is_not_ready() {
        let (sender, receiver) = watch::channel(with_endpoint(Some(json!({"ready": true}))));
        let removal = wait_for_removal("u".into(), receiver);
        tokio::pin!(removal);
        assert!(futures::poll!(&mut removal).is_pending());
        sender.send_replace(with_endpoint(Some(json!({"ready": false, "terminating": true}))));
        let started_at = tokio::time::Instant::now();
        removal.await;
        assert_eq!(started_at.elapsed(), PROPAGATION);
    }

    #[tokio::test(start_paused = true)]
    async fn the_wait_times_out_if_the_managers_do_not_respond() {
        let (_sender, receiver) = watch::channel(with_endpoint(Some(json!({}))));
        let started_at = tokio::time::Instant::now();
        wait_for_removal("u".into(), receiver).await;
        assert_eq!(started_at.elapsed(), TIMEOUT + PROPAGATION);
    }
}
