//! Probers on a simulated network, with simulated time.

use std::collections::{BTreeMap, VecDeque};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::{Prober, RETRY};
use crate::packet::{Arrival, Kind, Probe};
use crate::{Choice, Fault, Peer};

pub(super) const FULL: u32 = 1_450;
pub(super) const OTHER_ADDRESSES: [Ipv4Addr; 2] =
    [Ipv4Addr::new(10, 0, 0, 1), Ipv4Addr::new(10, 0, 1, 1)];

/// One direction between two nodes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Link {
    pub mtu: u32,
    pub is_open: bool,
    /// The address at which VXLAN arrives; `None` for the advertised one.
    pub address: Option<Ipv4Addr>,
    pub takes_any_address: bool,
    pub drops: fn(&Probe) -> bool,
}

pub(super) const HEALTHY: Link =
    Link { mtu: FULL, is_open: true, address: None, takes_any_address: false, drops: |_| false };

pub(super) struct Simulation {
    pub now: Instant,
    /// The first nodes. The others only answer.
    pub probers: Vec<Prober>,
    /// By sender and receiver.
    pub links: BTreeMap<(usize, usize), Link>,
    pub other_links: Link,
    pub loss_percent: u32,
    pub round_trip: Duration,
    pub sent: usize,
    /// The node that new probers take for lost.
    pub lost: Option<usize>,
    nodes: usize,
    /// When each answer arrives, at which node, and its probe.
    answers: VecDeque<(Instant, usize, Probe)>,
    random: u64,
}

fn endpoint(node: usize) -> Ipv4Addr {
    Ipv4Addr::from_bits(u32::try_from(node).unwrap())
}

impl Simulation {
    pub(super) fn new(seed: u64, nodes: usize, probing: usize) -> Self {
        let mut simulation = Self {
            now: Instant::now(),
            probers: Vec::new(),
            links: BTreeMap::new(),
            other_links: HEALTHY,
            loss_percent: 0,
            round_trip: Duration::ZERO,
            sent: 0,
            lost: None,
            nodes,
            answers: VecDeque::new(),
            random: seed,
        };
        simulation.probers = (0..probing).map(|node| simulation.start(node)).collect();
        simulation
    }

    /// A new prober for the node, with the choices of the present one.
    pub(super) fn start(&self, node: usize) -> Prober {
        let mut prober = Prober::new(self.now, endpoint(node), FULL);
        for other in (0..self.nodes).filter(|other| *other != node) {
            let (probe, alternatives) = (endpoint(other), OTHER_ADDRESSES.to_vec());
            let (may_go_direct, is_lost) = (self.nodes <= 250, self.lost == Some(other));
            let peer = Peer { probe, alternatives, may_go_direct, is_lost };
            prober.set_peer(self.now, &other.to_string(), peer, self.choice(node, other));
        }
        prober
    }

    /// A number below `end`, from Knuth's linear congruential generator.
    pub(super) fn draw(&mut self, end: u32) -> u32 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        u32::try_from(self.random >> 33).unwrap() % end
    }

    pub(super) fn link(&self, from: usize, to: usize) -> Link {
        self.links.get(&(from, to)).copied().unwrap_or(self.other_links)
    }

    pub(super) fn choice(&self, from: usize, to: usize) -> Choice {
        let choices = self.probers.get(from).map(Prober::choices);
        choices.and_then(|choices| choices.get(&to.to_string())).copied().unwrap_or_default()
    }

    pub(super) fn fault(&self, from: usize, to: usize) -> Option<Fault> {
        let mut faults = self.probers[from].faults(self.now).into_iter();
        faults.find(|(name, _)| *name == to.to_string()).map(|(_, fault)| fault)
    }

    pub(super) fn run(&mut self, seconds: u64) {
        let end = self.now + Duration::from_secs(seconds);
        while self.now < end {
            self.now += RETRY;
            while let Some((_, node, probe)) = self.answers.pop_front_if(|next| next.0 <= self.now)
            {
                self.probers[node].receive(self.now, probe.to, Arrival::Answer(probe.id));
            }
            (0..self.probers.len()).for_each(|node| self.send_probes(node));
        }
    }

    fn send_probes(&mut self, from: usize) {
        let in_kernel = self.probers[from].choices().clone();
        for probe in self.probers[from].probes(self.now) {
            self.sent += 1;
            let to = probe.to.to_bits() as usize;
            let choice = in_kernel.get(&to.to_string()).copied().unwrap_or_default();
            if !self.passes(self.link(from, to), choice, &probe) {
                continue;
            }

            if let Some(peer) = self.probers.get_mut(to).filter(|_| !probe.is_direct) {
                peer.receive(self.now, endpoint(from), Arrival::Probe);
            }
            if self.passes(self.link(to, from), self.choice(to, from), &probe) {
                self.answers.push_back((self.now + self.round_trip, from, probe));
            }
        }
    }

    fn passes(&mut self, link: Link, choice: Choice, probe: &Probe) -> bool {
        let fits = !matches!(probe.kind, Kind::Echo(bytes) if bytes > link.mtu);
        let finds_peer =
            probe.is_direct || link.takes_any_address || choice.address == link.address;
        let is_lost = self.draw(100) < self.loss_percent;
        link.is_open && fits && finds_peer && !(link.drops)(probe) && !is_lost
    }
}
