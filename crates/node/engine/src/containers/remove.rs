//! Removes containers of `docker run`.

use std::sync::Arc;

use futures::FutureExt;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_model::signal::SIGKILL;
use pontoon_mounts::NamedVolumes;

use super::found::FoundContainer;
use super::stop::end;
use super::table::DockerContainer;
use super::users::{ANONYMOUS, check_pods_known, volumes_of};
use crate::engine::Engine;
use crate::events::{record_event, record_volume_event};
use crate::host::{OwnPodRequest, PodIdentity};

/// Removes a container. With `force`, kills it before; with `volumes`, also removes its anonymous
/// volumes.
pub async fn remove(
    engine: &Engine,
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
            let delete = OwnPodRequest::Delete { pod, grace_seconds: Some(1) };
            return engine.host.ask_manager(delete).await.map(drop);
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
        end(engine, container, None, Some(SIGKILL)).await?;
    }
    keep_log(engine, container).await;
    forget(engine, container, volumes);

    // The client may use the name again, even if the daemon dies now.
    let removed = Arc::clone(container);
    let removal = pontoon_blocking::spawn(move || removed.remove_record()).await;
    removal.map_err(DockerError::internal)?.map_err(|error| {
        DockerError::internal(format!(
            "cannot remove the record of the container {}, which may come back after a restart: {error}",
            container.id
        ))
    })
}

/// Lets `pontoon logs` find the container's lines afterwards. One with `--rm` leaves nothing behind.
async fn keep_log(engine: &Engine, container: &DockerContainer) {
    let directory = container.directory.clone();
    let is_scratch = container.read(|record| record.request.host().auto_remove);
    if is_scratch || !directory.log().exists() {
        return;
    }
    if let Ok(agent) = engine.host.agent().await {
        pontoon_blocking::spawn(move || agent.archive_container_log(&directory)).await.ok();
    }
}

/// Removes a stopped container from the table, unless another request has done so. Its files are
/// removed in the background.
pub fn forget(engine: &Engine, container: &Arc<DockerContainer>, volumes: bool) {
    if !engine.containers.remove(container) {
        return;
    }
    record_event(engine, &FoundContainer::Own(Arc::clone(container)), "destroy", &[]);
    NamedVolumes::note_change();
    let volumes = if volumes { volumes_of(container) } else { Vec::new() };
    if volumes.is_empty() {
        return;
    }
    let pod = container.read(|record| record.run.pod.as_ref().map(|pod| pod.uid.clone()));
    let is_scratch = container.read(|record| record.request.host().auto_remove);
    let (engine, id) = (engine.clone(), container.id.clone());
    let removing = async move {
        remove_volumes(&engine, &id, volumes, pod.unwrap_or_default(), is_scratch).await;
    };
    tokio::spawn(removing.boxed());
}

/// Removes those of a container's volumes that have no name, unless others use them. `pod` is the
/// uid of its last pod, which may still be ending. The removal of scratch data, as after
/// `docker run --rm`, has no undo.
pub(super) async fn remove_volumes(
    engine: &Engine,
    container: &str,
    volumes: Vec<String>,
    pod: String,
    is_scratch: bool,
) {
    if let Err(error) = remove_unnamed(engine, volumes, pod, is_scratch).await {
        tracing::warn!(container, %error, "cannot remove the volumes of a container");
    }
}

async fn remove_unnamed(
    engine: &Engine,
    volumes: Vec<String>,
    pod: String,
    is_scratch: bool,
) -> DockerResult<()> {
    engine.containers.check_complete()?;
    check_pods_known(engine).await?;
    let agent = engine.access().await.ok();
    let named = NamedVolumes::new(&engine.host.data_dir());
    let used: Vec<String> =
        engine.containers.all().iter().flat_map(|other| volumes_of(other)).collect();
    let engine = engine.clone();
    let discard = if is_scratch { NamedVolumes::erase } else { NamedVolumes::remove };
    let remove = move || -> std::io::Result<()> {
        for name in volumes.iter().filter(|name| !used.contains(name)) {
            let volume = named.get(name)?;
            let volume = volume.filter(|volume| volume.labels.contains_key(ANONYMOUS));
            let Some(volume) = volume else { continue };
            let users = agent.as_ref().map(|agent| agent.volume_users(&volume.path)).transpose()?;
            if users.unwrap_or_default().iter().all(|user| *user == pod) && discard(&named, name)? {
                record_volume_event(&engine, "destroy", name);
            }
        }
        Ok(())
    };
    let removed = pontoon_blocking::spawn(remove).await.map_err(DockerError::internal)?;
    removed.map_err(DockerError::internal)
}
