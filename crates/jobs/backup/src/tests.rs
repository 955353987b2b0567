//! Restoring a backup, and forcing a new cluster.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use pontoon_apiserver::SECRETS_ENCRYPTION;
use pontoon_cluster::testing::node_record;
use pontoon_config::{ClusterRanges, DaemonConfig, testing as config};
use pontoon_distribution::records::{SharedImage, SharedImages};
use pontoon_image::{Digest, ImageReference};
use pontoon_join::bootstrap_cluster;
use pontoon_store::{BoxedStream, Store, StoreConfig, Transport};

use super::*;
use crate::forced::force_mounted;

/// A single member has no peers to connect to.
struct NoPeers;

impl Transport for NoPeers {
    fn connect<'a>(&'a self, _: &'a StoreMember) -> BoxFuture<'a, io::Result<BoxedStream>> {
        Box::pin(async move { Err(io::ErrorKind::ConnectionRefused.into()) })
    }
}

/// The keys of a cluster without dialects.
fn no_keys(_node: &str) -> Vec<DeleteRange> {
    Vec::new()
}

/// The record of the node with the address 10.0.0.`number`.
fn record(number: u8, name: &str, role: NodeRole) -> NodeRecord {
    NodeRecord {
        node_id: u64::from(number),
        raft_id: u64::from(number) + 100,
        address: [10, 0, 0, number].into(),
        ..node_record(name, role)
    }
}

/// Creates the data directory of manager `a` (10.0.0.1) in a cluster with the manager `b`
/// (10.0.0.2) and the worker `w` (10.0.0.3). Returns its membership and the file of a backup.
async fn create_manager(config: &DaemonConfig) -> (Membership, PathBuf) {
    let ranges = ClusterRanges {
        pods: "10.244.0.0/16".parse().unwrap(),
        services: "10.96.0.0/16".parse().unwrap(),
    };
    let (cluster, membership) =
        bootstrap_cluster(config, [10, 0, 0, 1].into(), ranges, false).unwrap();
    make_dir(&config.data_dir).unwrap();
    membership.save(&config.membership_file()).unwrap();
    let store_config = StoreConfig::new(config.store_dir(), membership.raft_id);
    let store = Store::open(store_config, Arc::new(NoPeers)).await.unwrap();
    let address = membership.record().manager_address();
    let me = StoreMember { id: membership.raft_id, name: "a".to_owned(), address };
    store.bootstrap(me).await.unwrap();
    let mut txn = Txn::new().then(Put::new(CLUSTER_KEY, encode(&cluster)));
    let others = [record(2, "b", NodeRole::Manager), record(3, "w", NodeRole::Worker)];
    for node in [membership.record()].iter().chain(&others) {
        txn = txn
            .then(Put::new(node_key(&node.name), encode(node)))
            .then(Put::new(address_key(node.address), node.name.clone()))
            .then(Put::new(resource::NODES.key(None, &node.name), "{}"));
    }
    store.txn(txn).await.unwrap();
    let file = config.data_dir.with_file_name("backup");
    let mut stream = store.snapshot_stream().await.unwrap();
    let mut bytes = Vec::new();
    while let Some(chunk) = stream.next().await {
        bytes.extend_from_slice(&chunk.unwrap());
    }
    fs::write(&file, bytes).unwrap();
    drop(stream);
    store.shutdown().await;
    (membership, file)
}

/// The names in the node records and in the Node objects, and the recorded addresses.
fn nodes(state: &DetachedState) -> [Vec<String>; 3] {
    let keys = |prefix: Bytes| {
        let found = state.range(&Range::prefix(prefix.clone())).unwrap().kvs;
        let name = |key: &[u8]| String::from_utf8(key[prefix.len()..].to_vec()).unwrap();
        found.iter().map(|kv| name(&kv.key)).collect()
    };
    let address_prefix = address_key([10, 0, 0, 1].into());
    let address_prefix = address_prefix.slice(..address_prefix.len() - "10.0.0.1".len());
    [keys(NODES_PREFIX.into()), keys(resource::NODES.prefix(None).into()), keys(address_prefix)]
}

/// The expected [`nodes`] if the manager `a` is the only one. Its manager `b` was removed.
const WITHOUT_MANAGER_B: [[&str; 2]; 3] = [["a", "w"], ["a", "w"], ["10.0.0.1", "10.0.0.3"]];

/// A backup of the cluster of [`create_manager`].
struct Backup {
    /// Has the file, and the directories to which it is restored.
    dir: tempfile::TempDir,
    file: PathBuf,
    /// The membership of the manager that made it.
    membership: Membership,
}

impl Backup {
    async fn create() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (membership, file) = create_manager(&config(dir.path())).await;
        Self { dir, file, membership }
    }

    /// A data directory that does not exist yet.
    fn new_data_dir(&self) -> PathBuf {
        self.dir.path().join("missing/parents/data")
    }

    /// Restores the backup for the node with this name. Without an address, that in the backup is
    /// used. Returns the message of the error.
    fn restore(&self, data_dir: &Path, node: &str, address: Option<[u8; 4]>) -> Result<(), String> {
        let (file, data_dir, node) = (self.file.clone(), data_dir.to_owned(), node.to_owned());
        let address = address.map(IpAddr::from);
        let (secrets_keys, delete_secrets) = (None, false);
        let options =
            Restore { replace: false, file, data_dir, node, address, secrets_keys, delete_secrets };
        let result = restore(&options, no_keys, |_| Ok(()));
        result.map(drop).map_err(|error| error.message)
    }
}

/// The membership and the [`nodes`] in a restored data directory.
fn restored(data_dir: &Path) -> (Membership, [Vec<String>; 3]) {
    let membership = Membership::load(&membership_in(data_dir)).unwrap().unwrap();
    let store = store_in(data_dir);
    assert_eq!(store_member(&store).unwrap(), membership.raft_id);
    (membership, nodes(&DetachedState::from_store(&store).unwrap()))
}

#[tokio::test]
async fn an_interrupted_force_is_completed_by_the_next_one() {
    let dir = tempfile::tempdir().unwrap();
    let config = config(dir.path());
    let (former, _) = create_manager(&config).await;
    assert!(!was_force_interrupted(&config, &former));
    // The store that was exchanged with the new one: at first, and finally.
    let (forced_store, old_store) =
        (config.data_dir.join("store.forced"), config.data_dir.join("store.before-force"));
    let force = |config: &DaemonConfig| {
        let (config, former) = (config.clone(), former.clone());
        tokio::task::spawn_blocking(move || force_new_cluster(&config, &former, no_keys).unwrap())
    };
    let first = force(&config).await.unwrap();
    assert_eq!(first.node_id, former.node_id, "its certificate has the node id");
    assert_eq!(store_member(&config.store_dir()).unwrap(), first.raft_id);
    assert_eq!(store_member(&old_store).unwrap(), former.raft_id, "the old store is kept");
    // Restores the files as if power had been lost right after the exchange of the stores.
    former.save(&config.membership_file()).unwrap();
    fs::rename(&old_store, &forced_store).unwrap();
    for _ in 0..2 {
        assert!(was_force_interrupted(&config, &former));
        let again = force(&config).await.unwrap();
        assert_eq!(store_member(&config.store_dir()).unwrap(), first.raft_id);
        assert_eq!(again.raft_id, first.raft_id, "the store was exchanged before");
        assert_eq!(store_member(&old_store).unwrap(), former.raft_id, "the old store is kept");
        assert!(!forced_store.exists() && !was_force_interrupted(&config, &again));
        let loaded = Membership::load(&config.membership_file()).unwrap().unwrap();
        assert_eq!((loaded.raft_id, &loaded.cluster), (first.raft_id, &former.cluster));
        // And as if it had been lost again, just before the new membership was written.
        former.save(&config.membership_file()).unwrap();
    }
    let state = DetachedState::from_store(&config.store_dir()).unwrap();
    assert_eq!(nodes(&state), WITHOUT_MANAGER_B);
}

#[tokio::test]
async fn a_store_in_a_mount_point_is_forced_in_place() {
    let dir = tempfile::tempdir().unwrap();
    let config = config(dir.path());
    let (former, _) = create_manager(&config).await;
    let store = config.store_dir();
    let forced = force_mounted(&store, &former.node, no_keys).unwrap();
    assert_eq!(store_member(&store).unwrap(), forced.raft_id);
    assert_eq!(store_member(&store.join("before-force")).unwrap(), former.raft_id);
    // Power was lost before the new membership was written. The same command finishes the work.
    assert!(was_force_interrupted(&config, &former));
    let again = force_new_cluster(&config, &former, no_keys).unwrap();
    assert_eq!(again.raft_id, forced.raft_id);
    assert!(!was_force_interrupted(&config, &again));
    assert_eq!(nodes(&DetachedState::from_store(&store).unwrap()), WITHOUT_MANAGER_B);
}

#[tokio::test]
async fn nothing_is_restored_until_the_managers_have_stopped() {
    let backup = Backup::create().await;
    let options = Restore {
        file: backup.file.clone(),
        data_dir: backup.new_data_dir(),
        node: "a".to_owned(),
        address: None,
        secrets_keys: None,
        delete_secrets: false,
        replace: true,
    };
    let running = |managers: FormerManagers| {
        let names = Vec::from_iter(managers.records.into_iter().map(|record| record.name));
        Err(RpcError::conflict(names.join(" ")))
    };
    assert_eq!(restore(&options, no_keys, running).unwrap_err().message, "a b");
    assert!(!options.data_dir.exists());
}

#[tokio::test]
async fn a_restored_manager_is_the_only_one() {
    let backup = Backup::create().await;
    let data_dir = backup.new_data_dir();
    backup.restore(&data_dir, "a", None).unwrap();
    let (membership, nodes) = restored(&data_dir);
    let old = &backup.membership;
    assert_eq!((&membership.cluster, membership.node_id), (&old.cluster, old.node_id));
    assert_ne!(membership.raft_id, old.raft_id);
    assert_eq!(nodes, WITHOUT_MANAGER_B);
    assert_eq!(verify(&data_dir).unwrap()["good"], true);
    let again = backup.restore(&data_dir, "a", None).unwrap_err();
    assert!(again.contains("already belongs to a node"), "{again}");
    assert!(again.contains("add --replace to restore here"), "{again}");
    // That is enough, and the volumes stay.
    let volume = data_dir.join("volumes/db");
    fs::create_dir_all(&volume).unwrap();
    fs::remove_file(membership_in(&data_dir)).unwrap();
    fs::remove_dir_all(store_in(&data_dir)).unwrap();
    fs::create_dir_all(data_dir.join("images")).unwrap();
    backup.restore(&data_dir, "a", None).unwrap();
    assert!(volume.is_dir());
}

#[tokio::test]
async fn a_directory_with_unknown_files_is_not_changed() {
    let backup = Backup::create().await;
    let data_dir = backup.new_data_dir();
    fs::create_dir_all(&data_dir).unwrap();
    fs::write(data_dir.join("letters"), "").unwrap();
    let error = backup.restore(&data_dir, "a", None).unwrap_err();
    assert!(error.contains("letters") && !lock_in(&data_dir).exists(), "{error}");
    // Other programs may have a file with the name of Pontoon's lock.
    fs::write(lock_in(&data_dir), "not a daemon's").unwrap();
    let error = backup.restore(&data_dir, "a", None).unwrap_err();
    assert!(error.contains("letters") && !store_in(&data_dir).exists(), "{error}");
}

#[tokio::test]
async fn the_directory_of_a_stopped_daemon_without_a_cluster_can_be_used() {
    let backup = Backup::create().await;
    let data_dir = backup.new_data_dir();
    // The daemon has created these, and had images and clients of etcd's API in an earlier cluster.
    fs::create_dir_all(images_in(&data_dir)).unwrap();
    let image_list = images_in(&data_dir).join("images.json");
    fs::write(&image_list, r#"{"details":{"web:1":{"origin":"shared"}}}"#).unwrap();
    fs::create_dir_all(etcd_client_in(&data_dir)).unwrap();
    let running_daemon = lock(&data_dir).unwrap();
    let error = backup.restore(&data_dir, "a", None).unwrap_err();
    assert!(error.contains("a daemon uses") && !store_in(&data_dir).exists(), "{error}");
    drop(running_daemon);
    backup.restore(&data_dir, "a", None).unwrap();
    assert!(!etcd_client_in(&data_dir).exists());
    let images = fs::read_to_string(image_list).unwrap();
    assert!(images.contains(r#""origin":"loaded""#), "the backup may not know the image: {images}");
}

#[tokio::test]
async fn a_backup_can_be_restored_on_a_new_node() {
    let backup = Backup::create().await;
    // The new node `z` takes the address of a removed manager, or a new one.
    for (address, expected_addresses) in
        [([10, 0, 0, 2], ["10.0.0.2", "10.0.0.3"]), ([10, 0, 0, 9], ["10.0.0.3", "10.0.0.9"])]
    {
        let data_dir = backup.dir.path().join(address[3].to_string());
        backup.restore(&data_dir, "z", Some(address)).unwrap();
        let (membership, [node_records, node_objects, addresses]) = restored(&data_dir);
        assert_eq!(membership.advertise, IpAddr::from(address));
        assert_eq!(node_records, ["w", "z"]);
        assert_eq!(node_objects, ["w"], "the new node creates its object itself");
        assert_eq!(addresses, expected_addresses);
    }
    let data_dir = backup.new_data_dir();
    let no_address = backup.restore(&data_dir, "z", None).unwrap_err();
    assert!(no_address.contains("--advertise-addr") && no_address.contains("a, b, w"));
    let address_of_worker = backup.restore(&data_dir, "z", Some([10, 0, 0, 3])).unwrap_err();
    assert!(address_of_worker.contains("the worker w"), "{address_of_worker}");
}

#[test]
fn a_missing_store_cannot_be_verified() {
    let dir = tempfile::tempdir().unwrap();
    let missing = dir.path().join("missing");
    let error = verify(&missing).unwrap_err().message;
    assert!(error.contains("there is no store") && !missing.exists(), "{error}");
}

#[tokio::test]
async fn a_newer_image_list_on_disk_replaces_that_of_the_backup() {
    let dir = tempfile::tempdir().unwrap();
    let (membership, file) = create_manager(&config(dir.path())).await;
    let name: ImageReference = "docker.io/library/web:1".parse().unwrap();
    let image = SharedImage { reference: name.clone(), digest: Digest::of(b"newer") };
    let newer = SharedImages { revision: 1_000, restored: 0, images: [(name, image)].into() };
    let older = SharedImages { revision: 1, ..newer.clone() };
    // The cluster and the image list of the cache on this disk; how many images the restored
    // cluster knows; and the origin of the image on this node afterwards.
    let cases = [
        ("newer", membership.cluster.as_str(), &newer, 1, "shared"),
        ("older", membership.cluster.as_str(), &older, 0, "shared"),
        ("another", "another cluster", &newer, 0, "loaded"),
    ];
    for (case, cluster, cached, image_count, origin) in cases {
        let data_dir = dir.path().join(case);
        let images = images_in(&data_dir);
        SharedImagesCache::new(cluster, cached).save(&images).unwrap();
        // Creates the lock file, as a daemon does.
        drop(lock(&data_dir).unwrap());
        let list = images.join("images.json");
        fs::write(&list, r#"{"details":{"web:1":{"origin":"shared"}}}"#).unwrap();
        let store = store_in(&data_dir);
        restore(
            &Restore {
                replace: false,
                file: file.clone(),
                data_dir,
                node: "a".to_owned(),
                address: None,
                secrets_keys: None,
                delete_secrets: false,
            },
            no_keys,
            |_| Ok(()),
        )
        .unwrap();
        let state = DetachedState::from_store(&store).unwrap();
        let found = state.range(&Range::prefix("/pontoon/images/")).unwrap().kvs;
        assert_eq!(found.len(), image_count, "{case}");
        let restored = state.range(&Range::key("/pontoon/restored")).unwrap().kvs;
        assert!(
            restored[0].mod_revision > newer.revision,
            "nodes see that images may be missing in the backup"
        );
        assert!(fs::read_to_string(list).unwrap().contains(origin), "{case}");
    }
}

#[tokio::test]
async fn an_interrupted_restore_can_be_repeated() {
    let backup = Backup::create().await;
    let data_dir = backup.new_data_dir();
    backup.restore(&data_dir, "a", None).unwrap();
    // Until a restore is complete, the membership file is in the store's directory. First the
    // restore is interrupted at its end.
    let restore_marker = membership_in(&store_in(&data_dir));
    fs::rename(membership_in(&data_dir), &restore_marker).unwrap();
    backup.restore(&data_dir, "z", Some([10, 0, 0, 9])).unwrap();
    assert_eq!(restored(&data_dir).0.node, "z");
    // Then it is interrupted before the store is complete.
    fs::rename(membership_in(&data_dir), &restore_marker).unwrap();
    fs::remove_file(store_in(&data_dir).join("vote")).unwrap();
    backup.restore(&data_dir, "a", None).unwrap();
    assert_eq!(restored(&data_dir).0.node, "a");
    let entries = fs::read_dir(&data_dir).unwrap();
    let names: BTreeSet<OsString> = entries.map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(
        names,
        BTreeSet::from([".node.json.spare", "lock", "node.json", "store"].map(OsString::from))
    );
    assert!(!restore_marker.exists());
    // A store without the marker is not changed.
    fs::remove_file(membership_in(&data_dir)).unwrap();
    let error = backup.restore(&data_dir, "a", None).unwrap_err();
    assert!(error.contains("already belongs to a node"), "{error}");
}

#[tokio::test]
async fn a_store_is_restored_in_place_because_it_may_be_a_mount_point() {
    let backup = Backup::create().await;
    let data_dir = backup.new_data_dir();
    // A new file system has this directory.
    let lost_and_found = store_in(&data_dir).join(LOST_AND_FOUND);
    fs::create_dir_all(&lost_and_found).unwrap();
    let inode = || fs::metadata(store_in(&data_dir)).unwrap().ino();
    let inode_before = inode();
    backup.restore(&data_dir, "a", None).unwrap();
    assert!(lost_and_found.exists());
    assert_eq!(inode(), inode_before, "the directory is still the same");
    restored(&data_dir);
    assert_eq!(verify(&data_dir).unwrap()["good"], true);
}

/// Files of the first release: `0.1.0.tgz` has a data directory, `0.1.0.snap` is a backup.
const RELEASED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../app/pontoon/tests/data/0.1.0");

#[test]
fn state_of_the_first_release_can_be_read() {
    let dir = tempfile::tempdir().unwrap();
    let unpacked = std::process::Command::new("tar")
        .args(["-C", dir.path().to_str().unwrap(), "--no-same-owner", "-xzf"])
        .arg(format!("{RELEASED}.tgz"))
        .status();
    assert!(unpacked.unwrap().success());
    let membership = Membership::load(&membership_in(dir.path())).unwrap().unwrap();
    assert_eq!((&*membership.node, membership.role), ("n1", NodeRole::Manager));
    assert!(membership.cluster_ports.are_default());
    let names = pontoon_assignments::disk_cache::load(&dir.path().join("names.json"), "n1");
    assert!(!names.unwrap().0.nodes.is_empty());
    let backup = DetachedState::from_snapshot(Path::new(&format!("{RELEASED}.snap"))).unwrap();
    let store = DetachedState::from_store(&store_in(dir.path())).unwrap();
    for state in [backup, store] {
        check_released_state(&state);
        let cluster = cluster_of(&state).unwrap();
        assert_eq!((&cluster.id, cluster.ports.are_default()), (&membership.cluster, true));
    }
}

#[test]
fn encrypted_secrets_are_restored_only_with_their_key() {
    let dir = tempfile::tempdir().unwrap();
    let key_file = dir.path().join("copy");
    let key = r#"{"format": 1, "keys": [{"id": "630dcd2966c43366", "created": 1800000000,
        "key": "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="}]}"#;
    fs::write(&key_file, key).unwrap();
    // The state of the first release with an encrypted Secret.
    let new_state = || {
        let file = format!("{RELEASED}.snap");
        let mut state = DetachedState::from_snapshot(Path::new(&file)).unwrap();
        let txn = Txn::new()
            .then(Put::new(SECRETS_ENCRYPTION, r#"{"current": "630dcd2966c43366"}"#))
            .then(Put::new(
                "/registry/core/secrets/shop/new",
                "pontoon:encrypted:1:630dcd2966c43366:…",
            ));
        state.txn(txn).unwrap();
        state
    };
    let mut options = Restore {
        replace: false,
        file: PathBuf::new(),
        data_dir: dir.path().join("data"),
        node: "n1".to_owned(),
        address: None,
        secrets_keys: None,
        delete_secrets: false,
    };
    let error = secrets::find_keys(&mut new_state(), &options).unwrap_err().message;
    assert!(error.contains("key 630dcd2966c43366 is missing, so 1 Secrets"), "{error}");
    options.secrets_keys = Some(key_file);
    assert_eq!(secrets::find_keys(&mut new_state(), &options).unwrap().len(), 1);

    // Without the key, only the other Secrets are restored. New ones are encrypted all the same.
    (options.secrets_keys, options.delete_secrets) = (None, true);
    let mut state = new_state();
    let keys = secrets::find_keys(&mut state, &options).unwrap();
    assert_eq!(keys.len(), 1);
    check_released_state(&state);
    let remaining = state.range(&Range::prefix("/registry/core/secrets/shop/")).unwrap().kvs;
    assert_eq!(remaining.len(), 1);
    let record = state.range(&Range::key(SECRETS_ENCRYPTION)).unwrap().kvs;
    let record: Value = serde_json::from_slice(&record[0].value).unwrap();
    assert_eq!(record["current"], *keys[0].id);
}

/// Checks the objects and keys in the state.
fn check_released_state(state: &DetachedState) {
    let all = |prefix: &str| state.range(&Range::prefix(prefix.to_owned())).unwrap().kvs;
    let one = |key: &str| {
        let found = state.range(&Range::key(key.to_owned())).unwrap().kvs;
        found.into_iter().next().unwrap_or_else(|| panic!("{key} is missing"))
    };
    let object = |key: &str| serde_json::from_slice::<Value>(&one(key).value).unwrap();
    let settings = object("/registry/core/configmaps/shop/settings");
    assert_eq!(settings["data"]["colour"], "blue");
    assert_eq!(settings["data"]["text"].as_str().unwrap().lines().count(), 2);
    assert_eq!(object("/registry/core/secrets/shop/login")["data"]["password"], "czNjcmV0");
    assert_eq!(object("/registry/apps/deployments/shop/hello")["spec"]["replicas"], 2);
    assert_eq!(object("/registry/core/services/shop/hello")["spec"]["type"], "NodePort");
    assert_eq!(all("/registry/apps/replicasets/shop/").len(), 2);
    let (plain, leased) = (one("/mine/a"), one("/mine/leased"));
    assert_eq!((&plain.value[..], plain.version, plain.lease), (&b"2"[..], 2, 0));
    assert_ne!(leased.lease, 0);
    for prefix in
        ["/consul/kv/group1/key1", "/consul/kv/bin", "/consul/kv/lock", "/consul/sessions/"]
    {
        assert_eq!(all(prefix).len(), 1, "{prefix}");
    }
}
