//! Gets the replies that depend on upstream servers.

use std::fmt;
use std::sync::Arc;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, Record, RecordType};
use pontoon_dial::resolver::{DnsTransport, SocketSource, Upstream};
use tokio::sync::Semaphore;
use tracing::debug;

use super::TTL_SECONDS;
use super::answer::{encode, failure};
use super::request::{UNFRAGMENTED_BYTES, udp_limit};
use super::server::DnsResponse;
use super::zone_queries::ZoneQueries;

/// The largest reply over TCP.
pub(super) const TCP_REPLY_MAX: usize = u16::MAX as usize;

/// An additional domain that the node answers itself. `answer` must not block.
pub trait OtherDomain: fmt::Debug + Send + Sync {
    /// The encoded reply, within the client's limit; `None` if the name is not in this domain.
    fn answer(&self, request: &Message, transport: DnsTransport) -> Option<Vec<u8>>;
}

/// What is forwarded to the upstream servers.
pub(super) enum Forwarded {
    /// The query itself.
    Query,
    /// The same, for a name that exists in the cluster whatever the servers say.
    QueryOfExisting,
    /// A query for the target of the CNAME in this reply.
    CnameTarget(Box<Message>, Name),
    /// A query for `target`, whose addresses are added to the reply under the name `owner`.
    Rewritten { reply: Box<Message>, owner: Name, target: Name },
}

/// How a query reaches its upstream servers.
pub(super) struct Route {
    pub upstream: Upstream,
    pub source: Option<Arc<dyn SocketSource>>,
    /// Set if the servers are those of a forwarded zone.
    pub zone_queries: Option<Arc<ZoneQueries>>,
    /// Is asked before the servers.
    pub other_domain: Option<Arc<dyn OtherDomain>>,
    /// Limits the number of forwarded queries.
    pub permits: Arc<Semaphore>,
}

impl Route {
    /// Forwards a query. If too many are waiting, a UDP client gets a failure at once, and a TCP
    /// client, whose connections are limited, waits.
    pub(super) fn forward(
        self,
        packet: &[u8],
        request: Message,
        what: Forwarded,
        transport: DnsTransport,
    ) -> DnsResponse {
        if matches!(what, Forwarded::Query)
            && let Some(bytes) = self.reply_of_other_domain(&request, transport)
        {
            return DnsResponse::Now(bytes);
        }
        let (permits, packet) = (self.permits.clone(), packet.to_vec());
        match transport {
            DnsTransport::Udp => match permits.try_acquire_owned() {
                Ok(permit) => DnsResponse::Later(Box::pin(async move {
                    let bytes = self.reply(&packet, &request, what, transport).await;
                    drop(permit);
                    bytes
                })),
                Err(_) => encode(&mut failure(&request), max_reply(&request, transport))
                    .map_or(DnsResponse::Nothing, DnsResponse::Now),
            },
            DnsTransport::Tcp => DnsResponse::Later(Box::pin(async move {
                let _permit = permits.acquire_owned().await.ok()?;
                self.reply(&packet, &request, what, transport).await
            })),
        }
    }

    /// Forwards a query, and encodes the reply.
    async fn reply(
        &self,
        packet: &[u8],
        request: &Message,
        what: Forwarded,
        transport: DnsTransport,
    ) -> Option<Vec<u8>> {
        let max_bytes = max_reply(request, transport);
        let kind = request.queries.first()?.query_type();
        let result = match what {
            Forwarded::Query => self.ask(request, packet, transport).await,
            Forwarded::QueryOfExisting => {
                self.ask(request, packet, transport).await.map(without_nxdomain)
            }
            Forwarded::CnameTarget(mut reply, target) => {
                self.look_up(target, kind).await.and_then(|found| {
                    reply.add_answers(found.answers);
                    encode(&mut reply, max_bytes)
                })
            }
            Forwarded::Rewritten { mut reply, owner, target } => {
                self.look_up(target, kind).await.and_then(|found| {
                    reply.metadata.response_code = found.metadata.response_code;
                    let all = found.answers.into_iter().map(|record| record.data);
                    for data in all.filter(|data| data.ip_addr().is_some()) {
                        reply.add_answer(Record::from_rdata(owner.clone(), TTL_SECONDS, data));
                    }
                    encode(&mut reply, max_bytes)
                })
            }
        };
        match result {
            Some(bytes) if bytes.len() <= max_bytes => Some(bytes),
            // The server's reply exceeds the client's limit.
            Some(bytes) => encode(&mut Message::from_vec(&bytes).ok()?, max_bytes),
            None => encode(&mut failure(request), max_bytes),
        }
    }

    /// The servers' reply to `request`, whose encoding is `packet`; `None` if none answers.
    async fn ask(
        &self,
        request: &Message,
        packet: &[u8],
        transport: DnsTransport,
    ) -> Option<Vec<u8>> {
        if let Some(queries) = &self.zone_queries {
            return queries.forward(&self.upstream, request, packet, transport).await;
        }
        let result = self.upstream.forward_from(self.source.as_deref(), packet, transport).await;
        result.inspect_err(|error| debug!(%error, "cannot forward a DNS query")).ok()
    }

    /// The reply for a name outside the cluster's domain.
    async fn look_up(&self, name: Name, kind: RecordType) -> Option<Message> {
        let mut question = Message::query();
        question.metadata.recursion_desired = true;
        question.add_query(Query::query(name, kind));
        // All records are needed, whatever transport the client uses.
        let untruncated = DnsTransport::Tcp;
        let reply = match self.reply_of_other_domain(&question, untruncated) {
            Some(reply) => reply,
            None => self.ask(&question, &question.to_vec().ok()?, untruncated).await?,
        };
        Message::from_vec(&reply).ok()
    }

    fn reply_of_other_domain(&self, request: &Message, transport: DnsTransport) -> Option<Vec<u8>> {
        self.other_domain.as_ref()?.answer(request, transport)
    }
}

/// Turns NXDOMAIN into an empty answer. A client would conclude that the name has no address either.
fn without_nxdomain(mut reply: Vec<u8>) -> Vec<u8> {
    if let Some(flags) = reply.get_mut(3)
        && *flags & 0x0f == ResponseCode::NXDomain.low()
    {
        *flags &= 0xf0;
    }
    reply
}

/// The size of the largest reply that the client accepts.
pub(super) fn max_reply(request: &Message, transport: DnsTransport) -> usize {
    match transport {
        DnsTransport::Udp => udp_limit(request, UNFRAGMENTED_BYTES),
        DnsTransport::Tcp => TCP_REPLY_MAX,
    }
}
