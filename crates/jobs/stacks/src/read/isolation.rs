//! Cuts a preview off from its parent and from the rest of the cluster. Pure.
//!
//! Whoever can push a branch writes its files. What has a harmless form is rewritten here. All else
//! would need a grant, and [`check_needs`] refuses that.

mod sites;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};

use pontoon_compose::DesiredStack;
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::spec::{DRIVER_DEFAULT_CLASS, DockerContainerSpec};
use pontoon_model::autoscale_label::LABEL_AUTOSCALE;
use pontoon_model::docker_volumes::OPTION_PREFIX;
use pontoon_model::grant::{self, GrantKind, Grants};
use pontoon_model::names::ANNOTATION_BACKUP;
use pontoon_model::stack::LABEL_PREVIEW_OF;
use pontoon_stack_types::previews::Preview;

/// How the labels begin that a preview loses. Traefik's would join the routers of its parent.
const DROPPED_LABELS: [&str; 3] = ["traefik.", LABEL_AUTOSCALE, ANNOTATION_BACKUP];
/// The label of a volume with its size in a preview. Docker's volumes have no option `size`.
const LABEL_SIZE: &str = "pontoon.preview-size";

pub(crate) fn isolate(desired: &mut DesiredStack, preview: &Preview) -> Result<(), String> {
    leave_out_scheduled(desired);
    let urls = sites::rename(desired, preview)?;

    for service in desired.services.iter_mut().chain(&mut desired.steps) {
        let spec = &mut service.spec;
        limit_to_one_task(spec);
        spec.endpoint.ports.clear();
        spec.options.autoscale = None;
        drop_labels(&mut spec.labels);
        spec.labels.insert(LABEL_PREVIEW_OF.to_owned(), preview.parent.clone());

        for container in spec.containers_mut() {
            isolate_container(&mut container.config, &urls);
            container.compose.iter_mut().for_each(|compose| compose.bound_ports.clear());
        }
    }
    Ok(())
}

/// Fails if a preview needs more than its sites, whether or not the cluster limits other stacks.
pub(crate) fn check_needs(needs: &Grants) -> Result<(), String> {
    let refused = grant::arguments(needs.iter().filter(|need| need.kind != GrantKind::Domain));
    if refused.is_empty() {
        return Ok(());
    }
    Err(format!(
        "previews are isolated, and cannot use {refused}; remove those settings from the Compose \
         files"
    ))
}

/// They would send the reports and invoices of the parent a second time.
fn leave_out_scheduled(desired: &mut DesiredStack) {
    let scheduled = desired.services.extract_if(.., |service| service.spec.is_scheduled());
    let mut names = BTreeSet::new();
    for service in scheduled {
        desired.declared.remove(&service.spec.name);
        desired
            .notices
            .push(format!("{} is a scheduled job, so it doesn't run in previews", service.name));
        names.insert(service.name);
    }

    desired.steps.retain(|step| !names.contains(&step.name));
    for service in desired.services.iter_mut().chain(&mut desired.steps) {
        service.dependencies.retain(|needed| !names.contains(&needed.service));
    }
}

fn limit_to_one_task(spec: &mut AppService) {
    let mode = &mut spec.mode;
    let count = Some(mode.tasks_at_once().unwrap_or(1).min(1));

    mode.global = None;
    if mode.global_job.take().is_some() || mode.replicated_job.is_some() {
        let job = mode.replicated_job.get_or_insert_default();
        (job.max_concurrent, job.total_completions) = (count, count);
    } else {
        mode.replicated.get_or_insert_default().replicas = count;
    }
}

fn drop_labels(labels: &mut BTreeMap<String, String>) {
    labels.retain(|name, _| {
        !DROPPED_LABELS.iter().any(|prefix| name.to_ascii_lowercase().starts_with(prefix))
    });
}

/// Each named volume becomes a claim, which the leader makes with options of its own choice.
fn isolate_container(container: &mut DockerContainerSpec, variables: &[String]) {
    drop_labels(&mut container.labels);
    container.env.extend_from_slice(variables);

    let volumes = container.mounts.iter_mut().filter(|mount| mount.is_volume());
    for mount in volumes.filter(|mount| !mount.source.is_empty()) {
        let options = &mut mount.volume_options;
        options.labels.retain(|name, _| !name.starts_with(OPTION_PREFIX));
        options.driver_config.options.retain(|name, _| name == "size");
        let size = options.labels.get(LABEL_SIZE).map(|size| ("size".to_owned(), size.clone()));
        options.driver_config.options.extend(size);
        DRIVER_DEFAULT_CLASS.clone_into(&mut options.driver_config.name);
    }
}
