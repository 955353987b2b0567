//! Replaces the data of volumes that exist. The volumes of a set are replaced together, on a node
//! where their pods can run.

use pontoon_admin_types::data::restores::{RestoredVolume, Undo};
use pontoon_cluster::rpc::{RpcError, RpcReason};
use pontoon_controllers::volumes::{records_named, why_pods_avoid};
use pontoon_data_wire::{ClaimName, VolumeCopy};
use pontoon_model::names::NAMESPACE_DEFAULT;

use super::fill::{Fill, OpenedSource};
use super::{Attempt, DataSource, add_warnings, joined};
use crate::backup_reader::BackupReader;
use crate::coordinator::ClaimedVolume;
use crate::cutover::{Cutover, FormerData};
use crate::deleted::DeletedVolumes;
use crate::placement::Placement;
use crate::replication::ReplicatedVolumes;
use crate::sets;

impl Attempt<'_> {
    pub(super) async fn replace_existing(&self) -> Result<RestoredVolume, RpcError> {
        let source = OpenedSource::open(self.volumes, self.request).await?;
        let claims = self.claims_of(&source);
        self.lock_claims(&claims).await?;
        let volumes = self.find_set(&claims).await?;
        self.request.check_unrecovered(&volumes[0].node)?;
        Cutover::new(self.volumes).check_application(&volumes[0]).await?;
        let node = self.choose_node(&source, &volumes).await?;

        let replaced = self.fill_and_switch(&source, &volumes, &node).await;
        let leftover = self.release_source(&volumes[0].data.volume, replaced.is_ok()).await;
        let mut result = replaced?;

        let replicated = volumes.iter().filter(|volume| volume.data.is_replicated());
        let claims = Vec::from_iter(replicated.map(|volume| volume.claim.clone()));
        let unreplicated =
            ReplicatedVolumes::new(self.volumes).replicate_again(&claims, self.report).await;
        let binds = match &source {
            OpenedSource::Backup(backup) => backup.note_on_binds(),
            _ => None,
        };
        let advice = self.advice(&volumes, &node);
        add_warnings(&mut result, [unreplicated, leftover, binds, advice]);
        Ok(result)
    }

    /// Does what is left after an earlier attempt has replaced the data of these claims.
    pub(super) async fn finish_interrupted(
        &self,
        mut claims: Vec<ClaimName>,
    ) -> Result<RestoredVolume, RpcError> {
        let first = self.volumes.find(&self.request.claim).await?;
        claims.sort_by_key(|claim| *claim != first.claim);
        let leftover = self.release_source(&first.data.volume, true).await;

        let mut local = Vec::new();
        for claim in &claims {
            let volume = self.volumes.find(claim).await?;
            let is_wanted = self.volumes.replication_of(&volume).is_some_and(|it| !it.is_unwanted);
            if is_wanted && !volume.data.is_replicated() {
                local.push(claim.clone());
            }
        }
        let unreplicated =
            ReplicatedVolumes::new(self.volumes).replicate_again(&local, self.report).await;

        let former = "the operation was interrupted, so it can take 10 minutes until `pontoon \
                      volume ls --snapshots` lists the replaced data";
        let mut result = self.result_for(&claims, &first.node);
        let lost_list = self.request.note_on_lost_list();
        add_warnings(&mut result, [unreplicated, leftover, lost_list, Some(former.to_owned())]);
        Ok(result)
    }

    /// The requested claim, followed by the others that the source has data for.
    pub(super) fn claims_of(&self, source: &OpenedSource) -> Vec<ClaimName> {
        let claim = &self.request.claim;
        let mut claims = vec![claim.clone()];
        if let DataSource::Copy { only: false, .. } | DataSource::Backup { only: false, .. } =
            self.request.source
        {
            claims.extend(source.other_claims(claim));
        }
        claims
    }

    pub(super) async fn find_set(
        &self,
        claims: &[ClaimName],
    ) -> Result<Vec<ClaimedVolume>, RpcError> {
        let claim = &self.request.claim;
        let mut volumes = vec![self.volumes.find(claim).await?];
        for other in &claims[1..] {
            volumes.push(self.volumes.find(other).await.map_err(|error| {
                let message = format!(
                    "{}; that volume was copied together with {claim}. To restore just {claim}, \
                     add --only",
                    error.message
                );
                RpcError::conflict(message).with_reason(RpcReason::VolumeSetIncomplete)
            })?);
        }
        Ok(volumes)
    }

    pub(super) async fn choose_node(
        &self,
        source: &OpenedSource,
        volumes: &[ClaimedVolume],
    ) -> Result<String, RpcError> {
        let placement = Placement::new(self.volumes);
        let first = &volumes[0];
        let preferred = match source {
            OpenedSource::Archive { node, .. } => return Ok(node.clone()),
            OpenedSource::Deleted(_) => {
                return placement.check_target(first, &first.node).map(|()| first.node.clone());
            }
            OpenedSource::Copy { node, .. } => node.clone(),
            OpenedSource::Backup(_) | OpenedSource::Recovery(_) => placement.home_of(first).await?,
        };
        placement.choose_target(volumes, self.request.node.as_deref(), &preferred).await
    }

    async fn fill_and_switch(
        &self,
        source: &OpenedSource,
        volumes: &[ClaimedVolume],
        node: &str,
    ) -> Result<RestoredVolume, RpcError> {
        let claims = Vec::from_iter(volumes.iter().map(|volume| volume.claim.clone()));
        let report = self.report;
        let volume = &volumes[0].data.volume;
        let fill = Fill { volumes: self.volumes, claims: &claims, volume, node, report };
        let (data, left_out) = Box::pin(fill.run(source)).await?;
        if let Err(error) = self.check_still_lost() {
            Box::pin(BackupReader::new(self.volumes).discard_downloads(node, &claims)).await;
            return Err(error);
        }
        let cutover = Cutover::new(self.volumes);
        let switched = cutover.switch(volumes, node, &data, FormerData::Kept, report).await?;

        let mut result = self.result_for(&claims, node);
        result.left_out = matches!(source, OpenedSource::Backup(_)).then_some(left_out);
        result.undo = undo(&switched.formers, |copy| self.typed_name(copy, node));
        result.warning = switched.warning.into();
        Ok(result)
    }

    fn result_for(&self, claims: &[ClaimName], node: &str) -> RestoredVolume {
        RestoredVolume {
            claims: Some(claims.iter().map(|claim| claim.name.clone()).collect()),
            names: Some(claims.iter().map(|claim| self.volumes.shown(claim)).collect()),
            ..self.request.result_on(node)
        }
    }

    /// If the source is a deleted volume, removes what is left of it or, after a failure, leaves it
    /// as it was. `volume` is the PersistentVolume that was to get its files. Returns a warning.
    pub(super) async fn release_source(&self, volume: &str, has_succeeded: bool) -> Option<String> {
        let DataSource::Deleted { name, id, .. } = &self.request.source else { return None };
        let namespace = &self.request.claim.namespace;
        let deleted = DeletedVolumes::new(self.volumes);
        let released = Box::pin(deleted.release(namespace, name, id, volume, has_succeeded)).await;
        released.err().map(|error| format!("it is still listed as deleted: {}", error.message))
    }

    /// The name by which a command finds the volume of a snapshot, which is now on `node`.
    fn typed_name(&self, copy: &VolumeCopy, node: &str) -> String {
        let name = self.volumes.shown(&ClaimName::of(copy));
        let has_namesakes = copy.namespace == NAMESPACE_DEFAULT
            && records_named(&self.volumes.view.read(), &name).len() > 1;
        if has_namesakes { format!("{name}@{node}") } else { name }
    }

    /// What the administrator still has to do after a restore on `target`.
    fn advice(&self, volumes: &[ClaimedVolume], target: &str) -> Option<String> {
        let ClaimedVolume { claim, node, .. } = &volumes[0];
        let is_tainted = node != target && Cutover::new(self.volumes).has_off_taint(node);
        let cache = self.volumes.view.read();
        let mut left = sets::other_claims(&cache, claim);
        left.retain(|name| volumes.iter().all(|volume| volume.claim.name != *name));
        let left = Vec::from_iter(left).join(", ");

        joined([
            why_pods_avoid(&cache, target, &claim.namespace, &claim.name)
                .map(|why| format!("the pods cannot start on node {target} yet: {why}")),
            (!left.is_empty()).then(|| {
                format!(
                    "the pods also use {left}, which this command did not restore, so the volumes \
                     may be out of sync"
                )
            }),
            is_tainted.then(|| {
                format!("when node {node} comes back, run `pontoon node activate {node}`")
            }),
        ])
    }
}

/// The commands that restore these snapshots. One command restores a set that is on one node.
fn undo(formers: &[VolumeCopy], typed_name: impl Fn(&VolumeCopy) -> String) -> Vec<Undo> {
    let mut all: Vec<Undo> = Vec::new();
    for copy in formers {
        let mut set = formers.iter().filter(|other| other.name == copy.name);
        let is_whole = set.all(|other| other.source == copy.source);
        if is_whole && all.iter().any(|undo| undo.copy == copy.name) {
            continue;
        }

        let mut command =
            format!("pontoon volume restore {} --snapshot {}", typed_name(copy), copy.name);
        if !is_whole {
            command += " --only";
        }
        if copy.namespace != NAMESPACE_DEFAULT {
            command += &format!(" -n {}", copy.namespace);
        }
        all.push(Undo { copy: copy.name.clone(), command });
    }
    all
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn commands(namespace: &str, formers: &[[&str; 3]]) -> Vec<String> {
        let former = |[claim, name, node]: &[&str; 3]| -> VolumeCopy {
            let copy = json!({
                "name": name, "namespace": namespace, "claim": claim, "purpose": "former",
                "source": node, "created": "2020-01-01T00:00:00Z", "consistent": true,
                "totals": pontoon_tree::CopyTotals::default(),
            });
            serde_json::from_value(copy).unwrap()
        };
        let all = undo(&Vec::from_iter(formers.iter().map(former)), |copy| copy.claim.clone());
        all.into_iter().map(|undo| undo.command.replace("pontoon volume restore ", "")).collect()
    }

    #[test]
    fn the_undo_brings_back_every_volume_of_a_set() {
        let together = [["data", "1", "a"], ["wal", "1", "a"]];
        assert_eq!(commands("shop", &together), ["data --snapshot 1 -n shop"]);

        let apart = [["data", "1", "a"], ["wal", "1", "b"]];
        assert_eq!(
            commands("default", &apart),
            ["data --snapshot 1 --only", "wal --snapshot 1 --only"]
        );

        let replicated = [["data", "1", "a"], ["wal", "2", "a"]];
        assert_eq!(commands("default", &replicated), ["data --snapshot 1", "wal --snapshot 2"]);
    }
}
