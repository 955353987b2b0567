//! The fixture of the pod worker's tests: a fake runtime and pod network, which record their calls.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU32, Ordering};
use std::time::SystemTime;

use futures::future::BoxFuture;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Node, Pod, PodStatus};
use parking_lot::Mutex;
use pontoon_agent_state::pod_spec::PodId;
use pontoon_agent_state::{Assignments, Problems, Report, ReportError, ReportQueue, Reports};
use pontoon_container::{
    AttachStdin, AttachedStreams, ContainerError, ContainerInfo, ContainerPhase, ContainerSpec,
    ExecSession, ExecSpec, ProgramExit, ResourceLimits, Result, SandboxSpec, SwapLimit, WindowSize,
};
use pontoon_mounts::VolumeManager;
use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::super::{PodEvent, PodHandle, PodWorker, RecoveredPod};
use super::images::FakeImageManager;
use super::networks::{FakeNetworks, FakePodNetwork};
use crate::config::AgentConfig;
use crate::pod::record::PodRecord;
use crate::pod::update::PodUpdate;
use crate::runtime::{ContainerRuntime, ExecResult, SandboxHandle};
use crate::shared::WorkerContext;

/// The pod `p` with this spec; its uid is `u-1`.
pub(super) fn pod(spec: Value) -> Pod {
    let meta = json!({"name": "p", "namespace": "d", "uid": "u-1"});
    serde_json::from_value(json!({"metadata": meta, "spec": spec})).unwrap()
}

/// The calls of all fakes in order, as texts such as `kill a.0 15`.
pub(super) type FakeCalls = watch::Sender<Vec<String>>;

pub(super) fn record_call(calls: &FakeCalls, call: String) {
    calls.send_modify(|calls| calls.push(call));
}

/// Takes one from a number of requested failures. False if none is left.
pub(super) fn take_one(failures: &AtomicU32) -> bool {
    let less_one = |n: u32| n.checked_sub(1);
    failures.try_update(Ordering::Relaxed, Ordering::Relaxed, less_one).is_ok()
}

/// A runtime with at most one sandbox.
pub(super) struct FakeRuntime {
    calls: Arc<FakeCalls>,
    containers: Mutex<BTreeMap<String, (ContainerInfo, ContainerSpec)>>,
    /// Where the running pod worker receives its events.
    pod_events: Mutex<Option<mpsc::UnboundedSender<PodEvent>>>,
    ignores_sigterm: AtomicBool,
    is_paused: AtomicBool,
    /// The exit code of commands in containers.
    exit_code: AtomicI32,
    /// How many of the next creations of a sandbox fail.
    sandbox_failures: AtomicU32,
    /// How many of the next deletions of a container panic.
    deletion_panics: AtomicU32,
    /// How many of the next removals of a dead sandbox fail.
    removal_failures: AtomicU32,
    /// This runtime, which is also the handle of its sandbox.
    this: std::sync::Weak<Self>,
}

impl FakeRuntime {
    fn new(calls: Arc<FakeCalls>) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            calls,
            containers: Mutex::default(),
            pod_events: Mutex::default(),
            ignores_sigterm: AtomicBool::new(false),
            is_paused: AtomicBool::new(false),
            exit_code: AtomicI32::new(0),
            sandbox_failures: AtomicU32::new(0),
            deletion_panics: AtomicU32::new(0),
            removal_failures: AtomicU32::new(0),
            this: this.clone(),
        })
    }

    fn call(&self, call: String) {
        record_call(&self.calls, call);
    }

    pub(super) fn ignore_sigterm(&self) {
        self.ignores_sigterm.store(true, Ordering::Relaxed);
    }

    pub(super) fn set_paused(&self, is_paused: bool) {
        self.is_paused.store(is_paused, Ordering::Relaxed);
    }

    /// Sets the exit code of the following commands in containers.
    pub(super) fn set_exit_code(&self, code: i32) {
        self.exit_code.store(code, Ordering::Relaxed);
    }

    /// Makes the next `count` creations of a sandbox fail.
    pub(super) fn fail_sandboxes(&self, count: u32) {
        self.sandbox_failures.store(count, Ordering::Relaxed);
    }

    /// Makes the next `count` deletions of a container panic.
    pub(super) fn panic_at_deletions(&self, count: u32) {
        self.deletion_panics.store(count, Ordering::Relaxed);
    }

    /// Makes the next `count` removals of a dead sandbox fail.
    pub(super) fn fail_removals(&self, count: u32) {
        self.removal_failures.store(count, Ordering::Relaxed);
    }

    /// How many of the requested failures to create a sandbox are left.
    pub(super) fn sandbox_failures_left(&self) -> u32 {
        self.sandbox_failures.load(Ordering::Relaxed)
    }

    /// The specification with which this container was created.
    pub(super) fn spec(&self, container: &str) -> ContainerSpec {
        self.containers.lock()[container].1.clone()
    }

    /// The state of a container; `None` if it does not exist.
    pub(super) fn state(&self, container: &str) -> Option<ContainerPhase> {
        self.containers.lock().get(container).map(|(info, _)| info.state)
    }

    /// Ends a container while no daemon is running: nobody gets an event.
    pub(super) fn exit_without_event(&self, container: &str, code: i32) -> ProgramExit {
        let exit =
            ProgramExit { code, signal: None, oom_killed: false, at: SystemTime::UNIX_EPOCH };
        let mut containers = self.containers.lock();
        if let Some((info, _)) = containers.get_mut(container) {
            info.state = ContainerPhase::Stopped;
            info.exit = Some(exit);
        }
        exit
    }

    /// Ends a container and sends the event to the pod worker.
    fn exit(&self, container: &str, code: i32) {
        let exit = self.exit_without_event(container, code);
        if let Some(pod_events) = self.pod_events.lock().as_ref() {
            let pod_event = PodEvent::Exited { container_id: container.to_owned(), exit };
            drop(pod_events.send(pod_event));
        }
    }
}

impl ContainerRuntime for FakeRuntime {
    fn create_sandbox(&self, spec: SandboxSpec) -> BoxFuture<'_, Result<Arc<dyn SandboxHandle>>> {
        Box::pin(async move {
            if take_one(&self.sandbox_failures) {
                return Err(ContainerError::ShimStart {
                    sandbox: spec.id,
                    reason: "refused".into(),
                });
            }
            self.call(format!("sandbox {}", spec.id));
            self.containers.lock().clear();
            Ok(self.this.upgrade().unwrap() as Arc<dyn SandboxHandle>)
        })
    }

    fn remove_leftover<'a>(&'a self, sandbox: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            match take_one(&self.removal_failures) {
                true => Err(ContainerError::SandboxExists(sandbox.to_owned())),
                false => Ok(()),
            }
        })
    }
}

impl SandboxHandle for FakeRuntime {
    fn pid(&self) -> u32 {
        1
    }

    fn netns(&self) -> PathBuf {
        "/proc/1/ns/net".into()
    }

    fn rootfs_path(&self, container: &str) -> PathBuf {
        self.spec(container).rootfs.layers.first().cloned().unwrap_or_default()
    }

    fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::Relaxed)
    }

    fn is_frozen(&self, _: &str) -> bool {
        false
    }

    fn create(&self, spec: ContainerSpec) -> BoxFuture<'_, Result<ContainerInfo>> {
        Box::pin(async move {
            self.call(format!("create {}", spec.id));
            let info = ContainerInfo {
                id: spec.id.clone(),
                state: ContainerPhase::Created,
                pid: Some(7),
                uid: 0,
                exit: None,
                started_at: None,
                finished_at: None,
            };
            self.containers.lock().insert(spec.id.clone(), (info.clone(), spec));
            Ok(info)
        })
    }

    fn start<'a>(&'a self, container: &'a str) -> BoxFuture<'a, Result<ContainerInfo>> {
        Box::pin(async move {
            let info = {
                let mut containers = self.containers.lock();
                let (info, _) = containers.get_mut(container).unwrap();
                info.state = ContainerPhase::Running;
                info.clone()
            };
            self.call(format!("start {container}"));
            Ok(info)
        })
    }

    fn kill<'a>(&'a self, container: &'a str, signal: i32) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.call(format!("kill {container} {signal}"));
            if !self.ignores_sigterm.load(Ordering::Relaxed) {
                self.exit(container, 128 + signal);
            }
            Ok(())
        })
    }

    fn kill_all<'a>(&'a self, container: &'a str, signal: i32) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.call(format!("kill all {container} {signal}"));
            self.exit(container, 128 + signal);
            Ok(())
        })
    }

    fn delete<'a>(&'a self, container: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            assert!(!take_one(&self.deletion_panics), "a panic for the test");
            self.call(format!("delete {container}"));
            self.containers.lock().remove(container);
            Ok(())
        })
    }

    fn list(&self) -> BoxFuture<'_, Result<Vec<ContainerInfo>>> {
        Box::pin(async move {
            Ok(self.containers.lock().values().map(|(info, _)| info.clone()).collect())
        })
    }

    fn exec<'a>(&'a self, container: &'a str, _: ExecSpec) -> BoxFuture<'a, Result<ExecSession>> {
        Box::pin(async move { Err(ContainerError::InvalidId(container.to_owned())) })
    }

    fn attach<'a>(
        &'a self,
        container: &'a str,
        _: AttachStdin,
    ) -> BoxFuture<'a, Result<AttachedStreams>> {
        Box::pin(async move { Err(ContainerError::InvalidId(container.to_owned())) })
    }

    fn start_attached<'a>(
        &'a self,
        container: &'a str,
        _: &'a [AttachStdin],
    ) -> BoxFuture<'a, Result<(ContainerInfo, Vec<Result<AttachedStreams>>)>> {
        Box::pin(async move { Ok((self.start(container).await?, Vec::new())) })
    }

    fn resize<'a>(&'a self, container: &'a str, _: WindowSize) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { Err(ContainerError::InvalidId(container.to_owned())) })
    }

    fn run<'a>(&'a self, container: &'a str, spec: ExecSpec) -> BoxFuture<'a, Result<ExecResult>> {
        Box::pin(async move {
            self.call(format!("run {container} {}", spec.argv.join(" ")));
            Ok(ExecResult { code: self.exit_code.load(Ordering::Relaxed), output: String::new() })
        })
    }

    fn set_limits<'a>(
        &'a self,
        container: Option<&'a str>,
        limits: ResourceLimits,
        swap: Option<SwapLimit>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.call(super::resize::call(container, &limits, swap));
            Ok(())
        })
    }

    fn remove(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.call("remove u-1".to_owned());
            self.containers.lock().clear();
            Ok(())
        })
    }
}

/// Forwards the reports to the test.
struct ReportForwarder(mpsc::UnboundedSender<Report>);

impl Reports for ReportForwarder {
    fn report(&self, reports: Vec<Report>) -> BoxFuture<'_, std::result::Result<(), ReportError>> {
        Box::pin(async move {
            for report in reports {
                drop(self.0.send(report));
            }
            Ok(())
        })
    }
}

/// A pod worker with its fakes. A test drops the worker's handle to end it, as with the daemon.
pub(super) struct WorkerFixture {
    pub(super) runtime: Arc<FakeRuntime>,
    pub(super) images: Arc<FakeImageManager>,
    pub(super) pod_network: Arc<FakePodNetwork>,
    pub(super) networks: Arc<FakeNetworks>,
    pub(super) shared: Arc<WorkerContext>,
    pub(super) assignments: watch::Sender<Arc<Assignments>>,
    calls: watch::Receiver<Vec<String>>,
    reports: mpsc::UnboundedReceiver<Report>,
    /// The reports that the test has received.
    received: Vec<Report>,
    /// The node's directories.
    dir: tempfile::TempDir,
    /// Ends the worker and the report queue.
    stop: CancellationToken,
}

impl Drop for WorkerFixture {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl WorkerFixture {
    pub(super) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (calls, call_receiver) = watch::channel(Vec::new());
        let calls = Arc::new(calls);
        let assignments =
            Assignments { complete: true, node: Some(Arc::new(node())), ..Assignments::default() };
        let assignments = watch::Sender::new(Arc::new(assignments));
        let (report_sender, reports) = mpsc::unbounded_channel();
        let (stop, report_queue) = (CancellationToken::new(), Arc::new(ReportQueue::default()));
        let (queue, shutdown) = (report_queue.clone(), stop.clone());
        tokio::spawn(async move {
            queue.run(&ReportForwarder(report_sender), &Problems::default(), shutdown).await;
        });
        let (runtime, images) =
            (FakeRuntime::new(calls.clone()), Arc::new(FakeImageManager::default()));
        let networks = Arc::new(FakeNetworks::new(calls.clone()));
        let pod_network = Arc::new(FakePodNetwork::new(calls));
        let address = Ipv4Addr::LOCALHOST;
        // The worker's clock begins at the epoch, and follows tokio's, which is paused in most
        // tests.
        let begun_at = Instant::now();
        let clock = move || {
            let elapsed = SignedDuration::try_from(begun_at.elapsed()).unwrap();
            // In whole milliseconds, like tokio's timers.
            let elapsed = SignedDuration::from_millis(i64::try_from(elapsed.as_millis()).unwrap());
            Timestamp::UNIX_EPOCH + elapsed
        };
        let config =
            AgentConfig::new("n1", address, dir.path().join("data"), dir.path().join("run"));
        let shared = Arc::new(WorkerContext {
            rehearsal: watch::Sender::default().subscribe(),
            log_archive: pontoon_logs::LogArchive::new(&dir.path().join("data")),
            kubelet_files: Arc::new(crate::kubelet_files::KubeletFiles::new(
                config.clone(),
                assignments.subscribe(),
                Box::new(Vec::new),
            )),
            config,
            volumes: VolumeManager::new(&dir.path().join("data"), &dir.path().join("run"), None),
            devices: pontoon_devices::DeviceManager::open(&dir.path().join("data")),
            runtime: runtime.clone(),
            images: images.clone(),
            probe_counts: crate::probe::counts::ProbeCounts::default(),
            pod_network: pod_network.clone(),
            networks: networks.clone(),
            report_queue,
            assignments: assignments.subscribe(),
            pod_ports: watch::Sender::default(),
            ledger: watch::Sender::default(),
            members: Arc::default(),
            waiting_clients: Arc::default(),
            find_container: Box::new(|_| None),
            clock: Box::new(clock),
            node_cpu_millis: 1000,
            node_memory_bytes: 1 << 30,
            host_ip: address.to_string(),
        });
        let calls = call_receiver;
        let received = Vec::new();
        Self {
            runtime,
            images,
            pod_network,
            networks,
            shared,
            assignments,
            calls,
            reports,
            received,
            dir,
            stop,
        }
    }

    pub(super) fn now(&self) -> Timestamp {
        self.shared.now()
    }

    /// Starts the worker of a new pod.
    pub(super) fn start(&self, pod: &Pod) -> PodHandle {
        self.spawn(pod, None)
    }

    /// Recovers the pod as a restarted daemon would.
    pub(super) fn restart_daemon(&self, uid: &str, pod: &Pod) -> PodHandle {
        let record = PodRecord::read(&self.pod_directory(uid)).unwrap();
        let sandbox: Arc<dyn SandboxHandle> = self.runtime.clone();
        self.spawn(pod, Some(RecoveredPod { state: record.state, sandbox: Some(sandbox) }))
    }

    /// Recovers the pod as after a power failure: only its record is left.
    pub(super) fn reboot(&self, uid: &str, pod: &Pod) -> PodHandle {
        let record = PodRecord::read(&self.pod_directory(uid)).unwrap();
        self.spawn(pod, Some(RecoveredPod { state: record.state, sandbox: None }))
    }

    fn spawn(&self, pod: &Pod, recovered: Option<RecoveredPod>) -> PodHandle {
        let update = PodUpdate::assigned(&Arc::new(pod.clone()), &self.assignments.borrow());
        let id = PodId::of(pod).unwrap();
        let handle =
            PodWorker::spawn(id, update, recovered, self.shared.clone(), self.stop.clone());
        *self.runtime.pod_events.lock() = Some(handle.pod_events.clone());
        handle
    }

    /// Sends the worker the pod with the current ConfigMaps and Secrets.
    pub(super) fn update(&self, handle: &PodHandle, pod: &Pod) {
        handle.update(PodUpdate::assigned(&Arc::new(pod.clone()), &self.assignments.borrow()));
    }

    /// Assigns another pod to the node.
    pub(super) fn assign(&self, pod: &Pod) {
        let key = ("d".to_owned(), pod.metadata.uid.clone().unwrap());
        let pod = Arc::new(pod.clone());
        self.assignments.send_modify(|all| {
            Arc::make_mut(all).pods.insert(key.clone(), pod.clone());
        });
    }

    /// Adds a ConfigMap to the assignments. [`Self::update`] tells the worker.
    pub(super) fn add_config_map(&self, name: &str, key: &str, value: &str) {
        let map = json!({"metadata": {"resourceVersion": "1"}, "data": {key: value}});
        self.assignments.send_modify(|all| {
            let key = ("d".to_owned(), name.to_owned());
            let map = Arc::new(serde_json::from_value(map.clone()).unwrap());
            Arc::make_mut(all).config_maps.insert(key, map);
        });
    }

    /// Adds a Secret for registries to the assignments. [`Self::update`] tells the worker.
    pub(super) fn add_pull_secret(&self, name: &str, config: &str) {
        let data = json!({".dockerconfigjson": ByteString(config.as_bytes().to_vec())});
        let secret = json!({"metadata": {"resourceVersion": "1"},
            "type": "kubernetes.io/dockerconfigjson", "data": data});
        self.assignments.send_modify(|all| {
            let key = ("d".to_owned(), name.to_owned());
            let secret = Arc::new(serde_json::from_value(secret.clone()).unwrap());
            Arc::make_mut(all).secrets.insert(key, secret);
        });
    }

    /// Ends a container, and sends the exit to the pod worker, whose handle proves that it runs.
    pub(super) fn exit(&self, _: &PodHandle, container: &str, code: i32) {
        let exit = self.runtime.exit_without_event(container, code);
        let at = SystemTime::from(self.now());
        let pod_events = self.runtime.pod_events.lock();
        let pod_event = PodEvent::Exited {
            container_id: container.to_owned(),
            exit: ProgramExit { at, ..exit },
        };
        pod_events.as_ref().unwrap().send(pod_event).unwrap();
    }

    pub(super) fn pod_directory(&self, uid: &str) -> PathBuf {
        self.dir.path().join("data/pods").join(uid)
    }

    pub(super) fn calls(&self) -> Vec<String> {
        self.calls.borrow().clone()
    }

    /// Waits until a fake has been called like this.
    pub(super) async fn until_called(&mut self, call: &str) {
        self.calls.wait_for(|calls| calls.iter().any(|c| c == call)).await.unwrap();
    }

    pub(super) async fn until_started(&mut self, container: &str) {
        self.until_called(&format!("start {container}")).await;
    }

    /// Receives the reports that stay on the node, as those of local pods do, instead of the
    /// others.
    pub(super) fn receive_local_reports(&mut self) {
        let (sender, reports) = mpsc::unbounded_channel();
        let mut local = self.shared.report_queue.subscribe();
        tokio::spawn(async move {
            while let Ok(report) = local.recv().await {
                drop(sender.send(report));
            }
        });
        self.reports = reports;
    }

    /// Waits for a report in which `select` finds something, and returns that.
    async fn until_reported<T>(&mut self, select: impl Fn(&Report) -> Option<T>) -> T {
        loop {
            let report = self.reports.recv().await.expect("the report queue is running");
            let selected = select(&report);
            self.received.push(report);
            if let Some(selected) = selected {
                return selected;
            }
        }
    }

    /// Waits for a pod status that is as expected, and returns it.
    pub(super) async fn until_status(
        &mut self,
        is_expected: impl Fn(&PodStatus) -> bool,
    ) -> PodStatus {
        let select = |report: &Report| match report {
            Report::PodStatus { status, .. } if is_expected(status) => Some((**status).clone()),
            _ => None,
        };
        self.until_reported(select).await
    }

    /// Waits for an event with this reason.
    pub(super) async fn until_event(&mut self, reason: &str) {
        self.until_reported(|report| match report {
            Report::Event(event) if event.reason == reason => Some(()),
            _ => None,
        })
        .await;
    }

    /// Waits for the report that the pod was removed from the node.
    pub(super) async fn until_removed(&mut self) {
        self.until_reported(|report| matches!(report, Report::PodRemoved { .. }).then_some(()))
            .await;
    }

    pub(super) fn has_reported_only_the_removal(&self) -> bool {
        self.received.iter().all(|report| matches!(report, Report::PodRemoved { .. }))
    }

    /// The reasons of all events so far.
    pub(super) fn events(&mut self) -> Vec<String> {
        while let Ok(report) = self.reports.try_recv() {
            self.received.push(report);
        }
        let events = self.received.iter().filter_map(|report| match report {
            Report::Event(event) => Some(event.reason.to_string()),
            _ => None,
        });
        events.collect()
    }
}

/// The node's own object.
fn node() -> Node {
    let allocatable =
        json!({"cpu": "1", "memory": "1Gi", "ephemeral-storage": "1Gi", "pods": "110"});
    let node = json!({"metadata": {"name": "n1"}, "status": {"allocatable": allocatable}});
    serde_json::from_value(node).unwrap()
}
