//! Networks that exist only on a worker. Only managers can write objects, so the worker sends its
//! requests to a manager, which lets it create and delete only its own networks.

use pontoon_cache::{Cache, Key};
use pontoon_docker_swarm::ClusterAccess;
use pontoon_docker_types::error::{DockerError, DockerResult, HostFuture};
use pontoon_docker_types::networks::own_name;
use pontoon_engine::networks::KnownNetwork;
use pontoon_model::docker::docker_name;
use pontoon_model::names::{
    ANNOTATION_DOCKER_LABELS, ANNOTATION_DOCKER_NAME, ANNOTATION_DOCKER_UPDATED, NAMESPACE_DEFAULT,
};
use pontoon_model::networks::DRIVER_BRIDGE;
use pontoon_model::object::{Meta, Object};
use pontoon_model::resource::NETWORKS;
use serde::Deserialize;
use serde_json::{Value, json};

use super::delete_object;
use crate::host::OwnNetworkRequest;
use crate::swarm_view::usable;

/// The maximum number of networks of a worker.
const NETWORKS_MAX: usize = 256;
/// The annotations that a worker can set.
const ANNOTATIONS: [&str; 3] =
    [ANNOTATION_DOCKER_LABELS, ANNOTATION_DOCKER_NAME, ANNOTATION_DOCKER_UPDATED];

/// Handles the request of a worker. Returns the listed networks, or the new one.
///
/// # Errors
/// If the network is not the worker's own, or cannot be written.
pub(crate) fn handle_network_request<'a>(
    access: &'a ClusterAccess,
    node: &'a str,
    request: OwnNetworkRequest,
) -> HostFuture<'a, Vec<Value>> {
    Box::pin(async move {
        match request {
            OwnNetworkRequest::List => {
                let cache = access.view.read();
                let objects = usable(&cache, node).map(Object::value);
                objects.collect::<Result<_, _>>().map_err(DockerError::internal)
            }
            OwnNetworkRequest::Create(network) => {
                if of_node(&access.view.read(), node) >= NETWORKS_MAX {
                    let why = format!("a worker can have {NETWORKS_MAX} networks at most");
                    return Err(DockerError::bad_request(why));
                }
                let (network, name) = own(node, &network)?;
                let created =
                    pontoon_services::networks::create(access, NAMESPACE_DEFAULT, network, &name)
                        .await?;
                Ok(vec![created.value().map_err(DockerError::internal)?])
            }
            OwnNetworkRequest::Delete { name, uid } => {
                let key = Key::new(NETWORKS, Some(NAMESPACE_DEFAULT), &name);
                let entry = access.view.read().entry(&key).cloned();
                let network = entry.as_ref().and_then(|entry| KnownNetwork::of(&entry.object));
                let found = network.filter(|network| {
                    network.meta.uid == uid && network.spec.node_name.as_deref() == Some(node)
                });
                match found {
                    Some(network) => delete_object(access, &network).await.map(|()| Vec::new()),
                    None => Err(DockerError::not_found(format!("network {name} not found"))),
                }
            }
        }
    })
}

fn of_node(cache: &Cache, node: &str) -> usize {
    usable(cache, node).filter(|object| !object.field("spec.nodeName").is_empty()).count()
}

/// Builds the network from the worker's request, and returns it with its name in Docker. Keeps only
/// the fields that a worker may set.
fn own(node: &str, sent: &Value) -> DockerResult<(Value, String)> {
    let metadata = Meta::deserialize(&sent["metadata"])
        .map_err(|error| DockerError::bad_request(format!("metadata: {error}")))?;
    let name = docker_name(&metadata.name, Some(&metadata.annotations)).to_owned();
    let annotations = metadata.annotations.iter();
    let annotations: Value = annotations
        .filter(|(annotation, _)| ANNOTATIONS.contains(&annotation.as_str()))
        .map(|(annotation, text)| (annotation.clone(), json!(text)))
        .collect();
    let mut spec = sent["spec"].clone();
    let Some(members) = spec.as_object_mut() else {
        return Err(DockerError::bad_request("the network has no specification"));
    };
    members.remove("vni");
    members.insert("driver".to_owned(), json!(DRIVER_BRIDGE));
    members.insert("nodeName".to_owned(), json!(node));
    let object_name = own_name(node, &name);
    let metadata = json!({
        "name": object_name, "namespace": NAMESPACE_DEFAULT, "annotations": annotations,
    });
    Ok((json!({"metadata": metadata, "spec": spec}), name))
}
