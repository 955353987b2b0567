//! Disaster recovery: restores a backup, forces a new cluster from the state of one manager, and
//! verifies a store offline. After a restore or a forced new cluster, this manager is the only
//! manager of its cluster.

mod forced;
pub mod former_state;
mod mounted;
pub mod offsite;
mod options;
pub mod recovery;
mod replicated;
pub mod restore_cluster;
mod running_cluster;
pub mod schedule;
mod secrets;

use std::ffi::OsString;
use std::fs::{self, TryLockError};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use jiff::Timestamp;
use pontoon_apiserver::SecretsKey;
use pontoon_cluster::address;
use pontoon_cluster::gossip_keys::GossipKey;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::membership::{Membership, sole_manager_membership};
use pontoon_cluster::records::{
    CLUSTER_KEY, ClusterRecord, NODES_PREFIX, NodeRecord, address_key, decode, encode, new_id,
    node_key, put_tombstone, tombstone_key,
};
use pontoon_cluster::rpc::{RpcError, error_chain};
use pontoon_config::{
    etcd_client_in, images_in, lock, lock_in, membership_in, secrets_keys_in, store_in,
};
use pontoon_distribution::disk_cache::SharedImagesCache;
use pontoon_distribution::records::{mark_restored, replace_images};
use pontoon_files::{LockedFile, sync_dir, write_private};
use pontoon_join::check_name;
use pontoon_manager::secrets_keys;
use pontoon_model::resource;
use pontoon_store::{
    DeleteRange, DetachedState, OpenError, Put, Range, SnapshotSummary, StoreMember, StoreReport,
    Txn, store_member,
};
use rustix::process::geteuid;
use serde_json::{Value, json};

pub use self::forced::{complete_exchange, force_new_cluster, was_force_interrupted};
pub use self::options::Restore;
pub use self::running_cluster::FormerManagers;

/// The directory that ext4 creates in a new file system.
const LOST_AND_FOUND: &str = "lost+found";

/// Returns the keys that the dialects store about a node. They are deleted with a manager's record.
pub type DialectKeys = fn(&str) -> Vec<DeleteRange>;

/// Verifies a snapshot file and describes its content.
///
/// # Errors
/// When the file cannot be read or is damaged.
pub fn inspect(file: &Path) -> Result<Value, RpcError> {
    let summary = pontoon_store::inspect_snapshot(file).map_err(|e| backup_error(file, &e))?;
    Ok(summarize(file, &summary))
}

/// Describes a snapshot as JSON.
fn summarize(file: &Path, summary: &SnapshotSummary) -> Value {
    json!({
        "file": file,
        "bytes": summary.bytes,
        "revision": summary.revision,
        "compactRevision": summary.compact_revision,
        "keys": summary.keys,
        "hash": format!("{:08x}", summary.hash),
    })
}

/// Turns an error about a backup file into a message.
fn backup_error(file: &Path, error: &OpenError) -> RpcError {
    let OpenError::Damaged { offset, reason, .. } = error else {
        return store_error(error);
    };
    RpcError::bad_request(format!(
        "{} is not a usable snapshot: at byte {offset}: {reason}; use another backup",
        file.display()
    ))
}

/// Turns an I/O error into a message, with advice if permissions are missing.
fn store_error(error: &OpenError) -> RpcError {
    let advice = match error {
        OpenError::Io { source, .. } => root_advice(source),
        _ => "",
    };
    RpcError::bad_request(format!("{}{advice}", error_chain(error)))
}

/// Creates a new manager's data directory from a backup. The directory is durable when this
/// returns. An interrupted restore can be repeated. `check_stopped` runs before anything changes.
///
/// # Errors
/// When the backup is damaged, the directory belongs to a node already, or the check fails.
pub fn restore(
    restore: &Restore,
    dialect_keys: DialectKeys,
    check_stopped: impl FnOnce(FormerManagers) -> Result<(), RpcError>,
) -> Result<Value, RpcError> {
    let dir = &restore.data_dir;
    let PreparedRestore { mut dir_lock, mut manager, encryption_keys, revision, keys } =
        prepare_restore(restore, dialect_keys, check_stopped)?;
    make_dir(dir)?;
    if dir_lock.is_none() {
        dir_lock = Some(lock_for_restore(dir, restore.replace)?);
    }
    let former_state = if restore.replace { former_state::set_aside(dir)? } else { None };
    restore_image_list(dir, &mut manager)?;
    if !encryption_keys.is_empty() {
        secrets_keys::save(&secrets_keys_in(dir), &encryption_keys)?;
    }
    let membership = install(dir, manager)?;
    drop(dir_lock);
    Ok(json!({
        "node": membership.node,
        "cluster": membership.cluster,
        "address": membership.advertise,
        "dataDir": restore.data_dir,
        "revision": revision,
        "keys": keys,
        "formerState": former_state,
    }))
}

/// Runs the checks of [`restore`], and leaves the node's state alone.
///
/// # Errors
/// The same.
pub fn check_restore(
    restore: &Restore,
    dialect_keys: DialectKeys,
    check_stopped: impl FnOnce(FormerManagers) -> Result<(), RpcError>,
) -> Result<(), RpcError> {
    prepare_restore(restore, dialect_keys, check_stopped).map(drop)
}

/// A restore that has passed its checks, and is only in memory.
struct PreparedRestore {
    dir_lock: Option<LockedFile>,
    manager: SoleManager,
    encryption_keys: Vec<SecretsKey>,
    revision: u64,
    keys: u64,
}

fn prepare_restore(
    restore: &Restore,
    dialect_keys: DialectKeys,
    check_stopped: impl FnOnce(FormerManagers) -> Result<(), RpcError>,
) -> Result<PreparedRestore, RpcError> {
    check_name(&restore.node)?;
    let dir = &restore.data_dir;
    // A missing directory is created once the backup has proved usable, and locked then.
    let dir_lock = if exists(dir)? { Some(lock_for_restore(dir, restore.replace)?) } else { None };
    let state =
        DetachedState::from_snapshot(&restore.file).map_err(|e| backup_error(&restore.file, &e))?;
    let (revision, keys) = (state.revision(), state.keys());
    check_stopped(FormerManagers::new(cluster_of(&state)?, node_records(&state)?))?;
    let mut manager =
        keep_only_manager(state, &restore.node, (restore.address, None), dialect_keys)?;
    let encryption_keys = secrets::find_keys(&mut manager.state, restore)?;
    Ok(PreparedRestore { dir_lock, manager, encryption_keys, revision, keys })
}

/// The only manager of a cluster, before its files are written.
struct SoleManager {
    state: DetachedState,
    membership: Membership,
    /// The manager as a raft member.
    member: StoreMember,
}

/// If this data directory has been used in the same cluster and has a newer list of loaded images
/// than the backup, uses that list.
fn restore_image_list(data_dir: &Path, manager: &mut SoleManager) -> Result<(), RpcError> {
    let (dir, state) = (images_in(data_dir), &mut manager.state);
    let cluster = &manager.membership.cluster;
    match SharedImagesCache::load(&dir).filter(|cache| cache.cluster == *cluster) {
        Some(cache) if cache.revision > state.copied_at() => replace_images(state, &cache.images),
        Some(_) => Ok(()),
        None => mark_images_as_own(&dir),
    }
}

/// Marks the shared images of another cluster as loaded on this node, which then publishes them.
/// Otherwise images that are not in the backup would be deleted, and this may be their last copy.
/// The image store's `images.json` has `{"details": {"web:1": {"origin": "shared", …}, …}, …}`.
fn mark_images_as_own(dir: &Path) -> Result<(), RpcError> {
    let path = dir.join("images.json");
    let Ok(bytes) = fs::read(&path) else { return Ok(()) };
    // The daemon reports a damaged file.
    let Ok(mut names) = serde_json::from_slice::<Value>(&bytes) else { return Ok(()) };
    let details = names.get_mut("details").and_then(Value::as_object_mut);
    for image in details.into_iter().flat_map(|details| details.values_mut()) {
        if image["origin"] == "shared" {
            image["origin"] = json!("loaded");
        }
    }
    write_private(&path, names.to_string().as_bytes()).map_err(|e| io_error("write", &path, &e))
}

/// Writes the restored store and its membership into the data directory, and returns the
/// membership. The store is written in place, because its directory may be a mount point. A copy of
/// the membership file stays in the store's directory until the restore is complete, so that an
/// incomplete store is recognised after a crash.
fn install(data_dir: &Path, manager: SoleManager) -> Result<Membership, RpcError> {
    let SoleManager { state, membership, member } = manager;
    let store = store_in(data_dir);
    let restore_marker = membership_in(&store);
    make_dir(&store)?;
    membership.save(&restore_marker).map_err(|e| RpcError::internal(&e))?;
    clear(&store, &restore_marker)?;
    state.into_store(&store, &member).map_err(|e| RpcError::unavailable(error_chain(&e)))?;
    // Outdated client files of `etcd-env`, which creates them again on demand.
    remove_dir(&etcd_client_in(data_dir))?;
    membership.save(&membership_in(data_dir)).map_err(|e| RpcError::internal(&e))?;
    fs::remove_file(&restore_marker).map_err(|e| io_error("remove", &restore_marker, &e))?;
    sync_dir(&store).map_err(|e| io_error("sync", &store, &e))?;
    Ok(membership)
}

/// Empties a store's directory, except for one file.
fn clear(store: &Path, keep: &Path) -> Result<(), RpcError> {
    for entry in fs::read_dir(store).map_err(|e| io_error("read", store, &e))? {
        let path = entry.map_err(|e| io_error("read", store, &e))?.path();
        if path == keep || path.ends_with(LOST_AND_FOUND) {
            continue;
        }
        let removed =
            if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        removed.map_err(|e| io_error("remove", &path, &e))?;
    }
    Ok(())
}

/// Whether a restore of this store was interrupted, see [`install`]. The marker has the extension
/// `partial` while it is being written.
pub fn is_half_restored(store: &Path) -> bool {
    let restore_marker = membership_in(store);
    restore_marker.exists() || restore_marker.with_extension("partial").exists()
}

/// Whether a directory is empty or missing. `lost+found` of a mounted file system is ignored.
pub fn is_empty(dir: &Path) -> bool {
    match fs::read_dir(dir) {
        Ok(entries) => entries.flatten().all(|entry| entry.file_name() == LOST_AND_FOUND),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// Finds a file that is not Pontoon's, if the directory is not a data directory. A `lock` file
/// alone proves nothing, since other programs have such files, too; a daemon creates its image
/// store right after the `lock` file.
fn unknown_file(dir: &Path) -> Result<Option<OsString>, RpcError> {
    let (lock_file, store) = (lock_in(dir), store_in(dir));
    let key_file = secrets_keys_in(dir);
    let has_lock_file = lock_file.symlink_metadata().is_ok_and(|file| file.is_file());
    if has_lock_file && (images_in(dir).is_dir() || store.is_dir()) {
        return Ok(None);
    }
    let entries = fs::read_dir(dir).map_err(|e| io_error("read", dir, &e))?;
    let is_known = |path: &Path| {
        path.ends_with(LOST_AND_FOUND)
            || has_lock_file && path == lock_file
            || path == store && is_empty(&store)
            || path == key_file
            || path == key_file.with_extension("partial")
    };
    let unknown = entries.flatten().find(|entry| !is_known(&entry.path()));
    Ok(unknown.map(|entry| entry.file_name()))
}

/// Checks and locks a directory for a restore, so that no daemon starts in it.
///
/// # Errors
/// When a daemon uses the directory, or it has unknown files or, unless `may_replace`, a node's
/// state.
fn lock_for_restore(dir: &Path, may_replace: bool) -> Result<LockedFile, RpcError> {
    let path = dir.display();
    if let Some(file) = unknown_file(dir)? {
        return Err(RpcError::conflict(format!(
            "restore: {path} is not a Pontoon data directory, and already contains {}; pass an \
             empty or a new directory with --data-dir",
            file.display()
        )));
    }
    let dir_lock = lock(dir).map_err(|error| match error {
        TryLockError::WouldBlock => RpcError::conflict(format!(
            "restore: a daemon uses {path}: stop the daemon, run the restore again, and then \
             start the daemon"
        )),
        TryLockError::Error(error) => io_error("lock", dir, &error),
    })?;
    let (store, membership) = (store_in(dir), membership_in(dir));
    let existing = if may_replace {
        return Ok(dir_lock);
    } else if exists(&membership)? {
        membership
    } else if is_empty(&store) || is_half_restored(&store) {
        return Ok(dir_lock);
    } else {
        store
    };
    Err(RpcError::conflict(format!(
        "restore: this directory already belongs to a node ({} exists). Choose another directory \
         with --data-dir, or add --replace to restore here. With --replace, the node's old state \
         is moved aside, and its volumes and images are kept",
        existing.display()
    )))
}

/// The raft ID in a store, if there is one.
fn raft_id_of(store: &Path) -> Option<u64> {
    store_member(store).ok()
}

/// The cluster's record.
fn cluster_of(state: &DetachedState) -> Result<ClusterRecord, RpcError> {
    let found = state.range(&Range::key(CLUSTER_KEY)).map_err(|e| RpcError::internal(&e))?;
    let cluster = found.kvs.first().ok_or_else(|| {
        RpcError::bad_request(
            "this data did not come from a manager node: it has no cluster record",
        )
    })?;
    decode(&cluster.value)
}

fn node_records(state: &DetachedState) -> Result<Vec<NodeRecord>, RpcError> {
    let found = state.range(&Range::prefix(NODES_PREFIX)).map_err(|e| RpcError::internal(&e))?;
    found.kvs.iter().map(|kv| decode(&kv.value)).collect()
}

/// Changes the state so that the node `name` is the only manager. Other managers are removed as by
/// `node rm`; workers stay. `address` is `None` if the node keeps its recorded address. It gets
/// the `internal` one unless the records have another.
fn keep_only_manager(
    mut state: DetachedState,
    name: &str,
    (address, internal): (Option<IpAddr>, Option<Ipv4Addr>),
    dialect_keys: DialectKeys,
) -> Result<SoleManager, RpcError> {
    let mut cluster = cluster_of(&state)?;
    let records = node_records(&state)?;
    let mut node = sole_manager_record(&records, name, address)?;
    node.internal = node.internal.or(internal);
    let mut txn = Txn::new()
        .then(Put::new(node_key(name), encode(&node)))
        .then(DeleteRange::key(tombstone_key(node.node_id)))
        // An operation that was running when the state was saved may have finished long ago.
        .then(DeleteRange::prefix(pontoon_operations::PREFIX));
    let now = Timestamp::now().as_second();
    // A transaction may write a key only once, so do not also delete an address that changes its
    // owner.
    txn = txn.then(Put::new(address_key(node.address), node.name.clone()));
    if let Some(internal) = node.internal {
        txn = txn.then(Put::new(address_key(internal.into()), node.name.clone()));
    }
    let moved_from = records.iter().find(|r| r.name == name && r.address != node.address);
    if let Some(old_record) = moved_from {
        txn = txn.then(DeleteRange::key(address_key(old_record.address)));
    }
    for removed in records.iter().filter(|r| r.role == NodeRole::Manager && r.name != name) {
        txn = txn
            .then(DeleteRange::key(node_key(&removed.name)))
            .then(put_tombstone(removed, now))
            .then(DeleteRange::key(resource::NODES.key(None, &removed.name)));
        for range in dialect_keys(&removed.name) {
            txn = txn.then(range);
        }
        if removed.address != node.address {
            txn = txn.then(DeleteRange::key(address_key(removed.address)));
        }
    }
    // Removed nodes know the gossip key, so rotate it as after every removal.
    cluster.gossip_keys.rotate(GossipKey::random());
    txn = txn.then(Put::new(CLUSTER_KEY, encode(&cluster))).then(mark_restored());
    state.txn(txn).map_err(|e| RpcError::internal(&e))?;
    replicated::doubt_records(&mut state)?;
    let membership = sole_manager_membership(&cluster, &node)?;
    let address = node.manager_address();
    let member = StoreMember { id: node.raft_id, name: node.name, address };
    Ok(SoleManager { state, membership, member })
}

/// The record of the remaining manager, which may have been a worker or may be a new node. A known
/// node keeps its node ID but gets a new raft ID.
fn sole_manager_record(
    records: &[NodeRecord],
    name: &str,
    address: Option<IpAddr>,
) -> Result<NodeRecord, RpcError> {
    let existing = records.iter().find(|record| record.name == name);
    let address = address.or_else(|| existing.map(|record| record.address)).ok_or_else(|| {
        let names: Vec<&str> = records.iter().map(|record| record.name.as_str()).collect();
        RpcError::bad_request(format!(
            "{name} is not a node in the saved cluster state. Set its address with \
             --advertise-addr, or use --node-name to choose one of these nodes: {}",
            names.join(", ")
        ))
    })?;
    let internal = internal_address(records, existing);
    if let Some(member) = records.first().filter(|_| internal.is_none()) {
        address::check_family(address, member.address)?;
    }
    let is_worker_at_address =
        |r: &&NodeRecord| r.name != name && r.role == NodeRole::Worker && r.address == address;
    if let Some(worker) = records.iter().find(is_worker_at_address) {
        return Err(RpcError::conflict(format!(
            "{address} is the address of the worker {}; choose a different address for this \
             manager with --advertise-addr",
            worker.name
        )));
    }
    Ok(NodeRecord {
        name: name.to_owned(),
        node_id: existing.map_or_else(new_id, |record| record.node_id),
        raft_id: new_id(),
        role: NodeRole::Manager,
        learner: false,
        address,
        internal,
        ports: existing.map(|record| record.ports).unwrap_or_default(),
        request_digest: existing.map(|record| record.request_digest.clone()).unwrap_or_default(),
        tunnel: existing.filter(|record| !record.is_behind_nat()).and_then(|it| it.tunnel.clone()),
    })
}

/// The remaining manager's address in the tunnel, if the former managers have needed one. It works
/// with any advertised address, because such a cluster has encryption on.
fn internal_address(records: &[NodeRecord], existing: Option<&NodeRecord>) -> Option<Ipv4Addr> {
    let mut managers = records.iter().filter(|record| record.role == NodeRole::Manager);
    let former = managers.find_map(|record| record.internal);
    let own = existing.and_then(NodeRecord::second_address);
    existing.and_then(|record| record.internal).or(former.map(|former| own.unwrap_or(former)))
}

/// Verifies the WAL and the snapshots in a data directory offline.
///
/// # Errors
/// When there is no store, or a daemon uses it.
pub fn verify(data_dir: &Path) -> Result<Value, RpcError> {
    let dir = store_in(data_dir);
    let report = pontoon_store::verify_store(&dir).map_err(|e| match e {
        OpenError::InUse { .. } => RpcError::conflict(format!(
            "{} is in use: stop the daemon first, or verify without --offline",
            dir.display()
        )),
        error => match exists(&dir) {
            Err(refusal) => refusal,
            Ok(true) => store_error(&error),
            Ok(false) => RpcError::not_found(format!(
                "verify {}: there is no store in this directory; pass a manager's data directory \
                 with --data-dir",
                dir.display()
            )),
        },
    })?;
    Ok(describe(&dir, &report))
}

/// Describes the result of a verification as JSON.
fn describe(dir: &Path, report: &StoreReport) -> Value {
    let snapshots: Vec<Value> =
        report.snapshots.iter().map(|(path, summary)| summarize(path, summary)).collect();
    json!({
        "dir": dir,
        "good": report.problems.is_empty(),
        "logFiles": report.log_files,
        "logBytes": report.log_bytes,
        "lastIndex": report.last_index,
        "tornBytes": report.torn_bytes,
        "snapshots": snapshots,
        "problems": report.problems.iter().map(|e| error_chain(e)).collect::<Vec<_>>(),
    })
}

/// Creates a directory with mode 0700, and its missing parents. All are durable when this returns.
fn make_dir(dir: &Path) -> Result<(), RpcError> {
    use std::os::unix::fs::PermissionsExt;
    let failed = |e: io::Error| io_error("make", dir, &e);
    let absolute = std::path::absolute(dir).map_err(failed)?;
    let missing: Vec<&Path> = absolute.ancestors().take_while(|dir| !dir.exists()).collect();
    fs::create_dir_all(&absolute).map_err(failed)?;
    fs::set_permissions(&absolute, fs::Permissions::from_mode(0o700))
        .map_err(|e| io_error("restrict access to", dir, &e))?;
    for parent in missing.iter().filter_map(|created| created.parent()) {
        sync_dir(parent).map_err(failed)?;
    }
    Ok(())
}

fn remove_dir(dir: &Path) -> Result<(), RpcError> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(io_error("remove", dir, &error))
        }
        _ => Ok(()),
    }
}

/// The error of a file operation.
fn io_error(action: &str, path: &Path, error: &io::Error) -> RpcError {
    RpcError::unavailable(format!("{action} {}: {error}{}", path.display(), root_advice(error)))
}

fn exists(path: &Path) -> Result<bool, RpcError> {
    path.try_exists().map_err(|error| io_error("look for", path, &error))
}

/// Advice to use root, if permissions are missing.
fn root_advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied if !geteuid().is_root() => "; run this as root",
        _ => "",
    }
}

#[cfg(test)]
mod tests;
