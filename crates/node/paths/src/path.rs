//! What a node knows about its path to one peer.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use crate::direct::Direct;
use crate::liveness::Liveness;
use crate::packet::Kind;
use crate::width::Width;
use crate::{Choice, Fault, Measurement, Peer};

/// For how long a probe of the peer shows that its packets arrive.
const HEARD_FOR: Duration = Duration::from_secs(8);

/// Why a probe was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// With the other address that was in use.
    Liveness(Option<Ipv4Addr>),
    Size(u32),
    /// With the number of the step.
    Witness(u32),
    Direct(Kind),
}

pub(crate) struct Path {
    pub(crate) peer: Peer,
    is_quick_end: bool,
    liveness: Liveness,
    width: Width,
    direct: Direct,
    is_visited: bool,
    round_trip: Option<Duration>,
    cut_since: Option<Instant>,
    pub(crate) heard_at: Option<Instant>,
}

impl Path {
    /// Exactly one end of a pair `is_quick_end`. The path goes on from `choice`.
    pub(crate) fn new(
        now: Instant,
        peer: Peer,
        is_quick_end: bool,
        mtu: u32,
        choice: Choice,
    ) -> Self {
        Self {
            is_quick_end,
            liveness: Liveness::resume(choice),
            width: Width::new(now, mtu, choice.mtu),
            direct: Direct::new(now, choice.is_direct && peer.may_go_direct),
            peer,
            is_visited: false,
            round_trip: None,
            cut_since: None,
            heard_at: None,
        }
    }

    pub(crate) fn set_peer(&mut self, now: Instant, peer: Peer) {
        if (peer.may_go_direct, peer.is_lost) != (self.peer.may_go_direct, self.peer.is_lost) {
            self.direct = Direct::new(now, self.direct.is_in_use() && peer.may_go_direct);
        }
        if peer.is_lost {
            self.forget_cut();
        }
        self.peer = peer;
    }

    /// Begins the checks that are due.
    pub(crate) fn visit(&mut self, now: Instant) {
        self.is_visited = true;
        // A narrow path may be why a node is lost, so a lost node that answers gets all checks.
        if self.peer.is_lost && self.round_trip.take().is_none() {
            return;
        }

        self.width.visit(now);
        if self.peer.may_go_direct {
            self.direct.visit(now, self.width.in_use());
        }
    }

    /// The probes to send now, in their order.
    pub(crate) fn probes(&mut self, now: Instant) -> Vec<(Kind, Purpose)> {
        let mut probes = Vec::new();
        if std::mem::take(&mut self.is_visited) || self.liveness.wants_retry() {
            // The kernel gets a new address only after this probe has left.
            let purpose = Purpose::Liveness(self.liveness.address);
            let kind = self.liveness.next_probe(&self.peer.alternatives, self.is_quick_end);
            probes.push((kind, purpose));
        }
        if self.peer.is_lost {
            self.liveness.forgive();
        }

        if self.liveness.is_cut() {
            self.cut_since.get_or_insert(now);
            self.round_trip = None;
            self.width.interrupt(now);
        } else if let Some((sizes, step)) = self.width.next_batch() {
            probes.extend(sizes.iter().map(|size| (Kind::Echo(*size), Purpose::Size(*size))));
            probes.push((Kind::SMALL_ECHO, Purpose::Witness(step)));
        }

        let direct = self.direct.next_batch(now);
        probes.extend(direct.iter().map(|kind| (*kind, Purpose::Direct(*kind))));
        probes
    }

    pub(crate) fn answered(&mut self, now: Instant, purpose: Purpose, round_trip: Duration) {
        match purpose {
            Purpose::Liveness(address) => {
                self.liveness.answered(address);
                self.round_trip = Some(round_trip);
                // Failures during an outage say nothing about the direct route.
                if self.cut_since.take().is_some() {
                    self.direct = Direct::new(now, self.direct.is_in_use());
                }
            }
            Purpose::Size(size) => self.width.answered(size),
            Purpose::Witness(step) => self.width.witnessed(now, step),
            Purpose::Direct(kind) => self.direct.answered(now, kind),
        }
    }

    /// Makes a cut path an unknown one.
    pub(crate) fn forget_cut(&mut self) {
        if self.liveness.is_cut() {
            self.liveness.forgive();
            self.cut_since = None;
        }
    }

    /// Whether the path has probes to send before its next visit.
    pub(crate) fn is_busy(&self) -> bool {
        self.is_visited
            || self.liveness.wants_retry()
            || self.width.wants_retry()
            || self.direct.wants_retry()
    }

    pub(crate) fn is_bad(&self) -> bool {
        self.liveness.is_cut() || self.width.is_too_narrow()
    }

    pub(crate) fn measurement(&self) -> Measurement {
        let address = self.liveness.address;
        let choice = Choice {
            mtu: self.width.lowered(),
            address: address.filter(|address| self.peer.alternatives.contains(address)),
            is_direct: self.direct.is_in_use(),
            is_unreachable: self.liveness.is_cut(),
        };
        Measurement { choice, round_trip: self.round_trip, mtu: self.width.measured() }
    }

    /// The peer begins to probe this node within `peer_delay`. Until then, its silence means nothing.
    pub(crate) fn fault(&self, now: Instant, peer_delay: Duration) -> Option<Fault> {
        if !self.liveness.must_report() {
            return self.width.is_too_narrow().then_some(Fault::TooNarrow);
        }

        let is_heard = self.heard_at.is_some_and(|heard_at| now < heard_at + HEARD_FOR);
        let has_tried = self.cut_since.is_some_and(|since| now >= since + peer_delay);
        Some(Fault::Cut { hears_peer: (is_heard || has_tried).then_some(is_heard) })
    }
}
