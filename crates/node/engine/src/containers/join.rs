//! Networks that a container joins or leaves after it was created, whether it runs or not.

use std::sync::Arc;

use http::StatusCode;
use k8s_openapi::api::core::v1::Pod;
use pontoon_agent::follow_mirror;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::names;
use pontoon_docker_types::networks::builtin;
use pontoon_model::names::{ANNOTATION_DOCKER_NAME, ANNOTATION_NETWORKS};
use serde_json::Value;

use super::applied::is_seen;
use super::connections::Connections;
use super::find::find;
use super::found::FoundContainer;
use super::mirror::mirror_of;
use super::record::{ContainerRecord, RunPod};
use super::request::ContainerRequest;
use super::table::DockerContainer;
use crate::engine::Engine;
use crate::host::OwnPodRequest;
use crate::networks::{EndpointBody, KnownNetwork};

/// Finds a container that can change its networks.
pub async fn find_for_network(engine: &Engine, wanted: &str) -> DockerResult<Arc<DockerContainer>> {
    match find(engine, wanted).await? {
        FoundContainer::Own(container) => Ok(container),
        FoundContainer::Other(other) => Err(DockerError::new(
            StatusCode::FORBIDDEN,
            format!(
                "container {} belongs to a service; use `docker service update --network-add` or `--network-rm`",
                other.name
            ),
        )),
    }
}

/// Whether `name` is the network's name or ID.
fn names_network(name: &str, network: &KnownNetwork) -> bool {
    let is_default = name == "default" && network.builtin == Some(builtin::BRIDGE);
    is_default
        || [&network.name, &network.id, &network.meta.name].iter().any(|known| *known == name)
}

/// Connects a container with a network. `endpoint` has its settings there.
pub async fn join(
    engine: &Engine,
    container: &Arc<DockerContainer>,
    network: &KnownNetwork,
    endpoint: Value,
) -> DockerResult<()> {
    let _guard = container.actions.lock().await;
    let record = container.record();
    let (request, mode) = (&record.request, record.request.host().network_mode);
    let node = engine.host.node_name();
    let is_fixed = [builtin::HOST, builtin::NONE].iter().any(|one| one.is_local(&mode, &node));
    if is_fixed || mode.starts_with("container:") {
        let why = format!("a container with the network {mode} cannot have others");
        return Err(DockerError::new(StatusCode::FORBIDDEN, why));
    }
    let is_first = names_network(&mode, network);
    let has_joined = request.endpoints.keys().any(|name| names_network(name, network));
    if has_joined || (is_first && !request.has_left) {
        return Err(DockerError::new(
            StatusCode::FORBIDDEN,
            format!(
                "endpoint with name {} already exists in network {}",
                record.name, network.name
            ),
        ));
    }
    // Its other networks may be gone. That counts only when it starts.
    Connections::default()
        .add(engine, &record, &network.id, EndpointBody::parse(&endpoint)?)
        .await?;
    let mut request = ContainerRequest::clone(request);
    let name = if is_first { mode } else { network.name.clone() };
    request.endpoints.insert(name, endpoint);
    write(engine, container, record, request).await
}

/// Disconnects a container from the network `wanted`, which may be unknown.
pub async fn leave(
    engine: &Engine,
    container: &Arc<DockerContainer>,
    wanted: &str,
    network: Option<&KnownNetwork>,
) -> DockerResult<()> {
    let is_meant = |name: &str| network.map_or(name == wanted, |known| names_network(name, known));
    let _guard = container.actions.lock().await;
    let record = container.record();
    let mut request = ContainerRequest::clone(&record.request);
    let before = request.endpoints.len();
    request.endpoints.retain(|name, _| !is_meant(name));
    let is_first = is_meant(&request.host().network_mode);
    if request.endpoints.len() == before && (!is_first || request.has_left) {
        return Err(DockerError::internal(format!(
            "container {} is not connected to network {}",
            container.id,
            network.map_or(wanted, |known| &known.name)
        )));
    }
    request.has_left |= is_first;
    write(engine, container, record, request).await
}

/// Changes the networks of the present run and of those that follow.
async fn write(
    engine: &Engine,
    container: &Arc<DockerContainer>,
    mut record: ContainerRecord,
    request: ContainerRequest,
) -> DockerResult<()> {
    record.request = Arc::new(request);
    reconnect(engine, &container.id, &record).await?;
    container.note(|newest| newest.request = record.request);
    container.save().await
}

/// Gives the present run, if there is one, the name and the networks in this record.
pub(super) async fn reconnect(
    engine: &Engine,
    id: &str,
    record: &ContainerRecord,
) -> DockerResult<()> {
    let Some(run) = record.run.pod.as_ref().filter(|_| record.run.is_active()) else {
        return Ok(());
    };
    let agent = engine.agent().await?;
    let present = agent.local_runs().change(&run.name, |_| ());
    let connections = Connections::of(engine, record, present.as_deref()).await?;
    let Some(present) = present else { return Ok(()) };
    let mirror = request_addresses(engine, &present, &connections).await?;
    let changed = {
        let _starts = engine.containers.lock_starts();
        let networking = connections.networking(engine, &agent, (id, record))?;
        agent.local_runs().change(&run.name, |pod| {
            let annotations = pod.metadata.annotations.get_or_insert_default();
            annotations.insert(ANNOTATION_DOCKER_NAME.to_owned(), record.name.clone());
            if let Some(networking) = networking.filter(|new| new.shares.is_none()) {
                networking.write(pod);
            }
            if let Some(mirror) = mirror {
                follow_mirror(pod, &mirror);
            }
        })
    };
    if let Some(changed) = changed {
        // Otherwise the agent goes on trying.
        is_seen(&agent, &changed).await;
    }
    Ok(())
}

/// Has a manager change the cluster's networks of a running pod. Returns its mirror; `None` if
/// these networks stay as they are.
async fn request_addresses(
    engine: &Engine,
    pod: &Pod,
    connections: &Connections,
) -> DockerResult<Option<Pod>> {
    let wanted = (!connections.requests.is_empty()).then(|| names::text(&connections.requests));
    let mut mirror = mirror_of(pod);
    let annotations = mirror.metadata.annotations.get_or_insert_default();
    if annotations.get(ANNOTATION_NETWORKS) == wanted.as_ref() {
        return Ok(None);
    }
    annotations.remove(ANNOTATION_NETWORKS);
    annotations.extend(wanted.clone().map(|text| (ANNOTATION_NETWORKS.to_owned(), text)));
    let identity = RunPod::mirror(pod.metadata.name.as_deref().unwrap_or_default());
    let changes = vec![(ANNOTATION_NETWORKS.to_owned(), wanted)];
    // The node may create the mirror at the same time.
    match engine.write_mirror(OwnPodRequest::Create(Box::new(mirror))).await {
        Err(error) if error.status != StatusCode::SERVICE_UNAVAILABLE => {
            let annotate = OwnPodRequest::Annotate { pod: identity, annotations: changes };
            let changed = engine.write_mirror(annotate).await;
            let is_missing = |other: &DockerError| other.status == StatusCode::NOT_FOUND;
            changed.map(Some).map_err(|other| if is_missing(&other) { error } else { other })
        }
        created => created.map(Some),
    }
}
