//! What the cluster still needs images for. Managers compute it, and garbage collectors follow it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::digest::Digest;
use crate::reference::ImageReference;

/// Images by the names that workloads and stacks use for them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageNeeds {
    /// The cluster must keep these, however full its disks are.
    pub required: BTreeSet<ImageReference>,
    /// The images of older stack versions, which go when space is short. Cheapest loss first.
    pub retained: Vec<ImageReference>,
}

impl ImageNeeds {
    /// Whether either list has the build with this name and digest.
    #[must_use]
    pub fn includes(&self, build: &ImageReference, digest: &Digest) -> bool {
        self.required.iter().chain(&self.retained).any(|name| {
            name == build || (name.digest() == Some(digest) && name.name() == build.name())
        })
    }
}
