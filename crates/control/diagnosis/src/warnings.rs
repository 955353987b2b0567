//! The Warning events that name causes which no status has. The view has no events.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::ObjectReference;
use pontoon_cache::Key;
use pontoon_model::resource::{DAEMON_SETS, JOBS, PODS, STATEFUL_SETS};
use serde::Deserialize;

use crate::words::{cut, text};

/// The most warnings that are kept. The oldest give way.
pub const WARNINGS_MAX: usize = 10_000;

/// How long one is kept, which is as long as its event.
const KEPT_SECONDS: i64 = 3_600;
/// No object has a longer name or uid.
const NAME_BYTES_MAX: usize = 253;

/// What a warning is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    Mount,
    Sandbox,
    /// A readiness or startup probe, or Docker's health check.
    NotReady,
    Liveness,
    /// A container cannot be pulled or started, or has crashed.
    Failure,
    /// A workload cannot create pods.
    Creation,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    pub key: Key,
    uid: String,
    pub(crate) topic: Topic,
    /// Empty unless it is about one.
    container: String,
    pub message: String,
    pub first: i64,
    pub last: i64,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Event {
    metadata: EventMeta,
    involved_object: ObjectReference,
    reason: String,
    message: String,
    first_timestamp: Option<Timestamp>,
    last_timestamp: Timestamp,
}

#[derive(Deserialize)]
struct EventMeta {
    namespace: String,
}

impl Warning {
    /// Reads the JSON of an event; `None` if it names no cause.
    pub fn read(event: &[u8], now: i64) -> Option<Self> {
        let event: Event = serde_json::from_slice(event).ok()?;
        let topic = match event.reason.as_str() {
            "FailedMount" | "FailedMapVolume" | "FailedAttachVolume" => Topic::Mount,
            "FailedCreatePodSandBox" => Topic::Sandbox,
            // Kubernetes has one reason for all probes, and names the probe only in the message.
            "Unhealthy" if event.message.starts_with("Liveness") => Topic::Liveness,
            "Unhealthy" => Topic::NotReady,
            "Failed" | "BackOff" => Topic::Failure,
            "FailedCreate" => Topic::Creation,
            _ => return None,
        };
        let object = &event.involved_object;
        let mut kinds = [PODS, STATEFUL_SETS, DAEMON_SETS, JOBS].into_iter();
        let resource = kinds
            .find(|resource| resource.is_meant_by(text(&object.api_version), text(&object.kind)))?;
        let path = text(&object.field_path).split_once('{').filter(|_| topic != Topic::Failure);
        let container = path.map_or("", |(_, name)| name.trim_end_matches('}'));
        let (name, uid) = (text(&object.name), text(&object.uid));
        if [name, uid, container].iter().any(|text| text.len() > NAME_BYTES_MAX) {
            return None;
        }
        // One from the future would never be the oldest.
        let last = event.last_timestamp.as_second().min(now);
        Some(Self {
            // In the event's own namespace: its writer may have no permissions in another.
            key: Key::new(resource, Some(&event.metadata.namespace), name),
            uid: uid.to_owned(),
            topic,
            container: container.to_owned(),
            message: cut(&event.message),
            first: event.first_timestamp.map_or(last, Timestamp::as_second).min(last),
            last,
        })
    }
}

/// The uid of an object, the topic and the container.
type Slot = (String, Topic, String);

/// The newest warning of each object on each topic.
#[derive(Clone, Debug, Default)]
pub struct Warnings {
    by_object: HashMap<Key, BTreeMap<Slot, Warning>>,
    by_age: BTreeSet<(i64, Key, Slot)>,
}

impl Warnings {
    /// Returns the object whose warning had to give way.
    pub fn add(&mut self, mut warning: Warning) -> Option<Key> {
        let slot = (warning.uid.clone(), warning.topic, warning.container.clone());
        let of_object = self.by_object.entry(warning.key.clone()).or_default();
        if let Some(old) = of_object.remove(&slot) {
            self.by_age.remove(&(old.last, old.key.clone(), slot.clone()));
            let first = old.first.min(warning.first);
            warning = Warning { first, ..if old.last > warning.last { old } else { warning } };
        }
        self.by_age.insert((warning.last, warning.key.clone(), slot.clone()));
        of_object.insert(slot, warning);
        if self.by_age.len() > WARNINGS_MAX { self.remove_oldest() } else { None }
    }

    /// Removes a warning that is too old, and returns its object.
    pub fn expire(&mut self, now: i64) -> Option<Key> {
        self.by_age.first().filter(|(last, ..)| *last < now - KEPT_SECONDS)?;
        self.remove_oldest()
    }

    fn remove_oldest(&mut self) -> Option<Key> {
        let (_, key, slot) = self.by_age.pop_first()?;
        let of_object = self.by_object.get_mut(&key)?;
        of_object.remove(&slot);
        if of_object.is_empty() {
            self.by_object.remove(&key);
        }
        Some(key)
    }

    pub(crate) fn get(
        &self,
        key: &Key,
        uid: &str,
        topic: Topic,
        container: &str,
    ) -> Option<&Warning> {
        self.by_object.get(key)?.get(&(uid.to_owned(), topic, container.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_oldest_warning_gives_way_and_none_is_from_the_future() {
        const NOW: i64 = 1_800_000_000;
        let event = json!({
            "metadata": {"namespace": "shop"},
            "involvedObject": {"kind": "Pod", "name": "p", "uid": "u"},
            "reason": "FailedMount",
            "message": "",
            "lastTimestamp": Timestamp::from_second(NOW + 1_000_000).unwrap().to_string(),
        });
        let first = Warning::read(event.to_string().as_bytes(), NOW).unwrap();
        let mut warnings = Warnings::default();
        assert_eq!(warnings.add(first.clone()), None);

        for number in 1..=WARNINGS_MAX {
            assert!(warnings.get(&first.key, "u", Topic::Mount, "").is_some());
            let mut later = first.clone();
            (later.key.name, later.last) = (number.to_string(), NOW + 1);
            warnings.add(later);
        }
        assert!(warnings.get(&first.key, "u", Topic::Mount, "").is_none());
        assert_eq!(warnings.expire(NOW + 3_601), None);
        assert!(warnings.expire(NOW + 3_602).is_some());
    }
}
