//! Rejects the options of a service that would have no effect.

use pontoon_model::autoscale_label::{AutoscaleLabel, LABEL_AUTOSCALE, UsageTarget};
use pontoon_model::ingress_label::LABEL_ROUTES;
use pontoon_routes::ingress::own::{self as site_options, names as option_names};

use super::labels::{LABEL_SCHEDULE, TIME_ZONE, malformed};
use super::service::AppService;
use crate::error::{DockerResult, InPart, ServicePart, invalid};

impl AppService {
    /// Checks what a user has written, and moves Pontoon's volume options to their one place.
    ///
    /// # Errors
    /// 400, with the part that is wrong.
    pub fn validate(&mut self) -> DockerResult<()> {
        for mount in &mut self.container.config.mounts {
            mount.take_service_options().in_part(ServicePart::Mount(mount.target.clone()))?;
        }
        self.check_container_labels()?;
        self.check_routes().in_part(ServicePart::Labels)?;
        self.check_autoscale().in_part(ServicePart::Label(LABEL_AUTOSCALE.to_owned()))?;
        if self.options.time_zone.is_some() && !self.is_scheduled() {
            let error = invalid(format!("the label {TIME_ZONE} needs {LABEL_SCHEDULE}"));
            return Err(error).in_part(ServicePart::Label(TIME_ZONE.to_owned()));
        }
        Ok(())
    }

    fn check_container_labels(&self) -> DockerResult<()> {
        let is_misplaced = |name: &&String| {
            [LABEL_ROUTES, LABEL_AUTOSCALE].contains(&name.as_str())
                || name.starts_with(option_names::PREFIX)
        };
        let Some(name) = self.container.config.labels.keys().find(is_misplaced) else {
            return Ok(());
        };
        let error = invalid(format!(
            "{name} must be a label of the service, not of its containers: use `--label`, \
             or `deploy.labels` in a Compose file"
        ));
        Err(error).in_part(ServicePart::ContainerLabel(name.clone()))
    }

    fn check_routes(&self) -> DockerResult<()> {
        if let Some(fault) = site_options::faults(&self.labels).first() {
            return Err(invalid(format!("the label {}", fault.text)));
        }
        let label_with = |prefix| self.labels.keys().find(|name| name.starts_with(prefix));
        let has_routes = !self.routes.is_empty() || label_with("traefik.").is_some();
        if !has_routes && let Some(name) = label_with(option_names::PREFIX) {
            let error = invalid(format!(
                "the label {name} has no effect without the label {LABEL_ROUTES}; for a site from \
                 an Ingress, run `kubectl annotate ingress NAME {name}=VALUE`"
            ));
            return Err(error).in_part(ServicePart::Label(name.clone()));
        }
        if let Some(route) = self.routes.first().filter(|_| self.is_job()) {
            let error = invalid(format!(
                "a service with the label {LABEL_ROUTES} needs the mode replicated or global: the \
                 tasks of a job end"
            ));
            return Err(error).in_part(ServicePart::Route(route.host.clone()));
        }
        Ok(())
    }

    fn check_autoscale(&self) -> DockerResult<()> {
        let Some(value) = &self.options.autoscale else { return Ok(()) };
        let refused = |why: &str| malformed(LABEL_AUTOSCALE, value, why);
        let label = AutoscaleLabel::parse(value).map_err(|why| refused(&why))?;
        if self.mode.global.is_some() || self.is_job() {
            return Err(refused("only a service in the mode replicated has replicas to scale"));
        }
        let reserved = &self.container.resources.reservations;
        for (name, target) in label.targets {
            let (reservation, amount) = match name {
                "cpu" => (reserved.nano_cpus, "200m"),
                _ => (reserved.memory_bytes, "512Mi"),
            };
            if matches!(target, UsageTarget::Percent(_)) && reservation == 0 {
                return Err(refused(&format!(
                    "a percentage is a share of the reservation, and the service has none; add \
                 --reserve-{name}, or write an amount such as {name}={amount}"
                )));
            }
        }
        Ok(())
    }
}
