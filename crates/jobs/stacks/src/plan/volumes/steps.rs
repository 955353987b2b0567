//! Gives each pre-deploy command the volumes of its service's replica, or refuses the deployment.

use pontoon_cache::Cache;
use pontoon_compose::{DesiredService, DesiredStack};
use pontoon_controllers::volumes::nodes_meeting;
use pontoon_model::names::LABEL_EPHEMERAL_VOLUMES;
use pontoon_model::volumes::absolute_path;
use pontoon_services::mounted::{Mounted, Storage, constraints};

use super::unsaved::unsaved;
use super::{ImageConfigs, groups};
use crate::shared::workloads::present_spec;

const SERVICE_NAME: &str = "{{.Service.Name}}";

/// The services must have their names for anonymous volumes, and their groups.
pub(super) fn share_volumes(
    desired: &mut DesiredStack,
    configs: &ImageConfigs,
    cache: &Cache,
) -> Result<(), String> {
    for position in 0..desired.steps.len() {
        let name = &desired.steps[position].name;
        let service = desired.services.iter().find(|service| service.name == *name);
        // Each run of a job gets new anonymous volumes.
        let Some(service) = service.filter(|service| !service.spec.is_job()) else { continue };
        let mut volumes = Mounted::all(&service.spec);
        volumes.retain(|volume| volume.container == 0);
        check(desired, service, &volumes, configs, cache)?;

        // The command has another name and no number, so placeholders would give it a new volume.
        volumes.retain(|volume| volume.is_unnamed() || volume.mount.source.contains("{{"));
        let is_global = service.spec.mode.is_global();
        for volume in &mut volumes {
            let source = if is_global { volume.mount.source.clone() } else { volume.name() };
            volume.mount.source = source.replace(SERVICE_NAME, &service.spec.name);
        }
        for volume in volumes {
            add_mount(&mut desired.steps[position], volume);
        }
    }
    Ok(())
}

fn add_mount(step: &mut DesiredService, volume: Mounted) {
    // A task starts beside the volumes of its group, even if they look empty.
    if volume.storage() == Storage::Node {
        step.spec.marks.volume_group.get_or_insert_default().volumes.insert(volume.name());
    }
    let mounts = &mut step.spec.container.config.mounts;
    mounts.retain(|mount| absolute_path(&mount.target) != volume.path());
    mounts.push(volume.mount);
}

fn check(
    desired: &DesiredStack,
    service: &DesiredService,
    volumes: &[Mounted],
    configs: &ImageConfigs,
    cache: &Cache,
) -> Result<(), String> {
    let DesiredService { name, place, .. } = service;
    let present = present_spec(&desired.name.namespace, &service.spec.name, cache);
    let in_replicas = present.map(|old| unsaved(desired, &old, configs, cache)).unwrap_or_default();

    for volume in volumes.iter().filter(|volume| !volume.mount.read_only) {
        let path = volume.path();
        if has_several(service, volume, cache) {
            let advice = match volume.is_unnamed() {
                true => format!("set the label {LABEL_EPHEMERAL_VOLUMES}={path} if it has no data"),
                false => "give the command to a service without this mount".to_owned(),
            };
            return Err(format!(
                "{place}: each replica of {name} has its own volume at {path}, but its pre-deploy \
                 command can only change one of them; run one replica, mount a volume that all \
                 replicas share, or {advice}"
            ));
        }
        if in_replicas.iter().any(|old| old.container == 0 && old.path() == path) {
            return Err(format!(
                "{place}: the pre-deploy command for {name} can't reach the files in {path}, because \
                 they are still inside the running replica; first deploy without the command, \
                 which moves them to a volume"
            ));
        }
    }
    Ok(())
}

/// Whether the tasks of a service have different volumes for this mount.
fn has_several(service: &DesiredService, volume: &Mounted, cache: &Cache) -> bool {
    let spec = &service.spec;
    let has_nodes = || nodes_meeting(cache, constraints(spec)).len() > 1;
    let count = spec.mode.tasks_at_once();
    let has_replicas = count.is_some_and(|count| count > 1) || spec.options.autoscale.is_some();
    match count {
        _ if volume.storage() != Storage::Node => false,
        None => has_nodes(),
        Some(_) if volume.is_per_slot() => has_replicas,
        Some(_) => has_replicas && !groups::has_all_replicas(spec) && has_nodes(),
    }
}
