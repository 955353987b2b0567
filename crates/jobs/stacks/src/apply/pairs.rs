//! Writes the pairs of a stack's databases. No user can, so they aren't written as the stack's account.

use std::time::Duration;

use pontoon_apiserver::DeleteOptions;
use pontoon_backoff::Schedule;
use pontoon_cache::Cache;
use pontoon_model::pod_state::PodExt;
use pontoon_model::postgres_pair::{PairStatus, PostgresPair};
use pontoon_model::resource::{PODS, Typed};
use pontoon_model::stack::StackName;
use pontoon_model::status::Status;
use tokio::time::{Instant, sleep};

use crate::plan::lost_nodes::Outage;
use crate::read::databases::{pair, server};
use crate::read::host::StackHost;

const POLL: Schedule = Schedule::new(Duration::from_millis(50), Duration::from_millis(500));
/// How long a request is repeated after conflicts, or while the store is unavailable.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a seat's pod may take to stop. That exceeds the grace period of an added database.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);

/// Why a deployment can't bring about a database's pair.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PairError {
    #[error("{0} can't have a standby, because its volume isn't on the disk of exactly one node")]
    NotLocal(String),
    #[error("create the volume of the standby of {database}: {cause}")]
    Claim { database: String, cause: String },
    #[error(
        "the standby of {database} can't run on {node}, which isn't another node of the cluster"
    )]
    NoNode { database: String, node: String },
    #[error(
        "the standby of {0} is no longer recorded, so it's unknown which server has the newest \
         data; run `pontoon db standby rm {0}`, and then add a standby again"
    )]
    Forgotten(String),
    #[error(
        "{0} had a standby that the restored cluster state doesn't know; see `pontoon problems`, \
         and choose its data with `pontoon db failover {0} --force`"
    )]
    Undecided(String),
    #[error("{0} can't change its volume while it has a standby; run `pontoon db standby rm {0}`")]
    OtherVolume(String),
    #[error(
        "{database} keeps its standby, because the server on node {node} hasn't become its only \
         primary; check it with `pontoon db ls`, and try again"
    )]
    NotDissolved { database: String, node: String },
    #[error(
        "the standby of {0} hasn't caught up after its update, so the primary wasn't updated; see \
         `pontoon db ls`"
    )]
    NotInSync(String),
    #[error("the server of {0} hasn't stopped, so its volume is still in use")]
    NotStopped(String),
    /// The cause with which the rollout of a seat's service has failed.
    #[error("{0}")]
    Seat(String),
    #[error("update the standby's record: {}", .0.message)]
    Store(#[from] Status),
}

/// A deployment's status has its failure as text.
impl From<PairError> for String {
    fn from(error: PairError) -> Self {
        error.to_string()
    }
}

/// Returns false after the timeout.
pub(crate) async fn wait(
    host: &StackHost,
    timeout: Duration,
    is_done: &(dyn Fn(&Cache) -> bool + Sync),
) -> bool {
    let deadline = Instant::now() + timeout;
    let mut backoff = POLL.start();
    while !is_done(&host.view.read()) {
        if Instant::now() >= deadline {
            return false;
        }
        sleep(backoff.next_delay()).await;
    }
    true
}

/// Waits until a seat has no pod that may run. One on a lost node isn't worth the wait.
pub(crate) async fn wait_for_stop(host: &StackHost, stack: &StackName, service: &str) -> bool {
    let has_stopped = |cache: &Cache| {
        server::pods(stack, service, cache).iter().all(|pod| {
            !pod.may_run() || pod.node_name().is_none_or(|node| Outage::of(node, cache).is_some())
        })
    };
    wait(host, STOP_TIMEOUT, &has_stopped).await
}

/// Deletes a seat's pods on a node that can't confirm their end, so that its service can start
/// elsewhere. That is only safe for a standby's pods, which accept no writes.
pub(crate) async fn abandon_pods(
    host: &StackHost,
    stack: &StackName,
    service: &str,
    node: &str,
) -> Result<(), Status> {
    let mut pods = server::pods(stack, service, &host.view.read());
    pods.retain(|pod| pod.node_name() == Some(node));
    for pod in pods {
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        let uid = pod.metadata.uid.clone();
        let options = DeleteOptions { grace_seconds: Some(0), uid, ..DeleteOptions::default() };
        let namespace = Some(stack.namespace.as_str());
        match retry(|| host.objects.delete(PODS, namespace, name, &options)).await {
            Err(status) if !status.is_not_found() => return Err(status),
            _ => {}
        }
    }
    Ok(())
}

async fn retry<T, F: Future<Output = Result<T, Status>>>(
    request: impl Fn() -> F,
) -> Result<T, Status> {
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    let mut backoff = POLL.start();
    loop {
        match Box::pin(request()).await {
            Err(status)
                if (status.is_conflict() || (502..=504).contains(&status.code))
                    && Instant::now() < deadline => {}
            result => return result,
        }
        sleep(backoff.next_delay()).await;
    }
}

/// The pair of one database, as the store has it. The view may be behind.
#[derive(Clone, Copy)]
pub(crate) struct StoredPair<'p> {
    pub host: &'p StackHost,
    pub stack: &'p StackName,
    pub database: &'p str,
}

impl StoredPair<'_> {
    async fn get(self) -> Result<PostgresPair, Status> {
        let name = pair::name_of(self.stack, self.database);
        self.host.objects.get_as::<PostgresPair>(Some(&self.stack.namespace), &name).await
    }

    pub(crate) async fn read(self) -> Result<Option<PostgresPair>, Status> {
        match retry(|| self.get()).await {
            Err(status) if status.is_not_found() => Ok(None),
            pair => Ok(Some(pair?).filter(|pair| pair.spec.stack == self.stack.name)),
        }
    }

    /// Returns once the view has it too.
    pub(crate) async fn create(self, pair: &PostgresPair) -> Result<PostgresPair, Status> {
        let created = retry(|| self.host.objects.create_as(pair)).await?;
        self.wait(REQUEST_TIMEOUT, &|_, _| true).await;
        Ok(created)
    }

    pub(crate) async fn set_port(self, port: u16) -> Result<(), Status> {
        let attempt = || async move {
            let mut pair = self.get().await?;
            pair.spec.port = port;
            self.host.objects.update_as(&pair).await.map(drop)
        };
        retry(attempt).await
    }

    /// Replaces the status, unless the pair has changed since `edit` saw it.
    pub(crate) async fn edit(
        self,
        edit: &(dyn Fn(&PostgresPair, &mut PairStatus) + Sync),
    ) -> Result<PostgresPair, Status> {
        let attempt = || async move {
            let mut pair = self.get().await?;
            let mut status = pair.status.clone();
            edit(&pair, &mut status);
            if status == pair.status {
                return Ok(pair);
            }
            pair.status = status;
            self.host.objects.update_status_as(&pair).await
        };
        retry(attempt).await
    }

    /// Takes back the request for a dissolution, unless that has gone too far.
    pub(crate) async fn withdraw_dissolution(self) -> Result<PostgresPair, Status> {
        self.edit(&|pair, status| {
            status.dissolution.take_if(|_| !pair.is_released());
        })
        .await
    }

    /// Returns once the view has lost it too.
    pub(crate) async fn delete(self) -> Result<(), Status> {
        let name = pair::name_of(self.stack, self.database);
        let options = DeleteOptions::default();
        let namespace = Some(self.stack.namespace.as_str());
        let delete =
            || self.host.objects.delete(PostgresPair::RESOURCE, namespace, &name, &options);
        match retry(delete).await {
            Err(status) if !status.is_not_found() => return Err(status),
            _ => {}
        }
        let is_gone = |cache: &Cache| pair::find(self.stack, self.database, cache).is_none();
        wait(self.host, REQUEST_TIMEOUT, &is_gone).await;
        Ok(())
    }

    /// Waits until the view has the pair in a state. Returns false after the timeout.
    pub(crate) async fn wait(
        self,
        timeout: Duration,
        is_done: &(dyn Fn(&PostgresPair, &Cache) -> bool + Sync),
    ) -> bool {
        let is_done = |cache: &Cache| {
            pair::find(self.stack, self.database, cache).is_some_and(|pair| is_done(&pair, cache))
        };
        wait(self.host, timeout, &is_done).await
    }
}
