//! Decides which images a node may delete, and in which order. Pure.

use std::collections::{HashMap, HashSet};

use pontoon_image::headroom::Urgency;
use pontoon_image::{Digest, ImageNeeds, ImageReference};

/// What deleting an image costs, cheapest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Loss {
    /// A pulled image that nothing refers to.
    Unused,
    /// A pulled image that the cluster requires. A failover may need it, so it goes only to make
    /// room for a write, and only if another node keeps a copy.
    SpareCopy,
    /// A rollback to an old version will need the registry. Has the image's rank.
    OldPull(usize),
    /// A rollback to an old version becomes impossible.
    OldBuild(usize),
    /// A pulled image, while no manager can tell whether it is required.
    Unknown,
}

impl Loss {
    /// Whether a rollback could make the image required again.
    pub(super) fn is_old_version(self) -> bool {
        matches!(self, Self::OldPull(_) | Self::OldBuild(_))
    }

    /// The lowest urgency that justifies the loss.
    pub(super) fn urgency(self) -> Urgency {
        match self {
            Self::Unused => Urgency::Routine,
            Self::SpareCopy | Self::OldPull(_) | Self::OldBuild(_) => Urgency::Write,
            Self::Unknown => Urgency::Emergency,
        }
    }
}

#[derive(Clone, Copy)]
pub(super) enum Provenance {
    Registry,
    StackBuild,
    /// Loaded, pushed, tagged or built by a user, or built into Pontoon.
    User,
}

/// The cluster's needs by digest, because one image can have many names.
pub(super) struct LocalNeeds {
    required: HashSet<Digest>,
    ranks: HashMap<Digest, usize>,
}

impl LocalNeeds {
    /// `resolve` finds an image on this node.
    pub(super) fn new(
        needs: &ImageNeeds,
        resolve: impl Fn(&ImageReference) -> Option<Digest>,
    ) -> Self {
        Self {
            required: needs.required.iter().filter_map(&resolve).collect(),
            ranks: needs.retained.iter().filter_map(&resolve).zip(0..).collect(),
        }
    }
}

/// The cost of deleting an image that no container on this node uses. `None` if it must stay.
pub(super) fn loss(
    provenance: Provenance,
    digest: &Digest,
    needs: Option<&LocalNeeds>,
) -> Option<Loss> {
    let is_required = needs.map(|needs| needs.required.contains(digest));
    let rank = needs.and_then(|needs| needs.ranks.get(digest).copied());
    match (provenance, is_required) {
        (Provenance::Registry, None) => Some(Loss::Unknown),
        (Provenance::Registry, Some(true)) => Some(Loss::SpareCopy),
        (Provenance::Registry, Some(false)) => Some(rank.map_or(Loss::Unused, Loss::OldPull)),
        // A build without a rank is still waiting for its deployment.
        (Provenance::StackBuild, Some(false)) => rank.map(Loss::OldBuild),
        (Provenance::StackBuild | Provenance::User, _) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_build_goes_only_if_a_manager_lists_it_as_old() {
        let name = |text: &str| text.parse::<ImageReference>().unwrap();
        // All tags of a repository are the same image here.
        let digest = |name: &ImageReference| Digest::of(name.name().as_bytes());
        let needs = ImageNeeds {
            required: [name("live:2")].into(),
            retained: vec![name("old:1"), name("live:1")],
        };
        let needs = LocalNeeds::new(&needs, |name| Some(digest(name)));
        let losses = |provenance, needs| {
            ["live:1", "old:1", "new:1"].map(|text| loss(provenance, &digest(&name(text)), needs))
        };

        assert_eq!(
            losses(Provenance::StackBuild, Some(&needs)),
            [None, Some(Loss::OldBuild(0)), None]
        );
        assert_eq!(losses(Provenance::StackBuild, None), [None; 3]);
        assert_eq!(losses(Provenance::User, Some(&needs)), [None; 3]);
        assert_eq!(
            losses(Provenance::Registry, Some(&needs)),
            [Loss::SpareCopy, Loss::OldPull(0), Loss::Unused].map(Some)
        );
        assert_eq!(losses(Provenance::Registry, None), [Some(Loss::Unknown); 3]);
    }
}
