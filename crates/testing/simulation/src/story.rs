//! What the user does in each run, and what must be true after each command.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use pontoon_apiserver::Objects;
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::ClaimName;
use pontoon_model::names::PROVISIONER_LOCAL;
use pontoon_model::stack::DeploymentPhase;
use pontoon_model::volumes::hold;
use pontoon_stack_types::{DataRestore, Stack, StackDeployment, StackSpec};
use pontoon_stacks::read_history;
use pontoon_volumes::{RestoreSource, VolumeCoordinator, VolumeMove, VolumeRestore};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::agent::{BROKEN_VERSION, LastWrite};
use crate::cluster::{NODES, SimulatedCluster};
use crate::faults::{Fault, FaultPlan, STEPS_MAX, Victim};
use crate::system::random;

const COMPOSE_FILE: &str = "
services:
  db:
    image: pontoon.local/hello
    environment: {VERSION: NUMBER}
    volumes: [db:/data]
    x-pre_deploy: {command: [migrate]}
  uploads:
    image: pontoon.local/hello
    environment: {VERSION: 0}
    volumes: [uploads:/data]
volumes:
  db: {driver: simulated}
  uploads: {driver: simulated}
";
/// In virtual time.
const WAIT_MAX: Duration = Duration::from_secs(300);

struct Story {
    cluster: Arc<SimulatedCluster>,
    fault: Fault,
}

pub(crate) async fn run(seed: u64) {
    let story = Story { cluster: SimulatedCluster::start().await, fault: Fault::of_seed(seed) };
    story.set_up().await;
    let migration = story.migrate().await;
    story.move_database().await;
    story.roll_back_with_data(&migration).await;
    story.restore_database(&migration).await;
    story.deploy_broken_version().await;
}

fn spec_of(version: u32) -> StackSpec {
    let mut spec = StackSpec {
        request: random().to_string(),
        timeout_seconds: Some(30),
        grants: Some(Vec::new()),
        ..StackSpec::default()
    };
    let file = COMPOSE_FILE.replace("NUMBER", &version.to_string());
    spec.version.files.insert("compose.yaml".to_owned(), file);
    spec
}

impl Story {
    async fn set_up(&self) {
        let class = json!({
            "metadata": {"name": "simulated"},
            "provisioner": PROVISIONER_LOCAL,
            "volumeBindingMode": "WaitForFirstConsumer",
        });
        self.objects()
            .create_as::<StorageClass>(&serde_json::from_value(class).unwrap())
            .await
            .unwrap();
        let mut stack = Stack { spec: spec_of(1), ..Stack::default() };
        stack.metadata.name = Some("shop".to_owned());
        stack.metadata.namespace = Some("default".to_owned());
        self.objects().create_as(&stack).await.unwrap();
        let first = self.deploy(stack.spec).await;
        assert_eq!(first.status.phase, DeploymentPhase::Succeeded, "{}", first.status.cause);
    }

    /// Returns the deployment that has the snapshots from before the migration.
    async fn migrate(&self) -> StackDeployment {
        self.begin("deploy");
        self.deploy_successfully(|| spec_of(2)).await;
        let database = self.database().1;
        assert_eq!(database.version, 2);
        if self.fault.victim != Victim::Node {
            assert_eq!(database.content.migrations, [1, 2], "each migration runs once");
        }
        let mut history = self.history().await.into_iter().skip(1);
        history.find(|deployment| deployment.status.copies.is_some()).unwrap()
    }

    async fn move_database(&self) {
        let (claim, before) = self.database();
        let target = NODES[usize::from(before.node == NODES[0])];
        self.begin("move");
        self.operate(|volumes| {
            let claim = claim.clone();
            async move {
                VolumeMove::perform(&volumes, claim, target.to_owned(), None, Arc::new(drop))
                    .await
                    .map(drop)
            }
            .boxed()
        })
        .await;
        let after = self.database().1;
        assert_eq!((after.node, after.content.lineage), (target, before.content.lineage));
    }

    async fn roll_back_with_data(&self, migration: &StackDeployment) {
        let lineages = self.lineages();
        self.cluster.seen.lock().pairings.clear();
        self.begin("rollback");
        self.deploy_successfully(|| {
            let spec = spec_of(1);
            let restore =
                DataRestore { request: spec.request.clone(), deployment: migration.spec.number };
            StackSpec { rollback_to: Some(1), restore_data: Some(restore), ..spec }
        })
        .await;
        let database = self.database().1;
        assert_eq!((database.version, database.content.migrations), (1, vec![1]));
        assert_eq!(self.lineages(), lineages + migration.status.copies.iter().flatten().count());
        for (version, schema) in &self.cluster.seen.lock().pairings {
            assert_eq!(version, schema, "a version has run on the data of another");
        }
    }

    async fn restore_database(&self, migration: &StackDeployment) {
        let claim = self.database().0;
        let copy = migration.status.copies.iter().flatten().find(|copy| copy.claim == claim.name);
        let lineages = self.lineages();
        self.begin("restore");
        self.operate(|volumes| {
            let claim = claim.clone();
            let from = RestoreSource::Copy { name: Some(copy.unwrap().name.clone()), only: false };
            async move {
                VolumeRestore::perform(&volumes, claim, from, None, Arc::new(drop)).await.map(drop)
            }
            .boxed()
        })
        .await;
        assert_eq!(self.lineages(), lineages + 1, "the data is replaced exactly once");
    }

    async fn deploy_broken_version(&self) {
        self.begin("failing deploy");
        let status = self.deploy(spec_of(BROKEN_VERSION)).await.status;
        assert_eq!(status.phase, DeploymentPhase::RolledBack, "{}", status.cause);
        assert_eq!(self.database().1.version, 1);
    }

    fn begin(&self, command: &str) {
        tracing::info!(command, "the user runs a command");
        *self.cluster.faults.lock() = FaultPlan { next: Some(self.fault), ..FaultPlan::default() };
    }

    /// Only the loss of a node may fail a command, and then a second try must succeed.
    fn allow_failure(&self, attempt: u32, cause: &str) {
        assert!(attempt == 1 && self.fault.victim == Victim::Node, "the command failed: {cause}");
    }

    async fn deploy_successfully(&self, spec: impl Fn() -> StackSpec) {
        for attempt in 1..=2 {
            let status = self.deploy(spec()).await.status;
            if status.phase == DeploymentPhase::Succeeded {
                return;
            }
            self.allow_failure(attempt, &status.cause);
        }
    }

    /// The client makes one write, so there is no later step at which to kill it.
    async fn deploy(&self, spec: StackSpec) -> StackDeployment {
        let write = async || {
            let stack = Stack { spec: spec.clone(), ..self.stack().await };
            self.objects().update_as(&stack).await.ok()
        };
        self.wait_for("the stack is written", write).await;
        let ended = async || {
            let last = self.history().await.pop()?;
            (last.spec.request == spec.request && last.status.phase.is_final()).then_some(last)
        };
        let deployment = self.wait_for("the deployment ends", ended).await;
        tracing::info!(cause = deployment.status.cause, log = deployment.status.log.text);
        self.settle().await;
        deployment
    }

    async fn operate(
        &self,
        command: impl Fn(VolumeCoordinator) -> BoxFuture<'static, Result<(), RpcError>>,
    ) {
        for attempt in 1..=2 {
            let client = tokio::spawn(command(self.cluster.follower().volumes.clone()));
            self.cluster.faults.lock().client = Some(client.abort_handle());
            let ended = async || {
                let is_finished = client.is_finished();
                let list = pontoon_operations::list(&self.cluster.store).await.unwrap();
                let is_idle = list.operations.iter().all(|operation| operation.state != "running");
                (is_finished && is_idle).then_some(())
            };
            self.wait_for("the operation ends", ended).await;
            self.settle().await;
            // If the client was killed, the caller's checks show whether the leader has finished.
            let Ok(Err(error)) = client.await else { return };
            self.allow_failure(attempt, &error.message);
        }
    }

    /// Waits until all processes are back, no volume is held, and both services write again.
    async fn settle(&self) {
        let plan = std::mem::take(&mut *self.cluster.faults.lock());
        tracing::info!(steps = plan.steps, "the command has ended");
        if self.fault.victim == Victim::Client && plan.kills == 1 {
            assert!(plan.steps <= STEPS_MAX, "some steps never get a fault; raise STEPS_MAX");
        }
        self.cluster.seen.lock().writes.clear();
        let is_settled = async || {
            let cache = self.cluster.follower().volumes.view.read();
            let is_whole = self.cluster.leader.lock().is_some()
                && self.cluster.power.lock().len() == NODES.len()
                && cache.list::<PersistentVolume>(None).all(|volume| hold(volume).is_none());
            (is_whole && self.cluster.seen.lock().writes.len() == 2).then_some(())
        };
        self.wait_for("the app runs", is_settled).await;
        // Lets the controllers catch up, so their writes don't count as steps of the next command.
        sleep(Duration::from_secs(3)).await;
    }

    async fn wait_for<T>(&self, what: &str, poll: impl AsyncFn() -> Option<T>) -> T {
        let began = Instant::now();
        while began.elapsed() < WAIT_MAX {
            if let Some(result) = poll().await {
                return result;
            }
            sleep(Duration::from_secs(1)).await;
        }
        for pod in self.cluster.follower().volumes.view.read().list::<Pod>(None) {
            tracing::info!(pod = pod.metadata.name, status = %json!(pod.status));
        }
        panic!("waited in vain until {what}")
    }

    fn objects(&self) -> &Objects {
        &self.cluster.follower().volumes.objects
    }

    async fn stack(&self) -> Stack {
        self.objects().get_as(Some("default"), "shop").await.unwrap()
    }

    async fn history(&self) -> Vec<StackDeployment> {
        read_history(self.objects(), &self.stack().await).await.unwrap()
    }

    fn database(&self) -> (ClaimName, LastWrite) {
        let seen = self.cluster.seen.lock();
        let (name, write) =
            seen.writes.iter().find(|(claim, _)| claim.starts_with("shop-db")).unwrap();
        (ClaimName { namespace: "default".to_owned(), name: name.clone() }, write.clone())
    }

    /// How many different sets of data the app has written to.
    fn lineages(&self) -> usize {
        self.cluster.seen.lock().rows.len()
    }
}
