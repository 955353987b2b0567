//! Tells the cluster's channels of the problems that keep the leader from storing an incident, such
//! as a lost quorum. Any manager has an alarm, with a tracker and outboxes of its own.
//!
//! They are kept in a file in memory, which takes writes when the disk does not. So a restart of the
//! daemon neither repeats a message nor loses its all-clear.

use std::collections::BTreeMap;
use std::path::PathBuf;

use futures::future::join_all;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Secret;
use pontoon_apiserver::ListOptions;
use pontoon_index::problem::Problem;
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::rehearsal::Outlet;
use pontoon_model::resource::NAMESPACES;
use pontoon_store::Read;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::channel::{CHANNELS_MAX, Channel, ChannelType, StoredChannel};
use crate::formats::ALERT_REFRESH;
use crate::host::NotifyHost;
use crate::incident::{Incidents, Outcome};
use crate::message::{Entry, Message};
use crate::outbox::Outbox;
use crate::records::Records;
use crate::retry::Retry;
use crate::send::send;
use crate::tracker::Tracker;

/// How long a channel that is down has to hear of an incident's end.
const RETENTION: SignedDuration = SignedDuration::from_hours(24);

pub struct Alarm {
    host: NotifyHost,
    file: PathBuf,
    /// What the file has.
    saved: Saved,
    tracker: Tracker,
    /// By the uids of the channels' Secrets.
    lines: BTreeMap<String, Line>,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Saved {
    incidents: Incidents,
    outboxes: Vec<Outbox>,
}

/// The state of one channel.
#[derive(Default)]
struct Line {
    outbox: Outbox,
    retry: Retry,
    not_before: Option<Instant>,
    next_refresh: Option<Instant>,
}

impl Alarm {
    pub fn load(host: NotifyHost, file: PathBuf) -> Self {
        let json = std::fs::read(&file).unwrap_or_default();
        let saved: Saved = serde_json::from_slice(&json).unwrap_or_default();

        // The leader counts from 1, and other managers have started at other times.
        let now = Timestamp::now();
        let next_id = saved.incidents.keys().next_back().map_or(0, |last| last + 1);
        let next_id = next_id.max(now.as_microsecond().unsigned_abs());
        let tracker = Tracker::new(saved.incidents.clone(), next_id, now);

        let line = |outbox: &Outbox| Line { outbox: outbox.clone(), ..Line::default() };
        let lines =
            saved.outboxes.iter().map(|outbox| (outbox.uid.clone(), line(outbox))).collect();
        Self { host, file, saved, tracker, lines }
    }

    /// Takes the present problem every few seconds, and sends what is due. An absent problem ends
    /// only if the manager `is_well`: it may also be absent because another manager now speaks.
    pub async fn step(&mut self, problem: Option<Problem>, is_well: bool) {
        let now = Timestamp::now();
        self.tracker.step(problem.iter(), |_| is_well.then_some(Outcome::Resolved), now);
        self.tracker.incidents.retain(|_, incident| {
            incident.ended.is_none_or(|ended| now.duration_since(ended) < RETENTION)
        });

        let is_open = self.tracker.incidents.values().any(|incident| incident.is_open());
        if is_open || self.lines.values().any(|line| line.outbox.is_owed()) {
            self.tell_channels().await;
        }
        self.save();
    }

    async fn tell_channels(&mut self) {
        let Self { host, tracker, lines, .. } = self;
        let mut channels = BTreeMap::new();
        let all = cluster_channels(host).await;
        for StoredChannel { uid, channel, .. } in all {
            let Ok(channel) = channel else { continue };
            if channel.kind != ChannelType::Heartbeat {
                let outbox = Outbox::new(&uid, &tracker.incidents);
                lines.entry(uid.clone()).or_insert(Line { outbox, ..Line::default() });
                channels.insert(uid, channel);
            }
        }

        // Without any, the Secrets may be unreadable for now.
        lines.retain(|uid, _| {
            channels.contains_key(uid) || (channels.is_empty() && !tracker.incidents.is_empty())
        });

        let mut deliveries = Vec::new();
        for (uid, line) in lines.iter_mut() {
            if let Some(channel) = channels.get(uid) {
                deliveries.push(line.deliver(host, channel, &tracker.incidents));
            }
        }
        join_all(deliveries).await;
    }

    fn save(&mut self) {
        let outboxes = self.lines.values().map(|line| line.outbox.clone()).collect();
        let state = Saved { incidents: self.tracker.incidents.clone(), outboxes };
        if state == self.saved {
            return;
        }

        let json = serde_json::to_vec(&state).expect("plain data becomes JSON");
        if let Err(error) = pontoon_files::write_private(&self.file, &json) {
            tracing::warn!(%error, file = %self.file.display(), "cannot save the alarm");
        }
        self.saved = state;
    }
}

/// A manager that has started without a quorum has no view yet, but its own copy of the store.
async fn cluster_channels(host: &NotifyHost) -> Vec<StoredChannel> {
    let is_silent = match host.objects.get_local(NAMESPACES, None, NAMESPACE_SYSTEM).await {
        Ok(system) => Outlet::Notifications.is_closed(Some(&system.meta.annotations)),
        Err(_) => Outlet::Notifications.is_closed(host.view.read().setting_annotations()),
    };
    if is_silent {
        return Vec::new();
    }

    let local = ListOptions { resource_version: Some(0), ..ListOptions::default() };
    match host.objects.list_as::<Secret>(Some(NAMESPACE_SYSTEM), &local).await {
        Ok(secrets) => {
            secrets.into_iter().filter_map(StoredChannel::of).take(CHANNELS_MAX).collect()
        }
        Err(_) => {
            let all = StoredChannel::all(&host.view.read()).into_iter();
            all.filter(|stored| stored.namespace == NAMESPACE_SYSTEM).collect()
        }
    }
}

impl Line {
    async fn deliver(&mut self, host: &NotifyHost, channel: &Channel, all: &Incidents) {
        let silences = Records::new(&host.store).silences(Read::Local).await.unwrap_or_default();
        let audience = channel.audience("");
        let now = Timestamp::now();
        let mut batch = self.outbox.next_batch(all, audience, &silences, now);
        let is_alertmanager = channel.kind == ChannelType::Alertmanager;
        if batch.is_empty() && is_alertmanager && self.next_refresh <= Some(Instant::now()) {
            batch = self.outbox.firing(all, audience, &silences, now);
        }
        if batch.is_empty() || self.not_before > Some(Instant::now()) {
            return;
        }

        let dashboard = host.dashboard_url().await;
        let entries = batch
            .iter()
            .map(|incident| Entry::of(incident, all, audience, dashboard.as_deref()))
            .collect();
        let message = Message::of(entries, &self.outbox.uid, dashboard.as_deref());
        if !self.retry.allows(&message.id) {
            return;
        }

        let error = send(&host.view, channel, &message).await.err();
        self.not_before = Some(Instant::now() + self.retry.note(&message.id, error.as_ref()));
        self.next_refresh = Some(Instant::now() + ALERT_REFRESH);
        match error {
            None => self.outbox.record_delivery(&batch, now),
            Some(error) => tracing::warn!(error = error.message, "cannot send an alarm"),
        }
    }
}
