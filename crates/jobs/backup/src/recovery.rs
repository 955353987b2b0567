//! Picks the one way to recover a node whose store or identity is damaged. It depends on how many
//! other managers have the cluster state. All functions that read files block.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::membership::Membership;
use pontoon_cluster::records::{NODES_PREFIX, NodeRecord, decode};
use pontoon_config::DaemonConfig;
use pontoon_store::{DetachedState, Range, inspect_snapshot};

use crate::schedule::SnapshotSchedule;
use crate::{cluster_of, raft_id_of};

/// How to recover. It displays as advice for the user.
#[derive(Debug, PartialEq, Eq)]
pub enum Recovery {
    /// The other managers have a quorum without this one.
    Rejoin,
    /// The node can't prove who it is, so a manager has to remove it.
    Replace { node: String },
    /// The only other manager has the state, but no quorum.
    ForceOther { manager: String },
    /// This is the only manager, and it has an intact snapshot.
    RestoreSnapshot { file: PathBuf, taken: Timestamp, node: String, data_dir: PathBuf },
    /// Only an off-site backup can help.
    RestoreBackup,
}

impl Recovery {
    /// For a manager whose store is damaged.
    #[must_use]
    pub fn of_store(config: &DaemonConfig, membership: &Membership) -> Self {
        let names = membership.managers.iter().map(|manager| manager.name.as_str());
        let others: Vec<&str> = names.filter(|name| *name != membership.node).collect();
        Self::choose(config, &membership.cluster, &membership.node, &others)
    }

    /// For a node without an intact `node.json`. On a manager, the store knows the other managers.
    #[must_use]
    pub fn of_identity(config: &DaemonConfig) -> Self {
        let of_manager = || {
            let raft_id = raft_id_of(&config.store_dir())?;
            let state = DetachedState::from_store(&config.store_dir()).ok()?;
            let records = state.range(&Range::prefix(NODES_PREFIX)).ok()?.kvs;
            let nodes = records.iter().filter_map(|kv| decode::<NodeRecord>(&kv.value).ok());
            let (own, others): (Vec<_>, Vec<_>) = nodes
                .filter(|node| node.role == NodeRole::Manager)
                .partition(|node| node.raft_id == raft_id);
            let others: Vec<&str> = others.iter().map(|node| node.name.as_str()).collect();
            Some(Self::choose(config, &cluster_of(&state).ok()?.id, &own.first()?.name, &others))
        };
        match of_manager() {
            None | Some(Self::Rejoin) => Self::Replace { node: config.node_name.clone() },
            Some(recovery) => recovery,
        }
    }

    fn choose(config: &DaemonConfig, cluster: &str, node: &str, other_managers: &[&str]) -> Self {
        match other_managers {
            [] => newest_snapshot(config, cluster).map_or(Self::RestoreBackup, |(taken, file)| {
                let data_dir = config.data_dir.clone();
                Self::RestoreSnapshot { file, taken, node: node.to_owned(), data_dir }
            }),
            [manager] => Self::ForceOther { manager: (*manager).to_owned() },
            _ => Self::Rejoin,
        }
    }
}

impl fmt::Display for Recovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rejoin => f.write_str(
                "The other managers have the cluster state: run `pontoon leave` here, then join \
                 again",
            ),
            Self::Replace { node } => write!(
                f,
                "Run `pontoon node rm {node} --force` on a working manager, then join again with \
                 --force"
            ),
            Self::ForceOther { manager } => write!(
                f,
                "The other manager has the cluster state: run `pontoon init --force-new-cluster` \
                 on {manager}, then join again with --force"
            ),
            Self::RestoreSnapshot { file, taken, node, data_dir } => write!(
                f,
                "This is the only manager. To restore the cluster state of {taken:.0} and keep \
                 your volumes, stop the daemon, run `pontoon store snapshot restore {} --replace \
                 --node-name {node} --data-dir {}`, and start the daemon",
                file.display(),
                data_dir.display()
            ),
            Self::RestoreBackup => f.write_str(
                "This is the only manager, and it has no intact snapshot. Restore your off-site \
                 backup with `pontoon backup restore TARGET --replace`",
            ),
        }
    }
}

/// The intact snapshot with the highest revision, among the automatic ones and the store's own.
fn newest_snapshot(config: &DaemonConfig, cluster: &str) -> Option<(Timestamp, PathBuf)> {
    let automatic = SnapshotSchedule::new(config, cluster).list(Timestamp::now());
    let newest_intact = |snapshots: Vec<(Timestamp, PathBuf)>| {
        snapshots.into_iter().rev().find_map(|(taken, file)| {
            let summary = inspect_snapshot(&file).ok().filter(|summary| summary.keys > 0)?;
            Some((summary.revision, taken, file))
        })
    };
    let candidates = [automatic, store_snapshots(&config.store_dir())];
    candidates.into_iter().filter_map(newest_intact).max().map(|(_, taken, file)| (taken, file))
}

/// The snapshots that compact the Raft log, oldest first.
fn store_snapshots(store: &Path) -> Vec<(Timestamp, PathBuf)> {
    let dated = |file: fs::DirEntry| {
        let taken = Timestamp::try_from(file.metadata().ok()?.modified().ok()?).ok()?;
        (file.path().extension()? == "snap").then(|| (taken, file.path()))
    };
    let files = fs::read_dir(store.join("snapshots")).into_iter().flatten().flatten();
    let mut snapshots: Vec<_> = files.filter_map(dated).collect();
    snapshots.sort();
    snapshots
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_recovery_fits_the_cluster_and_never_uses_a_damaged_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let config = pontoon_config::testing(dir.path());
        fs::create_dir_all(config.backup_dir()).unwrap();
        fs::write(config.backup_dir().join("a-c1-20200101T000000Z.snap"), "").unwrap();

        let choose = |others: &[&str]| Recovery::choose(&config, "c1", "a", others);
        assert_eq!(choose(&[]), Recovery::RestoreBackup);
        assert_eq!(choose(&["b"]), Recovery::ForceOther { manager: "b".to_owned() });
        assert_eq!(choose(&["b", "c"]), Recovery::Rejoin);
        assert_eq!(Recovery::of_identity(&config), Recovery::Replace { node: "a".to_owned() });
    }
}
