//! Runs the controller of HorizontalPodAutoscalers: fetches the samples of their pods from the
//! nodes, and carries out what it decides. Without autoscalers it asks no node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use pontoon_apiserver::unless_held;
use pontoon_backoff::{Backoff, Schedule};
use pontoon_cache::Key;
use pontoon_controllers::Plan;
use pontoon_controllers::autoscaler::{self, Sample, Samples, ScalingHistory};
use pontoon_metrics::usage::{PodUsage, Usage};
use pontoon_model::resource::AUTOSCALERS;
use pontoon_model::status::Status;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::context::Leader;
use super::controllers::{as_controller, execute};

/// How often the cache is checked for autoscalers that are new, changed or due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// First and longest backoff after a failed write.
const BACKOFF: Schedule = Schedule::new(Duration::from_secs(1), Duration::from_secs(15));
/// Autoscalers whose writes are under way at the same time.
const WORKERS: usize = 16;

/// What the leader keeps of an autoscaler.
struct Tracked {
    /// The object at the last check.
    seen: Arc<HorizontalPodAutoscaler>,
    history: ScalingHistory,
    due: Instant,
    backoff: Backoff,
}

/// Runs until `stop` is cancelled.
pub(super) async fn run(leader: Leader, stop: CancellationToken) {
    let leader = as_controller(leader, "horizontal-pod-autoscaler");
    let keep = async {
        // Any workload can be a target.
        leader.view.wait_until_listed(&[]).await;
        let (mut all, mut common) = (BTreeMap::new(), Instant::now());
        loop {
            track(&leader, &mut all);
            run_due(&leader, &mut all, &mut common).await;
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        () = keep => {}
        () = stop.cancelled() => {}
    }
}

/// Makes `all` have the autoscalers of the cache. New and changed ones are due at once.
fn track(leader: &Leader, all: &mut BTreeMap<Key, Tracked>) {
    let (cache, now) = (leader.view.read(), Instant::now());
    all.retain(|key, tracked| {
        let found = cache.get::<HorizontalPodAutoscaler>(key.namespace.as_deref(), &key.name);
        let Some(found) = found else { return false };
        let seen = std::mem::replace(&mut tracked.seen, Arc::clone(found));
        if !Arc::ptr_eq(&seen, found) && seen.spec != found.spec {
            tracked.due = now;
        }
        seen.metadata.uid == found.metadata.uid
            && seen.spec.scale_target_ref == found.spec.scale_target_ref
    });
    for (key, entry) in cache.entries(AUTOSCALERS, None) {
        if let Some(found) = entry.get().filter(|_| !all.contains_key(key)) {
            let (seen, history) = (Arc::clone(found), ScalingHistory::default());
            all.insert(key.clone(), Tracked { seen, history, due: now, backoff: BACKOFF.start() });
        }
    }
}

/// Runs a round of the autoscalers that are due, with one request to each of their nodes.
/// Regular rounds are all at the time `common`, so that a node is asked once in an interval.
async fn run_due(leader: &Leader, all: &mut BTreeMap<Key, Tracked>, common: &mut Instant) {
    let now = Instant::now();
    let due: Vec<_> = all.iter_mut().filter(|(_, tracked)| tracked.due <= now).collect();
    let mut nodes = BTreeSet::new();
    for (key, _) in &due {
        nodes.extend(autoscaler::nodes(key, &leader.view.read()));
    }
    let mut samples = Samples::new();
    if !nodes.is_empty() {
        let pods = leader.usage.pods(Vec::from_iter(nodes)).await;
        samples.extend(pods.into_iter().map(pod_samples));
    }
    let mut rounds = Vec::new();
    for (key, tracked) in due {
        let mut round = Box::pin(run_one(leader, key, tracked, &samples));
        rounds.push(async move { unless_held(&mut round).await.ok_or(round) });
    }
    // Those that a webhook holds up wait together, after all others.
    let (mut pauses, mut held) = (Vec::new(), Vec::new());
    for round in futures::stream::iter(rounds).buffer_unordered(WORKERS).collect::<Vec<_>>().await {
        match round {
            Ok(pause) => pauses.push(pause),
            Err(round) => held.push(round),
        }
    }
    pauses.extend(futures::future::join_all(held).await);
    let ended = Instant::now();
    if *common <= now {
        *common = ended + autoscaler::INTERVAL;
    }
    for (tracked, pause) in pauses {
        tracked.due = (ended + pause).min(*common);
    }
}

fn pod_samples(pod: PodUsage) -> (String, BTreeMap<String, Sample>) {
    let sample = |(name, usage): (String, Usage)| {
        let sample = Sample {
            at: Timestamp::from_millisecond(usage.at_ms).ok()?,
            window: SignedDuration::from_millis(usage.window_ms.into()),
            cpu_nanocores: usage.cpu_nanocores,
            memory_bytes: usage.memory_bytes,
        };
        Some((name, sample))
    };
    (pod.uid, pod.containers.into_iter().filter_map(sample).collect())
}

/// Returns the longest pause until its next round.
async fn run_one<'t>(
    leader: &Leader,
    key: &Key,
    tracked: &'t mut Tracked,
    samples: &Samples,
) -> (&'t mut Tracked, Duration) {
    let pause = match round(leader, key, &mut tracked.history, samples).await {
        Ok(pause) => {
            tracked.backoff.reset();
            pause.unwrap_or(BACKOFF.max())
        }
        Err(status) => {
            tracing::debug!(%key, error = status.message, "a round of an autoscaler failed");
            tracked.backoff.next_delay()
        }
    };
    (tracked, pause)
}

/// Returns the time until the next round.
async fn round(
    leader: &Leader,
    key: &Key,
    history: &mut ScalingHistory,
    samples: &Samples,
) -> Result<Option<Duration>, Status> {
    let decision = autoscaler::decide(Timestamp::now(), key, &leader.view.read(), samples, history);
    let Some(decision) = decision else { return Ok(None) };
    let rescale = Plan { actions: Vec::from_iter(decision.rescale().cloned()), ..Plan::none() };
    let refusal = match execute(leader, autoscaler::NAME, key, &rescale).await {
        Ok(()) => None,
        Err(status) if status.is_conflict() => return Err(status),
        Err(status) => Some(status.message),
    };
    let plan = decision.finish(refusal.as_deref(), history);
    execute(leader, autoscaler::NAME, key, &plan).await.map(|()| plan.requeue_after)
}
