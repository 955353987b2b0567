//! Turns the problems of each moment into incidents: it waits out blips, damps flapping, and finds
//! the incident that explains another. Pure.

#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use pontoon_diagnosis::cause::Topic;
use pontoon_index::problem::{Origin, Problem, Severity, Subject};
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::resource::{JOBS, NODES, PODS};

use crate::incident::{Incident, Incidents, Outcome};

/// All times are in seconds. How long a problem must last. A site may be without a backend for
/// longer, as while its only task is replaced.
const HOLD: i64 = 5;
const HOLD_OF_SITE: i64 = 30;
/// A store's condition may be stored only after its end, when the alarm has long told of it.
const HOLD_OF_STORE: i64 = 15;
/// How long it must be gone. Each recent repetition multiplies that by four.
const CLEAR: i64 = 15;
const CLEAR_MAX: i64 = 3_600;
const REPEAT_WINDOW: i64 = 2 * 3_600;
/// What begins this soon after the loss of a node is put down to that loss. The window covers the
/// default of `failover-grace-period`.
const FALLOUT_WINDOW: i64 = 360;
/// From this age on, a problem stands alone unless its cause names its parent.
const GUESS_LIFETIME: i64 = 900;
/// A site that goes down later than this after a message gets its own, whatever the cause. The window
/// covers the minute in which a new site may lack a backend.
const OUTAGE_WINDOW: i64 = 60;
/// How long a problem may outlast its parent before it stands alone.
const RECOVERY: i64 = 120;
/// A warning that turns into a failure is a new incident. But within this time, a crash that turns
/// into a crash loop is the same.
const CRASH_WINDOW: i64 = 600;
/// The least time between two updates of an incident's cause.
const REFRESH: i64 = 60;
/// How long the cause of bad paths must differ. The report of one end may come late, and tell the
/// direction. But while paths heal, their ends disagree for a moment.
const REFRESH_OF_PATHS: i64 = 5;
/// The most open incidents of a namespace, and of all. Failed jobs and pods stay until somebody
/// deletes them, so they get only half. Nodes and `kube-system` count only for themselves.
const NAMESPACE_OPEN_MAX: usize = 200;
const OPEN_MAX: usize = 2_000;

type Key = (Subject, Topic);

fn key_of(problem: &Problem) -> Key {
    (problem.subject.clone(), problem.topic)
}

/// Whether a problem is news although its incident is open: a further deployment has failed, a site
/// is down again for another reason, or routes fail on a site that had some other warning.
fn is_other_failure(incident: &Incident, problem: &Problem, has_returned: bool) -> bool {
    let [old, new] = [&incident.problem, problem].map(|problem| {
        problem.deployment.as_ref().map(|deployment| (deployment.number, &deployment.commit))
    });
    let is_redeployed = new.is_some() && new != old;

    match problem.topic {
        Topic::Deployment => is_redeployed && problem.since > Some(incident.began()),
        _ if !problem.routes.is_empty() => {
            incident.problem.routes.is_empty() && incident.problem.severity == Severity::Warning
        }
        _ => {
            problem.is_outage()
                && has_returned
                && (is_redeployed || incident.problem.verdict != problem.verdict)
        }
    }
}

/// The entries about the loss of a node.
fn node_losses<V>(all: &BTreeMap<Key, V>) -> impl Iterator<Item = &V> {
    of_nodes(all, Topic::Health)
}

fn of_nodes<V>(all: &BTreeMap<Key, V>, topic: Topic) -> impl Iterator<Item = &V> {
    // Nodes have no namespace, so no key of their kind comes before this one.
    let first = Subject { kind: NODES.kind.to_owned(), ..Subject::default() };
    let nodes = all.range((first, Topic::Health)..).take_while(|(key, _)| key.0.is_node());
    nodes.filter(move |(key, _)| key.1 == topic).map(|(_, value)| value)
}

/// A problem that has no incident yet.
struct Pending {
    first: i64,
    last: i64,
    worst: Problem,
}

struct Open {
    id: u64,
    gone_since: Option<i64>,
    /// Whether the problem was gone, and has come back with another cause.
    has_returned: bool,
    worse_since: Option<i64>,
    refreshed: i64,
}

impl Open {
    fn new(id: u64, now: i64) -> Self {
        Self { id, gone_since: None, has_returned: false, worse_since: None, refreshed: now }
    }
}

pub(crate) struct Tracker {
    pub incidents: Incidents,
    pub next_id: u64,
    open: BTreeMap<Key, Open>,
    pending: BTreeMap<Key, Pending>,
    /// The problems for which the limits had no room. They wait for the end of an incident.
    crowded_out: BTreeMap<Key, Pending>,
    has_new_room: bool,
    present: BTreeMap<Key, Arc<Problem>>,
    /// What the next tick looks at. Time alone changes nothing about the other problems.
    unsettled: BTreeSet<Key>,
    changed: BTreeSet<u64>,
}

impl Tracker {
    /// Continues with what an earlier leader has stored.
    pub(crate) fn new(incidents: Incidents, next_id: u64, now: Timestamp) -> Self {
        let began = now.as_second();
        let open = incidents.values().filter(|it| it.is_open());
        let open = open.map(|incident| (key_of(&incident.problem), Open::new(incident.id, began)));
        let open = BTreeMap::from_iter(open);
        Self {
            unsettled: open.keys().cloned().collect(),
            pending: BTreeMap::new(),
            crowded_out: BTreeMap::new(),
            has_new_room: false,
            present: BTreeMap::new(),
            changed: BTreeSet::new(),
            incidents,
            next_id,
            open,
        }
    }

    /// Replaces some problems by others.
    pub(crate) fn update(&mut self, former: &[Problem], present: Vec<Problem>) {
        let mut gone = BTreeSet::from_iter(former.iter().map(key_of));
        for problem in present {
            let key = key_of(&problem);
            gone.remove(&key);
            if self.present.get(&key).is_none_or(|known| **known != problem) {
                self.present.insert(key.clone(), Arc::new(problem));
                self.unsettled.insert(key);
            }
        }

        for key in gone {
            self.present.remove(&key);
            self.unsettled.insert(key);
        }
    }

    pub(crate) fn replace_all(&mut self, present: Vec<Problem>) {
        let former = Vec::from_iter(self.present.values().map(|problem| Problem::clone(problem)));
        self.update(&former, present);
    }

    /// A [tick](Self::tick) with all present problems.
    pub(crate) fn step<'p>(
        &mut self,
        problems: impl Iterator<Item = &'p Problem>,
        outcome: impl Fn(&Problem) -> Option<Outcome>,
        now: Timestamp,
    ) -> BTreeSet<u64> {
        self.replace_all(problems.cloned().collect());
        self.tick(outcome, now)
    }

    /// Lets time pass. `outcome` says how an absent problem has ended, or `None` if that is
    /// undecided. Returns the ids of the incidents that have changed.
    pub(crate) fn tick(
        &mut self,
        outcome: impl Fn(&Problem) -> Option<Outcome>,
        now: Timestamp,
    ) -> BTreeSet<u64> {
        let mut keys = std::mem::take(&mut self.unsettled);
        for key in &keys {
            match self.present.get(key).cloned() {
                Some(problem) => self.follow(key, &problem, now),
                None => self.clear(key, &outcome, now.as_second()),
            }
        }

        if std::mem::take(&mut self.has_new_room) {
            keys.extend(self.crowded_out.keys().cloned());
        }
        self.open_new(&keys, now);

        keys.retain(|key| !self.is_settled(key));
        self.unsettled = keys;
        std::mem::take(&mut self.changed)
    }

    /// Whether nothing happens to a problem or its incident until the problem changes.
    fn is_settled(&self, key: &Key) -> bool {
        let Some(open) = self.open.get(key) else { return !self.pending.contains_key(key) };
        let both = self.present.get(key).zip(self.incidents.get(&open.id));
        both.is_some_and(|(problem, incident)| {
            let known = &incident.problem;
            open.worse_since.is_none()
                && incident.parent.is_none()
                && problem.cause == known.cause
                && !problem.is_of_paths()
                && !self.changed.contains(&open.id)
        })
    }

    /// Opens incidents for those of these problems that have lasted long enough.
    fn open_new(&mut self, keys: &BTreeSet<Key>, now: Timestamp) {
        let second = now.as_second();
        self.pending.retain(|_, pending| (0..=CLEAR).contains(&(second - pending.last)));
        for (key, pending) in keys.iter().filter_map(|key| self.crowded_out.remove_entry(key)) {
            self.pending.insert(key, Pending { last: second, ..pending });
        }

        let present = keys.iter().filter_map(|key| Some((key, Arc::clone(self.present.get(key)?))));
        let mut new = Vec::from_iter(present.filter(|(key, problem)| {
            !self.open.contains_key(key) && problem.origin != Origin::Rollout
        }));
        for (key, problem) in &new {
            let seen = || Pending { first: second, last: second, worst: (**problem).clone() };
            let pending = self.pending.entry((*key).clone()).or_insert_with(seen);
            pending.last = second;
            if problem.severity >= pending.worst.severity {
                pending.worst.clone_from(problem);
            }
        }

        // Parents come before their children.
        new.sort_by_key(|(key, problem)| {
            (
                !key.0.is_node(),
                key.1 != Topic::Deployment,
                matches!(problem.origin, Origin::Apps(_) | Origin::Paths(_)),
            )
        });
        if !new.is_empty() {
            self.open_within_limits(new.into_iter().map(|(key, _)| key), now);
        }
    }

    fn open_within_limits<'k>(&mut self, keys: impl Iterator<Item = &'k Key>, now: Timestamp) {
        let mut by_namespace = BTreeMap::<String, usize>::new();
        for (subject, _) in self.open.keys() {
            *by_namespace.entry(subject.namespace.clone()).or_default() += 1;
        }

        for key in keys {
            let own = by_namespace.entry(key.0.namespace.clone()).or_default();
            if self.has_room(&key.0, *own) {
                self.open_if_due(key, now);
                *own += usize::from(self.open.contains_key(key));
            } else {
                self.crowded_out.extend(self.pending.remove_entry(key));
            }
        }
    }

    fn edit(&mut self, id: u64, change: impl FnOnce(&mut Incident)) {
        if let Some(incident) = self.incidents.get_mut(&id) {
            change(Arc::make_mut(incident));
            self.changed.insert(id);
        }
    }

    /// Updates the incident of a problem that goes on.
    fn follow(&mut self, key: &Key, problem: &Problem, now: Timestamp) {
        let Some(open) = self.open.get_mut(key) else { return };
        let Some(incident) = self.incidents.get(&open.id).cloned() else { return };
        let (second, known) = (now.as_second(), &incident.problem);
        let age = second - incident.opened.as_second();
        let is_back = open.gone_since.take().is_some();
        open.has_returned |= is_back;

        let is_worse = problem.severity > known.severity;
        let is_other = is_other_failure(&incident, problem, open.has_returned);
        open.has_returned &= is_other;
        open.worse_since = (is_worse || is_other).then(|| open.worse_since.unwrap_or(second));
        // A node that is about to get its incident may explain the failure.
        let hold = || node_losses(&self.pending).next().map_or(HOLD, |_| HOLD_OF_SITE);
        if let Some(first) = open.worse_since.filter(|first| second - first >= hold()) {
            if age < CRASH_WINDOW && known.pod.is_some() && problem.pod.is_some() {
                return self.edit(incident.id, |it| {
                    (it.problem.severity, it.is_escalated) = (problem.severity, true);
                });
            }
            self.end(key, if is_worse { Outcome::Worsened } else { Outcome::Superseded }, first);
            return self.open(key, Pending { first, last: second, worst: problem.clone() }, now);
        }

        if problem.is_of_paths() && problem.cause == known.cause {
            open.refreshed = second;
        }
        // The cause of a lost node has a command, which must not name the previous loss.
        let is_new_loss = match problem.origin {
            Origin::Node(_) => problem.origin != known.origin,
            _ => is_back && problem.subject.is_node(),
        };
        let refresh = if problem.is_of_paths() { REFRESH_OF_PATHS } else { REFRESH };
        if problem.cause != known.cause
            && !is_other
            && problem.severity >= known.severity
            && (is_new_loss || (second - open.refreshed).abs() >= refresh)
        {
            open.refreshed = second;
            let Problem { severity, since, changes, .. } = known.clone();
            let needs = BTreeSet::from_iter(known.needs.iter().chain(&problem.needs).cloned());
            let needs = needs.into_iter().collect();
            self.edit(incident.id, |it| {
                it.problem = Problem { severity, since, changes, needs, ..problem.clone() };
            });
        }

        let parent_end = incident.ancestors(&self.incidents).next().map(|parent| parent.ended);
        let stands_alone = match parent_end {
            Some(None) if problem.is_outage() => {
                incident.parent.is_some_and(|parent| self.has_recovered(parent, second))
            }
            Some(None) => age >= GUESS_LIFETIME && self.named_parent(problem) != incident.parent,
            // The next deployment has taken the place of its parent.
            Some(Some(_)) if matches!(problem.origin, Origin::Rollout | Origin::Deployment(_)) => {
                false
            }
            Some(Some(ended)) => second - ended.as_second() >= RECOVERY,
            None => incident.parent.is_some(),
        };
        if stands_alone {
            self.edit(incident.id, |it| it.parent = None);
        }
    }

    /// Ends the incident of a problem that has been gone for long enough.
    fn clear(&mut self, key: &Key, outcome: impl Fn(&Problem) -> Option<Outcome>, now: i64) {
        let Some(open) = self.open.get_mut(key) else { return };
        let Some(incident) = self.incidents.get(&open.id) else { return };
        let Some(outcome) = outcome(&incident.problem) else {
            open.gone_since = None;
            return;
        };

        let since = *open.gone_since.insert(open.gone_since.unwrap_or(now).min(now));
        let repeats = if outcome == Outcome::Resolved { incident.repeats } else { 0 };
        if now - since >= CLEAR.saturating_mul(4_i64.saturating_pow(repeats)).min(CLEAR_MAX) {
            self.end(key, outcome, since);
        }
    }

    fn end(&mut self, key: &Key, outcome: Outcome, at: i64) {
        let Some(open) = self.open.remove(key) else { return };
        self.has_new_room = true;
        let ended = Timestamp::from_second(at).unwrap_or_default();
        self.edit(open.id, |it| (it.ended, it.outcome) = (Some(ended), Some(outcome)));
    }

    fn open_if_due(&mut self, key: &Key, now: Timestamp) {
        let Some(pending) = self.pending.get(key) else { return };
        // The message about a node names all that is known to be affected.
        let parent = self.named_parent(&pending.worst).and_then(|id| self.incidents.get(&id));
        let joins_node = parent.is_some_and(|it| it.opened == now && it.problem.subject.is_node());
        let hold = if key.1 == Topic::Store { HOLD_OF_STORE } else { HOLD };
        if pending.last - pending.first < hold && !joins_node {
            return;
        }

        let is_lone_site = matches!(pending.worst.origin, Origin::Apps(_) | Origin::Paths(_))
            && self.parent_of(key, pending).is_none();
        // A node that is about to get its incident may explain this one.
        let is_young =
            |other: &Pending| other.last == pending.last && other.last - other.first < HOLD;
        let awaits_node =
            !key.0.is_node() && !joins_node && node_losses(&self.pending).any(is_young);
        let waits = (is_lone_site || awaits_node) && now.as_second() - pending.first < HOLD_OF_SITE;

        if !waits && let Some(pending) = self.pending.remove(key) {
            self.open(key, pending, now);
        }
    }

    fn open(&mut self, key: &Key, pending: Pending, now: Timestamp) {
        let parent = self.parent_of(key, &pending);
        let Pending { first, worst: mut problem, .. } = pending;
        let first = Timestamp::from_second(first).unwrap_or(now);
        // A cause may date from before the last recovery, as when a pod crashes again.
        let is_same =
            |it: &&Arc<Incident>| (&it.problem.subject, it.problem.topic) == (&key.0, key.1);
        let previous = self.incidents.values().rfind(is_same);
        let recovered = previous.filter(|it| it.outcome == Some(Outcome::Resolved));
        let since =
            problem.since.filter(|since| recovered.is_none_or(|it| it.ended <= Some(*since)));
        problem.since = Some(since.map_or(first, |since| since.min(first)));
        let is_repeated = |earlier: &&Arc<Incident>| {
            let ended = earlier.ended.filter(|_| earlier.outcome == Some(Outcome::Resolved));
            ended.is_some_and(|ended| now.as_second() - ended.as_second() < REPEAT_WINDOW)
                && is_same(earlier)
        };
        let repeats = self.incidents.values().rfind(is_repeated).map_or(0, |it| it.repeats + 1);

        if problem.is_of_paths() {
            self.supersede_paths(&problem);
        }

        let (id, opened) = (self.next_id, now);
        let incident = Incident { id, problem, opened, parent, repeats, ..Incident::default() };
        self.incidents.insert(id, Arc::new(incident));
        self.open.insert(key.clone(), Open::new(id, now.as_second()));
        self.changed.insert(id);
        self.next_id += 1;
    }

    /// Ends the incidents whose paths now belong to this problem, as when a cut has spread from one
    /// node to all. Their all-clear would be false.
    fn supersede_paths(&mut self, new: &Problem) {
        let is_taken_over = |old: &Problem| {
            let shared = old.nodes.iter().filter(|node| new.nodes.contains(node)).count();
            old.is_of_paths() && old.severity <= new.severity && shared >= 2
        };
        let superseded = self.open.iter().filter_map(|(key, open)| {
            let gone_since = open.gone_since?;
            is_taken_over(&self.incidents.get(&open.id)?.problem).then(|| (key.clone(), gone_since))
        });

        for (key, at) in Vec::from_iter(superseded) {
            self.end(&key, Outcome::Superseded, at);
        }
    }

    /// `own` is the number of open incidents in the subject's namespace.
    fn has_room(&self, subject: &Subject, own: usize) -> bool {
        let share = if [JOBS.kind, PODS.kind].contains(&subject.kind.as_str()) { 2 } else { 1 };
        let fits_all = self.open.len() < OPEN_MAX / share || subject.namespace == NAMESPACE_SYSTEM;
        subject.namespace.is_empty() || (fits_all && own < NAMESPACE_OPEN_MAX / share)
    }

    /// Whether the problem of an open incident is long gone, and only its all-clear is damped.
    fn has_recovered(&self, id: u64, now: i64) -> bool {
        let open =
            self.incidents.get(&id).and_then(|incident| self.open.get(&key_of(&incident.problem)));
        open.and_then(|open| open.gone_since).is_some_and(|since| now - since >= RECOVERY)
    }

    /// Whether the message about an incident has told of a failure at the time when an outage began.
    fn covers_outage(&self, id: u64, began: i64) -> bool {
        let Some(parent) = self.incidents.get(&id) else { return false };
        let told = parent.ancestors(&self.incidents).last().unwrap_or(parent);
        told.problem.severity == Severity::Failing
            && !told.is_escalated
            && began <= told.opened.as_second() + OUTAGE_WINDOW
    }

    fn lost_nodes(&self) -> impl Iterator<Item = &Incident> {
        node_losses(&self.open).filter_map(|open| self.incidents.get(&open.id).map(|it| &**it))
    }

    /// The open incident that a problem's cause names. A warning explains no failure of a site.
    fn named_parent(&self, problem: &Problem) -> Option<u64> {
        let of_app = |app: &Subject| {
            let incident = self.incidents.get(&self.open.get(&(app.clone(), Topic::Health))?.id)?;
            (incident.problem.severity >= problem.severity).then_some(incident.id)
        };
        match &problem.origin {
            Origin::Node(name) => {
                self.lost_nodes().find(|it| it.problem.subject.name == *name).map(|it| it.id)
            }
            Origin::Apps(apps) => apps.iter().find_map(of_app),
            Origin::Paths(subject) => {
                self.open.get(&(subject.clone(), Topic::Paths)).map(|open| open.id)
            }
            Origin::Proxy => of_nodes(&self.open, Topic::Ingress).next().map(|open| open.id),
            Origin::Deployment(stack) => {
                self.open.get(&(stack.clone(), Topic::Deployment)).map(|open| open.id)
            }
            Origin::Rollout | Origin::Unknown => None,
        }
    }

    /// The open incident that explains a problem, or else a node that was lost shortly before.
    fn parent_of(&self, key: &Key, pending: &Pending) -> Option<u64> {
        let named = self.named_parent(&pending.worst);
        // The other services of a failed deployment may run for weeks, and what breaks then is news.
        if matches!(pending.worst.origin, Origin::Deployment(_)) {
            let parent = self.incidents.get(&named?)?;
            return named.filter(|_| pending.first <= parent.opened.as_second() + OUTAGE_WINDOW);
        }
        if pending.worst.is_outage() {
            return named.filter(|id| self.covers_outage(*id, pending.first));
        }
        if named.is_some() || key.0.namespace.is_empty() || key.1 == Topic::Certificate {
            return named;
        }

        let began = pending.worst.since.map_or(pending.first, Timestamp::as_second);
        let is_fallout = |loss: &&Incident| {
            loss.problem.severity == Severity::Failing
                && (-HOLD..FALLOUT_WINDOW).contains(&(began - loss.began().as_second()))
        };
        self.lost_nodes().find(is_fallout).map(|loss| loss.id)
    }
}
