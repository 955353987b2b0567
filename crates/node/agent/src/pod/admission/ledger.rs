//! What the pods of this node hold, and how often those of each controller were rejected. Pure. The
//! pod workers share one ledger, and admit one pod at a time.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::Assignments;
use pontoon_agent_state::pod_spec::is_docker_container;
use pontoon_backoff::Schedule;
use pontoon_metrics::maps::Entries;
use pontoon_model::pod_state::{PodConditionType, PodExt};

use super::succession::{Slot, waits_for_predecessor};
use super::{Demand, Usage, Verdict, has_started, judge};
use crate::pod::state::{KUBELET_BACKOFF, after};

/// How long a pod that does not fit waits before it is rejected: the node may learn of a new label
/// or resource a moment after the pod.
const REJECT_DELAY: Duration = Duration::from_secs(1);
/// The same for a pod that the scheduler has placed, which is most likely right.
const REJECT_DELAY_IF_SCHEDULED: Duration = Duration::from_secs(5);
/// The rejections of a controller's pods are forgotten after this time without another.
const FORGET_AFTER: Duration = KUBELET_BACKOFF.max().saturating_mul(2);

/// What a pod has of the node.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Tenure {
    Staying,
    Terminating,
    /// Nothing: it has ended, or does not fit.
    Out,
}

#[derive(Debug, PartialEq)]
struct Entry {
    name: String,
    slot: Option<Slot>,
    demand: Demand,
    tenure: Tenure,
    /// Whether the pod stays without an assignment.
    is_local: bool,
}

/// Successive rejections of one controller's pods.
#[derive(Debug)]
struct Rejections {
    rounds: u32,
    last_at: Timestamp,
}

/// A new pod's wait for its admission.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Application {
    /// The pod is not rejected before this time.
    pub reject_at: Timestamp,
    /// How many of its predecessors were rejected one after the other.
    round: u32,
}

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// By the pods' uids. A pod that waits for room has no entry.
    pods: HashMap<String, Entry>,
    /// By the controllers' uids.
    rejections: HashMap<String, Rejections>,
}

impl Entries for Ledger {
    fn entries(&self) -> usize {
        self.pods.len() + self.rejections.len()
    }
}

impl Ledger {
    /// Enters what the pod has now. Returns whether that is a change.
    pub(crate) fn set(&mut self, pod: &Pod, tenure: Tenure) -> bool {
        let entry = Entry {
            name: name(pod).to_owned(),
            slot: Slot::of(pod),
            demand: Demand::of(pod),
            tenure,
            is_local: is_docker_container(pod),
        };
        let is_changed = self.pods.get(uid(pod)) != Some(&entry);
        if is_changed {
            self.pods.insert(uid(pod).to_owned(), entry);
        }
        is_changed
    }

    /// Returns whether the pod had an entry.
    pub(crate) fn remove(&mut self, pod: &Pod) -> bool {
        self.pods.remove(uid(pod)).is_some()
    }

    /// Begins a new pod's wait. A controller replaces a rejected pod at once, so each successor
    /// waits twice as long for its rejection.
    pub(crate) fn apply(&self, now: Timestamp, pod: &Pod) -> Application {
        let earlier = controller(pod).and_then(|controller| self.rejections.get(controller));
        let round = earlier.filter(|it| it.is_recent(now)).map_or(0, |it| it.rounds);
        let is_scheduled = pod.has_true_condition(PodConditionType::Scheduled);
        let first = if is_scheduled { REJECT_DELAY_IF_SCHEDULED } else { REJECT_DELAY };
        let reject_delay = Schedule::new(first, KUBELET_BACKOFF.max()).delay(round);
        Application { reject_at: after(now, reject_delay), round }
    }

    /// Judges a new pod and enters the result. Also returns whether the ledger has changed.
    pub(crate) fn decide(&mut self, pod: &Pod, assignments: &Assignments) -> (Verdict, bool) {
        let verdict = match self.predecessor(pod, assignments) {
            Some(name) => Verdict::Wait(format!("The previous replica {name} has not exited yet")),
            None => judge(pod, assignments.node.as_deref(), &self.usage(pod, assignments)),
        };
        let is_changed = match verdict {
            Verdict::Admit => self.set(pod, Tenure::Staying),
            Verdict::Wait(_) => self.remove(pod),
            Verdict::Reject(_) => self.set(pod, Tenure::Out),
        };
        (verdict, is_changed)
    }

    /// The name of a pod that has to exit before this new one may start.
    pub(crate) fn predecessor<'a>(
        &'a self,
        new: &Pod,
        assignments: &'a Assignments,
    ) -> Option<&'a str> {
        let slot = Slot::of(new)?;
        let active = || assignments.pods.values().filter(|pod| pod.is_active());
        for (other, entry) in self.pods.iter().filter(|(other, _)| *other != uid(new)) {
            if entry.tenure == Tenure::Out || entry.slot.as_ref() != Some(&slot) {
                continue;
            }
            // The assignments tell of a deletion sooner than the pod's worker.
            let is_leaving =
                entry.tenure == Tenure::Terminating || active().all(|pod| uid(pod) != other);
            if waits_for_predecessor(new, is_leaving) {
                return Some(&entry.name);
            }
        }

        // After a reboot, the pods that ran before get their workers one by one.
        let mut resuming = active().filter(|pod| {
            has_started(pod) && uid(pod) != uid(new) && !self.pods.contains_key(uid(pod))
        });
        let in_slot = resuming.find(|pod| Slot::of(pod).as_ref() == Some(&slot))?;
        let is_leaving = false;
        waits_for_predecessor(new, is_leaving).then(|| name(in_slot))
    }

    /// Counts a rejection for the pod's controller.
    pub(crate) fn count_rejection(&mut self, now: Timestamp, pod: &Pod, application: Application) {
        self.rejections.retain(|_, rejections| rejections.is_recent(now));
        if let Some(controller) = controller(pod) {
            let known = self.rejections.get(controller).map_or(0, |known| known.rounds);
            let rounds = known.max(application.round.saturating_add(1));
            self.rejections.insert(controller.to_owned(), Rejections { rounds, last_at: now });
        }
    }

    /// What the pods other than `new` take.
    fn usage(&self, new: &Pod, assignments: &Assignments) -> Usage {
        let mut usage = Usage::default();
        let mut wanted = HashSet::new();
        for pod in assignments.pods.values().filter(|pod| pod.is_active()) {
            wanted.insert(uid(pod));
            if self.pods.contains_key(uid(pod)) || uid(pod) == uid(new) {
                continue;
            }
            // After a reboot, the pods that ran before get their workers one by one.
            if has_started(pod) {
                usage.staying.add(&Demand::of(pod));
            } else if seniority(pod) < seniority(new) {
                usage.passing.add(&Demand::of(pod));
            }
        }
        for (other, entry) in self.pods.iter().filter(|(other, _)| *other != uid(new)) {
            // The assignments tell of a deletion sooner than the pod's worker.
            let is_wanted = entry.is_local || wanted.contains(other.as_str());
            match entry.tenure {
                Tenure::Staying if is_wanted => usage.staying.add(&entry.demand),
                Tenure::Staying | Tenure::Terminating => usage.passing.add(&entry.demand),
                Tenure::Out => {}
            }
        }
        usage
    }
}

impl Rejections {
    fn is_recent(&self, now: Timestamp) -> bool {
        now < after(self.last_at, FORGET_AFTER)
    }
}

fn uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

fn name(pod: &Pod) -> &str {
    pod.metadata.name.as_deref().unwrap_or_default()
}

/// The uid of the pod's controller.
fn controller(pod: &Pod) -> Option<&str> {
    let mut owners = pod.metadata.owner_references.iter().flatten();
    owners.find(|owner| owner.controller == Some(true)).map(|owner| owner.uid.as_str())
}

/// Of pods that arrive together, the oldest is admitted first.
fn seniority(pod: &Pod) -> impl Ord {
    let meta = &pod.metadata;
    (&meta.creation_timestamp, &meta.namespace, &meta.name)
}
