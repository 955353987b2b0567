//! Membership changes, one at a time, with checks that the cluster keeps a quorum. The leader makes
//! them; other members forward them to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, InitializeError, RaftError};
use openraft::metrics::WaitError;
use openraft::{ChangeMembers, RaftMetrics};

use crate::command::StateCommand;
use crate::core::Core;
use crate::error::{MemberError, ReadError};
use crate::member::{MemberChange, MemberId, MemberStatus, StoreMember, StoreRole};
use crate::raft::{CallError, PeerCall, PeerError, PeerResponse, Types};
use crate::range::Read;
use crate::retry::Retry;
use crate::runtime::{self, Instant};

/// Timeout of a membership change, including the time for a new member to catch up.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// A learner can be promoted when it is at most this many entries behind.
const CAUGHT_UP: u64 = 64;

/// The engine's parameter `retain`: whether voters that a change removes stay as learners. It has
/// no effect on changes that remove no voter.
const RETAIN_AS_LEARNERS: bool = true;
const REMOVE_ENTIRELY: bool = false;

/// Why a change failed on the leader.
enum ChangeError {
    /// The change is not possible.
    Permanent(MemberError),
    /// The caller retries, perhaps with the next leader.
    Retryable(PeerError),
}

impl From<MemberError> for ChangeError {
    fn from(error: MemberError) -> ChangeError {
        ChangeError::Permanent(error)
    }
}

type EngineError = RaftError<Types, ClientWriteError<Types>>;

impl From<EngineError> for ChangeError {
    fn from(error: EngineError) -> ChangeError {
        match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => {
                ChangeError::Retryable(PeerError::NotLeader)
            }
            RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => {
                ChangeError::Retryable(PeerError::Deposed)
            }
            RaftError::APIError(ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::LearnerNotFound(missing),
            )) => ChangeError::Permanent(MemberError::NotFound { id: missing.node_id }),
            // The previous change or the new leader's first entry is not committed yet.
            RaftError::APIError(ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_)
                | ChangeMembershipError::UncommittedLeaderLog(_),
            )) => ChangeError::Retryable(PeerError::TooEarly),
            // The engine makes a change in two steps, and another change came between them.
            RaftError::APIError(ClientWriteError::PreconditionFailed(_)) => {
                ChangeError::Permanent(MemberError::Busy)
            }
            RaftError::APIError(error) => {
                ChangeError::Permanent(MemberError::Refused { reason: error.to_string() })
            }
            RaftError::Fatal(_) => ChangeError::Retryable(PeerError::Stopped),
        }
    }
}

/// Closes the connections to removed members until the store stops.
pub(crate) async fn disconnect_removed(core: Arc<Core>) {
    let mut metrics = core.engine.server_metrics();
    loop {
        let members: BTreeSet<MemberId> = {
            let metrics = metrics.borrow_and_update();
            metrics.membership_config.nodes().map(|(id, _)| *id).collect()
        };
        core.network.retain(&members);
        tokio::select! {
            biased;
            () = core.stop.cancelled() => return,
            changed = metrics.changed() => if changed.is_err() { return },
        }
    }
}

impl Core {
    /// Bootstraps a cluster with this member only.
    pub(crate) async fn bootstrap(&self, me: StoreMember) -> Result<(), MemberError> {
        let id = me.id;
        if id != self.me() {
            return Err(MemberError::NotFound { id });
        }
        match self.engine.initialize(BTreeMap::from([(id, me)])).await {
            Ok(()) => {}
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {
                return Err(MemberError::InCluster);
            }
            Err(RaftError::APIError(InitializeError::NotInMembers(_))) => {
                return Err(MemberError::NotFound { id });
            }
            Err(RaftError::APIError(InitializeError::InvalidMembership(error))) => {
                return Err(MemberError::Refused { reason: error.to_string() });
            }
            Err(RaftError::Fatal(_)) => return Err(MemberError::Stopped),
        }
        let mut leadership = self.leadership.subscribe();
        let elected = leadership.wait_for(|leadership| leadership.is_me);
        match runtime::timeout(CHANGE_TIMEOUT, elected).await {
            Ok(Ok(_)) => {}
            _ => return Err(MemberError::Stopped),
        }
        // There is no other member that could be older.
        if let Err(error) = self.propose(StateCommand::Upgrade(self.config.protocol)).await {
            tracing::warn!(%error, "the new cluster starts with an old protocol version");
        }
        Ok(())
    }

    /// Changes the membership through the leader.
    pub(crate) fn change(&self, change: MemberChange) -> BoxFuture<'_, Result<(), MemberError>> {
        Box::pin(async move {
            if !self.in_cluster() {
                return Err(MemberError::NotInCluster);
            }
            let mut retry = Retry::new(CHANGE_TIMEOUT, self.leadership.subscribe());
            loop {
                if self.is_stopped() {
                    return Err(MemberError::Stopped);
                }
                let refusal = if self.leader().is_me {
                    match self.change_as_leader(&change).await {
                        Ok(result) => return result,
                        Err(refusal) => refusal,
                    }
                } else {
                    match self.forward_change(change.clone(), retry.remaining()).await {
                        Ok(result) => return result,
                        Err(refusal) => refusal,
                    }
                };
                tracing::debug!(%refusal, "retrying a membership change");
                if !retry.pause().await {
                    return Err(MemberError::NoLeader { waited_ms: retry.waited_ms() });
                }
            }
        })
    }

    /// Has the leader make the change; returns like [`Core::change_as_leader`].
    async fn forward_change(
        &self,
        change: MemberChange,
        timeout: Duration,
    ) -> Result<Result<(), MemberError>, PeerError> {
        match self.call_leader(PeerCall::Members(change), timeout).await {
            Ok(PeerResponse::Members(result)) => Ok(result),
            Ok(_) | Err(CallError::Unreachable(_)) => Err(PeerError::NotLeader),
            // Changes are idempotent, so a retry is safe.
            Err(CallError::Lost(_)) => Err(PeerError::Deposed),
            Err(CallError::Refused(refusal)) => Err(refusal),
        }
    }

    /// Changes the membership as the leader. With a [`PeerError`] the caller must retry; the inner
    /// result is final.
    pub(crate) async fn change_as_leader(
        &self,
        change: &MemberChange,
    ) -> Result<Result<(), MemberError>, PeerError> {
        let _one_at_a_time = self.membership_lock.lock().await;
        // A removed leader keeps leading until the other members know of its removal. The engine
        // still accepts changes then, which could never be committed; with debug assertions it
        // panics.
        if !self.voters().contains(&self.me()) {
            return Err(PeerError::NotLeader);
        }
        let result = match change {
            MemberChange::Add(member) => self.add_as_leader(member).await,
            MemberChange::AddLearner(member) => self.add_learner_as_leader(member).await,
            MemberChange::Promote(id) => self.promote_as_leader(*id).await,
            MemberChange::Update(member) => self.update_as_leader(member).await,
            MemberChange::Remove(id) => self.remove_as_leader(*id).await,
        };
        match result {
            Ok(()) => Ok(Ok(())),
            Err(ChangeError::Permanent(error)) => Ok(Err(error)),
            Err(ChangeError::Retryable(refusal)) => Err(refusal),
        }
    }

    async fn add_as_leader(&self, member: &StoreMember) -> Result<(), ChangeError> {
        self.add_learner_as_leader(member).await?;
        if self.voters().contains(&member.id) {
            return Ok(());
        }
        self.wait_until_caught_up(member.id).await?;
        self.make_voter(member.id).await
    }

    async fn add_learner_as_leader(&self, member: &StoreMember) -> Result<(), ChangeError> {
        if !self.is_added(member)? {
            self.check_not_former(member.id).await?;
            let waits_until_caught_up = false;
            self.engine.add_learner(member.id, member.clone(), waits_until_caught_up).await?;
            tracing::info!(member = %member.name, address = %member.address, "a member was added");
        }
        Ok(())
    }

    /// Refuses a learner that lags: the caller decides when to retry.
    async fn promote_as_leader(&self, id: MemberId) -> Result<(), ChangeError> {
        let statuses = self.member_statuses();
        let Some(status) = statuses.iter().find(|status| status.member.id == id) else {
            return Err(MemberError::NotFound { id }.into());
        };
        if status.role == StoreRole::Voter {
            return Ok(());
        }
        let last = self.log.purged_and_last().1.map_or(0, |last| last.index);
        let missing = last.saturating_sub(status.matched.unwrap_or(0));
        // An unreachable voter counts for the size of the quorum, but cannot contribute to it. With
        // one voter so far, not even the promotion itself could be committed.
        if status.matched.is_none() || missing > CAUGHT_UP || !self.is_reachable(status) {
            return Err(MemberError::Behind { id, entries: missing }.into());
        }
        self.make_voter(id).await
    }

    async fn make_voter(&self, id: MemberId) -> Result<(), ChangeError> {
        let voters = ChangeMembers::AddVoterIds(BTreeSet::from([id]));
        self.engine.change_membership(voters, RETAIN_AS_LEARNERS).await?;
        tracing::info!(member = id, "a member became a voter");
        Ok(())
    }

    async fn update_as_leader(&self, member: &StoreMember) -> Result<(), ChangeError> {
        let id = member.id;
        let before = self.members().into_iter().find(|other| other.id == id);
        let before = before.ok_or(MemberError::NotFound { id })?;
        if before == *member {
            return Ok(());
        }
        self.check_unique(member)?;
        // This change may need the member for its quorum, so call it at the new address from now
        // on. Another member at that address would refuse (see `wire::Handshake`).
        self.network.update_address(member);
        let change = ChangeMembers::SetNodes(BTreeMap::from([(id, member.clone())]));
        if let Err(error) = self.engine.change_membership(change, RETAIN_AS_LEARNERS).await {
            self.network.update_address(&before);
            return Err(error.into());
        }
        tracing::info!(member = %member.name, address = %member.address, "a member was updated");
        Ok(())
    }

    /// True if this member was added already; an error if its id, name or address belongs to
    /// another member.
    fn is_added(&self, member: &StoreMember) -> Result<bool, MemberError> {
        match self.members().iter().find(|other| other.id == member.id) {
            Some(other) if other == member => Ok(true),
            Some(_) => {
                let what = format!("id {:x}", member.id);
                Err(MemberError::Taken { what, id: member.id })
            }
            None => self.check_unique(member).map(|()| false),
        }
    }

    /// Checks that no other member has this name or address.
    fn check_unique(&self, member: &StoreMember) -> Result<(), MemberError> {
        let taken = |what, other: &StoreMember| Err(MemberError::Taken { what, id: other.id });
        for other in self.members().iter().filter(|other| other.id != member.id) {
            if other.name == member.name {
                return taken(format!("name {}", member.name), other);
            } else if other.address == member.address {
                return taken(format!("address {}", member.address), other);
            }
        }
        Ok(())
    }

    /// Checks that the id does not belong to a removed member.
    async fn check_not_former(&self, id: MemberId) -> Result<(), ChangeError> {
        // A new leader may not have applied all earlier removals yet.
        self.wait_until_readable(Read::Linearizable).await.map_err(|error| match error {
            ReadError::Stopped => ChangeError::Retryable(PeerError::Stopped),
            _ => ChangeError::Retryable(PeerError::NotLeader),
        })?;
        match self.replica.state_when_free().await.is_former(id) {
            true => Err(MemberError::Former { id }.into()),
            false => Ok(()),
        }
    }

    async fn wait_until_caught_up(&self, id: MemberId) -> Result<(), ChangeError> {
        let began = Instant::now();
        let wait = self.engine.wait(Some(CHANGE_TIMEOUT));
        let silence_limit = self.silence_limit();
        let has_caught_up = |metrics: &RaftMetrics<Types>| {
            let Some(replication) = &metrics.replication else { return true };
            let matched = replication.get(&id).and_then(|matched| matched.as_ref());
            let last = metrics.last_log_index.unwrap_or(0);
            // The match index alone may date from a time when the member still responded.
            let last_response =
                metrics.heartbeat.as_ref().and_then(|times| times.get(&id)?.as_ref());
            last_response.is_some_and(|at| at.elapsed() < silence_limit)
                && matched.is_some_and(|matched| matched.index() + CAUGHT_UP >= last)
        };
        match wait.metrics(has_caught_up, "a new member catches up").await {
            Ok(metrics) if metrics.replication.is_none() => {
                Err(ChangeError::Retryable(PeerError::NotLeader))
            }
            Ok(_) => Ok(()),
            Err(WaitError::ShuttingDown) => Err(ChangeError::Retryable(PeerError::Stopped)),
            Err(WaitError::Timeout(..)) => {
                let waited_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
                Err(MemberError::NotCaughtUp { id, waited_ms }.into())
            }
        }
    }

    async fn remove_as_leader(&self, id: MemberId) -> Result<(), ChangeError> {
        if !self.members().iter().any(|member| member.id == id) {
            // The caller may have missed the response to its first request.
            return match self.check_not_former(id).await {
                Err(ChangeError::Permanent(MemberError::Former { .. })) => Ok(()),
                Err(failed) => Err(failed),
                Ok(()) => Err(MemberError::NotFound { id }.into()),
            };
        }
        let mut remaining = self.voters();
        let change = if remaining.remove(&id) {
            self.check_quorum(id, &remaining).await?;
            ChangeMembers::RemoveVoters(BTreeSet::from([id]))
        } else {
            ChangeMembers::RemoveNodes(BTreeSet::from([id]))
        };
        self.engine.change_membership(change, REMOVE_ENTIRELY).await?;
        tracing::info!(member = id, "a member was removed");
        Ok(())
    }

    /// Refuses to remove a voter unless a majority of the `remaining` voters is reachable. A leader
    /// that was just elected has not heard from all voters yet, so this waits for a moment.
    async fn check_quorum(
        &self,
        id: MemberId,
        remaining: &BTreeSet<MemberId>,
    ) -> Result<(), ChangeError> {
        if remaining.is_empty() {
            return Err(MemberError::LastVoter { id }.into());
        }
        let began = Instant::now();
        loop {
            let is_alive = |member: &&MemberStatus| {
                remaining.contains(&member.member.id) && self.is_reachable(member)
            };
            let alive = self.member_statuses().iter().filter(is_alive).count();
            if alive * 2 > remaining.len() {
                return Ok(());
            }
            if !self.leader().is_me {
                // Only a leader knows who responds.
                return Err(ChangeError::Retryable(PeerError::NotLeader));
            }
            if began.elapsed() > self.silence_limit() {
                return Err(MemberError::QuorumLost { id, voters: remaining.len(), alive }.into());
            }
            runtime::sleep(self.config.tuning.heartbeat).await;
        }
    }

    /// A member that has not responded for longer counts as unreachable.
    fn silence_limit(&self) -> Duration {
        self.config.tuning.election_max * 2
    }

    fn is_reachable(&self, member: &MemberStatus) -> bool {
        let silence_limit = u64::try_from(self.silence_limit().as_millis()).unwrap_or(u64::MAX);
        member.member.id == self.me()
            || member.silent_ms.is_some_and(|silent| silent < silence_limit)
    }

    /// The members as this member sees them.
    pub(crate) fn member_statuses(&self) -> Vec<MemberStatus> {
        let metrics = self.engine.metrics();
        let (metrics, leader) = (metrics.borrow_watched(), self.leader().leader);
        let voters: BTreeSet<MemberId> = metrics.membership_config.voter_ids().collect();
        let me = self.me();
        let silent_ms = |id: &MemberId| {
            let heartbeats = metrics.heartbeat.as_ref()?;
            if *id == me {
                // A leader without followers sends no heartbeats, and would seem to be silent.
                return Some(0);
            }
            u64::try_from(heartbeats.get(id)?.as_ref()?.elapsed().as_millis()).ok()
        };
        let matched = |id: &MemberId| {
            let matched = metrics.replication.as_ref()?.get(id)?.as_ref()?;
            Some(matched.index())
        };
        metrics
            .membership_config
            .nodes()
            .map(|(id, member)| MemberStatus {
                member: member.clone(),
                role: if voters.contains(id) { StoreRole::Voter } else { StoreRole::Learner },
                is_leader: leader == Some(*id),
                matched: matched(id),
                silent_ms: silent_ms(id),
                reverted: self.network.reverted(*id),
            })
            .collect()
    }

    /// Completes a change that an earlier leader left unfinished: while the configuration is joint,
    /// each change needs a majority of the old and of the new voters.
    pub(crate) async fn finish_change(&self) {
        let Ok(_one_at_a_time) = self.membership_lock.try_lock() else { return };
        let metrics = self.engine.server_metrics();
        let is_joint = metrics.borrow_watched().membership_config.get_joint_config().len() > 1;
        if is_joint && self.leader().is_me {
            // The engine leaves the joint configuration with any change of voters, even an empty
            // one. If the unfinished change was a removal, the member must not stay as a learner.
            let no_change = ChangeMembers::AddVoterIds(BTreeSet::new());
            if let Err(error) = self.engine.change_membership(no_change, REMOVE_ENTIRELY).await {
                tracing::debug!(%error, "a membership change is still incomplete");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::errors::EmptyMembership;

    use super::*;

    #[test]
    fn errors_name_the_reason_of_the_engine() {
        let error = ChangeMembershipError::EmptyMembership(EmptyMembership {});
        let error = EngineError::APIError(ClientWriteError::ChangeMembershipError(error));
        let ChangeError::Permanent(error) = ChangeError::from(error) else {
            panic!("a retry cannot help")
        };
        assert_eq!(
            error.to_string(),
            "the membership was not changed: new membership cannot be empty"
        );
    }
}
