//! Chooses the snapshot to restore a volume from.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::requests::StoredVolumes;
use pontoon_data_wire::{ClaimName, CopyPurpose, VolumeCopy};

use super::Snapshots;
use crate::sets;

impl Snapshots<'_> {
    /// The copy with this name, or the newest one, and its node.
    pub async fn choose_copy(
        self,
        claim: &ClaimName,
        name: Option<&str>,
        only: bool,
    ) -> Result<(String, VolumeCopy), RpcError> {
        let stored = self.stored_for_choice(name).await?;
        let (node, copy) = named_copy(&stored, claim, name, only, Timestamp::now())?;
        Ok((node.to_owned(), copy.clone()))
    }

    /// What the live nodes store. Unless the user has named a copy, all of them must respond.
    pub(crate) async fn stored_for_choice(
        self,
        name: Option<&str>,
    ) -> Result<BTreeMap<String, StoredVolumes>, RpcError> {
        let stored = self.coordinator.stored_volumes().await;
        let silent =
            self.coordinator.live_nodes().into_iter().find(|node| !stored.contains_key(node));
        match silent.filter(|_| name.is_none()) {
            None => Ok(stored),
            Some(node) => Err(RpcError::unavailable(format!(
                "node {node} is not responding, and may have a newer snapshot; try again, or \
                 choose one with --snapshot NAME (see `pontoon volume ls --snapshots`)"
            ))),
        }
    }
}

/// The copy with this name, or the newest one, and its node.
pub(crate) fn named_copy<'s>(
    stored: &'s BTreeMap<String, StoredVolumes>,
    claim: &ClaimName,
    name: Option<&str>,
    only: bool,
    now: Timestamp,
) -> Result<(&'s str, &'s VolumeCopy), RpcError> {
    newest_copy(stored, claim, name, only, now).ok_or_else(|| {
        let which = name.map_or_else(String::new, |name| format!(" {name:?}"));
        if newest_copy(stored, claim, name, true, now).is_some() {
            return RpcError::conflict(format!(
                "the snapshot{which} of {claim} is missing other volumes that would be restored \
                 with it; add --only to restore just this volume"
            ));
        }
        if let Some(former) = newest_former(stored, claim).filter(|_| name.is_none()) {
            return RpcError::conflict(format!(
                "{claim} only has snapshots from before it was moved or restored; to restore the \
                 newest one, use --snapshot {}",
                former.name
            ));
        }
        RpcError::not_found(format!(
            "snapshot{which} of {claim} not found on any reachable node; see `pontoon volume ls \
             --snapshots`, or restore a backup with --backup"
        ))
    })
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
fn newest_copy<'s>(
    stored: &'s BTreeMap<String, StoredVolumes>,
    claim: &ClaimName,
    name: Option<&str>,
    only: bool,
    now: Timestamp,
) -> Option<(&'s str, &'s VolumeCopy)> {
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
    // The copy for an archive is of one claim alone.
    let rank = |copy: &VolumeCopy| (only || copy.purpose != CopyPurpose::Backup, copy.recency(now));
    let (node, copy) = wanted.max_by_key(|(_, copy)| rank(copy))?;
    Some((node.as_str(), copy))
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
        let chosen = |name, only| {
            newest_copy(&stored, &data, name, only, Timestamp::MAX)
                .map(|(_, copy)| copy.name.clone())
        };
        assert_eq!(chosen(None, false).as_deref(), Some("1"));
        assert_eq!(chosen(None, true).as_deref(), Some("2"));
        assert_eq!(chosen(Some("2"), false), None);
    }
}
