//! Takes over the services of `docker stack deploy` whose host paths become volumes. They stop
//! while those paths are copied. Any other service keeps running without its ports and routes, and
//! is updated in place.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use pontoon_compose::{DesiredStack, StackEvent};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::names::object_name;
use pontoon_model::names::LABEL_DOCKER_SERVICE;
use pontoon_model::pod_state::PodExt;
use pontoon_services::mounted::Mounted;
use pontoon_services::{ServiceChange, named};

use super::{Handoff, REPORT_TIMEOUT, wait_until};
use crate::apply::cleanup;
use crate::apply::handover::hand_over;
use crate::plan::takeover::closed::close;
use crate::read::takeover::swarm::is_project_volume;
use crate::shared::workloads::specs_with_ports;

/// Gives a service the anonymous volumes that the stack has named, because they have its data now.
fn with_named_volumes(mut service: AppService, from: &AppService) -> AppService {
    for volume in Mounted::all(from).into_iter().filter(Mounted::is_unnamed) {
        if let Some(container) = service.containers_mut().nth(volume.container) {
            let mounts = &mut container.config.mounts;
            mounts.retain(|mount| Path::new(&mount.target) != Path::new(&volume.mount.target));
            mounts.push(volume.mount);
        }
    }
    service
}

impl Handoff<'_> {
    fn original_services(&self) -> Result<Vec<AppService>, String> {
        let read = |text: &String| serde_json::from_str(text).map_err(|why| why.to_string());
        self.takeover.services.values().map(read).collect()
    }

    async fn apply(&self, service: &AppService) -> Result<(), String> {
        let account = self.account;
        let name = &service.name;
        let found = named(&self.host().view.read(), &account.stack.namespace, name);
        let id = found.map(|found| found.id()).ok_or_else(|| format!("{name} was removed"))?;
        let change = ServiceChange::Apply(Box::new(service.clone()));
        let update = || async {
            let written = pontoon_services::update(&account.access, &id, &change).await;
            written.map(|written| written.is_changed)
        };
        let written = account.write("update", "service", name, update).await;
        written.map(drop).map_err(|why| format!("update the service {name}: {}", why.message))
    }

    /// Scales a service to zero, and waits until its replicas have ended.
    async fn stop(&self, mut service: AppService, timeout: Duration) -> Result<(), String> {
        let name = service.name.clone();
        (self.report)(StackEvent::Done(format!("stopping the service {name}")));
        let mode = service.mode.replicated.as_mut();
        let mode =
            mode.ok_or_else(|| format!("{name} can't be scaled to zero; remove it first"))?;
        mode.replicas = Some(0);
        service.options.autoscale = None;
        self.apply(&service).await?;
        self.await_end(&name, timeout).await
    }

    async fn await_end(&self, name: &str, timeout: Duration) -> Result<(), String> {
        let labels = BTreeMap::from([(LABEL_DOCKER_SERVICE.to_owned(), object_name(name))]);
        let has_ended = || {
            let cache = self.host().view.read();
            let mut pods = cache.pods_labelled(&self.account.stack.namespace, &labels);
            pods.all(|pod| pod.is_finished())
        };
        let why = || format!("the replicas of {name} have not stopped");
        wait_until(timeout.max(REPORT_TIMEOUT), has_ended).await.then_some(()).ok_or_else(why)
    }

    /// Stops the services that use the copied paths, against the order of `depends_on`.
    pub(super) async fn stop_services(&self, desired: &DesiredStack) -> Result<(), String> {
        let mut originals = self.original_services()?;
        // Any of them may pass a request on to a service that has the copied data.
        for original in originals.iter_mut().filter(|original| !original.is_job()) {
            let open = original.clone();
            close(original);
            let is_user = self.takeover.containers.iter().any(|it| it.name == open.name);
            if *original != open && !is_user {
                self.apply(original).await?;
            }
        }
        for service in desired.services.iter().rev() {
            let name = &service.spec.name;
            let is_user = self.takeover.containers.iter().any(|it| it.name == *name);
            let original = originals.iter().find(|it| is_user && it.name == *name).cloned();
            let Some(original) = original else { continue };
            hand_over(self.account, desired, service).await?;
            self.stop(with_named_volumes(original, &service.spec), REPORT_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Removes the added services, and gives the others their original settings.
    pub(super) async fn restore_services(&self, timeout: Duration) -> Result<(), String> {
        let present = specs_with_ports(self.account.stack, &self.host().view.read());
        for service in &present {
            let has_copy = service.mounts().any(is_project_volume);
            if !self.takeover.services.contains_key(&service.name) {
                cleanup::remove_service(self.account, &service.name, self.report).await?;
                self.await_end(&service.name, timeout).await?;
            } else if has_copy && service.mode.replicated.is_some() {
                self.stop(service.clone(), timeout).await?;
            }
        }

        let mut result = Ok(());
        for original in self.original_services()? {
            let Some(now) = present.iter().find(|it| it.name == original.name) else { continue };
            // Writing a job would run it again.
            if *now != original && !original.is_job() {
                (self.report)(StackEvent::Done(format!("restoring the service {}", now.name)));
                let restored = self.apply(&with_named_volumes(original, now)).await;
                result = result.and(restored);
            }
        }
        result
    }
}
