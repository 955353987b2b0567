//! Forgets snapshots, prunes, checks and repairs.
//!
//! Whoever saves a backup can add any pack or index file, so an index is only a claim. No job here
//! gives up a copy of a needed blob before it has read another copy, or written one.

mod catalog;
mod plan;
mod prune;
mod rewrite;
mod survey;
mod usage;

use std::collections::HashSet;
use std::sync::Arc;

use rustic_core::Id;

use self::catalog::{Pack, Verdict};
pub(crate) use self::prune::prune;
use self::survey::Survey;
use crate::error::{Error, Reason, Result, shortened};
use crate::lock::{Access, Lock};
use crate::requests::Subset;
use crate::results::{Checked, Phase};
use crate::session::Session;
use crate::store::Kind;

pub(crate) fn forget(session: &Arc<Session>, snapshots: &[String]) -> Result<()> {
    let ids = snapshots.iter().map(|text| parse_id(text, "snapshot"));
    let ids = ids.collect::<Result<Vec<_>>>()?;

    // The lock only spares a running prune or `restic check` a snapshot that vanishes.
    let _lock = Lock::acquire_if_possible(session)?;
    ids.into_iter().try_for_each(|id| session.store.remove(Kind::Snapshot, id))
}

pub(crate) fn check(session: &Arc<Session>, data: Option<Subset>) -> Result<Checked> {
    if data.is_some_and(|subset| subset.of == 0) {
        return Err(Error::new(Reason::Invalid, "the data cannot be checked in 0 parts"));
    }
    let is_due = |pack: Id| data.is_some_and(|Subset { part, of }| pack.as_u32() % of == part % of);

    let _lock = Lock::acquire_if_possible(session)?;
    session.meter.begin(Phase::Checking, None);
    let Survey { catalog, snapshots, damaged, .. } = Survey::take(session, is_due)?;

    let bad_packs = catalog.packs.iter().filter(|pack| pack.is_misindexed);
    Ok(Checked {
        snapshots: snapshots.len() as u64,
        size: catalog.size(),
        read: session.meter.bytes(),
        bad_packs: bad_packs.map(|pack| pack.id.to_hex().as_str().to_owned()).collect(),
        faults: catalog.faults,
        damaged,
    })
}

/// Makes the index name only what is intact. Removes no pack and no snapshot, so a later repair
/// finds whatever has come back.
pub(crate) fn repair(session: &Arc<Session>, bad_packs: &[String]) -> Result<()> {
    let suspects = bad_packs.iter().map(|text| parse_id(text, "pack"));
    let suspects = suspects.collect::<Result<HashSet<_>>>()?;

    let lock = Lock::acquire(session, Access::Exclusive)?;
    session.meter.begin(Phase::Repairing, None);
    let survey = Survey::take(session, |pack| suspects.contains(&pack))?;

    let is_kept = |pack: &Pack| {
        let is_used = pack.blobs.iter().any(|blob| survey.used.contains(&blob.key()));
        pack.verdict != Verdict::Broken && (pack.is_indexed || is_used)
    };
    let kept: Vec<bool> = survey.catalog.packs.iter().map(is_kept).collect();
    rewrite::keep_only(session, &lock.fence, &survey, &kept)
}

fn parse_id(text: &str, kind: &str) -> Result<Id> {
    let message = || format!("{} is not the whole id of a {kind}", shortened(text));
    text.parse().map_err(|_| Error::new(Reason::Invalid, message()))
}
