//! The tokens of service accounts in a pod's projected volumes, and where the node gets them.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Pod, ServiceAccountTokenProjection, Volume};
use pontoon_agent_state::pod_spec::spec;
use pontoon_tokens::{PodToken, PodTokenRequest};

/// The lifetime of a token without `expirationSeconds`.
const DEFAULT_SECONDS: i64 = 3600;
/// The shortest and the longest time after which a token is renewed.
const RENEWAL_MIN: Duration = Duration::from_secs(60);
const RENEWAL_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Issues tokens for the volumes of the node's pods: a manager.
pub trait TokenSource: fmt::Debug + Send + Sync {
    /// Requests a token. The error says why there is none.
    fn token(&self, request: PodTokenRequest) -> BoxFuture<'_, Result<PodToken, String>>;
}

/// Identifies a token among those of a pod.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TokenKey {
    /// Empty for the API server.
    pub audience: String,
    /// The requested lifetime.
    pub seconds: i64,
}

impl TokenKey {
    pub(crate) fn of(projection: &ServiceAccountTokenProjection) -> Self {
        let audience = projection.audience.clone().unwrap_or_default();
        Self { audience, seconds: projection.expiration_seconds.unwrap_or(DEFAULT_SECONDS) }
    }
}

/// A pod's tokens.
pub(crate) type PodTokens = BTreeMap<TokenKey, String>;

/// The tokens in the pod's volumes, with the volumes' names.
pub(crate) fn projections(
    pod: &Pod,
) -> impl Iterator<Item = (&str, &ServiceAccountTokenProjection)> {
    let volumes = spec(pod).volumes.iter().flatten();
    volumes.flat_map(|volume| in_volume(volume).map(|token| (volume.name.as_str(), token)))
}

/// The tokens in one volume.
fn in_volume(volume: &Volume) -> impl Iterator<Item = &ServiceAccountTokenProjection> {
    let sources = volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten());
    sources.filter_map(|source| source.service_account_token.as_ref())
}

/// After which time to renew a token with this lifetime: 80 % of it, and a day at most.
pub(crate) fn renewal_delay(seconds: i64) -> Duration {
    let lifetime = Duration::from_secs(u64::try_from(seconds).unwrap_or_default());
    (lifetime / 5 * 4).clamp(RENEWAL_MIN, RENEWAL_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_renewed_before_they_expire() {
        let delays = [-1, 0, 600, 3600, 365 * 86_400].map(|s| renewal_delay(s).as_secs());
        assert_eq!(delays, [60, 60, 480, 2880, 86_400]);
    }
}
