//! The pod worker, one task for each pod, as in kubelet. It plans, executes the planned actions,
//! reports the status, and waits for the next update, event or timeout. All decisions are in
//! `plan`.
//!
//! The worker owns the pod, its state and its sandbox. A part with state of its own, such as
//! [`ImagePuller`] or [`Resizer`], borrows from those only what each call needs.

mod added_ports;
mod admit;
mod adopt;
mod attach_first;
mod container_spec;
mod describe;
mod devices;
mod docker_files;
mod drain;
mod endpoints;
mod event_recorder;
mod handle;
mod handover;
mod health;
mod hostname;
mod member;
mod named_volumes;
mod networks;
mod next_task;
mod pod_events;
mod postgres;
mod probes;
mod project_files;
mod pulls;
mod registration;
mod resize;
mod run_files;
mod sandbox;
mod saved_record;
mod shutdown;
mod start;
mod stop;
mod supervise;
mod tokens;
mod volumes;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use parking_lot::Mutex;
use pontoon_agent_state::Report;
use pontoon_agent_state::pod_spec::{PodId, all_containers, ephemeral_containers};
use pontoon_model::one_off::is_one_off;
use pontoon_mounts::{PodDirs, PodVolumes};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument, info_span};

use super::plan::{PodAction, plan};
use super::record::{PodRecord, container_id};
use super::state::{
    ContainerRun, ImageState, PodFailure, PodState, SandboxState, StopRequest, TrackedContainer,
    after,
};
use super::status::{shutting_down, status};
use super::update::PodUpdate;
use crate::probe::counts::PodProbeCounts;
use crate::probe::health::ContainerHealth;
use crate::runtime::SandboxHandle;
use crate::shared::WorkerContext;
use added_ports::Relays;
use admit::Admission;
pub(crate) use attach_first::WaitingClients;
pub(crate) use describe::{Original, OriginalMount};
pub(crate) use devices::wanted_resources;
use event_recorder::{EventRecorder, PodEventType};
pub(crate) use handle::{ContainerSnapshot, PodHandle, PodSnapshot};
pub(crate) use member::{REASON_AWAITS_COPY, server_container};
use networks::PodNetworks;
pub(crate) use pod_events::PodEvent;
use pulls::ImagePuller;
use resize::Resizer;
use run_files::RunFiles;
pub(crate) use sandbox::{LABEL_ADDRESS, LABEL_NAME, LABEL_NAMESPACE, LABEL_UID, has_no_network};
pub(crate) use shutdown::ShutdownGuard;
use stop::StopTask;
use tokens::TokenRefresher;

/// How long a container runs on after its image has changed. Clients count on kubelet's pace: they
/// read or write the pod's status right after the change, and expect that the node has not yet.
const NEW_IMAGE_PAUSE: std::time::Duration = std::time::Duration::from_millis(500);

/// The background tasks for one container, which are aborted when dropped.
#[derive(Default)]
struct Tasks {
    probes: Option<AbortOnDropHandle<()>>,
    /// Docker's health check.
    health: Option<AbortOnDropHandle<()>>,
    /// The postStart hook. A preStop hook is a part of `stop`.
    hook: Option<AbortOnDropHandle<()>>,
    stop: Option<StopTask>,
}

/// A pod worker.
pub(crate) struct PodWorker {
    id: PodId,
    shared: Arc<WorkerContext>,
    /// The newest pod from the assignments, but with the resources that the pod has on the node.
    pod: Arc<Pod>,
    state: PodState,
    admission: Admission,
    sandbox: Option<Arc<dyn SandboxHandle>>,
    volumes: PodVolumes,
    tokens: TokenRefresher,
    dirs: PodDirs,
    files: RunFiles,
    /// The versions of the ConfigMaps and Secrets that the pod uses; see
    /// [`PodUpdate::object_versions`].
    object_versions: Vec<String>,
    /// The background tasks by container.
    tasks: BTreeMap<String, Tasks>,
    /// The health of the containers that Docker's health check is for.
    health: BTreeMap<String, Arc<ContainerHealth>>,
    probe_counts: Arc<PodProbeCounts>,
    pulls: ImagePuller,
    /// Background tasks send their results to this worker itself.
    pod_events: mpsc::UnboundedSender<PodEvent>,
    /// The status that was reported last.
    reported_status: Option<PodStatus>,
    /// The record that was written last; `None` if this worker has not written one.
    saved_record: Option<PodRecord>,
    recorder: EventRecorder,
    networks: PodNetworks,
    /// The relays of its host ports on IPv6.
    relays: Relays,
    /// For [`PodHandle::snapshot`].
    snapshot: Arc<Mutex<Option<PodSnapshot>>>,
    resizer: Resizer,
    /// Whether the pod was removed from the node.
    finished: bool,
    /// When to try that again, if the pod waits for a CSI driver to unpublish its volumes.
    finish_at: Option<Timestamp>,
    /// Dropped when no container is running. Empty unless the machine is shutting down.
    shutdown_guards: Vec<ShutdownGuard>,
    /// Whether the last shutdown was cancelled. It ends when no container is being stopped.
    shutdown_cancelled: bool,
}

/// What a restarted daemon has recovered of a pod: the state in its record, and its running
/// sandbox.
pub(crate) struct RecoveredPod {
    pub state: PodState,
    pub sandbox: Option<Arc<dyn SandboxHandle>>,
}

impl PodWorker {
    /// Starts a pod worker; `recovered` is the pod's state under an earlier daemon. The worker ends
    /// when the pod is removed, or at `shutdown`, which leaves the containers running.
    pub(crate) fn spawn(
        id: PodId,
        update: PodUpdate,
        recovered: Option<RecoveredPod>,
        shared: Arc<WorkerContext>,
        shutdown: CancellationToken,
    ) -> PodHandle {
        // Unbounded, because senders must not wait for a busy worker; there are only a few events
        // per second.
        let (pod_events, receiver) = mpsc::unbounded_channel();
        let dirs = PodDirs::new(&shared.config.data_dir, &shared.config.run_dir, &id.uid);
        let snapshot = Arc::new(Mutex::new(None));
        let probe_counts = shared.probe_counts.add_pod(&update.pod);
        let recovered_state = recovered.as_ref().map(|recovered| &recovered.state);
        let networks = PodNetworks::new(id.uid.clone(), shared.clone(), recovered_state);
        let (mut state, sandbox) =
            recovered.map(|recovered| (recovered.state, recovered.sandbox)).unwrap_or_default();
        state.holds_address = state.ip.is_some();
        let recorder = EventRecorder::new(id.clone(), shared.clone());
        let mut worker = Self {
            id: id.clone(),
            pod: update.pod.clone(),
            state,
            admission: Admission::new(shared.clone(), recorder.clone()),
            sandbox,
            volumes: PodVolumes::new(shared.volumes.clone(), dirs.clone()),
            tokens: TokenRefresher::new(
                id.clone(),
                shared.config.tokens.clone(),
                pod_events.clone(),
            ),
            files: RunFiles { shared: shared.clone(), dirs: dirs.clone() },
            dirs,
            object_versions: update.object_versions.clone(),
            tasks: BTreeMap::new(),
            health: BTreeMap::new(),
            probe_counts,
            pulls: ImagePuller::new(shared.clone(), recorder.clone(), pod_events.clone()),
            pod_events: pod_events.clone(),
            reported_status: update.pod.status.clone(),
            saved_record: None,
            networks,
            relays: Relays::new(id.clone(), shared.clone(), pod_events.clone()),
            snapshot: snapshot.clone(),
            resizer: Resizer::new(shared.clone(), recorder.clone()),
            recorder,
            finished: false,
            finish_at: None,
            shutdown_guards: Vec::new(),
            shutdown_cancelled: false,
            shared,
        };
        if let Some(stop) = &update.stop {
            worker.request_stop(stop);
        }
        worker.admission.apply(&worker.pod, &mut worker.state, worker.sandbox.is_some());
        let (updates, update_receiver) = watch::channel(update);
        let span = info_span!("pod", namespace = %id.namespace, name = %id.name);
        let run = async move {
            tokio::select! {
                () = worker.supervise(update_receiver, receiver) => {}
                () = shutdown.cancelled() => {}
            }
        };
        let task = AbortOnDropHandle::new(tokio::spawn(run.instrument(span).boxed()));
        PodHandle { id, updates, pod_events, recorded: None, snapshot, task }
    }

    /// The worker's main loop.
    async fn run(
        &mut self,
        updates: &mut watch::Receiver<PodUpdate>,
        pod_events: &mut mpsc::UnboundedReceiver<PodEvent>,
    ) {
        if self.was_never_started() {
            self.finish().await;
            if self.finished {
                return;
            }
        }
        self.adopt().await;
        // The connection of its client has ended with the last daemon.
        if is_one_off(&self.pod) && self.state.containers.values().any(TrackedContainer::is_running)
        {
            self.client_left();
        }
        loop {
            let wake_at = self.sync_pod().await;
            if self.finished {
                return;
            }
            let timeout = self.sleep_until(wake_at);
            tokio::select! {
                changed = updates.changed() => match changed {
                    Ok(()) => {
                        let update = updates.borrow_and_update().clone();
                        self.apply_update(update).await;
                    }
                    // The agent has ended.
                    Err(_) => return,
                },
                Some(pod_event) = pod_events.recv() => {
                    self.handle_pod_event(pod_event).await;
                    // Handle all pending events before the next plan.
                    while let Ok(pod_event) = pod_events.try_recv() {
                        self.handle_pod_event(pod_event).await;
                    }
                }
                // An update of the volumes may have failed because of the disk.
                () = self.volumes.disks_responded() => if self.knows_used_objects() {
                    self.refresh_volumes().await;
                },
                () = self.admission.changed() => {}
                () = timeout => {}
            }
        }
    }

    /// Whether the pod is deleted and was never started on this node, so that there is nothing to
    /// stop.
    fn was_never_started(&self) -> bool {
        let deleted = self.state.stop.as_ref().is_some_and(|request| request.delete);
        deleted
            && self.sandbox.is_none()
            && self.state == PodState { stop: self.state.stop.clone(), ..PodState::default() }
    }

    /// Plans and executes actions until there are none; returns when to plan again.
    async fn sync_pod(&mut self) -> Option<Timestamp> {
        loop {
            self.end_cancelled_shutdown();
            let has_sandbox = self.sandbox.is_some();
            let admission_at = self.admission.admit(&self.pod, &mut self.state, has_sandbox);
            let sandbox = self.sandbox.as_deref();
            let resize_at = self.resizer.resize(&mut self.pod, &mut self.state, sandbox).await;
            let networks_at = self.update_networks().await;
            self.relays.sync(&self.pod, &self.state);
            let plan = plan(self.shared.now(), &self.pod, &self.state);
            // Docker's clients hear that their change is made as soon as the snapshot has it.
            if self.has_unsaved_docker_settings() {
                self.save_record();
            }
            self.report_status();
            // The record need not be current while there are actions. But the exits of containers
            // must be saved before the sandbox is removed, because only the sandbox has them.
            if plan.actions.is_empty() || plan.actions.contains(&PodAction::TearDown) {
                self.save_record();
            }
            if plan.actions.is_empty() {
                let release_at = self.release_if_stopped().await;
                self.drop_shutdown_guards();
                self.release_devices().await;
                let times = [plan.wake_at, admission_at, resize_at, networks_at, release_at];
                return times.into_iter().flatten().min();
            }
            for action in plan.actions {
                self.execute(action).await;
            }
            if self.finished {
                return None;
            }
            if self.finish_at.is_some() {
                self.drop_shutdown_guards();
                return self.finish_at.take();
            }
        }
    }

    async fn execute(&mut self, action: PodAction) {
        match action {
            PodAction::PrepareSandbox => self.prepare_sandbox().await,
            PodAction::Pull(container) => self.pulls.pull(&self.pod, &mut self.state, &container),
            PodAction::Start(container) => self.start(&container).await,
            PodAction::Stop(container) => self.stop(&container),
            PodAction::Fail { reason, message } => {
                self.recorder.warn(&self.pod, None, reason, message.clone());
                self.state.failure = Some(PodFailure { reason: reason.to_owned(), message });
            }
            PodAction::TearDown => self.tear_down().await,
            PodAction::Finish => self.finish().await,
        }
    }

    /// Applies the newest desired state of the pod.
    async fn apply_update(&mut self, update: PodUpdate) {
        if let Some(stop) = &update.stop {
            self.request_stop(stop);
        }
        let annotations_changed = self.pod.metadata.annotations != update.pod.metadata.annotations;
        let metadata_changed =
            annotations_changed || self.pod.metadata.labels != update.pod.metadata.labels;
        let objects_changed = self.object_versions != update.object_versions;
        let newest = self.resizer.hold_resources(&self.pod, &mut self.state, update.pod);
        // Status updates, which the managers send back, fix no failure.
        let may_fix_failures = self.pod.spec != newest.spec || objects_changed;
        let has_new_containers = ephemeral_containers(&self.pod) != ephemeral_containers(&newest);
        self.restart_for_new_images(&newest);
        self.pod = newest;
        if annotations_changed {
            self.change_networks();
        }
        // Volumes can have files from ConfigMaps, Secrets, labels and annotations. A CSI volume is
        // set up when the first container uses it.
        if objects_changed || metadata_changed || has_new_containers || !self.volumes.is_set_up() {
            self.object_versions = update.object_versions;
            self.refresh_volumes().await;
        }
        if !may_fix_failures {
            return;
        }
        // Retry at once what has failed.
        if let SandboxState::Failed { retry_at } = &mut self.state.sandbox {
            *retry_at = Timestamp::MIN;
        }
        for container_state in self.state.containers.values_mut() {
            if let ContainerRun::Waiting(wait) = &mut container_state.run {
                wait.retry_at = None;
            }
            if let ImageState::Failed { retry_at, .. } = &mut container_state.image {
                *retry_at = Timestamp::MIN;
            }
        }
    }

    /// Restarts containers whose image has changed in the newest pod.
    fn restart_for_new_images(&mut self, newest: &Pod) {
        let current = self.pod.clone();
        for container in all_containers(newest) {
            let before = all_containers(&current).find(|c| c.name == container.name);
            let has_new_image = before.is_some_and(|before| before.image != container.image);
            let container_state = self.state.container_mut(&container.name);
            if has_new_image && container_state.is_running() {
                let name = &container.name;
                container_state.kill_reason =
                    Some(format!("Container {name} definition changed, will be restarted"));
                container_state.kill_at.get_or_insert(after(self.shared.now(), NEW_IMAGE_PAUSE));
            }
        }
    }

    /// Requests that the pod is stopped. A repeated request can only shorten the grace period.
    fn request_stop(&mut self, stop: &StopRequest) {
        let grace = match &self.state.stop {
            Some(before) => stop.grace.min(before.grace),
            None => stop.grace,
        };
        let before = self.state.stop.replace(StopRequest { grace, delete: stop.delete });
        // Each update of a deleted pod repeats the request, which must not end a drain.
        if before.is_some_and(|before| before.grace == grace) {
            return;
        }
        for task in self.tasks.values().filter_map(|tasks| tasks.stop.as_ref()) {
            task.shorten(grace);
        }
    }

    /// Updates the snapshot, and reports the status if it changed.
    fn report_status(&mut self) {
        let now = self.shared.now();
        let host_ip = self.shared.host_ip.as_str();
        let status = match (&self.reported_status, &self.state) {
            (Some(reported_status), PodState { shutdown: Some(_), stop: None, .. }) => {
                shutting_down(now, reported_status)
            }
            (reported_status, state) => {
                status(now, &self.pod, state, reported_status.as_ref(), host_ip)
            }
        };
        let status = self.running_while_guard(status);
        let containers = self.state.containers.iter().map(|(name, container_state)| {
            let restarts = container_state.restarts;
            let running_id = container_state.is_running().then(|| container_id(name, restarts));
            let image = self.state.images.get(name).map(|image| &image.defaults);
            let snapshot = ContainerSnapshot {
                restarts,
                running_id,
                health: self.health.get(name).cloned(),
                start_failure: container_state.start_failure.clone(),
                image_directory: image.map(|it| it.working_dir.clone()).unwrap_or_default(),
                is_postgres: image.is_some_and(postgres::is_postgres),
                image_volumes: image.map(|it| it.volumes.clone()).unwrap_or_default(),
            };
            (name.clone(), snapshot)
        });
        *self.snapshot.lock() = Some(PodSnapshot {
            pod: self.pod.clone(),
            status: status.clone(),
            sandbox: self.sandbox.clone(),
            layers: self.state.images.values().flat_map(|image| image.layers.clone()).collect(),
            containers: containers.collect(),
        });
        self.shared.kubelet_files.pod_changed();
        if self.reported_status.as_ref() != Some(&status) {
            self.reported_status = Some(status.clone());
            let status = Box::new(status);
            let PodId { namespace, name, uid } = self.id.clone();
            self.shared.report(&self.pod, Report::PodStatus { namespace, name, uid, status });
        }
    }

    /// Sleeps until this time by the shared clock; forever if `at` is `None`.
    fn sleep_until(&self, at: Option<Timestamp>) -> impl Future<Output = ()> + use<> {
        let wait = at.map(|at| {
            std::time::Duration::try_from(at.duration_since(self.shared.now())).unwrap_or_default()
        });
        async move {
            match wait {
                Some(wait) => tokio::time::sleep(wait).await,
                None => std::future::pending().await,
            }
        }
    }

    /// Removes the pod's resources from the node, and reports the removal.
    async fn finish(&mut self) {
        self.remove_leftovers().await;
        self.disconnect().await;
        self.shared.devices.release(&self.id.uid);
        self.finish_at = self.release_volumes();
        if self.finish_at.is_some() {
            return;
        }
        self.report_final_phase();
        self.files.keep_last_logs(&self.pod);
        self.volumes.remove_pod(&self.resolve_volumes(&self.pod)).await;
        let PodId { namespace, name, uid } = self.id.clone();
        self.shared.report(&self.pod, Report::PodRemoved { namespace, name, uid });
        self.finished = true;
    }
}

impl Drop for PodWorker {
    /// Saves the record if the daemon ends during the pod's first start, when there is none yet:
    /// the next daemon needs it to identify the sandbox.
    fn drop(&mut self) {
        self.shared.ledger.send_if_modified(|ledger| ledger.remove(&self.pod));
        if !self.finished && self.saved_record.is_none() {
            self.save_record();
        }
    }
}

#[cfg(test)]
mod tests;
