//! Detects a lost quorum or a lost leader, and explains it to users. A request then fails at once
//! instead of waiting for a leader that cannot be elected. Also warns of too few managers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use pontoon_gossip::{GossipMember, GossipStatus};
use pontoon_store::{MemberId, Store, StoreRole};
use tokio::sync::watch;

use crate::rpc::client::UNKNOWN_CA_ADVICE;
use crate::rpc::{RpcError, RpcReason};

/// What to do if silent managers cannot be started again.
const RECOVERY_ADVICE: &str = "have they moved? `pontoon join ADDR` makes this one contact the new address; lost for good? \
                             `pontoon init --force-new-cluster --yes` makes this the only manager; first read docs/guides/recovery.md";
/// How long a manager that has just started assumes a quorum: gossip has not seen the others yet.
const START_GRACE: Duration = Duration::from_secs(10);

/// How often a manager checks whether it is stalled.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// After this many checks without the leader, although a quorum responds, it is. No election takes
/// as long.
const STALL_CHECKS: u32 = 8;

/// Detects whether the managers have a quorum. Clones share their state.
#[derive(Clone)]
pub struct Quorum {
    store: Store,
    /// This manager's raft id.
    me: MemberId,
    /// All nodes, as gossip sees them.
    gossip_members: watch::Receiver<Arc<Vec<GossipMember>>>,
    /// Whether this manager has contact with the leader.
    leader_contact: watch::Receiver<bool>,
    /// See [`Self::set_untrusted`].
    untrusted: Arc<watch::Sender<Option<Vec<String>>>>,
    /// See [`Self::stall`].
    stall: Arc<watch::Sender<Option<String>>>,
    started_at: Instant,
}

impl Quorum {
    /// The quorum of this store's voters, whose liveness is known by gossip.
    #[must_use]
    pub fn new(
        store: Store,
        me: MemberId,
        gossip_members: watch::Receiver<Arc<Vec<GossipMember>>>,
        leader_contact: watch::Receiver<bool>,
    ) -> Self {
        let (untrusted, started_at) = (Arc::default(), Instant::now());
        let stall = Arc::default();
        Self { store, me, gossip_members, leader_contact, untrusted, stall, started_at }
    }

    /// Why this manager does not follow the leader although a quorum responds, if so. It then
    /// refuses requests, and its node uses another manager.
    #[must_use]
    pub fn stall(&self) -> watch::Receiver<Option<String>> {
        self.stall.subscribe()
    }

    /// The present value of [`Self::stall`].
    #[must_use]
    pub fn stall_reason(&self) -> Option<String> {
        self.stall.borrow().clone()
    }

    /// Keeps [`Self::stall`] up to date. Never returns.
    pub async fn detect_stalls(mut self) {
        let mut failed_checks = 0;
        loop {
            let is_behind =
                !*self.leader_contact.borrow_and_update() && self.voters().problem().is_none();
            failed_checks = if is_behind { STALL_CHECKS.min(failed_checks + 1) } else { 0 };
            let cause = is_behind.then(|| self.store.status()).and_then(|store| {
                let is_full = store.writes_refused || store.snapshot_waits.is_some();
                let unknown = "its disk may hang, or the managers cannot reach each other within \
                               the daemon's --max-round-trip";
                (store.failed.or(is_full.then(|| "its disk is full".to_owned())))
                    .or((failed_checks == STALL_CHECKS).then(|| unknown.to_owned()))
            });
            let stall = cause.map(|cause| {
                format!("this manager does not follow a leader: {cause}; use another manager")
            });
            if *self.stall.borrow() != stall {
                match &stall {
                    Some(reason) => tracing::warn!(reason, "the store is stalled"),
                    None => tracing::info!("the store has recovered"),
                }
                self.stall.send_replace(stall);
            }
            // Without a loss of contact there is nothing to check.
            let has_contact = *self.leader_contact.borrow();
            tokio::select! {
                Ok(()) = self.leader_contact.changed() => {}
                () = tokio::time::sleep(STALL_CHECK_INTERVAL), if !has_contact => {}
                else => return std::future::pending().await,
            }
        }
    }

    /// Sets the names of the managers whose certificates are from a certificate authority (CA) that
    /// this manager does not trust. The CA was replaced while they or this one were off. `None`
    /// until that is known.
    pub fn set_untrusted(&self, names: Option<Vec<String>>) {
        self.untrusted.send_replace(names);
    }

    /// Why no leader can be elected or this manager is stalled, and what to do. `None` while there
    /// may be a quorum, which is assumed for the first seconds after this manager's start.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        if *self.leader_contact.borrow() {
            return None;
        }
        let voters = self.voters();
        let may_have_quorum = self.started_at.elapsed() < START_GRACE && !voters.is_locked_out();
        voters.problem().filter(|_| !may_have_quorum).or_else(|| self.stall_reason())
    }

    /// Like [`Self::problem`], with advice in case the silent managers are lost. Until their
    /// certificates were checked there is none: they may have a quorum without this manager.
    #[must_use]
    pub fn problem_with_advice(&self) -> Option<String> {
        let problem = self.problem()?;
        let are_checked = self.untrusted.borrow().is_some() && self.stall.borrow().is_none();
        Some(match self.voters().recovery_advice().filter(|_| are_checked) {
            Some(advice) => format!("{problem} ({advice})"),
            None => problem,
        })
    }

    /// Why this manager must not go on alone: the CA was replaced while it was off, so the others
    /// have a quorum without it. `None` if nothing shows that.
    #[must_use]
    pub fn lockout(&self) -> Option<String> {
        let voters = self.voters();
        if voters.is_locked_out() { voters.problem() } else { None }
    }

    /// Like [`Self::problem`], but assumes no quorum after the start: for requests that have failed
    /// because there was no leader.
    #[must_use]
    pub fn problem_without_start_grace(&self) -> Option<String> {
        if *self.leader_contact.borrow() { None } else { self.voters().problem() }
    }

    /// A warning for two managers, which tolerate no failure. There is none for a single manager:
    /// many clusters are meant to have just one.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        let managers = self.voters().total;
        if managers == 2 { redundancy_warning(managers) } else { None }
    }

    /// Fails while no leader can be elected.
    ///
    /// # Errors
    /// When there is none.
    pub fn check(&self) -> Result<(), RpcError> {
        let Some(message) = self.problem() else { return Ok(()) };
        let reason = self.voters().is_locked_out().then_some(RpcReason::UnknownCa);
        Err(RpcError { reason, ..RpcError::unavailable(message) })
    }

    fn voters(&self) -> Voters {
        let gossip_members = self.gossip_members.borrow();
        let is_reachable =
            |name: &str| gossip_members.iter().any(|m| m.name == name && is_alive(m));
        let raft_members = self.store.members();
        let voters: Vec<_> =
            raft_members.into_iter().filter(|m| m.role == StoreRole::Voter).collect();
        let mut untrusted = self.untrusted.borrow().clone().unwrap_or_default();
        if !voters.is_empty() {
            untrusted.retain(|name| voters.iter().any(|voter| voter.member.name == *name));
        }
        let others = voters.iter().map(|voter| &voter.member).filter(|voter| voter.id != self.me);
        let silent = others
            .filter(|voter| !untrusted.contains(&voter.name) && !is_reachable(&voter.name))
            .map(|voter| voter.name.clone())
            .collect();
        Voters { total: voters.len(), silent, untrusted }
    }
}

/// Whether this manager has contact with the leader. Without it, its responses may be outdated.
#[derive(Clone)]
pub struct LeaderContact(pub watch::Receiver<bool>);

impl LeaderContact {
    /// Fails while there is no contact, so that nodes ask another manager.
    ///
    /// # Errors
    /// When there is none.
    pub fn check(&self) -> Result<(), RpcError> {
        self.0.borrow().then_some(()).ok_or_else(Self::error)
    }

    /// Waits until there is contact, but not longer than this.
    pub async fn wait(&self, timeout: Duration) {
        let mut leader_contact = self.0.clone();
        tokio::time::timeout(timeout, leader_contact.wait_for(|has_contact| *has_contact))
            .await
            .ok();
    }

    /// Returns when the contact is lost.
    pub fn wait_until_lost(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut leader_contact = self.0.clone();
        async move { drop(leader_contact.wait_for(|has_contact| !has_contact).await) }
    }

    /// The error while there is no contact.
    #[must_use]
    pub fn error() -> RpcError {
        RpcError::unavailable("this manager has no contact with the leader")
    }
}

/// The managers with a vote. There are none on a manager that was never in the raft group.
struct Voters {
    total: usize,
    /// Those that do not respond.
    silent: Vec<String>,
    /// Those whose certificates are from a CA that this manager does not trust. Without voters: any
    /// such managers.
    untrusted: Vec<String>,
}

impl Voters {
    /// The size of a quorum.
    fn needed(&self) -> usize {
        self.total / 2 + 1
    }

    /// Whether the CA was replaced without this manager. Replacing it takes a quorum, and the
    /// managers that may have the same CA as this one are too few for that.
    fn is_locked_out(&self) -> bool {
        let others = self.untrusted.len();
        others > 0 && self.total.saturating_sub(others) < self.needed()
    }

    /// What to do if the silent managers are lost. `None` if this one must not go on without the
    /// others.
    fn recovery_advice(&self) -> Option<String> {
        if self.total == 0 || self.is_locked_out() {
            return None;
        }
        if self.untrusted.is_empty() {
            return Some(RECOVERY_ADVICE.to_owned());
        }
        Some(format!(
            "lost for good? first read docs/guides/recovery.md: the certificate authority was replaced while this manager or {} \
             was off, and one that was off must not go on alone",
            self.untrusted.join(" and ")
        ))
    }

    /// Why they have no quorum, and what to do; `None` if they have one.
    fn problem(&self) -> Option<String> {
        if self.is_locked_out() {
            return Some(format!(
                "this manager does not know the CA that signed the certificates of {}; {UNKNOWN_CA_ADVICE}",
                self.untrusted.join(" and ")
            ));
        }
        if self.total == 0 {
            let message = "this manager has no copy of the cluster's state, because no other manager has admitted it to the \
                           raft group yet: start the others again, or give this node's membership up with `pontoon leave --force`";
            return Some(message.to_owned());
        }
        let (all, needed) = (self.total, self.needed());
        let reachable = all - self.silent.len() - self.untrusted.len();
        if reachable >= needed {
            return None;
        }
        let missing = needed - reachable;
        let are_all_silent_needed = missing == self.silent.len();
        let to_start = match are_all_silent_needed {
            true => self.silent.join(" and "),
            false => format!("{missing} of {}", self.silent.join(", ")),
        };
        Some(format!(
            "{all} managers, {reachable} reachable; {needed} are needed for a quorum, and until then the cluster's state \
             can be neither read nor changed (pods keep running, but those that may run only once stop after five \
             minutes): start {to_start} again"
        ))
    }
}

/// A warning if this number of managers tolerates no failure.
#[must_use]
pub fn redundancy_warning(managers: usize) -> Option<String> {
    match managers {
        1 => Some(
            "one manager is left: without it nothing can be changed, and its disk has the only copy of the state; \
             add more with `pontoon node promote NAME`, best three or five in total"
                .to_owned(),
        ),
        2 => Some(
            "two managers need each other: if one fails, nothing can be changed; have three or five (`pontoon node promote NAME`)"
                .to_owned(),
        ),
        _ => None,
    }
}

/// Whether a node is alive according to gossip. A suspect counts as alive until its failure is
/// confirmed.
#[must_use]
pub fn is_alive(member: &GossipMember) -> bool {
    matches!(member.status, GossipStatus::Alive | GossipStatus::Suspect)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// This number of managers. The `silent` ones do not respond, and the `untrusted` ones have
    /// certificates of another CA.
    fn voters(total: usize, silent: &[&str], untrusted: &[&str]) -> Voters {
        let [silent, untrusted] = [silent, untrusted]
            .map(|names| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>());
        Voters { total, silent, untrusted }
    }

    fn problem(total: usize, silent: &[&str]) -> Option<String> {
        voters(total, silent, &[]).problem()
    }

    #[test]
    fn a_lost_quorum_is_reported_with_the_missing_managers() {
        assert_eq!(problem(1, &[]), None);
        assert_eq!(problem(2, &[]), None);
        assert_eq!(problem(3, &["c"]), None);
        let message = problem(2, &["b"]).unwrap();
        assert!(message.starts_with("2 managers, 1 reachable; 2 are needed"), "{message}");
        assert!(message.ends_with("start b again"), "{message}");
        assert!(problem(3, &["b", "c"]).unwrap().ends_with("start 1 of b, c again"));
        assert!(problem(4, &["b", "c", "d"]).unwrap().ends_with("start 2 of b, c, d again"));
        assert!(problem(5, &["b", "c", "d"]).unwrap().contains("3 are needed"));
    }

    #[test]
    fn a_manager_that_missed_a_new_ca_must_not_go_on_alone() {
        // The second case is a manager that was never in the raft group.
        for missed in [
            voters(3, &[], &["a", "b"]),
            voters(0, &[], &["a"]),
            voters(5, &["d"], &["a", "b", "c"]),
        ] {
            let message = missed.problem().unwrap();
            assert!(
                missed.is_locked_out() && message.contains("`pontoon leave --force`"),
                "{message}"
            );
            assert!(!message.contains("start") && missed.recovery_advice().is_none(), "{message}");
        }
        // Either this manager or a has missed it. Once b runs again, each of them can tell.
        let unclear = voters(3, &["b"], &["a"]);
        assert!(!unclear.is_locked_out() && unclear.problem().unwrap().ends_with("start b again"));
        assert!(!unclear.recovery_advice().unwrap().contains("--force-new-cluster"));
        let lost = voters(3, &["a", "b"], &[]);
        assert!(lost.recovery_advice().unwrap().contains("--force-new-cluster"));
        assert!(voters(3, &[], &["c"]).problem().is_none(), "c has missed it, and b has not");
    }

    #[test]
    fn a_manager_that_was_never_in_the_raft_group_has_nothing_to_recover() {
        let new = voters(0, &[], &[]);
        assert!(new.problem().unwrap().contains("no copy of the cluster's state"));
        assert!(new.recovery_advice().is_none());
    }

    #[test]
    fn one_and_two_managers_cause_a_warning() {
        assert!(redundancy_warning(1).unwrap().contains("one manager"));
        assert!(redundancy_warning(2).unwrap().contains("two managers"));
        assert_eq!(redundancy_warning(3), None);
    }
}
