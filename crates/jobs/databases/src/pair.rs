//! What a database's pair of servers means for a user. Pure.

use pontoon_admin_types::databases::{StandbyState, StandbySummary};
use pontoon_compose::databases::peer_name;
use pontoon_model::postgres_pair::{Backend, PostgresPair, Progress, Seat, Status};
use pontoon_units::format_size;

/// A pair, and which of its nodes respond.
#[derive(Clone, Debug)]
pub(crate) struct PairState {
    pub pair: PostgresPair,
    pub is_home_alive: bool,
    pub is_peer_alive: bool,
}

/// The service in the stack that has the primary.
pub(crate) fn primary_service(pair: &PostgresPair, database: &str) -> String {
    service_of(pair, pair.primary_seat(), database)
}

fn service_of(pair: &PostgresPair, seat: &Seat, database: &str) -> String {
    if *seat == pair.spec.home { database.to_owned() } else { peer_name(database) }
}

impl PairState {
    pub(crate) fn primary_node(&self) -> &str {
        &self.pair.primary_seat().node
    }

    pub(crate) fn standby_node(&self) -> &str {
        &self.pair.standby_seat().node
    }

    pub(crate) fn is_alive(&self, node: &str) -> bool {
        if node == self.pair.spec.home.node { self.is_home_alive } else { self.is_peer_alive }
    }

    pub(crate) fn is_primary_at_home(&self) -> bool {
        self.primary_node() == self.pair.spec.home.node
    }

    /// Whether the primary accepts clients. A lost node's last report stays in the status.
    pub(crate) fn is_serving(&self) -> bool {
        self.is_alive(self.primary_node()) && self.pair.backend() != Backend::Nowhere
    }

    /// Whether a forced failover can help. After a restore of the store, a pair waits for both of
    /// its nodes, even if its primary works.
    pub(crate) fn is_stuck(&self) -> bool {
        !self.is_serving() || self.pair.status.recovery.is_some() || self.pair.is_forgotten()
    }

    /// Whether the standby takes over by itself if the primary stays down.
    pub(crate) fn can_fail_over(&self) -> bool {
        let standby = self.standby_node();
        self.pair.active_record().is_some_and(|record| record.is_promotable())
            && self.pair.status.recovery.is_none()
            && self.is_alive(standby)
            && self.pair.status_of(standby) != Some(Status::Unavailable)
    }

    pub(crate) fn state(&self) -> StandbyState {
        let standby = self.standby_node();
        let status = self.pair.status_of(standby);
        let is_standby_down = !self.is_alive(standby)
            || self.pair.is_released()
            || (status == Some(Status::Unavailable) && self.progress().is_none());
        if self.pair.is_switching() {
            StandbyState::Switching
        } else if !self.is_serving() {
            StandbyState::PrimaryDown
        } else if is_standby_down {
            StandbyState::StandbyDown
        } else if self.pair.is_promotable() && matches!(status, Some(Status::Streaming(_))) {
            StandbyState::Ready
        } else {
            StandbyState::Syncing
        }
    }

    /// The long step that a server is taking.
    pub(crate) fn progress(&self) -> Option<String> {
        let nodes = [self.standby_node(), self.primary_node()];
        let mut nodes = nodes.into_iter().filter(|node| self.is_alive(node));
        let progress = nodes.find_map(|node| self.pair.status.reports.get(node)?.progress)?;
        Some(match progress {
            Progress::Preparing => "preparing the primary".to_owned(),
            Progress::Copying { copied_bytes, total_bytes: 0 } => {
                format!("copied {}", format_size(copied_bytes))
            }
            Progress::Copying { copied_bytes, total_bytes } => {
                format!("copied {} of {}", format_size(copied_bytes), format_size(total_bytes))
            }
            Progress::Replaying => "replaying the WAL".to_owned(),
        })
    }

    pub(crate) fn summary(&self, database: &str) -> StandbySummary {
        StandbySummary {
            state: self.state(),
            primary_node: self.primary_node().to_owned(),
            standby_node: self.standby_node().to_owned(),
            primary_service: primary_service(&self.pair, database),
            standby_service: service_of(&self.pair, self.pair.standby_seat(), database),
            lag_bytes: self.pair.lag_bytes().filter(|_| self.is_home_alive && self.is_peer_alive),
            progress: self.progress(),
        }
    }

    /// What the nodes that respond have reported.
    pub(crate) fn problems(&self) -> Vec<String> {
        let reports = self.pair.status.reports.iter().filter(|(node, _)| self.is_alive(node));
        let problems = reports.flat_map(|(node, report)| {
            report.problems.iter().map(move |problem| format!("on node {node}: {problem}"))
        });
        problems.collect()
    }

    /// The nodes that a forced failover can choose, the standby's first.
    pub(crate) fn choices(&self) -> Vec<&str> {
        let nodes = [self.standby_node(), self.primary_node()].into_iter();
        nodes.filter(|it| self.is_alive(it) && self.pair.can_be_forced(it)).collect()
    }

    /// The node whose server loses the least if it is forced to be the primary. `None` if there is
    /// none, or if the copies can't be compared.
    pub(crate) fn best_candidate(&self) -> Option<&str> {
        let choices = self.choices();
        if self.pair.is_forgotten() {
            return self.pair.noted_primary().filter(|node| choices.contains(node));
        }
        // A server that isn't a candidate still accepts writes.
        if choices.iter().filter(|node| self.pair.candidate(node).is_none()).count() > 1 {
            return None;
        }
        // Of two equal copies, the last one wins.
        choices.into_iter().max_by_key(|node| match self.pair.candidate(node) {
            Some(candidate) => (candidate.copy.term, candidate.copy.position),
            None => (u64::MAX, 0),
        })
    }

    /// The term of the recorded primary, or 0 before the first record.
    pub(crate) fn term(&self) -> u64 {
        self.pair.status.record.as_ref().map_or(0, |record| record.term)
    }

    /// Whether the database must go on with the peer's volume when the pair ends. Its own service
    /// may only keep its volume if that has every acknowledged commit.
    pub(crate) fn needs_peer_data(&self) -> bool {
        !self.is_primary_at_home() && self.state() != StandbyState::Ready
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::postgres_pair::{
        Candidate, Phase, Point, Recalled, Record, Report, ServerReport,
    };

    use super::*;

    /// The home seat is on `a`, and the peer on `b`.
    fn serving(primary: &str, phase: Phase) -> PairState {
        let mut pair = PostgresPair::default();
        pair.spec.home.node = "a".to_owned();
        pair.spec.peer.node = "b".to_owned();
        let standby = pair.other_seat(primary).node.clone();
        let status = Status::Streaming(Candidate { run: 2, copy: Point::default() });
        let report = Some(Report { epoch: 1, status });
        pair.status.reports.insert(standby.clone(), ServerReport { report, ..Default::default() });
        let record = Record::new(1, primary.to_owned(), 1, standby);
        pair.status.record = Some(Record { phase, ..record });
        let pod_uid = Some("pod".to_owned());
        let report = ServerReport { accepts_clients: true, pod_uid, ..ServerReport::default() };
        pair.status.reports.insert(primary.to_owned(), report);
        PairState { pair, is_home_alive: true, is_peer_alive: true }
    }

    fn stop(state: &mut PairState, node: &str, position: u64) {
        let status = Status::Disconnected(Candidate { run: 2, copy: Point { term: 1, position } });
        let report = Some(Report { epoch: 1, status });
        let report = ServerReport { report, ..ServerReport::default() };
        state.pair.status.reports.insert(node.to_owned(), report);
    }

    #[test]
    fn a_pair_is_only_ready_while_both_nodes_respond() {
        let ready = serving("b", Phase::Promotable);
        assert_eq!(ready.state(), StandbyState::Ready);
        assert_eq!(ready.summary("db").primary_service, "db-peer");

        let without_standby = PairState { is_home_alive: false, ..ready.clone() };
        assert_eq!(without_standby.state(), StandbyState::StandbyDown);
        assert_eq!(PairState { is_peer_alive: false, ..ready }.state(), StandbyState::PrimaryDown);
        assert_eq!(serving("a", Phase::Syncing).state(), StandbyState::Syncing);
    }

    #[test]
    fn a_volume_that_may_lack_commits_is_never_the_one_that_is_kept() {
        assert!(!serving("a", Phase::Syncing).needs_peer_data());
        assert!(!serving("b", Phase::Promotable).needs_peer_data());

        assert!(serving("b", Phase::Syncing).needs_peer_data());
        let home_lost = PairState { is_home_alive: false, ..serving("b", Phase::Promotable) };
        assert!(home_lost.needs_peer_data());
    }

    #[test]
    fn only_a_promotable_standby_that_responds_takes_over() {
        let lost = |phase| PairState { is_home_alive: false, ..serving("a", phase) };
        assert!(lost(Phase::Promotable).can_fail_over());
        assert!(!lost(Phase::Syncing).can_fail_over());
        assert!(!PairState { is_peer_alive: false, ..lost(Phase::Promotable) }.can_fail_over());
    }

    #[test]
    fn a_person_chooses_between_two_copies_that_have_left_the_pair() {
        let mut state = serving("a", Phase::Promotable);
        state.pair.doubt("id".to_owned());
        for (node, best) in [("b", Some("b")), ("a", None)] {
            let recalled =
                Recalled { id: "id".to_owned(), note: None, candidate: None, is_ordinary: true };
            state.pair.status.reports.entry(node.to_owned()).or_default().recalled = Some(recalled);
            assert_eq!(state.best_candidate(), best);
        }
        assert_eq!(state.choices(), ["b", "a"]);
    }

    #[test]
    fn a_forced_failover_takes_the_longest_copy_on_a_node_that_responds() {
        let mut state = serving("a", Phase::Syncing);
        state.pair.status.reports.clear();
        assert_eq!(state.best_candidate(), None);

        stop(&mut state, "a", 20);
        stop(&mut state, "b", 10);
        assert_eq!(state.best_candidate(), Some("a"));

        state.is_home_alive = false;
        assert_eq!(state.best_candidate(), Some("b"));
    }
}
