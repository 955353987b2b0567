//! Tests of a malicious member that spreads forged information about another one, the victim. It
//! has the gossip key, so its messages are accepted, but the victim must correct them. The clusters
//! are simulated.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use foca::{Codec, Header, Message, PostcardCodec};

use super::cluster::{GossipCluster, name};
use crate::engine::GossipEngine;
use crate::exchange::{FullState, PeerState, SwimState};
use crate::identity::Id;
use crate::member::{GossipMember, GossipStatus, MemberMeta};
use crate::record::{Broadcast, GossipRecord};
use crate::tuning::MAX_AHEAD_MS;

/// Where the forged information is.
#[derive(Debug, Clone, Copy)]
enum Forgery {
    /// A dead member in a state exchange.
    Exchange,
    /// A dead member in a gossip message.
    Update,
    /// The sender of a gossip message.
    Sender,
    /// A record in a state exchange, which says that the member has left.
    Record,
    /// A request to rejoin.
    Rejoin,
}

const FORGERIES: [Forgery; 5] =
    [Forgery::Exchange, Forgery::Update, Forgery::Sender, Forgery::Record, Forgery::Rejoin];

/// The nodes of the simulated cluster, by their index.
const OBSERVER: usize = 0;
const VICTIM: usize = 2;
const ATTACKER: usize = 3;
/// An address without a node.
const UNUSED_ADDRESS: ([u8; 4], u16) = ([192, 0, 2, 1], 7946);

/// The identity of a member, as known to another node.
fn identity(cluster: &mut GossipCluster, observer: usize, member: usize) -> Id {
    let state = cluster.on(observer, |engine, _| engine.full_state());
    state.members.into_iter().map(|peer| peer.id).find(|id| *id.name == name(member)).unwrap()
}

/// Sends forged information about the victim to `to`, with an identity that has this generation.
fn forge(cluster: &mut GossipCluster, to: usize, forgery: Forgery, generation: u64) {
    let forged = Id { name: name(VICTIM).into(), generation, address: UNUSED_ADDRESS.into() };
    let meta = MemberMeta { role: "forged".into(), ..MemberMeta::default() };
    let record = GossipRecord {
        name: name(VICTIM),
        generation,
        version: u64::MAX,
        left: true,
        meta: meta.clone().into(),
    };
    let attacker = identity(cluster, to, ATTACKER);
    let down = PeerState { id: forged.clone(), incarnation: 0, state: SwimState::Down, age_ms: 0 };
    let full_state = |members, records| FullState { from: attacker.clone(), members, records };
    let mut gossip = |src: Id, updates: &[foca::Member<Id>], broadcast: Option<Broadcast>| {
        let dst = identity(cluster, to, to);
        let header = Header { src, src_incarnation: 0, dst, message: Message::Gossip };
        let mut out = BytesMut::new();
        PostcardCodec.encode_header(&header, &mut out).unwrap();
        out.put_u16(updates.len() as u16);
        for update in updates {
            PostcardCodec.encode_member(update, &mut out).unwrap();
        }
        if let Some(broadcast) = broadcast {
            let encoded = broadcast.encode();
            out.put_u16(encoded.len() as u16);
            out.put_slice(&encoded);
        }
        cluster.on(to, |engine, now| engine.handle_datagram(now, &out));
    };
    match forgery {
        Forgery::Exchange => {
            let forged_state = full_state(vec![down], Vec::new());
            cluster.on(to, |engine, now| engine.merge(now, forged_state));
        }
        Forgery::Record => {
            let forged_state = full_state(Vec::new(), vec![record]);
            cluster.on(to, |engine, now| engine.merge(now, forged_state));
        }
        Forgery::Update => gossip(attacker, &[foca::Member::down(forged)], None),
        Forgery::Sender => gossip(forged, &[], None),
        Forgery::Rejoin => {
            gossip(attacker, &[], Some(Broadcast::Rejoin { name: name(VICTIM), generation }));
        }
    }
}

/// Whether all nodes see the victim alive, with its real address and metadata.
fn victim_is_seen_correctly(cluster: &mut GossipCluster) -> bool {
    let address: SocketAddr = cluster.address(VICTIM);
    (0..4).all(|observer| {
        let members = cluster.on(observer, |engine, _| engine.members());
        let is_correct = |m: &GossipMember| {
            (m.address, m.status, &*m.meta.role) == (address, GossipStatus::Alive, "worker")
        };
        members.iter().any(|m| m.name == name(VICTIM) && is_correct(m))
    })
}

#[test]
fn a_node_refutes_forged_information() {
    for forgery in FORGERIES {
        for to in [OBSERVER, VICTIM] {
            let mut cluster = GossipCluster::joined(4, 21);
            let current = identity(&mut cluster, OBSERVER, VICTIM).generation;
            let highest_accepted = cluster.now + MAX_AHEAD_MS;
            for generation in [current, current + 1, highest_accepted] {
                forge(&mut cluster, to, forgery, generation);
                cluster.run(3_000);
                let is_correct = victim_is_seen_correctly(&mut cluster);
                assert!(is_correct, "{forgery:?} to {to}, generation {generation}");
            }
            cluster.run(5_000);
            let is_correct = victim_is_seen_correctly(&mut cluster);
            assert!(is_correct, "{forgery:?} to {to}: not permanently");
        }
    }
}

/// Without waiting for a member that regards it as dead.
#[test]
fn a_node_rejoins_at_once_if_an_update_supersedes_its_identity() {
    let mut cluster = GossipCluster::joined(4, 25);
    let forged_generation = identity(&mut cluster, VICTIM, VICTIM).generation + 1;
    forge(&mut cluster, VICTIM, Forgery::Update, forged_generation);
    assert!(identity(&mut cluster, VICTIM, VICTIM).generation > forged_generation);
}

#[test]
fn generations_from_the_far_future_are_rejected() {
    for forgery in FORGERIES {
        for to in [OBSERVER, VICTIM] {
            let mut cluster = GossipCluster::joined(4, 22);
            let identity_before = identity(&mut cluster, VICTIM, VICTIM);
            for generation in [cluster.now + MAX_AHEAD_MS + 3_600_000, u64::MAX] {
                forge(&mut cluster, to, forgery, generation);
                let is_correct = victim_is_seen_correctly(&mut cluster);
                assert!(is_correct, "{forgery:?} to {to}, generation {generation}");
            }
            cluster.run(2_000);
            assert!(victim_is_seen_correctly(&mut cluster), "{forgery:?} to {to}");
            assert_eq!(
                identity(&mut cluster, VICTIM, VICTIM),
                identity_before,
                "{forgery:?} to {to}: there was no need to rejoin"
            );
        }
    }
}

#[test]
fn an_invalid_update_does_not_discard_the_rest_of_the_message() {
    let mut cluster = GossipCluster::joined(4, 23);
    let attacker = identity(&mut cluster, OBSERVER, ATTACKER);
    let dst = identity(&mut cluster, OBSERVER, OBSERVER);
    let invalid =
        Id { name: name(VICTIM).into(), generation: u64::MAX, address: UNUSED_ADDRESS.into() };
    let new_member = name(9);
    let new_id =
        Id { name: new_member.as_str().into(), generation: 1, address: UNUSED_ADDRESS.into() };
    let header = Header { src: attacker, src_incarnation: 0, dst, message: Message::Gossip };
    let mut out = BytesMut::new();
    PostcardCodec.encode_header(&header, &mut out).unwrap();
    let number_of_updates = 2;
    out.put_u16(number_of_updates);
    PostcardCodec.encode_member(&foca::Member::down(invalid), &mut out).unwrap();
    PostcardCodec.encode_member(&foca::Member::alive(new_id), &mut out).unwrap();
    let meta = MemberMeta { role: "new".into(), ..MemberMeta::default() };
    let record = GossipRecord {
        name: new_member.clone(),
        generation: 1,
        version: 1,
        left: false,
        meta: meta.clone().into(),
    };
    let encoded = Broadcast::Record(record).encode();
    out.put_u16(encoded.len() as u16);
    out.put_slice(&encoded);
    cluster.on(OBSERVER, |engine, now| engine.handle_datagram(now, &out));
    cluster.run(200);
    let members = cluster.on(OBSERVER, |engine, _| engine.members());
    assert!(members.iter().any(|member| member.name == new_member && *member.meta == meta));
    assert!(victim_is_seen_correctly(&mut cluster));
}

#[test]
fn a_node_with_a_slow_clock_accepts_others_once_the_clock_is_set() {
    let mut cluster = GossipCluster::joined(2, 24);
    let from = identity(&mut cluster, OBSERVER, OBSERVER);
    // The clock of node `slow` is far behind that of `b`: a generation is the time of a node's
    // start.
    let id = Id { generation: 60 * MAX_AHEAD_MS, name: "b".into(), ..from.clone() };
    let real_time = Duration::from_millis(id.generation);
    let peer = PeerState { id, incarnation: 0, state: SwimState::Alive, age_ms: 0 };
    let state = FullState { from, members: vec![peer], records: Vec::new() };
    let mut slow = super::engine("slow");
    let accepts_b = |slow: &mut GossipEngine| {
        slow.merge(Duration::from_millis(2_000), state.clone());
        slow.members().iter().any(|member| member.name == "b")
    };
    assert!(!accepts_b(&mut slow));
    slow.note_time_of_day(real_time);
    assert!(accepts_b(&mut slow));
}
