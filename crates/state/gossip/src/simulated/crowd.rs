//! What the simulated members say to the real ones. No sockets, and the time is an argument.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::{Buf, BufMut};
use foca::{Codec, Header, Member, Message, PostcardCodec, State};
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use crate::exchange::{FullState, PeerState, SwimState};
use crate::identity::{Id, MemberName};
use crate::member::MemberMeta;
use crate::record::{Broadcast, GossipRecord};
use crate::tuning::{GossipTuning, MAX_MESSAGE};

/// How many members each member gossips to in a round, and so hears from.
const FANOUT: u8 = 3;

/// All simulated members.
pub(super) struct Crowd {
    pub(super) tuning: GossipTuning,
    meta: Arc<MemberMeta>,
    members: BTreeMap<MemberName, SimulatedMember>,
    /// The names of the members that have power.
    powered: Vec<MemberName>,
    real_members: BTreeMap<MemberName, Id>,
    rumours: Vec<Rumour>,
    rng: SmallRng,
    /// The datagrams to send, and where.
    pub(super) outbox: Vec<(SocketAddr, Vec<u8>)>,
}

#[derive(Clone)]
struct SimulatedMember {
    id: Id,
    incarnation: u16,
    has_power: bool,
}

/// That a member is suspected or down.
struct Rumour {
    /// The encoded update.
    update: Vec<u8>,
    /// When real members hear it, in milliseconds.
    period: std::ops::Range<u64>,
    transmissions_left: u8,
}

impl SimulatedMember {
    /// A datagram with these encoded updates.
    fn datagram(&self, to: &Id, message: Message<Id>, updates: &[&[u8]]) -> Vec<u8> {
        let (src, dst) = (self.id.clone(), to.clone());
        let header = Header { src, src_incarnation: self.incarnation, dst, message };

        let mut data = Vec::new();
        PostcardCodec.encode_header(&header, &mut data).expect("a vector has room");
        data.put_u16(u16::try_from(updates.len()).expect("they fit into a datagram"));
        data.extend(updates.concat());
        data
    }

    fn update(&self, state: State) -> Vec<u8> {
        let (member, mut data) =
            (Member::new(self.id.clone(), self.incarnation, state), Vec::new());
        PostcardCodec.encode_member(&member, &mut data).expect("a vector has room");
        data
    }
}

impl Crowd {
    pub(super) fn new(meta: MemberMeta, seed: u64) -> Self {
        Self {
            tuning: GossipTuning::new(1),
            meta: Arc::new(meta),
            members: BTreeMap::new(),
            powered: Vec::new(),
            real_members: BTreeMap::new(),
            rumours: Vec::new(),
            rng: SmallRng::seed_from_u64(seed),
            outbox: Vec::new(),
        }
    }

    /// Adds a member. Returns the state with which it joins.
    pub(super) fn add(&mut self, id: Id) -> FullState {
        let member = SimulatedMember { id, incarnation: 0, has_power: true };
        let state = self.state_of(&member.id, &[&member]);

        self.powered.push(member.id.name.clone());
        self.members.insert(member.id.name.clone(), member);
        state
    }

    /// Tells all real members that this member is alive, and its record.
    pub(super) fn announce(&mut self, name: &MemberName) {
        let member = &self.members[name];
        let record = Broadcast::Record(self.record(&member.id)).encode();

        for real in self.real_members.values() {
            let mut data = member.datagram(real, Message::Gossip, &[]);
            data.put_u16(u16::try_from(record.len()).expect("metadata is short"));
            data.extend(&record);
            self.outbox.push((real.address, data));
        }
    }

    /// Silences a member, and plans when the others' suspicion and verdict reach the real members.
    pub(super) fn power_off(&mut self, name: &MemberName, now: u64) {
        let size = self.members.len() + self.real_members.len();
        let Some(member) = self.members.get_mut(name) else { return };
        member.has_power = false;
        self.powered.retain(|powered| powered != name);

        // All members probe at random, so the wait for the first probe is exponential.
        let periods = 1.0 - (1.0 - self.rng.random::<f64>()).ln();
        let probe_has_failed = (periods * self.tuning.probe_ms as f64) as u64;
        let rounds = (size as f64).log(f64::from(FANOUT + 1));
        let suspected = now + probe_has_failed + (rounds * self.tuning.gossip_ms as f64) as u64;
        let down = suspected + self.tuning.suspicion_timeout(size);

        let transmissions_left = self.tuning.foca_config(size).max_transmissions.get();
        for (state, period) in [(State::Suspect, suspected..down), (State::Down, down..u64::MAX)] {
            self.rumours.push(Rumour { update: member.update(state), period, transmissions_left });
        }
    }

    pub(super) fn knows_real_members(&self) -> bool {
        !self.real_members.is_empty()
    }

    /// Remembers a live member, unless it is simulated.
    pub(super) fn meet(&mut self, id: &Id) {
        if !self.members.contains_key(&id.name) {
            self.real_members.insert(id.name.clone(), id.clone());
        }
    }

    /// Pings each real member, as on average one member does in a probe interval.
    pub(super) fn probe(&mut self) {
        let Some(sender) = self.powered.choose(&mut self.rng) else { return };
        for real in self.real_members.values() {
            let ping = self.members[sender].datagram(real, Message::Ping(0), &[]);
            self.outbox.push((real.address, ping));
        }
    }

    /// Sends what a member receives in a round of gossip: a few datagrams with random rumours.
    pub(super) fn gossip(&mut self, now: u64) {
        for _ in 0..FANOUT {
            self.rumours.retain(|rumour| rumour.transmissions_left > 0 && now < rumour.period.end);
            self.rumours.shuffle(&mut self.rng);
            let Some(sender) = self.powered.choose(&mut self.rng) else { return };
            let sender = &self.members[sender];

            let header_bytes = |real| sender.datagram(real, Message::Gossip, &[]).len();
            let mut bytes = self.real_members.values().map(header_bytes).max().unwrap_or(0);
            let mut updates = Vec::new();
            for rumour in self.rumours.iter_mut().filter(|rumour| rumour.period.contains(&now)) {
                bytes += rumour.update.len();
                if bytes > MAX_MESSAGE {
                    break;
                }
                rumour.transmissions_left -= 1;
                updates.push(rumour.update.as_slice());
            }
            if updates.is_empty() {
                return;
            }

            for real in self.real_members.values() {
                self.outbox.push((real.address, sender.datagram(real, Message::Gossip, &updates)));
            }
        }
    }

    /// Answers a probe, and refutes the updates that come with it. `None` if it stops early: the
    /// datagram is short, or its receiver has no power.
    pub(super) fn receive(&mut self, mut datagram: &[u8]) -> Option<()> {
        let header: Header<Id> = PostcardCodec.decode_header(&mut datagram).ok()?;
        let receiver = self.powered_member(&header.dst)?.clone();
        self.meet(&header.src);

        let answer = match header.message {
            Message::Ping(probe_number) => Some(Message::Ack(probe_number)),
            Message::PingReq { target, probe_number } if self.powered_member(&target).is_some() => {
                Some(Message::ForwardedAck { origin: target, probe_number })
            }
            _ => None,
        };
        if let Some(answer) = answer {
            self.outbox.push((header.src.address, receiver.datagram(&header.src, answer, &[])));
        }

        for _ in 0..datagram.try_get_u16().ok()? {
            let update: Member<Id> = PostcardCodec.decode_member(&mut datagram).ok()?;
            self.refute(&update);
        }
        Some(())
    }

    /// Contradicts an update that doubts a member with power.
    fn refute(&mut self, update: &Member<Id>) {
        let member = self.members.get_mut(&update.id().name);
        let Some(member) = member.filter(|member| member.has_power) else { return };

        match update.state() {
            State::Alive => return,
            State::Suspect => {
                member.incarnation = member.incarnation.max(update.incarnation().saturating_add(1));
            }
            State::Down => {
                member.id.generation = member.id.generation.max(update.id().generation + 1);
            }
        }
        self.announce(&update.id().name);
    }

    /// The state of all members that have power; `None` if there are none.
    pub(super) fn full_state(&self) -> Option<FullState> {
        let members: Vec<_> = self.members.values().filter(|member| member.has_power).collect();
        Some(self.state_of(&members.first()?.id, &members))
    }

    fn state_of(&self, from: &Id, members: &[&SimulatedMember]) -> FullState {
        let peer = |member: &&SimulatedMember| PeerState {
            id: member.id.clone(),
            incarnation: member.incarnation,
            state: SwimState::Alive,
            age_ms: 0,
        };
        FullState {
            from: from.clone(),
            members: members.iter().map(peer).collect(),
            records: members.iter().map(|member| self.record(&member.id)).collect(),
        }
    }

    fn record(&self, id: &Id) -> GossipRecord {
        let (name, meta) = (id.name.to_string(), Arc::clone(&self.meta));
        GossipRecord { name, generation: id.generation, version: 1, left: false, meta }
    }

    fn powered_member(&self, id: &Id) -> Option<&SimulatedMember> {
        self.members.get(&id.name).filter(|member| member.has_power)
    }
}
