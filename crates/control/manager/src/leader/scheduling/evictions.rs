//! Evictions by the scheduler: preemption by pods of a higher priority, and rebalancing, which
//! moves pods to better nodes. It begins with those whose node cannot run their image.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use pontoon_apiserver::{DeleteOptions, EvictOptions, Patch, WrittenPart};
use pontoon_backoff::Schedule;
use pontoon_cache::Key;
use pontoon_controllers::EventType;
use pontoon_controllers::rebalancing::{movable_pods, will_be_replaced, would_be_scheduled_again};
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource;
use pontoon_scheduler::{Move, Preemption, Victim, preempt, rebalance};
use serde_json::json;
use tokio::time::Instant;

use super::events::{reference, scheduler_event};
use super::waiting::is_pending;
use super::{PodKey, Scheduling, catch_panic};

/// How often running pods are rebalanced.
pub(super) const REBALANCE_INTERVAL: Duration = Duration::from_secs(10);
/// The pauses while that moves none.
pub(super) const REBALANCE_BACKOFF: Schedule =
    Schedule::new(REBALANCE_INTERVAL.saturating_mul(2), Duration::from_secs(300));
/// The pause after a change of a node, if pods may be waiting on nodes that cannot run them.
const FOREIGN_PAUSE: Duration = Duration::from_secs(1);

impl Scheduling {
    /// Preemption: evicts pods of lower priority, so that these unschedulable pods can run.
    pub(super) async fn preempt(&mut self, mut pods: Vec<Arc<Pod>>) {
        // They may have been deleted or bound during the round.
        pods.retain(|pod| {
            let (meta, cache) = (&pod.metadata, self.leader.view.read());
            let newest = cache
                .get::<Pod>(meta.namespace.as_deref(), meta.name.as_deref().unwrap_or_default());
            newest.is_some_and(|newest| newest.metadata.uid == meta.uid && is_pending(newest))
        });
        if !self.can_preempt || pods.is_empty() {
            return;
        }
        let budgets: Vec<Arc<PodDisruptionBudget>> =
            self.leader.view.read().list::<PodDisruptionBudget>(None).cloned().collect();
        let Some(found) = catch_panic(|| preempt(&mut self.snapshot, &pods, &budgets)) else {
            tracing::error!(
                "the preemption of pods panicked; it stays off while this manager leads"
            );
            self.can_preempt = false;
            // The panic may have left the snapshot inconsistent.
            return self.rebuild();
        };
        let found = pods.iter().zip(found);
        let kept = join_all(found.map(|(pod, found)| self.make_room(pod, found))).await;
        for (namespace, name) in kept.into_iter().flatten() {
            // The snapshot counts the pod as terminating.
            let pod = self.leader.view.read().get::<Pod>(Some(&namespace), &name).cloned();
            if let Some(pod) = pod {
                self.upsert_pod(&pod);
            }
        }
    }

    /// Evicts the victims, and notes in the pod's status for which node it waits, if any. Returns
    /// the victims that could not be evicted.
    async fn make_room(&self, pod: &Pod, found: Option<Preemption>) -> Vec<PodKey> {
        let preemptor = pod.metadata.uid.as_deref().unwrap_or_default();
        let Some(Preemption { node, victims }) = found else {
            if self.has_lost_nomination(pod) {
                self.nominate(pod, None).await;
            }
            return Vec::new();
        };
        let node = &node;
        let evictions = victims.iter().map(|victim| async move {
            let options = EvictOptions {
                delete: DeleteOptions { uid: Some(victim.uid.clone()), ..DeleteOptions::default() },
                reason: "PreemptionByScheduler",
                message: "default-scheduler: preempting to accommodate a higher priority pod"
                    .to_owned(),
                overrides_budget: true,
            };
            let message = format!("Preempted by pod {preemptor} on node {node}");
            self.evict(victim, options, "Preempted", message).await
        });
        let outcomes = join_all(evictions).await;
        self.nominate(pod, Some(node)).await;
        let is_kept = |(victim, is_evicted): (Victim, bool)| {
            (!is_evicted).then_some((victim.namespace, victim.name))
        };
        victims.into_iter().zip(outcomes).filter_map(is_kept).collect()
    }

    /// Whether the pod's `nominatedNodeName` is a node on which no room is reserved for it any
    /// more.
    fn has_lost_nomination(&self, pod: &Pod) -> bool {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        let nominated = pod.status.as_ref().and_then(|s| s.nominated_node_name.as_deref());
        nominated.is_some_and(|node| !node.is_empty())
            && !self.snapshot.is_nominated(namespace, name)
    }

    /// Writes the node for which a pod waits to its status.
    async fn nominate(&self, pod: &Pod, node: Option<&str>) {
        let (namespace, name) = (pod.metadata.namespace.as_deref(), pod.metadata.name.as_deref());
        let name = name.unwrap_or_default();
        let status = json!({"nominatedNodeName": node});
        let patch = Patch::Merge(json!({"metadata": {"uid": pod.metadata.uid}, "status": status}));
        self.patch(Key::new(resource::PODS, namespace, name), patch, WrittenPart::Status).await;
    }

    /// Evicts a pod, and records an event. Returns false if the pod stays.
    async fn evict(
        &self,
        pod: &Victim,
        options: EvictOptions,
        reason: &'static str,
        message: String,
    ) -> bool {
        let (namespace, name, uid) = (pod.namespace.clone(), pod.name.clone(), pod.uid.clone());
        let leader = Arc::clone(&self.leader);
        let write = async move {
            let evicted = leader.objects.evict(&namespace, &name, &options).await;
            match evicted {
                Ok(object) => leader.view.apply_written(object),
                // It is gone, or another pod has its name.
                Err(status) if status.is_not_found() || status.is_conflict() => return Ok(()),
                Err(status) => {
                    let error = status.message;
                    tracing::debug!(namespace, pod = name, error, "cannot evict a pod");
                    return Err((namespace, name));
                }
            }
            let event = scheduler_event(EventType::Normal, reason, message);
            leader.recorder.record(reference(namespace, name, uid), event);
            Ok(())
        };
        self.held.run(Box::pin(write)).await
    }

    /// A node has changed, so rebalance the pods soon.
    pub(super) fn rebalance_soon(&mut self) {
        self.rebalance_pause.reset();
        let may_wait = self.snapshot.nodes_with_foreign_images().is_empty();
        let pause = if may_wait { REBALANCE_INTERVAL } else { FOREIGN_PAUSE };
        self.rebalance_at = self.rebalance_at.min(Instant::now() + pause);
    }

    /// Moves a few pods to better nodes.
    pub(super) async fn rebalance(&mut self) {
        self.rebalance_at = Instant::now() + REBALANCE_INTERVAL;
        if self.evict_from_foreign_nodes().await {
            return;
        }
        let movable = movable_pods(Timestamp::now(), &self.leader.view.read());
        let Some(pods) = movable else { return };
        let has_moved = self.move_pods(&pods).await;
        let pause = if has_moved {
            self.rebalance_pause.reset();
            REBALANCE_INTERVAL
        } else {
            self.rebalance_pause.next_exact_delay()
        };
        self.rebalance_at = Instant::now() + pause;
    }

    /// Evicts the pods that wait on a node for whose architecture their image has no version, if
    /// their replacements will get another. Returns whether there were any.
    async fn evict_from_foreign_nodes(&self) -> bool {
        let pods: Vec<Arc<Pod>> = {
            let cache = self.leader.view.read();
            let nodes = self.snapshot.nodes_with_foreign_images();
            let pods = nodes.into_iter().flat_map(|node| cache.pods_on(node));
            pods.filter(|pod| self.snapshot.is_on_foreign_node(pod))
                .filter(|pod| would_be_scheduled_again(&cache, pod))
                .cloned()
                .collect()
        };

        let evictions = pods.into_iter().map(|pod| async move {
            let node = pod.node_name().unwrap_or_default();
            let message = format!(
                "Evicted from node {node}, because its image has no version for that architecture"
            );
            let victim = Victim {
                namespace: pod.metadata.namespace.clone().unwrap_or_default(),
                name: pod.metadata.name.clone().unwrap_or_default(),
                uid: pod.metadata.uid.clone().unwrap_or_default(),
            };
            let options = EvictOptions {
                delete: DeleteOptions { uid: Some(victim.uid.clone()), ..DeleteOptions::default() },
                reason: "UnsupportedPlatform",
                message: message.clone(),
                overrides_budget: false,
            };
            self.evict(&victim, options, "UnsupportedPlatform", message).await
        });
        join_all(evictions).await.contains(&true)
    }

    /// Evicts those pods whose replacements will run on better nodes, if their disruption budgets
    /// allow that. Returns whether there were any.
    async fn move_pods(&self, pods: &[Arc<Pod>]) -> bool {
        let seed = rand::random();
        let Some(mut moves) = catch_panic(|| rebalance(&self.snapshot, pods, seed)) else {
            tracing::error!("rebalancing the pods panicked");
            return false;
        };
        moves.retain(|moved| will_be_replaced(&self.leader.view.read(), moved));
        let evictions = moves.into_iter().map(|moved| async move {
            let Move { namespace, name, uid, from, to } = moved;
            let message = format!("Evicted from node {from}, because node {to} has more room");
            let options = EvictOptions {
                delete: DeleteOptions { uid: Some(uid.clone()), ..DeleteOptions::default() },
                reason: "Rebalancing",
                message: message.clone(),
                overrides_budget: false,
            };
            let pod = Victim { namespace, name, uid };
            self.evict(&pod, options, "Rebalanced", message).await
        });
        join_all(evictions).await.contains(&true)
    }
}
