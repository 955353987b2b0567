//! Starts, changes and stops the node's local pods, and sets its bridge networks. None of this
//! needs a manager.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ipnet::Ipv4Net;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_agent_network::Bridge;
use pontoon_agent_state::pod_spec::grace_period;
use pontoon_agent_state::{ObjectMap, Report};
use pontoon_model::names::NAMESPACE_DEFAULT;
use tokio::sync::watch;

use super::{Agent, AgentError};
use crate::local::key_of;
use crate::pod::worker::PodHandle;

/// The local pods of an agent, each of which is a run of a container of `docker run`.
#[derive(Clone)]
pub struct LocalRuns(Agent);

/// The devices and rules of the node's bridge networks.
#[derive(Clone)]
pub struct Bridges(Agent);

impl Agent {
    #[must_use]
    pub fn local_runs(&self) -> LocalRuns {
        LocalRuns(self.clone())
    }

    #[must_use]
    pub fn bridges(&self) -> Bridges {
        Bridges(self.clone())
    }

    /// Forgets the local pods that were removed from the node.
    pub(super) fn forget_removed_local_pods(&self) {
        let handles = self.lock();
        let is_finished = |pod: &Pod| {
            let handle = pod.metadata.uid.as_ref().and_then(|uid| handles.get(uid));
            is_deleted(pod) && handle.is_some_and(PodHandle::is_finished)
        };
        let removed: Vec<_> = {
            let local = self.inner.local.borrow();
            local.values().filter(|pod| is_finished(pod)).map(|pod| key_of(pod)).collect()
        };
        drop(handles);
        self.inner
            .local
            .send_if_modified(|all| removed.iter().filter_map(|key| all.remove(key)).count() > 0);
    }
}

impl LocalRuns {
    /// Starts a local pod, which has its defaults, a new name and a new uid. Its reports tell how
    /// that goes.
    ///
    /// # Errors
    /// If the agent has not adopted the running pods yet, or has stopped.
    pub fn run(&self, pod: Pod) -> Result<(), AgentError> {
        if !self.0.has_adopted() {
            return Err(AgentError::NotRunning);
        }
        self.0.inner.local.send_modify(|all| drop(all.insert(key_of(&pod), Arc::new(pod))));
        Ok(())
    }

    /// The local pods as they were last changed, until they are removed from the node.
    #[must_use]
    pub fn specs(&self) -> ObjectMap<Pod> {
        self.0.forget_removed_local_pods();
        self.0.inner.local.borrow().clone()
    }

    /// Tells of changes to the local pods.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<ObjectMap<Pod>> {
        self.0.inner.local.subscribe()
    }

    /// The local pods as they were last changed, with their newest status.
    #[must_use]
    pub fn pods(&self) -> Vec<Pod> {
        let local = self.0.inner.local.borrow().clone();
        let handles = self.0.lock();
        let with_status = |pod: &Arc<Pod>| {
            let handle = pod.metadata.uid.as_ref().and_then(|uid| handles.get(uid));
            let status = handle.and_then(PodHandle::snapshot).map(|snapshot| snapshot.status);
            let is_removed = is_deleted(pod) && handle.is_some_and(PodHandle::is_finished);
            (!is_removed).then(|| Pod { status: status.or(pod.status.clone()), ..Pod::clone(pod) })
        };
        local.values().filter_map(with_status).collect()
    }

    /// Whether the workers of all local pods have told what runs.
    #[must_use]
    pub fn are_known(&self) -> bool {
        let local = self.0.inner.local.borrow().clone();
        let handles = self.0.lock();
        let mut workers = local.values().filter_map(|pod| handles.get(pod.metadata.uid.as_ref()?));
        workers.all(|handle| handle.is_finished() || handle.snapshot().is_some())
    }

    /// Changes the annotations or the resources of the local pod with this name. Returns the
    /// result; `None` if there is no such pod.
    pub fn change(&self, name: &str, change: impl FnOnce(&mut Pod)) -> Option<Arc<Pod>> {
        let mut result = None;
        self.0.inner.local.send_if_modified(|all| {
            let Some((key, old)) = all.iter().find(|((_, other), _)| other == name) else {
                return false;
            };
            let (key, mut new) = (key.clone(), Pod::clone(old));
            change(&mut new);
            let is_changed = new != **old;
            if is_changed {
                all.insert(key.clone(), Arc::new(new));
            }
            result = all.get(&key).cloned();
            is_changed
        });
        result
    }

    /// Stops and removes a local pod. A repeated call can only shorten the grace period. Returns
    /// false if there is no such pod; otherwise its removal is reported.
    pub fn delete(&self, name: &str, grace: Duration) -> bool {
        let delete = |pod: &mut Pod| {
            let grace = if is_deleted(pod) { grace.min(grace_period(pod)) } else { grace };
            pod.metadata.deletion_timestamp.get_or_insert_with(|| Time(Timestamp::now()));
            pod.metadata.deletion_grace_period_seconds = i64::try_from(grace.as_secs()).ok();
        };
        self.change(name, delete).is_some()
    }

    /// Waits until the local pod with this name is removed from the node, with its ports, addresses
    /// and mounts. Returns at once if there is no such pod.
    pub async fn removed(&self, name: &str) {
        let (mut specs, mut reports) = (self.watch(), self.0.watch_reports());
        let key = (NAMESPACE_DEFAULT.to_owned(), name.to_owned());
        let is_worker = |handle: &&PodHandle| {
            !handle.is_finished() && handle.id.namespace == key.0 && handle.id.name == name
        };

        loop {
            let worker = self.0.lock().values().find(is_worker).map(|h| h.pod_events.clone());
            if let Some(worker) = worker {
                // A worker closes its channel just before its task ends.
                worker.closed().await;
                tokio::task::yield_now().await;
            } else if self.specs().contains_key(&key) {
                // The pod has no worker yet. A new worker reports the pod's status.
                tokio::select! {
                    _ = specs.changed() => {}
                    _ = reports.recv() => {}
                }
            } else {
                return;
            }
        }
    }

    /// Sends the managers a report about a mirror. This node's subscribers do not get it.
    pub fn report_mirror(&self, report: Report) {
        self.0.inner.report_queue.send(report);
    }
}

impl Bridges {
    /// Sets the bridge networks, and creates their devices. Until the first call, those of an
    /// earlier daemon stay as they are. Returns why a device cannot be created, by its name.
    ///
    /// # Errors
    /// If the rules of the bridges cannot be written. The agent tries again.
    pub async fn set(&self, bridges: Vec<Bridge>) -> Result<BTreeMap<String, String>, AgentError> {
        // Otherwise the published ports of running containers are not known.
        if !self.0.has_adopted() {
            return Err(AgentError::NotRunning);
        }
        self.0
            .inner
            .networking
            .set_bridges(bridges)
            .await
            .map_err(|error| AgentError::Bridges(error.to_string()))
    }

    /// The subnets that a bridge network should not have: those to which the host has routes, and
    /// the cluster's. Those that it cannot have come with a description.
    ///
    /// # Errors
    /// If the routes cannot be read.
    pub async fn used_subnets(&self) -> Result<BTreeMap<Ipv4Net, Option<String>>, AgentError> {
        let used = self.0.inner.networking.used_subnets().await;
        used.map_err(|error| AgentError::Bridges(error.to_string()))
    }
}

fn is_deleted(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}
