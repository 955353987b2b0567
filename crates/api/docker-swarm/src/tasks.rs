//! `/tasks`: the tasks of services. Each run of a container in a service's pod is a task.

mod logs;
mod networks;
mod view;

use std::sync::Arc;

use http::{Method, Response};
use k8s_openapi::api::core::v1::{Node, Pod};
use pontoon_cache::{Cache, CachedObject};
use pontoon_docker_types::call::{DockerCall, Routed};
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::filters::Filters;
use pontoon_docker_types::lookup::{self, LookupCandidate};
use pontoon_docker_types::{id, respond};
use pontoon_http::Body;
use pontoon_model::task_id::pod_of;
use pontoon_services::tasks::{DesiredState, TaskState, TaskStatus, workload_of};
pub(crate) use pontoon_services::tasks::{Task, TaskService, of_service};
use pontoon_services::{find as find_service, workloads};
use serde::Serialize;

use crate::server::SwarmServer;
pub(crate) use logs::task_logs;
use view::TaskView;

/// `_up-to-date` selects the tasks with the service's present specification. The command line waits
/// for these while it shows the progress of an update.
const FILTERS: &[&str] =
    &["_up-to-date", "desired-state", "id", "label", "name", "node", "runtime", "service"];
/// How many tasks or services are described while the cache is locked. The lock is released in
/// between, so that writers do not wait long.
pub(crate) const DESCRIBED_AT_ONCE: usize = 50;
/// Swarm's task states, for the filter `desired-state`.
const STATES: &[&str] = &[
    "new",
    "allocated",
    "pending",
    "assigned",
    "accepted",
    "preparing",
    "ready",
    "starting",
    "running",
    "complete",
    "shutdown",
    "failed",
    "rejected",
    "remove",
    "orphaned",
];

pub(crate) async fn route(server: &SwarmServer, call: &mut DockerCall) -> Routed {
    let segments = call.segments.clone();
    let path: Vec<&str> = segments.iter().map(String::as_str).collect();
    match (&call.method, path.as_slice()) {
        (&Method::GET, ["tasks"]) => Some(list(server, call).await),
        (&Method::GET, ["tasks", id]) => Some(inspect(server, id).await),
        (&Method::GET, ["tasks", id, "logs"]) => Some(logs(server, id, call).await),
        _ => None,
    }
}

async fn list(server: &SwarmServer, call: &DockerCall) -> DockerResult<Response<Body>> {
    let filters = Filters::parse(call.parameter("filters"), FILTERS)?;
    let states = filters.values("desired-state");
    if let Some(state) = states.into_iter().find(|state| !STATES.contains(state)) {
        let why = format!("Invalid desired-state filter: '{state}'");
        return Err(DockerError::internal(why));
    }
    let access = server.host.cluster().await?;
    let mut tasks = selected(&access.view.read(), &filters)?;
    // Clients sort by the time of creation, which has seconds, and keep this order of equal ones:
    // the present run of a container comes before those that have failed at once.
    tasks.sort_by(|a, b| b.run.cmp(&a.run).then_with(|| a.id.cmp(&b.id)));
    let mut views: Vec<TaskView> = Vec::new();
    for some in tasks.chunks(DESCRIBED_AT_ONCE) {
        let cache = access.view.read();
        views.extend(some.iter().filter_map(|task| TaskView::new(task, &cache)));
    }
    respond::json(&views)
}

/// The tasks that match the filters.
fn selected(cache: &Cache, filters: &Filters) -> DockerResult<Vec<Task>> {
    let named = filters.values("service").map(|wanted| find_service(cache, wanted));
    let named = named.collect::<DockerResult<Vec<_>>>()?;
    let workloads: Vec<_> = if named.is_empty() {
        workloads(cache).cloned().collect()
    } else {
        named.into_iter().map(|found| found.workload).collect()
    };
    let nodes = filters.values("node").map(|wanted| node_name(cache, wanted));
    let nodes = nodes.collect::<DockerResult<Vec<_>>>()?;
    let is_up_to_date = filters.values("_up-to-date").next().is_some();
    let is_selected = |task: &Task| {
        let is_on_node = || task.node.as_ref().is_some_and(|node| nodes.contains(node));
        (!is_up_to_date || task.is_current)
            && (nodes.is_empty() || is_on_node())
            && filters.any("id", |prefix| task.id.starts_with(prefix))
            && filters.any("name", |prefix| {
                name_of(task, &view::node_id(task, cache)).starts_with(prefix)
            })
            && filters.any("desired-state", |state| state == task.status.desired.name())
    };
    let services = workloads.iter().filter_map(|workload| TaskService::new(cache, workload));
    let services = services.filter(|service| {
        filters.labels("label", &service.labels)
            && filters.any("runtime", |runtime| runtime == "container")
    });
    let tasks = services.flat_map(|service| of_service(cache, &Arc::new(service)));
    Ok(tasks.filter(is_selected).collect())
}

/// The name of the node to which a client refers by ID or name.
fn node_name(cache: &Cache, wanted: &str) -> DockerResult<String> {
    let candidates = cache.list::<Node>(None).map(|node| {
        let name = node.metadata.name.clone().unwrap_or_default();
        let id = id::node_id(node).unwrap_or_default();
        LookupCandidate { id, object: name.clone(), name }
    });
    lookup::find("node", wanted, candidates)
}

/// Finds a task by its id, its name or a prefix of its id.
pub(crate) fn find(cache: &Cache, wanted: &str) -> DockerResult<Task> {
    let of_workload = |workload: &Arc<CachedObject>| {
        Some(of_service(cache, &Arc::new(TaskService::new(cache, workload)?)))
    };
    // A full ID contains the pod's uid. The pod of a task that has ended may be deleted.
    let pod = pod_of(wanted).and_then(|(uid, _)| cache.by_uid(&uid)?.1.get::<Pod>());
    let workload = pod.and_then(|pod| workload_of(cache, pod));
    let tasks = workload.and_then(of_workload).unwrap_or_default();
    if let Some(task) = tasks.into_iter().find(|task| task.id == wanted) {
        return Ok(task);
    }
    let tasks = workloads(cache).filter_map(of_workload).flatten();
    let candidate = |task: Task| LookupCandidate {
        id: task.id.clone(),
        name: name_of(&task, &view::node_id(&task, cache)),
        object: task,
    };
    lookup::find("task", wanted, tasks.map(candidate))
}

/// The name of a task: `web.1.ID`, or `web.NODE.ID` for a global service.
pub(crate) fn name_of(task: &Task, node_id: &str) -> String {
    let service = &task.service;
    let (name, id) = (&service.name, &task.id);
    if service.is_global {
        return format!("{name}.{node_id}.{id}");
    }
    format!("{name}.{}.{id}", task.slot)
}

async fn inspect(server: &SwarmServer, wanted: &str) -> DockerResult<Response<Body>> {
    let access = server.host.cluster().await?;
    let view = {
        let cache = access.view.read();
        TaskView::new(&find(&cache, wanted)?, &cache)
    };
    respond::json(&view.ok_or_else(|| DockerError::not_found(format!("task {wanted} not found")))?)
}

async fn logs(
    server: &SwarmServer,
    wanted: &str,
    call: &DockerCall,
) -> DockerResult<Response<Body>> {
    let access = server.host.cluster().await?;
    let task = find(&access.view.read(), wanted)?;
    task_logs(server, &access, call, vec![task], None)
}

/// How many tasks of a service run, as `docker service ls` shows them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct TaskCounts {
    running_tasks: u64,
    desired_tasks: u64,
    completed_tasks: u64,
}

impl TaskCounts {
    /// Counts the tasks of a service. `replicas` is how many should run at the same time; `None`
    /// for one on each node.
    pub(crate) fn new(tasks: &[Task], replicas: Option<u64>) -> Self {
        let count = |is_counted: &dyn Fn(&Task) -> bool| {
            tasks.iter().filter(|task| is_counted(task)).count() as u64
        };
        let is_wanted = |task: &Task| {
            task.status.desired != DesiredState::Shutdown
                && task.status.state != TaskState::Complete
        };
        Self {
            // A running task with an error is on a lost node.
            running_tasks: count(&|task| {
                let TaskStatus { state, error, .. } = &task.status;
                is_wanted(task) && *state == TaskState::Running && error.is_empty()
            }),
            desired_tasks: replicas.unwrap_or_else(|| count(&is_wanted)),
            completed_tasks: count(&|task| {
                task.service.is_job && task.is_current && task.status.state == TaskState::Complete
            }),
        }
    }
}
