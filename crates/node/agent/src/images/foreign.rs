//! The images that have no version for this node's platform. The node reports their names, and the
//! scheduler keeps their pods away from it. A restart of the daemon forgets them.

use std::collections::VecDeque;

use parking_lot::{Mutex, MutexGuard};
use pontoon_image::Digest;

/// The most names; a further one replaces the oldest.
const NAMES_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 500;

/// Images by the names that pods have for them, each with the digest that was loaded for the
/// cluster under that name at the time.
#[derive(Default)]
pub(crate) struct ForeignImages(Mutex<VecDeque<(String, Option<Digest>)>>);

impl ForeignImages {
    pub(super) fn add(&self, name: &str, loaded: Option<Digest>) {
        if name.len() > NAME_BYTES_MAX {
            return;
        }
        let mut images = self.lock();
        images.retain(|(other, _)| other != name);
        images.truncate(NAMES_MAX - 1);
        images.push_front((name.to_owned(), loaded));
    }

    /// Forgets those for which `is_current` is false, and returns the other names, sorted.
    pub(super) fn retain(&self, is_current: impl Fn(&str, Option<Digest>) -> bool) -> Vec<String> {
        let mut images = self.lock();
        images.retain(|(name, loaded)| is_current(name, *loaded));
        let mut names: Vec<String> = images.iter().map(|(name, _)| name.clone()).collect();
        names.sort();
        names
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<(String, Option<Digest>)>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_names_are_kept() {
        let images = ForeignImages::default();
        for number in (0..NAMES_MAX).chain([0, NAMES_MAX]) {
            images.add(&format!("{number:03}"), None);
        }
        images.add(&"0".repeat(NAME_BYTES_MAX + 1), None);

        let names = images.retain(|_, _| true);
        assert_eq!(names.len(), NAMES_MAX);
        assert_eq!(names[..2], ["000", "002"]);
    }
}
