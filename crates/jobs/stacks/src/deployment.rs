//! Carries out one deployment. Each phase is saved before it begins, and can be repeated, so a new
//! leader continues where the last one has stopped.

use std::net::SocketAddr;
use std::time::Duration;

use jiff::Timestamp;
use pontoon_compose::{DockerEngine, Rollout, RunningService, StackEvent, load_kept};
use pontoon_model::ingress_label::Scheme;
use pontoon_model::resource::STACK_DEPLOYMENTS;
use pontoon_model::stack::{
    DeploymentPhase, DeploymentStatus, Stack, StackDeployment, TIMEOUT_SECONDS_DEFAULT,
};
use pontoon_model::status::Status;
use serde_json::json;
use tokio::sync::watch;

use crate::keeper::{Keeper, patch_status};
use crate::{history, log, site};

struct Run<'r> {
    keeper: &'r Keeper,
    deployment: &'r StackDeployment,
    earlier: &'r [StackDeployment],
    engine: DockerEngine,
    timeout: Duration,
    /// That of the stack.
    uid: &'r str,
    /// That of the stack when this began.
    generation: Option<i64>,
    status: watch::Sender<DeploymentStatus>,
    /// An older status must not overwrite a newer one.
    saving: tokio::sync::Mutex<()>,
}

/// Brings a deployment to a final phase.
pub(crate) async fn carry_out(
    keeper: &Keeper,
    stack: &Stack,
    deployment: &StackDeployment,
    earlier: &[StackDeployment],
) -> Result<(), Status> {
    keeper.host.view.wait_until_synced().await;
    let seconds = stack.spec.timeout_seconds.unwrap_or(TIMEOUT_SECONDS_DEFAULT);
    let run = Run {
        keeper,
        deployment,
        earlier,
        engine: keeper.engine().await?,
        timeout: Duration::from_secs(seconds.into()),
        uid: stack.metadata.uid.as_deref().unwrap_or_default(),
        generation: stack
            .metadata
            .generation
            .filter(|_| history::is_wanted(stack, &deployment.spec)),
        status: watch::Sender::new(deployment.status.clone()),
        saving: tokio::sync::Mutex::default(),
    };
    tokio::select! {
        result = run.phases() => result,
        never = log::save_changes(&run.status, |_| run.save()) => match never {},
    }
}

impl Run<'_> {
    async fn phases(&self) -> Result<(), Status> {
        loop {
            let phase = self.status.borrow().phase;
            let next = match phase {
                // A newer version waits for the steps: a migration must not be cut off.
                DeploymentPhase::Preparing => self
                    .prepare()
                    .await
                    .map_or_else(|why| self.fail(why), |()| DeploymentPhase::RollingOut),
                DeploymentPhase::RollingOut => match self.unless_replaced(self.roll_out()).await {
                    Some(result) => {
                        result.map_or_else(|why| self.fail(why), |()| DeploymentPhase::Succeeded)
                    }
                    None => DeploymentPhase::Superseded,
                },
                DeploymentPhase::RollingBack => {
                    self.unless_replaced(self.roll_back()).await.unwrap_or(DeploymentPhase::Failed)
                }
                _ => return Ok(()),
            };

            self.status.send_modify(|status| {
                (status.phase, status.finished_at) = (next, next.is_final().then(Timestamp::now));
                status.progress.clear();
            });
            self.save().await?;
            if phase == DeploymentPhase::Preparing {
                self.rollout(&self.nothing(), &|event| self.report(event)).remove_steps().await;
            }
        }
    }

    async fn save(&self) -> Result<(), Status> {
        let _turn = self.saving.lock().await;
        let name = self.deployment.metadata.name.as_deref().unwrap_or_default();
        let status = json!(*self.status.borrow());
        patch_status(self.keeper.objects(), STACK_DEPLOYMENTS, name, status).await
    }

    /// `None` if the stack asks for another deployment before the work is done.
    async fn unless_replaced<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let is_replaced = |stack: &Stack| {
            stack.metadata.generation > self.generation
                && !history::is_wanted(stack, &self.deployment.spec)
        };
        tokio::select! {
            biased;
            () = self.keeper.wait_for(is_replaced) => None,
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
        match history::current(self.earlier) {
            Some(_) => DeploymentPhase::RollingBack,
            None => DeploymentPhase::Failed,
        }
    }

    fn nothing(&self) -> pontoon_compose::Stack {
        pontoon_compose::Stack::named(&self.keeper.name)
    }

    fn rollout<'a>(
        &'a self,
        stack: &'a pontoon_compose::Stack,
        report: &'a pontoon_compose::StackReporter<'a>,
    ) -> Rollout<'a> {
        Rollout { engine: &self.engine, stack, timeout: self.timeout, report }
    }

    /// The version of a deployment. One that has run gets the images that it had, and runs no job again.
    fn load(&self, deployment: &StackDeployment) -> Result<pontoon_compose::Stack, String> {
        let mut stack = load_kept(&self.keeper.name, &deployment.spec.version)
            .map_err(|why| why.to_string())?;
        stack.name_by_content(self.uid);
        if deployment.spec.number == self.deployment.spec.number {
            stack.mark_jobs(deployment.spec.number);
        } else {
            stack.use_images(&deployment.status.images);
            stack.leave_out_jobs();
        }
        Ok(stack)
    }

    /// The deployment that this one goes back to, if it is a rollback.
    fn origin(&self) -> Option<&StackDeployment> {
        self.earlier.iter().find(|one| Some(one.spec.number) == self.deployment.spec.rollback_to)
    }

    async fn prepare(&self) -> Result<(), String> {
        if self.origin().is_some() {
            return Ok(());
        }
        let (stack, report) = (self.load(self.deployment)?, |event| self.report(event));
        if self.status.borrow().log.text.is_empty() {
            stack.notices.iter().for_each(|notice| report(StackEvent::Notice(notice.clone())));
        }
        site::check_free(&self.keeper.host, &stack)?;

        let rollout = self.rollout(&stack, &report);
        rollout.run_steps(self.deployment.spec.number).await.map_err(|why| why.to_string())
    }

    async fn roll_out(&self) -> Result<(), String> {
        let (stack, report) =
            (self.load(self.origin().unwrap_or(self.deployment))?, |event| self.report(event));
        let rollout = self.rollout(&stack, &report);
        let services = rollout.replace_services().await.map_err(|why| why.to_string())?;
        site::check(&self.keeper.host, &services, &report).await?;
        rollout.remove_others().await;

        let urls = services.iter().flat_map(|service| self.urls(service)).collect();
        let images = services.into_iter().flat_map(|service| service.images).collect();
        self.status.send_modify(|status| (status.urls, status.images) = (urls, images));
        Ok(())
    }

    async fn roll_back(&self) -> DeploymentPhase {
        let Some(good) = history::current(self.earlier) else { return DeploymentPhase::Failed };
        let (number, report) = (good.spec.number, |event| self.report(event));
        report(StackEvent::Done(format!("going back to deployment {number}")));

        let restore = async {
            let stack = self.load(good)?;
            let rollout = self.rollout(&stack, &report);
            rollout.replace_services().await.map_err(|why| why.to_string())?;
            rollout.remove_others().await;
            Ok::<(), String>(())
        };
        let Err(why) = restore.await else { return DeploymentPhase::RolledBack };
        self.status.send_modify(|status| {
            status.cause += &format!("\ndeployment {number} does not run either: {why}")
        });
        DeploymentPhase::Failed
    }

    fn urls(&self, service: &RunningService) -> Vec<String> {
        let sites = service.routes.iter().map(|route| {
            let scheme = if route.scheme == Scheme::Http { "http" } else { "https" };
            format!("{scheme}://{}{}", route.host, route.path.trim_end_matches('/'))
        });
        // A port in a Compose file may be that of a database.
        let scheme = if self.deployment.spec.version.app.is_some() { "http://" } else { "" };
        let ports = service.ports.iter().filter_map(|port| u16::try_from(*port).ok());
        let ports = ports
            .map(|port| format!("{scheme}{}", SocketAddr::new(self.keeper.host.address, port)));
        sites.chain(ports).collect()
    }
}
