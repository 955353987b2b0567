//! Evicts the pods of a cordoned node, as an operation that the leader runs. It reads what is left
//! in every round, so a new leader only does the rest.

mod primaries;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http::StatusCode;
use k8s_openapi::api::core::v1::{Node, Pod};
use pontoon_admin_types::cluster::nodes::DrainedNode;
use pontoon_apiserver::{EvictOptions, ListOptions, Objects};
use pontoon_cluster::rpc::RpcError;
use pontoon_diagnosis::words::text;
use pontoon_index::availability::{is_cordoned, is_evictable};
use pontoon_model::pod_state::PodExt;
use pontoon_model::selector::FieldSelector;
use pontoon_model::status::Status;
use pontoon_operations::{OperationRun, ReportStep, StoredOperation, follow, perform, unfinished};
use pontoon_rbac::Identity;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

/// A leader of an older protocol would never run a stored drain.
const STORED_DRAIN_PROTOCOL: u32 = 11;
/// How often the remaining pods are listed.
const EVICTION_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a disruption budget has refused an eviction.
const REFUSED_INTERVAL: Duration = Duration::from_secs(2);
/// How long the node may keep all of its remaining pods.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(300);

/// Evicts all pods of a node except for those of DaemonSets, and waits until they are deleted.
#[derive(Debug, Serialize, Deserialize)]
pub struct DrainNode {
    pub(super) node: String,
    /// Who asked for the drain. Admission and the history see this user.
    user: String,
    groups: Vec<String>,
}

/// The objects as a client's request sees them. The caller checks the user's roles.
pub(super) fn objects_of(objects: &Objects, user: Identity) -> Objects {
    objects.as_user(Arc::new(user)).for_client(Arc::default())
}

pub(super) async fn evictable_pods(objects: &Objects, node: &str) -> Result<Vec<Pod>, Status> {
    let fields = Some(FieldSelector::equal("spec.nodeName", node));
    let options = ListOptions { fields, ..ListOptions::default() };
    let mut pods = objects.list_as::<Pod>(None, &options).await?;
    pods.retain(is_evictable);
    Ok(pods)
}

impl DrainNode {
    pub(super) fn new(node: &str, user: &Identity) -> Self {
        Self { node: node.to_owned(), user: user.user.clone(), groups: user.groups.clone() }
    }

    /// Submits the drain unless one is running, and waits for it.
    pub(super) async fn perform(
        self,
        objects: &Objects,
        report: Arc<ReportStep>,
    ) -> Result<DrainedNode, RpcError> {
        let store = objects.store();
        if store.protocol() < STORED_DRAIN_PROTOCOL {
            return self.evict_all(objects, &*report).await;
        }
        let running = unfinished::<Self>(store).await?;
        let same = running.into_iter().find(|(_, other)| other.node == self.node);
        match same {
            Some((id, _)) => follow::<Self>(store, &id, &*report).await,
            None => perform(store, objects, self, report).await,
        }
    }

    async fn evict_all(
        &self,
        objects: &Objects,
        report: &ReportStep,
    ) -> Result<DrainedNode, RpcError> {
        let Self { node, user, groups } = self;
        let user = Identity { user: user.clone(), groups: groups.clone(), ..Identity::default() };
        // Users can't write a pair.
        let own_objects = objects;
        let objects = &objects_of(objects, user);
        let mut least = usize::MAX;
        let mut deadline = Instant::now() + EVICTION_TIMEOUT;
        let mut last_step = String::new();
        loop {
            // Activating the node cancels its drain.
            let drained = is_cordoned(&objects.get_as::<Node>(None, node).await?);
            let remaining = evictable_pods(objects, node).await?;
            if !drained || remaining.is_empty() {
                return Ok(DrainedNode { node: node.clone(), drained });
            }
            if remaining.len() < least {
                least = remaining.len();
                deadline = Instant::now() + EVICTION_TIMEOUT;
            }

            let mut primaries = Box::pin(primaries::move_away(own_objects, node)).await?;
            let mut refusal = None;
            for pod in remaining.iter().filter(|pod| !pod.is_terminating()) {
                let own = match primaries.remove(text(&pod.metadata.uid)) {
                    Some(why) => Some(why),
                    None => evict(objects, pod).await?,
                };
                refusal = refusal.or(own);
            }
            let step = describe_step(remaining.len(), refusal.as_deref());
            if Instant::now() >= deadline {
                return Err(RpcError::conflict(format!(
                    "{node} still has pods, and none were evicted in the last five minutes: {step}"
                )));
            }
            if step != last_step {
                report(step.clone());
                last_step = step;
            }
            sleep(if refusal.is_some() { REFUSED_INTERVAL } else { EVICTION_INTERVAL }).await;
        }
    }
}

fn describe_step(remaining: usize, refusal: Option<&str>) -> String {
    let pods = if remaining == 1 { "pod" } else { "pods" };
    let refusal = refusal.map(|why| format!("; {why}")).unwrap_or_default();
    format!("waiting for {remaining} {pods} to stop{refusal}")
}

/// Evicts a pod. Returns the reason if its disruption budget doesn't allow that now.
async fn evict(objects: &Objects, pod: &Pod) -> Result<Option<String>, Status> {
    let namespace = text(&pod.metadata.namespace);
    let name = text(&pod.metadata.name);
    match objects.evict(namespace, name, &EvictOptions::default()).await {
        Ok(evicted) => objects.record_drain(&evicted).await,
        // The pod was deleted after it was listed.
        Err(status) if status.is_not_found() => {}
        Err(status) if status.code == StatusCode::TOO_MANY_REQUESTS.as_u16() => {
            let cause = status.details.as_ref().and_then(|details| details.causes.first());
            let why = cause.map_or(&status.message, |cause| &cause.message);
            return Ok(Some(format!("pod {namespace}/{name} cannot be evicted yet: {why}")));
        }
        Err(status) => return Err(status),
    }
    Ok(None)
}

impl StoredOperation for DrainNode {
    const KIND: &'static str = "node-drain";
    type Host = Objects;
    type Output = DrainedNode;

    fn title(&self, _: &Objects) -> String {
        format!("drain node {}", self.node)
    }

    fn run<'a>(
        &'a self,
        objects: &'a Objects,
        run: &'a OperationRun,
    ) -> BoxFuture<'a, Result<DrainedNode, RpcError>> {
        Box::pin(self.evict_all(objects, &*run.report))
    }
}
