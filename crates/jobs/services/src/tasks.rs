//! Collects the tasks of a service: the current run of each of its pods, and the runs that have
//! ended.

mod state;

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::{
    ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet,
};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{Node, Pod, PodTemplateSpec};
use pontoon_cache::{Cache, CachedObject};
use pontoon_docker_types::id;
use pontoon_docker_types::names::{Labels, shown_labels, shown_name};
use pontoon_docker_types::spec::published_ports;
use pontoon_model::names::{
    ANNOTATION_PLACEMENT, ANNOTATION_RUN_TO_COMPLETION, ANNOTATION_SLOT, JOB_COMPLETION_INDEX,
    LABEL_CONTROLLER_REVISION_HASH, LABEL_POD_INDEX, LABEL_POD_TEMPLATE_HASH,
};
use pontoon_model::task_id::task_id;
use pontoon_model::task_record::TaskRecord;
use pontoon_model::task_runs;

pub use self::state::{DesiredState, TaskState, TaskStatus, container_status};
use crate::{FoundService, is_service};

/// A task: one run of the container of a pod.
#[derive(Clone, Debug)]
pub struct Task {
    pub id: String,
    pub service: Arc<TaskService>,
    pub source: TaskSource,
    /// The slot, which is the task's number among the replicas; 0 without one.
    pub slot: u64,
    /// How often the container was restarted in its pod before this run.
    pub run: u32,
    /// The name of its node.
    pub node: Option<String>,
    pub status: TaskStatus,
    /// Whether it was created from the service's current specification.
    pub is_current: bool,
}

/// The service of a task.
#[derive(Clone, Debug)]
pub struct TaskService {
    pub workload: Arc<CachedObject>,
    pub id: String,
    pub name: String,
    pub labels: Labels,
    /// Whether its tasks run until they complete.
    pub is_job: bool,
    pub is_global: bool,
    /// Whether it has a port on all nodes.
    pub is_published: bool,
}

impl TaskService {
    pub fn new(cache: &Cache, workload: &Arc<CachedObject>) -> Option<Self> {
        let meta = workload.meta();
        let found = FoundService::of(cache, workload);
        let ports = found.service().map(published_ports).unwrap_or_default();
        Some(Self {
            workload: Arc::clone(workload),
            id: id::from_uid(&meta.uid)?,
            name: shown_name(meta),
            labels: shown_labels(meta),
            is_job: workload.get::<Job>().is_some()
                || workload.get::<CronJob>().is_some()
                || meta.annotations.contains_key(ANNOTATION_RUN_TO_COMPLETION),
            is_global: workload.get::<DaemonSet>().is_some(),
            is_published: !ports.is_empty(),
        })
    }
}

/// The object from which a task is described.
#[derive(Clone, Debug)]
pub enum TaskSource {
    /// The current run of a pod.
    Pod(Arc<Pod>),
    /// A run that has ended.
    Record(Arc<TaskRecord>),
}

/// The tasks of a service.
pub fn of_service(cache: &Cache, service: &Arc<TaskService>) -> Vec<Task> {
    let current = CurrentTemplate::of(cache, &service.workload);
    let task = |pod: Arc<Pod>| {
        let run = task_runs::present(&pod);
        let (node, mut status) = (node_of(&pod), state::of_pod(&pod, service.is_job));
        if service.is_global
            && let Some(node) = node.as_ref().and_then(|name| cache.get::<Node>(None, name))
        {
            status.follow_node(&pod, node);
        }
        Some(Task {
            id: task_id(pod.metadata.uid.as_deref()?, run)?,
            run,
            service: Arc::clone(service),
            slot: slot(&pod, service).unwrap_or(0),
            node,
            status,
            is_current: current.has_made(&pod),
            source: TaskSource::Pod(pod),
        })
    };
    let mut tasks: Vec<Task> =
        pods(cache, &service.workload).into_iter().filter_map(task).collect();
    if !service.is_global && !service.is_job {
        assign_slots(&mut tasks);
    }
    let ended = ended(cache, service, &current);
    // The last run of a pod is recorded before the pod is gone.
    let recorded: BTreeSet<&str> = ended.iter().map(|task| task.id.as_str()).collect();
    tasks.retain(|task| !recorded.contains(task.id.as_str()));
    tasks.extend(ended);
    tasks
}

/// The service of a pod: the workload that controls it, or controls its controller.
pub fn workload_of<'c>(cache: &'c Cache, pod: &Pod) -> Option<&'c Arc<CachedObject>> {
    let owners = pod.metadata.owner_references.as_deref().unwrap_or_default();
    let owner = owners.iter().find(|owner| owner.controller == Some(true))?;
    let (_, owner) = cache.by_uid(&owner.uid)?;
    let workload = match owner.controller() {
        Some(uid) => cache.by_uid(uid)?.1,
        None => owner,
    };
    is_service(workload).then_some(workload)
}

/// The pods of a workload.
fn pods(cache: &Cache, workload: &CachedObject) -> Vec<Arc<Pod>> {
    let uid = &workload.meta().uid;
    let of = |uid: &str| cache.controlled::<Pod>(uid).cloned().collect::<Vec<_>>();
    let sets = cache.controlled::<ReplicaSet>(uid).map(|set| set.metadata.uid.clone());
    let jobs = cache.controlled::<Job>(uid).map(|job| job.metadata.uid.clone());
    let indirect = sets.chain(jobs).flatten().flat_map(|uid| of(&uid));
    of(uid).into_iter().chain(indirect).collect()
}

/// The node of a pod. Before a pod of a global service is bound, its node affinity names the node.
/// Clients count the nodes only once, when they see the first tasks.
fn node_of(pod: &Pod) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    spec.node_name.clone().or_else(|| {
        let affinity = spec.affinity.as_ref()?.node_affinity.as_ref()?;
        let selector = affinity.required_during_scheduling_ignored_during_execution.as_ref()?;
        let field = selector.node_selector_terms.first()?.match_fields.as_ref()?.first()?;
        field.values.as_ref()?.first().cloned()
    })
}

/// The slot of a pod among the replicas of its workload.
fn slot(pod: &Pod, service: &TaskService) -> Option<u64> {
    if service.workload.get::<StatefulSet>().is_some() {
        // The pods of a StatefulSet are numbered from 0.
        let index: u64 = pod.metadata.labels.as_ref()?.get(LABEL_POD_INDEX)?.parse().ok()?;
        return index.checked_add(1);
    }
    let annotations = pod.metadata.annotations.as_ref()?;
    let slot = annotations.get(ANNOTATION_SLOT).or_else(|| annotations.get(JOB_COMPLETION_INDEX));
    slot?.parse().ok()
}

/// Gives tasks without a slot the smallest free ones, in the order of their creation, because
/// clients count the slots. Only pods of workloads that were created with `kubectl` have no slot.
fn assign_slots(tasks: &mut [Task]) {
    let mut used: BTreeSet<u64> = tasks.iter().map(|task| task.slot).collect();
    let mut without_slot: Vec<&mut Task> = tasks.iter_mut().filter(|task| task.slot == 0).collect();
    without_slot.sort_by_key(|task| {
        let is_leaving = task.status.desired == DesiredState::Shutdown;
        let TaskSource::Pod(pod) = &task.source else { return (is_leaving, None, None) };
        let created = pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
        (is_leaving, created, pod.metadata.name.clone())
    });
    let mut next = 1;
    for task in without_slot {
        while !used.insert(next) {
            next += 1;
        }
        task.slot = next;
    }
}

/// The runs of a service's containers that have ended.
fn ended(cache: &Cache, service: &Arc<TaskService>, current: &CurrentTemplate) -> Vec<Task> {
    let task = |record: &Arc<TaskRecord>| {
        let spec = &record.spec;
        Some(Task {
            id: task_id(&spec.pod_uid, spec.run)?,
            run: spec.run,
            service: Arc::clone(service),
            slot: spec.slot.map_or(0, u64::from),
            node: spec.node_name.clone(),
            status: state::of_record(spec, service.is_job),
            is_current: spec.template_hash.as_ref().is_some_and(|hash| current.has_hash(hash)),
            source: TaskSource::Record(Arc::clone(record)),
        })
    };
    let uid = service.workload.meta().uid.as_str();
    // The records of a scheduled service are owned by its Jobs.
    let jobs = cache.controlled::<Job>(uid).filter_map(|job| job.metadata.uid.as_deref());
    let owners = std::iter::once(uid).chain(jobs);
    owners.flat_map(|uid| cache.controlled::<TaskRecord>(uid)).filter_map(task).collect()
}

/// Which pods were created from the current template of their workload.
enum CurrentTemplate {
    /// The pods whose label has one of these values.
    Labelled(&'static str, Vec<String>),
    /// All pods: the workload has no versions.
    All,
}

impl CurrentTemplate {
    fn of(cache: &Cache, workload: &CachedObject) -> Self {
        let meta = workload.meta();
        if let Some(deployment) = workload.get::<Deployment>() {
            let sets = cache.controlled::<ReplicaSet>(&meta.uid).filter(|set| {
                let template = set.spec.template.as_ref();
                template.is_some_and(|template| is_same(template, &deployment.spec.template))
            });
            let hash = |set: &Arc<ReplicaSet>| {
                set.metadata.labels.as_ref()?.get(LABEL_POD_TEMPLATE_HASH).cloned()
            };
            return Self::Labelled(LABEL_POD_TEMPLATE_HASH, sets.filter_map(hash).collect());
        }
        // The controller has not seen the newest template yet.
        let is_behind = |observed: Option<i64>| observed.unwrap_or(0) < meta.generation;
        if let Some(set) = workload.get::<StatefulSet>() {
            let status = set.status.as_ref();
            let is_behind = is_behind(status.and_then(|status| status.observed_generation));
            let newest = status.and_then(|status| status.update_revision.clone());
            let newest = newest.filter(|_| !is_behind).into_iter().collect();
            return Self::Labelled(LABEL_CONTROLLER_REVISION_HASH, newest);
        }
        if let Some(set) = workload.get::<DaemonSet>() {
            let status = set.status.as_ref();
            let is_behind = is_behind(status.and_then(|status| status.observed_generation));
            let revisions = cache.controlled::<ControllerRevision>(&meta.uid);
            let newest = revisions.max_by_key(|revision| revision.revision).and_then(|revision| {
                revision.metadata.labels.as_ref()?.get(LABEL_CONTROLLER_REVISION_HASH).cloned()
            });
            let newest = newest.filter(|_| !is_behind).into_iter().collect();
            return Self::Labelled(LABEL_CONTROLLER_REVISION_HASH, newest);
        }
        Self::All
    }

    fn has_made(&self, pod: &Pod) -> bool {
        match self {
            Self::All => true,
            Self::Labelled(label, _) => {
                let hash = pod.metadata.labels.as_ref().and_then(|labels| labels.get(*label));
                hash.is_some_and(|hash| self.has_hash(hash))
            }
        }
    }

    fn has_hash(&self, hash: &str) -> bool {
        match self {
            Self::All => true,
            Self::Labelled(_, hashes) => hashes.iter().any(|current| current == hash),
        }
    }
}

/// Whether two templates create equal pods. Ignores the hash, which only the ReplicaSet's template
/// has, and the placement: a change of the placement replaces only the pods that do not meet it.
fn is_same(of_set: &PodTemplateSpec, of_deployment: &PodTemplateSpec) -> bool {
    let labels = |template: &PodTemplateSpec| {
        let labels = template.metadata.as_ref().and_then(|meta| meta.labels.clone());
        let mut labels = labels.unwrap_or_default();
        labels.remove(LABEL_POD_TEMPLATE_HASH);
        labels
    };
    let annotations = |template: &PodTemplateSpec| {
        let annotations = template.metadata.as_ref().and_then(|meta| meta.annotations.clone());
        let mut annotations = annotations.unwrap_or_default();
        annotations.remove(ANNOTATION_PLACEMENT);
        annotations
    };
    of_set.spec == of_deployment.spec
        && labels(of_set) == labels(of_deployment)
        && annotations(of_set) == annotations(of_deployment)
}
