//! Join tokens: one per role. They expire by default.

use pontoon_store::Read;
use rand::RngExt;

use super::token_times::{NEVER, TokenState};
use super::{CLUSTER_KEY, ClusterRecord, ClusterRecords, encode};
use crate::identity::NodeRole;
use crate::identity::certificate::certificates;
use crate::identity::token::JoinToken;
use crate::rpc::RpcError;

/// Which join token the caller needs.
#[derive(Clone, Copy)]
pub enum TokenRequest {
    /// The current token, or a new one if less than half of its TTL is left. Earlier tokens stay
    /// valid until they expire.
    Reuse,
    /// A new token. The current one stays valid until it expires.
    Renew,
    /// A new token that revokes all earlier ones.
    Rotate {
        /// The TTL in seconds of this and later tokens; 0: no expiry. `None` keeps the present one.
        ttl: Option<u32>,
    },
}

impl ClusterRecord {
    /// The role that a token grants, if it is valid at this second.
    #[must_use]
    pub fn role_of(&self, token: &JoinToken, now: i64) -> Option<NodeRole> {
        [NodeRole::Manager, NodeRole::Worker].into_iter().find(|role| {
            let state = self.token_times.for_role(*role);
            let is_valid = |end: i64| state.is_valid(end, now);
            let former = state.former.as_ref();
            let is_former = former.is_some_and(|(old, end)| old.same_as(token) && is_valid(*end));
            let is_current = self.token(*role).same_as(token);
            is_former || (is_current && state.expires.is_none_or(is_valid))
        })
    }

    fn token(&self, role: NodeRole) -> &JoinToken {
        match role {
            NodeRole::Manager => &self.manager_token,
            NodeRole::Worker => &self.worker_token,
        }
    }

    /// Replaces a role's token if the request needs that. Returns whether it did.
    pub(super) fn renew_token(
        &mut self,
        role: NodeRole,
        request: TokenRequest,
        now: i64,
    ) -> Result<bool, RpcError> {
        let state = self.token_times.for_role(role);
        let (ttl, former) = match request {
            TokenRequest::Reuse if !state.needs_renewal(now) => return Ok(false),
            // The current token becomes the former one, unless it has expired.
            TokenRequest::Reuse | TokenRequest::Renew => {
                let expires = state.expires.unwrap_or(NEVER);
                (
                    state.ttl,
                    state.is_valid(expires, now).then(|| (self.token(role).clone(), expires)),
                )
            }
            TokenRequest::Rotate { ttl } => (ttl.or(state.ttl), None),
        };
        let mut new_state = TokenState { ttl, expires: None, former };
        let effective_ttl = new_state.effective_ttl();
        new_state.expires = (effective_ttl > 0).then(|| now + effective_ttl);
        let ca = certificates(&self.ca.certificate_pem);
        let ca = ca.map_err(|e| RpcError::internal(&e))?;
        let der = ca.first().map_or(&[][..], |der| der.as_ref());
        let new_token = JoinToken::new(der, rand::rng().random());
        let (token, state) = match role {
            NodeRole::Manager => (&mut self.manager_token, &mut self.token_times.manager),
            NodeRole::Worker => (&mut self.worker_token, &mut self.token_times.worker),
        };
        (*token, *state) = (new_token, new_state);
        Ok(true)
    }
}

impl ClusterRecords {
    /// The token with which nodes join in this role, and when it expires (`None`: never).
    ///
    /// # Errors
    /// When the store cannot be written.
    pub async fn token(
        &self,
        role: NodeRole,
        request: TokenRequest,
        now: i64,
    ) -> Result<(JoinToken, Option<i64>), RpcError> {
        loop {
            let found = self.get::<ClusterRecord>(CLUSTER_KEY.into(), Read::Linearizable).await?;
            let (mut cluster, revision) =
                found.ok_or_else(|| RpcError::unavailable("the cluster is being created"))?;
            if !cluster.renew_token(role, request, now)?
                || self.compare_and_swap(CLUSTER_KEY.into(), revision, encode(&cluster)).await?
            {
                let expires = cluster.token_times.for_role(role).expires;
                return Ok((cluster.token(role).clone(), expires));
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::TokenTimes;
    use super::*;

    const NOW: i64 = 1_800_000_000;
    const HOUR: i64 = 3600;

    /// A cluster's record with a new CA.
    pub(in crate::records) fn cluster(token_times: TokenTimes) -> ClusterRecord {
        ClusterRecord { token_times, ..crate::testing::cluster_record() }
    }

    #[test]
    fn a_token_is_replaced_before_it_expires() {
        let mut cluster = cluster(TokenTimes::new(NOW));
        let first = cluster.worker_token.clone();
        // The token is valid for 24 hours, and replaced in the second half of them.
        assert!(
            !cluster.renew_token(NodeRole::Worker, TokenRequest::Reuse, NOW + 11 * HOUR).unwrap()
        );
        assert!(
            cluster.renew_token(NodeRole::Worker, TokenRequest::Reuse, NOW + 13 * HOUR).unwrap()
        );
        let second = cluster.worker_token.clone();
        for (token, hours, granted) in [
            (&first, 23, Some(NodeRole::Worker)),
            (&first, 24, None),
            (&second, 36, Some(NodeRole::Worker)),
            (&second, 37, None),
        ] {
            assert_eq!(cluster.role_of(token, NOW + hours * HOUR), granted, "after {hours} h");
        }
        assert_eq!(cluster.role_of(&cluster.manager_token, NOW), Some(NodeRole::Manager));
    }

    #[test]
    fn a_rotated_token_revokes_the_earlier_ones() {
        let mut cluster = cluster(TokenTimes::new(NOW));
        let first = cluster.worker_token.clone();
        cluster.renew_token(NodeRole::Worker, TokenRequest::Renew, NOW).unwrap();
        let second = cluster.worker_token.clone();
        let roles =
            |cluster: &ClusterRecord| [&first, &second].map(|token| cluster.role_of(token, NOW));
        assert_eq!(roles(&cluster), [Some(NodeRole::Worker); 2]);
        let no_expiry = TokenRequest::Rotate { ttl: Some(0) };
        cluster.renew_token(NodeRole::Worker, no_expiry, NOW).unwrap();
        assert_eq!(roles(&cluster), [None, None]);
        let permanent = cluster.worker_token.clone();
        assert_eq!(cluster.role_of(&permanent, i64::MAX), Some(NodeRole::Worker));
        assert!(!cluster.renew_token(NodeRole::Worker, TokenRequest::Reuse, i64::MAX).unwrap());
    }

    #[test]
    fn tokens_of_the_first_release_are_valid_until_they_are_rotated() {
        // The first release wrote the cluster's record without `token_times`.
        let mut value = serde_json::to_value(cluster(TokenTimes::new(NOW))).unwrap();
        value.as_object_mut().unwrap().remove("token_times").unwrap();
        let mut cluster: ClusterRecord = serde_json::from_value(value).unwrap();
        let token = cluster.worker_token.clone();
        assert_eq!(cluster.role_of(&token, i64::MAX), Some(NodeRole::Worker));
        assert!(!cluster.renew_token(NodeRole::Worker, TokenRequest::Reuse, NOW).unwrap());
        cluster.renew_token(NodeRole::Worker, TokenRequest::Rotate { ttl: None }, NOW).unwrap();
        assert_eq!(cluster.role_of(&token, NOW), None);
        let token = cluster.worker_token.clone();
        assert_eq!(cluster.role_of(&token, NOW + 24 * HOUR), None, "new tokens expire");
    }

    #[test]
    fn a_token_from_a_clock_that_was_ahead_is_replaced() {
        let (now, year) = (1_800_000_000, 365 * 24 * 3600);
        let mut cluster = cluster(TokenTimes::new(now + year));
        let misdated = cluster.worker_token.clone();
        assert_eq!(cluster.role_of(&misdated, now), None);

        assert!(cluster.renew_token(NodeRole::Worker, TokenRequest::Reuse, now).unwrap());
        assert_eq!(cluster.role_of(&cluster.worker_token, now), Some(NodeRole::Worker));
        assert_eq!(cluster.role_of(&misdated, now + year), None);
    }
}
