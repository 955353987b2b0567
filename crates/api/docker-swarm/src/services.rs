//! `/services`: Docker's services. Each is a workload, such as a Deployment, and a Service of
//! Kubernetes. Workloads that were created with `kubectl` are listed as services, too.

mod view;
mod write;

use std::sync::Arc;

use http::{Method, Response, StatusCode};
use pontoon_apiserver::ClientRequest;
use pontoon_cache::{Cache, CachedObject};
use pontoon_docker_types::call::{DockerCall, Routed, complete};
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::filters::Filters;
use pontoon_docker_types::{respond, spec};
use pontoon_http::Body;
use pontoon_services::{FoundService, find, workloads};

use crate::server::SwarmServer;
use crate::tasks::{DESCRIBED_AT_ONCE, TaskCounts, TaskService, of_service, task_logs};
pub(crate) use view::DockerServiceView;

const FILTERS: &[&str] = &["id", "label", "mode", "name", "runtime"];

pub(crate) async fn route(
    server: &SwarmServer,
    call: &mut DockerCall,
    admission: &Arc<ClientRequest>,
) -> Routed {
    let segments = call.segments.clone();
    let path: Vec<&str> = segments.iter().map(String::as_str).collect();
    match (&call.method, path.as_slice()) {
        (&Method::GET, ["services"]) => Some(list(server, call).await),
        (&Method::POST, ["services", "create"]) => {
            Some(write::create(server, call, admission).await)
        }
        (&Method::GET, ["services", id]) => Some(inspect(server, id, call).await),
        (&Method::DELETE, ["services", id]) => Some(remove(server, id).await),
        (&Method::POST, ["services", id, "update"]) => {
            Some(write::update(server, id, call, admission).await)
        }
        (&Method::GET, ["services", id, "logs"]) => Some(logs(server, id, call).await),
        _ => None,
    }
}

async fn list(server: &SwarmServer, call: &DockerCall) -> DockerResult<Response<Body>> {
    let filters = Filters::parse(call.parameter("filters"), FILTERS)?;
    let has_status = call.flag("status");
    let access = server.host.cluster().await?;
    let all: Vec<Arc<CachedObject>> = workloads(&access.view.read()).cloned().collect();
    let mut views: Vec<DockerServiceView> = Vec::new();
    for some in all.chunks(DESCRIBED_AT_ONCE) {
        let cache = access.view.read();
        views.extend(some.iter().filter_map(|workload| {
            let found = FoundService::of(&cache, workload);
            let mut view = DockerServiceView::new(&found, &cache)?;
            if !matches(&view, &filters) {
                return None;
            }
            view.service_status = has_status.then(|| count_tasks(&cache, &found, &view));
            Some(view)
        }));
    }
    views.sort_by(|a, b| a.id.cmp(&b.id));
    respond::json(&views)
}

fn matches(view: &DockerServiceView, filters: &Filters) -> bool {
    let spec = &view.spec;
    filters.any("id", |prefix| view.id.starts_with(prefix))
        && filters.any("name", |prefix| spec.name.starts_with(prefix))
        && filters.any("mode", |mode| mode == spec.mode.name())
        && filters.any("runtime", |runtime| runtime == "container")
        && filters.labels("label", &spec.labels)
}

fn count_tasks(cache: &Cache, found: &FoundService, view: &DockerServiceView) -> TaskCounts {
    let service = TaskService::new(cache, &found.workload).map(Arc::new);
    let tasks = service.map(|service| of_service(cache, &service)).unwrap_or_default();
    TaskCounts::new(&tasks, view.spec.mode.tasks_at_once())
}

async fn inspect(
    server: &SwarmServer,
    wanted: &str,
    call: &DockerCall,
) -> DockerResult<Response<Body>> {
    let access = server.host.cluster().await?;
    let view = {
        let cache = access.view.read();
        DockerServiceView::new(&find(&cache, wanted)?, &cache)
    };
    let mut view = view.ok_or_else(|| not_found(wanted))?;
    if call.flag("insertDefaults") {
        spec::insert_defaults(&mut view.spec);
    }
    respond::json(&view)
}

fn not_found(wanted: &str) -> DockerError {
    DockerError::not_found(format!("service {wanted} not found"))
}

async fn logs(
    server: &SwarmServer,
    wanted: &str,
    call: &DockerCall,
) -> DockerResult<Response<Body>> {
    let access = server.host.cluster().await?;
    let (service, tasks) = {
        let cache = access.view.read();
        let found = find(&cache, wanted)?;
        let service = TaskService::new(&cache, &found.workload).map(Arc::new);
        let service = service.ok_or_else(|| not_found(wanted))?;
        let tasks = of_service(&cache, &service);
        (service, tasks)
    };
    task_logs(server, &access, call, tasks, Some(service))
}

async fn remove(server: &SwarmServer, wanted: &str) -> DockerResult<Response<Body>> {
    let access = server.host.cluster().await?;
    let found = find(&access.view.read(), wanted)?;
    complete(async move { Ok(pontoon_services::remove(&access, &found).await?) }).await?;
    Ok(respond::empty(StatusCode::OK))
}
