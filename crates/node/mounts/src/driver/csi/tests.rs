//! The calls that a CSI driver gets, from one that mounts nothing.

use std::time::Duration;

use parking_lot::Mutex;
use pontoon_csi::messages::{NodeCapabilities, NodeCapability, NodeInfo, Rpc, SERVICE, Texts};
use pontoon_grpc::{Code, GrpcCall, GrpcStatus, HttpResponse, serve, unary};
use pontoon_model::csi::{Expansion, VolumeId};
use pontoon_plugins::registry::{Plugin, PluginHandler};
use pontoon_plugins::socket::{SERVER, listen};
use tokio_util::task::AbortOnDropHandle;

use super::*;
use crate::dirs::PodDirs;

/// The driver and the cluster.
#[derive(Default)]
struct Outside {
    /// The calls that change something, and the reports of the volumes in use.
    log: Mutex<Vec<String>>,
    /// The methods that fail, with their codes. One without a code hangs.
    faults: Mutex<BTreeMap<&'static str, Option<Code>>>,
    in_use: Mutex<BTreeSet<String>>,
    attachment: Mutex<Attachment>,
    settings: Mutex<DriverSettings>,
}

impl Outside {
    async fn handle(self: Arc<Self>, call: GrpcCall) -> HttpResponse {
        let method = call.uri().path().strip_prefix(SERVICE).unwrap().to_owned();
        if method == "NodeGetInfo" {
            let info = NodeInfo { node_id: "n".to_owned(), ..NodeInfo::default() };
            return unary(call, |(): ()| async { Ok(info) }).await;
        }
        if method == "NodeGetCapabilities" {
            let stages = NodeCapability { rpc: Some(Rpc { kind: Rpc::STAGE_UNSTAGE_VOLUME }) };
            let all = NodeCapabilities { capabilities: vec![stages] };
            return unary(call, |(): ()| async { Ok(all) }).await;
        }

        let name = method.trim_start_matches("Node").trim_end_matches("Volume");
        self.log.lock().push(name.to_owned());
        let fault = self.faults.lock().get(name).copied();
        let answer = |(): ()| async move {
            match fault {
                None => Ok(()),
                Some(Some(code)) => Err(GrpcStatus::new(code, "on purpose")),
                Some(None) => std::future::pending().await,
            }
        };
        unary(call, answer).await
    }

    fn set_fault(&self, method: &'static str, code: Option<Code>) {
        self.faults.lock().insert(method, code);
    }

    /// The log since the last call, without repetitions.
    fn take_log(&self) -> String {
        let mut log = std::mem::take(&mut *self.log.lock());
        log.dedup();
        log.join(" ")
    }
}

impl CsiCluster for Outside {
    fn settings(&self, _driver: &str) -> Result<DriverSettings, String> {
        Ok(self.settings.lock().clone())
    }

    fn secret(&self, _name: &SecretName) -> Result<Texts, String> {
        Ok(Texts::new())
    }

    fn tokens<'a>(
        &'a self,
        _pod: &'a CsiPod,
        _wanted: &'a [(String, i64)],
    ) -> BoxFuture<'a, Result<String, String>> {
        Box::pin(async { Ok(String::new()) })
    }

    fn set_in_use(&self, volume: VolumeId<'_>, is_in_use: bool) {
        let (mut all, handle) = (self.in_use.lock(), volume.handle.to_owned());
        if if is_in_use { all.insert(handle) } else { all.remove(&handle) } {
            self.log.lock().push(if is_in_use { "use" } else { "free" }.to_owned());
        }
    }

    fn attachment(&self, _volume: VolumeId<'_>) -> Result<Attachment, String> {
        Ok(self.attachment.lock().clone())
    }

    fn claim_size(&self, _namespace: &str, _claim: &str) -> Option<ClaimSize> {
        None
    }

    fn report_expansion(&self, _expansion: Expansion) {}

    fn record(&self, _pod: &CsiPod, _is_warning: bool, _reason: &'static str, _message: String) {}

    fn wake_pod(&self, _uid: &str) {}
}

/// A daemon on the node in this directory.
struct Daemon {
    dir: PathBuf,
    csi: Arc<Csi>,
    outside: Arc<Outside>,
    _tasks: AbortOnDropHandle<()>,
}

impl Daemon {
    async fn start(dir: &Path) -> Self {
        let (csi, outside) =
            (Arc::new(Csi::new(KubeletDir::in_data_dir(dir), dir)), Arc::default());
        csi.0.dir.create().unwrap();
        let cluster: Arc<dyn CsiCluster> = Arc::<Outside>::clone(&outside);
        csi.load(&*cluster).await.unwrap();

        let running = csi.clone();
        let tasks = tokio::spawn(async move { running.run(cluster).await });
        Self { dir: dir.to_owned(), csi, outside, _tasks: AbortOnDropHandle::new(tasks) }
    }

    async fn with_driver(self) -> Self {
        let endpoint = self.dir.join("csi.sock");
        let (listener, outside) = (listen(&endpoint).unwrap(), self.outside.clone());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let outside = outside.clone();
                let handle = move |call| outside.clone().handle(call).boxed();
                tokio::spawn(serve(Box::new(stream), SERVER, handle));
            }
        });

        let (name, versions) = ("d".to_owned(), vec!["1.0.0".to_owned()]);
        let (kubelet_dir, socket) = ("/k".into(), endpoint.clone());
        let plugin = Plugin { name, versions, endpoint, kubelet_dir, socket };
        self.csi.drivers().register(&plugin).await.unwrap();
        self
    }

    /// What a pod's worker is told about the volume with this handle.
    async fn ask(&self, uid: &str, handle: &str) -> Result<PathBuf, Cause> {
        let volume = CsiVolume {
            driver: "d".to_owned(),
            handle: handle.to_owned(),
            name: handle.to_owned(),
            claim: Some("c".to_owned()),
            access_modes: Vec::from_iter((handle == SOLE).then(|| "ReadWriteOncePod".to_owned())),
            pod: CsiPod { uid: uid.to_owned(), ..CsiPod::default() },
            ..CsiVolume::default()
        };
        let path = PodDirs::new(&self.dir, &self.dir, uid).run_volume(handle);
        let target = Target { path, read_only: false };
        Ok(self.csi.publish(&Storage::Csi(Box::new(volume)), &target).await?.path)
    }

    /// The first answer that is not [`Cause::Pending`].
    async fn publish(&self, uid: &str, handle: &str) -> Result<PathBuf, String> {
        loop {
            match self.ask(uid, handle).await {
                Err(Cause::Pending) => tokio::time::sleep(POLL).await,
                result => return result.map_err(|cause| cause.to_string()),
            }
        }
    }

    async fn release(&self, uid: &str) {
        until(|| self.csi.release_pod(uid)).await;
    }

    /// The log until nothing is left of the volumes.
    async fn log_until_empty(&self) -> String {
        until(|| self.csi.is_empty()).await;
        assert_eq!(records::read_all(self.csi.0.dir.root()).unwrap(), []);
        self.outside.take_log()
    }
}

/// The handle of a volume for one pod.
const SOLE: &str = "sole";
const POLL: Duration = Duration::from_millis(5);

async fn until(condition: impl Fn() -> bool) {
    let met = async {
        while !condition() {
            tokio::time::sleep(POLL).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), met).await.unwrap();
}

#[tokio::test]
async fn a_volume_is_staged_once_and_in_use_until_it_is_unstaged() {
    let dir = tempfile::tempdir().unwrap();
    let daemon = Daemon::start(dir.path()).await.with_driver().await;
    let path = daemon.publish("1", "v").await.unwrap();
    assert_eq!(path, dir.path().join("kubelet/pods/1/volumes/kubernetes.io~csi/v/mount"));
    assert_eq!(daemon.outside.take_log(), "use Stage Publish");

    daemon.publish("2", "v").await.unwrap();
    daemon.release("1").await;
    assert_eq!(daemon.outside.take_log(), "Publish Unpublish");

    daemon.release("2").await;
    assert_eq!(daemon.log_until_empty().await, "Unpublish Unstage free");
    for left in ["kubelet/pods", "kubelet/plugins"] {
        assert_eq!(fs::read_dir(dir.path().join(left)).unwrap().count(), 0, "{left}");
    }
}

#[tokio::test]
async fn without_an_attachment_the_last_pod_stays_until_the_volume_is_unstaged() {
    for skips_attachment in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let daemon = Daemon::start(dir.path()).await.with_driver().await;
        daemon.outside.settings.lock().skips_attachment = skips_attachment;
        daemon.outside.set_fault("Unstage", Some(Code::Internal));
        daemon.publish("1", "v").await.unwrap();
        daemon.publish("2", "v").await.unwrap();
        daemon.release("1").await;

        assert_eq!(["1", "2"].map(|uid| daemon.csi.is_guard(uid)), [false, skips_attachment]);
        daemon.csi.release_pod("2");
        until(|| daemon.csi.warning().is_some()).await;
        assert_eq!(daemon.csi.release_pod("2"), !skips_attachment);

        daemon.outside.faults.lock().clear();
        daemon.release("2").await;
    }
}

#[tokio::test]
async fn only_a_call_that_may_have_succeeded_is_undone() {
    for (method, code, undone) in [
        ("Stage", Code::InvalidArgument, "use Stage free"),
        ("Stage", Code::DeadlineExceeded, "use Stage Unstage free"),
        ("Publish", Code::InvalidArgument, "use Stage Publish Unstage free"),
        ("Publish", Code::DeadlineExceeded, "use Stage Publish Unpublish Unstage free"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let daemon = Daemon::start(dir.path()).await.with_driver().await;
        daemon.outside.set_fault(method, Some(code));
        let error = daemon.publish("1", "v").await.unwrap_err();
        assert!(error.ends_with(&format!("code = {code:?} desc = on purpose")), "{error}");

        daemon.release("1").await;
        assert_eq!(daemon.log_until_empty().await, undone);
    }
}

#[tokio::test]
async fn the_next_daemon_needs_the_driver_only_to_release_a_volume() {
    let dir = tempfile::tempdir().unwrap();
    let first = Daemon::start(dir.path()).await.with_driver().await;
    let path = first.publish("running", "v").await.unwrap();
    first.outside.set_fault("Publish", None);
    first.outside.take_log();
    first.ask("starting", "v").await.unwrap_err();
    until(|| first.outside.take_log() == "Publish").await;
    drop(first);

    let next = Daemon::start(dir.path()).await;
    assert_eq!(next.outside.take_log(), "use");
    assert_eq!(next.ask("running", "v").await.unwrap(), path);
    assert!(matches!(next.ask("starting", "v").await, Err(Cause::Pending)));
    assert!(!next.csi.release_pod("running") && !next.csi.release_pod("starting"));

    assert_eq!(next.with_driver().await.log_until_empty().await, "Unpublish Unstage free");
}

#[tokio::test]
async fn a_running_pod_keeps_a_volume_that_cannot_be_published_again() {
    let dir = tempfile::tempdir().unwrap();
    let path = Daemon::start(dir.path()).await.with_driver().await.publish("1", "v").await.unwrap();

    // A new daemon does not know when the last call was, so it makes the next at once.
    let next = Daemon::start(dir.path()).await.with_driver().await;
    next.outside.settings.lock().wants_republish = true;
    next.outside.set_fault("Publish", Some(Code::PermissionDenied));
    next.ask("1", "v").await.unwrap();
    until(|| next.outside.log.lock().len() > 2).await;

    assert_eq!(next.outside.take_log(), "use Publish");
    assert_eq!(next.ask("1", "v").await.unwrap(), path);
    assert_eq!(records::read_all(next.csi.0.dir.root()).unwrap().len(), 2);
}

#[tokio::test]
async fn a_volume_that_may_be_unpublished_is_given_to_no_container() {
    let dir = tempfile::tempdir().unwrap();
    let first = Daemon::start(dir.path()).await.with_driver().await;
    first.publish("1", "v").await.unwrap();
    first.outside.set_fault("Unpublish", None);
    first.csi.release_pod("1");
    until(|| first.outside.take_log().ends_with("Unpublish")).await;
    drop(first);

    let next = Daemon::start(dir.path()).await;
    assert!(matches!(next.ask("1", "v").await, Err(Cause::Pending)));
}

#[tokio::test]
async fn a_volume_for_one_pod_goes_to_the_second_after_the_first() {
    let dir = tempfile::tempdir().unwrap();
    let daemon = Daemon::start(dir.path()).await.with_driver().await;
    daemon.publish("1", SOLE).await.unwrap();
    daemon.ask("2", SOLE).await.unwrap_err();
    let key = VolumeKey { driver: "d".to_owned(), handle: SOLE.to_owned() };
    let next = || daemon.csi.0.lock()[&key].state.next(tokio::time::Instant::now());
    until(|| matches!(next(), state::Next::Wait(_))).await;
    daemon.ask("2", SOLE).await.unwrap_err();

    daemon.release("1").await;
    daemon.publish("2", SOLE).await.unwrap();
    assert_eq!(daemon.outside.take_log(), "use Stage Publish Unpublish Unstage Stage Publish");
}

#[tokio::test]
async fn the_mount_of_an_earlier_attachment_goes_to_no_pod() {
    let dir = tempfile::tempdir().unwrap();
    let daemon = Daemon::start(dir.path()).await.with_driver().await;
    daemon.publish("1", "v").await.unwrap();
    daemon.outside.set_fault("Unstage", Some(Code::Internal));
    daemon.outside.attachment.lock().uid = "second".to_owned();
    daemon.release("1").await;
    daemon.ask("2", "v").await.unwrap_err();
    until(|| daemon.outside.log.lock().len() > 5).await;
    assert_eq!(daemon.outside.take_log(), "use Stage Publish Unpublish Unstage");

    daemon.outside.faults.lock().clear();
    until(|| {
        daemon.csi.retry_waiting();
        daemon.outside.log.lock().iter().any(|call| call == "Publish")
    })
    .await;
    assert!(daemon.outside.take_log().ends_with("Stage Publish"));
}

#[tokio::test]
async fn a_volume_that_has_lost_its_mount_is_published_again() {
    if !pontoon_test_support::is_root() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let daemon = Daemon::start(dir.path()).await.with_driver().await;
    // In the place of the driver.
    let path = dir.path().join("kubelet/pods/1/volumes/kubernetes.io~csi/v/mount");
    fs::create_dir_all(&path).unwrap();
    rustix::mount::mount_bind(&path, &path).unwrap();
    let published = daemon.publish("1", "v").await;
    host_mounts::unmount_at(&path).unwrap();
    assert_eq!((published, daemon.outside.take_log()), (Ok(path), "use Stage Publish".to_owned()));

    assert!(matches!(daemon.ask("1", "v").await, Err(Cause::Pending)));
    daemon.publish("1", "v").await.unwrap();
    assert_eq!(daemon.outside.take_log(), "Stage Publish");
}

#[tokio::test]
async fn a_call_that_hangs_holds_up_only_its_own_volume() {
    let dir = tempfile::tempdir().unwrap();
    let daemon = Daemon::start(dir.path()).await.with_driver().await;
    daemon.outside.set_fault("Stage", None);
    daemon.ask("1", "hung").await.unwrap_err();
    until(|| daemon.outside.take_log().ends_with("Stage")).await;

    daemon.outside.faults.lock().clear();
    daemon.ask("2", "hung").await.unwrap_err();
    daemon.publish("3", "other").await.unwrap();
    assert_eq!(daemon.outside.take_log(), "use Stage Publish");
    assert!(daemon.csi.release_pod("1") && daemon.csi.release_pod("2"));
    assert!(daemon.outside.in_use.lock().contains("hung"));
}

#[tokio::test]
async fn nothing_is_deleted_that_a_driver_leaves() {
    if !pontoon_test_support::is_root() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let daemon = Daemon::start(dir.path()).await.with_driver().await;
    let (path, disk) = (daemon.publish("1", "v").await.unwrap(), dir.path().join("disk"));
    for directory in [&path, &disk] {
        fs::create_dir(directory).unwrap();
        fs::write(directory.join("file"), "kept").unwrap();
    }
    rustix::mount::mount_bind(&disk, &path).unwrap();

    // The driver says that it has unpublished the volume.
    daemon.csi.release_pod("1");
    until(|| daemon.csi.warning().is_some_and(|text| text.ends_with("is still mounted"))).await;
    let (is_released, log) = (daemon.csi.release_pod("1"), daemon.outside.take_log());
    daemon.csi.abandon().await.unwrap();

    assert_eq!((is_released, log.as_str()), (false, "use Stage Publish Unpublish"));
    assert!(host_mounts::below(dir.path()).unwrap().is_empty());
    assert!(disk.join("file").exists() && path.join("file").exists());
}
