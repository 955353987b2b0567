//! Whether a peer answers at all, and at which of its addresses.
//!
//! Verdicts count probes, not seconds, so a daemon that gets no CPU draws no conclusion.

use std::net::Ipv4Addr;

use crate::Choice;
use crate::packet::Kind;

/// After this many probes in a row without an answer, the path is cut.
const CUT_AFTER: u32 = 12;
/// After this many, the peer's other addresses are tried.
const MOVE_AFTER: u32 = 20;
/// After this many, the cut is reported.
const REPORT_AFTER: u32 = 40;
/// After this many, the peer gets only one probe in each round, at the address that worked last.
const BACK_OFF_AFTER: u32 = 120;
/// After this many, which takes five minutes more, the search for an address begins again.
const REPEAT_AFTER: u32 = 270;
/// The probes for each address. An answer needs a good address at both ends, so one end stays on an
/// address until the other has tried all.
const QUICK_TURN: u32 = 3;
const SLOW_TURN: u32 = QUICK_TURN * (ALTERNATIVES_MAX as u32 + 1);
const ALTERNATIVES_MAX: usize = 2;
/// The probes that the advertised address gets once another has answered. The outage may simply
/// have ended during the other address's turn.
const SECOND_CHANCES: u32 = 5;

pub(crate) struct Liveness {
    unanswered: u32,
    /// `None` for the advertised address. Another address stays until it fails, too: VXLAN has one
    /// destination for a peer, so a trial would interrupt the traffic.
    pub(crate) address: Option<Ipv4Addr>,
    last_good: Option<Ipv4Addr>,
    second_chances: u32,
}

impl Liveness {
    pub(crate) fn resume(choice: Choice) -> Self {
        let unanswered = if choice.is_unreachable { CUT_AFTER + 1 } else { 0 };
        Self {
            unanswered,
            second_chances: 0,
            address: choice.address,
            last_good: choice.address.filter(|_| !choice.is_unreachable),
        }
    }

    /// Counts a probe, and returns its kind. Every second retry is of TCP, because a firewall may
    /// drop only ICMP.
    pub(crate) fn next_probe(&mut self, alternatives: &[Ipv4Addr], is_quick_end: bool) -> Kind {
        self.unanswered = self.unanswered.saturating_add(1);
        self.second_chances = self.second_chances.saturating_sub(1);
        self.address = self.last_good.filter(|_| self.second_chances == 0);

        let tried = (self.unanswered % REPEAT_AFTER).checked_sub(MOVE_AFTER);
        if let Some(tried) = tried.filter(|_| self.wants_retry()) {
            let alternatives = &alternatives[..alternatives.len().min(ALTERNATIVES_MAX)];
            let turn = tried / if is_quick_end { QUICK_TURN } else { SLOW_TURN };
            self.address = alternatives.get(turn as usize % (alternatives.len() + 1)).copied();
        }

        if self.unanswered.is_multiple_of(2) { Kind::Syn } else { Kind::SMALL_ECHO }
    }

    /// `address` was in use when the probe left.
    pub(crate) fn answered(&mut self, address: Option<Ipv4Addr>) {
        if self.is_cut() {
            self.last_good = address;
            self.second_chances = if address.is_some() { SECOND_CHANCES } else { 0 };
        } else if self.second_chances > 0 && address.is_none() {
            (self.last_good, self.second_chances) = (None, 0);
        }
        self.forgive();
    }

    /// Forgets the probes without an answer.
    pub(crate) fn forgive(&mut self) {
        self.unanswered = 0;
        // The other end needs one more probe to see the answer, too.
        if matches!(self.second_chances, 0 | SECOND_CHANCES) {
            self.address = self.last_good;
        }
    }

    pub(crate) fn wants_retry(&self) -> bool {
        self.second_chances > 0 || (1..BACK_OFF_AFTER).contains(&(self.unanswered % REPEAT_AFTER))
    }

    pub(crate) fn is_cut(&self) -> bool {
        self.unanswered > CUT_AFTER
    }

    pub(crate) fn must_report(&self) -> bool {
        self.unanswered > REPORT_AFTER
    }
}
