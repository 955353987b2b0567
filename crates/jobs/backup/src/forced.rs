//! Forces a new cluster from the state of one manager.

use std::fs;
use std::path::Path;
use std::time::Duration;

use pontoon_cluster::membership::{Membership, sole_manager_membership};
use pontoon_cluster::records::{decode, node_key};
use pontoon_cluster::rpc::{RpcError, error_chain};
use pontoon_config::DaemonConfig;
use pontoon_files::sync_dir;
use pontoon_store::{DetachedState, OpenError, Range};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use crate::{
    DialectKeys, SoleManager, cluster_of, io_error, keep_only_manager, mounted, raft_id_of,
    remove_dir,
};

/// How often and at what interval opening the store is retried, while a store that is being closed
/// still holds the lock.
const CLOSE_RETRIES: u32 = 200;
const CLOSE_RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The directory in which the new store of a forced cluster is built. The new store is then
/// exchanged with the current one, so for a moment the old store is in this directory.
const FORCED: &str = "store.forced";
/// The directory in which the old store is kept after a cluster was forced.
const BEFORE_FORCE: &str = "store.before-force";

/// Forces a new cluster with this manager as the only one, from its local state. The store must be
/// closed. The old store is kept. The change is durable when this returns. An interrupted change is
/// completed.
///
/// # Errors
/// When the local state is unusable. Nothing is changed then.
pub fn force_new_cluster(
    config: &DaemonConfig,
    old_membership: &Membership,
    dialect_keys: DialectKeys,
) -> Result<Membership, RpcError> {
    let (store, forced) = (config.store_dir(), config.data_dir.join(FORCED));
    let kept_store = config.data_dir.join(BEFORE_FORCE);
    let node = &old_membership.node;
    let membership = if was_force_interrupted(config, old_membership) {
        // The stores were already exchanged. The new store has the records for the new membership.
        forced_membership(&detach(&store)?, node)?
    } else if mounted::has_own_file_system(&store) {
        force_mounted(&store, node, dialect_keys)?
    } else {
        let membership = write_forced(&store, node, &forced, dialect_keys)?;
        // Exchange atomically, so that there is always a store. If this is interrupted later, the
        // raft ID in the store shows it, and the same command finishes the work.
        match renameat_with(CWD, &forced, CWD, &store, RenameFlags::EXCHANGE) {
            Ok(()) => membership,
            // A directory of the same file system is mounted there.
            Err(Errno::BUSY) => {
                remove_dir(&forced)?;
                force_mounted(&store, node, dialect_keys)?
            }
            Err(error) => return Err(io_error("exchange", &store, &error.into())),
        }
    };
    let has_old_store = raft_id_of(&forced) == Some(old_membership.raft_id);
    if has_old_store {
        remove_dir(&kept_store)?;
        fs::rename(&forced, &kept_store).map_err(|e| io_error("rename", &forced, &e))?;
    }
    // After a power loss, the new membership must not exist without its store.
    sync_dir(&config.data_dir).map_err(|e| io_error("sync", &config.data_dir, &e))?;
    membership.save(&config.membership_file()).map_err(|e| RpcError::internal(&e))?;
    Ok(membership)
}

/// Replaces a store whose directory is a mount point. The old one is kept in the same file system.
pub(crate) fn force_mounted(
    store: &Path,
    node: &str,
    dialect_keys: DialectKeys,
) -> Result<Membership, RpcError> {
    let membership = write_forced(store, node, &mounted::unfinished(store), dialect_keys)?;
    mounted::exchange(store).map_err(|e| io_error("exchange the files in", store, &e))?;
    Ok(membership)
}

/// Writes the store in which the node `name` is the only manager. Returns its membership.
fn write_forced(
    store: &Path,
    name: &str,
    new: &Path,
    dialect_keys: DialectKeys,
) -> Result<Membership, RpcError> {
    let SoleManager { state, membership, member } =
        keep_only_manager(detach(store)?, name, (None, None), dialect_keys)?;
    remove_dir(new)?;
    state.into_store(new, &member).map_err(|e| RpcError::unavailable(error_chain(&e)))?;
    Ok(membership)
}

/// Completes the exchange of a store's files if forcing a new cluster was interrupted in it.
///
/// # Errors
/// When a file cannot be renamed. The store must not be used then.
pub fn complete_exchange(store: &Path) -> Result<(), RpcError> {
    mounted::complete(store).map_err(|e| io_error("exchange the files in", store, &e))
}

/// Whether forcing a new cluster was interrupted between the exchange of the stores and the write
/// of the membership. Then the raft IDs of store and membership differ, and the old store is still
/// there.
pub fn was_force_interrupted(config: &DaemonConfig, membership: &Membership) -> bool {
    let was_exchanged =
        raft_id_of(&config.store_dir()).is_some_and(|raft_id| raft_id != membership.raft_id);
    let old_stores = [
        config.data_dir.join(FORCED),
        config.data_dir.join(BEFORE_FORCE),
        mounted::old(&config.store_dir()),
    ];
    was_exchanged && old_stores.iter().any(|dir| raft_id_of(dir) == Some(membership.raft_id))
}

/// The membership that belongs to a forced store.
fn forced_membership(state: &DetachedState, name: &str) -> Result<Membership, RpcError> {
    let cluster = cluster_of(state)?;
    let node = state.range(&Range::key(node_key(name))).map_err(|e| RpcError::internal(&e))?;
    let node = node.kvs.first().ok_or_else(|| {
        RpcError::bad_request(format!(
            "the recovered cluster state has no record of the node {name}"
        ))
    })?;
    sole_manager_membership(&cluster, &decode(&node.value)?)
}

/// Reads the state of a store, and waits if it is still being closed.
fn detach(store: &Path) -> Result<DetachedState, RpcError> {
    for _ in 0..CLOSE_RETRIES {
        match DetachedState::from_store(store) {
            Err(OpenError::InUse { .. }) => std::thread::sleep(CLOSE_RETRY_PAUSE),
            other => return other.map_err(|e| RpcError::unavailable(error_chain(&e))),
        }
    }
    Err(RpcError::unavailable(format!("{} is still in use", store.display())))
}
