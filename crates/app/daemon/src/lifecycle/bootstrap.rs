//! `pontoon init`: bootstraps a cluster with this node as its first manager. Removes what an
//! interrupted attempt left in the data directory, and nothing else.

use std::net::IpAddr;
use std::{fs, io};

use pontoon_backup::{is_empty, is_half_restored};
use pontoon_cluster::membership::Membership;
use pontoon_cluster::rpc::{RpcError, error_chain};
use pontoon_config::{DaemonConfig, RequestedRanges, membership_in};
use pontoon_files::{spare, write_private};
use pontoon_join::{bootstrap_cluster, host};
use pontoon_store::OpenError;
use serde::{Deserialize, Serialize};

use super::{Lifecycle, ranges, remove_dir, remove_if_exists};
use crate::member::ClusterMember;

/// The content of the marker of an unfinished attempt, [`DaemonConfig::bootstrap_file`]. The marker
/// is removed once the membership is saved.
#[derive(Serialize, Deserialize)]
struct BootstrapAttempt {
    /// The raft id of the first manager.
    #[serde(rename = "store")]
    raft_id: u64,
}

impl Lifecycle {
    /// Bootstraps a cluster. Durable when this returns.
    ///
    /// # Errors
    /// When the node is in a cluster, or has no usable address. Everything is rolled back then.
    pub(crate) async fn init(
        &self,
        advertise: Option<IpAddr>,
        manager_port: Option<u16>,
        requested: RequestedRanges,
    ) -> Result<ClusterMember, RpcError> {
        let mut slot = self.member.write().await;
        self.check_not_in_cluster(slot.as_ref())?;
        prepare_data_dir(&self.config)?;
        let chosen = self.config.address_to_advertise(advertise).map_err(RpcError::bad_request)?;
        let address = match chosen {
            Some(address) => address,
            None => self.default_address().await?,
        };
        let is_translated = host::check_own(&self.config, address).await?.is_none();
        let ranges = ranges::choose(requested).await?;
        self.check_ranges(ranges).await?;
        let (cluster, membership) = bootstrap_cluster(
            &self.config.with_manager_port(manager_port),
            address,
            ranges,
            is_translated,
        )?;
        let pinned = chosen.is_some();
        let membership = Membership { manager_port, pinned, ..membership };
        record_attempt(&self.config, membership.raft_id)?;
        let started = self.start_first_manager(membership.clone(), cluster).await;
        let saved = match started {
            Ok(member) => save_membership(&self.config, member).await,
            Err(error) => Err(error),
        };
        match saved {
            Ok(member) => {
                remove_markers(&self.config);
                *slot = Some(member.clone());
                Ok(member)
            }
            Err(error) => {
                roll_back(&self.config, membership.raft_id)?;
                Err(error)
            }
        }
    }
}

/// Saves the membership. If that fails, removes the member: no other node knows it yet.
async fn save_membership(
    config: &DaemonConfig,
    member: ClusterMember,
) -> Result<ClusterMember, RpcError> {
    // The member may have saved a change of its membership already.
    let checked = match has_membership(config, member.membership().raft_id) {
        true => Ok(()),
        false => check_no_membership(config),
    };
    let saved = checked.and_then(|()| {
        member.save_membership().map_err(|error| RpcError::unavailable(error_chain(&error)))
    });
    if saved.is_err()
        && let Err(error) = member.stop_and_remove().await
    {
        tracing::warn!(error = error.message, "failed to clean up after a failed bootstrap");
    }
    saved.map(|()| member)
}

/// Whether the membership file is that of the member with this raft id.
fn has_membership(config: &DaemonConfig, raft_id: u64) -> bool {
    let saved = Membership::load(&config.membership_file());
    saved.is_ok_and(|saved| saved.is_some_and(|membership| membership.raft_id == raft_id))
}

/// Removes the markers of an interrupted `init` and of an interrupted restore of a backup from a
/// node that is a member. It has them if power failed before their removal was durable. If it then
/// lost its membership file, too, [`prepare_data_dir`] would take its store for an unfinished one
/// and remove it.
pub(super) fn remove_markers(config: &DaemonConfig) {
    for marker in [config.bootstrap_file(), membership_in(&config.store_dir())] {
        let removed = match fs::remove_file(&marker) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            removed => removed,
        };
        let dir = marker.parent().unwrap_or(&config.data_dir);
        let durable = removed.and_then(|()| fs::File::open(dir)?.sync_all());
        if let Err(error) = durable {
            let file = marker.display();
            tracing::warn!(%file, %error, "failed to remove the marker of an unfinished store; remove that file");
        }
    }
}

/// Prepares the data directory for a new membership: removes what an interrupted `init` or restore
/// has left, and refuses any other store.
///
/// # Errors
/// When there is a membership, or a store that this daemon did not create.
pub(super) fn prepare_data_dir(config: &DaemonConfig) -> Result<(), RpcError> {
    check_no_membership(config)?;
    let attempt = fs::read(config.bootstrap_file()).ok();
    let attempt = attempt.and_then(|bytes| serde_json::from_slice::<BootstrapAttempt>(&bytes).ok());
    if let Some(BootstrapAttempt { raft_id }) = attempt {
        roll_back(config, raft_id)?;
    }
    let store = config.store_dir();
    if is_half_restored(&store) {
        remove_if_exists(&store, |p| remove_dir(p))?;
    }
    if is_empty(&store) {
        return Ok(());
    }
    Err(RpcError::conflict(format!(
        "{} holds a store that this daemon did not create, and {} is missing; nothing was changed: \
         move the store away",
        store.display(),
        config.membership_file().display()
    )))
}

/// Fails if there is a membership file. The daemon found none when it started, so somebody else has
/// put it there.
fn check_no_membership(config: &DaemonConfig) -> Result<(), RpcError> {
    let file = config.membership_file();
    match file.try_exists() {
        Ok(false) => Ok(()),
        Ok(true) => Err(RpcError::conflict(format!(
            "{} appeared after this daemon had started: a node was restored here; nothing was changed: restart the \
             daemon to run that node",
            file.display()
        ))),
        Err(error) => Err(RpcError::unavailable(format!("look for {}: {error}", file.display()))),
    }
}

/// Writes the marker of an unfinished bootstrap.
fn record_attempt(config: &DaemonConfig, raft_id: u64) -> Result<(), RpcError> {
    let (file, attempt) = (config.bootstrap_file(), BootstrapAttempt { raft_id });
    let bytes = serde_json::to_vec(&attempt).expect("plain data becomes JSON");
    write_private(&file, &bytes)
        .map_err(|error| RpcError::unavailable(format!("write {}: {error}", file.display())))
}

/// Rolls back the attempt with this raft id: removes its store, its membership, and last its
/// marker.
fn roll_back(config: &DaemonConfig, raft_id: u64) -> Result<(), RpcError> {
    let dir = config.store_dir();
    let is_of_attempt = match pontoon_store::store_member(&dir) {
        Ok(raft_id_of_store) => raft_id_of_store == raft_id,
        // The file with the raft id is created last, so this store is incomplete.
        Err(OpenError::Io { source, .. }) => source.kind() == io::ErrorKind::NotFound,
        Err(_) => false,
    };
    if is_of_attempt {
        remove_if_exists(&dir, |p| remove_dir(p))?;
    }
    if has_membership(config, raft_id) {
        remove_if_exists(&config.membership_file(), |p| spare::remove(p))?;
    }
    for path in [config.names_file(), config.kubeconfig(), config.bootstrap_file()] {
        remove_if_exists(&path, |p| fs::remove_file(p))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use pontoon_config::ClusterRanges;

    #[test]
    fn only_the_store_of_an_interrupted_bootstrap_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let config = pontoon_config::testing(dir.path());
        prepare_data_dir(&config).unwrap();
        // An empty directory is not a store.
        fs::create_dir_all(config.store_dir()).unwrap();
        prepare_data_dir(&config).unwrap();
        // The store of an interrupted bootstrap is removed.
        let file = config.store_dir().join("something");
        fs::write(&file, "").unwrap();
        record_attempt(&config, 7).unwrap();
        prepare_data_dir(&config).unwrap();
        assert!(!config.store_dir().exists() && !config.bootstrap_file().exists());
        // A store without a marker stays.
        fs::create_dir_all(config.store_dir()).unwrap();
        fs::write(&file, "").unwrap();
        let error = prepare_data_dir(&config).unwrap_err().message;
        assert!(error.contains("did not create") && file.exists(), "{error}");
        // The member of an attempt may have saved its membership itself.
        let ranges = ClusterRanges {
            pods: "10.244.0.0/16".parse().unwrap(),
            services: "10.96.0.0/16".parse().unwrap(),
        };
        let (_, membership) =
            bootstrap_cluster(&config, [192, 0, 2, 1].into(), ranges, false).unwrap();
        assert!(!has_membership(&config, membership.raft_id));
        membership.save(&config.membership_file()).unwrap();
        assert!(has_membership(&config, membership.raft_id));
        assert!(!has_membership(&config, membership.raft_id ^ 1));
        // Nothing is touched if somebody has put a node's data here.
        fs::write(config.membership_file(), "{}").unwrap();
        let error = prepare_data_dir(&config).unwrap_err().message;
        assert!(error.contains("appeared after"), "{error}");
        assert!(file.exists() && config.membership_file().exists());
    }

    #[test]
    fn a_leftover_marker_does_not_delete_the_store_of_a_member() {
        let dir = tempfile::tempdir().unwrap();
        let config = pontoon_config::testing(dir.path());
        let store = config.store_dir();
        fs::create_dir_all(&store).unwrap();
        // The vote file has the raft id. A damaged one does not say whose store this is.
        fs::write(store.join("vote"), "damaged").unwrap();
        record_attempt(&config, 7).unwrap();
        prepare_data_dir(&config).unwrap_err();
        assert!(store.join("vote").exists());
        // Both markers are removed when a node starts as a member.
        record_attempt(&config, 7).unwrap();
        let restore_marker = membership_in(&store);
        fs::write(&restore_marker, "{}").unwrap();
        remove_markers(&config);
        assert!(!config.bootstrap_file().exists() && !restore_marker.exists());
        prepare_data_dir(&config).unwrap_err();
        assert!(store.join("vote").exists());
        // With the marker of a restore, the store is an unfinished copy of a backup.
        fs::write(&restore_marker, "{}").unwrap();
        prepare_data_dir(&config).unwrap();
        assert!(!store.exists());
    }
}
