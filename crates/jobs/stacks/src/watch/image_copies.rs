//! The leader's job that keeps two copies of every deployed image, for the workloads of all APIs.
//! It finds the images, and has [`pontoon_distribution::deployed`] copy each one when it is due.
//! It also records which namespaces have [`access`] to them.

mod access;
mod inventory;
mod schedule;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use pontoon_cache::CacheChange;
use pontoon_distribution::Images;
use pontoon_distribution::deployed::DeployedImage;
use pontoon_distribution::deployed::tags::TagRecords;
use pontoon_image::ImageReference;
use pontoon_model::stack::build_namespace;
use pontoon_model::status::Status;
use pontoon_supervisor::PeriodicJob;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Instant, sleep_until};

use self::inventory::Sighting;
use self::schedule::CopySchedule;
use crate::read::host::StackHost;
use crate::read::retention::read_named_images;

/// How often the images are listed without a reason, which notices the ones that are gone.
const LIST_INTERVAL: Duration = Duration::from_mins(5);
/// The delay from a new image to the next listing, so that one listing covers a whole deploy.
const LIST_DELAY: Duration = Duration::from_secs(1);
/// A listing reads all workloads, so a large cluster waits this many times as long as one took.
const LIST_PAUSE_FACTOR: u32 = 20;
const LIST_RETRY_DELAY: Duration = Duration::from_secs(5);
/// How often the job looks for nodes that have joined or failed.
const TICK: Duration = Duration::from_secs(5);
const IMAGES_AT_ONCE: usize = 4;

/// Decides when to list the images again.
struct Listings {
    next: Instant,
    /// The earliest time for the next listing.
    paused_until: Instant,
    /// What has already caused a listing. It is emptied at `forget_at`, which bounds it.
    seen: BTreeSet<Sighting>,
    forget_at: Instant,
}

impl Listings {
    fn new(now: Instant) -> Self {
        Self { next: now, paused_until: now, seen: BTreeSet::new(), forget_at: now }
    }

    fn note(&mut self, change: &CacheChange, images: &Images) {
        for sighting in inventory::sightings(change) {
            if self.seen.contains(&sighting) {
                continue;
            }
            if sighting.image.parse().is_ok_and(|name| is_from_registry(images, &name)) {
                self.request();
            }
            self.seen.insert(sighting);
        }
    }

    fn request(&mut self) {
        self.next = self.next.min(self.paused_until.max(Instant::now() + LIST_DELAY));
    }

    fn finished(&mut self, started: Instant, interval: Duration) {
        let now = Instant::now();
        self.paused_until = now + (now - started) * LIST_PAUSE_FACTOR;
        self.next = now + interval;
        if now >= self.forget_at {
            self.seen.clear();
            self.forget_at = now + LIST_INTERVAL;
        }
    }
}

/// Runs until it is dropped. The next leader counts the copies again.
pub async fn keep_image_copies(host: &StackHost, images: &Images) {
    let records = TagRecords(host.objects.store().clone());
    let mut job = PeriodicJob::register("image-copies");
    let mut changes = host.view.subscribe();
    let mut listings = Listings::new(Instant::now());
    let mut schedule = CopySchedule::default();
    let mut running = FuturesUnordered::new();

    loop {
        let started = Instant::now();
        if started >= listings.next {
            match list(host, images, &records).await {
                Ok(deployed) => {
                    schedule.set_images(deployed, started);
                    let interval = match access::record(host, images).await {
                        Ok(()) => LIST_INTERVAL,
                        Err(status) => {
                            tracing::info!(error = status.message, "cannot record image access");
                            LIST_RETRY_DELAY
                        }
                    };
                    listings.finished(started, interval);
                }
                Err(status) => {
                    tracing::debug!(error = status.message, "cannot list the deployed images");
                    listings.finished(started, LIST_RETRY_DELAY);
                }
            }
        }
        if !schedule.is_empty() {
            schedule.set_nodes(images.live_nodes().into_iter().collect(), started);
        }
        for image in schedule.take_due(started, IMAGES_AT_ONCE - running.len()) {
            running.push(keep(host, images, image, &records).boxed());
        }
        if running.is_empty() {
            job.mark_idle();
        }

        // Most changes are of no interest, and must not cost a look at every image.
        let tick = started + if schedule.is_empty() { LIST_INTERVAL } else { TICK };
        loop {
            tokio::select! {
                () = sleep_until(tick.min(listings.next)) => break,
                Some((image, holders)) = running.next() => {
                    schedule.finished(&image, holders, Instant::now());
                    break;
                }
                () = job.requested() => {
                    listings.next = Instant::now();
                    schedule.make_all_due(listings.next);
                    break;
                }
                change = changes.recv() => match change {
                    Ok(change) => listings.note(&change, images),
                    Err(RecvError::Lagged(_)) => listings.request(),
                    Err(RecvError::Closed) => return,
                },
            }
        }
    }
}

/// Returns the image with the nodes that now have it.
async fn keep(
    host: &StackHost,
    images: &Images,
    image: DeployedImage,
    records: &TagRecords,
) -> (DeployedImage, Vec<String>) {
    if let Err(status) = access::record_scheduled(host, images, &image).await {
        tracing::info!(image = %image.name, error = status.message, "cannot record image access");
        return (image, Vec::new());
    }
    let holders = images.keep_copies(&image, records).await.unwrap_or_else(|error| {
        tracing::info!(image = %image.name, %error, "cannot keep copies of an image yet");
        Vec::new()
    });
    (image, holders)
}

fn is_from_registry(images: &Images, name: &ImageReference) -> bool {
    build_namespace(&name.to_string()).is_none() && images.is_from_registry(name)
}

/// Lists the deployed registry images, and deletes the records of tags that are no longer used.
async fn list(
    host: &StackHost,
    images: &Images,
    records: &TagRecords,
) -> Result<Vec<DeployedImage>, Status> {
    if !images.knows_loaded_images() {
        return Err(Status::service_unavailable("the loaded images aren't known yet"));
    }
    let mut required = read_named_images(&host.objects, &host.view).await?.required;
    required.retain(|name| is_from_registry(images, name));
    let deployed = inventory::deployed_images(&host.view.read(), &required);

    if pontoon_deletions::are_allowed() {
        let pruned = images.prune_tags(&deployed, records).await;
        pruned.map_err(|error| Status::service_unavailable(error.message))?;
    }
    Ok(deployed)
}
