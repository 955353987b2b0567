//! Adds the listeners and routes of Gateways to a host, which may have Ingresses, too.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use super::matches::Precedence;
use super::objects::Reference;
use super::rules::translate;
use super::served::Served;
use crate::claim::Claim;
use crate::ingress::ServicePort;
use crate::table::{Condition, Host, Listener, ListenerCertificates, PathMatch, Route};

/// A Gateway or a route, translated without regard to others.
#[derive(Debug)]
pub(crate) struct Attached {
    pub(crate) served: Arc<Served>,
    /// The routes at each of its points. A host keeps them while others on it change.
    routes: Vec<Vec<(Precedence, Arc<Route>)>>,
}

impl Attached {
    pub(crate) fn read(served: &Arc<Served>) -> Self {
        let (namespace, name) = served.key();
        let backend = |reference: &Reference| {
            let key = reference.backend(&namespace).filter(|key| served.backends.contains(key))?;
            Some(ServicePort::of_backend(&key).to_string())
        };
        let source = format!("{namespace}/{name}");
        let drafts = translate(served.kind, &source, &served.rules, &backend).routes;
        let routes = served.points.iter().map(|point| {
            let listener =
                Listener { port: point.port, is_tls: point.is_tls, except: point.except.clone() };
            let listener = Some(Arc::new(listener));
            Vec::from_iter(drafts.iter().map(|(precedence, draft)| {
                (*precedence, Arc::new(Route { listener: listener.clone(), ..draft.clone() }))
            }))
        });
        Self { served: served.clone(), routes: routes.collect() }
    }

    /// The ports to which its routes lead.
    pub(crate) fn backends(&self) -> impl Iterator<Item = ServicePort> {
        self.served.backends.iter().map(ServicePort::of_backend)
    }
}

/// Adds those of `all` to a host that its owner admits. `host` has the routes of Ingresses.
pub(crate) fn join(
    host: &mut Host,
    (name, address): (&str, Option<IpAddr>),
    owner: Option<&Claim>,
    mut all: Vec<&Attached>,
) {
    all.sort_by_key(|one| (one.served.created, &one.served.namespace, &one.served.name));
    let (mut routes, mut guests) = (Vec::new(), BTreeSet::new());
    for Attached { served, routes: at_points } in all {
        for (point, at_point) in served.points.iter().zip(at_points) {
            let is_here = point.host == name && point.address == address;
            if !is_here || !point.is_admitted(&served.namespace, owner) {
                continue;
            }
            guests.extend([&served.namespace, &point.gateway_namespace]);
            routes.extend(at_point);
            host.listeners.extend((!point.certificates.is_empty()).then(|| ListenerCertificates {
                tenant: served.namespace.clone(),
                port: point.port,
                certificates: point.certificates.clone(),
            }));
        }
    }
    // Among equals, the oldest route and its first rule stay ahead.
    routes.sort_by_key(|(precedence, _)| *precedence);
    host.guests = guests.into_iter().cloned().collect();
    // Those for gRPC come first whatever their paths, so each kind is merged by itself.
    let (calls, others) = routes
        .into_iter()
        .map(|(_, route)| route.clone())
        .partition::<Vec<_>, _>(|route| route.conditions.contains(&Condition::Grpc));
    let mut kinds = [calls, others].map(|routes| routes.into_iter().peekable());
    for of_ingress in std::mem::take(&mut host.routes) {
        let is_narrower = |route: &Arc<Route>| narrowness(route) > narrowness(&of_ingress);
        for routes in &mut kinds {
            host.routes.extend(std::iter::from_fn(|| routes.next_if(is_narrower)));
        }
        host.routes.push(of_ingress);
    }
    host.routes.extend(kinds.into_iter().flatten());
}

/// What orders the route of an Ingress and that of a Gateway. Of equal ones, the Ingress's applies.
fn narrowness(route: &Route) -> usize {
    match &route.path {
        PathMatch::Exact(_) => usize::MAX,
        PathMatch::Regex(_) => usize::MAX - 1,
        PathMatch::Prefix(path) | PathMatch::StartsWith(path) => path.len(),
    }
}
