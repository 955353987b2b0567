//! The list `pods`.

use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod, PodSpec};
use pontoon_cache::{CachedObject, Key};
use pontoon_controllers::volumes::claims_used_by;
use pontoon_diagnosis::pod::{PodCase, memory_limit};
use pontoon_diagnosis::words::{cut, seconds};
use pontoon_diagnosis::workload;
use pontoon_diagnosis::{Finding, Show, State};
use pontoon_model::pod_state::{PodExt, PodPhase};
use pontoon_model::resource::{DAEMON_SETS, NETWORKS, PERSISTENT_VOLUME_CLAIMS};
use pontoon_model::{docker, networks, pod_resources, volumes};
use pontoon_scheduler::Resources;

use super::context::{Context, Rows, printed};
use super::moves;
use crate::fields::{Fields, PodFacts, PodFields, Ref};
use crate::row::{List, Row, docker_title, id_of};
use crate::words::ITEMS_MAX;

pub(super) fn rows(context: &Context, key: &Key, entry: &CachedObject) -> Option<Rows> {
    let pod = entry.get::<Pod>()?;
    let mut case = PodCase::new(pod, context.warnings, &context.clock)?;
    recall_failures(&mut case, context, key, entry);
    let spec = case.spec;
    let findings = case.findings();
    let (statuses, init_containers) = (case.statuses(), spec.init_containers.as_deref());
    let names = |containers: &[Container]| {
        Vec::from_iter(containers.iter().take(ITEMS_MAX).map(|container| container.name.clone()))
    };
    let is_ready = |container: &&Container| {
        statuses.iter().any(|status| status.name == container.name && status.ready)
    };
    let last_end = |status: &ContainerStatus| {
        seconds(&status.last_state.as_ref()?.terminated.as_ref()?.finished_at)
    };
    let fields = PodFields {
        app: Ref(workload::app_of(context.cache, key, entry.meta()), docker_title(entry.meta())),
        node: pod.node_name().map(str::to_owned),
        ready: spec.containers.iter().filter(is_ready).count(),
        containers: names(&spec.containers),
        init_containers: names(init_containers.unwrap_or_default()),
        restarts: statuses.iter().map(|status| i64::from(status.restart_count)).sum(),
        restarted: statuses.iter().filter_map(|status| last_end(status)).max(),
        ip: pod.address().map(str::to_owned),
        cpu: None,
        memory: None,
        memory_limit: memory_limit_of(spec),
        facts: facts(context, &case, entry, &findings),
    };
    let title = title(&case, entry);
    let moved = moves::row(context, key, entry, &fields, title.as_deref());
    let status = status(&case, entry, &findings);
    let row = Row::new(List::Pods, key, &status, Fields::Pod(Box::new(fields))).titled(title);
    Some(Rows { own: vec![row.created(entry.meta()).finish(findings)], moved })
}

/// Takes from the pod's former row when its failures began. A row has that until the pod is fine.
fn recall_failures(case: &mut PodCase, context: &Context, key: &Key, entry: &CachedObject) {
    let Some(row) = context.tables.row(List::Pods, &id_of(key)) else { return };
    let Fields::Pod(former) = &row.fields else { return };
    if former.facts.uid != entry.meta().uid {
        return;
    }
    case.known_failure = former.facts.first_failure.filter(|_| case.is_task);
    let had_recovered = row.findings.is_empty() && former.restarts > 0;
    case.relapse = if had_recovered { case.last_end() } else { former.facts.relapse };
}

/// The name of a container, or of a task: its service with its slot, or else with its node.
fn title(case: &PodCase, entry: &CachedObject) -> Option<String> {
    let name = docker_title(entry.meta())?;
    if !case.is_task {
        return Some(name);
    }
    let place = docker::task_slot(&case.pod.metadata).or(case.pod.node_name())?;
    Some(cut(&format!("{name}.{place}")))
}

/// The sum of the limits, if all containers have one.
fn memory_limit_of(spec: &PodSpec) -> Option<i64> {
    let mut containers = pod_resources::lasting_containers(spec);
    containers.try_fold(0_i64, |sum, container| Some(sum.saturating_add(memory_limit(container)?)))
}

/// The status of `kubectl get pods`, or a task's state in `docker service ps`.
fn status(case: &PodCase, entry: &CachedObject, findings: &[Finding]) -> String {
    let phase = case.pod.phase();
    let is_running = |status: &&ContainerStatus| {
        status.state.as_ref().is_some_and(|state| state.running.is_some())
    };
    let containers = case.pod.status.iter().flat_map(|all| all.container_statuses.iter().flatten());
    let runs = phase == PodPhase::Running
        && containers.filter(is_running).count() == case.spec.containers.len();
    let worst = findings.iter().min_by_key(|finding| finding.state);
    let word = match worst {
        // The printer needs the JSON decoded, which takes longer than all the rest.
        None if runs => "Running",
        _ if !case.is_task => return printed(entry, "Status").unwrap_or_else(|| phase.to_string()),
        _ if phase == PodPhase::Succeeded => "Complete",
        _ if case.pod.is_terminating() => "Shutdown",
        _ if runs => "Running",
        _ if case.pod.node_name().is_none() => "Pending",
        Some(worst) if worst.state == State::Failing => match worst.evidence.show {
            Show::Image | Show::Yaml => "Rejected",
            Show::Log => "Failed",
            _ if phase == PodPhase::Failed => "Failed",
            _ => "Preparing",
        },
        _ => "Preparing",
    };
    word.to_owned()
}

fn facts(
    context: &Context,
    case: &PodCase,
    entry: &CachedObject,
    findings: &[Finding],
) -> PodFacts {
    let (pod, meta) = (case.pod, entry.meta());
    let (namespace, is_finished) = (meta.namespace.as_deref(), pod.is_finished());
    let worst = findings.iter().min_by_key(|finding| finding.state);
    let requests = Resources::of_pod(case.spec);
    let claim = |name: String| Key::new(PERSISTENT_VOLUME_CLAIMS, namespace, &name);
    let claims = match pod.node_name() {
        Some(_) => claims_used_by(context.cache, pod),
        None => volumes::claim_names(pod).collect(),
    };
    let attachments = networks::attachments(&meta.annotations).into_iter().filter(|_| !is_finished);
    let replacer = meta.controller().filter(|controller| controller.kind != DAEMON_SETS.kind);
    PodFacts {
        uid: meta.uid.clone(),
        is_finished,
        has_succeeded: pod.phase() == PodPhase::Succeeded,
        is_ready: pod.is_ready(),
        requests: (requests.cpu_millis, requests.memory_bytes),
        claims: claims.into_iter().map(claim).collect(),
        networks: attachments
            .map(|one| Key::new(NETWORKS, Some(&one.namespace), &one.network))
            .collect(),
        has_local_volume: !is_finished && docker::local_volume(&pod.metadata).is_some(),
        trouble: worst.and_then(|worst| case.trouble(worst)),
        first_failure: worst.and_then(|worst| case.first_failure(worst)),
        relapse: case.relapse.filter(|_| worst.is_some()),
        replacer: replacer.map(|controller| controller.uid.clone()),
        lost_at: case.lost_at(),
        deleted_at: seconds(&pod.metadata.deletion_timestamp)
            .map(|at| at.saturating_sub(pod.metadata.deletion_grace_period_seconds.unwrap_or(0))),
    }
}
