//! The node's garbage collector. [`ImageGc::make_room`] frees space, cheapest loss first:
//! unreferenced layers, the build and backup caches, then images in the order of [`Loss`].

use std::collections::{BTreeMap, HashSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::{SignedDuration, Timestamp};
use pontoon_image::headroom::{self, SpaceGoal, Urgency};
use pontoon_image::{CacheRecord, Image, ImageError, ImageReference, Origin};
use pontoon_model::stack::build_namespace;

use super::deleted_volumes::event;
use super::losses::{LocalNeeds, Loss, Provenance, loss};
use crate::agent::Agent;
use crate::node::facts::Facts;

/// Disk usage in percent at which image removal starts, and at which it stops: kubelet's defaults.
const HIGH_PERCENT: u64 = 85;
const LOW_PERCENT: u64 = 80;
/// An image is kept for this long after it was pulled or last used: a pod may be about to use it.
const MIN_AGE: SignedDuration = SignedDuration::from_mins(2);
/// Interval at which unreferenced layers are removed.
const LAYER_GC_INTERVAL: SignedDuration = SignedDuration::from_mins(5);
/// The pause after a background collection has missed its goal. Each one queries a manager.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// The build cache is pruned in this many parts, so that its newest entries can survive.
const CACHE_PARTS: u64 = 4;

/// The garbage collector of images. As in kubelet, a restart forgets when images were last used.
#[derive(Default)]
pub(super) struct ImageGc {
    /// When each image was last used, or first seen.
    last_used: BTreeMap<ImageReference, Timestamp>,
    /// When unreferenced layers were last removed.
    layers_collected_at: Option<Timestamp>,
    /// When a background collection last missed its goal.
    missed: Option<(Instant, Urgency)>,
}

impl ImageGc {
    /// Records which images are in use, and removes layers and images that are due.
    pub(super) async fn collect(&mut self, agent: &Agent) -> Result<(), ImageError> {
        // Nothing is removed before all pods are recovered.
        let Ok(in_use) = agent.layers_of_known_containers() else { return Ok(()) };
        let now = Timestamp::now();
        let store = agent.images();
        let images: Vec<_> = store.images().into_iter().filter(|i| i.can_be_pulled()).collect();
        self.record_usage(images.iter().map(|i| (&i.reference, i.layers.as_slice())), &in_use, now);
        if self
            .layers_collected_at
            .is_none_or(|at| now.duration_since(at).abs() >= LAYER_GC_INTERVAL)
        {
            self.layers_collected_at = Some(now);
            store.collect_garbage(layers_to_keep(agent)).await?;
        }

        let Some(goal) = background_goal(image_dir(agent)) else {
            self.missed = None;
            return Ok(());
        };
        if self
            .missed
            .is_none_or(|(at, urgency)| urgency < goal.urgency || at.elapsed() >= RETRY_DELAY)
        {
            self.make_room(agent, &goal).await?;
            self.missed = (!goal.is_met()).then(|| (Instant::now(), goal.urgency));
        }
        Ok(())
    }

    /// Deletes what the goal's urgency allows, and stops as soon as the goal is met.
    pub(super) async fn make_room(
        &self,
        agent: &Agent,
        goal: &SpaceGoal,
    ) -> Result<(), ImageError> {
        if goal.is_met() || !has_images(agent, &goal.path) {
            return Ok(());
        }
        agent.images().collect_garbage(layers_to_keep(agent)).await?;
        prune_build_cache(agent, goal).await?;
        if goal.urgency > Urgency::Routine && !goal.is_met() {
            remove_backup_cache(agent).await;
        }
        if goal.is_met() {
            return Ok(());
        }

        let mut victims = find_victims(agent).await.images;
        let unused = self.unused(Timestamp::now());
        victims.retain(|(loss, image)| {
            loss.urgency() <= goal.urgency
                && (loss.is_old_version() || unused.contains(&image.reference))
        });
        victims.sort_by_key(|(loss, image)| (*loss, self.last_used.get(&image.reference)));
        let reclaimable = reclaimable(agent, &victims).await?;
        if goal.urgency == Urgency::Write && reclaimable < goal.missing_bytes() {
            // Don't give up rollbacks for a write that fails anyway.
            victims.retain(|(loss, _)| !loss.is_old_version());
        }
        let mut is_informed = true;
        for (loss, image) in victims {
            if goal.is_met() {
                break;
            }
            if loss.is_old_version() {
                if !is_informed {
                    continue;
                }
                // A rollback or a build may have started while other images were being deleted.
                let current = find_victims(agent).await;
                is_informed = current.is_complete;
                if !current.has_old_version(&image) {
                    continue;
                }
            }
            remove(agent, loss, &image).await?;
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
            let is_used = is_used(layers, in_use);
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

impl Agent {
    /// The bytes that the garbage collector could free on the disk of the data directory.
    pub async fn reclaimable_bytes(&self) -> u64 {
        if !has_images(self, &self.config().data_dir) {
            return 0;
        }
        reclaimable(self, &find_victims(self).await.images).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot measure the unused images");
            0
        })
    }
}

/// Like [`Agent::reclaimable_bytes`], but `None` instead of an underestimate.
pub(super) async fn known_reclaimable_bytes(agent: &Agent) -> Option<u64> {
    if !has_images(agent, &agent.config().data_dir) {
        return Some(0);
    }
    let victims = find_victims(agent).await;
    if !victims.is_complete {
        return None;
    }
    // The garbage collector can't free what it can't read.
    Some(reclaimable(agent, &victims.images).await.unwrap_or(0))
}

fn image_dir(agent: &Agent) -> PathBuf {
    agent.config().data_dir.join("images")
}

/// Whether the images are on the same disk as this path.
fn has_images(agent: &Agent, path: &Path) -> bool {
    let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
    device(path) == device(&image_dir(agent))
}

fn is_used(layers: &[PathBuf], in_use: &HashSet<PathBuf>) -> bool {
    !layers.is_empty() && layers.iter().all(|layer| in_use.contains(layer))
}

/// What to free although no writer has asked. An emergency starts where deleted volumes would be
/// erased, a little before disk pressure.
fn background_goal(path: PathBuf) -> Option<SpaceGoal> {
    let facts = Facts::read(&path);
    let emergency = SpaceGoal {
        path,
        bytes: headroom::bytes(facts.disk_bytes) * 5 / 4,
        inodes: headroom::inodes(facts.inodes) * 5 / 4,
        urgency: Urgency::Emergency,
    };
    if !emergency.is_met() {
        return Some(emergency);
    }
    (disk_percent(&facts) > HIGH_PERCENT).then_some(SpaceGoal {
        path: emergency.path,
        bytes: facts.disk_bytes / 100 * (100 - LOW_PERCENT),
        inodes: facts.inodes / 100 * (100 - LOW_PERCENT),
        urgency: Urgency::Routine,
    })
}

/// The images that this node could delete, each with its cost.
#[derive(Default)]
struct Victims {
    images: Vec<(Loss, Arc<Image>)>,
    /// False if no manager responded, or the pods aren't recovered yet.
    is_complete: bool,
}

impl Victims {
    fn has_old_version(&self, image: &Image) -> bool {
        self.images
            .iter()
            .any(|(loss, victim)| loss.is_old_version() && victim.reference == image.reference)
    }
}

async fn find_victims(agent: &Agent) -> Victims {
    let store = agent.images();
    // Listed first, so that no image is newer than the manager's response.
    let images = store.images();
    let needs = agent.node_images().source.needs().await;
    let needs = needs
        .map(|needs| LocalNeeds::new(&needs, |name| Some(store.get_any_platform(name)?.digest)));
    let Ok(in_use) = agent.layers_in_use() else { return Victims::default() };

    let idle = images.into_iter().filter(|image| !is_used(&image.layers, &in_use));
    let images = idle
        .filter_map(|image| Some((loss(provenance(&image), &image.digest, needs.as_ref())?, image)))
        .collect();
    Victims { images, is_complete: needs.is_some() }
}

fn provenance(image: &Image) -> Provenance {
    match build_namespace(&image.reference.to_string()) {
        // While deletions are held, the cluster's history may be outdated.
        Some(_) if image.origin == Origin::Shared && !pontoon_deletions::are_held() => {
            Provenance::StackBuild
        }
        _ if image.can_be_pulled() => Provenance::Registry,
        _ => Provenance::User,
    }
}

/// The bytes in the build cache, and in the victims that a writer can count on.
async fn reclaimable(agent: &Agent, victims: &[(Loss, Arc<Image>)]) -> Result<u64, ImageError> {
    let Ok(in_use) = agent.layers_in_use() else { return Ok(0) };
    let mut kept = agent.images().images();
    kept.retain(|image| {
        !victims.iter().any(|(loss, victim)| {
            !matches!(loss, Loss::SpareCopy | Loss::Unknown) && victim.reference == image.reference
        })
    });
    agent.images().reclaimable_bytes(kept, in_use).await
}

async fn remove(agent: &Agent, loss: Loss, image: &Image) -> Result<(), ImageError> {
    let needs_release = matches!(loss, Loss::SpareCopy | Loss::OldBuild(_));
    if needs_release && !agent.node_images().source.release(image).await {
        return Ok(());
    }
    agent.images().remove_name(image).await?;
    let layers = agent.images().collect_garbage(layers_to_keep(agent)).await?.layers;
    tracing::info!(image = %image.reference, ?loss, layers, "removed an image to free disk space");
    if matches!(loss, Loss::OldBuild(_)) {
        let message = format!("Removed the old build {} to free disk space", image.reference);
        let mut event = event(&agent.config().node_name, "OldBuildRemoved", message);
        event.warning = false;
        agent.report_event(event);
    }
    Ok(())
}

/// The next backup downloads its metadata again. This is safe even during a backup.
async fn remove_backup_cache(agent: &Agent) {
    let directory = agent.config().data_dir.join("backup-cache");
    if has_images(agent, &directory) && tokio::fs::remove_dir_all(directory).await.is_ok() {
        tracing::info!("removed the backup cache to free disk space");
    }
}

/// Removes the least recently used entries of the build cache until the goal is met.
async fn prune_build_cache(agent: &Agent, goal: &SpaceGoal) -> Result<(), ImageError> {
    let is_urgent = goal.urgency > Urgency::Routine;
    let may_go = move |record: &CacheRecord| {
        is_urgent || record.last_used.elapsed().is_ok_and(|age| age >= MIN_AGE.unsigned_abs())
    };
    for parts in (1..=CACHE_PARTS).rev() {
        if goal.is_met() {
            break;
        }
        let cache = agent.images().build_cache();
        let pruning = pontoon_blocking::spawn(move || {
            let bytes: u64 = cache.records()?.iter().map(|record| record.size).sum();
            cache.prune(&may_go, Some(bytes - bytes / parts))
        });
        let entries = pruning.await.map_err(|_| ImageError::Interrupted)??.len();
        if entries > 0 {
            agent.images().collect_garbage(layers_to_keep(agent)).await?;
            tracing::info!(entries, "pruned the build cache to free disk space");
        }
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
