//! Carries out one deployment. Each phase is saved before it begins, and can be repeated, so a new
//! leader continues where the last one has stopped.

mod databases;
mod sites;
mod takeover;
mod volumes;
mod withdrawal;

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use pontoon_compose::{DeploymentInputs, DesiredStack, StackEvent, StackReporter};
use pontoon_model::grant::{self, Grants};
use pontoon_model::resource::STACK_DEPLOYMENTS;
use pontoon_model::stack::DeploymentPhase;
use pontoon_model::status::Status;
use pontoon_stack_types::plan::{ACCEPT_ALL, refusal};
use pontoon_stack_types::{
    DeploymentStatus, ImageRequest, Stack, StackDeployment, TIMEOUT_SECONDS_DEFAULT,
    TakeoverOutcome,
};
use serde_json::json;
use tokio::sync::{OnceCell, watch};
use tokio::time::Instant;

use crate::apply::account::Account;
use crate::apply::data_restore::SnapshotRestorer;
use crate::apply::databases::rollout::change::keep_undeployed;
use crate::apply::handle::StackHandle;
use crate::apply::rollout::Rollout;
use crate::apply::rollout::stops::StopWatch;
use crate::apply::site::{self, RunningService};
use crate::apply::uploads::verify;
use crate::apply::{cleanup, hosts, recorded_volumes, snapshots};
use crate::plan::changes::obstacles;
use crate::plan::deleted_volumes::undelete_warnings;
use crate::plan::hosts::Survey;
use crate::plan::images::choice::KnownImages;
use crate::plan::images::{self, Pinning, Purpose};
use crate::plan::volumes::ImageConfigs;
use crate::plan::{container_files, deferred, dependents, lost_nodes, runs, uploads};
use crate::read::drift;
use crate::read::history::{self, data_rollback};
use crate::read::needs::{Scope, advice};
use crate::read::reader::StackReader;
use crate::read::store::patch_status;
use crate::read::takeover::is_committed;
use crate::shared::log;
use crate::shared::workloads::present_specs;

struct Run<'r> {
    handle: &'r StackHandle,
    deployment: &'r StackDeployment,
    earlier: &'r [StackDeployment],
    timeout: Duration,
    /// Those of the stack when this began.
    salt: &'r str,
    grants: Grants,
    generation: Option<i64>,
    /// Whether the services that exist have proven that they keep running.
    is_settled: bool,
    was_asleep: bool,
    /// The objects of the deployment, with their images pinned.
    desired: OnceCell<Result<Arc<DesiredStack>, String>>,
    status: watch::Sender<DeploymentStatus>,
    /// An older status must not overwrite a newer one.
    saving: tokio::sync::Mutex<()>,
}

/// Brings a deployment to a final phase.
pub(crate) async fn carry_out(
    handle: &StackHandle,
    stack: &Stack,
    deployment: &StackDeployment,
    earlier: &[StackDeployment],
) -> Result<(), Status> {
    handle.host.view.wait_until_synced().await;
    let seconds = stack.spec.timeout_seconds.unwrap_or(TIMEOUT_SECONDS_DEFAULT);
    // An app's new workers only start once the old ones have used their grace period.
    let versions = history::current(earlier).into_iter().chain([deployment]);
    let grace = versions.filter_map(|one| one.spec.version.app.as_ref()?.stop_grace_seconds).max();
    let seconds = seconds.saturating_add(grace.unwrap_or(0));
    let follows_success =
        earlier.last().is_some_and(|last| last.status.phase == DeploymentPhase::Succeeded);
    let mut status = deployment.status.clone();
    // The deployment that has committed leaves the history if many more fail.
    if history::current(earlier).is_none() && is_committed(earlier) {
        status.takeover = Some(TakeoverOutcome::Committed);
    }
    let run = Run {
        handle,
        deployment,
        earlier,
        timeout: Duration::from_secs(seconds.into()),
        salt: stack.metadata.uid.as_deref().unwrap_or_default(),
        grants: stack.spec.granted(),
        generation: stack
            .metadata
            .generation
            .filter(|_| history::is_wanted(stack, &deployment.spec)),
        is_settled: follows_success && deployment.status == DeploymentStatus::default(),
        was_asleep: stack.status.asleep_since.is_some(),
        desired: OnceCell::new(),
        status: watch::Sender::new(status),
        saving: tokio::sync::Mutex::default(),
    };
    tokio::select! {
        result = run.phases() => result,
        never = log::save_changes(&run.status, |_| run.save()) => match never {},
    }
}

impl Run<'_> {
    async fn phases(&self) -> Result<(), Status> {
        let report = |event| self.report(event);
        loop {
            let phase = self.status.borrow().phase;
            let stack = self.handle.name.label();
            tracing::info!(stack, number = self.deployment.spec.number, ?phase, "deployment");
            let next = match phase {
                // A newer version waits for the steps: a migration must not be cut off.
                DeploymentPhase::Preparing => match self.prepare(&report).await {
                    Ok(()) => DeploymentPhase::RollingOut,
                    Err(why) => self.fail_unless_switched(why, &report).await,
                },
                DeploymentPhase::RollingOut => match self.roll_out_and_wait(&report).await {
                    Some(Ok(())) => DeploymentPhase::Succeeded,
                    Some(Err(why)) => self.fail_unless_switched(why, &report).await,
                    None => DeploymentPhase::Superseded,
                },
                DeploymentPhase::RollingBack => self
                    .unless_replaced(self.roll_back(&report))
                    .await
                    .unwrap_or(DeploymentPhase::Failed),
                _ => return Ok(()),
            };
            if next == DeploymentPhase::RolledBack {
                Box::pin(self.withdraw_settings()).await;
            }

            self.status.send_modify(|status| {
                (status.phase, status.finished_at) = (next, next.is_final().then(Timestamp::now));
                status.progress.clear();
            });
            self.save().await?;
            if phase == DeploymentPhase::Preparing {
                cleanup::remove_steps(&self.account(), &report).await;
            }
        }
    }

    /// Rolls out, and sees how the old replicas end. `None` if a newer deployment interrupts the
    /// rollout itself.
    async fn roll_out_and_wait(&self, report: &StackReporter<'_>) -> Option<Result<(), String>> {
        let version = &self.deployment.spec.version;
        let stops = StopWatch::new(&self.handle.host.view, &self.handle.name, version, report);
        let work = async {
            let result = self.unless_replaced(self.roll_out(report)).await;
            if result == Some(Ok(()))
                && let Some(Ok(desired)) = self.desired.get()
            {
                self.unless_replaced(stops.wait_for_workers(desired)).await;
                self.unless_replaced(self.finish_databases(desired, report)).await;
            }
            result
        };
        tokio::select! {
            biased;
            never = stops.report_kills() => match never {},
            result = work => result,
        }
    }

    async fn save(&self) -> Result<(), Status> {
        let _turn = self.saving.lock().await;
        let name = self.deployment.metadata.name.as_deref().unwrap_or_default();
        let status = json!(*self.status.borrow());
        let (objects, namespace) = (self.handle.objects(), &self.handle.name.namespace);
        patch_status(objects, STACK_DEPLOYMENTS, namespace, name, status).await
    }

    /// Whether it must succeed or be undone, even as the stack's first deployment and even if a newer
    /// one is waiting. A takeover must end with either the stack or the originals running, and later
    /// deployments depend on the outcome of a database change.
    fn is_all_or_nothing(&self) -> bool {
        self.takeover().is_some() || self.deployment.is_database_change()
    }

    /// `None` if the stack asks for another deployment before the work is done.
    async fn unless_replaced<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let is_replaced = |stack: &Stack| {
            // A restore needs its stop to finish.
            !self.is_all_or_nothing()
                && data_rollback::stops_for(&self.deployment.spec).is_none()
                && stack.metadata.generation > self.generation
                && !history::is_wanted(stack, &self.deployment.spec)
        };
        tokio::select! {
            biased;
            () = self.handle.wait_for(is_replaced) => None,
            result = work => Some(result),
        }
    }

    fn report(&self, event: StackEvent) {
        self.status.send_if_modified(|status| {
            match event {
                StackEvent::Done(text) => status.log.push(&format!("{text}\n")),
                StackEvent::Notice(text) => status.log.push(&format!("warning: {text}\n")),
                StackEvent::Waiting(text) if text == status.progress => return false,
                StackEvent::Waiting(text) => status.progress = text,
            }
            true
        });
    }

    /// Records the cause of a failure, and returns the phase after it.
    fn fail(&self, cause: String) -> DeploymentPhase {
        self.status.send_modify(|status| status.cause = cause);
        match history::current_app(self.earlier) {
            Some(_) => DeploymentPhase::RollingBack,
            None if self.is_all_or_nothing() => DeploymentPhase::RollingBack,
            None => DeploymentPhase::Failed,
        }
    }

    fn account(&self) -> Account<'_> {
        Account::new(&self.handle.host, &self.handle.name, &self.deployment.spec.user)
    }

    /// The account that writes the objects of a version.
    fn account_for(&self, desired: &DesiredStack) -> Account<'_> {
        let host = &self.handle.host;
        let scope = Scope::new(desired, host.reader.names.clone(), &host.view.read());
        self.account().limited_to(scope, self.grants.clone())
    }

    fn rollout<'a>(
        &self,
        account: &'a Account<'a>,
        desired: &'a DesiredStack,
        report: &'a StackReporter<'a>,
    ) -> Rollout<'a> {
        // The steps may have changed services.
        let is_settled = self.is_settled && desired.steps.is_empty();
        Rollout {
            account,
            desired,
            timeout: self.timeout,
            is_settled,
            is_site_down: false,
            report,
            warned: Default::default(),
        }
    }

    /// The objects of `source`'s version in a deployment. One that has run gives it the images that
    /// it had, and runs no job again.
    async fn load(
        &self,
        source: &StackDeployment,
        deployment: &StackDeployment,
        report: &StackReporter<'_>,
    ) -> Result<Arc<DesiredStack>, String> {
        let (host, number) = (&self.handle.host, deployment.spec.number);
        let has_run = number != self.deployment.spec.number;
        let inputs = DeploymentInputs {
            salt: self.salt.to_owned(),
            nodes: host.view.read().list::<Node>(None).count() as u64,
            number,
            former_images: has_run.then(|| deployment.status.images.clone()),
        };

        let version = &source.spec.version;
        let mut desired = StackReader::deployed(&self.handle.name, source, inputs).await?;
        if !has_run && self.status.borrow().log.text.is_empty() {
            desired.notices.iter().for_each(|notice| report(StackEvent::Notice(notice.clone())));
        }
        let is_way_back = self.status.borrow().phase == DeploymentPhase::RollingBack;
        container_files::keep(&mut desired, version, &host.view.read())?;
        let configs =
            self.pin(&mut desired, has_run.then_some(deployment), is_way_back, report).await?;
        let restored = deployment.status.services.as_deref().filter(|_| is_way_back);
        let notices =
            deferred::choose_forms(&mut desired, restored.unwrap_or_default(), &host.view.read());
        notices.into_iter().for_each(|notice| report(StackEvent::Notice(notice)));
        if is_way_back && let Some(Ok(failed)) = self.desired.get() {
            let present = present_specs(&desired, &host.view.read());
            uploads::number(&mut desired, &present, Some(failed));
        }
        if version.has_only_databases() || version.controls.leaves_out_app() {
            desired.steps.clear();
            let all = Vec::from_iter(self.earlier.iter().chain([self.deployment]));
            keep_undeployed(&mut desired, &all, &host.view.read());
        }
        if has_run {
            let adjustment = version.controls.adjustment.as_ref().filter(|_| !is_way_back);
            runs::leave_out_ended(&mut desired, &version.controls, adjustment, &host.view.read());
        }
        dependents::follow_dependencies(&mut desired, &host.view.read());
        if !is_way_back {
            let moves = container_files::move_to_volumes(
                host,
                &mut desired,
                version,
                self.earlier,
                &configs,
            );
            Box::pin(moves).await?.into_iter().for_each(|text| report(StackEvent::Notice(text)));
        }
        Ok(Arc::new(desired))
    }

    /// Pins the images, and records them. A version that has run keeps those of its `origin`.
    async fn pin(
        &self,
        desired: &mut DesiredStack,
        origin: Option<&StackDeployment>,
        is_way_back: bool,
        report: &StackReporter<'_>,
    ) -> Result<ImageConfigs, String> {
        // A new leader keeps what the last one has resolved.
        let resumed = Some(self.deployment).filter(|own| !own.status.pins.is_empty());
        let origin = if is_way_back { origin } else { resumed.or(origin) };
        let request = &match origin {
            Some(_) => ImageRequest::default(),
            None => self.deployment.spec.images.clone().unwrap_or(ImageRequest::resolve_all("")),
        };
        let known = &mut KnownImages::new(origin, self.earlier);
        if origin.is_some() && resumed.is_none() && !is_way_back {
            self.keep_database_images(known);
        }
        let purpose = if is_way_back { Purpose::Recovery } else { Purpose::Deployment };

        let has_compose_file = self.deployment.spec.version.app.is_none();
        let pinning =
            Pinning { request, known, purpose, required_registries: "", has_compose_file };
        let pinned = images::pin(&self.handle.host, desired, pinning, report).await?;
        if !is_way_back {
            self.status.send_modify(|status| status.pins = pinned.pins);
        }
        Ok(pinned.configs)
    }

    /// The objects that this deployment is to bring about.
    async fn desired(&self, report: &StackReporter<'_>) -> Result<Arc<DesiredStack>, String> {
        let deployment = history::reused(self.deployment, self.earlier).unwrap_or(self.deployment);
        self.desired.get_or_init(|| self.load(self.deployment, deployment, report)).await.clone()
    }

    /// Refuses what can be known beforehand, and runs the steps.
    async fn prepare(&self, report: &StackReporter<'_>) -> Result<(), String> {
        let (host, desired) = (&self.handle.host, self.desired(report).await?);
        let missing =
            grant::missing(&host.reader.needs_of(Arc::clone(&desired)).await?, &self.grants);
        if !missing.is_empty() {
            return Err(advice(&desired.name, &missing));
        }

        let survey = hosts::survey(host, &desired, self.takeover(), self.timeout, report).await?;
        self.check_plan(&desired, &survey).await?;
        recorded_volumes::require(self.handle, &desired, self.deployment.is_database_change())
            .await?;
        snapshots::record_opt_outs(host, &desired).await?;
        self.record_baseline(&desired).await?;
        let account = &self.account();
        hosts::prepare(&survey, account, report).await?;
        let restorer = SnapshotRestorer {
            volumes: &host.volumes,
            stack: &self.handle.name,
            deployment: self.deployment,
            timeout: self.timeout,
            report,
        };
        restorer.run(self.earlier).await.map_err(|error| error.to_string())?;
        let starting = Box::pin(self.begin_takeover(&desired, report)).await?;
        match desired.is_preview {
            true => self.provide_volumes(&desired, report).await?,
            false => self.copy_volumes(&desired, report).await?,
        }

        let mut services = history::services(self.earlier);
        services.extend(desired.declared.iter().map(String::as_str));
        cleanup::remove_leftovers(&self.account(), &services).await?;

        let account = self.account_for(&desired);
        Box::pin(self.databases(&account, &starting, report).prepare()).await?;
        self.rollout(&account, &starting, report).run_steps().await
    }

    /// Records the plan. Its destructive changes were accepted with the write of the stack, but
    /// another stack may have taken a name or a port since then.
    async fn check_plan(&self, desired: &Arc<DesiredStack>, survey: &Survey) -> Result<(), String> {
        if self.status.borrow().plan.is_none() {
            let (reader, version) = (&self.handle.host.reader, &self.deployment.spec.version);
            let is_rollback = history::reused(self.deployment, self.earlier).is_some();
            let mut plan =
                reader.plan(self.earlier, version, is_rollback, Arc::clone(desired)).await?;
            let deleted =
                undelete_warnings(&self.handle.host, &desired.name.namespace, &plan).await;
            for text in [plan.questions.clone(), deleted, survey.add_to(&mut plan)].concat() {
                self.report(StackEvent::Notice(text));
            }
            self.status.send_modify(|status| status.plan = Some(plan));
        }

        let conflicts = self.status.borrow().plan.as_ref().map(|plan| obstacles(plan, ACCEPT_ALL));
        match conflicts.filter(|conflicts| !conflicts.is_empty()) {
            Some(conflicts) => Err(refusal(&conflicts, "")),
            None => Ok(()),
        }
    }

    async fn roll_out(&self, report: &StackReporter<'_>) -> Result<(), String> {
        let (host, desired) = (&self.handle.host, self.desired(report).await?);
        let account = self.account_for(&desired);
        let controls = &self.deployment.spec.version.controls;
        // The first deployment may take over services of `docker stack deploy`.
        let has_plain_revisions = history::current(self.earlier).is_none()
            || cleanup::moves_variables(&desired, &host.view.read());
        Box::pin(self.prove_takeover(&desired, report)).await?;
        let began = Instant::now();
        Box::pin(self.databases(&account, &desired, report).update_services()).await?;
        let old = history::current(self.earlier).map(|good| &good.spec.version);
        match verify(host, &desired, old).await {
            // The files that a service has changed since then are its data.
            Err(why) if desired.is_rollback || desired.is_preview => {
                report(StackEvent::Notice(why))
            }
            result => result?,
        }
        let services = self.running(&desired);
        self.check_sites(&services, began, report).await?;
        if controls.maintenance && controls.adjustment.is_none() {
            let text = "maintenance mode is on, so no test request was sent to the new version";
            report(StackEvent::Notice(text.to_owned()));
        }
        hosts::settle_pins(host, &desired).await?;
        recorded_volumes::settle(self.handle, &desired, self.deployment.spec.version.stopped)
            .await?;
        cleanup::remove_others(&account, &desired, report).await;
        let silent = site::silent_ports(&desired, &host.view.read());
        let lost = lost_nodes::notices(&desired, &host.view.read());
        for warning in silent.into_iter().chain(lost) {
            report(StackEvent::Notice(warning));
        }

        if has_plain_revisions {
            cleanup::forget_revisions(&account, &desired, report).await;
        }

        self.record_result(&desired, &services);
        Ok(())
    }

    /// Notes what a deployment that stays in effect runs.
    fn record_result(&self, desired: &DesiredStack, services: &[RunningService]) {
        let urls = services.iter().flat_map(|service| self.urls(service)).collect();
        let images = desired.services.iter().flat_map(|service| service.images()).collect();
        self.status.send_modify(|status| (status.urls, status.images) = (urls, images));
        self.record(desired);
    }

    async fn roll_back(&self, report: &StackReporter<'_>) -> DeploymentPhase {
        Box::pin(self.undo_takeover(report)).await;
        let Some(good) = history::current(self.earlier) else {
            self.remove_first_database(report).await;
            return DeploymentPhase::Failed;
        };
        let number = good.spec.number;
        report(StackEvent::Done(format!("rolling back to deployment {number}")));
        if self.status.borrow().copies.as_ref().is_some_and(|copies| !copies.is_empty()) {
            let desired = self.desired.get().and_then(|desired| desired.as_ref().ok());
            let writer = match desired.is_some_and(|desired| desired.steps.is_empty()) {
                true => "new images",
                false => "pre-deploy commands",
            };
            report(StackEvent::Notice(format!(
                "this rollback keeps what the {writer} wrote to volumes. To roll back \
                 the data too, run `pontoon rollback {} --to {number} --restore-data`, which also \
                 discards all later writes",
                self.handle.name.argument()
            )));
        }

        // In the form that it had, so that the services which were not touched stay.
        let restore = async {
            let desired = self.load(good, good, report).await?;
            let account = self.account_for(&desired);
            recorded_volumes::require(self.handle, &desired, false).await?;
            hosts::restore_pins(account.host, &desired).await?;
            let databases = self.databases(&account, &desired, report);
            Box::pin(databases.prepare()).await?;
            Box::pin(databases.update_services()).await?;
            if let Err(why) =
                verify(account.host, &desired, Some(&self.deployment.spec.version)).await
            {
                report(StackEvent::Notice(why));
            }
            recorded_volumes::settle(self.handle, &desired, good.spec.version.stopped).await?;
            cleanup::remove_others(&account, &desired, report).await;
            self.record(&desired);
            Box::pin(databases.finish()).await;
            Ok::<(), String>(())
        };
        let Err(why) = restore.await else { return DeploymentPhase::RolledBack };
        self.status.send_modify(|status| {
            status.cause += &format!("\nthe rollback to deployment {number} also failed: {why}")
        });
        DeploymentPhase::Failed
    }

    /// Notes the state of the services, from which they can drift.
    fn record(&self, desired: &DesiredStack) {
        let services = Some(drift::records(desired, &self.handle.host.view.read()));
        self.status.send_modify(|status| status.services = services);
    }
}
