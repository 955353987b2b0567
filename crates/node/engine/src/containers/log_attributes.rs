//! The tag, labels and variables that the agent has written into each entry of a container's log.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodStatus};
use pontoon_agent::LoggedRun;
use pontoon_docker_types::local;
use pontoon_docker_types::spec::LogDriver;
use pontoon_model::docker::{ContainerSettings, annotation};
use pontoon_model::names::ANNOTATION_CONTAINER;
use serde_json::json;

/// The attributes that the log options of a container or a task choose.
#[must_use]
pub fn log_attributes(run: &LoggedRun<'_>) -> BTreeMap<String, String> {
    of_run(run).unwrap_or_default()
}

fn of_run(run: &LoggedRun<'_>) -> Option<BTreeMap<String, String>> {
    let settings: ContainerSettings =
        annotation(run.pod.metadata.annotations.as_ref(), ANNOTATION_CONTAINER)?;
    let options = Some(settings.log_details).filter(|options| !options.is_empty())?;

    // The ID and the name of a task depend on its run, which the pod does not report yet.
    let name = &run.pod.spec.as_ref()?.containers.first()?.name;
    let restart_count = run.restarts.try_into().ok()?;
    let status = ContainerStatus { name: name.clone(), restart_count, ..Default::default() };
    let status = Some(PodStatus { container_statuses: Some(vec![status]), ..Default::default() });
    let containers = local::containers(&Arc::new(Pod { status, ..run.pod.clone() }), run.node_id);
    let container = containers.into_iter().find(|container| container.container == *name)?;

    let env: Vec<String> = run.env.iter().map(|(name, value)| format!("{name}={value}")).collect();
    Some(LogDriver { options, ..LogDriver::default() }.attributes(&json!({
        "Id": container.id,
        "Name": format!("/{}", container.name),
        "Image": run.image_id,
        "Config": {"Image": container.image, "Labels": container.labels, "Env": env},
    })))
}
