//! Image garbage collection: removes unreferenced layers regularly, and the build cache and unused
//! images when the disk is nearly full.

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};

use jiff::{SignedDuration, Timestamp};
use pontoon_image::{CacheRecord, ImageError, ImageReference, headroom};

use crate::agent::Agent;
use crate::node::facts::Facts;

/// Disk usage in percent at which image removal starts, and at which it stops: kubelet's defaults.
const HIGH_PERCENT: u64 = 85;
const LOW_PERCENT: u64 = 80;
/// An image is kept for this long after it was pulled or last used: a pod may be about to use it.
const MIN_AGE: SignedDuration = SignedDuration::from_mins(2);
/// Interval at which unreferenced layers are removed.
const LAYER_GC_INTERVAL: SignedDuration = SignedDuration::from_mins(5);

/// The garbage collector of images. As in kubelet, a restart forgets when images were last used.
#[derive(Default)]
pub(super) struct ImageGc {
    /// When each image was last used, or first seen.
    last_used: BTreeMap<ImageReference, Timestamp>,
    /// When unreferenced layers were last removed.
    layers_collected_at: Option<Timestamp>,
}

impl ImageGc {
    /// Records which images are in use, and removes layers and images that are due.
    pub(super) async fn collect(&mut self, agent: &Agent, facts: &Facts) -> Result<(), ImageError> {
        // Nothing is removed before all pods are recovered.
        let Ok(in_use) = agent.layers_in_use() else { return Ok(()) };
        let now = Timestamp::now();
        let store = agent.images();
        // Images that were loaded from archives cannot be pulled again, so they are kept.
        let images: Vec<_> = store.images().into_iter().filter(|i| i.can_be_pulled()).collect();
        self.record_usage(images.iter().map(|i| (&i.reference, i.layers.as_slice())), &in_use, now);
        if self
            .layers_collected_at
            .is_none_or(|at| now.duration_since(at).abs() >= LAYER_GC_INTERVAL)
        {
            self.layers_collected_at = Some(now);
            store.collect_garbage(layers_to_keep(agent)).await?;
        }
        // What did not fit has left nothing, so the disk may look empty enough.
        let needs_all_room = headroom::take_refusal();
        if disk_percent(facts) <= HIGH_PERCENT && !needs_all_room {
            return Ok(());
        }
        prune_build_cache(agent, if needs_all_room { SignedDuration::ZERO } else { MIN_AGE })
            .await?;
        for reference in self.unused(now) {
            if !needs_all_room
                && disk_percent(&Facts::read(&agent.config().data_dir)) <= LOW_PERCENT
            {
                break;
            }
            let removed = store.remove(&reference, layers_to_keep(agent)).await?;
            tracing::info!(%reference, layers = removed.layers, "removed an unused image");
            self.last_used.remove(&reference);
        }
        Ok(())
    }

    /// Records which of these images are in use, by their layers. `in_use` has the layers of all
    /// containers.
    fn record_usage<'a>(
        &mut self,
        images: impl Iterator<Item = (&'a ImageReference, &'a [PathBuf])>,
        in_use: &HashSet<PathBuf>,
        now: Timestamp,
    ) {
        let before = std::mem::take(&mut self.last_used);
        for (reference, layers) in images {
            let is_used = !layers.is_empty() && layers.iter().all(|layer| in_use.contains(layer));
            let last_used = before.get(reference).copied().filter(|_| !is_used).unwrap_or(now);
            self.last_used.insert(reference.clone(), last_used);
        }
    }

    /// The images that may be removed, least recently used first.
    fn unused(&self, now: Timestamp) -> Vec<ImageReference> {
        let is_old_enough = |at: Timestamp| now.duration_since(at).abs() >= MIN_AGE;
        let mut unused: Vec<(Timestamp, &ImageReference)> = self
            .last_used
            .iter()
            .filter(|(_, at)| is_old_enough(**at))
            .map(|(r, at)| (*at, r))
            .collect();
        unused.sort();
        unused.into_iter().map(|(_, reference)| reference.clone()).collect()
    }
}

/// Removes what builds have cached, and have not used for this long.
async fn prune_build_cache(agent: &Agent, unused: SignedDuration) -> Result<(), ImageError> {
    let cache = agent.images().build_cache();
    let is_old = move |record: &CacheRecord| {
        record.last_used.elapsed().is_ok_and(|age| age >= unused.unsigned_abs())
    };
    let pruning = tokio::task::spawn_blocking(move || cache.prune(&is_old, None));
    let entries = pruning.await.map_err(|_| ImageError::Interrupted)??.len();

    if entries > 0 {
        agent.images().collect_garbage(layers_to_keep(agent)).await?;
        tracing::info!(entries, "removed the build cache to make room on the disk");
    }
    Ok(())
}

/// A filter for the layers that must be kept. It reads which are in use at its first call; if that
/// fails, it keeps all.
fn layers_to_keep(agent: &Agent) -> impl Fn(&Path) -> bool + Send + 'static {
    let (agent, in_use) = (agent.clone(), std::sync::OnceLock::new());
    move |layer| {
        let in_use = in_use.get_or_init(|| agent.layers_in_use().ok());
        in_use.as_ref().is_none_or(|in_use| in_use.contains(layer))
    }
}

/// Disk usage in percent: of the bytes or of the inodes, whichever is higher.
fn disk_percent(facts: &Facts) -> u64 {
    let percent = |all: u64, free: u64| {
        let used = u128::from(all.saturating_sub(free));
        (used * 100 / u128::from(all.max(1))).try_into().unwrap_or(100)
    };
    percent(facts.disk_bytes, facts.disk_available_bytes)
        .max(percent(facts.inodes, facts.free_inodes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_used_image_is_removed_first() {
        // Each image has one layer, whose path is the image's name.
        let names = ["r.example/a:1", "r.example/b:1", "r.example/c:1"];
        let all: Vec<(ImageReference, Vec<PathBuf>)> =
            names.into_iter().map(|name| (name.parse().unwrap(), vec![name.into()])).collect();
        let at = |second| Timestamp::from_second(second).unwrap();
        let mut collector = ImageGc::default();
        // The images that may be removed at `second`, while containers use the images `in_use`.
        let mut unused_at = |second, in_use: &[&str]| {
            let in_use: HashSet<PathBuf> = in_use.iter().map(PathBuf::from).collect();
            let images = all.iter().map(|(reference, layers)| (reference, layers.as_slice()));
            collector.record_usage(images, &in_use, at(second));
            collector.unused(at(second)).iter().map(ImageReference::to_string).collect::<Vec<_>>()
        };
        assert_eq!(unused_at(0, &names), [""; 0], "all are in use");
        assert_eq!(unused_at(100, &["r.example/a:1", "r.example/c:1"]), [""; 0], "b was just used");
        assert_eq!(unused_at(150, &["r.example/c:1"]), ["r.example/b:1"]);
        assert_eq!(unused_at(400, &["r.example/c:1"]), ["r.example/b:1", "r.example/a:1"]);
    }

    #[test]
    fn disk_usage_is_computed_in_percent() {
        let facts = Facts { disk_bytes: 1000, disk_available_bytes: 149, ..Facts::default() };
        assert_eq!(disk_percent(&facts), 85);
        assert_eq!(disk_percent(&Facts::default()), 0);
    }
}
