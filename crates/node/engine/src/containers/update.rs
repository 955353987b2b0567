//! Changes the limits, the restart policy and the name of a container, also while it runs.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use pontoon_docker_types::error::DockerResult;
use pontoon_docker_types::names::text;
use pontoon_docker_types::spec::change_resources;
use pontoon_model::docker::{ContainerSettings, annotation};
use pontoon_model::names::{ANNOTATION_CONTAINER, ANNOTATION_RESTART};
use serde_json::Value;

use super::applied::is_seen;
use super::found::FoundContainer;
use super::pod::restart_policy;
use super::request::{ContainerResources, HostConfig};
use super::table::DockerContainer;
use super::{join, options};
use crate::engine::Engine;
use crate::events::record_event;

/// Changes the limits and the restart policy. `change` edits the stored `HostConfig`, and returns
/// the result. Returns false if a running container does not have the new settings yet.
pub async fn update(
    engine: &Engine,
    container: &Arc<DockerContainer>,
    change: impl FnOnce(&mut Value) -> DockerResult<HostConfig> + Send,
) -> DockerResult<bool> {
    let _guard = container.actions.lock().await;
    let (mut request, run) =
        container.read(|record| ((*record.request).clone(), record.run.clone()));
    let before = request.host();
    let host = change(&mut request.host)?;

    let mut is_applied = true;
    if let Some(pod) = run.pod.as_ref().filter(|_| run.is_active()) {
        let agent = engine.agent().await?;
        let mut result = Ok(());
        let wanted = agent.local_runs().change(&pod.name, |pod| {
            if host.resources != before.resources {
                result = change_limits(pod, &host.resources);
            }
            let policy = text(&restart_policy(&host.restart_policy));
            let annotations = pod.metadata.annotations.get_or_insert_default();
            annotations.insert(ANNOTATION_RESTART.to_owned(), policy);
        });
        result?;
        if let Some(wanted) = wanted {
            is_applied = is_seen(&agent, &wanted).await;
        }
    }

    container.note(|record| record.request = Arc::new(request));
    container.save().await?;
    record_event(engine, &FoundContainer::Own(Arc::clone(container)), "update", &[]);
    Ok(is_applied)
}

/// Changes the limits in the pod of a running container.
fn change_limits(pod: &mut Pod, resources: &ContainerResources) -> DockerResult<()> {
    let mut settings: ContainerSettings =
        annotation(pod.metadata.annotations.as_ref(), ANNOTATION_CONTAINER).unwrap_or_default();
    options::set_cpu(resources, &mut settings.run);
    let resources = change_resources(&super::pod::resources(resources), &mut settings)?;
    let annotations = pod.metadata.annotations.get_or_insert_default();
    annotations.insert(ANNOTATION_CONTAINER.to_owned(), text(&settings));
    for container in pod.spec.iter_mut().flat_map(|spec| &mut spec.containers) {
        container.resources = Some(resources.clone());
    }
    Ok(())
}

/// Gives a container another name, also in its networks.
///
/// # Errors
/// 409 if the name is taken, and 500 if the new name cannot be saved.
pub async fn rename(
    engine: &Engine,
    container: &Arc<DockerContainer>,
    name: &str,
) -> DockerResult<()> {
    let old = container.read(|record| format!("/{}", record.name));
    engine.containers.rename(container, name)?;
    let saved = container.save().await;

    let _guard = container.actions.lock().await;
    // The next run has the new name in any case.
    if let Err(error) = join::reconnect(engine, &container.id, &container.record()).await {
        tracing::warn!(container = container.id, %error, "a running container keeps its old name in its networks");
    }
    let found = FoundContainer::Own(Arc::clone(container));
    record_event(engine, &found, "rename", &[("oldName", &old)]);
    saved
}
