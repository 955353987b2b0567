//! What a keeper does between deployments: it notices drift, and brings a stack of an older version
//! up to date without touching its services.

use std::time::Duration;

use pontoon_compose::{DeploymentInputs, DesiredStack};
use pontoon_controllers::volumes::pins_of;
use pontoon_docker_types::app::AppService;
use pontoon_model::grant;
use pontoon_model::resource::STACK_DEPLOYMENTS;
use pontoon_model::stack::{DeploymentPhase, ServiceRecord, Stack, StackDeployment};
use pontoon_model::status::Status;
use serde_json::json;

use super::Keeper;
use crate::hosts::{HostNeeds, Survey};
use crate::needs::workloads_of;
use crate::reader::StackReader;
use crate::store::patch_status;
use crate::{drift, history};

/// A change by hand can take several writes.
const DRIFT_DELAY: Duration = Duration::from_secs(1);

impl Keeper {
    /// Gives a stack that is older than grants what it uses.
    pub(super) async fn inherit_grants(
        &self,
        stack: &mut Stack,
        history: &[StackDeployment],
    ) -> Result<(), Status> {
        let succeeded = history
            .iter()
            .filter(|deployment| deployment.status.phase == DeploymentPhase::Succeeded);
        let mut versions = Vec::from_iter(succeeded.map(|deployment| &deployment.spec.version));
        versions.push(&stack.spec.version);
        versions.dedup();

        let grants = self.host.reader.inherited_grants(&self.name, &versions).await;
        stack.spec.grants = Some(grant::texts(&grants));
        *stack = self.objects().update_as(stack).await?;
        Ok(())
    }

    /// Updates the warning about variables, and returns the records of the services that run.
    pub(super) async fn survey(
        &self,
        stack: &Stack,
        history: &[StackDeployment],
    ) -> Result<Vec<ServiceRecord>, Status> {
        let Some(last) = history.last() else { return Ok(Vec::new()) };
        let has_records =
            matches!(last.status.phase, DeploymentPhase::Succeeded | DeploymentPhase::RolledBack);
        let mut records = last.status.services.clone();

        let is_plain = !history::hides_variables(history);
        let running = history::current(history).unwrap_or(last);
        self.pin_existing(running).await;
        let desired = match is_plain || (has_records && records.is_none()) {
            true => self.as_deployed(running).await,
            false => None,
        };
        let has_plain_variables =
            is_plain && desired.as_ref().is_some_and(DesiredStack::has_variables);
        if has_plain_variables != stack.status.has_plain_variables {
            self.patch_status(json!({ "hasPlainVariables": has_plain_variables })).await?;
        }

        if let Some(desired) = desired.filter(|_| has_records && records.is_none()) {
            records = Some(drift::records(&desired, &self.host.view.read()));
            let name = last.metadata.name.as_deref().unwrap_or_default();
            let status = json!({ "services": records });
            patch_status(self.objects(), STACK_DEPLOYMENTS, &self.name.namespace, name, status)
                .await?;
        }
        Ok(records.unwrap_or_default())
    }

    /// Pins the services of a stack that is older than pins. That changes no task.
    async fn pin_existing(&self, running: &StackDeployment) {
        let is_due = {
            let cache = self.host.view.read();
            let mut services = workloads_of(&self.name, &cache)
                .filter_map(|it| AppService::read(it, None, &*cache));
            pins_of(&cache, &self.name).is_none()
                && services.any(|it| !HostNeeds::of(&it).written.is_empty())
        };
        if is_due && let Some(desired) = self.as_deployed(running).await {
            let pinning = async {
                Survey::take(&self.host, &desired, None)
                    .await?
                    .save_pins(&self.host, &self.name)
                    .await
            };
            if let Err(error) = pinning.await {
                tracing::warn!(
                    stack = self.name.label(),
                    error,
                    "cannot pin services to their data"
                );
            }
        }
    }

    async fn as_deployed(&self, deployment: &StackDeployment) -> Option<DesiredStack> {
        let inputs = DeploymentInputs {
            hides_variables: true,
            former_images: Some(deployment.status.images.clone()),
            ..DeploymentInputs::default()
        };
        StackReader::desired(&self.name, &deployment.spec.version, inputs).await.ok()
    }

    /// Keeps the differences from these records in the status. Never returns.
    pub(super) async fn report_drift(&self, records: &[ServiceRecord]) {
        let mut reported = None;
        loop {
            let drift = drift::differences(&self.name.namespace, records, &self.host.view.read());
            if reported.as_ref() != Some(&drift) {
                let status = json!({ "drift": Some(&drift).filter(|drift| !drift.is_empty()) });
                self.retry(|| self.patch_status(status.clone())).await;
            }
            reported = Some(drift);

            self.touched.notified().await;
            tokio::time::sleep(DRIFT_DELAY).await;
        }
    }
}
