//! An issuer, with what it has published. That is fetched when a token needs it, by one task for
//! all who wait, and no lock is held meanwhile.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::{Mutex, MutexGuard};
use serde::Deserialize;

use crate::claims::{OidcUser, user_of};
use crate::error::{OidcError, invalid};
use crate::https;
use crate::keys::{KeySet, check_header};
use crate::settings::OidcSettings;
use crate::token::IdToken;

/// The seconds from one fetch to the next, at least: anybody can send a token with an unknown key.
pub(crate) const FETCH_PAUSE: i64 = 10;
/// After so many seconds the keys are fetched again, so that one which was withdrawn ends.
pub(crate) const KEYS_AGE_MAX: i64 = 10 * 60;

type Fetch = Shared<BoxFuture<'static, Result<Arc<Published>, String>>>;

/// The provider of the cluster's settings. It is replaced when they change.
#[derive(Default)]
pub struct CurrentProvider(Mutex<Option<Arc<Provider>>>);

/// An issuer of tokens.
pub struct Provider {
    pub settings: OidcSettings,
    state: Mutex<ProviderState>,
}

#[derive(Default)]
struct ProviderState {
    /// It stays in use while the issuer is down.
    known: Option<Arc<Published>>,
    /// When the newest fetch began, and its result.
    fetch: Option<(i64, Fetch)>,
    /// When the last fetch that has ended began, if it has failed.
    failed: Option<i64>,
}

/// What an issuer has published.
pub(crate) struct Published {
    pub(crate) discovery: Discovery,
    keys: KeySet,
    fetched: i64,
}

/// The document at `/.well-known/openid-configuration`. An issuer for machines has only keys.
#[derive(Deserialize)]
pub(crate) struct Discovery {
    issuer: String,
    jwks_uri: String,
    pub(crate) authorization_endpoint: Option<String>,
    pub(crate) token_endpoint: Option<String>,
    pub(crate) token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

impl CurrentProvider {
    /// The provider that these annotations of `kube-system` describe, if any.
    pub fn get(&self, annotations: &BTreeMap<String, String>) -> Option<Arc<Provider>> {
        let settings = OidcSettings::of(annotations);
        let mut current = self.0.lock();
        if current.as_ref().map(|provider| &provider.settings) != settings.as_ref() {
            let provider = |settings| Arc::new(Provider { settings, state: Mutex::default() });
            *current = settings.map(provider);
        }
        current.clone()
    }
}

impl Provider {
    /// The user of a token.
    ///
    /// # Errors
    /// When the token is invalid, or its key is unknown and the issuer is down.
    pub async fn verify(
        self: &Arc<Self>,
        token: &IdToken<'_>,
        now: i64,
    ) -> Result<OidcUser, OidcError> {
        if token.issuer() != Some(self.settings.issuer.as_str()) {
            return Err(invalid("the token is from another issuer"));
        }
        check_header(token)?;
        let signer = self.published(now, |published| published.keys.has_signed(token)).await?;
        signer.ok_or_else(|| invalid("none of the issuer's keys has signed the token"))?;
        user_of(&self.settings, &token.claims, now)
    }

    /// What the issuer has published, if that suffices. Otherwise it is fetched again first.
    pub(crate) async fn published(
        self: &Arc<Self>,
        now: i64,
        suffices: impl Fn(&Published) -> bool,
    ) -> Result<Option<Arc<Published>>, OidcError> {
        let (known, failed) = {
            let state = self.state();
            (state.known.clone(), state.failed)
        };
        let known = known.filter(|known| suffices(known));
        if known.as_ref().is_some_and(|known| (now - known.fetched).abs() < KEYS_AGE_MAX) {
            return Ok(known);
        }
        let fetch = self.fetch(now);
        if known.is_some() && failed.is_some_and(|failed| (now - failed).abs() < KEYS_AGE_MAX) {
            return Ok(known);
        }
        match fetch.await {
            Ok(fetched) => Ok(suffices(&fetched).then_some(fetched)),
            Err(why) => known.map(Some).ok_or(OidcError::Issuer(why)),
        }
    }

    /// Begins a fetch, unless the last one is recent. It goes on if nobody waits for it.
    fn fetch(self: &Arc<Self>, now: i64) -> Fetch {
        let mut state = self.state();
        if let Some((began, fetch)) = &state.fetch
            && (now - began).abs() < FETCH_PAUSE
        {
            return fetch.clone();
        }
        let provider = Arc::clone(self);
        let task = tokio::spawn(async move {
            let fetched = Published::fetch(&provider.settings, now).await.map(Arc::new);
            let mut state = provider.state();
            state.failed = fetched.is_err().then_some(now);
            match &fetched {
                Ok(published) => state.known = Some(Arc::clone(published)),
                Err(why) => tracing::warn!(why, "failed to fetch the keys of the OIDC issuer"),
            }
            fetched
        });
        let fetch = task.map(|ended| ended.map_err(|error| error.to_string())?).boxed().shared();
        state.fetch = Some((now, fetch.clone()));
        fetch
    }

    fn state(&self) -> MutexGuard<'_, ProviderState> {
        self.state.lock()
    }
}

impl Published {
    async fn fetch(settings: &OidcSettings, now: i64) -> Result<Self, String> {
        let OidcSettings { issuer, ca, .. } = settings;
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let discovery: Discovery = serde_json::from_value(https::get(ca, &url).await?)
            .map_err(|error| format!("read {url}: {error}"))?;
        if discovery.issuer != *issuer {
            let named = &discovery.issuer;
            return Err(format!("{url} names the issuer {named:?}: set oidc-issuer-url to that"));
        }
        let keys = KeySet::parse(&https::get(ca, &discovery.jwks_uri).await?)?;
        Ok(Self { discovery, keys, fetched: now })
    }
}
