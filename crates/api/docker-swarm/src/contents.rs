//! `/secrets` and `/configs`: content that services mount as files. The objects are Secrets and
//! ConfigMaps with one key. They can also be changed in place: the services that use them restart.

use std::sync::Arc;

use http::{Method, Response, StatusCode};
use jiff::Timestamp;
use pontoon_apiserver::{WriteOptions, WrittenPart};
use pontoon_cache::{Cache, CachedObject};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::call::{DockerCall, Routed};
use pontoon_docker_types::contents::{
    ContentBody, check_template, content, new_object, set_content,
};
use pontoon_docker_types::error::{DockerError, DockerResult, invalid};
use pontoon_docker_types::filters::Filters;
use pontoon_docker_types::lookup::{self, LookupCandidate};
use pontoon_docker_types::names::{Labels, set_annotation, set_labels, shown_labels, shown_name};
use pontoon_docker_types::spec::ReferenceKind;
use pontoon_docker_types::{engine, id, respond};
use pontoon_http::Body;
use pontoon_model::names::{ANNOTATION_DOCKER_UPDATED, ANNOTATION_TEMPLATING, NAMESPACE_DEFAULT};
use pontoon_model::object::Object;
use pontoon_services::{delete, workloads};
use serde::Serialize;
use serde_json::{Value, json};

use crate::host::ClusterAccess;
use crate::server::SwarmServer;
use crate::version::{self, VersionView};

const FILTERS: &[&str] = &["id", "label", "name", "names"];

/// Routes the requests below `/secrets` or `/configs`.
pub(crate) async fn route(
    server: &SwarmServer,
    call: &mut DockerCall,
    kind: ReferenceKind,
) -> Routed {
    let segments = call.segments.clone();
    let path: Vec<&str> = segments.iter().map(String::as_str).collect();
    match (&call.method, path.get(1..)?) {
        (&Method::GET, []) => Some(list(server, call, kind).await),
        (&Method::POST, ["create"]) => Some(create(server, call, kind).await),
        (&Method::GET, [wanted]) => Some(inspect(server, wanted, kind).await),
        (&Method::DELETE, [wanted]) => Some(remove(server, wanted, kind).await),
        (&Method::POST, [wanted, "update"]) => Some(update(server, wanted, call, kind).await),
        _ => None,
    }
}

/// Docker's JSON for a secret or config.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ContentView {
    #[serde(rename = "ID")]
    id: String,
    version: VersionView,
    created_at: String,
    updated_at: String,
    spec: ContentSpecView,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ContentSpecView {
    name: String,
    labels: Labels,
    /// In base64; not for secrets.
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    templating: Option<Value>,
}

impl ContentView {
    /// Describes an object; `None` if it does not have the key with the content.
    fn new(kind: ReferenceKind, object: &Object) -> DockerResult<Option<Self>> {
        let Some(data) = content(kind, &object.value().map_err(DockerError::internal)?) else {
            return Ok(None);
        };
        let meta = &object.meta;
        let created_at = engine::time(meta.creation_timestamp);
        let updated_at = meta.annotations.get(ANNOTATION_DOCKER_UPDATED).cloned();
        Ok(Some(Self {
            id: id::from_uid(&meta.uid).unwrap_or_default(),
            version: VersionView { index: meta.resource_version },
            updated_at: updated_at.unwrap_or_else(|| created_at.clone()),
            created_at,
            spec: ContentSpecView {
                name: shown_name(meta),
                labels: shown_labels(meta),
                data: (kind == ReferenceKind::Config).then_some(data),
                templating: meta
                    .annotations
                    .get(ANNOTATION_TEMPLATING)
                    .map(|name| json!({"Name": name})),
            },
        }))
    }
}

/// Whether Docker's clients see this object as a secret or config.
pub(crate) fn is_content(kind: ReferenceKind, object: &Object) -> bool {
    object.meta.namespace.as_deref() == Some(NAMESPACE_DEFAULT)
        && object.value().is_ok_and(|value| content(kind, &value).is_some())
}

/// The objects that can be secrets or configs.
fn entries(cache: &Cache, kind: ReferenceKind) -> impl Iterator<Item = &Arc<CachedObject>> {
    let entries = cache.entries(kind.resource(), Some(NAMESPACE_DEFAULT)).map(|(_, entry)| entry);
    entries.filter(|entry| !entry.meta().is_terminating())
}

/// Finds a secret or config by its id, its name or a prefix of its id.
fn find(cache: &Cache, wanted: &str, kind: ReferenceKind) -> DockerResult<Arc<CachedObject>> {
    let candidate = |entry: &Arc<CachedObject>| LookupCandidate {
        id: id::from_uid(&entry.meta().uid).unwrap_or_default(),
        name: shown_name(entry.meta()),
        object: Arc::clone(entry),
    };
    let found = lookup::find(kind.name(), wanted, entries(cache, kind).map(candidate))?;
    // Objects without this key belong to Kubernetes alone, such as the credentials for registries.
    match content(kind, &found.object.value().map_err(DockerError::internal)?) {
        Some(_) => Ok(found),
        None => Err(not_found(kind, wanted)),
    }
}

async fn list(
    server: &SwarmServer,
    call: &DockerCall,
    kind: ReferenceKind,
) -> DockerResult<Response<Body>> {
    let filters = Filters::parse(call.parameter("filters"), FILTERS)?;
    let access = server.host.cluster().await?;
    let is_wanted = |entry: &&Arc<CachedObject>| {
        let (meta, name) = (entry.meta(), shown_name(entry.meta()));
        let id = id::from_uid(&meta.uid).unwrap_or_default();
        filters.any("id", |prefix| id.starts_with(prefix))
            && filters.any("name", |prefix| name.starts_with(prefix))
            && filters.any("names", |wanted| name == wanted)
            && filters.labels("label", &shown_labels(meta))
    };
    let views = {
        let cache = access.view.read();
        let wanted = entries(&cache, kind).filter(is_wanted);
        let views = wanted.map(|entry| ContentView::new(kind, &entry.object));
        let mut views: Vec<ContentView> =
            views.filter_map(Result::transpose).collect::<DockerResult<_>>()?;
        views.sort_by(|a, b| a.id.cmp(&b.id));
        views
    };
    respond::json(&views)
}

async fn inspect(
    server: &SwarmServer,
    wanted: &str,
    kind: ReferenceKind,
) -> DockerResult<Response<Body>> {
    let access = server.host.cluster().await?;
    let entry = find(&access.view.read(), wanted, kind)?;
    let view = ContentView::new(kind, &entry.object)?;
    respond::json(&view.ok_or_else(|| not_found(kind, wanted))?)
}

fn not_found(kind: ReferenceKind, wanted: &str) -> DockerError {
    DockerError::not_found(format!("{} {wanted} not found", kind.name()))
}

async fn create(
    server: &SwarmServer,
    call: &mut DockerCall,
    kind: ReferenceKind,
) -> DockerResult<Response<Body>> {
    let body: ContentBody = call.json().await?;
    let access = server.host.cluster().await?;
    let mut object = new_object(kind, &body)?;
    let now = Timestamp::now().to_string();
    set_annotation(&mut object, ANNOTATION_DOCKER_UPDATED, Some(now));
    let (namespace, options) = (Some(NAMESPACE_DEFAULT), WriteOptions::by("docker"));
    let created = access.objects.create(kind.resource(), namespace, object, &options).await;
    let created = created.map_err(|status| {
        if status.is_already_exists() {
            return DockerError::conflict(format!(
                "rpc error: code = AlreadyExists desc = {} {} already exists",
                kind.name(),
                body.name
            ));
        }
        status.into()
    })?;
    let id = id::from_uid(&created.meta.uid).unwrap_or_default();
    access.view.apply_written(created);
    respond::json_with(StatusCode::CREATED, &json!({"ID": id}))
}

/// Changes the labels, and the content if the client sends new content. Docker refuses to change
/// the content, so that stacks need a new name for each version of a file.
async fn update(
    server: &SwarmServer,
    wanted: &str,
    call: &mut DockerCall,
    kind: ReferenceKind,
) -> DockerResult<Response<Body>> {
    let revision = version::parse(call, kind.name())?;
    let body: ContentBody = call.json().await?;
    let access = server.host.cluster().await?;
    let known = find(&access.view.read(), wanted, kind)?;
    let (resource, name) = (kind.resource(), known.meta().name.as_str());
    let newest = access.objects.get(resource, Some(NAMESPACE_DEFAULT), name).await?;
    let mut after = newest.value().map_err(DockerError::internal)?;
    let present = content(kind, &after).ok_or_else(|| not_found(kind, wanted))?;
    if newest.meta.resource_version != revision
        && !is_same_at(&access, kind, &newest, &present, revision).await?
    {
        return Err(version::out_of_sequence());
    }
    let templating = newest.meta.annotations.get(ANNOTATION_TEMPLATING).map(String::as_str);
    // Clients that change only the labels may leave the driver out.
    let has_other_driver = body.templating().is_some_and(|driver| Some(driver) != templating);
    if body.name != shown_name(&newest.meta) || has_other_driver {
        return Err(invalid("only updates to Labels are allowed"));
    }
    body.check_supported(kind)?;
    set_labels(&mut after, &body.labels.clone().unwrap_or_default());
    if let Some(content) = body.content(kind)?.filter(|content| *content != present) {
        set_content(kind, &mut after, &content);
        check_template(kind, &after)?;
    }
    // As in Swarm, each update is a new version.
    set_annotation(&mut after, ANNOTATION_DOCKER_UPDATED, Some(Timestamp::now().to_string()));
    let (namespace, options) = (Some(NAMESPACE_DEFAULT), WriteOptions::by("docker"));
    let written =
        access.objects.update(resource, namespace, name, after, WrittenPart::None, &options).await;
    let written = written.map_err(|status| {
        if status.is_conflict() { version::out_of_sequence() } else { status.into() }
    })?;
    access.view.apply_written(written);
    Ok(respond::empty(StatusCode::OK))
}

/// Whether the labels and the content have not changed since this revision, which the client has
/// read.
async fn is_same_at(
    access: &ClusterAccess,
    kind: ReferenceKind,
    newest: &Object,
    present: &str,
    revision: u64,
) -> DockerResult<bool> {
    let (objects, namespace) = (&access.objects, Some(NAMESPACE_DEFAULT));
    let name = &newest.meta.name;
    let read = version::object_at(objects, kind.resource(), namespace, name, revision).await?;
    let Some(read) = read.filter(|read| read.meta.uid == newest.meta.uid) else {
        return Ok(false);
    };
    let value = read.value().map_err(DockerError::internal)?;
    let has_same_labels = shown_labels(&read.meta) == shown_labels(&newest.meta);
    Ok(has_same_labels && content(kind, &value).as_deref() == Some(present))
}

async fn remove(
    server: &SwarmServer,
    wanted: &str,
    kind: ReferenceKind,
) -> DockerResult<Response<Body>> {
    let access = server.host.cluster().await?;
    let (entry, users) = {
        let cache = access.view.read();
        let entry = find(&cache, wanted, kind)?;
        let users = users(&cache, kind, &entry);
        (entry, users)
    };
    if !users.is_empty() {
        let services = if users.len() == 1 { "service" } else { "services" };
        return Err(invalid(format!(
            "{} '{}' is in use by the following {services}: {}",
            kind.name(),
            shown_name(entry.meta()),
            users.join(", ")
        )));
    }
    delete(&access, &entry).await?;
    Ok(respond::empty(StatusCode::NO_CONTENT))
}

/// The names of the services that use a secret or config.
fn users(cache: &Cache, kind: ReferenceKind, entry: &CachedObject) -> Vec<String> {
    let id = id::from_uid(&entry.meta().uid).unwrap_or_default();
    let is_used = |workload: &&Arc<CachedObject>| {
        let Some(service) = AppService::read(workload, None, cache) else { return false };
        // Sidecars refer to them by name.
        let is_same = |used_id: &String, used_name: &String| {
            *used_id == id || (used_id.is_empty() && *used_name == shown_name(entry.meta()))
        };
        service.configs().any(|container| match kind {
            ReferenceKind::Secret => {
                container.secrets.iter().any(|used| is_same(&used.secret_id, &used.secret_name))
            }
            _ => container.configs.iter().any(|used| is_same(&used.config_id, &used.config_name)),
        })
    };
    workloads(cache).filter(is_used).map(|workload| shown_name(workload.meta())).collect()
}
