//! The steps of an order. Each can be repeated: it reads the order's status from the CA first.

use std::time::Duration;

use http::header::LINK;
use instant_acme::{
    AuthorizationStatus, ChallengeStatus, ChallengeType, Error, Identifier, NewOrder, OrderStatus,
};
use jiff::Timestamp;
use pontoon_acme_state::failure::{Failure, FailureKind};
use pontoon_acme_state::hosts;
use pontoon_acme_state::state::{Order, later};
use serde_json::Value;

use super::{Client, describe, has_type, identifier};
use crate::dns::DnsUpdater;
use crate::keys;

/// The shortest and the longest pause between two looks at an order, unless the CA asks for more.
const POLL_PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(10));
/// The longest pause that the CA can ask for.
const RETRY_AFTER_MAX: Duration = Duration::from_mins(5);
/// How long the CA may take to validate and to issue.
const PROGRESS_TIMEOUT: Duration = Duration::from_hours(1);
/// The limits of the search for an order in the account's list.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);
const PAGES_MAX: usize = 100;
const ORDERS_MAX: usize = 100;

/// The result of a step.
#[derive(Debug, PartialEq, Eq)]
pub enum Progress {
    /// Store this before the next step.
    Changed(Box<Order>),
    /// The CA is at work.
    Waiting(Duration),
    /// The certificate chain in PEM.
    Issued(String),
}

/// A challenge that the CA was not asked to validate yet.
struct OpenChallenge {
    host: String,
    /// The text of its TXT record, if it needs one.
    text: Option<String>,
}

impl Client {
    /// Places an order that the CA cannot have yet, and returns it with its URL.
    ///
    /// # Errors
    /// When the CA refuses it or does not answer.
    pub async fn place(&self, order: &Order, now: Timestamp) -> Result<Order, Failure> {
        let names: Vec<_> = order.request.hosts.iter().cloned().map(Identifier::Dns).collect();
        let mut replaces = order.replaces.as_deref();
        loop {
            let mut new = NewOrder::new(&names);
            if let Some(profile) = &order.request.profile {
                new = new.profile(profile);
            }
            if let Some(id) = replaces {
                new = new.replaces(identifier(id));
            }
            let error = match with_good_nonce!(self.account.new_order(&new)) {
                Ok(placed) => {
                    return Ok(Order {
                        url: Some(placed.url().into()),
                        since: now,
                        ..order.clone()
                    });
                }
                Err(error) => error,
            };
            let failure = self.failure("order the certificate", &error);
            // The CA may lack ARI, or count the certificate as replaced by an order that failed.
            if failure.kind != FailureKind::Refused || replaces.take().is_none() {
                return Err(failure);
            }
        }
    }

    /// Takes the next step of a stored order.
    ///
    /// # Errors
    /// When the order has failed, or a server does not answer.
    pub async fn advance(&self, order: &Order, now: Timestamp) -> Result<Progress, Failure> {
        let Some(url) = &order.url else {
            // The answer to the first attempt may be lost. CAs without a list of orders, such as
            // Let's Encrypt, answer a second attempt with the same order.
            let placed = match tokio::time::timeout(SEARCH_TIMEOUT, self.find(order)).await {
                Ok(Some(url)) => Order { url: Some(url), since: now, ..order.clone() },
                _ => self.place(order, now).await?,
            };
            return Ok(Progress::Changed(Box::new(placed)));
        };
        let mut remote = self.read(url).await?;
        if remote.state().status == OrderStatus::Ready {
            let request = keys::request(&order.request.hosts, &order.key)?;
            match with_good_nonce!(remote.finalize_csr(&request)) {
                // The request of a former leader may have arrived meanwhile.
                Err(error) if has_type(&error, "orderNotReady") => {}
                result => result.map_err(|error| self.failure("finalize the order", &error))?,
            }
        }
        let status = remote.state().status;
        match status {
            OrderStatus::Pending if !order.is_validating => {
                self.authorize(order, remote, now).await
            }
            OrderStatus::Pending | OrderStatus::Ready | OrderStatus::Processing => {
                self.wait(order, now)
            }
            OrderStatus::Valid => match with_good_nonce!(remote.certificate()) {
                Ok(Some(chain)) => Ok(Progress::Issued(chain)),
                Ok(None) => self.wait(order, now),
                Err(error) => Err(self.failure("download the certificate", &error)),
            },
            OrderStatus::Invalid => Err(why_invalid(remote).await),
        }
    }

    async fn read(&self, url: &str) -> Result<instant_acme::Order, Failure> {
        let remote = with_good_nonce!(self.account.order(url.to_owned()));
        remote.map_err(|error| self.failure("read the order", &error))
    }

    fn wait(&self, order: &Order, now: Timestamp) -> Result<Progress, Failure> {
        let waited = Duration::try_from(now.duration_since(order.since)).unwrap_or_default();
        if waited >= PROGRESS_TIMEOUT {
            return Err(Failure::refused("the CA has not finished the order in an hour"));
        }
        let asked = self.retry_after().unwrap_or_default().min(RETRY_AFTER_MAX);
        Ok(Progress::Waiting((waited / 4).clamp(POLL_PAUSE.0, POLL_PAUSE.1).max(asked)))
    }

    /// Takes the next of three steps: notes the TXT records, publishes them, asks for validation.
    async fn authorize(
        &self,
        order: &Order,
        mut remote: instant_acme::Order,
        now: Timestamp,
    ) -> Result<Progress, Failure> {
        let open = self.open_challenges(order, &mut remote).await?;
        let mut next = order.clone();
        let needs_records = open.iter().any(|challenge| challenge.text.is_some());
        if let Some(dns) = order.dns.as_ref().filter(|_| needs_records)
            && order.records_ready_at.is_none()
        {
            let updater = DnsUpdater::new(dns);
            if order.records.is_empty() {
                for OpenChallenge { host, text } in open {
                    let Some(text) = text else { continue };
                    next.records.push(updater.locate(&host, text).await?);
                }
            } else {
                updater.add(&order.records).await?;
                let wait = Duration::from_secs(dns.wait_seconds.into());
                next.records_ready_at = Some(later(Timestamp::now(), wait));
            }
            return Ok(Progress::Changed(Box::new(next)));
        }
        if let Err(error) = ask_for_validation(order, &mut remote).await {
            let failure = self.failure("start the validation", &error);
            if failure.kind != FailureKind::Refused {
                return Err(failure);
            }
            // A CA refuses a challenge that it has decided since it was read.
            let mut remote = self.read(remote.url()).await?;
            let is_pending = remote.state().status == OrderStatus::Pending;
            if is_pending && self.open_challenges(order, &mut remote).await?.len() == open.len() {
                return Err(failure);
            }
            return self.wait(order, now);
        }
        Ok(Progress::Changed(Box::new(Order { is_validating: true, since: now, ..next })))
    }

    async fn open_challenges(
        &self,
        order: &Order,
        remote: &mut instant_acme::Order,
    ) -> Result<Vec<OpenChallenge>, Failure> {
        let failed = |error: Error| self.failure("read the challenges", &error);
        with_good_nonce!(load_authorizations(remote)).map_err(failed)?;
        let (mut authorizations, mut open) = (remote.authorizations(), Vec::new());
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization.map_err(failed)?;
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            let host = authorization.identifier().to_string();
            if !order.request.hosts.contains(&host) {
                return Err(Failure::refused(format!("the CA asks for {host}, not in the order")));
            }
            let kind = challenge_type(&host, order);
            let uses_dns = kind == ChallengeType::Dns01;
            let Some(challenge) = authorization.challenge(kind) else {
                let name = if uses_dns { "DNS-01" } else { "HTTP-01" };
                return Err(Failure::refused(format!("the CA does not offer {name} for {host}")));
            };
            if challenge.status == ChallengeStatus::Pending {
                let text = uses_dns.then(|| challenge.key_authorization().dns_value());
                open.push(OpenChallenge { host, text });
            }
        }
        Ok(open)
    }

    /// The URL of an unfinished order of the same names in the account's list, if the CA has one.
    async fn find(&self, order: &Order) -> Option<String> {
        let (account, _) = self.document(&order.account).await?;
        let mut page = account["orders"].as_str().map(str::to_owned);
        let mut urls = Vec::new();
        for _ in 0..PAGES_MAX {
            let Some(url) = page else { break };
            let (list, next) = self.document(&url).await?;
            urls.extend(
                list["orders"].as_array()?.iter().filter_map(Value::as_str).map(str::to_owned),
            );
            urls.drain(..urls.len().saturating_sub(ORDERS_MAX));
            page = next;
        }
        while let Some(url) = urls.pop() {
            let Some((found, _)) = self.document(&url).await else { continue };
            if is_unfinished_order_of(&found, order) {
                return Some(url);
            }
        }
        None
    }

    /// Reads any document of the account, and the URL of its next page. The library signs the
    /// request as if it were for an order, and the transport has the answer.
    async fn document(&self, url: &str) -> Option<(Value, Option<String>)> {
        drop(with_good_nonce!(self.account.order(url.to_owned())));
        let answer = self.transport.last_answer().filter(|answer| answer.status.is_success())?;
        let links = answer.headers.get_all(LINK).iter().filter_map(|value| value.to_str().ok());
        let next = links.flat_map(|value| value.split(',')).find_map(|link| {
            let (url, parameters) = link.trim().strip_prefix('<')?.split_once('>')?;
            parameters.contains("next").then(|| url.to_owned())
        });
        Some((serde_json::from_slice(&answer.body).ok()?, next))
    }
}

fn is_unfinished_order_of(found: &Value, order: &Order) -> bool {
    let names = found["identifiers"].as_array().into_iter().flatten();
    let mut names: Vec<&str> = names.filter_map(|name| name["value"].as_str()).collect();
    names.sort_unstable();
    matches!(found["status"].as_str(), Some("pending" | "ready"))
        && names == order.request.hosts
        && order.request.profile.as_deref().is_none_or(|profile| found["profile"] == profile)
}

fn challenge_type(host: &str, order: &Order) -> ChallengeType {
    match hosts::uses_dns(host, order.dns.as_ref()) {
        true => ChallengeType::Dns01,
        false => ChallengeType::Http01,
    }
}

/// Reads the order's authorizations. It keeps them, so that a second call goes on after an error.
async fn load_authorizations(remote: &mut instant_acme::Order) -> Result<(), Error> {
    let mut authorizations = remote.authorizations();
    while let Some(authorization) = authorizations.next().await {
        authorization?;
    }
    Ok(())
}

async fn ask_for_validation(order: &Order, remote: &mut instant_acme::Order) -> Result<(), Error> {
    let mut authorizations = remote.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        let kind = challenge_type(&authorization.identifier().to_string(), order);
        if authorization.status == AuthorizationStatus::Pending
            && let Some(mut challenge) = authorization.challenge(kind)
            && challenge.status == ChallengeStatus::Pending
        {
            with_good_nonce!(challenge.set_ready())?;
        }
    }
    Ok(())
}

/// The error of an invalid order. That of its challenge says most.
async fn why_invalid(mut remote: instant_acme::Order) -> Failure {
    let of_order = remote.state().error.as_ref().map(describe);
    // Without them, the order's own error has to do.
    drop(with_good_nonce!(load_authorizations(&mut remote)));
    let mut authorizations = remote.authorizations();
    while let Some(Ok(authorization)) = authorizations.next().await {
        let mut challenges = authorization.challenges.iter();
        let Some(failed) = challenges.find(|challenge| challenge.error.is_some()) else { continue };
        let advice = match failed.r#type {
            ChallengeType::Dns01 => "all its name servers must have the record within --dns-wait",
            _ => "its addresses must lead to port 80 of nodes",
        };
        let host = authorization.identifier();
        let why = failed.error.as_ref().map(describe).unwrap_or_default();
        return Failure::refused(format!("the CA cannot validate {host} ({advice}): {why}"));
    }
    let why = of_order.unwrap_or_else(|| "it has expired".to_owned());
    Failure::refused(format!("the order has failed: {why}"))
}
