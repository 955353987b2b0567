//! Leadership transfer: on request, on shutdown, and when the leader's disk is full.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::core::Core;
use crate::error::MemberError;
use crate::member::{MemberId, StoreRole};
use crate::runtime::{self, Instant};

/// Timeout of a leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// A voter that has not responded for this long is not chosen, in milliseconds.
const MAX_SILENT_MS: u64 = 1000;

impl Core {
    /// Transfers leadership to `to`, or to the most up-to-date voter. Returns when another member
    /// leads. Does nothing on a follower.
    pub(crate) async fn transfer(&self, to: Option<MemberId>) -> Result<(), MemberError> {
        if !self.leader().is_me {
            return Ok(());
        }
        let target = match to {
            Some(id) if self.voters().contains(&id) => id,
            Some(id) => return Err(MemberError::NotFound { id }),
            None => match self.transfer_target() {
                Some(id) => id,
                None => return Err(MemberError::LastVoter { id: self.me() }),
            },
        };
        if target == self.me() {
            return Ok(());
        }

        self.has_transferred.store(true, Ordering::SeqCst);
        let mut leadership = self.leadership.subscribe();
        let triggered = self.engine.trigger().transfer_leader(target).await;
        triggered.map_err(|_| MemberError::Stopped)?;
        let began = Instant::now();
        let transferred = leadership.wait_for(|now| !now.is_me && now.leader.is_some());
        match runtime::timeout(TRANSFER_TIMEOUT, transferred).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(MemberError::Stopped),
            Err(_) => {
                let waited_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
                Err(MemberError::NoLeader { waited_ms })
            }
        }
    }

    /// The reachable voter with the most complete log.
    fn transfer_target(&self) -> Option<MemberId> {
        self.member_statuses()
            .into_iter()
            .filter(|member| member.role == StoreRole::Voter && member.member.id != self.me())
            .filter(|member| member.silent_ms.is_some_and(|silent| silent < MAX_SILENT_MS))
            .max_by_key(|member| member.matched)
            .map(|member| member.member.id)
    }
}
