//! Checks adjustments against an app, and applies the resulting controls to its services. Pure.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_stack_types::{
    Adjustment, Resize, ServiceLimits, ServiceScale, StackControls, StackDatabase,
};

use super::limits::{self, LimitError, Limits};
use crate::app::App;
use crate::lifetime::Lifetime;
use crate::service::StackService;

/// A container label. A new value replaces the replicas, and a failed restart can be rolled back.
const LABEL_RESTARTS: &str = "io.pontoon.restarts";
const LABEL_MAINTENANCE: &str = "ingress.pontoon.io/maintenance";

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdjustmentError {
    #[error("the stack has no service {name:?}; its services are {services}")]
    UnknownService { name: String, services: String },
    #[error("the stack has several services ({0}); choose one with SERVICE=COUNT")]
    SeveralServices(String),
    #[error("the stack has several services ({0}); name the service that gets the limit")]
    UnnamedService(String),
    #[error(transparent)]
    Limit(#[from] LimitError),
    #[error("{name} is a database, whose caches depend on its memory limit")]
    DatabaseMemory { name: String, size: String },
    #[error("{name} is a sidecar of {host}; run this command on {host} instead")]
    Sidecar { name: String, host: String },
    #[error(
        "{name} is the second server of {database}; run this command on {database} instead, or see \
         `pontoon db standby rm`"
    )]
    Peer { name: String, database: String },
    #[error("{service} can't be scaled, because {reason}")]
    NotScalable { service: String, reason: &'static str },
    #[error("{0} is a job, so there is nothing to restart; `pontoon deploy` runs jobs")]
    Job(String),
    #[error("the stack has no domain, and maintenance mode doesn't affect published ports")]
    NoSite,
    #[error("only `pontoon db` can change a stack's databases")]
    Database,
}

fn is_job(service: &StackService) -> bool {
    service.spec.is_job() || service.spec.is_scheduled() || service.lifetime == Lifetime::Ends
}

fn has_site(service: &StackService) -> bool {
    let spec = &service.spec;
    let mut labels = spec.labels.keys().chain(spec.container.config.labels.keys());
    !spec.routes.is_empty() || labels.any(|label| label.starts_with("traefik.http.routers."))
}

/// Returns the count in the files, or the reason why a service can't have this many replicas.
fn check_scale(service: &StackService, replicas: u32) -> Result<u64, &'static str> {
    if is_job(service) {
        return Err("it is a job");
    }
    if service.is_generated && replicas > 1 {
        return Err("it is a database, and only one server can use its volume");
    }
    if service.spec.options.autoscale.is_some() {
        return Err("it is autoscaled; change the limits in the Compose file");
    }
    let mut scaled = service.spec.clone();
    let mode = scaled.mode.replicated.as_mut().ok_or("it runs on every node")?;
    let declared = mode.replicas.replace(replicas.into()).unwrap_or(1);

    if replicas > 1 && scaled.container.compose.iter().any(|compose| !compose.addresses.is_empty())
    {
        return Err("it has a fixed IP address");
    }
    let has_data = scaled.mounts().any(|mount| !mount.read_only && !mount.source.is_empty());
    if has_data && service.spec.fits_one_node() && !scaled.fits_one_node() {
        return Err(
            "its data is stored on only one node, but the replicas would run on several nodes",
        );
    }
    Ok(declared)
}

impl App {
    /// Adds an adjustment to the controls. The app must be loaded without controls.
    ///
    /// # Errors
    /// If the adjustment doesn't fit the app's services.
    pub fn adjust(
        &self,
        controls: &mut StackControls,
        adjustment: &Adjustment,
    ) -> Result<(), AdjustmentError> {
        let resolved = match adjustment {
            Adjustment::Scale(counts) => Adjustment::Scale(self.scale(controls, counts)?),
            Adjustment::Resize(resize) => Adjustment::Resize(self.resize(controls, resize)?),
            Adjustment::Restart(names) => self.restart(controls, names)?,
            Adjustment::Maintenance(true) if !self.services.iter().any(has_site) => {
                return Err(AdjustmentError::NoSite);
            }
            Adjustment::Maintenance(is_on) => {
                controls.maintenance = *is_on;
                adjustment.clone()
            }
            Adjustment::Database(_) => return Err(AdjustmentError::Database),
        };
        controls.adjustment = Some(resolved);
        Ok(())
    }

    fn scale(
        &self,
        controls: &mut StackControls,
        counts: &BTreeMap<String, u32>,
    ) -> Result<BTreeMap<String, u32>, AdjustmentError> {
        let mut resolved = BTreeMap::new();
        for (name, &replicas) in counts {
            let service = self.adjusted_service(name)?;
            let declared = check_scale(service, replicas).map_err(|reason| {
                AdjustmentError::NotScalable { service: service.name.clone(), reason }
            })?;
            if declared == u64::from(replicas) {
                controls.scale.remove(&service.name);
            } else {
                controls.scale.insert(service.name.clone(), ServiceScale { replicas, declared });
            }
            resolved.insert(service.name.clone(), replicas);
        }
        Ok(resolved)
    }

    fn resize(
        &self,
        controls: &mut StackControls,
        resize: &Resize,
    ) -> Result<Resize, AdjustmentError> {
        let wanted = Limits::parse(&resize.limits)?;
        let counts = self.scale(controls, &resize.counts)?;
        let mut services = BTreeSet::new();
        for name in resize.services.iter().chain(counts.keys()) {
            let service = self.adjusted_service(name).map_err(|error| match error {
                AdjustmentError::SeveralServices(names) => AdjustmentError::UnnamedService(names),
                error => error,
            })?;
            let name = service.name.clone();
            if is_job(service) {
                return Err(AdjustmentError::NotScalable { service: name, reason: "it is a job" });
            }
            if let Some(size) = resize.limits.memory.clone().filter(|_| service.is_generated) {
                return Err(AdjustmentError::DatabaseMemory { name, size });
            }

            let earlier = controls.limits.remove(&name).unwrap_or_default();
            let scaled = wanted.added_to(earlier, &service.spec.container.resources)?;
            if scaled != ServiceLimits::default() {
                controls.limits.insert(name.clone(), scaled);
            }
            services.insert(name);
        }
        Ok(Resize { services, limits: resize.limits.clone(), counts })
    }

    fn restart(
        &self,
        controls: &mut StackControls,
        names: &BTreeSet<String>,
    ) -> Result<Adjustment, AdjustmentError> {
        let mut resolved = BTreeSet::new();
        for name in names {
            let service = self.adjusted_service(name)?;
            if is_job(service) {
                return Err(AdjustmentError::Job(service.name.clone()));
            }
            resolved.insert(service.name.clone());
        }
        if names.is_empty() {
            let servers = self.app_services().into_iter().filter(|service| !is_job(service));
            resolved.extend(servers.map(|service| service.name.clone()));
        }
        // Dependencies come first, so one pass also finds the dependents of dependents.
        for service in self.services.iter().filter(|service| !is_job(service)) {
            if service.dependencies.iter().any(|it| it.restarts && resolved.contains(&it.service)) {
                resolved.insert(service.name.clone());
            }
        }

        for name in &resolved {
            let count = controls.restarts.entry(name.clone()).or_default();
            *count = count.wrapping_add(1);
            if let Some(record) = controls.databases.get_mut(name).filter(|it| it.added.is_some()) {
                record.revision = StackDatabase::REVISION;
            }
        }
        Ok(Adjustment::Restart(if names.is_empty() { BTreeSet::new() } else { resolved }))
    }

    /// The services that a command means if it names none. An added database is only among them if
    /// the stack has nothing else.
    fn app_services(&self) -> Vec<&StackService> {
        let has_app = self.services.iter().any(|service| !service.is_generated);
        self.services.iter().filter(|service| !has_app || !service.is_generated).collect()
    }

    /// Finds a service by its name, with or without the stack's.
    fn adjusted_service(&self, name: &str) -> Result<&StackService, AdjustmentError> {
        let names = Vec::from_iter(self.services.iter().map(|service| &*service.name)).join(", ");
        if name.is_empty() {
            let [only] = self.app_services()[..] else {
                return Err(AdjustmentError::SeveralServices(names));
            };
            return Ok(only);
        }

        let mut seats = self.databases.iter().filter_map(|it| Some((it, it.standby.as_ref()?)));
        if let Some((database, _)) = seats.find(|(_, it)| it.name == name || it.full_name == name) {
            let database = database.name.clone();
            return Err(AdjustmentError::Peer { name: name.to_owned(), database });
        }

        let found = self
            .containers()
            .find(|service| service.name == name)
            .or_else(|| self.containers().find(|service| service.spec.name == name))
            .ok_or_else(|| AdjustmentError::UnknownService {
                name: name.to_owned(),
                services: names,
            })?;
        match &found.host {
            Some(host) => {
                Err(AdjustmentError::Sidecar { name: name.to_owned(), host: host.service.clone() })
            }
            None => Ok(found),
        }
    }

    /// Drops the controls of removed services, and each count or limit that the files have changed.
    pub fn expire_controls(&self, controls: &mut StackControls) {
        controls.restarts.retain(|name, _| self.declared.contains(name));
        controls.scale.retain(|name, scale| {
            match self.services.iter().find(|service| service.name == *name) {
                Some(service) => check_scale(service, scale.replicas) == Ok(scale.declared),
                // A service whose profile is off keeps running.
                None => self.declared.contains(name),
            }
        });
        controls.limits.retain(|name, scaled| {
            match self.services.iter().find(|service| service.name == *name) {
                Some(service) => {
                    limits::expire(scaled, &service.spec.container.resources);
                    *scaled != ServiceLimits::default()
                }
                None => self.declared.contains(name),
            }
        });
    }

    pub(super) fn apply_controls(&mut self, controls: &StackControls) {
        for service in &mut self.services {
            if controls.maintenance && has_site(service) {
                service.spec.labels.insert(LABEL_MAINTENANCE.to_owned(), "true".to_owned());
            }
            if let Some(count) = controls.restarts.get(&service.name) {
                let labels = &mut service.spec.container.config.labels;
                labels.insert(LABEL_RESTARTS.to_owned(), count.to_string());
            }
            if let Some(scaled) = controls.limits.get(&service.name) {
                limits::apply(*scaled, &mut service.spec.container.resources);
            }
            if let Some(scale) = controls.scale.get(&service.name)
                && let Some(mode) = &mut service.spec.mode.replicated
            {
                mode.replicas = Some(scale.replicas.into());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use pontoon_stack_types::{LimitOptions, StackVersion};

    use super::*;
    use crate::kept::tests::{project, shop};

    fn app(services: &str) -> App {
        let version = project(&format!("services: {{{services}}}"), &[], &StackVersion::default());
        crate::load_kept(&shop(), &version.unwrap()).unwrap()
    }

    fn scale(service: &str, replicas: u32) -> Adjustment {
        Adjustment::Scale([(service.to_owned(), replicas)].into())
    }

    #[test]
    fn a_scale_lasts_until_the_count_in_the_file_changes() {
        for name in ["", "web", "shop_web"] {
            let mut controls = StackControls::default();
            app("web: {image: a}").adjust(&mut controls, &scale(name, 5)).unwrap();

            for (declared, expected) in [(1, 5), (2, 2), (1, 1)] {
                let mut next = app(&format!("web: {{image: b, scale: {declared}}}"));
                next.expire_controls(&mut controls);
                next.apply_controls(&controls);
                assert_eq!(next.services[0].spec.mode.tasks_at_once(), Some(expected));
            }
        }
    }

    #[test]
    fn a_restart_includes_the_services_that_restart_with_it() {
        let text = "services:
  db: {image: a}
  api: {image: a, depends_on: {db: {restart: true}}}
  web: {image: a, depends_on: {api: {restart: true}}}
  cron: {image: a, depends_on: [db]}
  seed: {image: a, depends_on: {db: {restart: true}}, deploy: {mode: replicated-job}}";
        let version = project(text, &[], &StackVersion::default());
        let app = crate::load_kept(&shop(), &version.unwrap()).unwrap();
        let mut controls = StackControls::default();
        app.adjust(&mut controls, &Adjustment::Restart(["db".to_owned()].into())).unwrap();
        assert_eq!(controls.adjustment.unwrap().to_string(), "restart api db web");
        assert_eq!(Vec::from_iter(controls.restarts.keys()), ["api", "db", "web"]);
    }

    #[test]
    fn an_adjustment_that_would_have_no_effect_is_an_error() {
        let app = app("agent: {image: a, deploy: {mode: global}}, \
                       seed: {image: a, deploy: {mode: replicated-job}}");
        for (adjustment, expected) in [
            (scale("agent", 2), "every node"),
            (scale("seed", 2), "is a job"),
            (scale("", 2), "several services"),
            (scale("web", 2), "its services are agent, seed"),
            (Adjustment::Restart(["seed".to_owned()].into()), "nothing to restart"),
            (Adjustment::Maintenance(true), "no domain"),
        ] {
            let error = app.adjust(&mut StackControls::default(), &adjustment).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }

    fn resize(service: &str, memory: &str) -> Adjustment {
        Adjustment::Resize(Resize {
            services: [service.to_owned()].into(),
            limits: LimitOptions { memory: Some(memory.to_owned()), cpus: None },
            counts: BTreeMap::new(),
        })
    }

    #[test]
    fn a_limit_lasts_until_the_limit_in_the_file_changes() {
        let mut controls = StackControls::default();
        app("web: {image: a, mem_limit: 1g}").adjust(&mut controls, &resize("", "3g")).unwrap();
        assert_eq!(controls.adjustment.as_ref().unwrap().to_string(), "scale web --memory 3g");

        for (declared, expected) in [(1, 3), (2, 2), (1, 1)] {
            let mut next = app(&format!("web: {{image: b, mem_limit: {declared}g}}"));
            next.expire_controls(&mut controls);
            next.apply_controls(&controls);
            let limits = &next.services[0].spec.container.resources.limits;
            assert_eq!(limits.memory_bytes, expected << 30);
        }
    }

    #[test]
    fn a_limit_can_be_removed_and_must_cover_the_reservation() {
        let app = app("web: {image: a, mem_limit: 1g, mem_reservation: 512m}");
        let mut controls = StackControls::default();
        app.adjust(&mut controls, &resize("web", "0")).unwrap();
        assert_eq!(controls.limits["web"].memory_bytes.unwrap().value, 0);
        app.adjust(&mut controls, &resize("web", "1g")).unwrap();
        assert!(controls.limits.is_empty());

        let error = app.adjust(&mut controls, &resize("web", "256m")).unwrap_err();
        assert_eq!(error, AdjustmentError::Limit(LimitError::BelowReservation("memory")));
    }
}
