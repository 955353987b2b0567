//! Runs the controller of HorizontalPodAutoscalers: fetches the samples of their pods from the
//! nodes, and carries out what it decides. Without autoscalers it asks no node.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use pontoon_apiserver::{AggregatedRead, unless_held};
use pontoon_backoff::{Backoff, Schedule};
use pontoon_cache::Key;
use pontoon_controllers::Plan;
use pontoon_controllers::autoscaler::{
    self, MetricAnswers, MetricQuery, Readings, Sample, Samples, ScalingHistory,
};
use pontoon_metrics::usage::{PodUsage, Usage};
use pontoon_model::resource::AUTOSCALERS;
use pontoon_model::status::Status;
use tokio::task::{Id, JoinSet};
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
/// Rounds that may wait for webhooks besides those. Further ones fail.
const HELD_MAX: usize = 256;

/// What the leader keeps of an autoscaler.
struct Tracked {
    /// The object at the last check.
    seen: Arc<HorizontalPodAutoscaler>,
    history: ScalingHistory,
    due: Instant,
    backoff: Backoff,
}

/// The end of an autoscaler's round.
struct Ended {
    key: Key,
    /// The object when the round began.
    seen: Arc<HorizontalPodAutoscaler>,
    history: ScalingHistory,
    /// The time until the next round.
    result: Result<Option<Duration>, Status>,
}

/// The rounds that a webhook holds up. They go on in tasks, which dropping this aborts.
#[derive(Default)]
struct HeldRounds {
    tasks: JoinSet<Ended>,
    keys: HashMap<Id, Key>,
}

impl HeldRounds {
    fn take_ended(&mut self) -> Vec<Ended> {
        let mut ended = Vec::new();
        while let Some(joined) = self.tasks.try_join_next_with_id() {
            self.keys.remove(&joined.as_ref().map_or_else(|error| error.id(), |(id, _)| *id));
            ended.extend(joined.ok().map(|(_, round)| round));
        }
        ended
    }
}

/// Runs until `stop` is cancelled.
pub(super) async fn run(leader: Leader, stop: CancellationToken) {
    let leader = Arc::new(as_controller(leader, "horizontal-pod-autoscaler"));
    let keep = async {
        // Any workload can be a target.
        leader.view.wait_until_listed(&[]).await;
        let (mut all, mut common) = (BTreeMap::new(), Instant::now());
        let mut held = HeldRounds::default();
        loop {
            track(&leader, &mut all);
            run_due(&leader, &mut all, &mut held, &mut common).await;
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
        shares_history(&seen, found)
    });
    for (key, entry) in cache.entries(AUTOSCALERS, None) {
        if let Some(found) = entry.get().filter(|_| !all.contains_key(key)) {
            let (seen, history) = (Arc::clone(found), ScalingHistory::default());
            all.insert(key.clone(), Tracked { seen, history, due: now, backoff: BACKOFF.start() });
        }
    }
}

fn shares_history(one: &HorizontalPodAutoscaler, other: &HorizontalPodAutoscaler) -> bool {
    one.metadata.uid == other.metadata.uid
        && one.spec.scale_target_ref == other.spec.scale_target_ref
}

/// Runs a round of the autoscalers that are due, with one request to each of their nodes.
/// Regular rounds are all at the time `common`, so that a node is asked once in an interval.
async fn run_due(
    leader: &Arc<Leader>,
    all: &mut BTreeMap<Key, Tracked>,
    held: &mut HeldRounds,
    common: &mut Instant,
) {
    let (now, busy) = (Instant::now(), BTreeSet::from_iter(held.keys.values()));
    let due = Vec::from_iter(all.iter().filter(|(key, one)| one.due <= now && !busy.contains(key)));
    let mut nodes = BTreeSet::new();
    for (key, _) in &due {
        nodes.extend(autoscaler::nodes(key, &leader.view.read()));
    }
    let mut samples = Samples::new();
    if !nodes.is_empty() {
        let pods = leader.usage.pods(Vec::from_iter(nodes)).await;
        samples.extend(pods.into_iter().map(pod_samples));
    }
    let (mut rounds, samples) = (Vec::new(), Arc::new(samples));
    for (key, Tracked { seen, history, .. }) in due {
        let (leader, samples) = (Arc::clone(leader), Arc::clone(&samples));
        let (key, seen, mut history) = (key.clone(), Arc::clone(seen), history.clone());
        let name = key.clone();
        let mut running = Box::pin(async move {
            let result = round(&leader, &key, &mut history, &samples).await;
            Ended { key, seen, history, result }
        });
        rounds.push(async move { unless_held(&mut running).await.ok_or((name, running)) });
    }
    let mut ended = held.take_ended();
    let mut rounds = futures::stream::iter(rounds).buffer_unordered(WORKERS);
    while let Some(round) = rounds.next().await {
        match round {
            Ok(round) => ended.push(round),
            Err((key, running)) if held.keys.len() < HELD_MAX => {
                held.keys.insert(held.tasks.spawn(running).id(), key);
            }
            Err((key, _)) => {
                if let Some(tracked) = all.get_mut(&key) {
                    tracked.due = Instant::now() + tracked.backoff.next_delay();
                }
            }
        }
    }
    let end = Instant::now();
    if *common <= now {
        *common = end + autoscaler::INTERVAL;
    }
    for round in ended {
        let tracked = all.get_mut(&round.key).filter(|one| shares_history(&one.seen, &round.seen));
        if let Some(tracked) = tracked {
            tracked.due = (end + tracked.finish(round)).min(*common);
        }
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

impl Tracked {
    /// Takes over the result of a round. Returns the longest pause until the next one.
    fn finish(&mut self, round: Ended) -> Duration {
        let Ended { key, seen, history, result } = round;
        self.history = history;
        let pause = match result {
            Ok(pause) => {
                self.backoff.reset();
                pause.unwrap_or(BACKOFF.max())
            }
            Err(status) => {
                tracing::debug!(%key, error = status.message, "a round of an autoscaler failed");
                self.backoff.next_delay()
            }
        };
        if seen.spec == self.seen.spec { pause } else { Duration::ZERO }
    }
}

/// Asks about all metrics that adapters serve. The answers are dropped if the metrics have changed
/// meanwhile.
async fn ask_adapters(leader: &Leader, key: &Key) -> MetricAnswers {
    let queries = autoscaler::queries(key, &leader.view.read());
    let asking = queries.clone().into_iter().map(|(index, query)| async move {
        let answer = async {
            let MetricQuery { group, segments, parameters } = &query?;
            leader.objects.aggregated().read(AggregatedRead { group, segments, parameters }).await
        };
        (index, answer.await)
    });
    let answers = futures::stream::iter(asking).buffer_unordered(WORKERS).collect().await;
    let is_current = queries.is_empty() || queries == autoscaler::queries(key, &leader.view.read());
    if is_current { answers } else { MetricAnswers::new() }
}

/// Returns the time until the next round.
async fn round(
    leader: &Leader,
    key: &Key,
    history: &mut ScalingHistory,
    samples: &Samples,
) -> Result<Option<Duration>, Status> {
    let readings = Readings { samples, answers: &ask_adapters(leader, key).await };
    let decision =
        autoscaler::decide(Timestamp::now(), key, &leader.view.read(), readings, history);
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

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;
    use pontoon_apiserver::{AggregatedObjects, WriteOptions};
    use pontoon_model::resource::DEPLOYMENTS;
    use serde_json::{Value, json};

    use super::*;
    use crate::leader::hanging_webhook::HangingWebhook;

    /// Responds with the request.
    struct Adapter;

    impl AggregatedObjects for Adapter {
        fn delete_in<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<(), Status>> {
            Box::pin(async { Ok(()) })
        }

        fn read<'a>(&'a self, read: AggregatedRead<'a>) -> BoxFuture<'a, Result<Value, String>> {
            Box::pin(async move { Ok(json!([read.group, read.segments.join("/")])) })
        }
    }

    #[tokio::test]
    async fn an_adapter_is_asked_for_an_external_metric() {
        let (leader, _dir) = crate::leader::testing::leader().await;
        let adapter: Arc<dyn AggregatedObjects> = Arc::new(Adapter);
        leader.objects.aggregated().set(Arc::downgrade(&adapter));
        let template = json!({"metadata": {"labels": {"a": "b"}},
            "spec": {"containers": [{"name": "c", "image": "i"}]}});
        let deployment = json!({"selector": {"matchLabels": {"a": "b"}}, "template": template});
        let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
        let metric = json!({"type": "External",
            "external": {"metric": {"name": "queue"}, "target": {"type": "Value", "value": "1"}}});
        let autoscaler = json!({"scaleTargetRef": target, "maxReplicas": 2, "metrics": [metric]});
        for (resource, spec) in [(DEPLOYMENTS, deployment), (AUTOSCALERS, autoscaler)] {
            let (body, options) =
                (json!({"metadata": {"name": "web"}, "spec": spec}), WriteOptions::default());
            let created = leader.objects.create(resource, Some("default"), body, &options).await;
            leader.view.apply_written(created.unwrap());
        }
        let answers = ask_adapters(&leader, &Key::new(AUTOSCALERS, Some("default"), "web")).await;
        let request = json!(["external.metrics.k8s.io", "namespaces/default/queue"]);
        assert_eq!(answers, MetricAnswers::from([(0, Ok(request))]));
    }

    #[tokio::test]
    async fn an_autoscaler_behind_a_webhook_that_hangs_delays_no_other() {
        let (leader, _dir) = crate::leader::testing::leader().await;
        for name in ["hangs", "other"] {
            let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": name});
            let spec = json!({"scaleTargetRef": target, "maxReplicas": 2});
            let (body, options) =
                (json!({"metadata": {"name": name}, "spec": spec}), WriteOptions::default());
            let created = leader.objects.create(AUTOSCALERS, Some("default"), body, &options).await;
            leader.view.apply_written(created.unwrap());
        }
        let webhook = Arc::new(HangingWebhook::for_names("hangs"));
        let objects = leader.objects.with_plugin(webhook.clone());
        let leader = Arc::new(Leader { objects, ..leader });
        let (mut all, mut held, mut common) =
            (BTreeMap::new(), HeldRounds::default(), Instant::now());
        let hangs = Key::new(AUTOSCALERS, Some("default"), "hangs");
        for _ in 0..2 {
            track(&leader, &mut all);
            run_due(&leader, &mut all, &mut held, &mut common).await;
            assert_eq!(Vec::from_iter(held.keys.values()), [&hangs]);
        }
        let other = leader.objects.get(AUTOSCALERS, Some("default"), "other").await.unwrap();
        assert_eq!(other.value().unwrap()["status"]["conditions"][0]["type"], "AbleToScale");
        webhook.end();
        while !held.keys.is_empty() {
            tokio::task::yield_now().await;
            run_due(&leader, &mut all, &mut held, &mut common).await;
        }
        assert_eq!(all[&hangs].backoff.retries(), 1);
    }
}
