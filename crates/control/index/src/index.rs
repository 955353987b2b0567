//! Keeps the rows current: a change marks the rows that depend on its object, and these are
//! computed again, a few at a time. Pure; the cache may be ahead of the changes that were noted.

// The CLI, the dashboard, metrics and alerts all read this index, because two lists of problems
// drift apart. It has a row for every object, since an app's cause comes from its pods. A follower
// builds it on demand, at a cost that grows with the cluster. If nothing can be stored, as without
// a quorum, a manager sends the alarm itself, so those messages aren't in the history. Incidents of
// an unknown topic are skipped and kept, so the index needs no protocol version.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_controllers::ingress;
use pontoon_diagnosis::Clock;
use pontoon_diagnosis::warnings::{Warning, Warnings};
use pontoon_diagnosis::words::Labels;
use pontoon_model::resource::{NAMESPACES, NODES, PODS};

use crate::availability::is_cordoned;
use crate::fields::{Fields, PodFields};
use crate::host_errors::{Counters, HostErrors};
use crate::lists::context::Context;
use crate::lists::{self, apps, cluster, moves};
use crate::losses::{Departure, Losses};
use crate::outdated::{Outdated, Task};
use crate::paths::Paths;
use crate::recent_changes::{RecentChanges, RecentEntries};
use crate::relations::{Count, Relations, with_pod};
use crate::route_errors::RouteErrors;
use crate::row::{List, Row, id_of};
use crate::source::Reports;
use crate::tables::Tables;

/// The plural of HorizontalPodAutoscaler.
pub const AUTOSCALERS: &str = "horizontalpodautoscalers";
/// How many small objects are read in one step. Large ones count as several.
pub const STEP: usize = 128;
const SMALL_BYTES: usize = 4 << 10;

#[derive(Debug, Default)]
pub struct Index {
    pub tables: Tables,
    pub relations: Relations,
    warnings: Warnings,
    host_errors: HostErrors,
    route_errors: RouteErrors,
    reports: Reports,
    losses: Losses,
    paths: Paths,
    recent_changes: RecentChanges,
    outdated: Outdated,
    /// When rows change by time alone.
    timers: BTreeSet<(i64, Task)>,
    timer_of: HashMap<Task, i64>,
}

impl Index {
    /// Starts again, with all objects as if they were just added. What the view does not have is
    /// kept. The changes and the reports have yet to be noted.
    pub fn restart(&mut self, objects: &[Arc<CacheChange>]) {
        let Self { warnings, host_errors, route_errors, mut losses, tables, .. } =
            std::mem::take(self);
        if tables.generation == 0 {
            let nodes = objects.iter().filter(|change| change.key.is(NODES));
            for node in nodes.filter_map(|change| change.new.as_ref()) {
                let at = moves::last_loss(node.meta());
                at.into_iter().for_each(|at| losses.add_earlier(&node.meta().name, at));
            }
        }
        (self.warnings, self.host_errors, self.losses) = (warnings, host_errors, losses);
        self.route_errors = route_errors;
        self.tables.generation = tables.generation + 1;
    }

    /// Marks the rows that depend on a changed object.
    pub fn note(&mut self, change: &CacheChange, cache: &Cache) {
        let key = &change.key;
        self.tables.kinds.note(change);
        if key.is(NAMESPACES) {
            let [old, new] = [&change.old, &change.new].map(|it| Some(&it.as_ref()?.meta().uid));
            self.recent_changes.has_other_namespaces |= old != new;
            match change.new {
                Some(_) => self.tables.namespaces.insert(key.name.clone()),
                None => self.tables.namespaces.remove(&key.name),
            };
        } else if key.is(NODES) {
            self.paths.note(change);
        } else if key.resource.plural == AUTOSCALERS && !key.resource.is_custom {
            for (state, count) in [(&change.old, Count::Out), (&change.new, Count::In)] {
                let Some((app, range)) = state.as_deref().and_then(apps::autoscaled) else {
                    continue;
                };
                self.relations.autoscalers.count(&app, range, count);
                self.outdated.mark(List::Apps, [app]);
            }
        }
        lists::mark_dependents(change, cache, &self.relations, &mut self.outdated);
    }

    pub fn note_warning(&mut self, warning: Warning) {
        let key = warning.key.clone();
        for key in self.warnings.add(warning).into_iter().chain([key]) {
            self.mark_warned(key);
        }
    }

    pub fn note_counters(&mut self, counters: &Counters) {
        let Counters { errors, is_complete } = counters;
        self.tables.has_counters = *is_complete;
        if self.host_errors != *errors {
            let old = std::mem::replace(&mut self.host_errors, errors.clone());
            let ingresses = old.keys().chain(errors.keys()).map(|(key, _)| key.clone());
            self.outdated.mark(List::Hosts, ingresses);
        }
    }

    pub fn note_routes(&mut self, errors: &RouteErrors) {
        self.tables.has_routes = errors.is_complete;
        if self.route_errors.sites != errors.sites {
            let old = std::mem::replace(&mut self.route_errors, errors.clone());
            let ingresses = old.sites.keys().chain(errors.sites.keys());
            self.outdated.mark(List::Hosts, ingresses.map(|(key, _)| key.clone()));
        }
    }

    pub(crate) fn note_history(&mut self, entries: RecentEntries, cache: &Cache) {
        self.recent_changes.update(entries, cache, &mut self.tables);
    }

    pub fn note_reports(&mut self, reports: Reports) {
        if self.reports == reports {
            return;
        }

        for key in self.reports.objects.keys().chain(reports.objects.keys()) {
            let list = if key.is(NODES) { List::Nodes } else { List::Configs };
            self.outdated.mark(list, [key.clone()]);
        }
        self.reports = reports;
        self.compute_cluster();
    }

    /// Marks the rows that the changes of bad paths have outdated.
    pub(crate) fn fold_paths(&mut self, now: i64) {
        let Some(nodes) = self.paths.update(now) else { return };
        self.outdated.mark(List::Nodes, nodes.iter().map(|node| Key::new(NODES, None, node)));
        self.outdated.mark(List::Hosts, self.host_errors.keys().map(|(key, _)| key.clone()));
        self.compute_cluster();
    }

    fn compute_cluster(&mut self) {
        let findings = self.reports.cluster.iter().chain(self.paths.findings(None));
        let rows = Vec::from_iter(findings.map(cluster::row));
        self.tables.replace(List::Problems, &id_of(&cluster::key()), &rows);
    }

    fn mark_warned(&mut self, key: Key) {
        self.outdated.mark(if key.is(PODS) { List::Pods } else { List::Apps }, [key]);
    }

    /// Marks the rows that have changed by time alone.
    pub fn note_time(&mut self, now: i64) {
        while self.timers.first().is_some_and(|(at, _)| *at <= now) {
            let Some((_, task)) = self.timers.pop_first() else { break };
            self.timer_of.remove(&task);
            self.outdated.mark(task.0, [task.1]);
        }
        while let Some(key) = self.warnings.expire(now) {
            self.mark_warned(key);
        }
        self.losses.expire(now);
    }

    /// Computes some outdated rows. Returns false if there are no more.
    pub fn step(&mut self, cache: &Cache, now: i64) -> bool {
        let mut done = 0;
        while done < STEP {
            let Some((list, key)) = self.outdated.pop() else { return false };
            done += 1 + self.compute(list, key, cache, now) / SMALL_BYTES;
        }
        true
    }

    /// Returns the size of the object.
    fn compute(&mut self, list: List, key: Key, cache: &Cache, now: i64) -> usize {
        let context = Context {
            cache,
            tables: &self.tables,
            relations: &self.relations,
            warnings: &self.warnings,
            host_errors: &self.host_errors,
            route_errors: &self.route_errors,
            reports: &self.reports,
            losses: &self.losses,
            paths: &self.paths,
            clock: Clock::new(now),
        };
        let entry = cache.entry(&key);
        let rows = entry.and_then(|entry| lists::rows(&context, list, &key, entry));
        let (rows, due) = (rows.unwrap_or_default(), context.clock.next());
        let id = id_of(&key);
        if list == List::Pods {
            self.tables.replace(List::Moves, &id, rows.moved.as_slice());
        }
        if let Some(old) = self.tables.replace(list, &id, &rows.own) {
            old.iter().for_each(|row| self.count(&key, row, Count::Out));
            rows.own.iter().for_each(|row| self.count(&key, row, Count::In));
            self.mark_readers(&key, (&old, &rows.own), cache, now);
        }
        if !self.timer_of.is_empty() || due.is_some() {
            self.set_timer((list, key), due);
        }
        entry.map_or(0, |entry| entry.object.max_json_len())
    }

    fn set_timer(&mut self, task: Task, due: Option<i64>) {
        if let Some(old) = self.timer_of.remove(&task) {
            self.timers.remove(&(old, task.clone()));
        }
        if let Some(due) = due {
            self.timer_of.insert(task.clone(), due);
            self.timers.insert((due, task));
        }
    }

    fn count(&mut self, key: &Key, row: &Row, count: Count) {
        self.relations.count(key, row, count);
        if let Fields::Pod(pod) = &row.fields {
            let loads = &mut self.tables.loads;
            match with_pod(loads.get(&row.namespace).copied(), pod, count) {
                Some(load) => loads.insert(row.namespace.clone(), load),
                None => loads.remove(&row.namespace),
            };
        }
    }

    /// Marks the rows that were computed from the old rows of an object, or need its new ones.
    fn mark_readers(
        &mut self,
        key: &Key,
        rows: (&[Arc<Row>], &[Arc<Row>]),
        cache: &Cache,
        now: i64,
    ) {
        let both = [rows.0.first(), rows.1.first()].map(|row| row.map(|row| &row.fields));
        match both.iter().flatten().next() {
            Some(Fields::Pod(_)) => {
                let [old, new] = both.map(|fields| match fields {
                    Some(Fields::Pod(pod)) => Some(&**pod),
                    _ => None,
                });
                self.mark_readers_of_pod(key, old, new);
                self.remember_loss(old, new, cache, now);
            }
            Some(Fields::App(_)) => {
                let stacks = both.into_iter().filter_map(|fields| match fields {
                    Some(Fields::App(app)) => app.stack(key),
                    _ => None,
                });
                self.outdated.mark(List::Stacks, stacks);
                let [old, new] = both.map(|fields| match fields {
                    Some(Fields::App(app)) => Some((&app.labels, app.may_be_off, app.title())),
                    _ => None,
                });
                if old != new {
                    let labels =
                        Vec::from_iter(old.into_iter().chain(new).map(|(labels, ..)| labels));
                    self.mark_services(key.namespace(), &labels, cache);
                }
            }
            Some(Fields::Service(_)) => {
                self.outdated.mark(List::Hosts, ingress::users_of(cache, key))
            }
            _ => {
                for row in rows.0.iter().chain(rows.1) {
                    let Fields::Host(host) = &row.fields else { continue };
                    self.outdated.mark(List::Apps, host.apps.iter().map(|app| app.0.clone()));
                }
            }
        }
    }

    fn mark_readers_of_pod(&mut self, key: &Key, old: Option<&PodFields>, new: Option<&PodFields>) {
        let is_same = |same: fn(&PodFields, &PodFields) -> bool| {
            old.zip(new).is_some_and(|(old, new)| same(old, new))
        };
        let has_same_load = is_same(|old, new| {
            (&old.node, old.facts.requests, old.facts.is_finished)
                == (&new.node, new.facts.requests, new.facts.is_finished)
        });
        for pod in old.into_iter().chain(new) {
            let facts = &pod.facts;
            let is_read = facts.trouble.is_some() || facts.has_succeeded || facts.has_local_volume;
            if is_read || pod.app.0 == *key {
                self.outdated.mark(List::Apps, [pod.app.0.clone()]);
            }
            let node = pod.node.as_ref().filter(|_| !has_same_load);
            self.outdated.mark(List::Nodes, node.map(|node| Key::new(NODES, None, node)));
            self.outdated.mark(List::Volumes, facts.claims.iter().cloned());
            self.outdated.mark(List::Networks, facts.networks.iter().cloned());
        }
    }

    fn remember_loss(
        &mut self,
        old: Option<&PodFields>,
        new: Option<&PodFields>,
        cache: &Cache,
        now: i64,
    ) {
        let is_kept = old.zip(new).is_some_and(|(old, new)| old.facts.uid == new.facts.uid);
        if let Some(old) = old
            && let Some(controller) = &old.facts.replacer
        {
            // A pod can stop so quickly that no row shows it stopping.
            if !is_kept && old.facts.lost_at.or(old.facts.deleted_at).is_none() {
                self.remember_departure(old, Some(now), cache);
            }
            if !is_kept || old.facts.lost_at.is_some() {
                self.losses.end(controller, &old.facts.uid, now);
            }
        }
        if let Some(new) = new {
            self.remember_departure(new, new.facts.deleted_at, cache);
        }
    }

    /// Remembers a pod whose node is lost, or which was deleted from a cordoned node.
    fn remember_departure(&mut self, pod: &PodFields, deleted_at: Option<i64>, cache: &Cache) {
        let Some((controller, node)) = pod.facts.replacer.as_ref().zip(pod.node.as_ref()) else {
            return;
        };
        let is_drained =
            || !pod.facts.is_finished && cache.node(node).is_some_and(|node| is_cordoned(node));
        let departure = match (pod.facts.lost_at, deleted_at) {
            (Some(at), _) => (Departure::Loss, at),
            (None, Some(at)) if is_drained() => (Departure::Drain, at),
            _ => return,
        };
        if self.losses.add(controller, &pod.facts.uid, node, departure) {
            let pods = cache.dependents(controller).map(|(key, _)| key).filter(|key| key.is(PODS));
            self.outdated.mark(List::Pods, pods.cloned());
        }
    }

    /// Marks the Services that select pods with one of these sets of labels, or may be meant to.
    fn mark_services(&mut self, namespace: &str, labels: &[&Labels], cache: &Cache) {
        let selecting =
            labels.iter().flat_map(|labels| cache.services_selecting(namespace, labels));
        let unmatched = self.relations.unmatched_services.get(&namespace.to_owned());
        self.outdated.mark(List::Services, selecting.chain(unmatched).cloned());
    }
}
