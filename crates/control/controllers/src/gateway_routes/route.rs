//! Where a route attaches: the listeners of its parents that take it, and its hosts on them.

use std::collections::BTreeSet;

use pontoon_cache::{Cache, GatewayObject, Key};
use pontoon_model::object::Meta;
use pontoon_routes::gateway::objects::{GROUP, Kind, Listener, Reference, RouteSpec};
use pontoon_routes::gateway::{Analysis, Point, ROUTE_BYTES_MAX, hostname};

use super::gateway::{OwnGateway, Placement};
use super::references::Refusal;

/// A reference of a route to a Gateway that nodes serve.
pub(crate) struct Parent<'c> {
    pub(crate) reference: &'c Reference,
    pub(crate) gateway: Key,
    /// Whether the Gateway has its address.
    pub(crate) is_placed: bool,
    /// The route's hosts there, each with the name of its listener.
    pub(crate) points: Result<Vec<(&'c str, Point)>, Refusal>,
}

/// The key of the Gateway that a reference in this namespace names.
pub(super) fn gateway_key(cache: &Cache, own: &str, reference: &Reference) -> Option<Key> {
    let key = cache.gateway_key(Kind::Gateway, Some(reference.namespace(own)), &reference.name);
    key.filter(|_| reference.is(GROUP, Kind::Gateway.name()))
}

/// The parents of a route. Those of other controllers are not among them.
pub(crate) fn parents<'c>(cache: &'c Cache, key: &Key) -> Vec<Parent<'c>> {
    let Some(entry) = cache.entry(key) else { return Vec::new() };
    let Some(GatewayObject::Route(kind, spec, analysis)) = entry.gateway() else {
        return Vec::new();
    };
    let (mut parents, mut room) = (Vec::new(), ROUTE_BYTES_MAX);
    for reference in &spec.parent_refs {
        let Some(gateway_key) = gateway_key(cache, key.namespace(), reference) else { continue };
        let Some(gateway) = OwnGateway::of(cache, &gateway_key) else { continue };
        let listeners = listeners(&gateway, reference, *kind, key.namespace());
        let points = listeners
            .and_then(|all| points(&gateway, &all, entry.meta(), spec, analysis, &mut room));
        let is_placed = gateway.placement != Placement::Waiting;
        parents.push(Parent { reference, gateway: gateway_key, is_placed, points });
    }
    // An invitation to a host also holds for its other listeners, such as that without TLS.
    let place = |point: &Point| (point.host.clone(), point.gateway_namespace.clone());
    let all = parents.iter().flat_map(|parent| &parent.points).flatten();
    let invited = all.filter(|(_, point)| point.is_invited).map(|(_, point)| place(point));
    let invited = BTreeSet::from_iter(invited);
    for (_, point) in parents.iter_mut().flat_map(|parent| &mut parent.points).flatten() {
        point.is_invited = invited.contains(&place(point));
    }
    parents
}

/// The listeners that a reference names, and that take the route.
fn listeners<'c>(
    gateway: &OwnGateway<'c>,
    reference: &Reference,
    kind: Kind,
    namespace: &str,
) -> Result<Vec<&'c Listener>, Refusal> {
    let mut all = Vec::from_iter(gateway.spec.listeners.iter().filter(|listener| {
        reference.section_name.as_ref().is_none_or(|name| *name == listener.name)
            && reference.port.is_none_or(|port| port == listener.port)
    }));
    if all.is_empty() {
        let message = "the Gateway has no listener with this sectionName and port";
        return Err(Refusal::new("NoMatchingParent", message));
    }
    all.retain(|listener| gateway.allows(listener, kind, namespace));
    if all.is_empty() {
        let message = format!("no listener allows {}s of the namespace {namespace}", kind.name());
        return Err(Refusal::new("NotAllowedByListeners", message));
    }
    all.retain(|listener| gateway.refusal.is_none() && gateway.check_listener(listener).is_ok());
    let message = "the Gateway or its listener is not accepted; see its status";
    (!all.is_empty()).then_some(all).ok_or_else(|| Refusal::new("NoMatchingParent", message))
}

/// The hosts of a route on these listeners, if it has `room` for their bytes.
fn points<'c>(
    gateway: &OwnGateway<'c>,
    listeners: &[&'c Listener],
    meta: &Meta,
    spec: &RouteSpec,
    analysis: &Analysis,
    room: &mut usize,
) -> Result<Vec<(&'c str, Point)>, Refusal> {
    let hosts = Vec::from_iter(listeners.iter().flat_map(|&listener| {
        let hosts = hostname::on_listener(&listener.hostname, &spec.hostnames);
        hosts.into_iter().map(move |host| (listener, host))
    }));
    if hosts.is_empty() {
        let message = "no listener has one of the route's hostnames";
        return Err(Refusal::new("NoMatchingListenerHostname", message));
    }
    let mut points = Vec::new();
    for (listener, host) in hosts {
        gateway.check_host(host)?;
        let namer = spec.hostnames.iter().any(|name| name == host).then_some(meta);
        let point = gateway.point(listener, host, namer);
        *room = room.checked_sub(analysis.bytes_at(&point)).ok_or_else(|| {
            let message = "the route is too large for all its hostnames and listeners; split it";
            Refusal::new("UnsupportedValue", message)
        })?;
        points.push((listener.name.as_str(), point));
    }
    Ok(points)
}
