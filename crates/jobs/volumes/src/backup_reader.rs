//! Finds the off-site backups of single volumes and downloads them, while the cluster runs.

pub(crate) mod download;
mod files;
pub(crate) mod listing;

use std::collections::BTreeSet;

use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::backup_layout::{SavedVolume, TaggedSnapshot};
use pontoon_data_wire::download::{BackupFiles, DownloadRequest};
use pontoon_restic::Repository;

use crate::coordinator::VolumeCoordinator;
use crate::restore::choice::{Moment, RestoreScope, put_whole_sets_first, short_id};

/// How long a person waits for a target that does not answer.
pub(crate) const RETRY_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(20);

/// A backup of one volume.
#[derive(Clone, Debug)]
pub struct VolumeBackup {
    pub(crate) repository: Repository,
    pub(crate) snapshot: TaggedSnapshot,
    pub(crate) volume: SavedVolume,
    /// The backup of the volume's node from that time, which has Docker's labels.
    pub(crate) node_snapshot: Option<String>,
    pub(crate) skips_damaged: bool,
}

impl VolumeBackup {
    /// The request that brings the files of a claim in this snapshot to a node, for `claim`.
    pub(crate) fn request(
        &self,
        saved: &ClaimName,
        claim: &ClaimName,
        operation: &str,
    ) -> DownloadRequest {
        let TaggedSnapshot { snapshot, tags } = &self.snapshot;
        let mut files = BackupFiles::of_backup(&self.repository, &snapshot.id, saved, tags.is_dump);
        if let BackupFiles::Saved { skips_damaged, .. } = &mut files {
            *skips_damaged = self.skips_damaged;
        }
        DownloadRequest { claim: claim.clone(), operation: operation.to_owned(), files, host: None }
    }

    /// The directory on the host, if this is the backup of a bind.
    #[must_use]
    pub fn bind_path(&self) -> Option<&str> {
        self.volume.bind_path()
    }

    /// The volumes that were saved at the same moment. Only a bind links several namespaces.
    fn others(&self) -> impl Iterator<Item = &SavedVolume> {
        self.snapshot.tags.volumes.iter().filter(|saved| saved.claim != self.volume.claim)
    }

    /// Those that are restored with this volume. A bind needs a consent of its own.
    pub(crate) fn other_claims(&self) -> Vec<ClaimName> {
        let claims = self.others().filter(|saved| saved.bind_path().is_none());
        let claims = claims.map(|saved| saved.claim.clone());
        claims.filter(|claim| claim.namespace == self.volume.claim.namespace).collect()
    }

    /// Names those that are not, because either is a bind.
    pub(crate) fn note_on_binds(&self) -> Option<String> {
        let left = self.others().filter(|saved| saved.bind_path().or(self.bind_path()).is_some());
        let names = Vec::from_iter(left.map(SavedVolume::title)).join(", ");
        let id = short_id(&self.snapshot.snapshot.id);
        (!names.is_empty()).then(|| {
            format!(
                "the same backup also has {names}; to keep your data consistent, restore those \
                 volumes too with --backup {id}"
            )
        })
    }
}

/// Finds a volume's backup, and has a node download it.
#[derive(Clone, Copy)]
pub struct BackupReader<'a> {
    coordinator: &'a VolumeCoordinator,
}

impl<'a> BackupReader<'a> {
    #[must_use]
    pub fn new(coordinator: &'a VolumeCoordinator) -> Self {
        Self { coordinator }
    }

    /// Finds a backup of a claim, which may have been deleted. Such a volume of Docker can have its
    /// name there. Only an ID leads to the backup of another cluster, and nothing to one of another
    /// namespace.
    ///
    /// # Errors
    /// When the repository cannot be read, or has no such backup.
    pub async fn find_backup(
        self,
        claim: &ClaimName,
        moment: &Moment,
    ) -> Result<VolumeBackup, RpcError> {
        let listing = self.list().await?;
        let shown = self.coordinator.shown(claim);
        let mut backups = listing.backups(moment);
        put_whole_sets_first(&mut backups, RestoreScope::OneVolume);
        let (snapshot, volume) = choose(&backups, claim, &shown, moment)?;
        Ok(listing.open(snapshot, volume))
    }
}

/// The best backup of the volume with this name, among all backups or only among dumps.
pub(crate) fn named_backup<'a>(
    backups: &[&'a TaggedSnapshot],
    claim: &ClaimName,
    shown: &str,
    moment: &Moment,
    only_dumps: bool,
) -> Result<(&'a TaggedSnapshot, &'a SavedVolume), RpcError> {
    let best = choose(backups, claim, shown, moment)?;
    if !only_dumps {
        return Ok(best);
    }
    let dumps = Vec::from_iter(backups.iter().copied().filter(|backup| backup.tags.is_dump));
    choose(&dumps, claim, shown, moment).map_err(|_| {
        RpcError::not_found(format!(
            "{shown} has no database dump{}; to restore its files instead, run `pontoon volume \
             restore --backup`",
            moment.condition()
        ))
    })
}

/// The first of the snapshots that has the volume, and that the user may mean. `shown` is the
/// name by which the user knows the volume.
fn choose<'a>(
    snapshots: &[&'a TaggedSnapshot],
    claim: &ClaimName,
    shown: &str,
    moment: &Moment,
) -> Result<(&'a TaggedSnapshot, &'a SavedVolume), RpcError> {
    let (name, node) =
        claim.name.split_once('@').map_or((&*claim.name, None), |(a, b)| (a, Some(b)));
    let is_meant = |(snapshot, volume): &(&TaggedSnapshot, &SavedVolume)| {
        let is_on_node = node.is_none_or(|node| snapshot.tags.node == node);
        let has_docker_name = is_on_node && volume.docker_name.as_deref() == Some(name);
        volume.claim.namespace == claim.namespace
            && (volume.claim.name == claim.name || has_docker_name)
    };
    let all = snapshots.iter().copied();
    let admitted = all.filter(|saved| moment.admits(&saved.snapshot.id, saved.snapshot.time));
    let volumes = admitted.flat_map(|it| it.tags.volumes.iter().map(move |volume| (it, volume)));
    let found: Vec<_> = volumes.filter(is_meant).collect();

    let claims: BTreeSet<&ClaimName> = found.iter().map(|(_, volume)| &volume.claim).collect();
    if claims.len() > 1 && node.is_none() {
        let nodes = found.iter().map(|(it, _)| format!("{name}@{}", it.tags.node));
        let choices = Vec::from_iter(nodes.collect::<BTreeSet<_>>()).join(", ");
        return Err(RpcError::conflict(format!(
            "several volumes with the name {name} have backups; choose one of {choices}"
        )));
    }
    found.first().copied().ok_or_else(|| {
        let is_bind = shown.starts_with('/');
        let namespace = if is_bind { String::new() } else { format!("{}/", claim.namespace) };
        let condition = moment.condition();
        RpcError::not_found(format!(
            "{namespace}{shown} has no backup{condition}; see `pontoon backup ls`"
        ))
    })
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use pontoon_restic::Snapshot;

    use super::*;

    fn saved(id: &str, node: &str, volume: &str) -> TaggedSnapshot {
        let tags = ["pontoon=volumes", "round=2026-01-01T00:00:00Z", "writer=0"].map(String::from);
        let own = [format!("node={node}"), format!("volume={volume}")];
        let snapshot = Snapshot {
            id: id.to_owned(),
            time: Timestamp::UNIX_EPOCH,
            host: "c".to_owned(),
            tags: tags.into_iter().chain(own).collect(),
            paths: Vec::new(),
            files: 0,
            bytes: 0,
            added: 0,
        };
        TaggedSnapshot::among(vec![snapshot]).remove(0)
    }

    #[test]
    fn a_name_leads_only_to_backups_of_its_namespace() {
        let all = [
            saved("11111111", "a", "bank/data/u1"),
            saved("22222222", "a", "shop/data/u2"),
            saved("33333333", "a", "default/db-1/u3/db"),
            saved("44444444", "b", "default/db-2/u4/db"),
        ];
        let chosen = |namespace: &str, name: &str, moment: &str| {
            let claim = ClaimName { namespace: namespace.to_owned(), name: name.to_owned() };
            let found = choose(&Vec::from_iter(&all), &claim, name, &moment.parse().unwrap());
            found.map(|(it, _)| it.snapshot.id.as_str()).map_err(|error| error.status)
        };

        assert_eq!(chosen("shop", "data", "latest"), Ok("22222222"));
        assert_eq!(chosen("shop", "data", "11111111"), Err(404));
        assert_eq!(chosen("shop", "db", "latest"), Err(404));
        assert_eq!(chosen("default", "db", "latest"), Err(409));
        assert_eq!(chosen("default", "db@b", "latest"), Ok("44444444"));
        assert_eq!(chosen("default", "db-1", "latest"), Ok("33333333"));
    }

    #[test]
    fn a_volume_without_a_backup_has_the_name_that_users_know() {
        let claim = ClaimName { namespace: "default".to_owned(), name: "chat-db-44b5".to_owned() };
        let refusal = choose(&[], &claim, "chat_db", &Moment::Newest).unwrap_err().message;
        assert!(refusal.starts_with("default/chat_db has no backup"), "{refusal}");
    }
}
