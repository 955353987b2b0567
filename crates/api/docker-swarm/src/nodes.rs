//! `/nodes`: the nodes of the cluster, with their role, availability and labels.

mod settings;
mod view;

use std::collections::BTreeMap;
use std::sync::Arc;

use http::{Method, Response, StatusCode};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use pontoon_apiserver::{WriteOptions, WrittenPart};
use pontoon_cache::Cache;
use pontoon_docker_types::call::{DockerCall, Routed};
use pontoon_docker_types::error::{DockerError, DockerResult, HostFuture};
use pontoon_docker_types::filters::Filters;
use pontoon_docker_types::id::node_id;
use pontoon_docker_types::names::set_annotation;
use pontoon_docker_types::respond;
use pontoon_http::Body;
use pontoon_model::names::ANNOTATION_DOCKER_UPDATED;
use pontoon_model::object::Object;
use pontoon_model::resource::NODES;
use serde::Deserialize;
use serde_json::Value;

use crate::host::ClusterAccess;
use crate::server::SwarmServer;
use crate::version;
pub(crate) use settings::{Availability, NodeSettings};
pub(crate) use view::node_state;

const FILTERS: &[&str] = &["id", "label", "membership", "name", "node.label", "role"];
/// Attempts to update a Node object whose status is written at the same time.
const UPDATE_ATTEMPTS: usize = 10;

pub(crate) async fn route(server: &SwarmServer, call: &mut DockerCall) -> Routed {
    let segments = call.segments.clone();
    let path: Vec<&str> = segments.iter().map(String::as_str).collect();
    match (&call.method, path.as_slice()) {
        (&Method::GET, ["nodes"]) => Some(list(server, call).await),
        (&Method::GET, ["nodes", id]) => Some(inspect(server, id).await),
        (&Method::DELETE, ["nodes", id]) => Some(remove(server, id, call.flag("force")).await),
        (&Method::POST, ["nodes", id, "update"]) => Some(update(server, id, call).await),
        _ => None,
    }
}

async fn list(server: &SwarmServer, call: &DockerCall) -> DockerResult<Response<Body>> {
    let filters = Filters::parse(call.parameter("filters"), FILTERS)?;
    let access = server.host.cluster().await?;
    let membership = server.host.swarm_membership();
    let nodes: Vec<Value> = {
        let cache = access.view.read();
        let selected = cache.list::<Node>(None).filter(|node| matches(node, &filters));
        selected.map(|node| view::describe(node, &membership)).collect()
    };
    respond::json(&nodes)
}

/// Whether a node matches the filters. All nodes are accepted members.
fn matches(node: &Node, filters: &Filters) -> bool {
    let (id, settings) = (node_id(node).unwrap_or_default(), NodeSettings::of(node));
    let name = node.metadata.name.as_deref().unwrap_or_default();
    filters.any("id", |prefix| id.starts_with(prefix))
        && filters.any("name", |prefix| name.starts_with(prefix))
        && filters.any("role", |role| role == settings.role())
        && filters.any("membership", |membership| membership == "accepted")
        && filters.labels("node.label", &settings.labels)
        && filters.labels("label", &settings.labels)
}

async fn inspect(server: &SwarmServer, wanted: &str) -> DockerResult<Response<Body>> {
    let access = server.host.cluster().await?;
    let membership = server.host.swarm_membership();
    let node = find(&access.view.read(), &membership.node, wanted)?;
    respond::json(&view::describe(&node, &membership))
}

/// Finds a node by its id, its name or a prefix of its id. `self` is `this_node`.
fn find(cache: &Cache, this_node: &str, wanted: &str) -> DockerResult<Arc<Node>> {
    let has_name = |node: &&Arc<Node>, name: &str| node.metadata.name.as_deref() == Some(name);
    let by_id = cache.list::<Node>(None).find(|node| node_id(node).as_deref() == Some(wanted));
    let by_name = || cache.list::<Node>(None).find(|node| has_name(node, wanted));
    if let Some(node) = by_id.or_else(by_name) {
        return Ok(node.clone());
    }
    let has_prefix = |node: &&Arc<Node>| node_id(node).is_some_and(|id| id.starts_with(wanted));
    let found: Vec<&Arc<Node>> = cache.list::<Node>(None).filter(has_prefix).collect();
    match found.as_slice() {
        [node] if !wanted.is_empty() => Ok((*node).clone()),
        [_, _, ..] if !wanted.is_empty() => Err(DockerError::bad_request(format!(
            "node {wanted} is ambiguous ({} matches found)",
            found.len()
        ))),
        _ => {
            let own = cache.list::<Node>(None).find(|node| has_name(node, this_node));
            own.filter(|_| wanted == "self")
                .cloned()
                .ok_or_else(|| DockerError::not_found(format!("node {wanted} not found")))
        }
    }
}

/// The specification of a node that clients send: labels that are missing are removed.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct NodeSpecBody {
    name: Option<String>,
    labels: Option<BTreeMap<String, String>>,
    role: String,
    availability: String,
}

impl NodeSpecBody {
    fn settings(self) -> DockerResult<NodeSettings> {
        let availability = Availability::parse(&self.availability).ok_or_else(|| {
            DockerError::bad_request(format!("invalid Availability: {:?}", self.availability))
        })?;
        let is_manager = match self.role.as_str() {
            "manager" => true,
            "worker" => false,
            other => return Err(DockerError::bad_request(format!("invalid Role: {other:?}"))),
        };
        let (name, labels) = (self.name.unwrap_or_default(), self.labels.unwrap_or_default());
        Ok(NodeSettings { name, labels, availability, is_manager })
    }
}

async fn update(
    server: &SwarmServer,
    wanted: &str,
    call: &mut DockerCall,
) -> DockerResult<Response<Body>> {
    let revision = version::parse(call, "node")?;
    let settings = call.json::<NodeSpecBody>().await?.settings()?;
    let access = server.host.cluster().await?;
    let this_node = server.host.swarm_membership().node;
    let node = find(&access.view.read(), &this_node, wanted)?;
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let read = version::object_at(&access.objects, NODES, None, name, revision).await?;
    let read = read.map(|object| settings_of(&object)).transpose()?;
    let newest = settings_of(&access.objects.get(NODES, None, name).await?)?;
    if read.as_ref() != Some(&newest) {
        return Err(version::out_of_sequence());
    }
    // First, because it may be refused.
    if settings.is_manager != newest.is_manager {
        server.host.change_role(name, settings.is_manager).await?;
    }
    // As in Swarm, each update is a new version. Another role is one already.
    let others = NodeSettings { is_manager: newest.is_manager, ..settings.clone() };
    if others != newest || settings == newest {
        write(&access, name, |present| {
            // Another client may have changed them since.
            let known = NodeSettings { is_manager: present.is_manager, ..newest.clone() };
            if *present == known { Ok(settings.clone()) } else { Err(version::out_of_sequence()) }
        })
        .await?;
    }
    Ok(respond::empty(StatusCode::OK))
}

fn settings_of(object: &Object) -> DockerResult<NodeSettings> {
    let node: Node = object.typed().map_err(DockerError::internal)?;
    Ok(NodeSettings::of(&node))
}

/// Changes the settings in the Node object; `change` gets the present ones. Its status and taints
/// change often, so a conflict is only a reason to read it again.
async fn write(
    access: &ClusterAccess,
    name: &str,
    change: impl Fn(&NodeSettings) -> DockerResult<NodeSettings>,
) -> DockerResult<()> {
    for _ in 0..UPDATE_ATTEMPTS {
        let current = access.objects.get(NODES, None, name).await?;
        let settings = change(&settings_of(&current)?)?;
        let mut value = current.value().map_err(DockerError::internal)?;
        let now = Timestamp::now();
        let before = value.clone();
        settings.write_to(&mut value, now);
        pontoon_apiserver::check_node_labels(name, &value, &before)?;
        set_annotation(&mut value, ANNOTATION_DOCKER_UPDATED, Some(now.to_string()));
        let options = WriteOptions::by("docker");
        let written =
            access.objects.update(NODES, None, name, value, WrittenPart::None, &options).await;
        match written {
            Ok(object) => {
                access.view.apply_written(object);
                return Ok(());
            }
            Err(status) if status.is_conflict() => {}
            Err(status) => return Err(status.into()),
        }
    }
    Err(version::out_of_sequence())
}

/// Lets a node take itself out of service: `pause` or `drain`. Only clients of a manager end that.
///
/// # Errors
/// If the availability is another one, or the store fails.
pub fn limit_availability<'a>(
    access: &'a ClusterAccess,
    node: &'a str,
    availability: &'a str,
) -> HostFuture<'a, ()> {
    Box::pin(async move {
        let limited = Availability::parse(availability).filter(|a| *a != Availability::Active);
        let limited = limited.ok_or_else(|| {
            DockerError::bad_request(format!("a node cannot make itself {availability:?}"))
        })?;
        write(access, node, |present| {
            let is_drained = present.availability == Availability::Drain;
            let availability = if is_drained { Availability::Drain } else { limited };
            Ok(NodeSettings { availability, ..present.clone() })
        })
        .await
    })
}

async fn remove(server: &SwarmServer, wanted: &str, force: bool) -> DockerResult<Response<Body>> {
    let access = server.host.cluster().await?;
    let this_node = server.host.swarm_membership().node;
    let node = find(&access.view.read(), &this_node, wanted)?;
    let id = node_id(&node).unwrap_or_default();
    let refused = |why: &str| {
        let message = format!("rpc error: code = FailedPrecondition desc = node {id} {why}");
        Err(DockerError::bad_request(message))
    };
    if NodeSettings::of(&node).is_manager {
        return refused(
            "is a cluster manager and is a member of the raft cluster. It must be demoted to worker before removal",
        );
    }
    if node_state(&node) == "ready" && !force {
        return refused("is not down and can't be removed");
    }
    let name = node.metadata.name.as_deref().unwrap_or_default();
    server.host.remove_node(name, force).await?;
    Ok(respond::empty(StatusCode::OK))
}
