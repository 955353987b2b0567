//! The events about certificates, which are on their Ingresses.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::ObjectReference;
use parking_lot::Mutex;
use pontoon_cache::Key;
use pontoon_controllers::EventType;
use tokio::time::Instant;

use crate::events::{EventDetails, Recorder};

const COMPONENT: &str = "certificates";

/// Records events, and remembers the warnings about lasting states.
pub(super) struct Notices {
    recorder: Arc<Recorder>,
    /// When each Secret last had a warning, by reason.
    warned: Mutex<HashMap<Key, HashMap<&'static str, Instant>>>,
}

impl Notices {
    pub(super) fn new(recorder: Arc<Recorder>) -> Self {
        Self { recorder, warned: Mutex::default() }
    }

    /// Records an event, and logs it also if the Ingress is gone.
    pub(super) fn record(
        &self,
        ingress: Option<&ObjectReference>,
        kind: EventType,
        reason: &'static str,
        message: String,
    ) {
        match kind {
            EventType::Normal => tracing::info!("{message}"),
            EventType::Warning => tracing::warn!("{message}"),
        }
        let Some(ingress) = ingress else { return };
        let (reason, at) = (reason.into(), Timestamp::now());
        let details = EventDetails { kind, reason, message, at, component: COMPONENT, host: None };
        self.recorder.record(ingress.clone(), details);
    }

    /// Whether to warn: not if the Secret had such a warning within the interval.
    pub(super) fn is_due(&self, secret: &Key, reason: &'static str, interval: Duration) -> bool {
        let mut warned = self.warned.lock();
        let times = warned.entry(secret.clone()).or_default();
        let is_due = times.get(reason).is_none_or(|at| at.elapsed() >= interval);
        if is_due {
            times.insert(reason, Instant::now());
        }
        is_due
    }

    /// Forgets a Secret that no Ingress wants.
    pub(super) fn forget(&self, secret: &Key) {
        self.warned.lock().remove(secret);
    }
}
