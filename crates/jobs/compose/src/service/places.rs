//! The source location of each part of a service, for error messages.

use std::collections::BTreeMap;

use pontoon_docker_types::error::{DockerError, ServicePart};
use serde::{Deserialize, Serialize};

use crate::error::plain_message;
use crate::fields::ComposeField;

/// The fields that set each part. If a service has several of them, the last one counts.
const FIELDS: &[(&str, ServicePart)] = &[
    ("image", ServicePart::Image),
    ("stop_signal", ServicePart::StopSignal),
    ("stop_grace_period", ServicePart::GracePeriod),
    ("env_file", ServicePart::Environment),
    ("environment", ServicePart::Environment),
    ("healthcheck", ServicePart::Healthcheck),
    ("hostname", ServicePart::Hostname),
    ("extra_hosts", ServicePart::ExtraHosts),
    ("dns", ServicePart::Dns),
    ("deploy.resources", ServicePart::Resources),
    ("deploy.placement", ServicePart::Placement),
    ("deploy.restart_policy", ServicePart::RestartPolicy),
    ("secrets", ServicePart::Secrets),
    ("configs", ServicePart::Configs),
    ("logging", ServicePart::Logging),
    ("networks", ServicePart::Networks),
    ("x-ports", ServicePart::Ports),
    ("ports", ServicePart::Ports),
    ("deploy", ServicePart::Mode),
    ("deploy.update_config", ServicePart::UpdateConfig),
    ("deploy.rollback_config", ServicePart::RollbackConfig),
    ("deploy.labels", ServicePart::Labels),
];

/// Each place has a file, a line and a path. It is displayed as the place of the whole service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ServicePlaces {
    service: String,
    /// A stored app has these in a field of its own, because 0.6.0 expects a string here.
    #[serde(skip)]
    pub(crate) parts: BTreeMap<ServicePart, String>,
}

impl ServicePlaces {
    /// Finds the parts that have a fixed field. The readers of mounts, ports and routes add theirs.
    pub(super) fn of(service: &ComposeField<'_>) -> Self {
        let find =
            |path: &str| path.split('.').try_fold(service.clone(), |field, name| field.child(name));
        let mut places = Self { service: service.place(), parts: BTreeMap::new() };
        for (path, part) in FIELDS {
            places.parts.extend(find(path).map(|field| (part.clone(), field.place())));
        }
        if let Some(labels) = find("labels") {
            places.add_labels(&labels, ServicePart::ContainerLabel);
        }
        if let Some(labels) = find("deploy.labels") {
            places.add_labels(&labels, ServicePart::Label);
        }
        places
    }

    fn add_labels(&mut self, labels: &ComposeField<'_>, part: fn(String) -> ServicePart) {
        let items = labels.items().unwrap_or_default().into_iter();
        let items = items.filter_map(|item| Some((item.node.text()?.split('=').next()?, item)));
        for (name, field) in items.chain(labels.entries().unwrap_or_default()) {
            self.add(part(name.to_owned()), &field);
        }
    }

    pub(super) fn add(&mut self, part: ServicePart, field: &ComposeField<'_>) {
        self.parts.insert(part, field.place());
    }

    /// The place of a part, or else of the service.
    #[must_use]
    pub fn of_part(&self, part: &ServicePart) -> &str {
        self.parts.get(part).unwrap_or(&self.service)
    }

    /// The message of an error, after the place of the part that it is about.
    #[must_use]
    pub fn explain(&self, error: &DockerError) -> String {
        let place = error.part.as_ref().map_or(&*self.service, |part| self.of_part(part));
        format!("{place}: {}", plain_message(&error.message))
    }
}

impl std::fmt::Display for ServicePlaces {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.service)
    }
}
