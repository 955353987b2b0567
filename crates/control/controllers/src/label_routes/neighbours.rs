//! The other Docker services of a namespace, which labels may name: an auth server, a server of
//! error pages, or the service that defines a middleware of Traefik.

use std::collections::BTreeSet;

use pontoon_cache::{Cache, CacheChange, CachedObject, Key};
use pontoon_model::docker;
use pontoon_model::ingress_label::quoted;
use pontoon_model::names::{
    ANNOTATION_CLOSED, ANNOTATION_DOCKER_LABELS, ANNOTATION_NETWORKS, LABEL_DOCKER_SERVICE,
    LABEL_DOCKER_STACK,
};
use pontoon_model::networks::parse_requests;
use pontoon_model::stack::LABEL_PREVIEW_OF;
use pontoon_routes::ingress::own::names::{FORWARD_AUTH, WITH_SERVICES};
use pontoon_routes::ingress::own::service_in;

use super::site::{Link, Sites};
use super::workload::{
    WORKLOADS, label_texts, mentions, pod_selector, template_annotations, traefik_labels,
};
use super::{Labels, traefik};

/// The workloads in the namespace of one.
pub(super) struct Neighbours<'c> {
    pub key: &'c Key,
    pub workload: &'c CachedObject,
    pub cache: &'c Cache,
}

fn workloads<'c>(
    cache: &'c Cache,
    key: &'c Key,
) -> impl Iterator<Item = (&'c Key, &'c CachedObject)> {
    let all = WORKLOADS.into_iter().flat_map(|kind| cache.entries(kind, Some(key.namespace())));
    all.filter(|(_, entry)| !entry.meta().is_terminating()).map(|(key, entry)| (key, &**entry))
}

fn networks(workload: &CachedObject) -> Option<&String> {
    template_annotations(workload)?.get(ANNOTATION_NETWORKS)
}

pub(super) fn is_of_docker(workload: &CachedObject) -> bool {
    workload.meta().annotations.contains_key(ANNOTATION_DOCKER_LABELS)
        || pod_selector(workload).is_some_and(|labels| labels.contains_key(LABEL_DOCKER_SERVICE))
}

/// The workloads whose labels may name the changed one, or what its labels define.
pub(super) fn dependents(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let is_same = change.old.as_ref().zip(change.new.as_ref()).is_some_and(|(old, new)| {
        (&old.meta().uid, old.meta().is_terminating(), networks(old))
            == (&new.meta().uid, new.meta().is_terminating(), networks(new))
            && label_texts(old).eq(label_texts(new))
    });
    if is_same
        || !change.states().any(|state| is_of_docker(state) || mentions(state, traefik::PREFIX))
    {
        return Vec::new();
    }
    let names_others = |entry: &CachedObject| {
        let has =
            |name: &&str| mentions(entry, name) || entry.meta().annotations.contains_key(*name);
        WITH_SERVICES.iter().any(has) || mentions(entry, ".routers.")
    };
    let dependents = workloads(cache, &change.key).filter(|(_, entry)| names_others(entry));
    dependents.map(|(key, _)| key.clone()).collect()
}

impl Neighbours<'_> {
    /// The names and Traefik's labels of the workloads that may define something of this name.
    pub(super) fn defining(&self, name: &str) -> Vec<(String, Labels)> {
        let part = format!(".{name}.");
        let mentioning =
            workloads(self.cache, self.key).filter(|(_, entry)| mentions(entry, &part));
        let labelled = mentioning.map(|(key, entry)| (key.name.clone(), traefik_labels(entry)));
        labelled.filter(|(_, labels)| traefik::is_enabled(labels)).collect()
    }

    /// Adds a link for each Docker service that a URL in the options names. Other names stay those
    /// of Services.
    pub(super) fn link(&self, all: &mut Sites) {
        let mut linked = BTreeSet::new();
        for site in &mut all.sites {
            for option in WITH_SERVICES {
                let url = site.options.get(option).cloned().unwrap_or_default();
                let Some((name, port)) = service_in(&url) else { continue };
                match self.named(name)[..] {
                    [] => {}
                    [other] if linked.insert((name.to_owned(), port)) => {
                        let selector = pod_selector(other).unwrap_or_default();
                        all.links.push(Link { name: name.to_owned(), port, selector });
                    }
                    [_] => {}
                    _ => {
                        let name = quoted(name);
                        let why =
                            format!("{option}: several services are {name}; write STACK_NAME");
                        match option == FORWARD_AUTH {
                            true => drop(site.options.insert(ANNOTATION_CLOSED, why)),
                            false => all.problems.push(why),
                        }
                    }
                }
            }
        }
    }

    /// The services with this name in the workload's stack, or else with this whole name, or else
    /// with this alias in a network.
    fn named(&self, name: &str) -> Vec<&CachedObject> {
        let stack = |entry: &CachedObject| entry.meta().labels.get(LABEL_DOCKER_STACK).cloned();
        let own_stack = stack(self.workload);
        let in_stack = own_stack.as_ref().map(|stack| format!("{stack}_{name}"));
        let rank = |entry: &CachedObject| {
            // Whoever pushes a branch chooses the aliases in its preview.
            if stack(entry) != own_stack && mentions(entry, LABEL_PREVIEW_OF) {
                return None;
            }
            let meta = entry.meta();
            let whole = docker::docker_name(&meta.name, Some(&meta.annotations));
            let has_alias =
                networks(entry).filter(|text| text.contains(name)).is_some_and(|text| {
                    let requests = parse_requests(text).unwrap_or_default();
                    requests.iter().flat_map(|request| &request.aliases).any(|alias| alias == name)
                });
            [
                in_stack.as_deref() == Some(whole),
                has_alias && own_stack.is_some() && stack(entry) == own_stack,
                whole == name || meta.name == name,
                has_alias,
            ]
            .into_iter()
            .position(|holds| holds)
        };

        let ranked =
            workloads(self.cache, self.key).filter_map(|(_, entry)| Some((rank(entry)?, entry)));
        let ranked = Vec::from_iter(ranked.filter(|(_, entry)| is_of_docker(entry)));
        let best = ranked.iter().map(|(rank, _)| *rank).min();
        ranked.into_iter().filter(|(rank, _)| Some(*rank) == best).map(|(_, entry)| entry).collect()
    }
}
