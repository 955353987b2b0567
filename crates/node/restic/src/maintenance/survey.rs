//! One view of a whole repository. What is added to it later has no part in any decision.

use std::collections::HashSet;

use jiff::Timestamp;
use rustic_core::Id;
use serde::Deserialize;

use super::catalog::{Catalog, Pack};
use super::usage::Usage;
use crate::blobs::Blobs;
use crate::error::{Reason, Result};
use crate::index::{BlobKey, IndexedBlob};
use crate::results::DamagedSnapshot;
use crate::session::{Damage, Session};
use crate::store::Kind;
use crate::trees::find_node;

/// No more of a snapshot than is needed, so that the fields of other programs do not count as
/// damage.
#[derive(Deserialize)]
struct Root {
    tree: Id,
    paths: Option<Vec<String>>,
}

pub(super) struct Survey<'a> {
    pub(super) catalog: Catalog,
    /// The blobs of the catalog.
    pub(super) blobs: Blobs<'a>,
    pub(super) used: HashSet<BlobKey>,
    /// The snapshots whose files were read.
    pub(super) snapshots: HashSet<Id>,
    pub(super) unreadable_snapshots: Vec<Id>,
    /// The snapshots that no repair makes whole, with the unreadable ones.
    pub(super) damaged: Vec<DamagedSnapshot>,
}

impl<'a> Survey<'a> {
    /// Reads the packs that are due, and all that are in doubt.
    pub(super) fn take(session: &'a Session, is_due: impl Fn(Id) -> bool) -> Result<Self> {
        // Snapshots, index and packs are listed in the opposite order of their writing, so a
        // running backup does not look like damage.
        let mut files = Vec::<(Id, Root)>::new();
        let unreadable_snapshots =
            session.load_all(Kind::Snapshot, Damage::Find, |id, file| files.push((id, file)))?;
        let mut catalog = Catalog::load(session)?;
        let is_chosen = |pack: &Pack| pack.is_misindexed || (pack.is_indexed && is_due(pack.id));
        catalog.examine(session, is_chosen)?;

        // What is missing may be in a pack that no index names. Each round reads another pack.
        let (blobs, usage) = loop {
            let blobs = Blobs::new(session, catalog.index());
            let usage = Usage::of(&blobs, files.iter().map(|(_, file)| file.tree))?;
            let has_loss = !catalog.unreadable.is_empty() || !usage.incomplete.is_empty();
            let is_in_doubt =
                |pack: &Pack| usage.suspects.contains(&pack.id) || (has_loss && !pack.is_indexed);
            if !catalog.examine(session, is_in_doubt)? {
                break (blobs, usage);
            }
        };
        catalog.faults.extend(unindexed_needs(&catalog.packs, &blobs, &usage.used));

        let describe = |id: &Id, paths| DamagedSnapshot { id: id.to_hex().as_str().into(), paths };
        let mut damaged = Vec::new();
        for (id, file) in files.iter().filter(|(_, file)| usage.incomplete.contains(&file.tree)) {
            damaged.push(describe(id, incomplete_paths(&blobs, file, &usage)?));
        }
        damaged.extend(unreadable_snapshots.iter().map(|id| describe(id, Vec::new())));

        let snapshots = files.iter().map(|(id, _)| *id).collect();
        Ok(Self { catalog, blobs, used: usage.used, snapshots, unreadable_snapshots, damaged })
    }
}

/// A fault for each pack that has a needed blob which no index file names.
fn unindexed_needs(packs: &[Pack], blobs: &Blobs<'_>, used: &HashSet<BlobKey>) -> Vec<String> {
    let is_needed = |blob: &IndexedBlob| {
        let mut copies = blobs.index.copies(blob.kind, blob.id).iter();
        used.contains(&blob.key()) && !copies.any(|copy| packs[copy.pack as usize].is_indexed)
    };
    let needed = packs.iter().filter(|pack| !pack.is_indexed && pack.blobs.iter().any(is_needed));
    needed.map(|pack| format!("the index lacks the pack {}", pack.id)).collect()
}

fn incomplete_paths(blobs: &Blobs<'_>, file: &Root, usage: &Usage) -> Result<Vec<String>> {
    let mut paths = Vec::new();
    for path in file.paths.iter().flatten() {
        let is_whole = match find_node(blobs, file.tree, Timestamp::UNIX_EPOCH, path) {
            Ok(node) => node.subtree.is_some_and(|tree| !usage.incomplete.contains(&tree)),
            Err(error) if matches!(error.reason, Reason::Damaged | Reason::NotFound) => false,
            Err(error) => return Err(error),
        };
        paths.extend((!is_whole).then(|| path.clone()));
    }
    Ok(paths)
}
