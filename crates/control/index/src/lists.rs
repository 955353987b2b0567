//! The rows of an object, as pure functions of the view and the time, and which rows a change of
//! an object outdates.

pub(crate) mod apps;
pub(crate) mod cluster;
mod configs;
pub(crate) mod context;
mod hosts;
pub(crate) mod moves;
mod networks;
mod nodes;
mod pods;
mod routes;
mod services;
mod stacks;
mod volumes;

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use pontoon_cache::{Cache, CacheChange, CachedObject, Key};
use pontoon_controllers::ingress;
use pontoon_diagnosis::workload;
use pontoon_model::names::{ANNOTATION_AWAITS_SUCCESSOR, CONDITION_INGRESS_UNAVAILABLE};
use pontoon_model::node_state::NodeExt;
use pontoon_model::postgres_pair::PostgresPair;
use pontoon_model::resource::{
    CONFIG_MAPS, CONTROLLER_REVISIONS, DEPLOYMENTS, ENDPOINT_SLICES, ENDPOINTS, INGRESSES,
    NETWORKS, NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS, POSTGRES_PAIRS, SECRETS,
    SERVICES, STACK_DEPLOYMENTS, STACKS,
};
use pontoon_model::stack::LABEL_STACK;
use pontoon_stack_types::{Stack, deployment_name};

pub(crate) use self::hosts::HOSTS_MAX;
use crate::outdated::Outdated;
use crate::relations::Relations;
use crate::row::List;
use context::{Context, Rows};

pub(crate) fn rows(context: &Context, list: List, key: &Key, entry: &CachedObject) -> Option<Rows> {
    match list {
        List::Pods => pods::rows(context, key, entry),
        List::Apps => apps::row(context, key, entry).map(Rows::one),
        List::Nodes => nodes::row(context, key, entry).map(Rows::one),
        List::Hosts => hosts::rows(context, key, entry),
        List::Services => services::row(context, key, entry).map(Rows::one),
        List::Volumes => volumes::row(context, key, entry).map(Rows::one),
        List::Networks => networks::row(context, key, entry).map(Rows::one),
        List::Configs => configs::row(context, key, entry).map(Rows::one),
        List::Stacks => stacks::row(context, key, entry).map(Rows::one),
        _ => None,
    }
}

/// Marks the rows that read a changed object from the cache. Those that read other rows are marked
/// when these change. For some kinds, a change has [only the last status](crate::unread).
pub(crate) fn mark_dependents(
    change: &CacheChange,
    cache: &Cache,
    relations: &Relations,
    outdated: &mut Outdated,
) {
    let key = &change.key;
    let own = [
        (PODS, List::Pods),
        (NODES, List::Nodes),
        (INGRESSES, List::Hosts),
        (SERVICES, List::Services),
        (PERSISTENT_VOLUME_CLAIMS, List::Volumes),
        (NETWORKS, List::Networks),
        (CONFIG_MAPS, List::Configs),
        (SECRETS, List::Configs),
        (STACKS, List::Stacks),
    ];
    if let Some((_, list)) = own.into_iter().find(|(resource, _)| key.is(resource)) {
        outdated.mark(list, [key.clone()]);
    }
    crate::backups::mark_dependents(change, cache, outdated);
    outdated.mark(List::Volumes, volumes::possibly_split(cache, change));
    if key.is(PODS) {
        let [old, new] = [&change.old, &change.new].map(|pod| Some(&pod.as_ref()?.meta().labels));
        if old != new {
            let labels = old.into_iter().chain(new);
            let selecting =
                labels.flat_map(|labels| cache.services_selecting(key.namespace(), labels));
            let idle = selecting.filter(|service| relations.idle_services.contains(*service));
            outdated.mark(List::Services, idle.cloned());
        }
        let is_app = change.states().any(|pod| workload::parent(key, pod.meta()).is_none());
        outdated.mark(List::Apps, is_app.then(|| key.clone()));
        outdated.mark(List::Volumes, volumes::terminating_claims(cache, change));
    } else if key.is(SERVICES) || key.is(ENDPOINTS) || key.is(SECRETS) {
        outdated.mark(List::Hosts, ingress::users_of(cache, key));
        let service = Key { resource: SERVICES, ..key.clone() };
        outdated.mark(List::Services, key.is(ENDPOINTS).then_some(service));
    } else if key.is(ENDPOINT_SLICES) {
        mark_held_sites(change, cache, outdated);
    } else if key.is(PERSISTENT_VOLUMES) {
        let states = change.states().filter_map(|state| state.get::<PersistentVolume>());
        outdated.mark(List::Volumes, states.filter_map(|volume| volumes::claim_of(volume)));
        outdated.mark(List::Pods, volumes::pods_with_named(cache, change));
    } else if key.is(NODES) {
        mark_users_of_node(change, cache, relations, outdated);
    } else if key.is(POSTGRES_PAIRS) {
        mark_parts_of_pair(change, cache, outdated);
    } else if key.is(STACKS) {
        mark_parts_of_stack(change, cache, outdated);
    } else if key.is(STACK_DEPLOYMENTS) && change.old.is_none() {
        mark_readers_of_deployment(change, cache, outdated);
    } else if key.is(CONTROLLER_REVISIONS) || workload::KINDS.contains(&key.resource) {
        mark_app(change, cache, outdated);
    } else if ingress::changes_classes(change) {
        outdated.mark(List::Hosts, cache.entries(INGRESSES, None).map(|(key, _)| key.clone()));
    }
}

/// Marks the stack of a changed pair, and the apps and volumes of its seats if it has other roles.
fn mark_parts_of_pair(change: &CacheChange, cache: &Cache, outdated: &mut Outdated) {
    let states = [&change.old, &change.new].map(|state| state.as_ref()?.get::<PostgresPair>());
    let [old, new] = states.map(|pair| pair.map(|pair| pair.primary_seat()));
    for pair in states.into_iter().flatten() {
        outdated.mark(List::Stacks, [stack_of(pair)]);
        for seat in pair.seats().into_iter().filter(|_| old != new) {
            let app = Key::new(DEPLOYMENTS, Some(change.key.namespace()), &seat.service);
            outdated.mark(List::Apps, [app]);
            outdated.mark(List::Volumes, volumes::claims_on(cache, &seat.node));
        }
    }
}

fn stack_of(pair: &PostgresPair) -> Key {
    Key::new(STACKS, pair.metadata.namespace.as_deref(), &pair.spec.stack)
}

/// Marks the sites of a stack that has stopped or started, and its apps after a deployment.
fn mark_parts_of_stack(change: &CacheChange, cache: &Cache, outdated: &mut Outdated) {
    let states = [&change.old, &change.new];
    let [was_stopped, is_stopped] =
        states.map(|stack| stack.as_deref().is_some_and(hosts::is_stopped));
    if was_stopped != is_stopped {
        let ingresses = cache.entries(INGRESSES, Some(change.key.namespace()));
        outdated.mark(List::Hosts, ingresses.map(|(key, _)| key.clone()));
    }

    let [old, new] = states.map(|stack| {
        let status = &stack.as_ref()?.get::<Stack>()?.status;
        Some((status.current, status.latest))
    });
    if old != new {
        outdated.mark(List::Apps, apps::of_stack(cache, &change.key));
    }
}

/// Marks the stack of a new deployment, and its apps if the stack already refers to the deployment.
fn mark_readers_of_deployment(change: &CacheChange, cache: &Cache, outdated: &mut Outdated) {
    let namespace = Some(change.key.namespace());
    for name in change.states().filter_map(|state| state.meta().labels.get(LABEL_STACK)) {
        let key = Key::new(STACKS, namespace, name);
        let is_this = |number| deployment_name(name, number) == change.key.name;
        let stack = cache.get::<Stack>(namespace, name);
        if stack.is_some_and(|stack| is_this(stack.status.current) || is_this(stack.status.latest))
        {
            outdated.mark(List::Apps, apps::of_stack(cache, &key));
        }
        outdated.mark(List::Stacks, [key]);
    }
}

/// Marks the sites whose requests are held, or were until this change of an EndpointSlice.
fn mark_held_sites(change: &CacheChange, cache: &Cache, outdated: &mut Outdated) {
    let states = change.states().map(|slice| slice.meta());
    let held = states.filter(|slice| slice.annotations.contains_key(ANNOTATION_AWAITS_SUCCESSOR));
    for owner in held.filter_map(|slice| slice.controller()) {
        let service = Key::new(SERVICES, Some(change.key.namespace()), &owner.name);
        outdated.mark(List::Hosts, ingress::users_of(cache, &service));
    }
}

/// Marks the volumes on a changed node, the sites that its proxy serves, and the stacks whose
/// failover may depend on it.
fn mark_users_of_node(
    change: &CacheChange,
    cache: &Cache,
    relations: &Relations,
    outdated: &mut Outdated,
) {
    let states = [&change.old, &change.new].map(|state| state.as_ref()?.get::<Node>());
    let [was_down, is_down] =
        states.map(|node| node.map(|node| (node.is_recorded_down(), node.is_recorded_lost())));
    if was_down != is_down {
        outdated.mark(List::Volumes, volumes::claims_on(cache, &change.key.name));
    }

    let [old, new] = states.map(|node| node.map(|node| &node.metadata.labels));
    if was_down != is_down || old != new {
        outdated.mark(List::Stacks, cache.list::<PostgresPair>(None).map(|pair| stack_of(pair)));
    }

    let [old, new] =
        states.map(|node| node?.condition(CONDITION_INGRESS_UNAVAILABLE)?.message.as_ref());
    if was_down != is_down || old != new || ingress::changes_node_labels(change) {
        outdated.mark(List::Hosts, relations.hosts_without_proxy.keys().cloned());
    }
}

/// Marks the app of a changed workload or revision, and the pods that now belong to another.
fn mark_app(change: &CacheChange, cache: &Cache, outdated: &mut Outdated) {
    let key = &change.key;
    let [old, new] = [&change.old, &change.new].map(|state| {
        let meta = state.as_ref()?.meta();
        Some((workload::parent(key, meta)?, meta.uid.as_str()))
    });
    outdated.mark(List::Apps, (!key.is(CONTROLLER_REVISIONS)).then(|| key.clone()));
    for (app, uid) in old.iter().chain(&new) {
        outdated.mark(List::Apps, [app.clone()]);
        if old != new {
            let pods = cache.dependents(uid).map(|(key, _)| key).filter(|key| key.is(PODS));
            outdated.mark(List::Pods, pods.cloned());
        }
    }
}
