//! Serves the node's device plugins, and keeps the pods and the node's status in step with them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{NodeStatus, ObjectReference};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use pontoon_agent_state::{Assignments, NodeEvent, Report};
use pontoon_devices::Amount;
use pontoon_model::pod_state::PodExt;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::Agent;
use crate::pod::worker::{PodEvent, wanted_resources};

/// The least time between two attempts of the pods that wait, however often a plugin reports.
const WAKE_PAUSE: Duration = Duration::from_secs(1);
/// The interval at which what has lost its pod or its plugin is removed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// The amounts by resource.
pub(super) type Amounts = BTreeMap<String, Amount>;

impl Agent {
    /// Runs until `shutdown`.
    pub(super) async fn serve_devices(
        self,
        assignments: watch::Receiver<Arc<Assignments>>,
        shutdown: CancellationToken,
    ) {
        let devices = &self.inner.devices;
        let mut changes = devices.subscribe();
        let follow = async {
            loop {
                // A node without devices has nothing to sweep.
                let is_idle = devices.holders().is_empty() && devices.amounts().is_empty();
                tokio::select! {
                    _ = changes.changed() => self.wake_waiting_pods(),
                    () = tokio::time::sleep(SWEEP_INTERVAL), if !is_idle => {}
                }
                let newest = assignments.borrow().clone();
                self.sweep_devices(&newest, &shutdown);
                tokio::time::sleep(WAKE_PAUSE).await;
            }
        };

        tokio::select! {
            () = devices.clone().serve(self.inner.config.kubelet_dir.device_plugins()) => {}
            () = follow => {}
            () = shutdown.cancelled() => {}
        }
    }

    fn wake_waiting_pods(&self) {
        for handle in self.lock().values() {
            if !wanted_resources(&handle.updates.borrow().pod).is_empty() {
                drop(handle.pod_events.send(PodEvent::DevicesChanged));
            }
        }
    }

    /// A worker releases the devices of its own pod. This frees those of pods that have ended while
    /// the daemon was away, and so never get one.
    fn sweep_devices(&self, assignments: &Assignments, shutdown: &CancellationToken) {
        if !assignments.complete {
            return;
        }

        let devices = &self.inner.devices;
        let unfinished = || assignments.pods.values().filter(|pod| !pod.is_finished());
        // A process that is stuck in a driver keeps its dead sandbox from being removed.
        let leftovers = self.inner.runtime.leftovers();
        let may_run = |uid: &String| {
            self.lock().contains_key(uid)
                || leftovers.contains_key(uid)
                || unfinished().any(|pod| pod.metadata.uid.as_ref() == Some(uid))
        };
        // At the shutdown, workers end while their containers run on.
        for uid in devices.holders().iter().filter(|uid| !may_run(uid) && !shutdown.is_cancelled())
        {
            devices.release(uid);
        }

        let status = assignments.node.as_ref().and_then(|node| node.status.as_ref());
        if let Some(capacity) = status.and_then(|status| status.capacity.as_ref()) {
            devices.forget_abandoned(|name| {
                capacity.get(name).is_some_and(|amount| amount.0 != "0")
                    || unfinished().any(|pod| wanted_resources(pod).contains(&name))
            });
        }
    }

    /// Adds the plugins' resources to the node's status, and records an event for each that differs
    /// from `known`, which it updates.
    pub(super) fn add_devices(&self, status: &mut NodeStatus, known: &mut Amounts, at: Timestamp) {
        let amounts = self.inner.devices.amounts();
        for (name, amount) in &amounts {
            for (list, count) in
                [(&mut status.capacity, amount.capacity), (&mut status.allocatable, amount.healthy)]
            {
                list.get_or_insert_default().insert(name.clone(), Quantity(count.to_string()));
            }

            let Some((warning, reason, message)) = news(name, known.get(name), amount) else {
                continue;
            };
            let node = Some(self.inner.config.node_name.clone());
            let regarding = ObjectReference {
                api_version: Some("v1".to_owned()),
                kind: Some("Node".to_owned()),
                name: node.clone(),
                uid: node,
                ..ObjectReference::default()
            };
            let (reason, cause) = (reason.into(), None);
            let event = NodeEvent { regarding, warning, reason, message, cause, at };
            self.inner.report_queue.put(Report::Event(Box::new(event)));
        }
        *known = amounts;
    }
}

/// The event for a changed amount: whether it is a warning, its reason and its message.
fn news(name: &str, old: Option<&Amount>, new: &Amount) -> Option<(bool, &'static str, String)> {
    let Amount { capacity, healthy, has_plugin } = *new;
    if !has_plugin {
        let message = format!("The device plugin of {name} has ended; no new pod gets its devices");
        return old.is_some_and(|old| old.has_plugin && old.capacity > 0).then_some((
            true,
            "DevicePluginLost",
            message,
        ));
    }

    let is_worse = healthy < capacity || old.is_some_and(|old| capacity < old.capacity);
    let reason = if is_worse { "DevicesUnavailable" } else { "DevicesAvailable" };
    let message = format!("The node has {capacity} of {name}, and {healthy} are healthy");
    // A plugin may offer kinds of which the node has never had one.
    let is_news = old.map_or(capacity > 0, |old| old != new && old.capacity.max(capacity) > 0);
    is_news.then_some((is_worse, reason, message))
}
