//! Creates and merges the full states that members exchange (push/pull).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::GossipEngine;
use crate::exchange::{FullState, MAX_MEMBERS, PeerState, SwimState};
use crate::identity::Id;
use crate::record::{Broadcast, GossipRecord, MAX_NAME};
use crate::tuning::REAP_AFTER_MS;

/// If a merged state has more updates than this, they are not gossiped: this node has just joined,
/// and the other members know them already.
const GOSSIPED_UPDATES_MAX: usize = 32;

impl GossipEngine {
    /// This node's full state.
    pub(crate) fn full_state(&self) -> FullState {
        let me = self.foca.identity();
        let own_state = if self.has_left { SwimState::Down } else { SwimState::Alive };
        let myself = PeerState { id: me.clone(), incarnation: 0, state: own_state, age_ms: 0 };
        let others = self
            .foca
            .iter_membership_state()
            .filter(|member| member.id().name != me.name)
            .map(|member| self.peer_state(member));
        let members = std::iter::once(myself).chain(others).take(MAX_MEMBERS).collect();
        FullState {
            from: me.clone(),
            members,
            records: self.records.lock().all().cloned().collect(),
        }
    }

    fn peer_state(&self, member: &foca::Member<Id>) -> PeerState {
        PeerState {
            id: member.id().clone(),
            incarnation: member.incarnation(),
            state: match member.state() {
                foca::State::Alive => SwimState::Alive,
                foca::State::Suspect => SwimState::Suspect,
                foca::State::Down => SwimState::Down,
            },
            age_ms: match member.state() {
                foca::State::Down => self.published.status_age(&member.id().name, self.now),
                foca::State::Alive | foca::State::Suspect => 0,
            },
        }
    }

    /// Merges another node's state. Returns whether this node has rejoined because of it. The other
    /// node should then receive the new identity at once, by another exchange.
    pub(crate) fn merge(&mut self, now: Duration, remote: FullState) -> bool {
        self.advance_to(now);
        if self.has_left {
            return false;
        }
        let generation_before = self.foca.identity().generation;
        // Only members are reaped, with their records. A record without its member would be passed
        // around forever.
        let listed = remote.members.iter().filter(|peer| !must_be_reaped(peer));
        let listed: BTreeSet<&str> = listed.map(|peer| &*peer.id.name).collect();
        let me = self.foca.identity().name.clone();
        let mut records = remote.records;
        records.retain(|record| *record.name == *me || listed.contains(record.name.as_str()));
        self.merge_records(records);

        let mut updates = Vec::new();
        for peer in self.without_known(remote.members) {
            if (1..=MAX_NAME).contains(&peer.id.name.len()) && self.is_plausible(&peer.id) {
                self.merge_peer(peer, &mut updates);
            }
        }
        let is_gossiped = updates.len() <= GOSSIPED_UPDATES_MAX;
        let result = self.foca.apply_many(updates.into_iter(), is_gossiped, &mut self.effects);
        self.log_error(result);
        self.last_received_at = self.now;
        let result = self.foca.gossip(&mut self.effects);
        self.log_error(result);
        self.process_effects();
        self.publish();
        self.foca.identity().generation != generation_before
    }

    /// Stores the new records, and gossips them unless this node is joining a large cluster.
    fn merge_records(&mut self, mut records: Vec<GossipRecord>) {
        records.retain(|record| self.records.lock().is_new(record));
        let is_gossiped = !self.is_alone() || records.len() <= GOSSIPED_UPDATES_MAX;

        for record in records {
            if is_gossiped {
                self.broadcast(&Broadcast::Record(record));
            } else {
                self.records.lock().accept_record(record);
            }
        }
    }

    /// Leaves out the members about which the other node knows nothing newer: usually all of them.
    /// foca searches all its members for each update.
    pub(super) fn without_known(&self, mut peers: Vec<PeerState>) -> Vec<PeerState> {
        let by_name: BTreeMap<u128, &PeerState> =
            peers.iter().map(|peer| (peer.id.name.digest, peer)).collect();
        let has_no_news = |local: &&foca::Member<Id>| {
            let peer = by_name.get(&local.id().name.digest).filter(|peer| peer.id == *local.id());
            peer.is_some_and(|peer| match peer.state {
                SwimState::Alive => peer.incarnation <= local.incarnation(),
                SwimState::Suspect => false,
                SwimState::Down => local.state() == foca::State::Down,
            })
        };
        let known = self.foca.iter_membership_state().filter(has_no_news);
        let known: BTreeSet<&Id> = known.map(foca::Member::id).collect();

        // Another identity of this node can be a reason to rejoin.
        peers.retain(|peer| peer.id.name == self.foca.identity().name || !known.contains(&peer.id));
        peers
    }

    /// Merges the state of one member. Changes for foca are added to `updates`.
    fn merge_peer(&mut self, peer: PeerState, updates: &mut Vec<foca::Member<Id>>) {
        let me = self.foca.identity();
        if peer.id.name == me.name {
            let is_current_identity = peer.id == *me;
            let must_rejoin = if is_current_identity {
                peer.state == SwimState::Down
            } else {
                // Another identity with this node's name, which supersedes the current one.
                peer.id.generation >= me.generation
            };
            if must_rejoin {
                self.rejoin(peer.id.generation);
            }
            return;
        }
        let local =
            self.foca.iter_membership_state().find(|member| member.id().name == peer.id.name);
        let local = local.map(|member| (member.id().clone(), member.state()));
        match peer.state {
            SwimState::Down => match local {
                Some((id, state)) if id == peer.id && state != foca::State::Down => {
                    if self.records.lock().has_left(&id) {
                        updates.push(foca::Member::down(id));
                    } else {
                        // Alive here but dead for the other node, for example after a partition. It
                        // must rejoin with a new identity, which both will accept.
                        self.broadcast(&Broadcast::Rejoin {
                            name: id.name.to_string(),
                            generation: id.generation,
                        });
                    }
                }
                // All nodes remove members that have been dead this long, so it must not return.
                None if must_be_reaped(&peer) => {}
                // It is unknown here, dead here as well, or known with another identity. In the
                // last case, foca keeps the identity with the higher generation.
                _ => {
                    self.published.note_dead_for(&peer.id.name, self.now, peer.age_ms);
                    updates.push(foca::Member::new(peer.id, peer.incarnation, foca::State::Down));
                }
            },
            SwimState::Suspect => {
                updates.push(foca::Member::new(peer.id, peer.incarnation, foca::State::Suspect));
            }
            SwimState::Alive => {
                updates.push(foca::Member::new(peer.id, peer.incarnation, foca::State::Alive));
            }
        }
    }
}

/// Whether the sender has seen this member dead for so long that all nodes remove it.
fn must_be_reaped(peer: &PeerState) -> bool {
    peer.state == SwimState::Down && peer.age_ms >= REAP_AFTER_MS
}
