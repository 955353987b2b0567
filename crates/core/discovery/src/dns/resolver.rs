//! The responder of a node's DNS server: it answers from the networks of the asking pod, from the
//! custom records, from the cluster's zone, or else chooses the upstream servers to ask.

use std::net::IpAddr;
use std::sync::Arc;

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::Name;
use pontoon_dial::resolver::{DnsTransport, SocketSource, Upstream};
use tokio::sync::{Semaphore, watch};

use super::answer::{DnsOutcome, Rotation, answer, answer_by_search, answer_in_networks, encode};
use super::custom;
use super::forward::{Forwarded, OtherDomain, Route, TCP_REPLY_MAX, max_reply};
use super::networks::{DnsClient, NetworkZones};
use super::request::{Unanswerable, receive};
use super::server::{DnsResponse, Respond};
use super::zone::ClusterZone;
use super::zone_queries::ZoneQueries;

/// The most queries that are forwarded at a time.
const FORWARDED_MAX: usize = 512;
/// The same for the server of one container.
const FORWARDED_OF_CONTAINER_MAX: usize = 128;

/// Answers queries for the cluster's domain and the other domain, and forwards the rest.
pub struct Resolver {
    zone: watch::Receiver<Arc<ClusterZone>>,
    networks: watch::Receiver<NetworkZones>,
    other_domain: Option<Arc<dyn OtherDomain>>,
    upstream: watch::Receiver<Upstream>,
    rotation: Rotation,
    /// Limits the number of forwarded queries.
    forwarded: Arc<Semaphore>,
    zone_queries: Arc<ZoneQueries>,
}

impl Resolver {
    /// Each query uses the current zones and upstream servers.
    pub fn new(
        zone: watch::Receiver<Arc<ClusterZone>>,
        networks: watch::Receiver<NetworkZones>,
        other_domain: Option<Arc<dyn OtherDomain>>,
        upstream: watch::Receiver<Upstream>,
    ) -> Self {
        let forwarded = Arc::new(Semaphore::new(FORWARDED_MAX));
        let rotation = Rotation::default();
        let zone_queries = Arc::default();
        Self { zone, networks, other_domain, upstream, rotation, forwarded, zone_queries }
    }
}

impl Respond for Resolver {
    fn respond(
        self: &Arc<Self>,
        packet: &[u8],
        client: IpAddr,
        transport: DnsTransport,
    ) -> DnsResponse {
        let client = self.networks.borrow().client(client);
        self.respond_to(packet, client.as_deref(), transport, None)
    }
}

/// The responder in the network namespace of one container, as Docker has it. All queries are that
/// container's, whatever address they come from.
pub struct EmbeddedResolver {
    resolver: Arc<Resolver>,
    client: watch::Receiver<Arc<DnsClient>>,
    source: Option<Arc<dyn SocketSource>>,
    /// A container with a dead server cannot use up what others need.
    forwarded: Arc<Semaphore>,
}

impl EmbeddedResolver {
    /// The client's own servers are asked from `source`, its namespace: they may be members of its
    /// networks, or behind its VPN. The node's servers are asked from the node.
    #[must_use]
    pub fn new(
        resolver: Arc<Resolver>,
        client: watch::Receiver<Arc<DnsClient>>,
        source: Option<Arc<dyn SocketSource>>,
    ) -> Self {
        Self {
            resolver,
            client,
            source,
            forwarded: Arc::new(Semaphore::new(FORWARDED_OF_CONTAINER_MAX)),
        }
    }
}

impl Respond for EmbeddedResolver {
    fn respond(self: &Arc<Self>, packet: &[u8], _: IpAddr, transport: DnsTransport) -> DnsResponse {
        let client = self.client.borrow().clone();
        self.resolver.respond_to(packet, Some(&client), transport, Some(self))
    }
}

impl Resolver {
    /// The answer for a pod that is answered in its own way, or for any other client.
    fn respond_to(
        &self,
        packet: &[u8],
        client: Option<&DnsClient>,
        transport: DnsTransport,
        embedded: Option<&EmbeddedResolver>,
    ) -> DnsResponse {
        let encode_now = |mut reply: Box<Message>, limit| {
            encode(&mut reply, limit).map_or(DnsResponse::Nothing, DnsResponse::Now)
        };
        let request = match receive(packet) {
            Ok(request) => request,
            Err(Unanswerable::Ignore) => return DnsResponse::Nothing,
            Err(Unanswerable::Refuse(reply)) => return encode_now(reply, TCP_REPLY_MAX),
        };
        let limit = max_reply(&request, transport);
        let zone = self.zone.borrow().clone();
        let (what, target) = match self.outcome(&zone, &request, client) {
            DnsOutcome::Reply(reply) => return encode_now(reply, limit),
            DnsOutcome::Ignore => return DnsResponse::Nothing,
            DnsOutcome::Forward => (Forwarded::Query, None),
            DnsOutcome::ForwardExisting => (Forwarded::QueryOfExisting, None),
            DnsOutcome::FollowCname { reply, target } => {
                (Forwarded::CnameTarget(reply, target.clone()), Some(target))
            }
            DnsOutcome::Rewrite { reply, owner, target } => {
                (Forwarded::Rewritten { reply, owner, target: target.clone() }, Some(target))
            }
        };
        let name = target.as_ref().or_else(|| request.queries.first().map(Query::name));
        let route = self.route(&zone, name, client, embedded);
        route.forward(packet, request, what, transport)
    }

    /// What the node can answer by itself.
    fn outcome(
        &self,
        zone: &ClusterZone,
        request: &Message,
        client: Option<&DnsClient>,
    ) -> DnsOutcome {
        let rotation = &self.rotation;
        let found = client.and_then(|client| {
            let networks = self.networks.borrow();
            answer_in_networks(zone, &networks, client, request, &mut rand::rng())
                .or_else(|| answer_by_search(zone, client, request, rotation))
        });
        // A container's own servers replace the custom records, as they replace forwarded zones.
        if client.is_some_and(|client| client.upstream.is_some()) {
            return found.unwrap_or_else(|| answer(zone, request, rotation));
        }
        let found = found.or_else(|| custom::answer(zone, request, rotation));
        let outcome = found.unwrap_or_else(|| answer(zone, request, rotation));
        custom::follow_cname(zone, request, outcome, rotation)
    }

    /// The servers for a name: the client's own, those of a forwarded zone, or the node's.
    fn route(
        &self,
        zone: &ClusterZone,
        name: Option<&Name>,
        client: Option<&DnsClient>,
        embedded: Option<&EmbeddedResolver>,
    ) -> Route {
        let own = client.and_then(|client| client.upstream.clone());
        let forwarded = name.filter(|_| own.is_none()).and_then(|name| zone.forwarded_zone(name));
        let servers = forwarded.map(|(_, servers)| Upstream::new(servers.to_vec()));
        // Forwarding the root zone doesn't turn off the other domain, but forwarding its name does.
        let is_named = forwarded.is_some_and(|(zone, _)| !zone.is_empty());
        Route {
            source: embedded.filter(|_| own.is_some()).and_then(|own| own.source.clone()),
            upstream: own.or(servers).unwrap_or_else(|| self.upstream.borrow().clone()),
            zone_queries: forwarded.map(|_| self.zone_queries.clone()),
            other_domain: self.other_domain.clone().filter(|_| !is_named),
            permits: embedded.map_or(&self.forwarded, |own| &own.forwarded).clone(),
        }
    }
}

#[cfg(test)]
mod tests;
