//! The ACME client: accounts and renewal information. `client/orders.rs` has the orders.

/// Repeats a request while the server rejects its nonce; the library gives up after three times.
macro_rules! with_good_nonce {
    ($request:expr) => {{
        let mut attempts = 1..$crate::client::NONCE_ATTEMPTS;
        loop {
            match $request.await {
                Err(error)
                    if $crate::client::has_type(&error, "badNonce")
                        && attempts.next().is_some() => {}
                result => break result,
            }
        }
    }};
}

mod orders;
#[cfg(test)]
mod tests;

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use http::StatusCode;
use instant_acme::{
    AccountBuilder, CertificateIdentifier, Error, ExternalAccountKey, Key, NewAccount, Problem,
};
use jiff::Timestamp;
use pontoon_acme_state::config::Config;
use pontoon_acme_state::failure::{Failure, FailureKind};
use pontoon_acme_state::state::{Account, RenewalWindow};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::dns::DnsUpdater;
use crate::transport::Transport;
pub use orders::Progress;

/// How often a request is given to the library while its nonce is rejected.
const NONCE_ATTEMPTS: u32 = 10;
/// How often the CA is asked for a renewal window, unless it wants that more often.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_hours(12);
const RENEWAL_CHECK_INTERVAL_MIN: Duration = Duration::from_hours(1);

/// A client with a registered account, for one step.
pub struct Client {
    transport: Transport,
    account: instant_acme::Account,
}

/// Registers an account, or finds the one that has its key, and returns what to store.
///
/// # Errors
/// When the CA refuses the account, or lacks the profile.
pub async fn register(config: &Config, stored: &Account) -> Result<Account, Failure> {
    let transport = Transport::new(config).await?;
    // Once the options are accepted, a bad token must not stop the orders by HTTP-01.
    if let Some(dns) = config.dns.as_ref().filter(|_| config.trial.is_some()) {
        DnsUpdater::new(dns).check_login().await?;
    }
    check_profile(&transport, config, stored).await?;
    let failed = |error: Error| failure(&transport, "register the account", &error);
    let contact = config.email.as_ref().map(|email| format!("mailto:{email}"));
    let contacts = Vec::from_iter(contact.as_deref());
    let pkcs8 = account_key(stored)?;
    let key = || {
        let key = Key::from_pkcs8_der(pkcs8.clone_key()).map_err(failed)?;
        Ok::<_, Failure>((key, PrivateKeyDer::Pkcs8(pkcs8.clone_key())))
    };
    let server = || config.server.clone();
    let mut email = stored.email.clone();
    let registered = match &config.external_account {
        None => with_good_nonce!(builder(&transport).create_from_key(key()?, server())),
        Some(external) => match with_good_nonce!(builder(&transport).from_key(key()?, server())) {
            // The library binds only a key of its own to an external account.
            Err(error) if has_type(&error, "accountDoesNotExist") => {
                let secret = external.decoded_key().map_err(Failure::refused)?;
                let binding = ExternalAccountKey::new(external.id.clone(), &secret);
                let new = NewAccount {
                    contact: &contacts,
                    terms_of_service_agreed: true,
                    only_return_existing: false,
                };
                email.clone_from(&config.email);
                with_good_nonce!(builder(&transport).create(&new, server(), Some(&binding)))
            }
            found => found,
        },
    };
    let (account, credentials) = registered.map_err(failed)?;
    if email != config.email {
        with_good_nonce!(account.update_contacts(&contacts)).map_err(failed)?;
    }
    Ok(Account {
        key: BASE64_STANDARD.encode(credentials.private_key().secret_pkcs8_der()),
        url: account.id().to_owned(),
        thumbprint: account.key_thumbprint().to_owned(),
        email: config.email.clone(),
        registered_for: Some(config.accepted_at),
        backoff: None,
    })
}

impl Client {
    /// Reads the CA's directory.
    ///
    /// # Errors
    /// When the CA does not answer.
    pub async fn connect(config: &Config, account: &Account) -> Result<Self, Failure> {
        let transport = Transport::new(config).await?;
        let (url, server) = (account.url.clone(), config.server.clone());
        let account = builder(&transport).from_parts(url, account_key(account)?, server).await;
        let account = account.map_err(|error| failure(&transport, "reach the CA", &error))?;
        Ok(Self { transport, account })
    }

    /// The CA's window for the renewal of a certificate, if it has ARI, and when to ask again.
    ///
    /// # Errors
    /// When the CA does not answer, or does not know the certificate.
    pub async fn renewal_window(
        &self,
        certificate: &str,
    ) -> Result<(Option<RenewalWindow>, Duration), Failure> {
        let window = match self.account.renewal_info(&identifier(certificate)).await {
            Ok((info, _)) => info.suggested_window,
            Err(Error::Unsupported(_)) => return Ok((None, RENEWAL_CHECK_INTERVAL)),
            Err(error) => return Err(self.failure("ask when to renew", &error)),
        };
        let [start, end] = [window.start, window.end]
            .map(|time| Timestamp::from_second(time.unix_timestamp()).ok());
        let Some((start, end)) = start.zip(end).filter(|(start, end)| start <= end) else {
            return Err(Failure::refused("the CA's renewal window ends before it starts"));
        };
        let pause = self.retry_after().unwrap_or(RENEWAL_CHECK_INTERVAL);
        let pause = pause.clamp(RENEWAL_CHECK_INTERVAL_MIN, RENEWAL_CHECK_INTERVAL);
        Ok((Some(RenewalWindow { certificate: certificate.to_owned(), start, end }), pause))
    }

    fn retry_after(&self) -> Option<Duration> {
        self.transport.last_answer()?.retry_after
    }

    fn failure(&self, action: &str, error: &Error) -> Failure {
        failure(&self.transport, action, error)
    }
}

/// Fails if the CA's directory lacks the configured profile.
async fn check_profile(
    transport: &Transport,
    config: &Config,
    stored: &Account,
) -> Result<(), Failure> {
    let Some(profile) = &config.profile else { return Ok(()) };
    let (key, server) = (account_key(stored)?, config.server.clone());
    let account = builder(transport).from_parts(String::new(), key, server).await;
    let account = account.map_err(|error| failure(transport, "reach the CA", &error))?;
    let mut offered: Vec<&str> = account.profiles().map(|profile| profile.name).collect();
    if offered.contains(&profile.as_str()) {
        return Ok(());
    }
    offered.sort_unstable();
    let offered = if offered.is_empty() { "none".to_owned() } else { offered.join(", ") };
    Err(Failure::refused(format!("the CA has no profile {profile:?}; it offers {offered}")))
}

fn builder(transport: &Transport) -> AccountBuilder {
    instant_acme::Account::builder_with_http(Box::new(transport.clone()))
}

fn account_key(account: &Account) -> Result<PrivatePkcs8KeyDer<'static>, Failure> {
    let key = BASE64_STANDARD.decode(&account.key);
    key.map(PrivatePkcs8KeyDer::from).map_err(|_| Failure::refused("the account's key is damaged"))
}

/// Parses the ARI id of a certificate.
fn identifier(id: &str) -> CertificateIdentifier<'_> {
    let (issuer, serial) = id.split_once('.').unwrap_or_default();
    CertificateIdentifier { authority_key_identifier: issuer.into(), serial: serial.into() }
}

/// Whether this is the CA's error with this name.
fn has_type(error: &Error, name: &str) -> bool {
    matches!(error, Error::Api(problem) if type_of(problem) == name)
}

fn type_of(problem: &Problem) -> &str {
    problem.r#type.as_deref().unwrap_or_default().rsplit(':').next().unwrap_or_default()
}

/// The CA's own words.
fn describe(problem: &Problem) -> String {
    let details = problem.subproblems.iter().map(|part| &part.detail);
    let details: Vec<&str> =
        [&problem.detail].into_iter().chain(details).filter_map(Option::as_deref).collect();
    format!("{} ({})", details.join(": "), type_of(problem))
}

/// What an error of the last request means.
fn failure(transport: &Transport, action: &str, error: &Error) -> Failure {
    let answer = transport.last_answer();
    let status = answer.as_ref().map(|answer| answer.status);
    let kind = match status {
        Some(StatusCode::TOO_MANY_REQUESTS) => FailureKind::RateLimited,
        _ if has_type(error, "rateLimited") => FailureKind::RateLimited,
        _ if has_type(error, "badNonce") => FailureKind::Unavailable,
        Some(status) if status.is_server_error() => FailureKind::Unavailable,
        Some(status) if status.is_client_error() => FailureKind::Refused,
        _ if matches!(error, Error::Api(_) | Error::Unsupported(_)) => FailureKind::Refused,
        _ => FailureKind::Unavailable,
    };
    let why = match (error, status) {
        (Error::Api(problem), _) if type_of(problem) == "accountDoesNotExist" => {
            format!("{}; run `pontoon acme enable` again", describe(problem))
        }
        (Error::Api(problem), _) => describe(problem),
        (Error::Json(_), Some(status)) => format!("the server's answer ({status}) is not ACME"),
        _ => error.to_string(),
    };
    let retry_after = answer.and_then(|answer| answer.retry_after);
    Failure { retry_after, ..Failure::new(kind, &format!("cannot {action}: {why}")) }
}
