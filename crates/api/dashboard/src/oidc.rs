//! Signs users in at the cluster's OpenID Connect issuer. The dashboard's script keeps the verifier
//! in its tab, and hands it in together with the code, so no other site can finish a sign-in.

mod places;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use http::Request;
use http::header::HOST;
use pontoon_apiserver::Objects;
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::resource::{NAMESPACES, SECRETS};
use pontoon_model::status::Status;
use pontoon_oidc::{CodeFlow, CurrentProvider, OidcError, OidcSettings, Provider};
use pontoon_store::Read;
use serde::Deserialize;
use serde_json::{Value, json};

use self::places::Places;
use crate::credentials::random;
use crate::ledger::{Grant, Ledger};
use crate::respond::unauthorized;
use crate::sessions::{Session, Sessions, change, now};

/// The view to which the issuer sends the browser back.
const REDIRECT_PATH: &str = "/ui/signed-in";
/// The Secret in `kube-system` with the client's secret, and its key.
const SECRET: (&str, &str) = ("pontoon-oidc", "client-secret");
/// How long a session lasts. The issuer is not asked about its user again.
const SESSION_SECONDS: u32 = 12 * 3600;
/// How often a manager looks for sessions of former settings.
const INTERVAL: Duration = Duration::from_secs(2);

/// The sign-in at the issuer, on one manager.
pub struct OidcSignIn {
    objects: Objects,
    provider: CurrentProvider,
    places: Places,
}

/// What a tab has when the issuer has sent it back.
#[derive(Deserialize)]
pub(crate) struct Callback {
    code: String,
    state: String,
    verifier: String,
}

/// Where the issuer sends the client of a request back to. It checks that against its own list.
pub(crate) fn redirect_uri<B>(request: &Request<B>) -> String {
    let host = request.uri().authority().map(|authority| authority.as_str());
    let host = host.or_else(|| request.headers().get(HOST)?.to_str().ok()).unwrap_or_default();
    format!("https://{}{REDIRECT_PATH}", host.strip_suffix(":443").unwrap_or(host))
}

impl OidcSignIn {
    /// [`OidcSignIn::run`] must run, too.
    #[must_use]
    pub fn new(objects: Objects) -> Arc<Self> {
        Arc::new(Self { objects, provider: CurrentProvider::default(), places: Places::new() })
    }

    /// Ends the sessions that began with other settings. Never returns.
    pub async fn run(&self, sessions: &Sessions) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            if let Err(status) = self.end_outdated(sessions).await {
                tracing::debug!(status.message, "failed to end the sessions of a former issuer");
            }
        }
    }

    /// The `Issuer` of `types.js`.
    pub(crate) async fn describe(&self) -> Result<Value, Status> {
        let provider = self.provider().await?;
        Ok(provider.map_or_else(|| json!({}), |one| json!({"issuer": one.settings.issuer})))
    }

    /// The `Departure` of `types.js`.
    pub(crate) async fn begin(&self, redirect_uri: &str) -> Result<Value, Status> {
        let provider = &self.provider().await?.ok_or_else(no_issuer)?;
        let verifier = &(random() + &random());
        let url =
            CodeFlow { provider, verifier, redirect_uri }.url(now()).await.map_err(refusal)?;
        Ok(json!({"url": url, "verifier": verifier}))
    }

    /// Begins a session for the user whom the issuer has sent back.
    pub(crate) async fn finish(
        &self,
        sessions: &Sessions,
        Callback { code, state, verifier }: &Callback,
        redirect_uri: &str,
        client: Option<IpAddr>,
    ) -> Result<Session, Status> {
        let provider = &self.provider().await?.ok_or_else(no_issuer)?;
        let busy = || Status::too_many_requests("too many users are signing in; try again", 1);
        let _place = self.places.take(client).await.ok_or_else(busy)?;
        let secret = self.client_secret().await?;
        let flow = CodeFlow { provider, verifier, redirect_uri };
        let user = flow.finish(code, state, secret.as_deref(), now()).await.map_err(refusal)?;
        let grant = Grant { user: user.name, groups: user.groups, lifetime: Some(SESSION_SECONDS) };
        sessions.sign_in_from_issuer(&grant, &provider.settings.fingerprint()).await
    }

    async fn provider(&self) -> Result<Option<Arc<Provider>>, Status> {
        let system = self.objects.get_local(NAMESPACES, None, NAMESPACE_SYSTEM).await;
        Ok(self.provider.get(&system.map_err(|status| unreadable(&status))?.meta.annotations))
    }

    /// `None` for a public client.
    async fn client_secret(&self) -> Result<Option<String>, Status> {
        let (name, key) = SECRET;
        let secret = match self.objects.get_local(SECRETS, Some(NAMESPACE_SYSTEM), name).await {
            Err(status) if status.is_not_found() => return Ok(None),
            found => found.map_err(|status| unreadable(&status))?,
        };
        let secret = secret.typed::<k8s_openapi::api::core::v1::Secret>().ok();
        let text = secret.and_then(|all| String::from_utf8(all.data?.remove(key)?.0).ok());
        let missing = || Status::internal(format!("the Secret {name} has no text in {key}"));
        Ok(Some(text.ok_or_else(missing)?.trim().to_owned()))
    }

    async fn end_outdated(&self, sessions: &Sessions) -> Result<(), Status> {
        let ledger = sessions.ledger(Read::Local).await?;
        if !ledger.has_other_settings(None) {
            return Ok(());
        }
        let local = self.provider().await?.map(|provider| provider.settings.fingerprint());
        if !ledger.has_other_settings(local.as_deref()) {
            return Ok(());
        }
        let system = self.objects.get(NAMESPACES, None, NAMESPACE_SYSTEM).await?;
        let newest = OidcSettings::of(&system.meta.annotations).map(|all| all.fingerprint());
        let end = |ledger: &mut Ledger| {
            ledger.end_other_settings(newest.as_deref());
            Ok(())
        };
        change(self.objects.store(), end).await
    }
}

fn no_issuer() -> Status {
    unauthorized("this cluster has no OpenID Connect issuer")
}

/// Clients that are not signed in get this error and the next, so they name no servers.
fn unreadable(status: &Status) -> Status {
    tracing::debug!(status.message, "failed to read the settings for signing in");
    Status::service_unavailable("the sign-in settings cannot be read right now")
}

fn refusal(error: OidcError) -> Status {
    match error {
        OidcError::Invalid(why) => unauthorized(why),
        OidcError::Issuer(why) => {
            tracing::info!(why, "failed to sign a user in at the OIDC issuer");
            Status::service_unavailable(
                "the OpenID Connect issuer is unavailable; check the manager's log for details",
            )
        }
    }
}

#[cfg(test)]
mod tests;
