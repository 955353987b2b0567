//! What happens to the pods of a node that does not respond, unless they have a toleration of their
//! own. The cluster acts at once where that costs nothing, and waits where it would destroy work.
//!
//! A stateless pod is *stranded* at first: its ReplicaSet starts another one, and evicts it only
//! when that is ready. A node that returns before keeps it.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, Pod, Taint, Toleration};
use pontoon_cache::{Cache, CacheChange, CachedObject, time};
use pontoon_model::docker::{self, TaskRestartCondition, TaskRestartPolicy};
use pontoon_model::names::{
    self, ANNOTATION_RESTART, ANNOTATION_WAIT_FOR_NODE, LABEL_HOSTNAME, NAMESPACE_SYSTEM,
};
use pontoon_model::node_state::NodeExt;
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource;
use pontoon_model::settings::{FAILOVER_DELAY, FAILOVER_GRACE_PERIOD, NODE_MONITOR_GRACE_PERIOD};
use pontoon_scheduler::{TaintEffect, Tolerance};

use crate::fencing;
use crate::task_history::workload_of;

/// The default toleration of the taint `not-ready`. It is longer than a restart of the daemon,
/// during which pods keep running.
pub(crate) const NOT_READY_SECONDS: i64 = 30;

/// How long a pod stays at least if no other node can or may run it (decision 25).
const FENCING_SECONDS: i64 = 300;

/// How a pod leaves a node that does not respond.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Policy {
    /// It is evicted at once.
    Evict,
    /// It is stranded at once, and evicted when it is replaced, or after the grace period.
    Replace,
    /// It is evicted after the grace period, but not before this number of seconds.
    Wait(i64),
    /// It stays with its node.
    Stay,
}

fn policy(cache: &Cache, pod: &Pod) -> Policy {
    if fencing::stays_with_node(cache, pod) || volume_left_behind(cache, pod).is_some() {
        Policy::Stay
    } else if fencing::is_tied_to_node(cache, pod) || !fencing::may_be_replaced(cache, pod) {
        Policy::Wait(FENCING_SECONDS)
    } else if fencing::runs_once(cache, pod) {
        // Its node has stopped it.
        Policy::Evict
    } else if !is_stateless(pod) {
        Policy::Wait(0)
    } else if may_hinder_replacement(pod) {
        Policy::Evict
    } else {
        Policy::Replace
    }
}

/// Whether an operator may act on the pod's readiness, while the cluster itself leaves the pod on a
/// node that does not respond. The tasks of Docker services have no operators.
pub(crate) fn needs_grace_period(cache: &Cache, pod: &Pod) -> bool {
    let labels = pod.metadata.labels.as_ref();
    let is_task = labels.is_some_and(|all| all.contains_key(names::LABEL_DOCKER_SERVICE));
    if is_task || !pod.is_active() {
        return false;
    }

    let unreachable = Taint { key: names::TAINT_UNREACHABLE.to_owned(), ..Taint::default() };
    let outlasts_it = |seconds: i64| seconds >= cache.setting(NODE_MONITOR_GRACE_PERIOD);
    matches!(policy(cache, pod), Policy::Wait(_) | Policy::Stay)
        || toleration(pod, &unreachable).is_some_and(|seconds| seconds.is_none_or(outlasts_it))
}

/// Whether the pod is one of several equal ones that run without end.
fn is_stateless(pod: &Pod) -> bool {
    let mut owners = pod.metadata.owner_references.iter().flatten();
    let kinds = [resource::REPLICA_SETS, resource::REPLICATION_CONTROLLERS];
    let restart: Option<TaskRestartPolicy> =
        docker::annotation(pod.metadata.annotations.as_ref(), ANNOTATION_RESTART);
    let controller = owners.find(|owner| owner.controller == Some(true));
    controller
        .is_some_and(|of| kinds.iter().any(|kind| kind.is_meant_by(&of.api_version, &of.kind)))
        && restart.is_none_or(|restart| restart.condition != TaskRestartCondition::None)
}

/// Whether the pod's anti-affinity may keep its replacement from other nodes, such as those of its
/// zone, or its affinity may tie that to this node.
fn may_hinder_replacement(pod: &Pod) -> bool {
    let affinity = pod.spec.as_ref().and_then(|spec| spec.affinity.as_ref());
    let rules = affinity.and_then(|affinity| affinity.pod_anti_affinity.as_ref());
    let terms = rules.and_then(|r| r.required_during_scheduling_ignored_during_execution.as_ref());
    let ties = affinity.and_then(|affinity| affinity.pod_affinity.as_ref());
    ties.is_some_and(|r| r.required_during_scheduling_ignored_during_execution.is_some())
        || terms.into_iter().flatten().any(|term| term.topology_key != LABEL_HOSTNAME)
}

/// The volume that a task would not have on another node, unless its service accepts that.
/// A node that was removed may join again with its volumes.
pub(crate) fn volume_left_behind(cache: &Cache, pod: &Pod) -> Option<String> {
    let host_path = || crate::volumes::pin_of(cache, pod)?.data.pop_first();
    let volume = docker::local_volume(&pod.metadata).or_else(host_path)?;
    // The task of a global service has no successor on another node.
    let (_, workload) =
        workload_of(pod, cache).filter(|(key, _)| !key.is(resource::DAEMON_SETS))?;
    (pod.node_name().is_some() && waits_for_node(workload)).then_some(volume)
}

/// Whether Docker's API has drained the node. Out of service only says that it is off, as for the
/// restore of another volume.
pub(crate) fn is_drained(cache: &Cache, node: &str) -> bool {
    let mut taints = cache.node(node).into_iter().flat_map(|node| no_execute_taints(node));
    taints.any(|taint| taint.key == names::TAINT_DRAINED)
}

pub(crate) fn waits_for_node(workload: &CachedObject) -> bool {
    workload.meta().annotations.get(ANNOTATION_WAIT_FOR_NODE).is_none_or(|waits| waits != "false")
}

/// Why a pod of a node that does not respond is not replaced yet, if this module decides that.
pub(crate) fn why_it_waits(cache: &Cache, pod: &Pod) -> Option<String> {
    Some(waiting_message(pod.node_name()?, &volume_left_behind(cache, pod)?))
}

/// `docker service ps` shows its first 30 characters.
pub(crate) fn waiting_message(node: &str, volume: &str) -> String {
    format!(
        "waiting for node {node}, which has the volume {volume}; if the node is powered off for \
         good, run `{}`",
        fencing::recover_command(node)
    )
}

/// When the taints of its node evict the pod; `None` if it may stay.
pub(crate) fn eviction_time(now: Timestamp, cache: &Cache, pod: &Pod) -> Option<Timestamp> {
    let node = cache.node(pod.node_name()?)?;
    // In Kubernetes, for which tolerations are written, the taint would not exist yet.
    let is_withheld = |taint: &Taint| {
        is_about_liveness(taint) && node.is_in_grace_period() && needs_grace_period(cache, pod)
    };
    let time = |taint: &Taint| {
        let seconds = match toleration(pod, taint) {
            Some(_) if is_withheld(taint) => return None,
            Some(own) => own?,
            None if !is_about_liveness(taint) => 0,
            None => {
                let grace_period = cache.setting(FAILOVER_GRACE_PERIOD);
                delay(cache, taint).max(match policy(cache, pod) {
                    Policy::Evict => 0,
                    Policy::Replace => grace_period,
                    Policy::Wait(least) => grace_period.max(least),
                    Policy::Stay => return None,
                })
            }
        };
        after(now, cache, taint, seconds)
    };
    no_execute_taints(node).filter_map(|taint| time(&taint)).min()
}

/// From when on a pod is stranded; `None` if its node responds, or it is not stateless.
pub(crate) fn stranding_time(now: Timestamp, cache: &Cache, pod: &Pod) -> Option<Timestamp> {
    let node = cache.node(pod.node_name()?)?;
    let taints = no_execute_taints(node).filter(is_about_liveness);
    let taints = taints.filter(|taint| toleration(pod, taint).is_none());
    let time = taints.filter_map(|taint| after(now, cache, &taint, delay(cache, &taint))).min()?;
    (pod.is_active() && policy(cache, pod) == Policy::Replace).then_some(time)
}

/// The pods for which a change of a node, a workload or the settings may change these times.
pub(crate) fn affected_pods<'c>(change: &CacheChange, cache: &'c Cache) -> Vec<&'c Arc<Pod>> {
    let key = &change.key;
    let differs = |part: &dyn Fn(&CachedObject) -> bool| {
        change.old.as_deref().is_some_and(part) != change.new.as_deref().is_some_and(part)
    };
    let concerns_all = if key.is(resource::NODES) {
        let taints = |state: &Option<Arc<CachedObject>>| -> (Vec<Taint>, bool) {
            let node = state.as_ref().and_then(|state| state.get::<Node>());
            let taints = node.into_iter().flat_map(|node| no_execute_taints(node));
            (taints.collect(), node.is_some_and(|node| node.is_in_grace_period()))
        };
        let has_changed = change.liveness_changed || taints(&change.old) != taints(&change.new);
        return if has_changed { cache.pods_on(&key.name).collect() } else { Vec::new() };
    } else if key.is(resource::NAMESPACES) {
        key.name == NAMESPACE_SYSTEM
    } else {
        !key.is(resource::PODS) && differs(&|workload| !waits_for_node(workload))
    };
    if !concerns_all {
        return Vec::new();
    }
    let is_in_trouble =
        |name: &&str| cache.node(name).is_none_or(|node| no_execute_taints(node).next().is_some());
    cache.nodes_with_pods().filter(is_in_trouble).flat_map(|node| cache.pods_on(node)).collect()
}

pub(crate) fn no_execute_taints(node: &Node) -> impl Iterator<Item = Taint> {
    node.effective_taints().into_iter().filter(|t| t.effect == "NoExecute")
}

fn is_about_liveness(taint: &Taint) -> bool {
    [names::TAINT_UNREACHABLE, names::TAINT_NOT_READY].contains(&taint.key.as_str())
}

/// For how many seconds nothing happens to the pods of a node with this taint.
fn delay(cache: &Cache, taint: &Taint) -> i64 {
    let least = if taint.key == names::TAINT_NOT_READY { NOT_READY_SECONDS } else { 0 };
    cache.setting(FAILOVER_DELAY).max(least)
}

fn after(now: Timestamp, cache: &Cache, taint: &Taint, seconds: i64) -> Option<Timestamp> {
    let since = taint.time_added.as_ref().map_or(now, |added| added.0);
    let since = time::without_leap(since, cache.skipped_time.as_ref());
    since.checked_add(SignedDuration::from_secs(seconds)).ok()
}

/// For how many seconds the pod's own tolerations allow the taint: `None` if it has none for it,
/// and `Some(None)` indefinitely.
#[expect(clippy::option_option, reason = "the inner one is Kubernetes' `tolerationSeconds`")]
fn toleration(pod: &Pod, taint: &Taint) -> Option<Option<i64>> {
    let taint = pontoon_scheduler::Taint {
        key: taint.key.clone(),
        value: taint.value.clone().unwrap_or_default(),
        effect: TaintEffect::NoExecute,
    };
    let tolerates = |own: &&Toleration| Tolerance::of(own).is_some_and(|t| t.tolerates(&taint));
    let mut own = pod.spec.as_ref()?.tolerations.iter().flatten().filter(tolerates).peekable();
    own.peek()?;
    Some(own.filter_map(|own| own.toleration_seconds).min().map(|seconds| seconds.max(0)))
}
