//! Publishes the list of members, each with its status and since when it has it, and removes
//! members that failed long ago.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::{EngineAction, GossipEngine};
use crate::identity::{Id, MemberName};
use crate::member::{GossipMember, GossipStatus, find_member, position};
use crate::record::GossipRecords;
use crate::tuning::REAP_AFTER_MS;

/// The last published list of members.
#[derive(Default)]
pub(super) struct PublishedMembers {
    /// Sorted by name.
    members: Arc<Vec<GossipMember>>,
    /// Whether the list has changes that are not published yet.
    has_changed: bool,
    /// The fingerprint of the state that the list was created from.
    fingerprint: u128,
    /// What each entry was created from, by the digest of the member's name.
    sources: HashMap<u128, (Id, foca::State)>,
    /// Since when members that are not listed yet have been dead, according to other nodes.
    dead_since: BTreeMap<String, u64>,
}

impl PublishedMembers {
    /// How long a member has had its status, in milliseconds; 0 if it is unknown.
    pub(super) fn status_age(&self, name: &str, now: u64) -> u64 {
        find_member(&self.members, name).map_or(0, |member| now.saturating_sub(member.since_ms))
    }

    /// Notes how long a newly discovered member has been dead, according to another node.
    pub(super) fn note_dead_for(&mut self, name: &str, now: u64, ms: u64) {
        if find_member(&self.members, name).is_none() {
            self.dead_since.insert(name.to_owned(), now.saturating_sub(ms));
        }
    }

    /// Whether a member has failed within the last `ms` milliseconds.
    pub(super) fn any_failed_within(&self, now: u64, ms: u64) -> bool {
        self.members.iter().any(|member| {
            member.status == GossipStatus::Failed && now.saturating_sub(member.since_ms) < ms
        })
    }

    /// Updates the entry of another member, if its identity or state has changed.
    fn refresh(&mut self, member: &foca::Member<Id>, records: &GossipRecords, now: u64) {
        let (id, state) = (member.id(), member.state());
        let source = self.sources.get(&id.name.digest);
        if source.is_some_and(|(known_id, known_state)| known_id == id && *known_state == state) {
            return;
        }

        self.sources.insert(id.name.digest, (id.clone(), state));
        let status = match state {
            _ if records.has_left(id) => GossipStatus::Left,
            foca::State::Alive => GossipStatus::Alive,
            foca::State::Suspect => GossipStatus::Suspect,
            foca::State::Down => GossipStatus::Failed,
        };
        self.upsert(id, status, records, now);
    }

    fn upsert(&mut self, id: &Id, status: GossipStatus, records: &GossipRecords, now: u64) {
        let dead_since = self.dead_since.remove(&*id.name);
        let listed = find_member(&self.members, &id.name).filter(|listed| listed.status == status);
        let member = GossipMember {
            name: id.name.to_string(),
            address: id.address,
            status,
            meta: records.get(&id.name).map(|record| record.meta.clone()).unwrap_or_default(),
            incarnation: id.generation,
            since_ms: listed.map(|listed| listed.since_ms).or(dead_since).unwrap_or(now),
        };
        if listed == Some(&member) {
            return;
        }

        self.has_changed = true;
        let members = Arc::make_mut(&mut self.members);
        match position(members, &id.name) {
            Ok(index) => members[index] = member,
            Err(index) => members.insert(index, member),
        }
    }

    fn remove(&mut self, name: &MemberName) {
        self.sources.remove(&name.digest);
        if let Ok(index) = position(&self.members, name) {
            Arc::make_mut(&mut self.members).remove(index);
            self.has_changed = true;
        }
    }
}

impl GossipEngine {
    /// Publishes the members if they have changed.
    pub(super) fn publish(&mut self) {
        self.published.fingerprint = self.fingerprint();
        let mut records = self.records.lock();
        for name in records.take_changes() {
            self.published.sources.remove(&MemberName::from(name).digest);
        }

        let me = self.foca.identity();
        let own_status = if self.has_left { GossipStatus::Left } else { GossipStatus::Alive };
        self.published.upsert(me, own_status, &records, self.now);
        for member in self.foca.iter_membership_state() {
            if member.id().name != me.name {
                self.published.refresh(member, &records, self.now);
            }
        }

        if std::mem::take(&mut self.published.has_changed) {
            self.actions.push_back(EngineAction::Publish(self.published.members.clone()));
        }
    }

    /// Whether anything about the members has changed since they were last published.
    pub(super) fn has_news(&self) -> bool {
        self.records.lock().has_changes() || self.fingerprint() != self.published.fingerprint
    }

    /// A hash of the members' generations and states, of whose changes foca does not always notify.
    /// It is cheap enough for each datagram, and independent of the order, which foca shuffles.
    fn fingerprint(&self) -> u128 {
        let members = self.foca.iter_membership_state().map(|member| {
            let version = (u128::from(member.id().generation) << 2) | member.state() as u128;
            member.id().name.digest.wrapping_mul(version)
        });
        members.fold(0, u128::wrapping_add)
    }

    /// The last published members.
    pub(crate) fn members(&self) -> Arc<Vec<GossipMember>> {
        self.published.members.clone()
    }

    /// Removes members that have been dead for three days.
    pub(super) fn reap(&mut self) {
        let expired: Vec<_> = self
            .foca
            .iter_membership_state()
            .filter(|member| {
                member.state() == foca::State::Down
                    && self.published.status_age(&member.id().name, self.now) >= REAP_AFTER_MS
            })
            .map(|member| member.id().clone())
            .collect();
        for id in expired {
            let name = id.name.clone();
            let result = self.foca.handle_timer(foca::Timer::RemoveDown(id), &mut self.effects);
            self.log_error(result);
            if name != self.foca.identity().name {
                self.records.lock().remove(&name);
                self.published.remove(&name);
                self.local_coordinate.forget(&name);
            }
        }
        self.publish();
    }
}
