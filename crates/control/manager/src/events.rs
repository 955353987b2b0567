//! Records Kubernetes events. Repeated events increase the count of one object, as in client-go.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::time::Duration;

use futures::future::{FutureExt, join_all};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ObjectReference;
use parking_lot::Mutex;
use pontoon_apiserver::{Objects, Patch, WriteOptions, WrittenPart};
use pontoon_controllers::EventType;
use pontoon_model::resource;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::event_quota::PodEventQuota;

/// Most written events that are remembered to count their repetitions. When there are more, all are
/// forgotten.
const WRITTEN_MAX: usize = 4096;
/// Longer messages are truncated, as in Kubernetes.
const MESSAGE_BYTES_MAX: usize = 1024;
/// Most events waiting to be written. Tens of thousands of pods can be scheduled in seconds.
const QUEUE_MAX: usize = 65_536;
/// Most events written at the same time.
const BATCH_MAX: usize = 256;
/// How long the first event waits for others to share a batch. Meanwhile more important writes,
/// such as that of the pod that the event is about, go first. While there are many events, they may
/// use only a quarter of the time, up to the longer delay.
const BATCH_DELAY: Duration = Duration::from_millis(10);
const BATCH_DELAY_MAX: Duration = Duration::from_millis(250);
/// How old normal events become before they are written, unless their batch has a warning: when
/// many pods start at once, the writes of their events would delay them.
const NORMAL_EVENT_AGE: Duration = Duration::from_secs(1);
/// The period in which an object gets one throttled event of a component, and the most such events
/// of all objects in a period.
const THROTTLE_PERIOD: Duration = Duration::from_secs(60);
const THROTTLED_MAX: usize = 1000;

/// Writes events in the background, on a best-effort basis: a failed write is only logged.
pub struct Recorder {
    queue: mpsc::Sender<QueuedEvent>,
    throttle: Mutex<Throttle>,
    pod_events: Mutex<PodEventQuota>,
    _writer: AbortOnDropHandle<()>,
}

/// Limits the events about failures that are retried again and again.
#[derive(Default)]
struct Throttle {
    period_end: Option<Instant>,
    /// The components and objects that had an event in this period.
    recorded: HashSet<(&'static str, [Option<String>; 4])>,
}

impl Throttle {
    fn admits(&mut self, now: Instant, component: &'static str, object: &ObjectReference) -> bool {
        if self.period_end.is_none_or(|end| end <= now) {
            *self = Self { period_end: Some(now + THROTTLE_PERIOD), recorded: HashSet::new() };
        }
        let object = [&object.kind, &object.namespace, &object.name, &object.uid].map(Clone::clone);
        self.recorded.len() < THROTTLED_MAX && self.recorded.insert((component, object))
    }
}

/// The content of an event.
pub struct EventDetails {
    pub kind: EventType,
    /// The reason, a word in camel case.
    pub reason: Cow<'static, str>,
    /// The message, a sentence for people.
    pub message: String,
    pub at: Timestamp,
    /// The reporting component.
    pub component: &'static str,
    /// The node on which the component runs. `None` for a component of the leader.
    pub host: Option<String>,
}

/// A queued event, or several equal ones of a batch.
struct QueuedEvent {
    regarding: ObjectReference,
    details: EventDetails,
    /// How often it occurred in this batch.
    count: u64,
    /// When it first occurred in this batch.
    first_at: Timestamp,
}

/// Events with the same key are repetitions of one event.
#[derive(Clone, PartialEq, Eq, Hash)]
struct EventKey {
    uid: String,
    field: String,
    reason: Cow<'static, str>,
    message: String,
}

/// The Event object that was written for an event.
#[derive(Clone)]
struct WrittenEvent {
    name: String,
    /// How often the event has occurred in total.
    count: u64,
}

impl Recorder {
    /// Starts a recorder. Requires a tokio runtime.
    #[must_use]
    pub fn new(objects: Objects) -> Self {
        let (queue, events) = mpsc::channel(QUEUE_MAX);
        // Begins above the numbers of earlier recorders, whose Event objects still exist.
        let serial = u64::try_from(Timestamp::now().as_nanosecond()).unwrap_or_default();
        let writer = EventWriter { objects, written: HashMap::new(), serial };
        let writer = AbortOnDropHandle::new(tokio::spawn(writer.run(events).boxed()));
        let pod_events = Mutex::new(PodEventQuota::new(Instant::now().into_std()));
        Self { queue, throttle: Mutex::default(), pod_events, _writer: writer }
    }

    pub(crate) fn set_pod_event_rate(&self, per_second: i64) {
        self.pod_events.lock().set_rate(per_second, Instant::now().into_std());
    }

    /// Queues an event, unless its component has just recorded one about the object in this way.
    pub(crate) fn record_throttled(&self, regarding: ObjectReference, details: EventDetails) {
        let mut throttle = self.throttle.lock();
        if throttle.admits(Instant::now(), details.component, &regarding) {
            self.record(regarding, details);
        }
    }

    /// Queues an event. Drops it if the queue is full, or beyond the quota of pods' events.
    pub fn record(&self, regarding: ObjectReference, mut details: EventDetails) {
        let is_routine =
            details.kind == EventType::Normal && regarding.kind.as_deref() == Some("Pod");
        if is_routine && !self.pod_events.lock().allow(Instant::now().into_std()) {
            return;
        }

        truncate_message(&mut details.message);
        let event = QueuedEvent { regarding, count: 1, first_at: details.at, details };
        if self.queue.try_send(event).is_err() {
            tracing::debug!("the event queue is full; drop an event");
        }
    }
}

struct EventWriter {
    objects: Objects,
    written: HashMap<EventKey, WrittenEvent>,
    /// A number that increases with each event. It makes the names of Event objects unique.
    serial: u64,
}

impl EventWriter {
    async fn run(mut self, mut queue: mpsc::Receiver<QueuedEvent>) {
        let mut delay = BATCH_DELAY;
        while let Some(first) = queue.recv().await {
            tokio::time::sleep(delay).await;
            let events = collect_batch(first, &mut queue).await;
            let began = Instant::now();
            self.write(events).await;
            delay = (3 * began.elapsed()).clamp(BATCH_DELAY, BATCH_DELAY_MAX);
        }
    }

    /// Writes a batch. Equal events become one write.
    async fn write(&mut self, events: Vec<QueuedEvent>) {
        let mut distinct: HashMap<EventKey, (u64, QueuedEvent)> = HashMap::new();
        for mut event in events {
            self.serial += 1;
            let event_key = event.event_key();
            if let Some((_, earlier)) = distinct.remove(&event_key) {
                (event.count, event.first_at) = (event.count + earlier.count, earlier.first_at);
            }
            distinct.insert(event_key, (self.serial, event));
        }
        // Clients sort the events of one second by name, so write them in order.
        let mut distinct: Vec<_> = distinct.into_iter().collect();
        distinct.sort_unstable_by_key(|(_, (serial, _))| *serial);
        let objects = &self.objects;
        let mut writes = Vec::new();
        for (event_key, (serial, event)) in distinct {
            let existing = self.written.get(&event_key).cloned();
            writes.push(async move {
                let written = event.write(objects, existing, serial).await;
                written.map(|written| (event_key, written))
            });
        }
        for (event_key, written) in join_all(writes).await.into_iter().flatten() {
            if self.written.len() >= WRITTEN_MAX {
                self.written.clear();
            }
            self.written.insert(event_key, written);
        }
    }
}

/// Takes the queued events, and waits until one of them is due.
async fn collect_batch(
    first: QueuedEvent,
    queue: &mut mpsc::Receiver<QueuedEvent>,
) -> Vec<QueuedEvent> {
    let mut due = Instant::now() + first.time_until_due();
    let mut events = vec![first];
    while events.len() < BATCH_MAX {
        let next = match queue.try_recv() {
            Ok(event) => Some(event),
            Err(_) => tokio::time::timeout_at(due, queue.recv()).await.ok().flatten(),
        };
        let Some(event) = next else { break };
        due = due.min(Instant::now() + event.time_until_due());
        events.push(event);
    }
    // Wait even if the batch is full, but not for an expired timer: that can take a millisecond.
    if due > Instant::now() {
        tokio::time::sleep_until(due).await;
    }
    events
}

impl QueuedEvent {
    /// How long the event can wait for others.
    fn time_until_due(&self) -> Duration {
        if self.details.kind == EventType::Warning {
            return Duration::ZERO;
        }
        // The clock of the node that has reported it may differ.
        let age = Duration::try_from(Timestamp::now().duration_since(self.details.at));
        NORMAL_EVENT_AGE.saturating_sub(age.unwrap_or_default())
    }

    fn event_key(&self) -> EventKey {
        EventKey {
            uid: self.regarding.uid.clone().unwrap_or_default(),
            field: self.regarding.field_path.clone().unwrap_or_default(),
            reason: self.details.reason.clone(),
            message: self.details.message.clone(),
        }
    }

    /// Increases the count of the existing object, or creates a new one whose name contains
    /// `serial`. `None` if that fails.
    async fn write(
        &self,
        objects: &Objects,
        existing: Option<WrittenEvent>,
        serial: u64,
    ) -> Option<WrittenEvent> {
        if let Some(WrittenEvent { name, count }) = existing {
            let count = count + self.count;
            if self.set_count(objects, &name, count).await {
                return Some(WrittenEvent { name, count });
            }
        }
        let name = format!("{}.{serial:x}", self.regarding.name.as_deref().unwrap_or("object"));
        self.create(objects, &name).await.then_some(WrittenEvent { name, count: self.count })
    }

    /// Updates the object's count. False if the object was deleted, so that another one is needed.
    /// After other errors the next repetition writes the right count.
    async fn set_count(&self, objects: &Objects, name: &str, count: u64) -> bool {
        let change = json!({ "count": count, "lastTimestamp": seconds(self.details.at) });
        let (patch, options) = (Patch::Merge(change), WriteOptions::default());
        let namespace = Some(self.namespace());
        let patched = objects
            .patch(resource::EVENTS, namespace, name, &patch, WrittenPart::None, &options)
            .await;
        match patched {
            Err(status) if status.is_not_found() => false,
            Err(status) => {
                tracing::debug!(status.message, "cannot count an event");
                true
            }
            Ok(_) => true,
        }
    }

    async fn create(&self, objects: &Objects, name: &str) -> bool {
        let details = &self.details;
        let body = json!({
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": { "namespace": self.namespace(), "name": name },
            "involvedObject": self.regarding,
            "type": if details.kind == EventType::Warning { "Warning" } else { "Normal" },
            "reason": details.reason,
            "message": details.message,
            "source": { "component": details.component, "host": details.host },
            "firstTimestamp": seconds(self.first_at),
            "lastTimestamp": seconds(details.at),
            "count": self.count,
        });
        let options = WriteOptions::default();
        let created =
            objects.create(resource::EVENTS, Some(self.namespace()), body, &options).await;
        created
            .inspect_err(|status| tracing::debug!(status.message, "cannot write an event"))
            .is_ok()
    }

    /// Events about objects without a namespace, such as nodes, are in `default`.
    fn namespace(&self) -> &str {
        self.regarding.namespace.as_deref().unwrap_or("default")
    }
}

/// Kubernetes' `Time` has whole seconds.
fn seconds(at: Timestamp) -> String {
    format!("{at:.0}")
}

fn truncate_message(message: &mut String) {
    message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Event;
    use pontoon_apiserver::{ListOptions, WatchOptions};
    use pontoon_cluster::testing;
    use pontoon_store::StoreConfig;

    use super::*;

    #[test]
    fn the_throttle_limits_each_object_and_all_together() {
        let (mut throttle, start) = (Throttle::default(), Instant::now());
        let mut admits = |now, number: usize| {
            let object = ObjectReference { name: Some(number.to_string()), ..Default::default() };
            throttle.admits(now, "test", &object)
        };
        assert!(admits(start, 0) && !admits(start, 0));
        assert!((1..THROTTLED_MAX).all(|number| admits(start, number)));
        assert!(!admits(start, THROTTLED_MAX));
        assert!(admits(start + THROTTLE_PERIOD, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_batch_of_normal_events_waits_unless_it_has_a_warning() {
        let event = |kind| {
            let (at, message) = (Timestamp::MAX, String::new());
            let details =
                EventDetails { kind, reason: "".into(), message, at, component: "", host: None };
            QueuedEvent { regarding: ObjectReference::default(), details, count: 1, first_at: at }
        };
        for (first, is_due) in [(EventType::Normal, false), (EventType::Warning, true)] {
            let (sender, mut queue) = mpsc::channel(BATCH_MAX);
            (0..BATCH_MAX).for_each(|_| drop(sender.try_send(event(EventType::Normal))));
            let batch = collect_batch(event(first), &mut queue).now_or_never();
            assert_eq!(batch.map(|batch| batch.len()), is_due.then_some(BATCH_MAX));
        }
    }

    #[tokio::test]
    async fn repeated_events_increase_the_count_of_one_object() {
        let dir = tempfile::tempdir().unwrap();
        let objects = Objects::new(testing::store(StoreConfig::new(dir.path(), 1)).await);
        objects.bootstrap().await.unwrap();
        let recorder = Recorder::new(objects.clone());
        let mut watch =
            objects.watch(resource::EVENTS, None, WatchOptions::default()).await.unwrap();
        let record = |message: &str| {
            let details = EventDetails {
                kind: EventType::Normal,
                reason: "Tested".into(),
                message: message.to_owned(),
                at: Timestamp::UNIX_EPOCH,
                component: "test",
                host: None,
            };
            recorder.record(ObjectReference::default(), details);
        };
        // Records each message this number of times in one batch. Its object then has this total
        // count.
        for (message, repetitions, count) in [("a", 1, 1), ("a", 1, 2), ("b", 3, 3), ("a", 2, 4)] {
            (0..repetitions).for_each(|_| record(message));
            // One write for the whole batch.
            watch.next().await.unwrap().unwrap();
            let all: Vec<Event> = objects.list_as(None, &ListOptions::default()).await.unwrap();
            let event = all.iter().find(|event| event.message.as_deref() == Some(message)).unwrap();
            assert_eq!((event.count, event.type_.as_deref()), (Some(count), Some("Normal")));
        }
        // The names of Event objects, by which a list is sorted, are in the order of the events.
        let messages = ["c", "d", "e", "f", "g", "h"];
        messages.into_iter().for_each(record);
        for _ in messages {
            watch.next().await.unwrap().unwrap();
        }
        let all: Vec<Event> = objects.list_as(None, &ListOptions::default()).await.unwrap();
        let written = all.iter().filter_map(|event| event.message.as_deref());
        let written: Vec<_> = written.filter(|message| messages.contains(message)).collect();
        assert_eq!(written, messages);
    }
}
