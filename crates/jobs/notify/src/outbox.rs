//! What a channel has been told, and what it must hear next. Pure.
//!
//! There is no queue of messages. The next one follows from the incidents, so after any outage a
//! channel gets what has ended meanwhile, and then what is open.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use pontoon_admin_types::services::alerts::Failure;
use pontoon_diagnosis::cause::Topic;
use pontoon_diagnosis::words::text;
use pontoon_stack_types::Stack;
use serde::{Deserialize, Serialize};

use crate::incident::{Incident, Incidents, Outcome};
use crate::silence::{Silence, covers};

/// The most incidents in a message.
const BATCH_MAX: usize = 100;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Outbox {
    /// The uid of the channel's Secret.
    pub uid: String,
    /// The first incident that has not been looked at.
    next: u64,
    /// The incidents that the channel has not heard of, and those whose end it must still hear.
    untold: BTreeSet<u64>,
    told: BTreeSet<u64>,
    pub last_sent: Option<Timestamp>,
    pub failure: Option<Failure>,
    /// The recipients that did not get the last message, although others did.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub refused: Refusals,
    /// The last deployment that was announced, by the uid of its stack.
    #[serde(skip_serializing_if = "Option::is_none")]
    live: Option<BTreeMap<String, u32>>,
}

/// The answers of a mail server, by address.
pub type Refusals = BTreeMap<String, String>;

/// Who reads a channel.
#[derive(Clone, Copy, Default)]
pub struct Audience<'c> {
    /// `None` for a channel of the cluster.
    pub namespace: Option<&'c str>,
    /// The name of the channel's own Secret.
    pub secret: &'c str,
    /// Whether it is a program, which expects an end for each id.
    pub pairs_ids: bool,
}

impl Audience<'_> {
    pub(crate) fn sees(self, incident: &Incident) -> bool {
        let subject = &incident.problem.subject;
        let home = self.namespace.unwrap_or(pontoon_model::names::NAMESPACE_SYSTEM);
        let is_itself = incident.problem.topic == Topic::Notifications
            && subject.name == self.secret
            && subject.namespace == home;
        !is_itself && self.namespace.is_none_or(|own| own == subject.namespace)
    }

    fn is_spared(
        self,
        incident: &Incident,
        all: &Incidents,
        silences: &[Silence],
        now: Timestamp,
    ) -> bool {
        let mut silences =
            silences.iter().filter(|it| it.is_of_cluster || self.namespace.is_some());
        silences.any(|silence| covers(silence, &incident.problem.subject, now))
            || incident.ancestors(all).any(|parent| self.sees(parent))
    }
}

impl Outbox {
    /// A new channel hears of what is open, but not of the past.
    pub(crate) fn new(uid: &str, all: &Incidents) -> Self {
        let next = all.keys().next_back().map_or(0, |last| last + 1);
        let untold = all.values().filter(|it| it.is_open()).map(|it| it.id).collect();
        Self { uid: uid.to_owned(), next, untold, ..Self::default() }
    }

    /// The incidents of the next message: all have ended, or all are open.
    pub(crate) fn next_batch(
        &mut self,
        all: &Incidents,
        audience: Audience<'_>,
        silences: &[Silence],
        now: Timestamp,
    ) -> Vec<Arc<Incident>> {
        for (id, _) in all.range(self.next..) {
            self.untold.insert(*id);
            self.next = id + 1;
        }

        // The all-clear of a failure is due to those who have heard of its warning.
        let is_worsened = |incident: &Incident| {
            matches!(incident.outcome, Some(Outcome::Worsened | Outcome::Superseded))
        };
        let warnings = self.told.iter().filter_map(|id| all.get(id)).filter(|it| is_worsened(it));
        let failures = warnings.filter_map(|warning| warning.successor(all));
        self.told.extend(Vec::from_iter(failures.filter(|_| !audience.pairs_ids)));

        let find = |id: &u64| all.get(id).filter(|it| audience.pairs_ids || !is_worsened(it));
        let is_spared = |incident: &Incident| audience.is_spared(incident, all, silences, now);
        self.told.retain(|id| find(id).is_some());
        self.untold.retain(|id| {
            find(id).is_some_and(|it| audience.sees(it) && (it.is_open() || !is_spared(it)))
        });

        let known = self.told.union(&self.untold).filter_map(find);
        let mut batch = Vec::from_iter(known.filter(|it| !it.is_open()).take(BATCH_MAX).cloned());
        if batch.is_empty() {
            let due = self.untold.iter().filter_map(find).filter(|it| !is_spared(it));
            batch.extend(due.take(BATCH_MAX).cloned());
        }
        batch
    }

    /// The open incidents that the channel knows, unless they are silenced by now.
    pub(crate) fn firing(
        &self,
        all: &Incidents,
        audience: Audience<'_>,
        silences: &[Silence],
        now: Timestamp,
    ) -> Vec<Arc<Incident>> {
        let open = self.told.iter().filter_map(|id| all.get(id)).filter(|it| it.is_open());
        open.filter(|it| !audience.is_spared(it, all, silences, now)).cloned().collect()
    }

    /// The first stack with a successful deployment that the channel has not heard of. A channel that
    /// begins to ask does not hear of the past.
    pub(crate) fn next_live(&mut self, stacks: Option<Vec<Arc<Stack>>>) -> Option<Arc<Stack>> {
        let known = self.live.take();
        let stacks = stacks?;
        let announced = |stack: &Stack| match &known {
            Some(known) => known.get(text(&stack.metadata.uid)).copied().unwrap_or(0),
            None => stack.status.current,
        };

        let all =
            stacks.iter().map(|stack| (text(&stack.metadata.uid).to_owned(), announced(stack)));
        self.live = Some(all.collect());
        stacks.into_iter().find(|stack| stack.status.current > announced(stack))
    }

    pub(crate) fn record_live(&mut self, stack: &Stack) {
        let uid = text(&stack.metadata.uid).to_owned();
        self.live.get_or_insert_default().insert(uid, stack.status.current);
    }

    /// Whether the channel has yet to hear of an incident, or of its end.
    pub(crate) fn is_owed(&self) -> bool {
        !(self.told.is_empty() && self.untold.is_empty())
    }

    /// Changes whenever there is something new to tell.
    pub(crate) fn fingerprint(&self, all: &Incidents, live: Option<&Stack>) -> String {
        let known = self.told.union(&self.untold).filter_map(|id| all.get(id));
        let open = known.filter(|incident| incident.is_open()).count();
        format!("{:?} {open} {:?}", self.untold.last(), live.map(|stack| stack.status.current))
    }

    pub(crate) fn record_delivery(&mut self, batch: &[Arc<Incident>], now: Timestamp) {
        for incident in batch {
            self.untold.remove(&incident.id);
            match incident.is_open() {
                true => self.told.insert(incident.id),
                false => self.told.remove(&incident.id),
            };
        }
        (self.last_sent, self.failure) = (Some(now), None);
    }

    pub(crate) fn record_failure(&mut self, message: String, now: Timestamp) {
        let since = self.failure.as_ref().map_or(now, |failure| failure.since);
        self.failure = Some(Failure { since, message });
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The uids of the stacks that are announced, given the current deployment of each.
    fn announce(outbox: &mut Outbox, current: &[(&str, u32)]) -> Vec<String> {
        let stacks = Vec::from_iter(current.iter().map(|(uid, number)| {
            let stack =
                json!({"metadata": {"uid": uid}, "spec": {}, "status": {"current": number}});
            Arc::new(serde_json::from_value::<Stack>(stack).unwrap())
        }));

        let mut uids = Vec::new();
        while let Some(stack) = outbox.next_live(Some(stacks.clone())) {
            outbox.record_live(&stack);
            uids.extend(stack.metadata.uid.clone());
        }
        uids
    }

    #[test]
    fn each_deployment_is_announced_once_and_none_from_the_past() {
        let mut outbox = Outbox::default();
        assert_eq!(announce(&mut outbox, &[("a", 4)]), [""; 0]);
        assert_eq!(announce(&mut outbox, &[("a", 6), ("b", 1), ("c", 0)]), ["a", "b"]);

        assert!(outbox.next_live(None).is_none());
        assert_eq!(announce(&mut outbox, &[("a", 7)]), [""; 0], "the channel did not ask");
    }
}
