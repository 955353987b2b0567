//! Keeps the tokens in the pod's volumes valid. A starting pod waits for its tokens; a running one
//! keeps the old ones until a manager has issued new ones.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::pod_spec::PodId;
use pontoon_backoff::Schedule;
use pontoon_mounts::{Cause, PodDirs, VolumeError};
use pontoon_tokens::{PodToken, PodTokenRequest};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use super::PodEvent;
use crate::volume::tokens::{PodTokens, TokenKey, TokenSource, projections, renewal_delay};

/// The timeout of a request to a manager.
const TIMEOUT: Duration = Duration::from_secs(10);
/// First and longest back-off after a token could not be renewed.
const BACKOFF: Schedule = Schedule::new(Duration::from_secs(1), Duration::from_secs(60));

/// A token, and the task that renews it.
struct HeldToken {
    token: String,
    _renewal: AbortOnDropHandle<()>,
}

/// The tokens of service accounts in one pod's volumes.
pub(super) struct TokenRefresher {
    id: PodId,
    source: Option<Arc<dyn TokenSource>>,
    /// Gets a [`PodEvent::TokenRenewed`] for each new token.
    pod_events: mpsc::UnboundedSender<PodEvent>,
    held: BTreeMap<TokenKey, HeldToken>,
}

impl TokenRefresher {
    pub(super) fn new(
        id: PodId,
        source: Option<Arc<dyn TokenSource>>,
        pod_events: mpsc::UnboundedSender<PodEvent>,
    ) -> Self {
        Self { id, source, pod_events, held: BTreeMap::new() }
    }

    /// The tokens that the pod's volumes need. Requests those that are missing, unless the pod is
    /// `running` in these directories, and has them from an earlier daemon.
    pub(super) async fn get(
        &mut self,
        pod: &Pod,
        running: Option<&PodDirs>,
    ) -> Result<PodTokens, VolumeError> {
        for (volume, projection) in projections(pod) {
            let key = TokenKey::of(projection);
            if self.held.contains_key(&key) {
                continue;
            }

            let path = running.map(|dirs| dirs.run_volume(volume).join(&projection.path));
            let written = path.and_then(|path| std::fs::read_to_string(path).ok());
            let (token, renew_after) = match written.filter(|token| !token.is_empty()) {
                Some(token) => (token, Duration::ZERO),
                None => {
                    let issued = self.request_token(&key).await.map_err(|reason| VolumeError {
                        volume: volume.to_owned(),
                        cause: Cause::Unavailable(format!("failed to fetch token: {reason}")),
                    })?;
                    (issued.token, renewal_delay(issued.seconds))
                }
            };

            let renewal = self.renew_token(key.clone(), renew_after);
            self.held.insert(key, HeldToken { token, _renewal: renewal });
        }
        Ok(self.held.iter().map(|(key, held)| (key.clone(), held.token.clone())).collect())
    }

    /// Forgets all tokens, and stops renewing them.
    pub(super) fn clear(&mut self) {
        self.held.clear();
    }

    async fn request_token(&self, key: &TokenKey) -> Result<PodToken, String> {
        match self.source.as_deref() {
            Some(source) => request(source, self.token_request(key)).await,
            None => Err("this node has no source of tokens".to_owned()),
        }
    }

    fn token_request(&self, key: &TokenKey) -> PodTokenRequest {
        PodTokenRequest {
            namespace: self.id.namespace.clone(),
            pod: self.id.name.clone(),
            uid: self.id.uid.clone(),
            audience: key.audience.clone(),
            seconds: key.seconds,
        }
    }

    /// Starts the task that renews a token, for the first time after `delay`.
    fn renew_token(&self, key: TokenKey, mut delay: Duration) -> AbortOnDropHandle<()> {
        let (source, id) = (self.source.clone(), self.id.clone());
        let (wanted, pod_events) = (self.token_request(&key), self.pod_events.clone());
        let renew = async move {
            let Some(source) = source else { return };
            let mut failures: u32 = 0;
            loop {
                // After a jump of the clock, the token may have expired.
                tokio::time::timeout(delay, pontoon_clock::jumped()).await.ok();
                match request(source.as_ref(), wanted.clone()).await {
                    Ok(issued) => {
                        (delay, failures) = (renewal_delay(issued.seconds), 0);
                        // The pod worker may have ended already.
                        drop(pod_events.send(PodEvent::TokenRenewed { key: key.clone(), issued }));
                    }
                    Err(reason) => {
                        // Log the first failure of an outage only.
                        if failures == 0 {
                            warn!(pod = %id, reason, "cannot renew a token of a service account");
                        }
                        delay = BACKOFF.delay(failures);
                        failures = failures.saturating_add(1);
                    }
                }
            }
        };
        AbortOnDropHandle::new(tokio::spawn(renew.boxed()))
    }

    /// Replaces a token by a renewed one. Returns whether the volumes still have a use for it.
    pub(super) fn replace(&mut self, key: &TokenKey, issued: PodToken) -> bool {
        let Some(held) = self.held.get_mut(key) else { return false };
        held.token = issued.token;
        true
    }
}

/// Requests a token. The error says why there is none.
async fn request(source: &dyn TokenSource, wanted: PodTokenRequest) -> Result<PodToken, String> {
    let answer = tokio::time::timeout(TIMEOUT, source.token(wanted)).await;
    answer.unwrap_or_else(|_| Err(format!("no manager answered in {} s", TIMEOUT.as_secs())))
}
