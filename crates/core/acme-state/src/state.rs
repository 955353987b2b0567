//! What is stored between two steps. Each value is JSON in a Secret of the namespace `kube-system`.

use std::time::Duration;

use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::budget::Budget;
use crate::config::{Config, DnsConfig};
use crate::failure::{Failure, FailureKind};
use crate::hosts;

/// The key of the JSON in its Secret.
pub const STATE_KEY: &str = "state.json";
/// An order of this age ends at its next failure of any kind.
const ORDER_AGE_MAX: Duration = Duration::from_hours(24);
/// How often, and at which interval, the removal of TXT records is tried.
const REMOVAL_ATTEMPTS: u32 = 6;
const REMOVAL_INTERVAL: Duration = Duration::from_mins(10);
/// The most orders of a certificate whose TXT records wait for their removal.
const LEFTOVERS_MAX: usize = 8;
/// Longer than any pause, of which the longest is a week of `Retry-After`.
const PAUSE_MAX: Duration = Duration::from_hours(8 * 24);

/// A value that is stored in a Secret.
pub trait Stored: Serialize + DeserializeOwned {
    /// The type of its Secret.
    const TYPE: &'static str;
}

impl Stored for Config {
    const TYPE: &'static str = "pontoon.io/acme-config";
}

impl Stored for Account {
    const TYPE: &'static str = "pontoon.io/acme-account";
}

impl Stored for Budget {
    const TYPE: &'static str = "pontoon.io/acme-budget";
}

impl Stored for Record {
    const TYPE: &'static str = "pontoon.io/acme-order";
}

impl Config {
    /// The name of the configuration's Secret.
    pub const NAME: &'static str = "pontoon-acme";

    /// The name of the Secret with the account at this server.
    #[must_use]
    pub fn account_name(&self) -> String {
        format!("pontoon-acme-account-{:032x}", digest(&self.server))
    }

    /// The name of the Secret with the recent orders at this server.
    #[must_use]
    pub fn budget_name(&self) -> String {
        format!("pontoon-acme-budget-{:032x}", digest(&self.server))
    }
}

/// The account at one CA. Its key is stored before the CA learns of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Account {
    /// PKCS #8 in base64.
    pub key: String,
    /// Empty until the account is registered, as is the thumbprint.
    pub url: String,
    pub thumbprint: String,
    /// The address that the CA has.
    pub email: Option<String>,
    /// The [`Config::accepted_at`] of the last configuration that the CA has accepted.
    pub registered_for: Option<Timestamp>,
    pub backoff: Option<Backoff>,
}

impl Account {
    /// Whether the CA has accepted this configuration.
    #[must_use]
    pub fn is_registered(&self, config: &Config) -> bool {
        self.registered_for == Some(config.accepted_at)
    }

    /// The failures of the registration with this configuration.
    #[must_use]
    pub fn failed(&self, config: &Config) -> Option<&Backoff> {
        self.backoff.as_ref().filter(|backoff| backoff.is_about(config, &[]))
    }
}

/// What a CA is asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    pub server: String,
    /// Sorted.
    pub hosts: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profile: Option<String>,
}

/// Where a certificate comes from. It is an annotation of the certificate's own Secret, so that one
/// write stores both.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issued {
    #[serde(flatten)]
    pub request: Request,
    pub at: Timestamp,
}

/// The TXT record of a challenge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxtRecord {
    pub zone: String,
    pub name: String,
    pub text: String,
}

/// An order that has not ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Order {
    pub request: Request,
    /// The URL of the account.
    pub account: String,
    /// The certificate's key in PEM.
    pub key: String,
    /// The ARI id of the certificate that this one renews.
    pub replaces: Option<String>,
    pub dns: Option<DnsConfig>,
    /// When the order was begun, placed, or its validation was asked for, whichever was last.
    pub since: Timestamp,
    /// `None` until the CA's answer is stored. The CA may have the order all the same.
    pub url: Option<String>,
    /// The TXT records that may be on the DNS server.
    pub records: Vec<TxtRecord>,
    /// When secondary servers have these records; `None` until they are published.
    pub records_ready_at: Option<Timestamp>,
    /// Whether the CA was asked to validate all names.
    pub is_validating: bool,
}

impl Order {
    /// The hosts for which the next step may ask the CA to send HTTP requests.
    #[must_use]
    pub fn hosts_to_check(&self) -> Vec<&str> {
        let is_next = self.url.is_some() && !self.is_validating;
        let hosts = self.request.hosts.iter().map(String::as_str);
        hosts.filter(|host| is_next && !hosts::uses_dns(host, self.dns.as_ref())).collect()
    }
}

/// The failures since the last success.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Backoff {
    /// The configuration and the hosts that have failed. Others are tried at once.
    pub accepted_at: Timestamp,
    pub hosts: Vec<String>,
    pub refusals: u32,
    /// Failures of other kinds since the last refusal.
    pub outages: u32,
    /// The time of the next attempt.
    pub until: Timestamp,
    /// The message of the last failure.
    pub problem: String,
}

impl Backoff {
    /// The back-off after one more failure.
    #[must_use]
    pub fn after(
        earlier: Option<&Self>,
        failure: &Failure,
        config: &Config,
        hosts: &[String],
        now: Timestamp,
    ) -> Self {
        let earlier = earlier.filter(|earlier| earlier.is_about(config, hosts));
        let (refusals, outages) = earlier.map_or((0, 0), |e| (e.refusals, e.outages));
        let (pause, refusals, outages) = match failure.kind {
            FailureKind::Refused => (failure.pause(refusals), refusals.saturating_add(1), 0),
            _ => (failure.pause(outages), refusals, outages.saturating_add(1)),
        };
        Self {
            accepted_at: config.accepted_at,
            hosts: hosts.to_vec(),
            refusals,
            outages,
            until: later(now, pause),
            problem: failure.message.clone(),
        }
    }

    /// Whether the next attempt has to wait.
    #[must_use]
    pub fn lasts(&self, now: Timestamp) -> bool {
        is_awaited(self.until, now)
    }

    pub fn is_about(&self, config: &Config, hosts: &[String]) -> bool {
        self.accepted_at == config.accepted_at && self.hosts == hosts
    }
}

/// When the CA wants a certificate to be renewed (ARI).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewalWindow {
    /// The certificate's ARI id.
    pub certificate: String,
    pub start: Timestamp,
    pub end: Timestamp,
}

/// The TXT records of an order that has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Leftover {
    pub dns: DnsConfig,
    pub records: Vec<TxtRecord>,
    pub attempts: u32,
    pub remove_at: Timestamp,
}

/// The state of the certificate in one Secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Record {
    pub namespace: String,
    pub secret: String,
    pub order: Option<Order>,
    pub backoff: Option<Backoff>,
    pub window: Option<RenewalWindow>,
    pub leftovers: Vec<Leftover>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preview: Option<PreviewUse>,
}

/// The state of a certificate that only a preview has wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PreviewUse {
    Wanted,
    /// The preview has ended, and its branch may return.
    KeptUntil(Timestamp),
}

impl Record {
    /// The name of the Secret with the record of this certificate.
    #[must_use]
    pub fn name(namespace: &str, secret: &str) -> String {
        format!("pontoon-acme-order-{:032x}", digest(&format!("{namespace}/{secret}")))
    }

    /// Whether there is nothing to store.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let has_state = self.order.is_some() || self.backoff.is_some() || self.window.is_some();
        !has_state && self.leftovers.is_empty() && self.preview.is_none()
    }

    /// Notes that a step of the order has failed.
    pub fn fail(&mut self, failure: &Failure, config: &Config, now: Timestamp) {
        let Some(order) = &self.order else { return };
        let hosts = &order.request.hosts;
        self.backoff = Some(Backoff::after(self.backoff.as_ref(), failure, config, hosts, now));
        if failure.kind == FailureKind::Refused || later(order.since, ORDER_AGE_MAX) <= now {
            self.end_order(now);
        }
    }

    /// Forgets the order, but not its TXT records.
    pub fn end_order(&mut self, now: Timestamp) {
        if let Some(Order { dns: Some(dns), records, .. }) = self.order.take()
            && !records.is_empty()
        {
            self.leftovers.truncate(LEFTOVERS_MAX - 1);
            self.leftovers.insert(0, Leftover { dns, records, attempts: 0, remove_at: now });
        }
    }

    /// Notes an attempt to remove the leftover with this index.
    pub fn note_removal(&mut self, index: usize, has_succeeded: bool, now: Timestamp) {
        let Some(leftover) = self.leftovers.get_mut(index) else { return };
        leftover.attempts += 1;
        leftover.remove_at = later(now, REMOVAL_INTERVAL);
        if has_succeeded || leftover.attempts >= REMOVAL_ATTEMPTS {
            self.leftovers.remove(index);
        }
    }
}

/// The time so much later.
pub fn later(time: Timestamp, by: Duration) -> Timestamp {
    time.checked_add(by).unwrap_or(Timestamp::MAX)
}

/// Whether a stored pause lasts. One that ends too late is from a leader whose clock was ahead.
pub fn is_awaited(end: Timestamp, now: Timestamp) -> bool {
    now < end && end <= later(now, PAUSE_MAX)
}

/// The first half of a text's SHA-256.
pub fn digest(text: &str) -> u128 {
    Sha256::digest(text).iter().take(16).fold(0, |sum, byte| (sum << 8) | u128::from(*byte))
}
