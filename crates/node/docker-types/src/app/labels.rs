//! The labels that stand for fields of a service, because Swarm's API has no such fields.

use pontoon_model::autoscale_label::LABEL_AUTOSCALE;
use pontoon_model::cron_schedule::CronSchedule;
use pontoon_model::docker::DeviceMapping;
use pontoon_model::drain;
use pontoon_model::ingress_label::LABEL_ROUTES;
use pontoon_model::names::{LABEL_LEAVE_VOLUMES, LABEL_VOLUME_GROUP};
use pontoon_model::stack::LABEL_PREVIEW_OF;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::routes::Routes;
use super::service::{AppContainer, AppService};
use crate::error::{DockerError, DockerResult, invalid};
use crate::names::{Labels, text};
use crate::spec::{DockerContainerSpec, LogDriver, TaskResources};

/// If this label hasn't changed, Docker's clients keep the digest of the running service.
pub const LABEL_IMAGE: &str = "com.docker.stack.image";
pub const LABEL_DEPLOYMENT: &str = "com.docker.stack.deployment";
pub const LABEL_STEP: &str = "com.docker.stack.step";

const PREFIX: &str = "pontoon.";
pub const LABEL_SCHEDULE: &str = "pontoon.schedule";
pub(super) const TIME_ZONE: &str = "pontoon.timezone";
const LABEL_PRIVILEGED: &str = "pontoon.privileged";
const LABEL_DEVICES: &str = "pontoon.devices";
pub(crate) const LABEL_READY_PORT: &str = "pontoon.ready-port";
const LABEL_EXPECTED_PORT: &str = "pontoon.expected-port";
pub(crate) const LABEL_DIRECTORIES: &str = "pontoon.directories";
pub const LABEL_SIDECARS: &str = "pontoon.sidecars";
pub(crate) const LABEL_VARIABLES: &str = "pontoon.variables";
const LABEL_RESTART_ON_CHANGE: &str = "pontoon.restart-on-change";
const LABEL_COMPOSE: &str = "pontoon.compose";
const DRAIN_TIMEOUT: &str = "pontoon.drain-timeout";
const LABEL_WAIT_FOR_NODE: &str = "pontoon.wait-for-node";
const KNOWN: &[&str] = &[
    LABEL_SCHEDULE,
    TIME_ZONE,
    LABEL_PRIVILEGED,
    LABEL_DEVICES,
    LABEL_RESTART_ON_CHANGE,
    LABEL_WAIT_FOR_NODE,
    LABEL_LEAVE_VOLUMES,
    LABEL_ROUTES,
    LABEL_AUTOSCALE,
    LABEL_READY_PORT,
    LABEL_EXPECTED_PORT,
    LABEL_DIRECTORIES,
    DRAIN_TIMEOUT,
    LABEL_SIDECARS,
    LABEL_VARIABLES,
];
/// The default access to a device: read, write and mknod.
const ACCESS: &str = "rwm";

/// An item of [`LABEL_SIDECARS`]: the parts of a service's specification that a sidecar has.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct Sidecar {
    name: String,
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

impl Sidecar {
    fn of(container: &AppContainer) -> Self {
        let task_template = SidecarTask {
            container_spec: container.config.clone(),
            resources: container.resources.clone(),
            log_driver: container.log_driver.clone(),
        };
        Self { name: container.name.clone(), labels: container.option_labels(), task_template }
    }

    fn into_container(self) -> DockerResult<AppContainer> {
        let mut service = AppService::default();
        for (name, value) in self.labels.iter().filter(|(name, _)| *name != LABEL_SIDECARS) {
            service.set_label(name, value)?;
        }
        let SidecarTask { container_spec: config, resources, log_driver } = self.task_template;
        Ok(AppContainer { name: self.name, config, resources, log_driver, ..service.container })
    }
}

impl AppContainer {
    fn option_labels(&self) -> Labels {
        let devices = Vec::from_iter(self.devices.iter().map(device_text));
        present([
            (LABEL_PRIVILEGED, self.privileged.then(|| "true".to_owned())),
            (LABEL_DEVICES, (!devices.is_empty()).then(|| devices.join(","))),
            (LABEL_DIRECTORIES, list_text(&self.directories)),
            (LABEL_VARIABLES, self.variables_secret.clone()),
            (LABEL_COMPOSE, self.compose.as_ref().map(text)),
        ])
    }
}

impl AppService {
    /// Sets the field that a label stands for, or else adds the label.
    ///
    /// # Errors
    /// 400 if one of Pontoon's labels is malformed or unknown.
    pub fn set_label(&mut self, name: &str, value: &str) -> DockerResult<()> {
        let written = Some(value.to_owned());
        match name {
            LABEL_IMAGE => self.marks.image = written,
            LABEL_STEP => self.marks.step_of = written,
            LABEL_DEPLOYMENT if let Some(number) = exact(value) => {
                self.marks.deployment = Some(number)
            }
            LABEL_VOLUME_GROUP if let Some(group) = exact(value) => {
                self.marks.volume_group = Some(group)
            }
            _ if name.starts_with(PREFIX)
                && ![LABEL_LEAVE_VOLUMES, LABEL_PREVIEW_OF].contains(&name) =>
            {
                self.set_option(name, value)?;
            }
            _ => drop(self.labels.insert(name.to_owned(), value.to_owned())),
        }
        Ok(())
    }

    fn set_option(&mut self, name: &str, value: &str) -> DockerResult<()> {
        let Self { options, container, .. } = self;
        let written = Some(value.to_owned());
        match name {
            LABEL_SCHEDULE => {
                CronSchedule::parse(value).map_err(|why| malformed(name, value, &why))?;
                options.schedule = written;
            }
            TIME_ZONE => options.time_zone = written,
            LABEL_RESTART_ON_CHANGE => options.restarts_on_change = Some(boolean(name, value)?),
            LABEL_WAIT_FOR_NODE => options.waits_for_node = Some(boolean(name, value)?),
            LABEL_AUTOSCALE => options.autoscale = written,
            LABEL_READY_PORT => options.ready_port = Some(port(name, value)?),
            LABEL_EXPECTED_PORT => options.expected_port = Some(port(name, value)?),
            DRAIN_TIMEOUT => {
                drain::parse_timeout(value)
                    .map_err(|why| malformed(name, value, &format!("it {why}")))?;
                options.drain_timeout = written;
            }
            LABEL_ROUTES => {
                self.routes = Routes::parse(value).map_err(|why| unreadable(name, why))?
            }
            LABEL_PRIVILEGED => container.privileged = boolean(name, value)?,
            LABEL_DEVICES => {
                let devices = value.split(',').filter(|device| !device.is_empty());
                container.devices = devices.map(parse_device).collect::<DockerResult<_>>()?;
            }
            LABEL_COMPOSE => container.compose = json(name, value)?,
            LABEL_VARIABLES => container.variables_secret = written,
            LABEL_DIRECTORIES => {
                container.directories = json(name, value)?;
                self.spellings.extend(list_text(&container.directories).zip(written));
            }
            LABEL_SIDECARS => {
                let sidecars = json::<Vec<Sidecar>>(name, value)?.into_iter();
                self.sidecars =
                    sidecars.map(Sidecar::into_container).collect::<DockerResult<_>>()?;
                self.spellings.extend(self.sidecars_text().zip(written));
            }
            unknown => {
                let known = KNOWN.join(", ");
                return Err(invalid(format!(
                    "the label {unknown} is unknown; labels that begin with {PREFIX} are {known}"
                )));
            }
        }
        Ok(())
    }

    fn sidecars_text(&self) -> Option<String> {
        list_text(&Vec::from_iter(self.sidecars.iter().map(Sidecar::of)))
    }

    /// The labels that a workload stores as labels.
    pub(crate) fn plain_labels(&self) -> Labels {
        let mut labels = self.labels.clone();
        labels.extend(present([
            (LABEL_IMAGE, self.marks.image.clone()),
            (LABEL_STEP, self.marks.step_of.clone()),
            (LABEL_DEPLOYMENT, self.marks.deployment.as_ref().map(text)),
            (LABEL_VOLUME_GROUP, self.marks.volume_group.as_ref().map(text)),
        ]));
        labels
    }

    /// The labels for its options.
    pub(crate) fn option_labels(&self) -> Labels {
        let options = &self.options;
        let mut labels = self.container.option_labels();
        labels.extend(present([
            (LABEL_SCHEDULE, options.schedule.clone()),
            (TIME_ZONE, options.time_zone.clone()),
            (LABEL_RESTART_ON_CHANGE, options.restarts_on_change.as_ref().map(text)),
            (LABEL_WAIT_FOR_NODE, options.waits_for_node.as_ref().map(text)),
            (LABEL_AUTOSCALE, options.autoscale.clone()),
            (LABEL_READY_PORT, options.ready_port.as_ref().map(text)),
            (LABEL_EXPECTED_PORT, options.expected_port.as_ref().map(text)),
            (DRAIN_TIMEOUT, options.drain_timeout.clone()),
            (LABEL_ROUTES, self.routes.text()),
            (LABEL_SIDECARS, self.sidecars_text()),
        ]));
        for value in labels.values_mut() {
            if let Some(written) = self.spellings.get(value) {
                value.clone_from(written);
            }
        }
        labels
    }
}

fn present<const N: usize>(labels: [(&str, Option<String>); N]) -> Labels {
    labels.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

fn list_text<T: Serialize>(items: &[T]) -> Option<String> {
    (!items.is_empty()).then(|| text(&items))
}

/// Parses a value only if it would be written in the same way again.
fn exact<T: Serialize + DeserializeOwned>(value: &str) -> Option<T> {
    serde_json::from_str(value).ok().filter(|parsed| text(parsed) == value)
}

fn json<T: DeserializeOwned>(label: &str, value: &str) -> DockerResult<T> {
    serde_json::from_str(value).map_err(|why| unreadable(label, why))
}

fn unreadable(label: &str, why: impl std::fmt::Display) -> DockerError {
    invalid(format!("the label {label}: {why}"))
}

pub(super) fn malformed(label: &str, value: &str, why: &str) -> DockerError {
    invalid(format!("the label {label} is {value:?}: {why}"))
}

fn boolean(label: &str, value: &str) -> DockerResult<bool> {
    value.parse().map_err(|_| malformed(label, value, "it must be true or false"))
}

/// Parses `DEVICE[:PATH[:ACCESS]]`, or the name of a device of CDI.
///
/// # Errors
/// 400 if it is malformed.
pub fn parse_device(text: &str) -> DockerResult<DeviceMapping> {
    if DeviceMapping::is_cdi_name(text) {
        return Ok(DeviceMapping::cdi(text));
    }

    let mut parts = text.split(':');
    let on_host = parts.next().unwrap_or_default();
    let in_container = parts.next().unwrap_or(on_host);
    let access = parts.next().unwrap_or(ACCESS);
    let is_path = |path: &str| path.starts_with('/') && !path.split('/').any(|part| part == "..");
    let is_access = !access.is_empty() && access.chars().all(|letter| ACCESS.contains(letter));
    if !is_path(on_host) || !is_path(in_container) || !is_access || parts.next().is_some() {
        return Err(malformed(
            LABEL_DEVICES,
            text,
            "a device is written /dev/NAME[:PATH[:rwm]] or VENDOR/CLASS=NAME",
        ));
    }
    Ok(DeviceMapping {
        path_on_host: on_host.to_owned(),
        path_in_container: in_container.to_owned(),
        cgroup_permissions: access.to_owned(),
    })
}

fn device_text(device: &DeviceMapping) -> String {
    let DeviceMapping { path_on_host, path_in_container, cgroup_permissions } = device;
    match (path_in_container == path_on_host, cgroup_permissions == ACCESS) {
        (true, true) => path_on_host.clone(),
        (false, true) => format!("{path_on_host}:{path_in_container}"),
        _ => format!("{path_on_host}:{path_in_container}:{cgroup_permissions}"),
    }
}

fn port(label: &str, value: &str) -> DockerResult<u16> {
    value.parse().map_err(|_| malformed(label, value, "it must be a port"))
}
