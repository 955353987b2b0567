//! The life of a pod's volumes, with the real drivers and with one that a test controls.

use std::fs;
use std::os::unix::fs::MetadataExt;

use futures::FutureExt;
use futures::future::{BoxFuture, pending};
use parking_lot::Mutex;
use pontoon_test_support::is_root;
use serde_json::{Value, json};

use super::*;
use crate::links::users;
use crate::spec::{LocalVolume, NfsShare};

/// A node in a temporary directory.
struct Node {
    dir: tempfile::TempDir,
    manager: VolumeManager,
}

impl Node {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let manager = VolumeManager::new(&dir.path().join("data"), &dir.path().join("run"), None);
        Self { dir, manager }
    }

    fn path(&self, path: &str) -> PathBuf {
        self.dir.path().join(path)
    }

    /// The volumes of a pod, as a daemon knows them when it starts.
    fn pod(&self, uid: &str) -> PodVolumes {
        let dirs = PodDirs::new(&self.path("data"), &self.path("run"), uid);
        PodVolumes::new(self.manager.clone(), dirs)
    }

    async fn set_up(&self, uid: &str, spec: &PodVolumeSpec) -> Result<PreparedVolume, Cause> {
        let mut pod = self.pod(uid);
        pod.set_up(spec, &|_| Ok(VolumeFiles::new())).await.map_err(|error| error.cause)?;
        Ok(pod.prepared()["v"].clone())
    }

    async fn recover(&self, uid: &str, spec: &PodVolumeSpec) -> Option<PreparedVolume> {
        let mut pod = self.pod(uid);
        pod.recover(spec).await;
        pod.prepared().get("v").cloned()
    }

    /// Sets up a volume of Docker for the pod `u`, and checks that the next daemon finds it.
    async fn set_up_docker(&self, settings: Value) -> Result<PreparedVolume, Cause> {
        let spec = docker_volume(settings);
        let volume = self.set_up("u", &spec).await?;
        assert_eq!(self.recover("u", &spec).await.as_ref(), Some(&volume));
        Ok(volume)
    }
}

/// A pod with the volume `v`.
fn spec(source: VolumeSource) -> PodVolumeSpec {
    let volumes = vec![VolumeSpec { name: "v".to_owned(), source }];
    PodVolumeSpec { volumes, ..PodVolumeSpec::default() }
}

fn docker_volume(settings: Value) -> PodVolumeSpec {
    spec(VolumeSource::Docker(serde_json::from_value(settings).unwrap()))
}

fn claim(storage: Storage) -> PodVolumeSpec {
    spec(VolumeSource::Persistent { storage: Ok(storage), read_only: false })
}

/// A claim as the node knows it before a manager has answered, or after its deletion.
fn unknown_claim() -> PodVolumeSpec {
    spec(VolumeSource::Persistent { storage: Err("not found".to_owned()), read_only: false })
}

fn share() -> NfsShare {
    let options = vec!["soft".to_owned()];
    NfsShare { server: "192.0.2.1".to_owned(), path: "/data".to_owned(), options }
}

#[tokio::test]
async fn a_claim_is_recovered_and_unpublished_without_its_objects() {
    let node = Node::new();
    let data = node.path("disk");
    let local = claim(Storage::Local(LocalVolume::Claimed(data.display().to_string())));
    let users = || users(&node.path("run"), &data).unwrap();
    let missing = node.set_up("u", &local).await.unwrap_err().to_string();
    assert!(missing.contains("disk"), "lost data is not replaced: {missing}");
    assert_eq!((users().len(), node.recover("u", &local).await), (0, None));

    fs::create_dir(&data).unwrap();
    fs::write(data.join("file"), "kept").unwrap();
    let volume = node.set_up("u", &local).await.unwrap();
    assert_eq!((&volume.path, &volume.medium), (&data, &Medium::Claimed));
    assert_eq!(node.recover("u", &unknown_claim()).await.unwrap().path, data);
    assert_eq!(users(), ["u"]);

    node.pod("u").remove_pod(&unknown_claim()).await;
    assert_eq!(users(), [""; 0]);
    assert!(data.join("file").exists() && !node.path("run/pods/u").exists());
}

#[tokio::test]
async fn the_disk_of_a_recovered_claim_is_checked() {
    let node = Node::new();
    let data = node.dir.path().to_owned();
    let local = claim(Storage::Local(LocalVolume::Claimed(data.display().to_string())));
    node.set_up("u", &local).await.unwrap();

    let mut pod = node.pod("u");
    pod.recover(&unknown_claim()).await;
    for spec in [unknown_claim(), local] {
        assert_eq!(pod.disk_paths(&spec, None), [("v".to_owned(), data.clone())]);
    }
}

#[tokio::test]
async fn a_share_is_recovered_by_its_mount_point() {
    let node = Node::new();
    let volume = node.set_up("u", &claim(Storage::Nfs(share()))).await.unwrap();
    assert_eq!(volume.path, node.path("run/pods/u/volumes/v"));
    assert_eq!(node.recover("u", &unknown_claim()).await.unwrap().path, volume.path);

    node.pod("u").remove_volumes(&unknown_claim()).await;
    assert_eq!(node.recover("u", &unknown_claim()).await, None);
    assert!(node.path("run/pods/u").exists() && !node.path("run/pods/u/volumes").exists());
}

#[tokio::test]
async fn volumes_of_docker_are_named_or_go_with_the_pod() {
    let node = Node::new();
    for (settings, path) in [
        (json!({}), "data/pods/u/volumes/v"),
        (json!({"name": "db"}), "data/docker-volumes/db/_data"),
    ] {
        let volume = node.set_up_docker(settings).await.unwrap();
        assert!(volume.path.is_dir() && volume.medium == Medium::Directory);
        assert_eq!(volume.path, node.path(path));
    }

    let invalid = node.set_up_docker(json!({"name": "../x"})).await.unwrap_err();
    assert!(matches!(invalid, Cause::Rejected(text) if text.contains("cannot be the name")));
}

#[tokio::test]
async fn options_name_another_place_for_the_files() {
    let node = Node::new();
    let set_up = |options: Value| node.set_up_docker(json!({"options": options}));
    let device = node.dir.path();
    let bound = set_up(json!({"type": "none", "device": device, "o": "bind,ro"})).await.unwrap();
    assert!(bound.path == device && bound.read_only);

    let options = json!({"type": "nfs", "device": ":/data", "o": "addr=192.0.2.1,soft"});
    let volume = set_up(options).await.unwrap();
    assert_eq!(volume.medium, Medium::Nfs(share()));
    assert_eq!(volume.path, node.path("run/pods/u/volumes/v.nfs"));

    for (options, expected) in [
        (json!({"size": "1g"}), "invalid option"),
        (json!({"type": "nfs"}), "missing required option"),
        (json!({"type": "nfs", "device": ":/data"}), "set addr"),
        (json!({"type": "ext4", "device": "/dev/sdz"}), "not supported"),
        (json!({"type": "none", "device": "/missing", "o": "bind"}), "does not exist"),
        (json!({"type": "none", "device": device, "o": "bind,uid=1"}), "uid=1"),
    ] {
        let error = set_up(options).await.unwrap_err();
        assert!(matches!(&error, Cause::Rejected(text) if text.contains(expected)), "{error}");
    }
}

#[test]
fn the_disks_of_bound_volumes_are_known() {
    let node = Node::new();
    let (named, first) = (&node.manager.named, [("device".into(), "/first".into())].into());
    named.ensure("db", &first, &BTreeMap::new()).unwrap();
    for (settings, expected) in [
        (json!({"name": "db", "options": {"device": "/second"}}), Some("/first")),
        (json!({"options": {"device": "/third"}}), Some("/third")),
        (json!({"options": {"device": ":/export"}}), None),
    ] {
        let expected = expected.map(|path| ("v".to_owned(), PathBuf::from(path)));
        assert_eq!(disk_check::paths(&docker_volume(settings), named), expected.as_slice());
    }
}

#[tokio::test]
async fn memory_is_shared_until_no_pod_uses_it() {
    if !is_root() {
        return;
    }
    let node = Node::new();
    let options = json!({"type": "tmpfs", "device": "tmpfs", "o": "size=4096,uid=7"});
    let settings = json!({"name": "cache", "options": options});
    let volume = node.set_up_docker(settings.clone()).await.unwrap();
    let spec = docker_volume(settings);
    node.set_up("other", &spec).await.unwrap();

    let owner = || fs::metadata(&volume.path).unwrap().uid();
    let mounted = owner();
    node.pod("u").remove_pod(&spec).await;
    let used = owner();
    node.pod("other").remove_pod(&spec).await;
    assert_eq!((mounted, used, owner()), (7, 7, 0));
}

/// A driver that notes its calls. The server `hung` never answers.
#[derive(Default)]
struct FakeDriver {
    calls: Mutex<Vec<&'static str>>,
    is_busy: Mutex<bool>,
}

impl FakeDriver {
    fn answer<T: Send + 'static>(&self, call: &'static str, result: T) -> BoxFuture<'_, T> {
        self.calls.lock().push(call);
        Box::pin(async { result })
    }

    fn take_calls(&self) -> String {
        std::mem::take(&mut *self.calls.lock()).join(" ")
    }
}

impl VolumeDriver for FakeDriver {
    fn stage<'a>(&'a self, storage: &'a Storage) -> BoxFuture<'a, Result<(), Cause>> {
        match storage {
            Storage::Nfs(share) if share.server == "hung" => Box::pin(pending()),
            _ => self.answer("stage", Ok(())),
        }
    }

    fn publish<'a>(
        &'a self,
        _storage: &'a Storage,
        target: &'a Target,
    ) -> BoxFuture<'a, Result<PreparedVolume, Cause>> {
        fs::create_dir_all(&target.path).unwrap();
        fs::write(target.path.join("file"), "on the server").unwrap();
        self.answer("publish", Ok(PreparedVolume::directory(target.path.clone(), false)))
    }

    fn mount_in_sandbox<'a>(
        &'a self,
        _volume: &'a PreparedVolume,
        sandbox: u32,
    ) -> BoxFuture<'a, io::Result<Option<String>>> {
        self.answer("mount", Ok(Some(format!("in {sandbox}"))))
    }

    fn recover<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, io::Result<Option<PathBuf>>> {
        self.answer("recover", Ok(target.exists().then(|| target.to_owned())))
    }

    fn unpublish<'a>(&'a self, _target: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        let is_busy = *self.is_busy.lock();
        self.answer("unpublish", if is_busy { Err(io::Error::other("busy")) } else { Ok(()) })
    }

    fn unstage(&self) -> BoxFuture<'_, io::Result<()>> {
        self.answer("unstage", Ok(()))
    }
}

#[tokio::test]
async fn nothing_is_deleted_while_a_volume_is_published() {
    let (mut node, driver) = (Node::new(), Arc::new(FakeDriver::default()));
    node.manager.nfs = driver.clone();
    let (mut pod, spec) = (node.pod("u"), claim(Storage::Nfs(share())));
    pod.set_up(&spec, &|_| Ok(VolumeFiles::new())).await.unwrap();
    assert_eq!(pod.mount_published(7).await.unwrap(), ["in 7"]);
    assert_eq!(driver.take_calls(), "stage publish mount");

    let file = pod.prepared()["v"].path.join("file");
    for is_busy in [true, false] {
        *driver.is_busy.lock() = is_busy;
        node.pod("u").remove_pod(&unknown_claim()).await;
        assert_eq!(driver.take_calls(), "recover unpublish unstage");
        assert_eq!(file.exists(), is_busy);
    }
}

#[tokio::test]
async fn the_volumes_of_an_abandoned_pod_are_unpublished_first() {
    let (mut node, driver) = (Node::new(), Arc::new(FakeDriver::default()));
    node.manager.nfs = driver.clone();
    let file = node.set_up("u", &claim(Storage::Nfs(share()))).await.unwrap().path.join("file");
    assert_eq!(driver.take_calls(), "stage publish");

    let (data_dir, run_dir) = (node.path("data"), node.path("run"));
    for is_busy in [true, false] {
        *driver.is_busy.lock() = is_busy;
        let dirs = PodDirs::new(&data_dir, &run_dir, "u");
        assert_eq!(node.manager.remove_abandoned_pod(dirs).await.is_err(), is_busy);
        assert_eq!(driver.take_calls(), "recover unpublish");
        assert_eq!(file.exists(), is_busy);
        assert_eq!(PodDirs::uids(&data_dir, &run_dir).contains("u"), is_busy);
    }
}

#[tokio::test]
async fn a_hung_server_holds_up_no_other_pod() {
    let mut node = Node::new();
    node.manager.nfs = Arc::new(FakeDriver::default());
    let hung = claim(Storage::Nfs(NfsShare { server: "hung".to_owned(), ..share() }));
    let mut waiting = Box::pin(node.set_up("waiting", &hung));
    assert!((&mut waiting).now_or_never().is_none());

    let healthy = claim(Storage::Nfs(share()));
    let volume = node.set_up("u", &healthy).await.unwrap();
    node.pod("u").remove_pod(&healthy).await;
    assert!(!volume.path.exists() && waiting.now_or_never().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_volume_that_does_not_respond_is_recovered() {
    let mut node = Node::new();
    node.manager.nfs = Arc::new(FakeDriver::default());
    let hung = docker_volume(json!({"options": {"type": "nfs", "device": "hung:/data"}}));

    let volume = node.recover("u", &hung).await.unwrap();
    assert_eq!(volume.path, node.path("run/pods/u/volumes/v.nfs"));
}
