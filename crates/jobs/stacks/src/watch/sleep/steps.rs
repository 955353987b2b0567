//! Which services of a stack stop or start next. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::Cache;
use pontoon_cache::relations::Relation;
use pontoon_compose::DesiredService;
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::names::object_name;
use pontoon_model::names::LABEL_DOCKER_SERVICE;
use pontoon_model::pod_state::PodExt;
use pontoon_model::sleep::{ANNOTATION_SLEEPING_SERVER, is_marked};
use pontoon_model::stack::StackName;

use crate::shared::workloads::spec_of;

pub(super) type Workload = Arc<Deployment>;

/// The next state of a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// It has its replicas, and the mark.
    Hold,
    /// It has only the mark.
    Stop,
    /// It has only its replicas.
    Release,
}

/// The writes that are due, which may be none for now; `None` at the end.
pub(super) type Steps = Option<(Step, Vec<Workload>)>;

pub(super) fn name_of(workload: &Deployment) -> &str {
    workload.metadata.name.as_deref().unwrap_or_default()
}

pub(super) fn workloads(stack: &StackName, cache: &Cache) -> Vec<Workload> {
    let relation = Relation::InStack(stack.namespace.clone(), stack.label());
    let all = cache.related::<Deployment>(&relation);
    all.filter(|workload| workload.metadata.deletion_timestamp.is_none()).cloned().collect()
}

pub(super) fn marked(stack: &StackName, cache: &Cache) -> Vec<Workload> {
    workloads(stack, cache).into_iter().filter(|workload| is_marked(workload)).collect()
}

/// The generations of a stack's workloads; `None` unless it is fully asleep.
pub(super) fn sleeping_generations(stack: &StackName, cache: &Cache) -> Option<Vec<Option<i64>>> {
    let marked = marked(stack, cache);
    let generations = marked.iter().map(|workload| workload.metadata.generation);
    (!marked.is_empty() && marked.iter().all(is_stopped)).then(|| generations.collect())
}

pub(super) fn pods(namespace: &str, workload: &str, cache: &Cache) -> Vec<Arc<Pod>> {
    let labels = BTreeMap::from([(LABEL_DOCKER_SERVICE.to_owned(), workload.to_owned())]);
    cache.pods_labelled(namespace, &labels).cloned().collect()
}

fn is_stopped(workload: &Workload) -> bool {
    workload.spec.replicas == Some(0)
}

fn was_server(workload: &Workload) -> bool {
    workload.metadata.annotations.iter().any(|all| all.contains_key(ANNOTATION_SLEEPING_SERVER))
}

/// A stack at one moment.
pub(super) struct Situation<'s> {
    pub stack: &'s StackName,
    pub services: &'s [DesiredService],
    pub cache: &'s Cache,
    /// The workloads without a site that are known to have a TCP port open.
    pub servers: &'s BTreeSet<String>,
    /// Whether a service still waits for others.
    pub keeps_order: bool,
}

impl Situation<'_> {
    /// Marks all services first, so that a stack which is half asleep can be told. A service that
    /// has ended is left alone, since a new task would run it again.
    pub(super) fn to_stop(&self) -> Steps {
        let mut unmarked = workloads(self.stack, self.cache);
        unmarked.retain(|workload| {
            let has_ended = self.pods(workload).iter().any(|pod| pod.has_ended_for_good());
            !(is_marked(workload) || is_stopped(workload) || has_ended)
        });
        if !unmarked.is_empty() {
            return Some((Step::Hold, unmarked));
        }

        let mut left = marked(self.stack, self.cache);
        if left.iter().all(is_stopped) {
            return None;
        }

        let running = left.iter().filter(|workload| !is_stopped(workload) || self.runs(workload));
        let needed = BTreeSet::from_iter(running.flat_map(|workload| self.needed_by(workload)));
        left.retain(|workload| !is_stopped(workload) && !needed.contains(name_of(workload)));
        Some((Step::Stop, left))
    }

    /// The marks go when all services are ready, or are no longer awaited.
    pub(super) fn to_start(&self, are_awaited: bool) -> Steps {
        let marked = marked(self.stack, self.cache);
        let late = Vec::from_iter(marked.iter().filter(|workload| !self.is_up(workload)));
        let free = marked.iter().filter(|workload| !self.is_terminating_with_mounts(workload));
        if late.is_empty() || !are_awaited {
            return (!marked.is_empty()).then(|| (Step::Release, free.cloned().collect()));
        }

        let is_due = |workload: &&Workload| {
            let needed = self.needed_by(workload);
            is_stopped(workload) && !late.iter().any(|other| needed.contains(name_of(other)))
        };
        Some((Step::Hold, free.filter(is_due).cloned().collect()))
    }

    /// A ready pod of each workload that may have to be added to the servers.
    pub(super) fn possible_servers(&self, is_waking: bool) -> Vec<(String, Arc<Pod>)> {
        let possible = workloads(self.stack, self.cache).into_iter().filter(|workload| {
            let name = name_of(workload);
            let is_open = if is_waking { was_server(workload) } else { !self.has_site(name) };
            is_open && !self.servers.contains(name)
        });
        let with_pod =
            |workload: Workload| Some((name_of(&workload).to_owned(), self.ready_pod(&workload)?));
        possible.filter_map(with_pod).collect()
    }

    fn pods(&self, workload: &Workload) -> Vec<Arc<Pod>> {
        pods(&self.stack.namespace, name_of(workload), self.cache)
    }

    fn runs(&self, workload: &Workload) -> bool {
        let is_on_live_node =
            |pod: &Pod| pod.node_name().is_some_and(|node| !self.cache.is_lost(node));
        self.pods(workload).iter().any(|pod| pod.may_run() && is_on_live_node(pod))
    }

    fn ready_pod(&self, workload: &Workload) -> Option<Arc<Pod>> {
        let mut pods = self.pods(workload).into_iter();
        pods.find(|pod| !is_stopped(workload) && pod.is_active() && pod.is_ready())
    }

    /// Without a health check, a database is ready before it accepts connections.
    fn is_up(&self, workload: &Workload) -> bool {
        let ready =
            self.pods(workload).iter().filter(|pod| pod.is_active() && pod.is_ready()).count();
        let replicas = usize::try_from(workload.spec.replicas.unwrap_or(1)).unwrap_or_default();
        (1..=ready).contains(&replicas)
            && (!was_server(workload) || self.servers.contains(name_of(workload)))
    }

    fn has_site(&self, workload: &str) -> bool {
        let mut sites = self.services.iter().filter(|service| !service.spec.routes.is_empty());
        sites.any(|service| object_name(&service.spec.name) == workload)
    }

    /// Whether a task with mounts is still stopping. A second database on its files would corrupt
    /// them, so this wait has no limit.
    fn is_terminating_with_mounts(&self, workload: &Workload) -> bool {
        let has_mounts = || {
            let entry = workload.metadata.uid.as_ref().and_then(|uid| self.cache.by_uid(uid));
            let spec = entry.and_then(|(_, entry)| spec_of(entry, self.cache));
            let mut containers = spec.iter().flat_map(AppService::configs);
            containers.any(|container| !container.mounts.is_empty())
        };
        is_stopped(workload) && self.runs(workload) && has_mounts()
    }

    /// Many files leave out `depends_on`, so a site also needs each server that needs no site.
    fn needed_by(&self, workload: &Workload) -> BTreeSet<String> {
        let mut needed = self.dependencies(workload);
        if self.keeps_order && self.has_site(name_of(workload)) {
            let mut servers = marked(self.stack, self.cache);
            servers.retain(|other| {
                was_server(other)
                    && !self.dependencies(other).iter().any(|name| self.has_site(name))
            });
            needed.extend(servers.iter().map(|server| name_of(server).to_owned()));
        }
        needed
    }

    /// The workloads that a workload depends on, also through others such as a migration.
    fn dependencies(&self, workload: &Workload) -> BTreeSet<String> {
        let (mut names, mut needed) = (BTreeSet::new(), BTreeSet::new());
        for service in self.services.iter().rev().filter(|_| self.keeps_order) {
            let (object, is_needed) =
                (object_name(&service.spec.name), names.contains(&service.name));
            if is_needed || object == name_of(workload) {
                names.extend(service.dependencies.iter().map(|other| &other.service));
            }
            needed.extend(is_needed.then_some(object));
        }
        needed
    }
}
