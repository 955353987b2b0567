//! Which pods a lost or drained node had. They are deleted once they are replaced, so the index
//! remembers those that it has seen. Of a loss before the index was built, only the time is known.

use std::collections::{BTreeMap, HashMap};

/// How long a change or a move is listed.
pub(crate) const HISTORY_SECONDS: i64 = 3_600;

/// A replacement may be created this long before the lost pod's status says that it is lost.
const EARLY_SECONDS: i64 = 5;
/// It is created at most this long after the lost pod has gone, or after an earlier loss.
const LATE_SECONDS: i64 = 30;

/// Why a pod had to leave its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Departure {
    Loss,
    Drain,
}

#[derive(Clone, Debug)]
struct LostPod {
    node: String,
    departure: Departure,
    at: i64,
    /// `None` while it exists, and its node is away.
    gone: Option<i64>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Losses {
    /// By the uids of the controller and the pod.
    seen: HashMap<String, BTreeMap<String, LostPod>>,
    /// The nodes that were lost before the index was built, by the time.
    earlier: BTreeMap<i64, String>,
}

/// The lost node that a pod's predecessor was on.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Origin<'l> {
    pub node: &'l str,
    pub departure: Departure,
    pub lost_at: i64,
    /// Otherwise it is concluded from the times alone.
    pub was_seen: bool,
}

impl Losses {
    pub(crate) fn add_earlier(&mut self, node: &str, at: i64) {
        self.earlier.insert(at, node.to_owned());
    }

    /// Returns whether it is the first lost pod of its controller at this time.
    pub(crate) fn add(
        &mut self,
        controller: &str,
        pod: &str,
        node: &str,
        (departure, at): (Departure, i64),
    ) -> bool {
        let pods = self.seen.entry(controller.to_owned()).or_default();
        let is_first = pods.values().all(|pod| pod.at != at);
        pods.insert(pod.to_owned(), LostPod { node: node.to_owned(), departure, at, gone: None });
        is_first
    }

    /// The pod was deleted, or its node has returned.
    pub(crate) fn end(&mut self, controller: &str, pod: &str, now: i64) {
        if let Some(pod) = self.seen.get_mut(controller).and_then(|pods| pods.get_mut(pod)) {
            pod.gone = Some(now);
        }
    }

    /// Forgets what is too old for `moves`.
    pub(crate) fn expire(&mut self, now: i64) {
        self.seen.retain(|_, pods| {
            pods.retain(|_, pod| now - pod.at < 2 * HISTORY_SECONDS);
            !pods.is_empty()
        });
    }

    /// The origin of a pod that a controller has created at a time.
    pub(crate) fn origin(&self, controller: &str, created: i64) -> Option<Origin<'_>> {
        let seen = self.seen.get(controller).into_iter().flat_map(BTreeMap::values);
        let replaced = seen.filter(|pod| {
            pod.at - EARLY_SECONDS <= created
                && pod.gone.is_none_or(|gone| created <= gone + LATE_SECONDS)
        });
        if let Some(pod) = replaced.max_by_key(|pod| pod.at) {
            let LostPod { node, departure, at, .. } = pod;
            return Some(Origin { node, departure: *departure, lost_at: *at, was_seen: true });
        }
        let (at, node) = self.earlier.range(created - LATE_SECONDS..=created + 1).next_back()?;
        Some(Origin { node, departure: Departure::Loss, lost_at: *at, was_seen: false })
    }
}
