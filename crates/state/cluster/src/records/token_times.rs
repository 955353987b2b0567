//! The lifetimes of the join tokens.

use serde::{Deserialize, Serialize};

use crate::clock::DIFFERENCE_MAX;
use crate::identity::NodeRole;
use crate::identity::token::JoinToken;

/// The default TTL in seconds.
const DEFAULT_TTL_SECONDS: u32 = 24 * 3600;
/// The end of a former token that does not expire.
pub(super) const NEVER: i64 = i64::MAX;

/// The lifetimes of the join tokens. Tokens that were stored without them never expire.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenTimes {
    #[serde(default)]
    pub(super) worker: TokenState,
    #[serde(default)]
    pub(super) manager: TokenState,
}

/// The lifetimes of the current and the former token of one role.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TokenState {
    /// The TTL of new tokens in seconds that an administrator has chosen; 0: no expiry. `None`: the
    /// default. See [`Self::effective_ttl`].
    pub(super) ttl: Option<u32>,
    /// When the current token expires, in seconds since the epoch; `None`: never.
    pub(super) expires: Option<i64>,
    /// The token before the current one, and when it expires. `None` if it is not valid any more.
    pub(super) former: Option<(JoinToken, i64)>,
}

impl TokenTimes {
    /// The lifetimes in a new cluster.
    #[must_use]
    pub fn new(now: i64) -> Self {
        let state = TokenState {
            expires: Some(now + i64::from(DEFAULT_TTL_SECONDS)),
            ..TokenState::default()
        };
        Self { worker: state.clone(), manager: state }
    }

    /// Revokes the former tokens.
    pub(super) fn forget_former(&mut self) {
        (self.worker.former, self.manager.former) = (None, None);
    }

    /// The state of the tokens for nodes with this role.
    pub(super) fn for_role(&self, role: NodeRole) -> &TokenState {
        match role {
            NodeRole::Manager => &self.manager,
            NodeRole::Worker => &self.worker,
        }
    }
}

impl TokenState {
    /// The TTL of new tokens in seconds, chosen or the default; 0: no expiry.
    pub(super) fn effective_ttl(&self) -> i64 {
        self.ttl.unwrap_or(DEFAULT_TTL_SECONDS).into()
    }

    /// Whether less than half of the current token's TTL is left, so that it might expire before
    /// the user has used it.
    pub(super) fn needs_renewal(&self, now: i64) -> bool {
        let is_short = |end: i64| end - now < self.effective_ttl() / 2;
        self.expires.is_some_and(|end| is_short(end) || !self.is_valid(end, now))
    }

    /// Whether a token that ends at `end` is valid. One that would outlast the TTL is not: a clock
    /// that was ahead has dated it.
    pub(super) fn is_valid(&self, end: i64, now: i64) -> bool {
        let longest = self.effective_ttl().saturating_add(DIFFERENCE_MAX.as_secs());
        now < end && (end == NEVER || end - now <= longest)
    }
}
