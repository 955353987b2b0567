//! Keeps a [task](crate::task) for each copy that the node has, or is to have.

use std::collections::BTreeMap;
use std::io;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_agent_state::{Assignments, ReportQueue};
use pontoon_backoff::Schedule;
use pontoon_files::is_safe_file_name;
use pontoon_model::replicated::Replication;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use crate::config::ReplicaConfig;
use crate::files::{self, CopyFiles};
use crate::node::Node;
use crate::task::{CopyTask, Order, Orders};
use crate::{blocking, host, program};

/// How long a shutdown waits for the copies. Each gives up on the managers sooner.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(45);
/// How often the filter and the retired copies are looked at, while there are copies.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(60);
const EVENTS_BACKOFF: Schedule = Schedule::new(Duration::from_millis(200), Duration::from_secs(5));

/// The node's copies. Clones share them.
#[derive(Clone)]
pub struct Replicas(Arc<Node>);

impl Replicas {
    pub fn new(config: ReplicaConfig, reports: Arc<ReportQueue>) -> Self {
        Self(Arc::new(Node::new(config, reports)))
    }

    /// Runs until `shutdown`, which leaves the devices as they are. Also ends if a task panics.
    pub async fn run(
        self,
        assignments: watch::Receiver<Arc<Assignments>>,
        shutdown: CancellationToken,
    ) {
        shutdown.run_until_cancelled(self.supervise(assignments)).await;
    }

    async fn supervise(&self, mut assignments: watch::Receiver<Arc<Assignments>>) {
        let (mut tasks, mut orders) = (JoinSet::new(), BTreeMap::new());
        for volume in self.find_copies().await {
            self.start(volume, &mut tasks, &mut orders, &assignments);
        }

        let (mut events, mut upkeep) = (JoinSet::new(), tokio::time::interval(UPKEEP_INTERVAL));
        upkeep.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut known, mut has_retired) = (None::<Arc<Assignments>>, true);
        loop {
            let newest = assignments.borrow_and_update().clone();
            let is_news = known.as_ref().is_none_or(|known| !known.volumes.ptr_eq(&newest.volumes));
            if newest.complete && is_news {
                for volume in self.missing(&newest, &orders) {
                    self.start(volume, &mut tasks, &mut orders, &assignments);
                }
                orders.iter().for_each(|(name, orders)| send(orders, name, &newest));
                known = Some(newest);
            }
            match (tasks.is_empty(), events.is_empty()) {
                (false, true) => drop(events.spawn(watch_events(self.0.clone()).boxed())),
                (true, false) => events.shutdown().await,
                _ => {}
            }

            tokio::select! {
                changed = assignments.changed() => if changed.is_err() { return },
                Some(ended) = tasks.join_next() => {
                    let Ok(volume) = ended else { return };
                    orders.remove(&volume);
                    (known, has_retired) = (None, true);
                }
                _ = upkeep.tick(), if has_retired || !tasks.is_empty() => {
                    has_retired = self.keep_up(!tasks.is_empty()).await;
                }
            }
        }
    }

    /// The copies on the disk. Their ports are taken from now on.
    async fn find_copies(&self) -> Vec<String> {
        let node = self.0.clone();
        let find = move || {
            let directory = node.config.copies_dir();
            let volumes = files::volumes(&directory);
            for volume in &volumes {
                let saved = CopyFiles::new(&directory, volume).load().ok().flatten();
                node.set_port(volume, saved.map(|saved| saved.port));
            }
            Ok(volumes)
        };
        blocking(find).await.unwrap_or_default()
    }

    /// The volumes that name this node, and have no task.
    fn missing(
        &self,
        assignments: &Assignments,
        orders: &BTreeMap<String, watch::Sender<Orders>>,
    ) -> Vec<String> {
        let is_missing = |name: &String, volume: &PersistentVolume| {
            !orders.contains_key(name)
                && is_safe_file_name(name)
                && Replication::of(volume)
                    .is_some_and(|it| it.nodes().contains(&*self.0.config.node))
        };
        let missing = assignments.volumes.iter().filter(|((_, name), it)| is_missing(name, it));
        missing.map(|((_, name), _)| name.clone()).collect()
    }

    fn start(
        &self,
        volume: String,
        tasks: &mut JoinSet<String>,
        orders: &mut BTreeMap<String, watch::Sender<Orders>>,
        assignments: &watch::Receiver<Arc<Assignments>>,
    ) {
        let (sender, receiver) = watch::channel(Orders::Unknown);
        let task = CopyTask::new(self.0.clone(), volume.clone());
        orders.insert(volume.clone(), sender);
        tasks.spawn(task.run(receiver, assignments.clone()).map(|()| volume).boxed());
    }

    /// Returns whether there are retired copies.
    async fn keep_up(&self, has_copies: bool) -> bool {
        if has_copies && let Err(error) = self.0.check_filter().await {
            warn!(%error, "cannot guard the ports of replicated volumes");
        }
        if !pontoon_deletions::are_allowed() {
            // There may be some, so the caller comes back.
            return true;
        }
        let directory = self.0.config.copies_dir();
        let expire = move || Ok(files::expire(&directory, pontoon_clock::expiry_time()));
        blocking(expire).await.unwrap_or(true)
    }

    /// Hands the volumes over to their other nodes, and takes the devices down. Their pods must have
    /// stopped. Otherwise the system would unmount them without a network, and hang.
    pub async fn leave(&self) {
        self.0.is_leaving.send_replace(true);
        let mut in_kernel = self.0.in_kernel.subscribe();
        if tokio::time::timeout(LEAVE_TIMEOUT, in_kernel.wait_for(|count| *count == 0))
            .await
            .is_err()
        {
            warn!("a replicated volume is still in use");
        }
    }

    /// Reverts [`Self::leave`].
    pub fn stay(&self) {
        self.0.is_leaving.send_replace(false);
    }

    /// Takes all devices down while [`Self::run`] does not run. The images stay.
    ///
    /// # Errors
    /// The first failure. The other devices were tried nevertheless.
    pub async fn release_all(&self) -> io::Result<()> {
        let mut result = Ok(());
        for volume in self.find_copies().await {
            result = result.and(CopyTask::new(self.0.clone(), volume).release().await);
        }
        host::forget(&self.0.config);
        result
    }
}

fn send(orders: &watch::Sender<Orders>, volume: &str, assignments: &Assignments) {
    let volume = assignments.volumes.get(&(String::new(), volume.to_owned()));
    orders.send_if_modified(|orders| {
        let is_same = match (&*orders, volume) {
            (Orders::Given(order), Some(volume)) => Arc::ptr_eq(&order.volume, volume),
            (orders, volume) => matches!(orders, Orders::None) && volume.is_none(),
        };
        if !is_same {
            let order = volume.and_then(|volume| Order::of(volume.clone()));
            *orders = order.map_or(Orders::None, |order| Orders::Given(Arc::new(order)));
        }
        !is_same
    });
}

/// Wakes the tasks whenever a device changes, so that none has to poll.
async fn watch_events(node: Arc<Node>) {
    let mut backoff = EVENTS_BACKOFF.start();
    loop {
        if let Err(error) = forward_events(&node).await {
            debug!(%error, "cannot follow the events of DRBD");
        }
        node.events.send_replace(());
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

async fn forward_events(node: &Node) -> io::Result<()> {
    host::prepare(&node.config).await?;
    let mut command = program::command("drbdsetup")?;
    let mut child =
        command.args(["events2", "all"]).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;

    let output = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let mut lines = BufReader::new(output).lines();
    while lines.next_line().await?.is_some() {
        node.events.send_replace(());
    }
    Ok(())
}
