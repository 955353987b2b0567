//! Removes the data that no snapshot needs.
//!
//! A snapshot that the target fails to list looks forgotten, and its data looks unused. So a prune
//! never relies on one listing.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use rustic_core::Id;
use sha2::{Digest, Sha256};

use super::catalog::Pack;
use super::survey::Survey;
use super::{plan, rewrite};
use crate::error::{Error, Reason, Result};
use crate::index::BlobKey;
use crate::lock::{Access, Lock};
use crate::results::{DamagedSnapshot, PackMark, Phase, Pruned, split_snapshot_id};
use crate::session::Session;
use crate::store::{Kind, Store};

/// The most marks that the caller has to store. Further packs wait for a later prune.
const MARKS_MAX: usize = 20_000;

/// Removes unused packs, and rewrites up to `repack_bytes` from those that are partly used.
pub(crate) fn prune(session: &Arc<Session>, repack_bytes: u64) -> Result<Pruned> {
    let lock = Lock::acquire(session, Access::Exclusive)?;
    let store = &session.store;
    session.meter.begin(Phase::Pruning, None);
    let survey = Survey::take(session, |_| false)?;
    refuse_new_damage(&survey, &store.settings.accepted_damage)?;
    refuse_missing_snapshots(&survey, store)?;

    let packs = &survey.catalog.packs;
    let removable = store.settings.removable_packs.as_ref();
    let may_remove =
        |pack: &Pack| removable.is_none_or(|all| all.contains(&mark(pack, &survey.used)));

    // Had the lock been lost, the packs of a running backup would look abandoned. They go first,
    // because a full target needs their room.
    lock.fence.check()?;
    let is_abandoned = |pack: &Pack| !pack.is_indexed && pack.blobs.is_empty();
    for pack in packs.iter().filter(|pack| is_abandoned(pack) && may_remove(pack)) {
        store.remove(Kind::Pack, pack.id)?;
    }

    let full_size = store.settings.pack_bytes;
    let kept = plan::kept_packs(packs, &survey.used, repack_bytes, full_size, may_remove);
    rewrite::keep_only(session, &lock.fence, &survey, &kept)?;

    // No index names these packs any more, so no later backup can come to need them.
    let worth_keeping = plan::kept_packs(packs, &survey.used, u64::MAX, full_size, |_| true);
    let mut marked = BTreeSet::new();
    for (number, pack) in packs.iter().enumerate() {
        let stays = kept[number] || !may_remove(pack);
        if !stays && !is_abandoned(pack) {
            store.remove(Kind::Pack, pack.id)?;
        } else if stays && !worth_keeping[number] && marked.len() < MARKS_MAX {
            marked.insert(mark(pack, &survey.used));
        }
    }
    survey.unreadable_snapshots.iter().try_for_each(|id| store.remove(Kind::Snapshot, *id))?;
    store.retry(|storage| storage.sweep())?;

    let size = store.list(Kind::Pack)?.iter().map(|(_, pack)| pack.size).sum();
    Ok(Pruned { freed: survey.catalog.size().saturating_sub(size), size, marked })
}

/// The mark covers the used blobs, because rewriting a pack drops all of its other blobs.
fn mark(pack: &Pack, used: &HashSet<BlobKey>) -> PackMark {
    let mut hasher = Sha256::new_with_prefix(pack.id.to_hex().as_str());
    for blob in pack.blobs.iter().filter(|blob| used.contains(&blob.key())) {
        hasher.update(blob.offset.to_le_bytes());
    }
    let digest = hasher.finalize();
    PackMark(u64::from_le_bytes(std::array::from_fn(|position| digest[position])))
}

fn refuse_missing_snapshots(survey: &Survey<'_>, store: &Store) -> Result<()> {
    for snapshot in &store.settings.required_snapshots {
        let id = split_snapshot_id(snapshot).0.parse::<Id>();
        if !id.is_ok_and(|id| survey.snapshots.contains(&id)) {
            return Err(Error::damaged(format!(
                "the snapshot {snapshot:.8} is missing or unreadable"
            )));
        }
    }

    // The caller knows neither other programs' snapshots, nor one that was written just now.
    let is_known =
        |id: &Id| survey.snapshots.contains(id) || survey.unreadable_snapshots.contains(id);
    if store.list(Kind::Snapshot)?.iter().all(|(id, _)| is_known(id)) {
        return Ok(());
    }
    let message = "the target has returned two different lists of snapshots; try again later";
    Err(Error::new(Reason::Unreachable, message))
}

/// The files below a lost directory look unused, and the directory may yet come back.
fn refuse_new_damage(survey: &Survey<'_>, accepted: &[String]) -> Result<()> {
    let is_new = |snapshot: &&DamagedSnapshot| !accepted.contains(&snapshot.id);
    let snapshot = survey.damaged.iter().find(is_new);
    let loss = snapshot.map(|snapshot| format!("the snapshot {:.8} is incomplete", snapshot.id));

    let finding = survey.catalog.faults.first().cloned().or(loss);
    finding.map_or(Ok(()), |finding| Err(Error::damaged(finding)))
}
