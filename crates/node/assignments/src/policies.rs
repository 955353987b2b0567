//! The NetworkPolicies on a node's assignment stream.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::{CachedObject, Key};
use pontoon_discovery::policy::{Policies, PolicyFeed};
use pontoon_manager::view::View;
use pontoon_model::resource::PODS;
use tokio::sync::watch;

use crate::AssignmentEvent;

/// What a node has received of the policies.
pub(crate) struct PolicyStream {
    newest: watch::Receiver<Policies>,
    feed: PolicyFeed,
}

impl PolicyStream {
    pub(crate) fn new(view: &View) -> Self {
        Self { newest: view.policies(), feed: PolicyFeed::default() }
    }

    /// Begins a full list. With all pods at once, their needs are computed only once.
    pub(crate) fn restart(&mut self, view: &View, node: &str) {
        self.feed = PolicyFeed::default();
        for pod in view.read().pods_on(node) {
            self.add(pod);
        }
    }

    fn add(&mut self, pod: &Arc<Pod>) {
        let key = [&pod.metadata.namespace, &pod.metadata.name];
        self.feed.set_pod(key.map(|part| part.clone().unwrap_or_default()).into(), Some(pod));
    }

    /// Notes a pod of the node, which must get [`PolicyStream::events`] before the pod.
    pub(crate) fn set_pod(&mut self, entry: &CachedObject) {
        if let Some(pod) = entry.get::<Pod>() {
            self.add(pod);
        }
    }

    /// Notes that the node no longer has an object.
    pub(crate) fn remove(&mut self, key: &Key) {
        if key.is(PODS) {
            self.feed.set_pod((key.namespace().to_owned(), key.name.clone()), None);
        }
    }

    /// Waits until there may be new events. Cancel safe.
    pub(crate) async fn changed(&mut self) {
        if self.newest.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// The events that bring the node up to date.
    pub(crate) fn events(&mut self) -> Vec<AssignmentEvent> {
        let newest = self.newest.borrow_and_update().clone();
        self.feed.changes(&newest).into_iter().map(AssignmentEvent::Policy).collect()
    }
}
