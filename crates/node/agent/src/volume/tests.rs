//! Test cases for setting up volumes, and for the containers' mounts.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;

use pontoon_agent_state::Assignments;
use pontoon_model::names::ANNOTATION_CONTAINER;
use pontoon_mounts::{PodVolumes, Tmpfs, VolumeManager};
use pontoon_test_support::is_root;
use serde_json::{Value, json};

use super::sources::resolve;
use super::tokens::{PodTokens, TokenKey};
use super::*;
use crate::container::PodContext;

/// The ConfigMap `map` and the Secret `sec`.
fn assignments() -> Assignments {
    let mut assignments = Assignments::default();
    let key = |name: &str| ("d".to_owned(), name.to_owned());
    let map = json!({"metadata": {}, "data": {"a": "1", "b": "2"}, "binaryData": {"bin": "AAE="}});
    assignments.config_maps.insert(key("map"), Arc::new(serde_json::from_value(map).unwrap()));
    let secret = json!({"metadata": {}, "data": {"s": "c2VjcmV0"}});
    assignments.secrets.insert(key("sec"), Arc::new(serde_json::from_value(secret).unwrap()));
    assignments
}

/// Tokens for the API server and for the audience `vault`.
fn tokens() -> PodTokens {
    let key = |audience: &str| TokenKey { audience: audience.to_owned(), seconds: 3600 };
    PodTokens::from([(key(""), "for the API".to_owned()), (key("vault"), "for vault".to_owned())])
}

fn context<'a>(pod: &'a Pod, assignments: &'a Assignments) -> PodContext<'a> {
    PodContext {
        ipv6: Default::default(),
        pod,
        pod_ip: None,
        node_name: "n",
        host_ip: "h",
        node_cpu_millis: 0,
        node_memory_bytes: 0,
        assignments,
    }
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(future)
}

/// The directories of a pod, in which a test sets up volumes. The pod has the label `l=v`, and can
/// use the ConfigMap `map` and the Secret `sec`.
struct PodFixture {
    dir: tempfile::TempDir,
}

impl PodFixture {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap() }
    }

    fn dirs(&self) -> PodDirs {
        PodDirs::new(&self.dir.path().join("data"), &self.dir.path().join("run"), "uid")
    }

    /// The pod's volumes, as a daemon knows them when it starts.
    fn volumes(&self) -> PodVolumes {
        let (data, run) = (self.dir.path().join("data"), self.dir.path().join("run"));
        PodVolumes::new(VolumeManager::new(&data, &run, None), self.dirs())
    }

    /// Sets up the volumes of this pod, and returns its volume `v`.
    fn set_up(&self, pod: &Pod) -> Result<PreparedVolume, String> {
        let (assignments, mut volumes) = (assignments(), self.volumes());
        let context = context(pod, &assignments);
        let render = |name: &str| files::render(&context, &tokens(), name);
        let set_up = block_on(volumes.set_up(&resolve(&context), &render));
        set_up.map_err(|error| error.to_string())?;
        Ok(volumes.prepared()["v"].clone())
    }

    /// The volumes that the next daemon finds before a manager has answered.
    fn recover(&self, pod: &Pod) -> BTreeMap<String, PreparedVolume> {
        let mut volumes = self.volumes();
        block_on(volumes.recover(&resolve(&context(pod, &Assignments::default()))));
        volumes.prepared().clone()
    }

    /// Sets up this volume of the pod, whose name must be `v`.
    fn prepare(&self, volume: Value) -> Result<PreparedVolume, String> {
        let pod = json!({"metadata": {"name": "p", "namespace": "d", "labels": {"l": "v"}},
            "spec": {"containers": [], "volumes": [volume]}});
        self.set_up(&serde_json::from_value(pod).unwrap())
    }

    /// Checks the contents of some of a volume's files.
    #[track_caller]
    fn check(&self, volume: Value, expected: &[(&str, &str)]) {
        let volume = self.prepare(volume).unwrap();
        for (path, text) in expected {
            assert_eq!(fs::read_to_string(volume.path.join(path)).unwrap(), *text, "{path}");
        }
    }
}

#[test]
fn config_maps_and_secrets_become_files() {
    let case = PodFixture::new();
    case.check(
        json!({"name": "v", "configMap": {"name": "map"}}),
        &[("a", "1"), ("bin", "\0\u{1}")],
    );
    let volume = json!({"name": "v", "secret": {"secretName": "sec",
        "items": [{"key": "s", "path": "deep/name", "mode": 0o400}]}});
    case.check(volume, &[("deep/name", "secret")]);
    assert!(case.dirs().run_volume("v").starts_with(case.dir.path().join("run")));
}

#[test]
fn projected_volumes_merge_their_sources() {
    let volume = json!({"name": "v", "projected": {"sources": [
        {"configMap": {"name": "map", "items": [{"key": "a", "path": "x"}]}},
        {"secret": {"name": "sec"}},
        {"configMap": {"name": "none", "optional": true}},
        {"downwardAPI": {"items": [{"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}}]}}]}});
    PodFixture::new().check(volume, &[("x", "1"), ("s", "secret"), ("labels", "l=\"v\"")]);
}

#[test]
fn tokens_become_files_that_only_the_pods_user_can_read() {
    let source = json!({"sources": [
        {"serviceAccountToken": {"path": "token"}},
        {"serviceAccountToken": {"path": "other/token", "audience": "vault"}}]});
    let volume = json!({"name": "v", "projected": source});
    let expected = [("token", "for the API"), ("other/token", "for vault")];
    PodFixture::new().check(volume.clone(), &expected);

    // The mode and the owner of the file, by the `securityContext`s of the pod and of its second
    // container.
    let permissions = |of_pod: Value, of_container: Value| {
        let containers = json!([{"name": "a"}, {"name": "b", "securityContext": of_container}]);
        let spec = json!({"securityContext": of_pod, "containers": containers});
        let pod = serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();
        let volume = serde_json::from_value(volume.clone()).unwrap();
        let files =
            files::volume_files(&context(&pod, &Assignments::default()), &tokens(), &volume);
        let file = &files.unwrap()["token"];
        (file.mode, file.owner)
    };
    assert_eq!(permissions(json!({}), json!({})), (0o644, None));
    assert_eq!(permissions(json!({"runAsUser": 7}), json!({})), (0o600, Some(7)));
    assert_eq!(permissions(json!({"runAsUser": 7}), json!({"runAsUser": 8})), (0o644, None));
    assert_eq!(permissions(json!({}), json!({"runAsUser": 8})), (0o644, None));
    // The group may read it, too: `atomic_writer` adds that.
    assert_eq!(permissions(json!({"fsGroup": 9}), json!({})), (0o600, None));
}

#[test]
fn volumes_of_an_earlier_daemon_are_found_again() {
    let case = PodFixture::new();
    let volumes = [
        json!({"name": "v", "configMap": {"name": "map"}}),
        json!({"name": "v", "emptyDir": {}}),
        json!({"name": "v", "hostPath": {"path": case.dir.path()}}),
    ];
    for volume in volumes {
        let prepared = case.prepare(volume.clone()).unwrap();
        let missing = json!({"name": "w", "configMap": {"name": "map"}});
        let spec = json!({"containers": [], "volumes": [volume, missing]});
        let pod: Pod = serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();
        assert_eq!(case.recover(&pod), BTreeMap::from([("v".to_owned(), prepared)]));
    }
}

#[test]
fn missing_objects_and_unsupported_volumes_are_reported() {
    let case = PodFixture::new();
    for (source, message) in [
        (json!({"configMap": {"name": "none"}}), "configmap \"none\" not found"),
        (json!({"secret": {"secretName": "none"}}), "secret \"none\" not found"),
        (
            json!({"configMap": {"name": "map", "items": [{"key": "z", "path": "z"}]}}),
            "couldn't find key z in ConfigMap d/map",
        ),
        (
            json!({"configMap": {"name": "map", "items": [{"key": "a", "path": "../z"}]}}),
            "is not a valid path in a volume",
        ),
        (json!({"fc": {"lun": 1}}), "this kind of volume is not supported"),
        (json!({"emptyDir": {"medium": "HugePages"}}), "this medium of an emptyDir"),
    ] {
        let mut volume = source;
        volume["name"] = json!("v");
        let error = case.prepare(volume).unwrap_err();
        assert!(error.contains(message) && error.contains("volume \"v\""), "{error}");
    }
}

#[test]
fn empty_dirs_are_on_disk_or_in_memory() {
    let case = PodFixture::new();
    let disk = case.prepare(json!({"name": "v", "emptyDir": {}})).unwrap();
    assert!(disk.path.starts_with(case.dir.path().join("data")));
    assert_eq!(disk.medium, Medium::Directory);
    assert_eq!(fs::metadata(&disk.path).unwrap().permissions().mode() & 0o7777, 0o777);
    let memory = json!({"name": "v", "emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}});
    let memory = case.prepare(memory).unwrap();
    let medium = Medium::Tmpfs(Tmpfs { size_limit: Some(1 << 20), ..Tmpfs::default() });
    assert_eq!(memory.medium, medium);
}

/// The mounts of a container that has this volume mount. The volume `v` is the directory `/vol`.
fn mounts_of(mount: Value) -> Result<ContainerMounts, ConfigError> {
    let volume =
        PreparedVolume { path: "/vol".into(), medium: Medium::Directory, read_only: false };
    mounts_from(volume, mount)
}

/// The same with another volume `v`.
fn mounts_from(volume: PreparedVolume, mount: Value) -> Result<ContainerMounts, ConfigError> {
    let container = serde_json::from_value(json!({"name": "c", "volumeMounts": [mount]})).unwrap();
    let volumes = BTreeMap::from([("v".to_owned(), volume)]);
    let mut variables = EnvironmentVariables::default();
    variables.set("NAME".into(), "x".into());
    let dirs = PodDirs::new(Path::new("/data"), Path::new("/run"), "uid");
    mounts(&container, &volumes, &variables, &dirs)
}

#[test]
fn containers_mount_volumes_and_sub_paths() {
    let whole = mounts_of(json!({"name": "v", "mountPath": "/m", "readOnly": true})).unwrap();
    let kind = MountKind::Bind { source: "/vol".into() };
    assert_eq!(whole.mounts, [Mount { target: "/m".into(), kind, read_only: true }]);
    for path in ["m", "./m/", "//a/../m/.", "../m"] {
        let same = mounts_of(json!({"name": "v", "mountPath": path, "readOnly": true})).unwrap();
        assert_eq!(same, whole, "{path}");
    }
    // The variable NAME has the value `x`.
    let part =
        mounts_of(json!({"name": "v", "mountPath": "/m", "subPathExpr": "a/$(NAME)"})).unwrap();
    let target = Path::new("/run/pods/uid/subpaths/c/0");
    assert_eq!(part.sub_paths, [SubPath::new(Path::new("/vol"), "a/x", target).unwrap()]);
    for refused in [
        json!({"name": "none", "mountPath": "/m"}),
        json!({"name": "v", "mountPath": "/m/.."}),
        json!({"name": "v", "mountPath": "/m", "subPath": "../x"}),
        json!({"name": "v", "mountPath": "/m", "subPath": "a", "mountPropagation": "Bidirectional"}),
    ] {
        assert!(mounts_of(refused).is_err());
    }
    let both = json!({"name": "v", "mountPath": "/m", "mountPropagation": "Bidirectional"});
    let propagation = mounts_of(both).unwrap().propagation;
    assert_eq!(propagation, BTreeMap::from([("/m".to_owned(), MountPropagation::Bidirectional)]));
}

#[test]
fn volumes_from_api_objects_are_mounted_read_only() {
    let case = PodFixture::new();
    let labels = json!([{"path": "l", "fieldRef": {"fieldPath": "metadata.labels"}}]);
    for (mut volume, read_only) in [
        (json!({"configMap": {"name": "map"}}), true),
        (json!({"secret": {"secretName": "sec"}}), true),
        (json!({"downwardAPI": {"items": labels}}), true),
        (json!({"projected": {"sources": [{"secret": {"name": "sec"}}]}}), true),
        (json!({"emptyDir": {}}), false),
        (json!({"hostPath": {"path": case.dir.path()}}), false),
    ] {
        volume["name"] = json!("v");
        let prepared = case.prepare(volume.clone()).unwrap();
        for mount in [
            json!({"name": "v", "mountPath": "/m", "readOnly": false}),
            json!({"name": "v", "mountPath": "/m", "subPath": "a"}),
        ] {
            let mounts = mounts_from(prepared.clone(), mount).unwrap().mounts;
            assert_eq!(mounts[0].read_only, read_only, "{volume}");
        }
    }
}

#[test]
fn the_next_daemon_finds_the_files_before_it_knows_their_objects() {
    let case = PodFixture::new();
    let volume = json!({"name": "v", "configMap": {"name": "map"}});
    let prepared = case.prepare(volume.clone()).unwrap();
    let pod = json!({"metadata": {}, "spec": {"containers": [], "volumes": [volume]}});
    assert_eq!(case.recover(&serde_json::from_value(pod).unwrap())["v"], prepared);
}

#[test]
fn an_existing_empty_dir_is_not_changed() {
    let case = PodFixture::new();
    let set_up_again = || case.prepare(json!({"name": "v", "emptyDir": {}})).unwrap();
    let path = set_up_again().path;
    let mode = || fs::metadata(&path).unwrap().permissions().mode() & 0o7777;
    assert_eq!(mode(), 0o777);
    fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).unwrap();
    fs::write(path.join("file"), "kept").unwrap();
    assert_eq!(set_up_again().path, path);
    assert_eq!(mode(), 0o700, "a database refuses a directory that others can read");
    assert!(path.join("file").exists());
}

#[test]
fn files_of_docker_services_can_have_an_owner() {
    if !is_root() {
        return;
    }
    let case = PodFixture::new();
    let settings = json!({"fileOwners": {"v": {"uid": 7, "gid": 8}}}).to_string();
    let metadata = json!({"namespace": "d", "annotations": {ANNOTATION_CONTAINER: settings}});
    let volume = json!({"name": "v", "secret": {"secretName": "sec"}});
    let spec = json!({"containers": [], "volumes": [volume]});
    let pod = serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap();
    let file = fs::metadata(case.set_up(&pod).unwrap().path.join("s")).unwrap();
    assert_eq!((file.uid(), file.gid()), (7, 8));
}

/// A pod of Docker whose volume `v` has this source, and the name `db` in its settings.
fn docker_pod(mut volume: Value) -> Pod {
    volume["name"] = json!("v");
    let settings = json!({"volumes": {"v": {"name": "db"}}}).to_string();
    let metadata = json!({"annotations": {ANNOTATION_CONTAINER: settings}});
    let spec = json!({"containers": [], "volumes": [volume]});
    serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
}

#[test]
fn only_volumes_on_the_disk_are_named_volumes_of_docker() {
    let case = PodFixture::new();
    for (source, path) in [
        (json!({"emptyDir": {}}), "data/docker-volumes/db/_data"),
        (json!({"emptyDir": {"medium": "Memory"}}), "run/pods/uid/volumes/v"),
        (json!({"hostPath": {"path": "/"}}), "/"),
    ] {
        let volume = case.set_up(&docker_pod(source)).unwrap();
        assert_eq!(volume.path, case.dir.path().join(path));
    }
}

#[test]
fn a_bind_takes_any_kind_of_file_and_creates_only_what_is_missing() {
    let case = PodFixture::new();
    let path = |name: &str| case.dir.path().join(name);
    fs::write(path("file"), "").unwrap();
    std::os::unix::fs::symlink("file", path("link")).unwrap();
    let _socket = std::os::unix::net::UnixListener::bind(path("socket")).unwrap();
    for name in ["file", "link", "socket", "/dev/null", "new/directory"] {
        let source = json!({"hostPath": {"path": path(name), "type": "DirectoryOrCreate"}});
        let found = case.set_up(&docker_pod(source)).unwrap();
        assert_eq!((&found.path, found.path.is_dir()), (&path(name), name == "new/directory"));
    }

    let missing = case.set_up(&docker_pod(json!({"hostPath": {"path": path("none")}})));
    assert!(missing.unwrap_err().contains("bind source path does not exist"));
}
