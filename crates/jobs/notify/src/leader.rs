//! The leader's loop: it records incidents, expires the history, and runs a courier for each channel.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Namespace;
use pontoon_apiserver::history::HistoryEntry;
use pontoon_backoff::{Backoff, Schedule};
use pontoon_cache::CachedObject;
use pontoon_cluster::rpc::RpcError;
use pontoon_diagnosis::cause::Topic;
use pontoon_index::problem::{Problem, Subject};
use pontoon_index::{Need, Observer};
use pontoon_model::rehearsal::Rehearsal;
use pontoon_model::resource::STACK_DEPLOYMENTS;
use pontoon_model::settings::HISTORY_RETENTION;
use pontoon_store::Read;
use pontoon_supervisor::{PeriodicJob, supervise};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::channel::StoredChannel;
use crate::courier::Courier;
use crate::deployments::Corrections;
use crate::host::NotifyHost;
use crate::incident::{Incidents, Outcome};
use crate::records::{Records, Versioned};
use crate::retention::{self, Record};
use crate::silence::Silence;
use crate::tracker::Tracker;

const TICK: Duration = Duration::from_secs(1);
/// Old records are deleted in every 60th tick.
const TICKS_PER_EXPIRY: u64 = 60;
pub(crate) const BACKOFF: Schedule = Schedule::new(Duration::from_secs(1), Duration::from_secs(30));
const ENDED_MAX: usize = 2_000;
/// Even without a history, a channel that is down has this long to hear of an incident.
const DELIVERY_SECONDS: i64 = 86_400;

/// Keeps the history and sends the notifications, for one term. After any failure it starts again
/// from what is stored. Never returns.
pub async fn run(manager: &NotifyHost) {
    let mut backoff = BACKOFF.start();
    loop {
        let began = Instant::now();
        let Err(error) = async { Leader::load(manager).await?.run().await }.await;
        tracing::warn!(error = error.message, "cannot record the cluster's problems");
        pause(&mut backoff, began).await;
    }
}

/// Waits after the failure of a run. One that has lasted for a minute was a success.
pub(crate) async fn pause(backoff: &mut Backoff, began: Instant) {
    if began.elapsed() >= Duration::from_secs(60) {
        backoff.reset();
    }
    sleep(backoff.next_delay()).await;
}

/// A channel, and its courier unless it is invalid or a rehearsal keeps silent.
struct Running {
    stored: StoredChannel,
    _task: Option<AbortOnDropHandle<()>>,
}

struct Leader<'m> {
    manager: &'m NotifyHost,
    records: Records,
    head: Versioned<u64>,
    tracker: Tracker,
    /// What is stored. Couriers send nothing else.
    published: watch::Sender<Arc<Incidents>>,
    /// What `channels` was read from.
    secrets: Vec<Arc<CachedObject>>,
    rehearsal: Option<Rehearsal>,
    /// By the uids of their Secrets.
    channels: BTreeMap<String, Running>,
    observer: Option<Observer>,
    /// Whether the tracker has all problems. It lacks them while the index is being built.
    has_problems: bool,
}

impl<'m> Leader<'m> {
    async fn load(manager: &'m NotifyHost) -> Result<Self, RpcError> {
        let (records, now) = (Records::new(&manager.store), Timestamp::now());
        let head = records.head().await?;
        let incidents = records.incidents(Read::Linearizable).await?;

        Ok(Self {
            published: watch::Sender::new(Arc::new(incidents.clone())),
            tracker: Tracker::new(incidents, head.value.max(1), now),
            secrets: Vec::new(),
            rehearsal: None,
            channels: BTreeMap::new(),
            observer: None,
            has_problems: false,
            manager,
            records,
            head,
        })
    }

    async fn run(mut self) -> Result<std::convert::Infallible, RpcError> {
        let mut tick = 0_u64;
        let mut job = PeriodicJob::register("alerts");
        loop {
            let (now, retention) =
                (Timestamp::now(), self.manager.view.read().setting(HISTORY_RETENTION));
            self.follow_channels();
            let moves = self.observe(retention > 0);
            self.record_incidents(now).await?;
            if retention > 0 {
                self.records.add_changes(&moves).await?;
            }

            tick += 1;
            if tick == 1 && retention > 0 {
                self.correct_changes(now - SignedDuration::from_secs(retention)).await?;
            }
            if tick.is_multiple_of(TICKS_PER_EXPIRY) {
                self.expire(now.as_second(), retention).await?;
            }
            job.sleep(TICK).await;
        }
    }

    fn follow_channels(&mut self) {
        let rehearsal = Rehearsal::of(self.manager.view.read().setting_annotations());
        if rehearsal != self.rehearsal {
            self.rehearsal = rehearsal;
            self.secrets.clear();
            self.channels.clear();
        }

        let secrets = StoredChannel::secrets(&self.manager.view.read());
        if secrets.iter().map(Arc::as_ptr).eq(self.secrets.iter().map(Arc::as_ptr)) {
            return;
        }
        self.secrets = secrets;

        let all = StoredChannel::read_all(&self.secrets);
        let mut before = std::mem::take(&mut self.channels);
        for stored in all {
            let same = before.remove(&stored.uid).filter(|running| running.stored == stored);
            let uid = stored.uid.clone();
            self.channels.insert(uid, same.unwrap_or_else(|| self.start(stored)));
        }
    }

    fn start(&self, stored: StoredChannel) -> Running {
        let allowed = stored.channel.clone().ok().filter(|channel| {
            self.rehearsal.as_ref().is_none_or(|rehearsal| rehearsal.allows(channel.outlet()))
        });
        let task = allowed.map(|channel| {
            let courier = Courier {
                manager: self.manager.clone(),
                incidents: self.published.subscribe(),
                uid: stored.uid.clone(),
                secret: stored.secret_name(),
                channel,
            };
            let delivery = supervise("alert-delivery", move || courier.clone().run());
            AbortOnDropHandle::new(tokio::spawn(delivery))
        });
        Running { stored, _task: task }
    }

    /// The diagnosis runs only for a history or a channel. Returns the replicas that have moved.
    fn observe(&mut self, has_history: bool) -> Vec<HistoryEntry> {
        let has_channels = !self.channels.is_empty();
        if !has_history && !has_channels {
            (self.observer, self.has_problems) = (None, true);
            self.tracker.replace_all(Vec::new());
            return Vec::new();
        }

        let need = if has_channels { Need::Counters } else { Need::Objects };
        if self.observer.as_ref().is_none_or(|observer| observer.need() != need) {
            self.observer = Some(Observer::new(&self.manager.index, need));
            self.has_problems = false;
            self.tracker.replace_all(Vec::new());
        }
        let Some(mut update) = self.observer.as_mut().and_then(Observer::problems) else {
            return Vec::new();
        };
        // That is the alarm's message. A leader that can store it has a quorum again.
        update.present.retain(|problem| problem.topic != Topic::Quorum);
        self.tracker.update(&update.former, update.present);
        self.has_problems = true;
        update.moves
    }

    async fn record_incidents(&mut self, now: Timestamp) -> Result<(), RpcError> {
        if !self.has_problems {
            return Ok(());
        }
        let is_deleted = |subject: &Subject| {
            subject.key().is_some_and(|key| self.manager.view.read().entry(&key).is_none())
        };
        let outcome = |absent: &Problem| match &self.observer {
            _ if is_deleted(&absent.subject) => Some(Outcome::Deleted),
            Some(observer) if observer.is_undecided(absent) => None,
            _ => Some(Outcome::Resolved),
        };

        let changed = self.tracker.tick(outcome, now);
        self.save(Vec::from_iter(changed)).await
    }

    async fn save(&mut self, ids: Vec<u64>) -> Result<(), RpcError> {
        if !ids.is_empty() {
            self.head.value = self.tracker.next_id;
            self.records.save_incidents(&self.tracker.incidents, &ids, &mut self.head).await?;
            self.published.send_replace(Arc::new(self.tracker.incidents.clone()));
        }
        Ok(())
    }

    /// Adds the deployments that a leader of release 0.6.0 has run.
    async fn correct_changes(&self, since: Timestamp) -> Result<(), RpcError> {
        let deployments = {
            let cache = self.manager.view.read();
            let all = cache.entries(STACK_DEPLOYMENTS, None);
            Vec::from_iter(all.map(|(_, entry)| entry.object.clone()))
        };
        let stored = self.records.changes(since, Read::Linearizable).await?;
        self.records.correct_changes(Corrections::find(&stored, &deployments, since)).await
    }

    async fn expire(&mut self, now: i64, retention: i64) -> Result<(), RpcError> {
        let kept =
            if self.channels.is_empty() { retention } else { retention.max(DELIVERY_SECONDS) };
        let ended = self.tracker.incidents.values().filter_map(|incident| {
            Some(Record {
                key: incident.id,
                namespace: &incident.problem.subject.namespace,
                user: "",
                second: incident.ended?.as_second(),
            })
        });
        let ids = retention::expired(ended, now - kept, ENDED_MAX);
        ids.iter().for_each(|id| drop(self.tracker.incidents.remove(id)));
        self.save(ids).await?;
        self.records.expire_changes(now - retention).await?;

        self.end_orphaned_silences().await?;

        let uids = self.records.outboxes(Read::Local).await?.into_iter().map(|outbox| outbox.uid);
        let unused = uids.filter(|uid| !self.channels.contains_key(uid)).collect();
        self.records.delete_outboxes(unused).await
    }

    /// The next namespace of the same name may be another team's.
    async fn end_orphaned_silences(&mut self) -> Result<(), RpcError> {
        for silence in self.records.silences(Read::Local).await? {
            let Some(name) = &silence.namespace else { continue };
            let found = self.manager.view.read().get::<Namespace>(None, name).cloned();
            let created = found.and_then(|it| Some(it.metadata.creation_timestamp.as_ref()?.0));
            if !silence.is_of_cluster && created.is_none_or(|created| created > silence.since) {
                self.records.set_silence(Silence { until: Timestamp::MIN, ..silence }).await?;
            }
        }
        Ok(())
    }
}
