//! Finds the blobs that snapshots need, and the trees that lack one. Each tree is read once.

use std::collections::{HashMap, HashSet};

use rustic_core::Id;
use rustic_core::repofile::BlobType;
use serde::Deserialize;

use crate::blobs::Blobs;
use crate::error::{Result, unless_damaged};
use crate::index::BlobKey;

/// A tree, with only its references to other blobs.
#[derive(Deserialize)]
struct Tree {
    nodes: Option<Vec<References>>,
}

#[derive(Deserialize)]
struct References {
    content: Option<Vec<Id>>,
    subtree: Option<Id>,
}

#[derive(Default)]
pub(super) struct Usage {
    /// Also those that are missing.
    pub(super) used: HashSet<BlobKey>,
    /// The trees that are lost, or lack a blob at any depth.
    pub(super) incomplete: HashSet<Id>,
    /// The packs that should have had a lost tree.
    pub(super) suspects: HashSet<Id>,
}

impl Usage {
    pub(super) fn of(blobs: &Blobs<'_>, roots: impl Iterator<Item = Id>) -> Result<Self> {
        let (mut usage, mut pending) = (Self::default(), Vec::from_iter(roots));
        let (mut parents, mut lacking) = (HashMap::<Id, Vec<Id>>::new(), Vec::new());
        while let Some(tree) = pending.pop() {
            blobs.session.halt().check()?;
            if !usage.used.insert((BlobType::Tree, tree)) {
                continue;
            }

            let is_whole = usage.visit(blobs, tree, |subtree| {
                parents.entry(subtree).or_default().push(tree);
                pending.push(subtree);
            })?;
            lacking.extend((!is_whole).then_some(tree));
        }

        while let Some(tree) = lacking.pop() {
            usage.incomplete.insert(tree);
            lacking.extend(parents.remove(&tree).unwrap_or_default());
        }
        Ok(usage)
    }

    /// Returns whether the tree can be read, and the index has all data of its own files.
    fn visit(&mut self, blobs: &Blobs<'_>, id: Id, mut descend: impl FnMut(Id)) -> Result<bool> {
        let (index, json) = (&blobs.index, unless_damaged(blobs.read(BlobType::Tree, id))?);
        let Some(tree) = json.and_then(|json| serde_json::from_slice::<Tree>(&json).ok()) else {
            let copies = index.copies(BlobType::Tree, id);
            self.suspects.extend(copies.iter().map(|copy| index.pack_of(copy)));
            return Ok(false);
        };

        let mut is_whole = true;
        for References { content, subtree } in tree.nodes.into_iter().flatten() {
            for blob in content.into_iter().flatten() {
                self.used.insert((BlobType::Data, blob));
                is_whole &= index.has(BlobType::Data, blob);
            }
            subtree.into_iter().for_each(&mut descend);
        }
        Ok(is_whole)
    }
}
