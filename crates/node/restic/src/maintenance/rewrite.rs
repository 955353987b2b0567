//! Takes packs out of the index. New packs and index files are written before any old index file
//! goes, so the work can end anywhere.

use std::collections::HashSet;
use std::sync::Arc;

use rustic_core::repofile::BlobType;

use super::catalog::{Catalog, IndexSummary};
use super::survey::Survey;
use crate::blobs::runs;
use crate::error::{Reason, Result};
use crate::index::{Index, IndexFile, IndexedBlob, IndexedPack};
use crate::lock::Fence;
use crate::packer::{INDEX_BLOBS, Packer};
use crate::parallel::{map_ordered, workers};
use crate::session::Session;
use crate::store::Kind;

/// Afterwards the index names the packs that are `kept`, and new packs with what is needed of the
/// others.
pub(super) fn keep_only(
    session: &Arc<Session>,
    fence: &Fence,
    survey: &Survey<'_>,
    kept: &[bool],
) -> Result<()> {
    let empty = Index::default();
    let packer = Packer::new(session, fence, &empty);
    let dropped = (0..kept.len()).filter(|number| !kept[*number]).map(Ok);
    let rescue = |number| rescue(survey, kept, number, &packer);

    let rescued = map_ordered(session.halt(), workers(), dropped, rescue, Ok);
    rescued.and_then(|()| packer.finish()).inspect_err(|error| {
        if error.reason == Reason::Full {
            packer.give_room_back();
        }
    })?;
    replace_index(session, fence, &survey.catalog, kept)
}

/// Saves the needed blobs of a pack again, but for those that a kept pack proves to have.
fn rescue(survey: &Survey<'_>, kept: &[bool], number: usize, packer: &Packer<'_>) -> Result<()> {
    let (blobs, pack) = (&survey.blobs, &survey.catalog.packs[number]);
    let mut needed = Vec::new();
    for blob in pack.blobs.iter().filter(|blob| survey.used.contains(&blob.key())) {
        if has_kept_copy(survey, kept, blob)? {
            continue;
        }
        if blob.kind == BlobType::Tree {
            // The survey has already downloaded it.
            packer.save(blob.kind, blob.id, &blobs.read(blob.kind, blob.id)?)?;
            blobs.session.meter.add(0, blob.length.into());
        } else {
            needed.extend(blob.location(number, pack.size).map(|at| (blob.kind, at)));
        }
    }

    for run in runs(&needed, |(_, at)| *at) {
        let span = blobs.fetch(run.iter().map(|(_, at)| *at))?;
        for (kind, at) in run {
            packer.save(*kind, at.id, &span.read(*kind, at)?)?;
            blobs.session.meter.add(0, at.length.into());
        }
    }
    Ok(())
}

fn has_kept_copy(survey: &Survey<'_>, kept: &[bool], blob: &IndexedBlob) -> Result<bool> {
    let copies = survey.blobs.index.copies(blob.kind, blob.id).iter();
    let copies = copies.filter(|copy| kept[copy.pack as usize]);
    Ok(survey.blobs.first_intact(blob.kind, copies)?.is_some())
}

fn replace_index(session: &Session, fence: &Fence, catalog: &Catalog, kept: &[bool]) -> Result<()> {
    let mut unlisted: HashSet<usize> = (0..kept.len()).filter(|number| kept[*number]).collect();
    let mut outdated = Vec::new();
    for file in &catalog.files {
        match lasting_packs(catalog, file).filter(|packs| packs.is_subset(&unlisted)) {
            Some(packs) => unlisted.retain(|number| !packs.contains(number)),
            None => outdated.push(file.id),
        }
    }

    let (mut numbers, mut packs, mut count) = (unlisted.into_iter().peekable(), Vec::new(), 0);
    while let Some(pack) = numbers.next().map(|number| &catalog.packs[number]) {
        packs.push(IndexedPack { id: pack.id, blobs: pack.blobs.clone() });
        count += pack.blobs.len();
        if count >= INDEX_BLOBS || numbers.peek().is_none() {
            let (id, content) = session.encode(&IndexFile::of(std::mem::take(&mut packs)))?;
            fence.publish(Kind::Index, id, &content)?;
            count = 0;
        }
    }

    outdated.into_iter().try_for_each(|id| fence.withdraw(Kind::Index, id))?;
    fence.check()?;
    catalog.unreadable.iter().try_for_each(|id| session.store.remove(Kind::Index, *id))
}

/// The numbers of a file's packs; `None` if the file is wrong, or is better merged with others.
fn lasting_packs(catalog: &Catalog, file: &IndexSummary) -> Option<HashSet<usize>> {
    let numbers = file.packs.iter().map(|id| catalog.number_of(*id));
    let numbers: HashSet<usize> = numbers.collect::<Option<_>>()?;
    let packs = || numbers.iter().map(|number| &catalog.packs[*number]);

    let is_right = file.is_plain
        && numbers.len() == file.packs.len()
        && !packs().any(|pack| pack.is_misindexed);
    let is_small = packs().map(|pack| pack.blobs.len()).sum::<usize>() < INDEX_BLOBS / 2;
    (is_right && (!is_small || catalog.files.len() == 1)).then_some(numbers)
}
