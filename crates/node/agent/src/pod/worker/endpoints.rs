//! Delays the stop of a terminating pod until it is removed from the endpoints of its Services:
//! until then, nodes send it new connections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::discovery::v1::EndpointSlice;
use pontoon_agent_state::{Assignments, ObjectKey, ObjectMap, old_and_new};
use pontoon_discovery::services::{is_ready, is_terminating};
use pontoon_model::names::LABEL_NETWORK;
use tokio::sync::watch;

/// The longest wait for the managers to update the endpoints.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The time that other nodes get to apply the change. Busy ones take more than half a second.
const PROPAGATION: Duration = Duration::from_secs(1);
/// Managers of many nodes send endpoints in batches, which delays them by up to this much.
const BATCH_DELAY_PER_NODE: Duration = Duration::from_micros(300);
const BATCH_DELAY_MAX: Duration = Duration::from_millis(500);

/// Follows a pod in the EndpointSlices, and reads only those that change.
pub(super) struct PodEndpoints<'a> {
    uid: &'a str,
    slices: ObjectMap<EndpointSlice>,
    /// The slices that list the pod, each with whether the pod gets new connections by it.
    listings: BTreeMap<ObjectKey, bool>,
}

impl<'a> PodEndpoints<'a> {
    pub(super) fn new(uid: &'a str) -> Self {
        Self { uid, slices: ObjectMap::new(), listings: BTreeMap::new() }
    }

    /// Whether a Service has the pod among its endpoints, ready or not.
    pub(super) fn is_listed(&mut self, assignments: &Assignments) -> bool {
        self.update(assignments);
        !self.listings.is_empty()
    }

    fn gets_connections(&mut self, assignments: &Assignments) -> bool {
        self.update(assignments);
        self.listings.values().any(|is_ready| *is_ready)
    }

    fn update(&mut self, assignments: &Assignments) {
        for (key, _, slice) in self.slices.diff(&assignments.slices).map(old_and_new) {
            match slice.and_then(|slice| readiness(slice, self.uid)) {
                Some(is_ready) => self.listings.insert(key.clone(), is_ready),
                None => self.listings.remove(key),
            };
        }
        self.slices = assignments.slices.clone();
    }
}

/// Returns when nodes prefer other pods for new connections; at once if no Service selects it.
pub(super) async fn wait_for_removal(
    uid: String,
    mut assignments: watch::Receiver<Arc<Assignments>>,
) {
    let mut endpoints = PodEndpoints::new(&uid);
    if !endpoints.is_listed(&assignments.borrow()) {
        return;
    }
    let removed = assignments.wait_for(|newest| !endpoints.gets_connections(newest));
    // After a timeout, or when the agent ends, the pod is stopped anyway.
    drop(tokio::time::timeout(TIMEOUT, removed).await);

    let nodes = u32::try_from(assignments.borrow().nodes.len()).unwrap_or(u32::MAX);
    tokio::time::sleep(PROPAGATION + BATCH_DELAY_MAX.min(BATCH_DELAY_PER_NODE * nodes)).await;
}

/// Whether any endpoint of the pod with this uid is ready; `None` if it has none. The members of
/// networks are in EndpointSlices, too, but get no connections because of that.
fn readiness(slice: &EndpointSlice, uid: &str) -> Option<bool> {
    if slice.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(LABEL_NETWORK)) {
        return None;
    }

    let of_pod = slice.endpoints.iter().flatten().filter(|endpoint| {
        endpoint.target_ref.as_ref().is_some_and(|target| target.uid.as_deref() == Some(uid))
    });
    // One that is ready although it terminates stays so: there is nothing to wait for.
    of_pod.map(|endpoint| is_ready(endpoint) && !is_terminating(endpoint)).max()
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
