//! Removes containers of `docker run`.

use std::sync::Arc;

use futures::FutureExt;
use http::StatusCode;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::filters::Filters;
use pontoon_model::signal::SIGKILL;
use pontoon_mounts::NamedVolumes;
use serde_json::{Value, json};

use super::found::FoundContainer;
use super::mounts::{ANONYMOUS, volumes_of};
use super::stop::end;
use super::table::DockerContainer;
use super::users::check_pods_known;
use super::{record_event, sizes};
use crate::host::PodIdentity;
use crate::server::DockerServer;
use crate::system::record_prune;

const PRUNE_FILTERS: &[&str] = &["label", "label!", "until"];

/// Removes a container. With `force`, kills it before; with `volumes`, also removes its anonymous
/// volumes.
pub(super) async fn remove(
    server: &DockerServer,
    found: &FoundContainer,
    force: bool,
    volumes: bool,
) -> DockerResult<()> {
    let container = match found {
        FoundContainer::Own(container) => container,
        FoundContainer::Other(other) if force => {
            let meta = &other.pod.metadata;
            let text = |text: &Option<String>| text.clone().unwrap_or_default();
            let pod = PodIdentity {
                namespace: text(&meta.namespace),
                name: text(&meta.name),
                uid: text(&meta.uid),
            };
            return server.host.delete_pod(&pod, Some(1)).await;
        }
        FoundContainer::Other(other) => {
            return Err(DockerError::conflict(format!(
                "the container {} belongs to the pod {}; remove its service, or use --force to have the pod replaced",
                other.name,
                other.pod.metadata.name.as_deref().unwrap_or_default()
            )));
        }
    };
    // While this is held, nobody starts the container or reads its files.
    let _guard = container.actions.lock().await;
    if container.read(|record| record.run.is_active()) {
        if !force {
            return Err(DockerError::conflict(format!(
                "You cannot remove a running container {}. Stop the container before attempting removal or force remove",
                container.id
            )));
        }
        end(server, container, None, Some(SIGKILL)).await?;
    }
    forget(server, container, volumes);
    Ok(())
}

/// Removes a stopped container from the table, unless another request has done so. Its files are
/// removed in the background.
pub(super) fn forget(server: &DockerServer, container: &Arc<DockerContainer>, volumes: bool) {
    if !server.containers.remove(container) {
        return;
    }
    record_event(server, &FoundContainer::Own(Arc::clone(container)), "destroy", &[]);
    let volumes = if volumes { volumes_of(container) } else { Vec::new() };
    if volumes.is_empty() {
        return;
    }
    let pod = container.read(|record| record.run.pod.as_ref().map(|pod| pod.uid.clone()));
    let (server, id) = (server.clone(), container.id.clone());
    let removing = async move {
        remove_volumes(&server, &id, volumes, pod.unwrap_or_default()).await;
    };
    tokio::spawn(removing.boxed());
}

/// Removes those of a container's volumes that have no name, unless others use them. `pod` is the
/// uid of its last pod, which may still be ending.
pub(super) async fn remove_volumes(
    server: &DockerServer,
    container: &str,
    volumes: Vec<String>,
    pod: String,
) {
    if let Err(error) = remove_unnamed(server, volumes, pod).await {
        tracing::warn!(container, %error, "cannot remove the volumes of a container");
    }
}

async fn remove_unnamed(
    server: &DockerServer,
    volumes: Vec<String>,
    pod: String,
) -> DockerResult<()> {
    server.containers.check_complete()?;
    check_pods_known(server).await?;
    let agent = server.host.agent().await.ok();
    let named = NamedVolumes::new(&server.host.data_dir());
    let used: Vec<String> =
        server.containers.all().iter().flat_map(|other| volumes_of(other)).collect();
    let server = server.clone();
    let remove = move || -> std::io::Result<()> {
        for name in volumes.iter().filter(|name| !used.contains(name)) {
            let volume = named.get(name)?;
            let volume = volume.filter(|volume| volume.labels.contains_key(ANONYMOUS));
            let Some(volume) = volume else { continue };
            let users = agent.as_ref().map(|agent| agent.volume_users(&volume.path)).transpose()?;
            if users.unwrap_or_default().iter().all(|user| *user == pod) && named.remove(name)? {
                crate::volumes::record_event(&server, "destroy", name);
            }
        }
        Ok(())
    };
    let removed = tokio::task::spawn_blocking(remove).await.map_err(DockerError::internal)?;
    removed.map_err(DockerError::internal)
}

/// Removes the containers that do not run and match the filters.
pub(super) async fn prune(server: &DockerServer, filters: Option<&str>) -> DockerResult<Value> {
    let filters = Filters::parse(filters, PRUNE_FILTERS)?;
    let (mut removed, mut bytes) = (Vec::new(), 0);
    for container in server.containers.all() {
        let record = container.record();
        let labels = record.request.config().labels;
        if record.run.is_active() || !filters.prune(&labels, Some(record.created))? {
            continue;
        }
        let size = sizes::of_layer(&container).await;
        match remove(server, &FoundContainer::Own(Arc::clone(&container)), false, false).await {
            Ok(()) => {
                removed.push(container.id.clone());
                bytes += size;
            }
            // It was started meanwhile.
            Err(error) if error.status == StatusCode::CONFLICT => {}
            Err(error) => return Err(error),
        }
    }
    record_prune(server, "container", bytes);
    let removed = if removed.is_empty() { Value::Null } else { json!(removed) };
    Ok(json!({"ContainersDeleted": removed, "SpaceReclaimed": bytes}))
}
