//! Connects a deployment to [the checks of its sites](crate::apply::site).

use std::net::SocketAddr;

use pontoon_compose::{DesiredStack, StackReporter};
use pontoon_model::ingress_label::Scheme;
use tokio::time::Instant;

use super::Run;
use crate::apply::site::{self, RunningService, SiteCheck, baseline};
use crate::plan::images::details;
use crate::read::history;

impl Run<'_> {
    pub(super) fn running(&self, desired: &DesiredStack) -> Vec<RunningService> {
        let host = &self.handle.host;
        let mut pins = self.status.borrow().pins.clone();
        pins.retain(|_, pin| details::has_health_check(host, pin));
        let health_checked = Vec::from_iter(pins.into_keys());
        site::running(
            desired,
            &self.deployment.spec,
            self.earlier,
            &health_checked,
            &host.view.read(),
        )
    }

    /// Records how the sites respond, before a migration can break the running version.
    pub(super) async fn record_baseline(&self, desired: &DesiredStack) -> Result<(), String> {
        if self.status.borrow().sites_before.is_some() {
            return Ok(());
        }
        let statuses = match history::reused(self.deployment, self.earlier) {
            // A version that comes back gets no warning for the errors that it had.
            Some(origin) => origin.status.sites_after.clone(),
            None => {
                let services = self.running(desired);
                let host = &self.handle.host;
                baseline::measure(host, &services, self.earlier, self.was_asleep).await
            }
        };
        self.status.send_modify(|status| status.sites_before = Some(statuses));

        // Without pre-deploy commands, nothing changes before the next phase is saved.
        if desired.steps.is_empty() {
            return Ok(());
        }
        self.save().await.map_err(|status| format!("record the sites: {}", status.message))
    }

    /// The sites share the time limit with the rollout, which `began` before.
    pub(super) async fn check_sites(
        &self,
        services: &[RunningService],
        began: Instant,
        report: &StackReporter<'_>,
    ) -> Result<(), String> {
        let before = &self.status.borrow().sites_before.clone().unwrap_or_default();
        let has_compose_file = self.deployment.spec.version.app.is_none();
        let (host, timeout) = (&self.handle.host, self.timeout);
        let check = SiteCheck { host, before, has_compose_file, began, timeout, report };
        let checked = check.run(services).await?;
        if let Some(created) = &self.deployment.metadata.creation_timestamp {
            check.check_visitors(&self.handle.name, services, created.0, checked.warmed_up).await?;
        }
        self.status.send_modify(|status| status.sites_after = checked.statuses);
        Ok(())
    }

    pub(super) fn urls(&self, service: &RunningService) -> Vec<String> {
        // A stopped stack keeps its domains, although nothing checks them.
        let is_stopped = self.deployment.spec.version.stopped;
        let routes = if is_stopped { &service.deployed_routes } else { &service.routes };
        let sites = routes.iter().map(|route| {
            let scheme = if route.scheme == Scheme::Http { "http" } else { "https" };
            format!("{scheme}://{}{}", route.host, route.path.trim_end_matches('/'))
        });
        // A port in a Compose file may be that of a database.
        let scheme = if self.deployment.spec.version.app.is_some() { "http://" } else { "" };
        let address = |port: &u16| SocketAddr::new(self.handle.host.address, *port);
        sites.chain(service.ports.iter().map(|port| format!("{scheme}{}", address(port)))).collect()
    }
}
