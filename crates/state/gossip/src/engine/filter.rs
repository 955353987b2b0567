//! Removes implausible identities from datagrams before foca handles them, because foca would
//! accept and gossip any identity.

use bytes::{Buf, BufMut};
use foca::{Codec, Header, Member, Message, PostcardCodec};

use super::GossipEngine;
use crate::identity::Id;

impl GossipEngine {
    /// Returns a datagram's header, and the datagram without updates about implausible identities.
    /// `None` if the sender's identity is implausible, or if the datagram cannot be decoded: it may
    /// be from a node with another version.
    pub(super) fn filter_datagram(&self, data: &[u8]) -> Option<(Header<Id>, Vec<u8>)> {
        let mut rest = data;
        let header: Header<Id> = PostcardCodec.decode_header(&mut rest).ok()?;
        if !self.is_plausible(&header.src) {
            return None;
        }
        // The header is followed by the number of updates, in two bytes, and the updates; custom
        // broadcasts may follow.
        let has_updates = header.message != Message::Broadcast && rest.len() >= 2;
        if !has_updates {
            return Some((header, data.to_vec()));
        }
        let count_start = data.len() - rest.len();
        let (count, mut filtered_count) = (rest.get_u16(), 0);
        let mut filtered = data[..count_start + 2].to_vec();
        for _ in 0..count {
            let update = rest;
            let member: Member<Id> = PostcardCodec.decode_member(&mut rest).ok()?;
            if self.is_plausible(member.id()) {
                self.check_conflict(member.id());
                filtered.put_slice(&update[..update.len() - rest.len()]);
                filtered_count += 1;
            }
        }
        (&mut filtered[count_start..]).put_u16(filtered_count);
        filtered.put_slice(rest);
        Some((header, filtered))
    }

    /// Whether the generation of an identity can be from a clock: it is at most 100 years ahead
    /// of this node's time of day.
    pub(super) fn is_plausible(&self, id: &Id) -> bool {
        let is_plausible = self.records.lock().is_plausible(id.generation);
        if !is_plausible {
            tracing::debug!(member = %id.name, "ignoring a gossip identity from the far future");
        }
        is_plausible
    }

    /// Requests a rejoin if the update contains an identity that supersedes this node's current
    /// one. It is forged, or from before the clock was set back: other members now ignore the
    /// current one.
    fn check_conflict(&self, id: &Id) {
        let me = self.foca.identity();
        if id.name == me.name && id != me && id.generation >= me.generation {
            self.records.lock().request_rejoin(id.generation);
        }
    }
}
