//! The agent's main loop: starts a worker for each assigned pod, and recovers pods after a restart.
//! Also provides the state of the pods to the rest of the agent.

mod adoption;
mod binds;
pub(crate) mod containers;
mod csi;
mod devices;
mod disks;
mod host_networks;
mod kubelet_files;
pub(crate) mod local_pods;
mod mounted_claims;
mod node_status;
mod observe;
pub(crate) mod one_off;
pub(crate) mod pause;
mod plugins;
mod protection;
pub(crate) mod removal;
mod sampling;
mod self_test;
mod shutdown;
mod sleeping_volumes;
mod standbys;
mod workers;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use parking_lot::{Mutex, MutexGuard};
use pontoon_agent_network::{NetworkRun, Networking, NetworkingError};
use pontoon_agent_state::{
    Assignments, ObjectMap, ProblemKind, ProblemMap, Problems, ReportQueue, Reports,
};
use pontoon_container::{RuntimeEvent, SandboxRuntime, host};
use pontoon_devices::DeviceManager;
use pontoon_drbd::Replicas;
use pontoon_image::{ImageSource, ImageStore};
use pontoon_logs::LogArchive;
use pontoon_metrics::maps::{Counted, counted_channel};
use pontoon_model::pod_state::PodPhase;
use pontoon_mounts::VolumeManager;
use pontoon_network::Network;
use pontoon_standby::{CurrentPairs, Members};
use thiserror::Error;
use tokio::sync::{broadcast, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::aside::container::VerificationLayers;
use crate::config::AgentConfig;
use crate::images::{ImageManager, NodeImages};
use crate::node::facts::Facts;
use crate::pod::state::PodFailure;
use crate::pod::worker::{PodEvent, PodHandle, PodSnapshot, WaitingClients};
use crate::probe::counts::ProbeCounts;
use crate::runtime::ContainerRuntime;
use crate::shared::WorkerContext;
use crate::volume::directories::VolumeDirectories;
use crate::{local, mount_points};

/// Interval at which the machine's resources are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The problem of a machine without the pids cgroup controller.
const NO_PIDS_LIMIT: &str = "a pod can have any number of processes, because the kernel has no pids cgroup controller \
                             (CONFIG_CGROUP_PIDS); --pod-pids-limit -1 accepts that";

/// Why the agent cannot run.
#[derive(Debug, Error)]
pub enum AgentError {
    /// The kernel's network cannot be used.
    #[error(transparent)]
    Networking(#[from] NetworkingError),
    /// The bridge networks cannot be set up.
    #[error("cannot set up the bridge networks: {0}")]
    Bridges(String),
    /// The agent is starting, or has stopped.
    #[error("this node is starting, or joins or leaves a cluster; try again in a moment")]
    NotRunning,
    /// The sandboxes of an earlier daemon cannot be listed.
    #[error("cannot list the running sandboxes: {0}")]
    Recover(#[source] pontoon_container::ContainerError),
    /// One of the agent's tasks panicked or ended.
    #[error("internal error in Pontoon, please report it: {0}")]
    Fault(String),
    /// Some resources that were created for the node could not be removed. All others were removed.
    #[error("cannot remove everything that was created for the node: {}", .0.join("; "))]
    Remove(Vec<String>),
}

/// The node agent. Clones share their state.
#[derive(Clone)]
pub struct Agent {
    inner: Arc<AgentInner>,
}

/// What clones of an agent share.
struct AgentInner {
    config: AgentConfig,
    runtime: SandboxRuntime,
    images: Arc<NodeImages>,
    networking: Networking,
    volumes: VolumeManager,
    replicas: Replicas,
    members: Arc<Members>,
    current_pairs: OnceLock<Arc<dyn CurrentPairs>>,
    devices: DeviceManager,
    log_archive: LogArchive,
    /// Empty until the agent runs.
    assigned: Mutex<watch::Receiver<Arc<Assignments>>>,
    /// The local pods, until they are removed from the node.
    local: watch::Sender<ObjectMap<Pod>>,
    reports: Arc<dyn Reports>,
    report_queue: Arc<ReportQueue>,
    problems: Arc<Problems>,
    /// See [`Agent::set_daemon_conditions`].
    daemon_conditions: watch::Sender<Vec<(&'static str, String)>>,
    waiting_clients: Arc<WaitingClients>,
    probe_counts: ProbeCounts,
    sampler: sampling::Sampler,
    self_tester: self_test::SelfTester,
    /// The pod workers by their pods' uids.
    pods: Counted<HashMap<String, PodHandle>>,
    /// Whether `pods` includes the pods of an earlier daemon.
    adopted: AtomicBool,
    /// How many pods of an earlier daemon have no sandbox, until the assignments have come.
    stopped_pods: AtomicUsize,
    /// How many requests to stop the pods are in force. No pod is started while there is one.
    shutdowns: AtomicUsize,
    pauses: pause::Pauses,
    verification_layers: VerificationLayers,
}

impl Agent {
    /// An agent that is not running yet. `network` must belong to the calling thread's network
    /// namespace.
    pub fn new(
        mut config: AgentConfig,
        runtime: SandboxRuntime,
        images: ImageStore,
        source: Arc<dyn ImageSource>,
        network: Network,
        reports: Arc<dyn Reports>,
    ) -> Result<Self, AgentError> {
        let problems: Arc<Problems> = Arc::default();
        if config.pod_pids_limit.is_some() && !runtime.can_limit_pids() {
            config.pod_pids_limit = None;
            problems.set(ProblemKind::PidsLimit, Some(NO_PIDS_LIMIT.to_owned()));
        }
        problems.set(ProblemKind::Kernel, host::check_kernel().err());
        if config.apparmor {
            // Before the first container starts.
            problems.set(ProblemKind::AppArmor, node_status::load_apparmor_profile());
        }
        let report_queue = Arc::new(ReportQueue::with_starting_delay());
        let networking = Networking::new(
            config.network.clone(),
            network,
            problems.clone(),
            report_queue.clone(),
        )?;
        let volumes =
            VolumeManager::new(&config.data_dir, &config.run_dir, config.resolver.clone())
                .with_kubelet_dir(config.kubelet_dir.clone());
        let images = Arc::new(NodeImages::new(images, source));
        Ok(Self {
            inner: Arc::new(AgentInner {
                replicas: Replicas::new(config.replicas(), report_queue.clone()),
                members: Arc::new(Members::load(&config.data_dir)),
                current_pairs: OnceLock::new(),
                devices: DeviceManager::open(&config.data_dir),
                log_archive: LogArchive::new(&config.data_dir),
                config,
                runtime,
                images,
                networking,
                volumes,
                assigned: Mutex::new(watch::channel(Arc::default()).1),
                local: watch::Sender::default(),
                reports,
                report_queue,
                problems,
                daemon_conditions: watch::Sender::default(),
                waiting_clients: Arc::default(),
                probe_counts: ProbeCounts::default(),
                sampler: sampling::Sampler::default(),
                self_tester: self_test::SelfTester::default(),
                pods: Counted::default(),
                adopted: AtomicBool::new(false),
                stopped_pods: AtomicUsize::new(0),
                shutdowns: AtomicUsize::new(0),
                pauses: pause::Pauses::default(),
                verification_layers: VerificationLayers::default(),
            }),
        })
    }

    /// Reconciles the node with the newest assignments until `shutdown`, which leaves the pods
    /// running. Pods of an earlier daemon are adopted. Pods that are not assigned are stopped only
    /// after a manager has sent the assignments. After an error, which is reported as a problem of
    /// the node, this can be called again.
    pub fn run(
        &self,
        assignments: watch::Receiver<Arc<Assignments>>,
        shutdown: CancellationToken,
    ) -> BoxFuture<'_, Result<(), AgentError>> {
        Box::pin(async move {
            *self.inner.assigned.lock() = assignments.clone();
            let result = self.try_run(assignments, &shutdown).await;
            // The tasks end in any case; the containers keep running.
            shutdown.cancel();
            self.inner.adopted.store(false, Ordering::Release);
            self.lock().clear();
            self.inner.local.send_replace(ObjectMap::new());
            let problem =
                result.as_ref().err().map(|error| format!("the agent is not running: {error}"));
            self.inner.problems.set(ProblemKind::Agent, problem);
            result
        })
    }

    async fn try_run(
        &self,
        mut assigned: watch::Receiver<Arc<Assignments>>,
        shutdown: &CancellationToken,
    ) -> Result<(), AgentError> {
        if let Err(error) = mount_points::create(&self.inner.config.data_dir) {
            warn!(%error, "containers share no layer with mount points, and start more slowly");
        }
        self.create_kubelet_dir();
        let events = self.inner.runtime.events();
        let sandboxes = self.inner.runtime.recover().await.map_err(AgentError::Recover)?;
        // The assignments with the local pods, which all other parts of the agent follow.
        let mut inputs = (assigned.borrow().clone(), ObjectMap::new());
        let (merged, assignments) = watch::channel(local::merge(&inputs.0, &inputs.1));
        let network_run = self.inner.networking.prepare(assignments.clone());
        let shared = self.create_shared(assignments, &network_run);
        let serves_csi = self.load_csi_volumes(&shared.assignments).await;
        self.inner.networking.follow_rehearsal(&inputs.0).await;
        self.adopt(sandboxes, &shared, shutdown).await;
        crate::aside::directory::remove_leftovers(&self.inner.config.data_dir);
        self.inner.adopted.store(true, Ordering::Release);
        self.inner.problems.set(ProblemKind::Agent, None);
        let mut network_up = self.inner.networking.up();
        let mut local = self.inner.local.subscribe();
        let mut tasks = self.spawn_tasks(&shared, network_run, events, shutdown);
        if serves_csi {
            tasks.spawn(
                self.clone().serve_csi(shared.assignments.clone(), shutdown.clone()).boxed(),
            );
        }
        let mut has_removed_stale_pods = false;
        let mut applied = Arc::default();
        let result = loop {
            self.forget_removed_local_pods();
            let (of_cluster, of_node) =
                (assigned.borrow_and_update().clone(), local.borrow_and_update().clone());
            self.inner.networking.follow_rehearsal(&of_cluster).await;
            if !Arc::ptr_eq(&of_cluster, &inputs.0) || !of_node.ptr_eq(&inputs.1) {
                merged.send_replace(local::merge(&of_cluster, &of_node));
                inputs = (of_cluster, of_node);
            }
            let newest = merged.borrow().clone();
            self.sync_pods(&newest, &applied, &shared, shutdown);
            if newest.complete {
                applied.clone_from(&newest);
            }
            if (newest.complete || !self.inner.config.in_cluster) && !has_removed_stale_pods {
                self.clean_up_after(self.end_stale_pods(&newest, &shared, shutdown)).await;
                self.inner.stopped_pods.store(0, Ordering::Relaxed);
                has_removed_stale_pods = true;
            }
            self.release_forgotten_volumes(&newest);
            tokio::select! {
                () = shutdown.cancelled() => break Ok(()),
                changed = assigned.changed() => if changed.is_err() { break Ok(()) },
                _ = local.changed() => {}
                // Tasks end only at the shutdown or with a panic.
                ended = tasks.join_next(), if !shutdown.is_cancelled() => break match ended {
                    // The shutdown began while `join_next` returned.
                    Some(Ok(())) if shutdown.is_cancelled() => Ok(()),
                    Some(Err(fault)) => Err(AgentError::Fault(fault.to_string())),
                    _ => Err(AgentError::Fault("a task ended unexpectedly".to_owned())),
                },
                // Pods can be connected now. This cannot fail: the agent owns the sender.
                _ = network_up.changed() => {}
                // Finished workers are dropped, so that their pod names can be reused.
                () = tokio::time::sleep(CHECK_INTERVAL) => {}
            }
        };
        shutdown.cancel();
        while tasks.join_next().await.is_some() {}
        result
    }

    /// The dependencies of the pod workers.
    fn create_shared(
        &self,
        assignments: watch::Receiver<Arc<Assignments>>,
        network_run: &NetworkRun,
    ) -> Arc<WorkerContext> {
        let inner = &self.inner;
        let facts = self.facts();
        let runtime: Arc<dyn ContainerRuntime> = Arc::new(inner.runtime.clone());
        let images: Arc<dyn ImageManager> = inner.images.clone();
        Arc::new(WorkerContext {
            config: inner.config.clone(),
            runtime,
            images,
            pod_network: network_run.pod_network(),
            networks: network_run.membership(),
            rehearsal: inner.networking.rehearsal(),
            report_queue: inner.report_queue.clone(),
            kubelet_files: self.kubelet_files(assignments.clone()),
            assignments,
            pod_ports: network_run.pod_ports(),
            volumes: inner.volumes.clone(),
            members: inner.members.clone(),
            devices: inner.devices.clone(),
            log_archive: inner.log_archive.clone(),
            probe_counts: inner.probe_counts.clone(),
            ledger: counted_channel(),
            waiting_clients: inner.waiting_clients.clone(),
            find_container: self.container_finder(),
            clock: Box::new(Timestamp::now),
            node_cpu_millis: i64::try_from(facts.cpus).unwrap_or(1).saturating_mul(1000),
            node_memory_bytes: i64::try_from(facts.memory_bytes).unwrap_or(i64::MAX),
            host_ip: inner.config.node_address.to_string(),
        })
    }

    /// Starts the agent's background tasks.
    fn spawn_tasks(
        &self,
        shared: &Arc<WorkerContext>,
        network_run: NetworkRun,
        events: broadcast::Receiver<RuntimeEvent>,
        shutdown: &CancellationToken,
    ) -> JoinSet<()> {
        let (mut tasks, assignments) = (JoinSet::new(), shared.assignments.clone());
        network_run.spawn(&mut tasks, shutdown);

        let (config, report_queue) = (self.inner.config.clone(), self.inner.report_queue.clone());
        let volumes = VolumeDirectories { config, assignments: assignments.clone(), report_queue };
        tasks.spawn(volumes.run(shutdown.clone()).boxed());
        if self.inner.config.in_cluster {
            let replicas = self.inner.replicas.clone();
            tasks.spawn(replicas.run(assignments.clone(), shutdown.clone()).boxed());
            let standbys = self.clone().run_standbys(assignments.clone());
            tasks.spawn(shutdown.clone().run_until_cancelled_owned(standbys).map(drop).boxed());
            tasks.spawn(self.clone().test_repeatedly(shutdown.clone()).boxed());
            tasks.spawn(self.clone().register_plugins(shutdown.clone()).boxed());
            tasks.spawn(self.clone().serve_devices(assignments.clone(), shutdown.clone()).boxed());
            let old_logs = self.clone().keep_old_logs(assignments.clone());
            tasks.spawn(shutdown.clone().run_until_cancelled_owned(old_logs).map(drop).boxed());
            let files = shared.kubelet_files.clone().run();
            tasks.spawn(shutdown.clone().run_until_cancelled_owned(files).map(drop).boxed());
            tasks.spawn(self.clone().sample(assignments, shutdown.clone()).boxed());
        }
        tasks.spawn(
            self.clone().report_node_status(shared.assignments.clone(), shutdown.clone()).boxed(),
        );
        tasks.spawn(self.clone().remove_leftovers(shutdown.clone()).boxed());
        tasks.spawn(self.clone().sweep_ended_tasks(shared.clone(), shutdown.clone()).boxed());
        tasks.spawn(
            shutdown
                .clone()
                .run_until_cancelled_owned(self.clone().watch_disks())
                .map(drop)
                .boxed(),
        );
        tasks.spawn(self.clone().protect_host(shutdown.clone()).boxed());
        tasks.spawn(crate::pressure::run(self.clone(), shutdown.clone()).boxed());
        tasks.spawn(self.clone().forward_events(events, shutdown.clone()).boxed());
        let (report_queue, reports) = (self.inner.report_queue.clone(), self.inner.reports.clone());
        let problems = self.inner.problems.clone();
        let stop = shutdown.clone();
        let reporting = async move { report_queue.run(reports.as_ref(), &problems, stop).await };
        tasks.spawn(reporting.boxed());
        tasks
    }

    pub(crate) fn log_archive(&self) -> &LogArchive {
        &self.inner.log_archive
    }

    pub(crate) fn newest_assignments(&self) -> Arc<Assignments> {
        Arc::clone(&self.inner.assigned.lock().borrow())
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, PodHandle>> {
        // Each change is a single map operation, so a panic leaves the map consistent.
        self.inner.pods.lock()
    }

    /// Forwards the runtime's events to the pod workers.
    async fn forward_events(
        self,
        mut events: broadcast::Receiver<RuntimeEvent>,
        shutdown: CancellationToken,
    ) {
        loop {
            let event = tokio::select! {
                event = events.recv() => event,
                () = shutdown.cancelled() => return,
            };
            match event {
                Ok(RuntimeEvent::Exited { sandbox, container, exit }) => {
                    self.send_pod_event(
                        &sandbox,
                        PodEvent::Exited { container_id: container, exit },
                    );
                }
                Ok(RuntimeEvent::SandboxDied { sandbox }) => {
                    self.send_pod_event(&sandbox, PodEvent::SandboxDied)
                }
                Ok(RuntimeEvent::Started { .. }) => {}
                Err(broadcast::error::RecvError::Lagged(lost)) => {
                    warn!(lost, "runtime events were lost; resyncing all pods");
                    for handle in self.lock().values() {
                        drop(handle.pod_events.send(PodEvent::Resync));
                    }
                }
                Err(broadcast::error::RecvError::Closed) => return,
            }
        }
    }

    /// A sandbox's id is its pod's uid. The pod's worker may have ended already.
    pub(crate) fn send_pod_event(&self, sandbox: &str, pod_event: PodEvent) {
        if let Some(handle) = self.lock().get(sandbox) {
            drop(handle.pod_events.send(pod_event));
        }
    }

    /// The state of the pod with this name.
    pub(crate) fn pod_snapshot(&self, namespace: &str, name: &str) -> Option<PodSnapshot> {
        let pods = self.lock();
        let mut named = pods.values().filter(|h| h.id.namespace == namespace && h.id.name == name);
        // An older pod of the same name may still be terminating. Prefer the pod that is not
        // terminating.
        let newest = named.clone().find(|h| h.updates.borrow().stop.is_none());
        newest.or_else(|| named.next())?.snapshot()
    }

    /// The state of all pods.
    pub(crate) fn pod_snapshots(&self) -> Vec<PodSnapshot> {
        self.lock().values().filter_map(PodHandle::snapshot).collect()
    }

    /// The running pods that are not being stopped.
    pub(crate) fn running_pods(&self) -> Vec<Arc<Pod>> {
        let pods = self.lock();
        let not_stopped = pods.values().filter(|handle| handle.updates.borrow().stop.is_none());
        let is_running =
            |snapshot: &PodSnapshot| snapshot.sandbox.is_some() && !has_failed(&snapshot.status);
        let running = not_stopped.filter_map(PodHandle::snapshot).filter(is_running);
        running.map(|snapshot| snapshot.pod).collect()
    }

    /// Evicts a pod within `grace`, or its own grace period. The pod's object stays, with the
    /// reason in its status.
    pub(crate) fn evict(&self, uid: &str, failure: PodFailure, grace: Option<Duration>) {
        self.send_pod_event(uid, PodEvent::Evicted { failure, grace });
    }

    /// The facts about the machine, within the limits of the cgroup of all pods.
    pub(crate) fn facts(&self) -> Facts {
        Facts::read(&self.inner.config.data_dir).within(self.inner.runtime.cgroup_parent())
    }

    /// Sets or clears a problem of this node.
    pub fn set_problem(&self, kind: ProblemKind, problem: Option<String>) {
        self.inner.problems.set(kind, problem);
    }

    pub(crate) fn report_event(&self, event: pontoon_agent_state::NodeEvent) {
        self.inner.report_queue.put(pontoon_agent_state::Report::Event(Box::new(event)));
    }

    pub(crate) fn images(&self) -> &ImageStore {
        &self.inner.images.store
    }

    pub fn problems_by_kind(&self) -> ProblemMap {
        self.inner.problems.all()
    }

    /// The state of the tunnel to the other nodes. Notifies of changes.
    #[must_use]
    pub fn tunnel(&self) -> watch::Receiver<pontoon_agent_network::TunnelState> {
        self.inner.networking.tunnel()
    }

    /// The node's part in trials of the tunnel.
    #[must_use]
    pub fn tunnel_trial(&self) -> &pontoon_agent_network::TunnelTrial {
        self.inner.networking.tunnel_trial()
    }

    /// Applies the host's firewall to published ports and containers.
    #[must_use]
    pub fn port_admission(&self) -> &pontoon_agent_network::PortAdmission {
        self.inner.networking.port_admission()
    }

    /// What the probes of the paths to the other nodes have found.
    #[must_use]
    pub fn paths(&self) -> pontoon_agent_network::PathMonitor {
        self.inner.networking.paths()
    }

    /// The route statistics and the access log of this node.
    #[must_use]
    pub fn route_stats(&self) -> &pontoon_agent_network::NodeTraffic {
        self.inner.networking.route_stats()
    }

    pub(crate) fn networking(&self) -> &Networking {
        &self.inner.networking
    }

    /// The last hour of the requests that this node has served for a host of its route table.
    pub(crate) fn host_steps(&self, host: &str) -> pontoon_metrics::hosts::HostSteps {
        self.inner.networking.host_steps(host)
    }

    /// Whether all pods of an earlier daemon have been recovered.
    #[must_use]
    pub fn has_adopted(&self) -> bool {
        self.inner.adopted.load(Ordering::Acquire)
    }

    pub(crate) fn probe_counts(&self) -> &ProbeCounts {
        &self.inner.probe_counts
    }

    /// Lets tasks download the uploads for their volumes.
    pub fn set_upload_source(&self, source: Arc<dyn pontoon_mounts::uploads::UploadSource>) {
        self.inner.volumes.set_upload_source(source);
    }

    pub fn config(&self) -> &AgentConfig {
        &self.inner.config
    }
}

/// Whether the pod has failed. Its containers may still be stopping.
fn has_failed(status: &PodStatus) -> bool {
    status.reason.is_some() || PodPhase::of(status) == PodPhase::Failed
}
