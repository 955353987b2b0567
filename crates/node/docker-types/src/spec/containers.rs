//! The containers of a service's tasks: the first one, and the sidecars that share its network.

use serde_json::{Value, json};

use super::container::DockerContainerSpec;
use super::draft::{TemplateDraft, put};
use super::references::References;
use super::{directories, files, logs, mounts, program, resources, security};
use crate::app::{AppContainer, LABEL_SIDECARS};
use crate::error::{DockerResult, InPart, ServicePart, invalid};
use crate::names::object_name;

const SIDECARS_MAX: usize = 32;

pub(super) fn write(
    name: &str,
    container: &AppContainer,
    references: &dyn References,
    draft: &mut TemplateDraft,
) -> DockerResult<()> {
    let config = &container.config;
    put(&mut draft.container, "name", name);
    // Each task gets the image that the tag has then. One with a digest is pulled only once.
    put(&mut draft.container, "imagePullPolicy", "Always");
    program::write(config, draft)?;
    program::write_secret_variables(container.variables_secret.as_deref(), draft);
    security::write(config, container.privileged, &container.devices, draft)?;
    resources::write(&container.resources, draft).in_part(ServicePart::Resources)?;
    mounts::write(&config.mounts, draft)?;
    files::write(config, references, draft)?;
    directories::write(&container.directories, draft);
    if let Some(compose) = &container.compose {
        put(&mut draft.pod, "hostPID", compose.host_pid);
        put(&mut draft.pod, "hostIPC", compose.host_ipc);
        draft.settings.compose = Some(compose.clone());
    }
    if let Some(driver) = &container.log_driver {
        logs::write(driver, draft).in_part(ServicePart::Logging)?;
    }
    Ok(())
}

pub(super) fn write_sidecars(
    sidecars: &[AppContainer],
    references: &dyn References,
    draft: &mut TemplateDraft,
) -> DockerResult<()> {
    let refused = |why: &str| invalid(format!("the label {LABEL_SIDECARS}: {why}"));
    if sidecars.len() > SIDECARS_MAX {
        return Err(refused(&format!("a task has at most {SIDECARS_MAX} further containers")));
    }

    for (number, sidecar) in (1..).zip(sidecars) {
        if let Some(why) = refusal(&sidecar.config) {
            return Err(refused(&format!("{} {why}", sidecar.name)));
        }
        let name = object_name(&sidecar.name);
        let mut own = TemplateDraft { is_literal: true, ..TemplateDraft::default() };
        write(&name, sidecar, references, &mut own)?;
        for mount in sidecar.config.mounts.iter().filter(|mount| mount.is_volume()) {
            draft.check_placeholders("mount source", &mount.source)?;
        }
        if !own.pod_security.is_empty() {
            let why = "has sysctls or groups by number, which only the first container can have";
            return Err(refused(&format!("{name} {why}")));
        }
        add(&name, number, own, draft);
    }
    Ok(())
}

/// Why a container cannot be a sidecar.
fn refusal(container: &DockerContainerSpec) -> Option<&'static str> {
    let has_names = !container.hostname.is_empty()
        || !container.hosts.is_empty()
        || !super::is_default(&container.dns_config);
    if has_names {
        return Some("shares the host name, hosts and name servers of the first container");
    }
    container.stop_grace_period.map(|_| "has the grace period of the first container")
}

/// Moves a sidecar into the template, where its volumes get names of their own.
fn add(name: &str, number: usize, mut own: TemplateDraft, draft: &mut TemplateDraft) {
    let renamed = |volume: &str| format!("sidecar-{number}-{volume}");
    for item in own.volumes.iter_mut().chain(&mut own.mounts) {
        item["name"] = json!(renamed(item["name"].as_str().unwrap_or_default()));
    }
    draft.volumes.append(&mut own.volumes);
    draft.pod.append(&mut own.pod);

    let volumes = std::mem::take(&mut own.settings.volumes).into_iter();
    draft.settings.volumes.extend(volumes.map(|(volume, value)| (renamed(&volume), value)));
    let owners = std::mem::take(&mut own.settings.file_owners).into_iter();
    draft.settings.file_owners.extend(owners.map(|(volume, value)| (renamed(&volume), value)));
    draft.settings.sidecars.insert(name.to_owned(), own.settings);

    put(&mut own.container, "volumeMounts", own.mounts);
    put(&mut own.container, "securityContext", own.security);
    draft.sidecars.push(Value::Object(own.container));
}
