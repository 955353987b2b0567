//! The newest events of this node and the cluster, for `docker events`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use tokio::sync::broadcast;

/// How many events are kept for `--since`, as in Docker, and for a slow client.
const KEPT: usize = 256;
const BUFFERED: usize = 1024;

/// An event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DockerEvent {
    /// The action, the ID and the image, repeated for clients of the first API versions. Only for
    /// containers and images.
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<String>,
    /// The type of the object, such as `container`.
    #[serde(rename = "Type")]
    pub kind: &'static str,
    #[serde(rename = "Action")]
    pub action: String,
    #[serde(rename = "Actor")]
    pub actor: EventActor,
    /// `local` for this node, `swarm` for the cluster.
    pub scope: &'static str,
    /// In seconds, and in nanoseconds.
    time: i64,
    #[serde(rename = "timeNano")]
    time_nano: i64,
}

/// The object of an event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct EventActor {
    #[serde(rename = "ID")]
    pub id: String,
    #[serde(rename = "Attributes")]
    pub attributes: BTreeMap<String, String>,
}

impl DockerEvent {
    /// An event of this node, at the current time.
    pub fn local(
        kind: &'static str,
        action: impl Into<String>,
        id: impl Into<String>,
        attributes: BTreeMap<String, String>,
    ) -> Self {
        let (action, id) = (action.into(), id.into());
        let now = Timestamp::now();
        let is_first_kind = ["container", "image"].contains(&kind);
        let from = attributes.get("image").filter(|_| kind == "container").cloned();
        Self {
            status: is_first_kind.then(|| action.clone()),
            id: is_first_kind.then(|| id.clone()),
            from,
            kind,
            action,
            actor: EventActor { id, attributes },
            scope: "local",
            time: now.as_second(),
            time_nano: i64::try_from(now.as_nanosecond()).unwrap_or(i64::MAX),
        }
    }

    /// An event of the cluster, at the current time.
    pub fn swarm(
        kind: &'static str,
        action: &str,
        id: String,
        attributes: BTreeMap<String, String>,
    ) -> Self {
        Self { scope: "swarm", ..Self::local(kind, action, id, attributes) }
    }

    /// When it happened, in nanoseconds since 1970.
    pub fn nanoseconds(&self) -> i64 {
        self.time_nano
    }
}

/// The newest events, and the clients that follow them.
#[derive(Debug)]
pub struct EventLog {
    newest: Mutex<VecDeque<Arc<DockerEvent>>>,
    sender: broadcast::Sender<Arc<DockerEvent>>,
}

impl Default for EventLog {
    fn default() -> Self {
        Self { newest: Mutex::default(), sender: broadcast::channel(BUFFERED).0 }
    }
}

impl EventLog {
    /// Adds an event.
    pub fn record(&self, event: DockerEvent) {
        let event = Arc::new(event);
        let mut newest = self.lock();
        if newest.len() == KEPT {
            newest.pop_front();
        }
        newest.push_back(event.clone());
        // Still locked, so that `subscribe` neither misses nor repeats an event. Fails without
        // listeners.
        drop(self.sender.send(event));
    }

    /// Returns the stored events, and a receiver for later ones.
    pub fn subscribe(&self) -> (Vec<Arc<DockerEvent>>, broadcast::Receiver<Arc<DockerEvent>>) {
        let newest = self.lock();
        (newest.iter().cloned().collect(), self.sender.subscribe())
    }

    /// How many clients wait for events.
    pub fn listeners(&self) -> usize {
        self.sender.receiver_count()
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Arc<DockerEvent>>> {
        self.newest.lock()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pulled(image: &str) -> DockerEvent {
        DockerEvent::local("image", "pull", image, BTreeMap::new())
    }

    #[test]
    fn only_the_newest_events_are_kept() {
        let log = EventLog::default();
        for number in 0..=KEPT {
            log.record(pulled(&number.to_string()));
        }
        let (kept, mut next) = log.subscribe();
        assert_eq!((kept.len(), kept[0].actor.id.as_str()), (KEPT, "1"));
        log.record(pulled("later"));
        assert_eq!(next.try_recv().unwrap().actor.id, "later");
    }

    #[test]
    fn containers_and_images_have_the_fields_of_old_clients() {
        let image = json!(pulled("a:1"));
        assert_eq!((&image["status"], &image["id"]), (&json!("pull"), &json!("a:1")));
        let attributes = BTreeMap::from([("image".to_owned(), "a:1".to_owned())]);
        let container = json!(DockerEvent::local("container", "die", "c", attributes));
        assert_eq!(container["from"], "a:1");
        let service = json!(DockerEvent::swarm("service", "create", "s".into(), BTreeMap::new()));
        assert_eq!((service.get("status"), &service["scope"]), (None, &json!("swarm")));
    }
}
