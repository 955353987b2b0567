//! The resources that a finding was read from, or that a user may list.

use std::ops::BitOr;

use pontoon_model::resource::{self, Resource};

/// A set of resources.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sight(u128);

impl Sight {
    pub const NONE: Self = Self(0);

    /// One resource. No user's sight covers one that is not built in.
    pub fn of(resource: &Resource) -> Self {
        let position = resource::ALL.iter().position(|one| *one == resource);
        Self(1 << position.unwrap_or(127).min(127))
    }

    pub fn covers(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    pub fn resources(self) -> impl Iterator<Item = &'static Resource> {
        let all = resource::ALL.iter().enumerate();
        all.filter(move |(position, _)| self.0 >> position & 1 == 1).map(|(_, resource)| *resource)
    }

    pub fn has(self, resource: &Resource) -> bool {
        self.covers(Self::of(resource))
    }
}

impl BitOr for Sight {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}
