//! A problem from its beginning to its end, as the store keeps it.

// Incidents are stored before any channel hears of them, and are also the history, so the
// dashboard, the CLI and messages never disagree. They're store keys rather than objects, whose
// readers would see causes that their roles hide. A channel has no queue, only the incidents that
// it has been told, so an outage costs no space. A message is recorded after its delivery, so it
// may be sent twice but is never lost. There are no thresholds or routing rules, which Prometheus
// and Alertmanager provide.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use pontoon_index::problem::Problem;
use serde::{Deserialize, Serialize};

pub type Incidents = BTreeMap<u64, Arc<Incident>>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Incident {
    /// Counts up, and is never used again.
    pub id: u64,
    #[serde(flatten)]
    pub problem: Problem,
    /// When the leader recorded it.
    pub opened: Timestamp,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<Outcome>,
    /// The incident that explains it. A channel that is told of that one is not told of this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parent: Option<u64>,
    /// How often the problem had ended shortly before.
    pub repeats: u32,
    /// Whether it was opened as a warning, and has become a failure.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_escalated: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Resolved,
    /// The object is gone.
    Deleted,
    /// The warning has become a failure, which is a new incident.
    Worsened,
    /// Another cause has taken its place, which is a new incident.
    Superseded,
}

impl Incident {
    #[must_use]
    pub fn began(&self) -> Timestamp {
        self.problem.since.unwrap_or(self.opened)
    }

    #[must_use]
    pub fn is_open(&self) -> bool {
        self.ended.is_none()
    }

    /// The id of the next incident of the same object and topic.
    pub(crate) fn successor(&self, all: &Incidents) -> Option<u64> {
        let Problem { subject, topic, .. } = &self.problem;
        let mut later = all.range(self.id + 1..).map(|(_, it)| it);
        later
            .find(|it| it.problem.subject == *subject && it.problem.topic == *topic)
            .map(|it| it.id)
    }

    /// Its parent, and that one's.
    pub(crate) fn ancestors<'i>(
        &self,
        all: &'i Incidents,
    ) -> impl Iterator<Item = &'i Self> + use<'i> {
        let parent =
            |child: &Self| all.get(&child.parent.filter(|id| *id < child.id)?).map(|it| &**it);
        std::iter::successors(parent(self), move |child| parent(child))
    }
}
