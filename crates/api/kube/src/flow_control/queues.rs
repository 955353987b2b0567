//! The seats and queues of the priority levels. Pure: the caller says when requests arrive and end,
//! and is told which of them get a seat.
//!
//! A level has its nominal seats at any time, and borrows those that other levels lend and do not
//! use. Without a seat, a request joins the shortest queue in the hand that its flow was dealt
//! (shuffle sharding), and the queues take turns. So a flow fills only its own hand, and a request
//! of another flow waits for one request of each busy queue, however long those are.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

/// What a level may use.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LevelLimits {
    pub nominal: u64,
    /// How many of the nominal seats other levels may use.
    pub lendable: u64,
    /// How many seats it may use beyond the nominal ones.
    pub borrowable: u64,
    /// 0 if requests without a seat are rejected.
    pub queues: u64,
    pub hand_size: u64,
    pub queue_length: u64,
}

/// A request that has a seat, or waits for one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Ticket {
    number: u64,
    /// `None` if it got its seat at once.
    queue: Option<u64>,
}

impl Ticket {
    pub(super) fn has_to_wait(self) -> bool {
        self.queue.is_some()
    }
}

#[derive(Debug, Default)]
struct Level {
    limits: LevelLimits,
    seated: u64,
    /// The queues that are not empty.
    queues: HashMap<u64, VecDeque<Ticket>>,
    /// Their numbers, the next one to be served first.
    turns: VecDeque<u64>,
}

/// All levels by name.
#[derive(Debug, Default)]
pub(super) struct Queues {
    levels: BTreeMap<Arc<str>, Level>,
    tickets: u64,
}

impl Queues {
    /// Replaces the limits, and returns the requests that get a seat by that. A level that is not
    /// among them still serves the requests that it has.
    pub(super) fn configure(&mut self, limits: &BTreeMap<Arc<str>, LevelLimits>) -> Vec<Ticket> {
        self.levels.retain(|_, level| level.seated > 0 || !level.turns.is_empty());
        self.levels.values_mut().for_each(|level| level.limits.lendable = 0);
        for (name, limits) in limits {
            self.levels.entry(Arc::clone(name)).or_default().limits = *limits;
        }
        self.dispatch()
    }

    /// Seats or queues a request of the flow with this hash; `None` if it is rejected.
    pub(super) fn arrive(&mut self, level: &str, flow: u64) -> Option<Ticket> {
        self.tickets += 1;
        let number = self.tickets;
        let has_seat = self.levels.get(level)?.has_free_seat(|| self.can_lend());
        let level = self.levels.get_mut(level)?;
        if has_seat {
            level.seated += 1;
            return Some(Ticket { number, queue: None });
        }
        let length = |queue: &u64| level.queues.get(queue).map_or(0, VecDeque::len) as u64;
        let shortest = deal(flow, &level.limits).into_iter().min_by_key(length);
        let queue = shortest.filter(|queue| length(queue) < level.limits.queue_length)?;
        let ticket = Ticket { number, queue: Some(queue) };
        let waiting = level.queues.entry(queue).or_default();
        if waiting.is_empty() {
            level.turns.push_back(queue);
        }
        waiting.push_back(ticket);
        Some(ticket)
    }

    /// Ends a request, whether it has a seat or still waits. Returns those that get a seat.
    pub(super) fn finish(&mut self, level: &str, ticket: Ticket) -> Vec<Ticket> {
        if let Some(level) = self.levels.get_mut(level)
            && level.leave_queue(ticket).is_none()
        {
            level.seated = level.seated.saturating_sub(1);
        }
        self.dispatch()
    }

    /// Gives away the free seats, each to the level that uses the least of its nominal ones.
    fn dispatch(&mut self) -> Vec<Ticket> {
        let mut seated = Vec::new();
        while self.levels.values().any(|level| !level.turns.is_empty()) {
            let can_lend = self.can_lend();
            let ready = self.levels.values_mut().filter(|level| !level.turns.is_empty());
            let ready = ready.filter(|level| level.has_free_seat(|| can_lend));
            let next = ready.min_by_key(|level| level.seated * 1000 / level.limits.nominal.max(1));
            let Some(ticket) = next.and_then(Level::seat_next) else { break };
            seated.push(ticket);
        }
        seated
    }

    /// Whether a seat is lendable, and neither used nor borrowed.
    fn can_lend(&self) -> bool {
        let (mut unused, mut borrowed) = (0, 0);
        for Level { limits, seated, .. } in self.levels.values() {
            unused += limits.nominal.saturating_sub(*seated).min(limits.lendable);
            borrowed += seated.saturating_sub(limits.nominal);
        }
        borrowed < unused
    }
}

impl Level {
    fn has_free_seat(&self, can_lend: impl FnOnce() -> bool) -> bool {
        let borrowed = self.seated.checked_sub(self.limits.nominal);
        borrowed.is_none_or(|borrowed| borrowed < self.limits.borrowable && can_lend())
    }

    /// Seats the first request of the queue whose turn it is.
    fn seat_next(&mut self) -> Option<Ticket> {
        let queue = self.turns.pop_front()?;
        let waiting = self.queues.get_mut(&queue)?;
        let ticket = waiting.pop_front()?;
        if waiting.is_empty() {
            self.queues.remove(&queue);
        } else {
            self.turns.push_back(queue);
        }
        self.seated += 1;
        Some(ticket)
    }

    /// Takes a request out of its queue; `None` if it is in none.
    fn leave_queue(&mut self, ticket: Ticket) -> Option<()> {
        let queue = ticket.queue?;
        let waiting = self.queues.get_mut(&queue)?;
        // Tickets rise within a queue.
        let position = waiting.binary_search_by_key(&ticket.number, |other| other.number).ok()?;
        waiting.remove(position);
        if waiting.is_empty() {
            self.queues.remove(&queue);
            self.turns.retain(|other| *other != queue);
        }
        Some(())
    }
}

/// The queues that a flow can use, all different.
fn deal(mut hash: u64, limits: &LevelLimits) -> Vec<u64> {
    let mut hand: Vec<u64> = Vec::new();
    for dealt in 0..limits.hand_size.min(limits.queues).min(u64::from(u64::BITS)) {
        let left = limits.queues - dealt;
        // The card's position among those that are left.
        let card = hand.iter().fold(hash % left, |card, taken| card + u64::from(*taken <= card));
        hand.insert(hand.partition_point(|taken| *taken < card), card);
        hash /= left;
    }
    hand
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const QUEUING: LevelLimits = LevelLimits {
        nominal: 2,
        lendable: 0,
        borrowable: 0,
        queues: 16,
        hand_size: 3,
        queue_length: 10,
    };
    /// Flows with the hands 0, 1, 2 and 0, 1, 9.
    const FLOOD: u64 = 0;
    const OTHER: u64 = 9;

    fn limits(levels: &[(&str, LevelLimits)]) -> BTreeMap<Arc<str>, LevelLimits> {
        levels.iter().map(|&(name, limits)| (name.into(), limits)).collect()
    }

    fn queues(levels: &[(&str, LevelLimits)]) -> Queues {
        let mut queues = Queues::default();
        queues.configure(&limits(levels));
        queues
    }

    /// Sends requests until one is rejected, and returns those that are seated and that wait.
    fn flood(queues: &mut Queues, level: &str) -> (VecDeque<Ticket>, VecDeque<Ticket>) {
        std::iter::from_fn(|| queues.arrive(level, FLOOD)).partition(|ticket| !ticket.has_to_wait())
    }

    #[test]
    fn a_client_in_a_loop_starves_nobody() {
        let mut queues = queues(&[("a", QUEUING)]);
        let (mut seated, waiting) = flood(&mut queues, "a");
        assert_eq!((seated.len(), waiting.len()), (2, 30));
        for _ in 0..50 {
            let other = queues.arrive("a", OTHER).unwrap();
            let mut before_it = 0;
            while !seated.contains(&other) {
                let ended = seated.pop_front().unwrap();
                seated.extend(queues.finish("a", ended));
                flood(&mut queues, "a");
                before_it += 1;
            }
            assert!(before_it <= QUEUING.hand_size + 1, "{before_it}");
        }
    }

    #[test]
    fn unused_seats_are_lent_and_taken_back_at_once() {
        let rejecting = LevelLimits { queues: 0, ..QUEUING };
        let lender = LevelLimits { nominal: 10, lendable: 4, ..rejecting };
        let modest = LevelLimits { borrowable: 1, ..rejecting };
        let greedy = LevelLimits { borrowable: u64::MAX, ..QUEUING };
        let mut queues = queues(&[("lender", lender), ("modest", modest), ("greedy", greedy)]);
        let (of_modest, _) = flood(&mut queues, "modest");
        let (of_greedy, waiting) = flood(&mut queues, "greedy");
        assert_eq!((of_modest.len(), of_greedy.len()), (3, 5));
        assert_eq!(queues.finish("modest", of_modest[0]), [waiting[0]]);
        assert_eq!(flood(&mut queues, "lender").0.len(), 10);
        assert_eq!(queues.finish("greedy", of_greedy[0]), []);
    }

    #[test]
    fn waiting_requests_outlast_changes_of_their_level() {
        let mut queues = queues(&[("a", QUEUING)]);
        let (seated, waiting) = flood(&mut queues, "a");
        let larger = LevelLimits { nominal: 3, queues: 0, ..QUEUING };
        assert_eq!(queues.configure(&limits(&[("a", larger)])), [waiting[0]]);
        assert_eq!(queues.configure(&limits(&[])), []);
        assert_eq!(queues.finish("a", waiting[1]), [], "it had no seat");
        assert_eq!(queues.finish("a", seated[0]), [waiting[4]]);
    }

    proptest! {
        #[test]
        fn a_hand_has_different_queues(hash: u64, queues in 0_u64..20, hand_size in 0_u64..20) {
            let hand = deal(hash, &LevelLimits { queues, hand_size, ..QUEUING });
            prop_assert_eq!(hand.len() as u64, hand_size.min(queues));
            prop_assert!(hand.is_sorted_by(|a, b| a < b) && hand.iter().all(|card| *card < queues));
        }

        #[test]
        fn no_seat_is_lost_or_idle(steps: Vec<(u8, bool, u64)>) {
            let sharing = LevelLimits { lendable: 1, borrowable: 2, queue_length: 2, ..QUEUING };
            let mut queues = queues(&[("a", sharing), ("b", sharing)]);
            let mut open = Vec::new();
            for (action, is_first, number) in steps {
                if action % 3 == 0 && !open.is_empty() {
                    let (level, ticket) = open.remove(usize::from(action) % open.len());
                    queues.finish(level, ticket);
                } else {
                    let level = if is_first { "a" } else { "b" };
                    open.extend(queues.arrive(level, number % 4).map(|ticket| (level, ticket)));
                }
                let mut known = 0;
                for level in queues.levels.values() {
                    prop_assert!(level.seated <= 3);
                    prop_assert!(level.turns.is_empty() || !level.has_free_seat(|| queues.can_lend()));
                    prop_assert_eq!(level.turns.len(), level.queues.len());
                    known += level.seated + level.queues.values().flatten().count() as u64;
                }
                prop_assert_eq!(known, open.len() as u64);
            }
        }
    }
}
