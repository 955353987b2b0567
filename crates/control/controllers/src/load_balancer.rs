//! The controller of load balancers: gives Services of the type LoadBalancer the addresses of the
//! nodes or one of the pool, and names the node that holds the latter. It writes only their status.

// A load balancer is an entry in each node's Service table, because a pod per Service would hide
// the clients' addresses. Statuses are the only record of who has an address: an annotation would
// need a second write, and `kubectl replace` would remove it. The holder needs no quorum, or the
// data path would fail with the control plane, so both sides of a partition may hold an address.
// Spreading one address over nodes would need BGP, and surviving a failover shared connection
// tracking.
//
// The holder's daemon renews the address's short lifetime, so the kernel answers ARP during a
// restart, but a node without a daemon can't keep the address.

mod ingress_service;
mod nodes;
mod pool;
mod ports;
mod request;
mod sharing;
mod sites;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{LoadBalancerIngress, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use pontoon_cache::operators::METALLB;
use pontoon_cache::relations::{self, Relation};
use pontoon_cache::{Cache, CacheChange, Key};
use pontoon_model::conditions::{self, ConditionStatus};
use pontoon_model::load_balancer::{
    self, AllowedAddresses, CONDITION, Grant, INGRESS_SERVICE, Placement, is_of_ingress, is_served,
    status_addresses,
};
use pontoon_model::names::{LABEL_SERVICE_NAME, NAMESPACE_SYSTEM};
use pontoon_model::resource;
use pontoon_model::settings::LOAD_BALANCER;
use pontoon_routes::gateway::is_of_gateway;

use crate::edit;
use crate::plan::{EventType, Plan};
use nodes::Candidates;
use pool::Pool;
use ports::NodePorts;
pub use request::REASON_METALLB;
use request::{CONDITION_IGNORED, Notice};

const LEFT_TO_METALLB: &str = "MetalLB is installed and assigns the address, which nodes serve if \
    it is in the setting external-ip-ranges; to get one without MetalLB, run `pontoon settings set \
    defer-to-metallb=false`";

/// Why a Service stays pending.
#[derive(Debug)]
struct Refusal {
    reason: &'static str,
    message: String,
}

/// A Service's addresses with what is granted at them.
type Decision = Result<(Vec<String>, Grant), Refusal>;

/// One key for all Services, with an empty name: separate plans could grant the same address.
pub(crate) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let key = &change.key;
    let has_balancers = || cache.related::<Service>(&Relation::Balanced).next().is_some();
    let is_relevant = if key.is(resource::SERVICES) {
        key.name == INGRESS_SERVICE
            || change.states().any(|state| relations::of_load_balancer(state).is_some())
    } else if key.is(resource::NODES) {
        has_balancers() && nodes::is_changed(change)
    } else if key.is(resource::ENDPOINT_SLICES) {
        let names = change.states().filter_map(|state| state.meta().labels.get(LABEL_SERVICE_NAME));
        let mut services =
            names.filter_map(|name| cache.get::<Service>(key.namespace.as_deref(), name));
        services.any(|service| is_served(service) && nodes::is_local(service))
    } else {
        let waits = |one: &Service| Grant::of(one).is_none() || request::noticed(one).is_some();
        let has_pending = || cache.related::<Service>(&Relation::Balanced).any(|one| waits(one));
        (key.is(resource::NAMESPACES) && key.name == NAMESPACE_SYSTEM)
            || METALLB.is_changed_by(change)
            || (sites::is_changed_by(change) && has_pending())
    };
    is_relevant.then(|| Key::new(resource::SERVICES, None, "")).into_iter().collect()
}

/// Decides for all load balancers, the oldest first.
pub(crate) fn reconcile(now: Timestamp, _key: &Key, cache: &Cache) -> Plan {
    let mut plan = Plan::none();
    let (settings, ranges) = (cache.setting_annotations(), &cache.settings);
    let allowed = AllowedAddresses::new(settings, [ranges.cluster_cidr, ranges.service_cidr]);
    let related = |relation| cache.related::<Service>(&relation).map(Arc::as_ref);
    let is_on = LOAD_BALANCER.is_on(settings);
    let (mut served, switched_off): (Vec<&Service>, Vec<_>) = related(Relation::Balanced)
        .partition(|service| is_on || (is_of_ingress(service) && allowed.ingress.is_some()));
    served.sort_by_key(|service| age(service));
    let has_metallb = METALLB.is_in_charge(cache);
    for service in served.extract_if(.., |service| has_metallb && is_unclaimed(service)) {
        report(&mut plan, now, cache, service, Err(left_to_metallb()), None);
    }
    let others: Vec<&Service> = related(Relation::Exposed).collect();
    for service in switched_off {
        write_status(&mut plan, service, Some(&[]), None, None);
    }
    for service in &others {
        let notice = request::left_by_metallb(service).filter(|_| is_on && !has_metallb);
        let notice = notice.map(|notice| notice_condition(now, notice, request::noticed(service)));
        if write_status(&mut plan, service, None, None, notice.clone()) {
            notice_event(&mut plan, cache, service, notice);
        }
    }
    let mut nodes = Candidates::new(now, cache, &served);
    let mut ports = NodePorts::new(cache, served.iter().chain(&others).copied());
    let mut pool = Pool::new(&allowed, cache, &served, &others);
    let mut holders: BTreeMap<Ipv4Addr, Vec<String>> = BTreeMap::new();
    for service in served {
        let decision = if wants_pool(service, &allowed) {
            pool.address_of(service).map(|address| {
                // Only one node may announce a shared address, and a newcomer must not move it.
                let owner = pool.first_owner(address).unwrap_or(service);
                let chosen = holders.entry(address).or_insert_with(|| nodes.holders(owner));
                (vec![address.to_string()], Placement::Pool { holders: chosen.clone() })
            })
        } else {
            let ports = ports.claim(service);
            ports.map(|ports| (nodes.addresses(service), Placement::Nodes { ports }))
        };
        let granted = |(addresses, placement)| (addresses, Grant { placement });
        let (decision, notice) = match decision {
            // The Service loses its address, and MetalLB may have the one that it requests.
            Err(_) if has_metallb && has_no_class(service) => (Err(left_to_metallb()), None),
            decision => {
                let is_on_nodes = matches!(decision, Ok((_, Placement::Nodes { .. })));
                let left_out = || is_on_nodes.then(|| ports.notice(service)).flatten();
                (decision.map(granted), request::notice(service, &allowed).or_else(left_out))
            }
        };
        report(&mut plan, now, cache, service, decision, notice);
    }
    if let Some(after) = nodes.next_expiry() {
        plan.requeue_in(after);
    }
    ingress_service::keep(&mut plan, cache, allowed.ingress);
    plan
}

/// Whether a Service has neither a class nor an address. One with an address keeps it until MetalLB
/// replaces or removes it: MetalLB may serve only a class of its own.
fn is_unclaimed(service: &Service) -> bool {
    has_no_class(service) && status_addresses(service).next().is_none()
}

fn has_no_class(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| spec.load_balancer_class.is_none())
}

fn left_to_metallb() -> Refusal {
    Refusal { reason: REASON_METALLB, message: LEFT_TO_METALLB.to_owned() }
}

/// Whether the Service needs an address of its own.
fn wants_pool(service: &Service, allowed: &AllowedAddresses) -> bool {
    request::requested(service, allowed).is_some()
        // Its ports at the nodes' addresses would be taken from the proxy.
        || is_of_gateway(service)
        || (!allowed.pool.is_empty() && !request::prefers_nodes(service))
}

/// The order in which Services get addresses and ports.
fn age(service: &Service) -> (Option<Timestamp>, Option<&str>) {
    let meta = &service.metadata;
    (meta.creation_timestamp.as_ref().map(|time| time.0), meta.uid.as_deref())
}

fn key_of(service: &Service) -> Key {
    let meta = &service.metadata;
    let name = meta.name.as_deref().unwrap_or_default();
    Key::new(resource::SERVICES, meta.namespace.as_deref(), name)
}

/// A Service in messages.
fn describe(service: &Service) -> String {
    let key = key_of(service);
    format!("the Service {}/{}", key.namespace(), key.name)
}

/// Writes a decision to the Service's status, with an Event if it is news.
fn report(
    plan: &mut Plan,
    now: Timestamp,
    cache: &Cache,
    service: &Service,
    decision: Decision,
    notice: Option<Notice>,
) {
    let (addresses, status, reason, message) = match &decision {
        Ok((addresses, grant)) => {
            let lacks_holder =
                matches!(&grant.placement, Placement::Pool { holders } if holders.is_empty());
            let status = ConditionStatus::from(!lacks_holder);
            (&addresses[..], status, grant.reason(), grant.to_string())
        }
        Err(refusal) => (&[][..], ConditionStatus::False, refusal.reason, refusal.message.clone()),
    };
    let old = load_balancer::condition(service);
    let condition = Condition {
        type_: CONDITION.to_owned(),
        status: status.to_string(),
        reason: reason.to_owned(),
        message: message.clone(),
        last_transition_time: Time(now),
        observed_generation: Some(service.metadata.generation.unwrap_or(1)),
    };
    // The time also records since when the Service has its pool address.
    let is_moved = matches!(&decision, Ok((_, Grant { placement: Placement::Pool { .. }, .. })))
        && request::granted(service).is_none_or(|old| old.to_string() != addresses.concat());
    let condition = conditions::keep_transition_time(condition, old.filter(|_| !is_moved));
    let notice = notice.map(|notice| notice_condition(now, notice, request::noticed(service)));
    if !write_status(plan, service, Some(addresses), Some(condition), notice.clone()) {
        return;
    }
    let regarding = edit::object_reference(cache, &key_of(service));
    notice_event(plan, cache, service, notice);
    let has_new_text = old.is_none_or(|old| old.message != message);
    let event = match &decision {
        Err(_) if reason == REASON_METALLB => has_new_text.then_some((EventType::Normal, message)),
        Err(_) => has_new_text.then_some((EventType::Warning, message)),
        Ok((_, Grant { placement: Placement::Nodes { .. }, .. })) => {
            has_new_text.then_some((EventType::Normal, message))
        }
        Ok((addresses, grant)) => holder_event(service, &addresses.concat(), grant),
    };
    if let Some((kind, message)) = event {
        plan.event(&regarding, kind, reason, message);
    }
}

/// Adds an Event if the notice is news.
fn notice_event(plan: &mut Plan, cache: &Cache, service: &Service, notice: Option<Condition>) {
    let old = request::noticed(service);
    if let Some(new) = notice.filter(|new| old.is_none_or(|old| old.message != new.message)) {
        let regarding = edit::object_reference(cache, &key_of(service));
        plan.event(&regarding, EventType::Warning, "AnnotationsIgnored", new.message);
    }
}

fn notice_condition(now: Timestamp, notice: Notice, old: Option<&Condition>) -> Condition {
    let condition = Condition {
        type_: CONDITION_IGNORED.to_owned(),
        status: ConditionStatus::True.to_string(),
        reason: notice.reason.to_owned(),
        message: notice.message,
        last_transition_time: Time(now),
        observed_generation: None,
    };
    conditions::keep_transition_time(condition, old)
}

/// The condition that makes this controller ignore a Service's address and sharing annotations
/// until they change. `None` if it has no such annotations.
#[must_use]
pub fn deferral(now: Timestamp, service: &Service) -> Option<Condition> {
    request::deferral(service).map(|notice| notice_condition(now, notice, None))
}

/// The Event about a new address of the pool, or a new holder. New standbys have none.
fn holder_event(service: &Service, address: &str, grant: &Grant) -> Option<(EventType, String)> {
    let holder = grant.holders().first();
    let has_address = status_addresses(service).any(|old| old.to_string() == address);
    if has_address && Grant::of(service).is_some_and(|old| old.holders().first() == holder) {
        return None;
    }
    Some(match holder {
        Some(node) => (EventType::Normal, format!("the node {node} holds {address}")),
        None => {
            let advice = match is_of_ingress(service) {
                true => {
                    "it needs a node whose proxy has the ports 80 and 443: see the nodes' condition \
                         IngressUnavailable, and move load balancers with these ports to a pool"
                }
                false => "see the labels and conditions of the nodes",
            };
            (EventType::Warning, format!("no node can hold {address}; {advice}"))
        }
    })
}

/// Sets or removes both conditions, and sets the addresses if there is a list. Returns whether
/// that changes the Service.
fn write_status(
    plan: &mut Plan,
    service: &Service,
    addresses: Option<&[String]>,
    condition: Option<Condition>,
    notice: Option<Condition>,
) -> bool {
    let old = service.status.clone().unwrap_or_default();
    let mut new = old.clone();
    let mut conditions = new.conditions.take().unwrap_or_default();
    for (type_, condition) in [(CONDITION, condition), (CONDITION_IGNORED, notice)] {
        match (conditions.iter().position(|one| one.type_ == type_), condition) {
            (Some(index), Some(condition)) => conditions[index] = condition,
            (Some(index), None) => drop(conditions.remove(index)),
            (None, condition) => conditions.extend(condition),
        }
    }
    new.conditions = Some(conditions).filter(|all| !all.is_empty());
    if let Some(addresses) = addresses {
        let mut seen = BTreeSet::new();
        let points = addresses.iter().filter(|ip| seen.insert(*ip)).map(|ip| LoadBalancerIngress {
            ip: Some(ip.clone()),
            ip_mode: Some("VIP".to_owned()),
            ..LoadBalancerIngress::default()
        });
        let points = Some(points.collect::<Vec<_>>()).filter(|all| !all.is_empty());
        if points.is_some() || new.load_balancer.is_some() {
            new.load_balancer.get_or_insert_default().ingress = points;
        }
    }
    if new == old {
        return false;
    }
    plan.actions.extend(edit::status_patch(&key_of(service), &service.metadata, Some(&old), &new));
    true
}
