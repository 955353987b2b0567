//! Decides when the copies of each image are checked. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pontoon_backoff::Schedule;
use pontoon_distribution::deployed::{COPIES, DeployedImage};
use pontoon_image::ImageReference;
use tokio::time::Instant;

/// How often complete copies are counted again. A node deletes its copy when its disk is full.
const CHECK_INTERVAL: Duration = Duration::from_mins(10);
const RETRIES: Schedule = Schedule::new(Duration::from_secs(2), CHECK_INTERVAL);
/// How long a node can be down before its copies are replaced. A reboot is shorter.
const DOWNTIME_MAX: Duration = Duration::from_secs(90);

struct Entry {
    image: DeployedImage,
    holders: Vec<String>,
    due: Instant,
    failures: u32,
    is_running: bool,
}

#[derive(Default)]
pub(super) struct CopySchedule {
    /// By namespace and name.
    entries: BTreeMap<(String, ImageReference), Entry>,
    nodes: BTreeSet<String>,
}

fn key(image: &DeployedImage) -> (String, ImageReference) {
    (image.namespace.clone(), image.name.clone())
}

impl CopySchedule {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// New images are due now. So are tags with a new digest, and incomplete images that changed.
    pub(super) fn set_images(&mut self, images: Vec<DeployedImage>, now: Instant) {
        let mut former = std::mem::take(&mut self.entries);
        for image in images {
            let entry = match former.remove(&key(&image)) {
                Some(mut entry) => {
                    let has_new_digest =
                        image.running.is_some() && image.running != entry.image.running;
                    if has_new_digest || (entry.holders.len() < COPIES && image != entry.image) {
                        entry.due = now;
                    }
                    Entry { image, ..entry }
                }
                None => {
                    Entry { image, holders: Vec::new(), due: now, failures: 0, is_running: false }
                }
            };
            self.entries.insert(key(&entry.image), entry);
        }
    }

    /// Sets the live nodes.
    pub(super) fn set_nodes(&mut self, nodes: BTreeSet<String>, now: Instant) {
        if nodes == self.nodes {
            return;
        }
        let has_new_node = !nodes.is_subset(&self.nodes);
        for entry in self.entries.values_mut() {
            if has_new_node && entry.holders.len() < COPIES {
                entry.due = now;
                entry.failures = 0;
            } else if !entry.holders.iter().all(|holder| nodes.contains(holder)) {
                entry.due = entry.due.min(now + DOWNTIME_MAX);
            }
        }
        self.nodes = nodes;
    }

    pub(super) fn make_all_due(&mut self, now: Instant) {
        self.entries.values_mut().for_each(|entry| entry.due = now);
    }

    /// Up to `limit` images to check now. Report each one with [`Self::finished`].
    pub(super) fn take_due(&mut self, now: Instant, limit: usize) -> Vec<DeployedImage> {
        let due = self.entries.values_mut().filter(|entry| !entry.is_running && entry.due <= now);
        let start = |entry: &mut Entry| {
            entry.is_running = true;
            // Set here, so that a change during the check can still bring it forward.
            entry.due = now + CHECK_INTERVAL;
            entry.image.clone()
        };
        due.take(limit).map(start).collect()
    }

    pub(super) fn finished(&mut self, image: &DeployedImage, holders: Vec<String>, now: Instant) {
        let Some(entry) = self.entries.get_mut(&key(image)) else { return };
        entry.is_running = false;
        entry.holders = holders;
        if entry.holders.len() >= COPIES.min(self.nodes.len()) {
            entry.failures = 0;
        } else {
            entry.due = entry.due.min(now + RETRIES.delay(entry.failures));
            entry.failures = entry.failures.saturating_add(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use pontoon_image::{Digest, Keychain};

    use super::*;

    fn web(digest: &str) -> DeployedImage {
        DeployedImage {
            namespace: "default".to_owned(),
            name: "r.example/web:1".parse().unwrap(),
            running: Some(Digest::of(digest.as_bytes())),
            nodes: names("a"),
            is_scheduled: false,
            keychain: Keychain::default(),
        }
    }

    /// Each letter is a node.
    fn names<C: FromIterator<String>>(letters: &str) -> C {
        letters.chars().map(String::from).collect()
    }

    struct Leader {
        schedule: CopySchedule,
        now: Instant,
    }

    impl Leader {
        fn new(nodes: &str) -> Self {
            let mut leader = Self { schedule: CopySchedule::default(), now: Instant::now() };
            leader.schedule.set_images(vec![web("first")], leader.now);
            leader.schedule.set_nodes(names(nodes), leader.now);
            leader
        }

        /// Waits for the next check, which finds these holders. Returns the seconds until then.
        fn check(&mut self, holders: &str) -> u64 {
            for seconds in 0..=CHECK_INTERVAL.as_secs() {
                if let Some(image) = self.schedule.take_due(self.now, 1).pop() {
                    self.schedule.finished(&image, names(holders), self.now);
                    return seconds;
                }
                self.now += Duration::from_secs(1);
            }
            unreachable!("every image is checked once per interval");
        }
    }

    #[test]
    fn a_missing_copy_is_retried_with_backoff() {
        let mut leader = Leader::new("ab");
        let waits = ["a", "a", "a", "ab", "ab"].map(|holders| leader.check(holders));
        assert_eq!(waits, [0, 2, 4, 8, 600]);
    }

    #[test]
    fn the_second_node_gets_its_copies_when_it_joins() {
        let mut leader = Leader::new("a");
        assert_eq!([leader.check("a"), leader.check("a")], [0, 600]);
        leader.schedule.set_nodes(names("ab"), leader.now);
        assert_eq!(leader.check("ab"), 0);
    }

    #[test]
    fn only_the_loss_of_a_holder_causes_a_check() {
        let mut leader = Leader::new("abcd");
        leader.check("ab");
        leader.schedule.set_nodes(names("abc"), leader.now);
        assert_eq!(leader.check("ab"), 600);
        leader.schedule.set_nodes(names("ac"), leader.now);
        assert_eq!(leader.check("ac"), 90);
    }

    #[test]
    fn a_tag_that_moves_during_a_check_is_checked_again() {
        let mut leader = Leader::new("ab");
        let first = leader.schedule.take_due(leader.now, 1).remove(0);
        leader.schedule.set_images(vec![web("second")], leader.now);
        assert!(leader.schedule.take_due(leader.now, 1).is_empty(), "one check at a time");
        leader.schedule.finished(&first, names("ab"), leader.now);
        assert_eq!(leader.check("ab"), 0);

        leader.schedule.set_images(vec![web("second")], leader.now);
        assert_eq!(leader.check("ab"), 600, "an unchanged image is left alone");
    }
}
