//! The leader's task for one channel. It records a message after its delivery, so a leader that
//! dies in between leaves it to be sent again.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::Key;
use pontoon_cluster::rpc::RpcError;
use pontoon_diagnosis::words::text;
use pontoon_index::deployment::Deployment;
use pontoon_index::problem::Problem;
use pontoon_logs::LogQuery;
use pontoon_logs::cluster::Found;
use pontoon_model::pod_state::PodExt;
use pontoon_model::resource::STACKS;
use pontoon_stack_types::Stack;
use pontoon_store::Read;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::channel::{Channel, ChannelType};
use crate::formats::ALERT_REFRESH;
use crate::host::NotifyHost;
use crate::incident::{Incident, Incidents};
use crate::leader;
use crate::message::{Entry, Message};
use crate::outbox::{Audience, Outbox, Refusals};
use crate::records::{Records, Versioned};
use crate::retry::Retry;
use crate::send::{SendError, send};

/// How often silences and stacks are read again.
const RECHECK: Duration = Duration::from_secs(5);
/// How many problems of a message get their logs, how many lines, and how long that may take.
const LOGS_MAX: usize = 3;
const LOG_LINES: usize = 10;
const LOG_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(crate) struct Courier {
    pub manager: NotifyHost,
    pub incidents: watch::Receiver<Arc<Incidents>>,
    /// The uid and the name of the channel's Secret.
    pub uid: String,
    pub secret: String,
    pub channel: Channel,
}

impl Courier {
    /// Never returns.
    pub(crate) async fn run(mut self) {
        let (records, mut backoff) = (Records::new(&self.manager.store), leader::BACKOFF.start());
        loop {
            let began = Instant::now();
            let Err(error) = match self.channel.kind {
                ChannelType::Heartbeat => self.beat(&records).await,
                _ => self.deliver(&records).await,
            };
            tracing::warn!(channel = self.secret, error = error.message, "cannot record a message");
            leader::pause(&mut backoff, began).await;
        }
    }

    fn audience(&self) -> Audience<'_> {
        self.channel.audience(&self.secret)
    }

    async fn load(&self, records: &Records) -> Result<(Outbox, Versioned<Outbox>), RpcError> {
        let stored = records.outbox(&self.uid).await?;
        let outbox = match stored.revision {
            0 => Outbox::new(&self.uid, &self.incidents.borrow()),
            _ => stored.value.clone(),
        };
        Ok((outbox, stored))
    }

    async fn deliver(&mut self, records: &Records) -> Result<Infallible, RpcError> {
        let (mut outbox, mut stored) = self.load(records).await?;
        let (mut retry, mut next_refresh) = (Retry::default(), Instant::now());
        loop {
            let (all, now) = (self.incidents.borrow_and_update().clone(), Timestamp::now());
            let silences = records.silences(Read::Local).await?;
            let mut batch = outbox.next_batch(&all, self.audience(), &silences, now);
            let alerts = match self.channel.kind {
                ChannelType::Alertmanager => outbox.firing(&all, self.audience(), &silences, now),
                _ => Vec::new(),
            };
            if batch.is_empty() && Instant::now() >= next_refresh {
                batch.clone_from(&alerts);
                next_refresh = Instant::now() + ALERT_REFRESH;
            }

            let live = outbox.next_live(self.stacks()).filter(|_| batch.is_empty());
            let is_idle = batch.is_empty() && live.is_none();
            // Nothing is tried again, so nothing would end the failure's problem.
            if let Some(failure) = outbox.failure.take_if(|_| is_idle && alerts.is_empty()) {
                records.set_last_failure(&self.uid, Some(failure)).await?;
            }

            let news = outbox.fingerprint(&all, live.as_deref());
            // Alerts that are not sent again would expire, as if they were resolved.
            if is_idle || (alerts.is_empty() && !retry.allows(&news)) {
                records.save_outbox(&outbox, &mut stored).await?;
                drop(timeout(RECHECK, self.incidents.changed()).await);
                continue;
            }

            // A leader that is cut off does not know yet that another has taken over.
            if records.outbox(&self.uid).await?.revision != stored.revision {
                return Err(RpcError::conflict("another manager has taken over sending alerts"));
            }
            let message = match &live {
                Some(stack) => self.announce(stack).await,
                None => self.compose(&batch, &all).await,
            };
            let result = send(&self.manager.view, &self.channel, &message).await;
            let pause = retry.note(&news, result.as_ref().err());

            if let (Some(stack), Ok(_)) = (&live, &result) {
                outbox.record_live(stack);
            }
            self.note(&mut outbox, &batch, result);
            self.save_result(records, &outbox, &mut stored).await?;
            sleep(pause).await;
        }
    }

    /// The stacks whose deployments the channel asks for; `None` if it asks for none.
    fn stacks(&self) -> Option<Vec<Arc<Stack>>> {
        let namespace = self.channel.namespace.as_deref();
        let list = || self.manager.view.read().list::<Stack>(namespace).cloned().collect();
        self.channel.sends_deployments.then(list)
    }

    async fn announce(&self, stack: &Stack) -> Message {
        let dashboard = self.manager.dashboard_url().await;
        let key = Key::new(STACKS, stack.metadata.namespace.as_deref(), text(&stack.metadata.name));
        let deployment = Deployment::of(&self.manager.view.read(), &key, stack.status.current);
        Message::live(stack, deployment.unwrap_or_default(), &self.uid, dashboard.as_deref())
    }

    /// Sends heartbeats while the managers have a quorum. Only a change of the result is stored.
    async fn beat(&self, records: &Records) -> Result<Infallible, RpcError> {
        let (mut outbox, mut stored) = self.load(records).await?;
        let message = Message::test(None, None, Timestamp::now());
        loop {
            let next = Instant::now() + self.channel.every;
            records.head().await?;

            let result = send(&self.manager.view, &self.channel, &message).await;
            self.note(&mut outbox, &[], result);
            outbox.last_sent = None;
            self.save_result(records, &outbox, &mut stored).await?;
            tokio::time::sleep_until(next).await;
        }
    }

    /// A delivery also ends the failure of an earlier test.
    async fn save_result(
        &self,
        records: &Records,
        outbox: &Outbox,
        stored: &mut Versioned<Outbox>,
    ) -> Result<(), RpcError> {
        records.save_outbox(outbox, stored).await?;
        if outbox.failure.is_none() {
            records.set_last_failure(&self.uid, None).await?;
        }
        Ok(())
    }

    fn note(
        &self,
        outbox: &mut Outbox,
        batch: &[Arc<Incident>],
        result: Result<Refusals, SendError>,
    ) {
        match result {
            Ok(refused) => {
                outbox.record_delivery(batch, Timestamp::now());
                outbox.refused = refused;
            }
            Err(SendError { message, .. }) => {
                if outbox.failure.is_none() {
                    tracing::warn!(channel = self.secret, error = message, "cannot send a message");
                }
                outbox.record_failure(message, Timestamp::now());
            }
        }
    }

    async fn compose(&self, batch: &[Arc<Incident>], all: &Incidents) -> Message {
        let dashboard = self.manager.dashboard_url().await;
        let entry = |incident: &Arc<Incident>| {
            Entry::of(incident, all, self.audience(), dashboard.as_deref())
        };
        let mut entries = Vec::from_iter(batch.iter().map(entry));

        let open =
            entries.iter_mut().filter(|entry| entry.incident.is_open() && self.channel.sends_logs);
        let with_pods =
            Vec::from_iter(open.filter(|it| it.incident.problem.pod.is_some()).take(LOGS_MAX));
        for entry in with_pods {
            entry.log = self.last_lines(&entry.incident.problem).await.unwrap_or_default();
        }
        Message::of(entries, &self.uid, dashboard.as_deref())
    }

    async fn last_lines(&self, problem: &Problem) -> Option<Vec<String>> {
        let (namespace, name) = (problem.subject.namespace.clone(), problem.pod.clone()?);
        let pod = self.manager.view.read().get::<Pod>(Some(&namespace), &name).cloned()?;
        let since = pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
        let query =
            LogQuery { namespace, name, since, tail: Some(LOG_LINES), ..LogQuery::default() };

        let nodes = vec![pod.node_name()?.to_owned()];
        let found = pontoon_logs::cluster::search(&self.manager.dialer, nodes, &query);
        let found: Vec<Found> = timeout(LOG_TIMEOUT, found.collect()).await.ok()?;
        let line = |found| match found {
            Found::Line(line) => Some(line.line),
            Found::Gap { .. } => None,
        };
        Some(found.into_iter().filter_map(line).collect())
    }
}
