//! A pre-deploy command and a replica can't both mount a claim that only one pod may have. The
//! replica stops first then, and the rollout or the rollback starts it again.

use pontoon_compose::{DesiredService, StackEvent};
use pontoon_services::ServiceChange;
use pontoon_services::mounted::{ACCESS_MODE, Mounted};

use super::Rollout;
use crate::shared::workloads::spec_with_ports;

fn is_exclusive(volume: &Mounted) -> bool {
    let options = &volume.mount.volume_options.driver_config.options;
    options.get(ACCESS_MODE).is_some_and(|mode| mode == "ReadWriteOncePod")
}

impl Rollout<'_> {
    /// Scales a command's service to zero if it has such a claim. The scheduler holds the command
    /// back until the replica has ended.
    pub(super) async fn free_claims_for(&self, step: &DesiredService) -> Result<(), String> {
        let mut wanted = Mounted::by_id([&step.spec]);
        wanted.retain(|_, volume| is_exclusive(volume));
        let service = self.desired.services.iter().find(|service| service.name == step.name);
        let found = service.filter(|_| !wanted.is_empty()).and_then(|it| self.present(it));
        let Some(found) = found else { return Ok(()) };

        let access = &self.account.access;
        let Some(mut spec) = spec_with_ports(&found, &access.view.read()) else { return Ok(()) };
        let has_claim = Mounted::by_id([&spec]).keys().any(|id| wanted.contains_key(id));
        let Some(mode) = spec.mode.replicated.as_mut().filter(|_| has_claim) else { return Ok(()) };
        mode.replicas = Some(0);
        spec.options.autoscale = None;

        let (id, name) = (found.id(), spec.name.clone());
        let change = ServiceChange::Apply(Box::new(spec));
        let update = || async {
            pontoon_services::update(access, &id, &change).await.map(|written| written.is_changed)
        };
        let written = self.account.write("update", "service", &name, update).await;
        if written.map_err(|why| step.place.explain(&why))? {
            let text = format!("stopped service {name}, so that the command can mount its volume");
            (self.report)(StackEvent::Done(text));
        }
        Ok(())
    }
}
