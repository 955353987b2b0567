//! The configuration that `pontoon acme enable` stores.

use std::net::Ipv6Addr;
use std::sync::Arc;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use http::Uri;
use http::uri::Authority;
use jiff::Timestamp;
use pontoon_dial::tls::Trust;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};

use crate::budget::PARTS;
use crate::tsig::TsigKey;

/// The directory of the default CA.
pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// The page with its terms.
pub const LETS_ENCRYPT_TERMS: &str = "https://letsencrypt.org/repository/";
/// The new orders that it allows an account in three hours.
const LETS_ENCRYPT_ORDERS: u32 = 300;
/// The URL of Cloudflare's API.
pub const CLOUDFLARE: &str = "https://api.cloudflare.com/client/v4";
const DNS_PORT: u16 = 53;
/// The highest limit of orders. All orders that count are in one Secret.
const ORDER_LIMIT_MAX: u32 = 3000;

/// Which CA certifies the cluster's sites, and how.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Config {
    /// When the CA's terms were accepted. This also tells one configuration from the next.
    pub accepted_at: Timestamp,
    /// The URL of the CA's directory.
    pub server: String,
    pub email: Option<String>,
    /// The certificates (PEM) that verify the server, instead of the machine's roots.
    pub server_roots: Option<String>,
    pub external_account: Option<ExternalAccount>,
    pub profile: Option<String>,
    /// Whether the CA certifies private names, too.
    #[serde(default)]
    pub private_names: bool,
    pub dns: Option<DnsConfig>,
    /// See [`Config::orders_max`].
    pub order_limit: Option<u32>,
    /// `Some` until the CA has accepted these options.
    pub trial: Option<Box<Trial>>,
}

/// What the leader needs to undo `pontoon acme enable`, which may have been interrupted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    /// The last configuration that a CA has accepted.
    pub former: Option<Config>,
}

/// The credentials of an external account binding (EAB).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalAccount {
    pub id: String,
    /// The HMAC key in base64, as the CA shows it.
    pub key: String,
}

/// The DNS server that takes the records of DNS-01 challenges.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DnsConfig {
    /// `HOST` or `HOST:PORT`; for Cloudflare, the URL of its API.
    pub server: String,
    #[serde(flatten)]
    pub login: DnsLogin,
    /// The time that secondary servers get to copy a record.
    pub wait_seconds: u32,
    /// Whether DNS-01 is for all names, and not only for wildcards.
    pub all_names: bool,
}

/// What allows changes of the zone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DnsLogin {
    /// For dynamic updates (RFC 2136).
    Key(TsigKey),
    Cloudflare(CloudflareLogin),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloudflareLogin {
    /// An API token.
    pub token: String,
    /// The certificates (PEM) that verify the API, instead of the machine's roots.
    pub roots: Option<String>,
}

impl DnsConfig {
    fn check(&self) -> Result<(), String> {
        let DnsLogin::Cloudflare(CloudflareLogin { token, .. }) = &self.login else {
            return host_and_port(&self.server).map(drop);
        };
        if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("the file of --cloudflare-token-file must have only the token".to_owned());
        }
        check_url(&self.server)
    }
}

/// Parses `HOST` or `HOST:PORT`.
pub fn host_and_port(server: &str) -> Result<(String, u16), String> {
    if server.parse::<Ipv6Addr>().is_ok() {
        return Ok((server.to_owned(), DNS_PORT));
    }
    let parsed = server.parse::<Authority>().ok().and_then(|authority| {
        let port = if authority.host() == server { DNS_PORT } else { authority.port_u16()? };
        Some((authority.host().to_owned(), port))
    });
    parsed.ok_or_else(|| format!("the DNS server {server:?} is not HOST or HOST:PORT"))
}

fn check_url(server: &str) -> Result<(), String> {
    match server.parse::<Uri>().is_ok_and(|url| url.scheme_str() == Some("https")) {
        true => Ok(()),
        false => Err(format!("the server {server:?} is not an https:// URL")),
    }
}

impl Config {
    /// How many new orders the CA allows in three hours, if it is known to have a limit.
    #[must_use]
    pub fn orders_max(&self) -> Option<u32> {
        self.order_limit.or((self.server == LETS_ENCRYPT).then_some(LETS_ENCRYPT_ORDERS))
    }

    /// This configuration, on trial in place of the stored one.
    #[must_use]
    pub fn replacing(self, stored: Option<Self>) -> Self {
        let former = stored.and_then(Self::last_accepted);
        Self { trial: Some(Box::new(Trial { former })), ..self }
    }

    /// This configuration, or the former one if this is on trial.
    #[must_use]
    pub fn last_accepted(self) -> Option<Self> {
        match self.trial {
            Some(trial) => trial.former,
            None => Some(self),
        }
    }

    /// Checks what can be checked without a server.
    ///
    /// # Errors
    /// What is wrong.
    pub fn check(&self) -> Result<(), String> {
        check_url(&self.server)?;
        if let Some(email) = self.email.as_ref().filter(|email| !email.contains('@')) {
            return Err(format!("{email:?} is not an email address"));
        }
        if self.order_limit.is_some_and(|limit| !(PARTS..=ORDER_LIMIT_MAX).contains(&limit)) {
            return Err(format!("--order-limit must be from {PARTS} to {ORDER_LIMIT_MAX}"));
        }
        self.own_trust()?;
        self.external_account.as_ref().map(ExternalAccount::decoded_key).transpose()?;
        self.dns.as_ref().map_or(Ok(()), DnsConfig::check)
    }

    /// What verifies the server, unless the machine's roots do.
    pub fn own_trust(&self) -> Result<Option<Trust>, String> {
        let Some(pem) = &self.server_roots else { return Ok(None) };
        let certificates: Result<Vec<_>, _> =
            CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        let certificates = certificates.unwrap_or_default();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());
        if roots.is_empty() {
            return Err("the file of --ca-file has no certificate in PEM format".to_owned());
        }
        Ok(Some(Trust::RootsAndServers(Arc::new(roots), certificates)))
    }
}

impl ExternalAccount {
    /// The key's bytes. CAs use both alphabets of base64, with and without padding.
    pub fn decoded_key(&self) -> Result<Vec<u8>, String> {
        let text = self.key.trim_end_matches('=').replace('+', "-").replace('/', "_");
        let key = BASE64_URL_SAFE_NO_PAD.decode(text).ok().filter(|key| !key.is_empty());
        key.ok_or_else(|| "the key of the external account is not in base64".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_that_no_ca_has_accepted_never_come_back() {
        let config = |server: &str| Config { server: server.into(), ..Config::default() };
        for accepted in [None, Some(config("accepted"))] {
            let interrupted = config("interrupted").replacing(accepted.clone());
            assert_eq!(config("refused").replacing(Some(interrupted)).last_accepted(), accepted);
        }
    }

    #[test]
    fn only_lets_encrypt_has_a_limit_of_orders_by_default() {
        let limit = |server: &str, order_limit| {
            Config { server: server.into(), order_limit, ..Config::default() }.orders_max()
        };
        assert_eq!(limit(LETS_ENCRYPT, None), Some(300));
        assert_eq!(limit(LETS_ENCRYPT, Some(900)), Some(900));
        assert_eq!(limit("https://ca.test", None), None);
    }

    #[test]
    fn a_tsig_key_is_stored_as_earlier_versions_read_it() {
        let stored = serde_json::json!({
            "server": "ns.test", "waitSeconds": 30, "allNames": false,
            "key": {"name": "acme", "algorithm": "hmac-sha256", "secret": "a2V5"},
        });
        assert_eq!(serde_json::json!(DnsConfig::deserialize(&stored).unwrap()), stored);
    }

    #[test]
    fn mistakes_are_named() {
        let good = Config { server: "https://ca.test/dir".into(), ..Config::default() };
        assert_eq!(good.check(), Ok(()));
        let account = |key: &str| Some(ExternalAccount { id: "a".into(), key: key.into() });
        assert_eq!(Config { external_account: account("+/8="), ..good.clone() }.check(), Ok(()));
        for (config, word) in [
            (Config { server: "http://ca.test/dir".into(), ..good.clone() }, "https://"),
            (Config { server: "a b".into(), ..good.clone() }, "https://"),
            (Config { email: Some("me".into()), ..good.clone() }, "email"),
            (Config { server_roots: Some("text".into()), ..good.clone() }, "PEM"),
            (Config { external_account: account("?"), ..good.clone() }, "base64"),
            (Config { order_limit: Some(14), ..good.clone() }, "--order-limit"),
        ] {
            assert!(config.check().unwrap_err().contains(word), "{config:?}");
        }
    }
}
