//! Keeps the tokens in the pod's volumes valid. A starting pod waits for its tokens; a running one
//! keeps the old ones until a manager has issued new ones.

use std::time::Duration;

use futures::FutureExt;
use pontoon_backoff::Schedule;
use pontoon_tokens::{PodToken, PodTokenRequest};
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use super::{PodEvent, PodWorker};
use crate::pod::state::SandboxState;
use crate::volume::VolumeError;
use crate::volume::tokens::{PodTokens, TokenKey, TokenSource, projections, renewal_delay};

/// The timeout of a request to a manager.
const TIMEOUT: Duration = Duration::from_secs(10);
/// First and longest back-off after a token could not be renewed.
const BACKOFF: Schedule = Schedule::new(Duration::from_secs(1), Duration::from_secs(60));

/// A token, and the task that renews it.
pub(super) struct HeldToken {
    token: String,
    _renewal: AbortOnDropHandle<()>,
}

impl PodWorker {
    /// The tokens that the pod's volumes need. Requests those that this worker does not have.
    pub(super) async fn get_tokens(&mut self) -> Result<PodTokens, VolumeError> {
        let pod = self.pod.clone();
        for (volume, projection) in projections(&pod) {
            let key = TokenKey::of(projection);
            if self.tokens.contains_key(&key) {
                continue;
            }
            let (token, renew_after) = match self.token_of_last_daemon(volume, &projection.path) {
                Some(token) => (token, Duration::ZERO),
                None => {
                    let PodToken { token, seconds } =
                        self.request_token(&key).await.map_err(|reason| VolumeError::Token {
                            volume: volume.to_owned(),
                            reason,
                        })?;
                    (token, renewal_delay(seconds))
                }
            };
            let renewal = self.renew_token(key.clone(), renew_after);
            self.tokens.insert(key, HeldToken { token, _renewal: renewal });
        }
        Ok(self.tokens.iter().map(|(key, held)| (key.clone(), held.token.clone())).collect())
    }

    /// The token that a running pod has from an earlier daemon.
    fn token_of_last_daemon(&self, volume: &str, path: &str) -> Option<String> {
        if self.state.sandbox != SandboxState::Ready {
            return None;
        }
        let token = std::fs::read_to_string(self.dirs.run_volume(volume).join(path));
        token.ok().filter(|token| !token.is_empty())
    }

    async fn request_token(&self, key: &TokenKey) -> Result<PodToken, String> {
        match self.shared.config.tokens.as_deref() {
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
        let (source, id) = (self.shared.config.tokens.clone(), self.id.clone());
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

    /// Puts a new token into the volumes.
    pub(super) async fn token_renewed(&mut self, key: &TokenKey, issued: PodToken) {
        if let Some(held) = self.tokens.get_mut(key) {
            held.token = issued.token;
            self.refresh_volumes().await;
        }
    }
}

/// Requests a token. The error says why there is none.
async fn request(source: &dyn TokenSource, wanted: PodTokenRequest) -> Result<PodToken, String> {
    let answer = tokio::time::timeout(TIMEOUT, source.token(wanted)).await;
    answer.unwrap_or_else(|_| Err(format!("no manager answered in {} s", TIMEOUT.as_secs())))
}
