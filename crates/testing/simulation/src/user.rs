//! Runs the commands of a story, and checks that each of them ends and leaves the app running.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Aborted, abortable};
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use pontoon_apiserver::Objects;
use pontoon_cluster::rpc::RpcError;
use pontoon_model::stack::DeploymentPhase;
use pontoon_model::volumes::hold;
use pontoon_stack_types::{Stack, StackDeployment, StackSpec, StackVersion};
use pontoon_stacks::databases::read_retained;
use pontoon_stacks::{inherit_controls, read_history};
use pontoon_volumes::VolumeCoordinator;
use serde_json::json;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::SimulatedCluster;
use crate::faults::{Fault, FaultKind, FaultPlan};
use crate::second_commands::SecondCommand;
use crate::system::random;

pub(crate) const NAMESPACE: &str = "default";
pub(crate) const STACK: &str = "shop";
/// In virtual time.
const WAIT_MAX: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct User {
    pub cluster: Arc<SimulatedCluster>,
    pub fault: Fault,
    steps_max: u64,
    /// The last version that the user has deployed successfully.
    deployed: RefCell<Option<StackVersion>>,
    /// The Compose file in the user's directory, if the story deploys from one.
    pub directory: RefCell<Option<String>>,
}

/// The shared invariants hold in both cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The command must have had its whole effect.
    Done,
    /// A second command may have stopped it, or undone its effect.
    Disturbed,
}

/// A new request to deploy a Compose file.
pub(crate) fn spec_of(compose_file: &str) -> StackSpec {
    let mut spec = StackSpec {
        request: random().to_string(),
        timeout_seconds: Some(30),
        grants: Some(Vec::new()),
        ..StackSpec::default()
    };
    spec.version.files.insert("compose.yaml".to_owned(), compose_file.to_owned());
    spec
}

impl User {
    pub(crate) fn new(cluster: Arc<SimulatedCluster>, fault: Fault, steps_max: u64) -> Self {
        Self {
            cluster,
            fault,
            steps_max,
            deployed: RefCell::default(),
            directory: RefCell::default(),
        }
    }

    /// Runs a command without a fault. It must succeed.
    pub(crate) async fn prepare<T>(&self, command: impl Future<Output = Result<T, RpcError>>) -> T {
        let result = timeout(WAIT_MAX, command).await.expect("the command never ends");
        let output = result.unwrap_or_else(|error| panic!("the command failed: {}", error.message));
        self.wait_until_idle().await;
        self.settle().await;
        output
    }

    /// Runs a command with the seed's fault, and waits until the app runs again. If a node was
    /// killed, the command may fail, and then a second try must succeed.
    pub(crate) async fn run<T>(
        &self,
        name: &str,
        command: impl AsyncFn() -> Result<T, RpcError>,
    ) -> Outcome {
        tracing::info!(name, fault = %self.fault, "the user runs a command");
        let earlier = self.submissions().await;
        let (result, has_struck) = self.run_with_fault(command()).await;
        // The steps of background jobs can come before the client has submitted anything.
        if result.is_err() && self.submissions().await.is_subset(&earlier) {
            self.prepare(command()).await;
        }
        if self.stack().await.is_none() {
            self.wait_for_restarts().await;
            // Lets the pods end.
            sleep(Duration::from_secs(2)).await;
            self.run_second_command(SecondCommand::Prune).await;
            // An abandoned hold takes longer to expire than the stories' deploys wait.
            self.wait_until_released().await;
            self.prepare(self.deploy_again()).await;
        }
        self.settle().await;

        match (self.fault.kind, result) {
            (FaultKind::Run(_), _) if has_struck => return Outcome::Disturbed,
            // The leader finishes the work of a client that was killed.
            (_, Ok(Ok(_)) | Err(Aborted)) => {}
            (FaultKind::KillNode, Ok(Err(_))) if has_struck => drop(self.prepare(command()).await),
            (_, Ok(Err(error))) => panic!("{name} failed: {}", error.message),
        }
        Outcome::Done
    }

    /// The IDs of the stored operations, and of the stack's request.
    async fn submissions(&self) -> BTreeSet<String> {
        let list = pontoon_operations::list(&self.cluster.store).await.unwrap();
        let operations = list.operations.into_iter().map(|operation| operation.id);
        operations.chain(self.stack().await.map(|stack| stack.spec.request)).collect()
    }

    /// Also returns whether the command has reached the step of the fault.
    async fn run_with_fault<T>(
        &self,
        command: impl Future<Output = Result<T, RpcError>>,
    ) -> (Result<Result<T, RpcError>, Aborted>, bool) {
        let (client, abort_handle) = abortable(command);
        let (sender, second_command) = oneshot::channel();
        *self.cluster.faults.lock() = FaultPlan::new(self.fault, abort_handle, sender);

        let first = async {
            let result = timeout(WAIT_MAX, client).await.expect("the command never ends");
            self.wait_until_idle().await;
            let plan = std::mem::take(&mut *self.cluster.faults.lock());
            let error = result.as_ref().ok().and_then(|result| result.as_ref().err());
            tracing::info!(steps = plan.steps, ?error, "the command has ended");
            // Other faults add steps.
            let is_plain_run = self.fault.kind == FaultKind::KillClient && plan.injected == 1;
            assert!(
                !is_plain_run || plan.steps <= self.steps_max,
                "some steps never get a fault; raise the story's steps to {}",
                plan.steps
            );
            (result, plan.injected > 0)
        };
        let second = async {
            if let Ok(command) = second_command.await {
                self.run_second_command(command).await;
            }
        };
        let (ending, ()) = futures::join!(first, second);
        self.wait_until_idle().await;
        for StackDeployment { spec, status, .. } in self.history().await {
            tracing::info!(deployment = spec.number, phase = ?status.phase, cause = status.cause);
        }
        ending
    }

    /// Deploys, and fails unless the deployment succeeds.
    pub(crate) async fn deploy(&self, spec: StackSpec) -> Result<StackDeployment, RpcError> {
        let deployment = self.submit(spec).await?;
        if deployment.status.phase != DeploymentPhase::Succeeded {
            return Err(RpcError::conflict(deployment.status.cause));
        }
        self.deployed.replace(Some(deployment.spec.version.clone()));
        Ok(deployment)
    }

    /// Deploys the user's directory, or else the stack's version again. A removed stack gets the
    /// last version that worked.
    pub(crate) async fn deploy_again(&self) -> Result<StackDeployment, RpcError> {
        let directory = self.directory.borrow().clone();
        if let Some(compose_file) = directory {
            return self.deploy(self.read_project(&compose_file).await?).await;
        }
        let stored = self.stack().await.map(|stack| stack.spec.version);
        let version = stored.or_else(|| self.deployed.borrow().clone());
        let version = version.ok_or_else(|| RpcError::not_found("there is no stack"))?;
        self.deploy(StackSpec { version, ..spec_of("") }).await
    }

    /// Creates or updates the stack, and returns the deployment once it has ended.
    pub(crate) async fn submit(&self, spec: StackSpec) -> Result<StackDeployment, RpcError> {
        let write = async || {
            let mut stack = self.stack().await.unwrap_or_default();
            stack.metadata.name = Some(STACK.to_owned());
            stack.metadata.namespace = Some(NAMESPACE.to_owned());
            stack.spec = spec.clone();
            // The admission of stacks does this.
            let history = read_history(self.objects(), &stack).await.unwrap();
            let retained = read_retained(self.objects(), &self.volumes().view, &stack, &history);
            let retained = retained.await.unwrap();
            let name = stack.full_name();
            inherit_controls(&name, &mut stack.spec.version, &history, retained.as_ref()).await;
            match stack.metadata.uid {
                Some(_) => self.objects().update_as(&stack).await.ok(),
                None => self.objects().create_as(&stack).await.ok(),
            }
        };
        self.wait_for("the stack is written", write).await;

        let ended = async || {
            let mut history = self.history().await.into_iter();
            if let Some(own) = history.rfind(|other| other.spec.request == spec.request) {
                return own.status.phase.is_final().then_some(Ok(own));
            }
            let is_due = self.stack().await.is_some_and(|stack| stack.spec.request == spec.request);
            (!is_due).then(|| Err(RpcError::conflict("the stack was changed or removed")))
        };
        let deployment = self.wait_for("the deployment ends", ended).await?;
        tracing::info!(cause = deployment.status.cause, log = deployment.status.log.text);
        Ok(deployment)
    }

    /// Waits until no operation, deployment or removal of the stack is under way.
    async fn wait_until_idle(&self) {
        let is_idle = async || {
            let list = pontoon_operations::list(&self.cluster.store).await.unwrap();
            if list.operations.iter().any(|operation| operation.state == "running") {
                return None;
            }
            let Some(stack) = self.stack().await else { return Some(()) };
            let last = self.history().await.pop()?;
            let has_ended = last.spec.request == stack.spec.request && last.status.phase.is_final();
            (has_ended && stack.metadata.deletion_timestamp.is_none()).then_some(())
        };
        self.wait_for("every operation ends", is_idle).await;
    }

    async fn wait_for_restarts(&self) {
        let are_back = async || (*self.cluster.outages.lock() == 0).then_some(());
        self.wait_for("the killed processes restart", are_back).await;
    }

    async fn wait_until_released(&self) {
        let is_free = async || {
            let cache = self.volumes().view.read();
            cache.list::<PersistentVolume>(None).all(|volume| hold(volume).is_none()).then_some(())
        };
        self.wait_for("no volume is held", is_free).await;
    }

    /// Waits until the killed processes are back, no volume is held, and every service writes.
    pub(crate) async fn settle(&self) {
        self.wait_for_restarts().await;
        self.wait_until_released().await;
        self.cluster.seen.lock().ledger.expect_writes();
        // Lets the controllers catch up, so their writes don't count as steps of the next command.
        sleep(Duration::from_secs(2)).await;
        let all_write = async || {
            self.cluster.seen.lock().ledger.silent_services().next().is_none().then_some(())
        };
        self.wait_for("every service writes again", all_write).await;
    }

    pub(crate) async fn wait_for<T>(&self, what: &str, poll: impl AsyncFn() -> Option<T>) -> T {
        let began = Instant::now();
        while began.elapsed() < WAIT_MAX {
            if let Some(result) = poll().await {
                return result;
            }
            sleep(POLL_INTERVAL).await;
        }
        for pod in self.volumes().view.read().list::<Pod>(None) {
            tracing::info!(pod = pod.metadata.name, status = %json!(pod.status));
        }
        panic!("timed out waiting until {what}")
    }

    /// The coordinator of the manager that clients talk to.
    pub(crate) fn volumes(&self) -> &VolumeCoordinator {
        &self.cluster.follower().volumes
    }

    pub(crate) fn objects(&self) -> &Objects {
        &self.volumes().objects
    }

    pub(crate) async fn stack(&self) -> Option<Stack> {
        self.objects().get_as(Some(NAMESPACE), STACK).await.ok()
    }

    /// The stack's deployments, oldest first.
    pub(crate) async fn history(&self) -> Vec<StackDeployment> {
        let Some(stack) = self.stack().await else { return Vec::new() };
        read_history(self.objects(), &stack).await.unwrap()
    }
}
