//! Forwards queries to the servers in the setting `dns-forward`, and stops forwarding loops.
//!
//! A zone's server may send a query back to the cluster, such as a Pi-hole pod that uses cluster
//! DNS itself. A query that is already in flight is therefore never sent again: the second client
//! waits for the first reply. In a loop, both time out and get SERVFAIL.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, FutureExt, WeakShared};
use hickory_proto::op::{Message, Query};
use parking_lot::Mutex;
use pontoon_dial::resolver::{DnsTransport, Upstream};
use tracing::warn;

use super::answer::recursive_reply_to;

/// The shortest time between two warnings about servers that don't answer.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

type PendingReply = BoxFuture<'static, Option<Vec<u8>>>;

/// What the reply to a query depends on.
#[derive(PartialEq, Eq, Hash)]
struct QueryKey {
    query: Query,
    is_tcp: bool,
    /// The flags RD, CD and DO.
    flags: [bool; 3],
}

/// The queries in flight. The resolver's permits limit their number.
#[derive(Default)]
pub(super) struct ZoneQueries {
    pending: Mutex<HashMap<QueryKey, WeakShared<PendingReply>>>,
    last_warning: Mutex<Option<Instant>>,
}

impl ZoneQueries {
    /// The reply to `request`, whose encoding is `packet`; `None` if no server answers.
    pub(super) async fn forward(
        self: &Arc<Self>,
        servers: &Upstream,
        request: &Message,
        packet: &[u8],
        transport: DnsTransport,
    ) -> Option<Vec<u8>> {
        let metadata = &request.metadata;
        let wants_dnssec = request.edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok);
        let key = QueryKey {
            query: request.queries.first()?.clone(),
            is_tcp: transport == DnsTransport::Tcp,
            flags: [metadata.recursion_desired, metadata.checking_disabled, wants_dnssec],
        };
        let (reply, is_own) = {
            let mut pending = self.pending.lock();
            pending.retain(|_, reply| reply.upgrade().is_some());
            if let Some(reply) = pending.get(&key).and_then(WeakShared::upgrade) {
                (reply, false)
            } else {
                let reply = self.send(servers.clone(), packet.to_vec(), transport).shared();
                pending.extend(reply.downgrade().map(|weak| (key, weak)));
                (reply, true)
            }
        };
        let bytes = reply.await?;
        if is_own { Some(bytes) } else { readdress(&bytes, request) }
    }

    fn send(
        self: &Arc<Self>,
        servers: Upstream,
        packet: Vec<u8>,
        transport: DnsTransport,
    ) -> PendingReply {
        let queries = Arc::clone(self);
        Box::pin(async move {
            let result = servers.forward(&packet, transport).await;
            if let Err(error) = &result {
                let mut last = queries.last_warning.lock();
                if last.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL) {
                    *last = Some(Instant::now());
                    warn!(
                        %error,
                        "no server of a zone in the setting dns-forward answered; check that the \
                         server is reachable and doesn't forward the zone back to the cluster"
                    );
                }
            }
            result.ok()
        })
    }
}

/// The records of another client's reply, with the id, question and EDNS options for `request`.
fn readdress(bytes: &[u8], request: &Message) -> Option<Vec<u8>> {
    let other = Message::from_vec(bytes).ok()?;
    let mut reply = recursive_reply_to(request);
    reply.metadata = other.metadata;
    reply.metadata.id = request.metadata.id;
    reply.answers = other.answers;
    reply.authorities = other.authorities;
    reply.additionals = other.additionals;
    reply.to_vec().ok()
}
