//! In-place resize of a running pod: changes the limits of its cgroups. A container is restarted
//! only if its `resizePolicy` says so.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod};
use pontoon_agent_state::pod_spec::{all_containers, docker_settings, spec};
use pontoon_backoff::Schedule;
use pontoon_container::{ResourceLimits, SwapLimit};
use pontoon_model::names::ANNOTATION_CONTAINER;
use pontoon_model::pod_resources::{Amounts, RequestsOrLimits, add, amounts, format, of_pod};
use pontoon_model::pod_state::PodExt;
use tracing::debug;

use super::event_recorder::EventRecorder;
use crate::container::{ConfigError, docker, limits};
use crate::node::status::RESERVED_MEMORY;
use crate::pod::plan::is_pending;
use crate::pod::record::container_id;
use crate::pod::state::{PendingChange, PodState, SandboxState, after};
use crate::pod::status::{RESIZE_IN_PROGRESS, RESIZE_PENDING};
use crate::runtime::SandboxHandle;
use crate::shared::WorkerContext;

/// First and longest pause before the next attempt.
const BACKOFF: Schedule = Schedule::new(Duration::from_secs(1), Duration::from_secs(60));

/// A change of the pod's resources that is not completely applied.
struct Resize {
    /// The newest pod, with the requested resources.
    newest: Arc<Pod>,
    /// Whether the containers have the new resources, or get them when they restart. The pod's own
    /// cgroup is changed after that.
    has_containers: bool,
    retry_at: Timestamp,
    attempts: u32,
}

/// Resizes one pod.
pub(super) struct Resizer {
    shared: Arc<WorkerContext>,
    recorder: EventRecorder,
    resize: Option<Resize>,
}

impl Resizer {
    pub(super) fn new(shared: Arc<WorkerContext>, recorder: EventRecorder) -> Self {
        Self { shared, recorder, resize: None }
    }

    /// The newest pod with the resources that it has on the node. [`Self::resize`] changes them.
    pub(super) fn hold_resources(
        &mut self,
        pod: &Pod,
        state: &mut PodState,
        newest: Arc<Pod>,
    ) -> Arc<Pod> {
        let is_known = |resize: &&mut Resize| has_same_resources(&resize.newest, &newest);
        if let Some(resize) = self.resize.as_mut().filter(is_known) {
            resize.newest = Arc::clone(&newest);
        } else if state.sandbox != SandboxState::Ready
            || (self.resize.is_none() && has_same_resources(pod, &newest))
        {
            self.finish_resize(state);
            return newest;
        } else {
            self.resize = Some(Resize {
                newest: Arc::clone(&newest),
                has_containers: false,
                retry_at: Timestamp::MIN,
                attempts: 0,
            });
        }
        let mut held = Pod::clone(&newest);
        let spec = held.spec.get_or_insert_default();
        let containers =
            spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten());
        for container in containers {
            if let Some(present) = all_containers(pod).find(|c| c.name == container.name) {
                container.resources.clone_from(&present.resources);
            }
        }
        // This annotation has the limits for which Kubernetes has no fields.
        let annotations = pod.metadata.annotations.as_ref();
        if let Some(present) = annotations.and_then(|all| all.get(ANNOTATION_CONTAINER)) {
            let held = held.metadata.annotations.get_or_insert_default();
            held.insert(ANNOTATION_CONTAINER.to_owned(), present.clone());
        }
        Arc::new(held)
    }

    fn finish_resize(&mut self, state: &mut PodState) {
        self.resize = None;
        state.resize = None;
    }

    /// Carries out a requested change of the pod's resources. Returns when to continue.
    pub(super) async fn resize(
        &mut self,
        pod: &mut Arc<Pod>,
        state: &mut PodState,
        sandbox: Option<&dyn SandboxHandle>,
    ) -> Option<Timestamp> {
        let resize = self.resize.as_ref()?;
        if state.stop.is_some() || state.sandbox != SandboxState::Ready {
            return None;
        }
        let now = self.shared.now();
        if is_pending(resize.retry_at, now) {
            return Some(resize.retry_at);
        }
        let (newest, has_containers) = (Arc::clone(&resize.newest), resize.has_containers);
        let result = if has_containers {
            self.resize_sandbox(pod, state, sandbox).await
        } else {
            self.resize_containers(pod, state, sandbox, &newest).await
        };
        let Err(problem) = result else {
            self.finish_resize(state);
            let message = "Pod resize completed".to_owned();
            self.recorder.normal(pod, None, "ResizeCompleted", message);
            return None;
        };
        debug!(reason = problem.reason, why = problem.message, "a resize is not complete");
        if !problem.reason.is_empty() && state.resize.as_ref() != Some(&problem) {
            let reason = if problem.reason == "Error" { "ResizeError" } else { "ResizeDeferred" };
            self.recorder.warn(pod, None, reason, problem.message.clone());
        }
        state.resize = Some(problem);
        let resize = self.resize.as_mut()?;
        resize.retry_at = after(now, BACKOFF.delay(resize.attempts));
        resize.attempts = resize.attempts.saturating_add(1);
        Some(resize.retry_at)
    }

    /// Gives the containers the newest resources, if the node has room for them, and then the
    /// sandbox.
    async fn resize_containers(
        &mut self,
        pod: &mut Arc<Pod>,
        state: &mut PodState,
        sandbox: Option<&dyn SandboxHandle>,
        newest: &Arc<Pod>,
    ) -> Result<(), PendingChange> {
        check_room(&self.shared, pod, newest)?;
        let present = Arc::clone(pod);
        let pids = self.shared.config.pod_pids_limit;
        let pod_limits = |pod: &Pod| limits::pod_limits(pod, pids).map_err(|e| failure(&e));
        // While containers have new and old limits, the sandbox has the higher ones.
        let higher = limits::higher(&pod_limits(&present)?, &pod_limits(newest)?);
        set_limits(sandbox, None, higher, None).await?;
        let mut restarts = Vec::new();
        for container in all_containers(newest) {
            let tracked = state.container(&container.name);
            if !tracked.is_running() {
                continue;
            }
            let before = all_containers(&present).find(|c| c.name == container.name);
            if before.is_some_and(|before| must_restart(before, container)) {
                restarts.push(container.name.clone());
                continue;
            }
            // Set the limits even if the container seems to have them: an earlier attempt may have
            // failed half-way.
            let id = container_id(&container.name, tracked.restarts);
            let changed = changed_limits(&present, newest, before, container, pids);
            let (limits, swap) = changed.map_err(|e| failure(&e))?;
            set_limits(sandbox, Some(&id), limits, swap).await?;
        }
        for name in restarts {
            state.container_mut(&name).kill_reason =
                Some(format!("Container {name} resize requires restart"));
        }
        *pod = Arc::clone(newest);
        if let Some(resize) = &mut self.resize {
            resize.has_containers = true;
            resize.attempts = 0;
        }
        self.resize_sandbox(pod, state, sandbox).await
    }

    /// Gives the sandbox its new limits, once no container has the old ones.
    async fn resize_sandbox(
        &self,
        pod: &Pod,
        state: &PodState,
        sandbox: Option<&dyn SandboxHandle>,
    ) -> Result<(), PendingChange> {
        let mut containers = state.containers.values();
        if containers.any(|state| state.is_running() && state.kill_reason.is_some()) {
            let (reason, message) = ("", String::new());
            return Err(PendingChange { condition: RESIZE_IN_PROGRESS, reason, message });
        }
        let pids = self.shared.config.pod_pids_limit;
        let limits = limits::pod_limits(pod, pids).map_err(|e| failure(&e))?;
        set_limits(sandbox, None, limits, None).await
    }
}

/// Changes the limits of a container, or of the sandbox.
async fn set_limits(
    sandbox: Option<&dyn SandboxHandle>,
    container: Option<&str>,
    limits: ResourceLimits,
    swap: Option<SwapLimit>,
) -> Result<(), PendingChange> {
    let Some(sandbox) = sandbox else { return Ok(()) };
    sandbox.set_limits(container, limits, swap).await.map_err(|e| failure(&e))
}

/// Checks that the node has what the pod requests in addition.
fn check_room(shared: &WorkerContext, pod: &Pod, newest: &Pod) -> Result<(), PendingChange> {
    let requests = |pod: &Pod| of_pod(spec(pod), RequestsOrLimits::Requests);
    let (wanted, present) = (requests(newest), requests(pod));
    let mut used = Amounts::new();
    for other in shared.assignments.borrow().pods.values() {
        if !other.is_finished() && other.metadata.uid != pod.metadata.uid {
            add(&mut used, &allocated(other));
        }
    }
    let memory = i128::from(shared.node_memory_bytes) - i128::from(RESERVED_MEMORY);
    let cpu = i128::from(shared.node_cpu_millis) * 1_000_000;
    for (name, capacity) in [("cpu", cpu), ("memory", memory * 1_000_000_000)] {
        let amount = |amounts: &Amounts| amounts.get(name).copied().unwrap_or(0);
        let (wanted, used) = (amount(&wanted), amount(&used));
        if wanted <= amount(&present) || wanted.saturating_add(used) <= capacity {
            continue;
        }
        let [wanted_text, used_text, capacity_text] =
            [wanted, used, capacity].map(|amount| format(name, amount));
        let (reason, message) = if wanted > capacity {
            let message = format!(
                "Node didn't have enough capacity: {name}, requested: {wanted_text}, capacity: {capacity_text}"
            );
            ("Infeasible", message)
        } else {
            let message = format!(
                "Node didn't have enough resource: {name}, requested: {wanted_text}, used: {used_text}, capacity: {capacity_text}"
            );
            ("Deferred", message)
        };
        return Err(PendingChange { condition: RESIZE_PENDING, reason, message });
    }
    Ok(())
}

fn failure(error: &dyn std::fmt::Display) -> PendingChange {
    let (condition, reason) = (RESIZE_IN_PROGRESS, "Error");
    PendingChange { condition, reason, message: error.to_string() }
}

fn has_same_resources(a: &Pod, b: &Pod) -> bool {
    let of_docker = |pod: &Pod| {
        docker_settings(pod)
            .map(|settings| (settings.pids_limit, settings.memory_and_swap, settings.run))
    };
    all_containers(a).map(|c| &c.resources).eq(all_containers(b).map(|c| &c.resources))
        && of_docker(a) == of_docker(b)
}

/// The new limits of a running container, and its new swap limit if that changes.
fn changed_limits(
    present: &Pod,
    newest: &Pod,
    before: Option<&Container>,
    container: &Container,
    pids_max: Option<u64>,
) -> Result<(ResourceLimits, Option<SwapLimit>), ConfigError> {
    let mut limits = limits::container_limits(container)?;
    let (Some(old), Some(new)) = (docker_settings(present), docker_settings(newest)) else {
        return Ok((limits, None));
    };
    let memory = before.map(limits::container_limits).transpose()?;
    let memory = memory.and_then(|limits| limits.memory_bytes);
    let swap = docker::change_limits((&old, memory), &new, pids_max, &mut limits);
    Ok((limits, swap))
}

/// The resources that the node has allocated to a pod: those that it has reported, or else those
/// that the pod requests.
fn allocated(pod: &Pod) -> Amounts {
    let mut spec = spec(pod).clone();
    let status = pod.status.as_ref();
    let statuses = status.map(|status| {
        let init = status.init_container_statuses.iter().flatten();
        init.chain(status.container_statuses.iter().flatten()).collect::<Vec<_>>()
    });
    let containers = spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten());
    for container in containers {
        let reported = statuses.iter().flatten().find(|status| status.name == container.name);
        if let Some(requests) = reported.and_then(|status| status.allocated_resources.clone()) {
            container.resources.get_or_insert_default().requests = Some(requests);
        }
    }
    of_pod(&spec, RequestsOrLimits::Requests)
}

/// Whether the container's `resizePolicy` requires a restart for one of the changed resources.
fn must_restart(before: &Container, after: &Container) -> bool {
    let amount = |container: &Container, name: &str| {
        let resources = container.resources.clone().unwrap_or_default();
        let of = |list| amounts(list).get(name).copied();
        (of(resources.requests.as_ref()), of(resources.limits.as_ref()))
    };
    let mut policies = after.resize_policy.iter().flatten();
    policies.any(|policy| {
        let name = policy.resource_name.as_str();
        policy.restart_policy == "RestartContainer" && amount(before, name) != amount(after, name)
    })
}
