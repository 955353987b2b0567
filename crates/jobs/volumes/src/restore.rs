//! Restores volumes from copies, a backup or an archive. The volumes of a set are restored
//! together, on a node where their pods can run.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pontoon_admin_types::data::restores::RestoredVolume;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::fencing::is_out_of_service;
use pontoon_controllers::volumes::why_pods_avoid;
use pontoon_model::names::TAINT_OUT_OF_SERVICE;
use pontoon_tree::SourceUser;

use crate::coordinator::{
    ClaimedVolume, ReportStep, TreeTransfer, VolumeCoordinator, new_operation,
};
use crate::copy_rules::{CopyPurpose, VolumeCopy};
use crate::hold::VolumeLocation;
use crate::requests::{ClaimName, IncomingTree, StoredTree, StoredVolumes};
use crate::restore_backup::VolumeBackup;
use crate::sets;

/// What a volume is restored from.
#[derive(Clone, Debug)]
pub enum RestoreSource {
    /// The copy of this name, or the newest one. With `only`, the other claims of its set stay.
    Copy { name: Option<String>, only: bool },
    /// A backup off the cluster. With `only`, the other claims in it stay.
    Backup { backup: Box<VolumeBackup>, only: bool },
    /// An archive that [`VolumeCoordinator::upload`] has unpacked.
    Archive { node: String, operation: String },
}

impl VolumeCoordinator {
    /// Replaces the data of a volume and of the others in its set, on `node` if that is given. The
    /// former data becomes copies.
    pub(crate) async fn restore(
        &self,
        claim: &ClaimName,
        from: RestoreSource,
        node: Option<&str>,
        report: &ReportStep,
    ) -> Result<RestoredVolume, RpcError> {
        let mut volumes = vec![self.find(claim).await?];
        self.check_application(&volumes[0]).await?;
        let mut used_backup = None;
        let (target, operation, copy) = match from {
            RestoreSource::Archive { node, operation } => (node, operation, None),
            RestoreSource::Backup { backup, only } => {
                for other in if only { Vec::new() } else { backup.other_claims() } {
                    volumes.push(self.find(&other).await.map_err(|error| of_set(&error, claim))?);
                }
                let home = self.home_of(&volumes[0]).await?;
                let target = self.choose_target(&volumes, node, &home).await?;
                let (operation, left_out) =
                    self.fetch_backup(&volumes, &backup, &target, report).await?;
                used_backup = Some((backup, left_out));
                (target, operation, None)
            }
            RestoreSource::Copy { name, only } => {
                let (source, copy) = self.choose_copy(claim, name.as_deref(), only).await?;

                for other in copy.set.iter().filter(|_| !only) {
                    let other = ClaimName { name: other.clone(), ..claim.clone() };
                    volumes.push(self.find(&other).await.map_err(|error| of_set(&error, claim))?);
                }
                let target = self.choose_target(&volumes, node, &source).await?;
                let operation = self.fetch(&volumes, (&source, &copy), &target, report).await?;
                (target, operation, Some(copy))
            }
        };
        let holds = self.stop_application(&volumes, report).await?;
        let uncopied = self.copy_replicated(&volumes, report).await;
        report(format!("replacing the data on node {target}"));
        let placed = self.replace(&volumes, &target, &operation).await;
        self.end_holds(&holds, placed).await?;
        self.retire_now(&volumes).await;
        let unreplicated = self.replicate_again(&volumes, report).await;
        let binds = used_backup.as_ref().and_then(|(backup, _)| backup.note_on_binds());
        let warnings = [unreplicated, uncopied, binds, self.warning(&volumes, &target)];
        let mut result = RestoredVolume {
            node: target,
            copy: copy.as_ref().map(|copy| copy.name.clone()).into(),
            copied: copy.as_ref().map(|copy| copy.created).into(),
            claims: Some(volumes.iter().map(|volume| volume.claim.name.clone()).collect()),
            names: Some(volumes.iter().map(|volume| self.shown(&volume.claim)).collect()),
            warning: joined(warnings).into(),
            ..RestoredVolume::default()
        };
        if let Some((backup, left_out)) = used_backup {
            backup.describe_in(&mut result, left_out);
        }
        Ok(result)
    }

    /// The volume's node if that is alive, and else the best other one.
    async fn home_of(&self, volume: &ClaimedVolume) -> Result<String, RpcError> {
        if self.live_nodes().contains(&volume.node) {
            return Ok(volume.node.clone());
        }
        let other = self.node_with_most_space(volume).await;
        other.ok_or_else(|| {
            RpcError::unavailable("no other node is responding; see `pontoon node ls`")
        })
    }

    /// The result for a claim that was restored with its set, after their node was declared off.
    /// `None` for other claims. Restoring it again would undo what was written since.
    pub async fn restored_with_set(&self, claim: &ClaimName) -> Option<RestoredVolume> {
        let volume = self.find(claim).await.ok()?;
        let stored = self.stored_volumes().await;
        let is_evidence = |copy: &&VolumeCopy| {
            ClaimName::of(copy) == *claim
                && !copy.set.is_empty()
                && is_out_of_service(&self.view.read(), &copy.source)
        };
        stored.values().flat_map(|stored| &stored.copies).find(is_evidence)?;
        stored.contains_key(&volume.node).then(|| RestoredVolume {
            node: volume.node,
            already: true,
            ..RestoredVolume::default()
        })
    }

    /// The copy with this name, or the newest one, and its node.
    pub async fn choose_copy(
        &self,
        claim: &ClaimName,
        name: Option<&str>,
        only: bool,
    ) -> Result<(String, VolumeCopy), RpcError> {
        let stored = self.stored_volumes().await;
        let silent = self.live_nodes().into_iter().find(|node| !stored.contains_key(node));
        if let Some(node) = silent.filter(|_| name.is_none()) {
            return Err(RpcError::unavailable(format!(
                "node {node} is not responding, and may have a newer copy; try again, or choose a \
                 copy with --copy (see `pontoon volume ls --copies`)"
            )));
        }
        newest_copy(&stored, claim, name, only).ok_or_else(|| {
            let which = name.map_or_else(String::new, |name| format!(" {name:?}"));
            if newest_copy(&stored, claim, name, true).is_some() {
                return RpcError::conflict(format!(
                    "the copy{which} of {claim} is missing other volumes that would be restored \
                     with it; add --only to restore just this volume"
                ));
            }
            if let Some(former) = newest_former(&stored, claim).filter(|_| name.is_none()) {
                return RpcError::conflict(format!(
                    "{claim} only has copies from before it was moved or restored; to restore the \
                     newest one, use --copy {}",
                    former.name
                ));
            }
            RpcError::not_found(format!(
                "copy{which} of {claim} not found on any reachable node; see `pontoon volume ls \
                 --copies`, or restore a backup with --backup"
            ))
        })
    }

    /// The node that gets the volumes: the one that was asked for, else the one with the other
    /// volumes of their pods, else the one with the copies if the pods can run there, else another.
    async fn choose_target(
        &self,
        volumes: &[ClaimedVolume],
        asked: Option<&str>,
        source: &str,
    ) -> Result<String, RpcError> {
        let check = |node: &str| {
            volumes.iter().try_for_each(|volume| self.check_target(volume, node))?;
            Ok(node.to_owned())
        };
        let beside = self.node_of_named(volumes).or_else(|| self.node_of_other_claims(volumes));
        let first_choice = check(asked.or(beside.as_deref()).unwrap_or(source));
        if first_choice.is_ok() || asked.is_some() {
            return first_choice;
        }
        let own = Some(volumes[0].node.clone()).filter(|node| self.live_nodes().contains(node));
        let mut others = own.into_iter().chain(self.node_with_most_space(&volumes[0]).await);
        others.find_map(|node| check(&node).ok()).map_or(first_choice, Ok)
    }

    /// The live node that has another volume of the pods of these. They can run nowhere else.
    pub(crate) fn node_of_other_claims(&self, volumes: &[ClaimedVolume]) -> Option<String> {
        let live = self.live_nodes();
        let is_other = |name: &String| volumes.iter().all(|volume| volume.claim.name != *name);
        let others = sets::nodes_of_other_claims(&self.view.read(), &volumes[0].claim);
        others
            .into_iter()
            .find(|(name, node)| is_other(name) && live.contains(node))
            .map(|(_, node)| node)
    }

    /// Brings the copies with the name of this one to `target`. Returns the id of the operation.
    async fn fetch(
        &self,
        volumes: &[ClaimedVolume],
        (source, copy): (&str, &VolumeCopy),
        target: &str,
        report: &ReportStep,
    ) -> Result<String, RpcError> {
        let operation = new_operation();
        for ClaimedVolume { claim, .. } in volumes {
            let transfer = TreeTransfer {
                coordinator: self,
                claim,
                tree: StoredTree::Copy(claim.clone(), copy.name.clone()),
                source,
                target,
                incoming: IncomingTree::Volume,
                operation: &operation,
                rate: None,
                report,
            };
            // The first pass checks the free space, and the second one that nothing is missing.
            transfer.run(SourceUser::Running).await?;
            transfer.run(SourceUser::Stopped).await?;
        }
        Ok(operation)
    }

    /// Replaces the data of volumes whose application is stopped.
    pub(crate) async fn replace(
        &self,
        volumes: &[ClaimedVolume],
        node: &str,
        operation: &str,
    ) -> Result<Vec<VolumeLocation>, RpcError> {
        let mut locations = Vec::new();
        for volume in volumes {
            // The scheduler may have placed a pod before it knew of the hold.
            self.evict_pods(volume).await?;
            locations.push(self.place(volume, node, operation.to_owned()).await?);
        }
        Ok(locations)
    }

    /// What the administrator still has to do after a restore on `target`.
    fn warning(&self, volumes: &[ClaimedVolume], target: &str) -> Option<String> {
        let ClaimedVolume { claim, node, .. } = &volumes[0];
        let is_tainted = node != target && self.has_off_taint(node);
        let cache = self.view.read();
        let mut left = sets::other_claims(&cache, claim);
        left.retain(|name| volumes.iter().all(|volume| volume.claim.name != *name));
        let left: Vec<String> = left.into_iter().collect();
        let warnings = [
            why_pods_avoid(&cache, target, &claim.namespace, &claim.name)
                .map(|why| format!("the pods cannot start on node {target} yet: {why}")),
            (!left.is_empty()).then(|| {
                format!("the pods also use {}, which this command did not restore, so the volumes \
                    may be out of sync", left.join(", "))
            }),
            is_tainted.then(|| {
                format!(
                    "no pods run on node {node} until you remove its taint: kubectl taint node {node} {TAINT_OUT_OF_SERVICE}-"
                )
            }),
        ];
        joined(warnings)
    }
}

pub(crate) fn joined(warnings: impl IntoIterator<Item = Option<String>>) -> Option<String> {
    warnings.into_iter().flatten().reduce(|all, warning| format!("{all}; {warning}"))
}

fn of_set(error: &RpcError, claim: &ClaimName) -> RpcError {
    let message = &error.message;
    RpcError::conflict(format!(
        "{message}; that volume was copied together with {claim}. To restore just {claim}, add \
         --only"
    ))
}

/// The newest data that a move or restore of the claim has replaced.
pub(crate) fn newest_former<'s>(
    stored: &'s BTreeMap<String, StoredVolumes>,
    claim: &ClaimName,
) -> Option<&'s VolumeCopy> {
    let copies = stored.values().flat_map(|stored| &stored.copies);
    let former =
        copies.filter(|copy| copy.purpose == CopyPurpose::Former && ClaimName::of(copy) == *claim);
    former.max_by_key(|copy| copy.created)
}

/// The newest copy of a claim, with its node. Unless `only`, the node must have its whole set.
fn newest_copy(
    stored: &BTreeMap<String, StoredVolumes>,
    claim: &ClaimName,
    name: Option<&str>,
    only: bool,
) -> Option<(String, VolumeCopy)> {
    let copies = stored.iter().flat_map(|(node, stored)| {
        let of_claim = stored.copies.iter().filter(|copy| ClaimName::of(copy) == *claim);
        of_claim
            .filter(|copy| only || sets::is_whole(copy, &stored.copies))
            .map(move |copy| (node, copy))
    });
    let wanted = copies.filter(|(_, copy)| match name {
        Some(name) => copy.name == name,
        // Former data is what the last restore has replaced.
        None => copy.purpose != CopyPurpose::Former,
    });
    let now = Timestamp::now();
    // The copy for an archive is of one claim alone.
    let rank = |copy: &VolumeCopy| (only || copy.purpose != CopyPurpose::Backup, copy.recency(now));
    let (node, copy) = wanted.max_by_key(|(_, copy)| rank(copy))?;
    Some((node.clone(), copy.clone()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_newest_whole_set_is_chosen() {
        let copy = |claim: &str, other: &str, hour: u8| -> VolumeCopy {
            let copy = json!({
                "name": hour.to_string(), "namespace": "n", "claim": claim, "set": [other],
                "purpose": "schedule", "source": "a", "created": format!("2020-01-01T0{hour}:00:00Z"),
                "consistent": true, "totals": pontoon_tree::CopyTotals::default(),
            });
            serde_json::from_value(copy).unwrap()
        };
        let copies = vec![copy("data", "wal", 1), copy("wal", "data", 1), copy("data", "wal", 2)];
        let stored =
            [("b".to_owned(), StoredVolumes { copies, ..StoredVolumes::default() })].into();
        let data = ClaimName { namespace: "n".to_owned(), name: "data".to_owned() };
        let chosen =
            |name, only| newest_copy(&stored, &data, name, only).map(|(_, copy)| copy.name);
        assert_eq!(chosen(None, false).as_deref(), Some("1"));
        assert_eq!(chosen(None, true).as_deref(), Some("2"));
        assert_eq!(chosen(Some("2"), false), None);
    }
}
