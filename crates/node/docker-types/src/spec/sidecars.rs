//! Further containers in a service's tasks, which share the network of the first one. Swarm has no
//! field for them, so they come as JSON in a label.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::container::DockerContainerSpec;
use super::draft::{TemplateDraft, put};
use super::own_labels::{LABEL_DIRECTORIES, LABEL_SIDECARS, OwnLabels};
use super::references::References;
use super::service::{DockerServiceSpec, LogDriver, TaskResources};
use super::{directories, files, logs, mounts, program, resources, security};
use crate::error::{DockerResult, invalid};
use crate::names::{Labels, object_name};

const SIDECARS_MAX: usize = 32;

/// The parts of a service's specification that a sidecar has.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct Sidecar {
    name: String,
    /// Those that are options of the container.
    #[serde(default)]
    labels: Labels,
    task_template: SidecarTask,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
struct SidecarTask {
    container_spec: DockerContainerSpec,
    resources: TaskResources,
    #[serde(skip_serializing_if = "Option::is_none")]
    log_driver: Option<LogDriver>,
}

impl DockerServiceSpec {
    /// The first container, and then the sidecars. A malformed label has none.
    #[must_use]
    pub fn containers(&self) -> Vec<DockerContainerSpec> {
        let sidecars = self.sidecars().into_iter();
        let sidecars = sidecars.map(|sidecar| sidecar.task_template.container_spec);
        std::iter::once(self.task_template.container_spec.clone()).chain(sidecars).collect()
    }

    /// Changes the image of the container at this position in [`Self::containers`].
    pub fn set_image(&mut self, position: usize, image: String) {
        self.change_container(position, |container| container.image = image);
    }

    /// Changes the container at this position in [`Self::containers`].
    pub fn change_container(
        &mut self,
        position: usize,
        change: impl FnOnce(&mut DockerContainerSpec),
    ) {
        let Some(position) = position.checked_sub(1) else {
            change(&mut self.task_template.container_spec);
            return;
        };

        let mut sidecars = self.sidecars();
        if let Some(sidecar) = sidecars.get_mut(position) {
            change(&mut sidecar.task_template.container_spec);
            self.labels.insert(LABEL_SIDECARS.to_owned(), json!(sidecars).to_string());
        }
    }

    /// The directories of the container at this position in [`Self::containers`].
    #[must_use]
    pub fn directories(&self, position: usize) -> Vec<directories::SecretDirectory> {
        let sidecars = self.sidecars();
        let of_sidecars = sidecars.iter().map(|sidecar| &sidecar.labels);
        let labels = std::iter::once(&self.labels).chain(of_sidecars).nth(position);
        pontoon_model::docker::annotation(labels, LABEL_DIRECTORIES).unwrap_or_default()
    }

    fn sidecars(&self) -> Vec<Sidecar> {
        let label = self.labels.get(LABEL_SIDECARS);
        label.and_then(|label| serde_json::from_str(label).ok()).unwrap_or_default()
    }
}

/// Adds the containers in the label's value to a template.
pub(super) fn write(
    label: &str,
    references: &dyn References,
    draft: &mut TemplateDraft,
) -> DockerResult<()> {
    let refused =
        |why: &dyn std::fmt::Display| invalid(format!("the label {LABEL_SIDECARS}: {why}"));
    let sidecars: Vec<Sidecar> = serde_json::from_str(label).map_err(|why| refused(&why))?;
    if sidecars.len() > SIDECARS_MAX {
        return Err(refused(&format!("a task has at most {SIDECARS_MAX} further containers")));
    }

    for (number, Sidecar { name, mut labels, task_template: task }) in (1..).zip(sidecars) {
        let container = &task.container_spec;
        if let Some(why) = refusal(container) {
            return Err(refused(&format!("{name} {why}")));
        }

        let (name, labels) = (object_name(&name), OwnLabels::take(&mut labels)?);
        let mut own = TemplateDraft { is_literal: true, ..TemplateDraft::default() };
        put(&mut own.container, "name", name.as_str());
        put(&mut own.container, "imagePullPolicy", "Always");
        program::write(container, &mut own)?;
        program::write_secret_variables(labels.variables.as_deref(), &mut own);
        security::write(container, &labels, &mut own)?;
        resources::write(&task.resources, &mut own)?;
        mounts::write(&container.mounts, &mut own)?;
        for mount in container.mounts.iter().filter(|mount| mount.r#type == "volume") {
            draft.check_placeholders("mount source", &mount.source)?;
        }
        files::write(container, references, &mut own)?;
        labels.directories.iter().try_for_each(|label| directories::write(label, &mut own))?;
        task.log_driver.iter().try_for_each(|driver| logs::write(driver, &mut own))?;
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

    let volumes = std::mem::take(&mut own.settings.volumes).into_iter();
    draft.settings.volumes.extend(volumes.map(|(volume, value)| (renamed(&volume), value)));
    let owners = std::mem::take(&mut own.settings.file_owners).into_iter();
    draft.settings.file_owners.extend(owners.map(|(volume, value)| (renamed(&volume), value)));
    draft.settings.sidecars.insert(name.to_owned(), own.settings);

    put(&mut own.container, "volumeMounts", own.mounts);
    put(&mut own.container, "securityContext", own.security);
    draft.sidecars.push(Value::Object(own.container));
}
