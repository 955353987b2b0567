//! Keeps the node from running out of memory, disk space and inodes, as kubelet does: reports
//! pressure, removes unused images, old logs and deleted volumes, and evicts pods. Also enforces
//! the pods' limits of storage.

mod deleted_volumes;
mod eviction;
mod filling;
mod growth;
mod images;
mod limits;
mod losses;
mod signals;

use std::time::{Duration, Instant};

use pontoon_image::headroom;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::agent::Agent;
use crate::node::facts::Facts;
use growth::MemoryBaseline;
use images::ImageGc;
use signals::{Conditions, Resource};

/// How often the node's resources are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often images and the storage of pods are.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after no pod was worth evicting. Measuring all pods is costly.
const NO_VICTIM_PAUSE: Duration = Duration::from_secs(3);

/// Does all that until `shutdown`. The parts run side by side, because each may wait for long.
pub(crate) async fn run(agent: Agent, shutdown: CancellationToken) {
    let (low, is_low) = tokio::sync::watch::channel(Vec::new());
    let images = Mutex::new(ImageGc::default());
    let baseline = parking_lot::Mutex::new(memory_baseline(&agent, &agent.facts()));
    let report = async {
        let mut conditions = Conditions::new(agent.config().pressure_transition_period);
        loop {
            let facts = agent.facts();
            for (kind, problem) in conditions.update(Instant::now(), &facts, agent.config()) {
                agent.set_problem(kind, problem);
            }
            if baseline.lock().is_outdated(Instant::now(), &facts) {
                *baseline.lock() = memory_baseline(&agent, &facts);
            }
            let now: Vec<Resource> = Resource::low(&facts).collect();
            low.send_if_modified(|before| std::mem::replace(before, now.clone()) != now);
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    let relieve = async |resources: &[Resource]| {
        let mut is_low = is_low.clone();
        let applies = |low: &Vec<Resource>| low.iter().any(|low| resources.contains(low));
        while is_low.wait_for(applies).await.is_ok() {
            if resources.contains(&Resource::Space) {
                collect_images(&agent, &images).await;
                agent.shrink_old_logs().await;
                deleted_volumes::relieve(&agent).await;
            }
            if !eviction::relieve(&agent, resources, &baseline).await {
                tokio::time::sleep(NO_VICTIM_PAUSE).await;
            }
        }
    };
    let config = agent.config();
    let memory: &[_] = if config.evicts_for_memory { &[Resource::Memory] } else { &[] };
    let disk = &[Resource::Space, Resource::Inodes][..];
    tokio::select! {
        biased;
        // First, so that it hears of the first erasure.
        () = deleted_volumes::keep(&agent) => {}
        () = report => {}
        () = relieve(memory) => {}
        () = relieve(disk) => {}
        () = serve_writers(&agent, &images) => {}
        () = keep_house(&agent, &images) => {}
        () = shutdown.cancelled() => {}
    }
}

fn memory_baseline(agent: &Agent, facts: &Facts) -> MemoryBaseline {
    let working_set = |uid: String| {
        let bytes = agent.working_set(&uid);
        (uid, bytes)
    };
    // A pod that was recovered a moment ago may have no snapshot yet. It must not count as new.
    let pods = agent.recovering_pods().into_iter();
    let pods = pods.chain(agent.pod_snapshots().into_iter().map(|snapshot| snapshot.pod));
    MemoryBaseline {
        taken_at: Instant::now(),
        available: Resource::Memory.available(facts),
        pods: pods.filter_map(|pod| pod.metadata.uid.clone()).map(working_set).collect(),
    }
}

/// Makes room on the disks, and evicts pods that exceed their limits. Never returns.
async fn keep_house(agent: &Agent, images: &Mutex<ImageGc>) {
    let mut warning = filling::FillingWarning::default();
    loop {
        collect_images(agent, images).await;
        limits::enforce(agent).await;
        deleted_volumes::relieve(agent).await;
        warning.update(agent).await;
        tokio::time::sleep(HOUSEKEEPING_INTERVAL).await;
    }
}

/// Frees space for the builds, pulls and snapshots that wait for it. Never returns.
async fn serve_writers(agent: &Agent, images: &Mutex<ImageGc>) {
    let mut requests = headroom::space_requests();
    while let Some(request) = requests.recv().await {
        if let Err(error) = images.lock().await.make_room(agent, &request.goal).await {
            warn!(%error, "cannot free disk space");
        }
    }
    // A newer agent in this process has taken over.
    std::future::pending().await
}

async fn collect_images(agent: &Agent, images: &Mutex<ImageGc>) {
    if let Err(error) = images.lock().await.collect(agent).await {
        warn!(%error, "cannot remove unused images");
    }
}
