//! Decides the next step for one certificate. Pure: the time is an argument.

mod previews;
#[cfg(test)]
mod tests;

use std::time::Duration;

use jiff::Timestamp;
use pontoon_acme_state::budget::{Budget, Purpose};
use pontoon_acme_state::config::Config;
use pontoon_acme_state::hosts::{self, Obstacle};
use pontoon_acme_state::state::{
    Account, Issued, Order, Record, Request, digest, is_awaited, later,
};
use pontoon_model::certificate_problem::{CertificateProblem, CertificateProblemKind};

/// Without ARI, a certificate is renewed when one part in so many of its lifetime is left.
const RENEWAL_SHARE: u32 = 3;
/// ARI cannot put the renewal off beyond this share.
const LATEST_RENEWAL_SHARE: u32 = 5;
/// From this share on, users are warned.
const WARNING_SHARE: u32 = 6;
/// A new certificate is not renewed before it has this age, or a third of its lifetime: a wrong
/// clock or window must not use up the CA's limits.
const AGE_MIN: Duration = Duration::from_hours(1);
/// If a third of its lifetime seemed to be over when it came, the leader's clock is ahead, and the
/// next one would seem as old. It is then kept for one part in so many of its lifetime.
const SUSPECT_AGE_SHARE: u32 = 9;
/// It has no time, since that would change in all waiting Secrets with each order.
const WAITS_FOR_BUDGET: &str = "the order waits for its turn: this namespace or the cluster has \
                                used its share of the orders that the CA allows in 3 hours";
const AWAITS_CERT_MANAGER: &str = "Pontoon no longer renews this certificate, and cert-manager has \
                                   not replaced it yet; see `kubectl describe certificates`";
/// The most hosts whose obstacles are named.
const OBSTACLES_MAX: usize = 3;

/// A certificate whose key is at hand.
#[derive(Clone, Debug)]
pub struct Certificate {
    pub names: Vec<String>,
    /// The name of the CA that signed it.
    pub issuer: String,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    pub is_self_signed: bool,
    /// Its ARI id.
    pub id: Option<String>,
    /// `None` if Pontoon has not ordered it.
    pub issued: Option<Box<Issued>>,
}

/// What is in the place of the Secret.
#[derive(Clone, Debug)]
pub enum SecretState {
    Missing,
    /// A Secret that Pontoon must not change.
    Foreign,
    /// One that it may change.
    Managed {
        certificate: Option<Certificate>,
        problem: Option<CertificateProblem>,
        /// False for one of cert-manager that Pontoon has not written to yet.
        is_labelled: bool,
    },
    /// One that an installed cert-manager has written, and that still has Pontoon's marks.
    Replaced,
}

/// When to ask the CA again for the renewal window of a certificate. It is not stored, so that an
/// unchanged answer causes no write.
#[derive(Clone, Debug)]
pub struct RenewalCheck {
    pub certificate: String,
    pub next_at: Timestamp,
}

/// All that the next step depends on.
#[derive(Clone, Debug)]
pub struct Situation {
    pub now: Timestamp,
    /// The hosts that Ingresses want in the Secret, sorted; `None` if none wants it.
    pub hosts: Option<Vec<String>>,
    /// Hosts whose Ingress asks for an issuer of cert-manager, each with that issuer.
    pub issuers: Vec<(String, String)>,
    /// Whether cert-manager is asked to fill the Secret. Then `hosts` is `None`.
    pub is_left_to_cert_manager: bool,
    /// Whether only previews name the Secret; `None` if nothing that is served does.
    pub is_for_previews: Option<bool>,
    pub secret: SecretState,
    pub record: Record,
    /// `None` until a CA's terms are accepted.
    pub config: Option<Config>,
    pub account: Option<Account>,
    pub renewal_check: Option<RenewalCheck>,
    pub budget: Budget,
}

/// What to do next. After each step but `Wait`, plan again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing until this time, or until something changes.
    Wait(Option<Timestamp>),
    /// Put a self-signed certificate into the Secret, with this problem.
    SelfSign(Option<CertificateProblem>),
    SetProblem(Option<CertificateProblem>),
    DeleteSecret,
    /// Remove Pontoon's label and annotations from the Secret.
    Release,
    /// Store this record, or delete it if it is empty.
    Store(Box<Record>),
    /// Remove the TXT records of the leftover with this index.
    RemoveRecords(usize),
    /// Store [`Situation::budget_with`] this order. Give it a key, store it, and place it.
    Begin(Box<Order>),
    /// Take the next step of the stored order.
    Advance,
    /// Ask the CA when to renew the certificate with this ARI id.
    CheckRenewal(String),
}

/// The next step.
#[must_use]
pub fn plan(situation: &Situation) -> Step {
    let Situation { now, record, .. } = situation;
    let hosts = situation.wanted_hosts();
    let request = hosts.and_then(|hosts| situation.request(hosts));
    let due = request.as_ref().filter(|request| situation.due_at(request) <= *now);
    if let Some(step) = situation.secret_step(due) {
        return step;
    }
    let tidy = situation.tidy_record(due);
    if tidy != *record {
        return Step::Store(Box::new(tidy));
    }
    // An order in progress may use the same records as an earlier one.
    let leftover = record.leftovers.iter().position(|leftover| leftover.remove_at <= *now);
    if let Some(index) = leftover.filter(|_| record.order.is_none()) {
        return Step::RemoveRecords(index);
    }
    let step = request.as_ref().and_then(|request| situation.ca_step(request, due.is_some()));
    step.unwrap_or_else(|| Step::Wait(situation.next_time(request.as_ref())))
}

impl Certificate {
    fn lifetime(&self) -> Duration {
        Duration::try_from(self.not_after.duration_since(self.not_before)).unwrap_or_default()
    }

    /// The time when one part in `share` of the lifetime is left.
    fn with_left(&self, share: u32) -> Timestamp {
        later(self.not_before, self.lifetime() - self.lifetime() / share)
    }

    /// The time before which it is not renewed, even if it seems to have expired.
    fn kept_until(&self, issued: &Issued, now: Timestamp) -> Timestamp {
        // The clock was ahead then, or is behind now.
        if issued.at > later(now, AGE_MIN) {
            return Timestamp::MIN;
        }
        let third = self.lifetime() / 3;
        let mut age = AGE_MIN.min(third);
        if issued.at > later(self.not_before, third) {
            age = age.max(self.lifetime() / SUSPECT_AGE_SHARE);
        }
        later(issued.at, age)
    }
}

impl Situation {
    /// The certificate in the Secret, valid or not.
    #[must_use]
    pub fn certificate(&self) -> Option<&Certificate> {
        match &self.secret {
            SecretState::Managed { certificate, .. } => certificate.as_ref(),
            SecretState::Missing | SecretState::Foreign | SecretState::Replaced => None,
        }
    }

    /// Whether the Secret has a CA's certificate that has expired by the leader's clock.
    #[must_use]
    pub fn seems_expired(&self) -> bool {
        self.ca_certificate().is_some_and(|certificate| certificate.not_after <= self.now)
    }

    /// The end of a wanted certificate from a CA, if it should have been renewed by now. It may
    /// have passed.
    #[must_use]
    pub fn near_expiry(&self) -> Option<Timestamp> {
        let certificate = self.wanted_hosts().and(self.ca_certificate())?;
        (certificate.with_left(WARNING_SHARE) <= self.now).then_some(certificate.not_after)
    }

    /// The budget after an order for this request has begun; `None` if the CA has no limit.
    #[must_use]
    pub fn budget_with(&self, request: &Request) -> Option<Budget> {
        self.config.as_ref()?.orders_max()?;
        let mut budget = self.budget.with(&self.record.namespace, self.purpose(request), self.now);
        if self.is_new_preview(request) {
            budget.add_preview(&request.hosts, self.now);
        }
        Some(budget)
    }

    /// Until when the budget has no room for an order for this request.
    fn exhausted_until(&self, request: &Request) -> Option<Timestamp> {
        let (limit, purpose) = (self.config.as_ref()?.orders_max()?, self.purpose(request));
        // Previews leave half of each share to production.
        let limit = if self.is_of_preview() { limit / 2 } else { limit };
        let until = self.budget.exhausted_until(limit, &self.record.namespace, purpose, self.now);
        until.max(self.closed_to_preview_until(request))
    }

    fn purpose(&self, request: &Request) -> Purpose {
        let is_renewal = self.ca_certificate().is_some_and(|old| {
            old.issued.as_ref().is_none_or(|issued| issued.request.server == request.server)
                && request.hosts.iter().all(|host| hosts::covers(&old.names, host))
        });
        let was_refused = self.record.backoff.as_ref().is_some_and(|b| b.refusals > 0);
        match (is_renewal, was_refused) {
            (false, _) => Purpose::New,
            (true, false) => Purpose::Renewal,
            (true, true) => Purpose::RefusedRenewal,
        }
    }

    fn wanted_hosts(&self) -> Option<&[String]> {
        self.hosts.as_deref().filter(|_| !matches!(self.secret, SecretState::Foreign))
    }

    fn ca_certificate(&self) -> Option<&Certificate> {
        self.certificate().filter(|certificate| !certificate.is_self_signed)
    }

    fn valid_ca_certificate(&self) -> Option<&Certificate> {
        self.ca_certificate().filter(|certificate| self.now < certificate.not_after)
    }

    /// Why the CA isn't asked to certify a host.
    fn obstacle<'s>(&'s self, host: &'s str) -> Option<Obstacle<'s>> {
        hosts::obstacle(host, self.config.as_ref()).or_else(|| {
            let is_unknown = |issuer: &str| !hosts::is_public_ca(issuer);
            let (_, issuer) =
                self.issuers.iter().find(|(own, it)| own == host && is_unknown(it))?;
            (!self.may_disclose(host)).then_some(Obstacle::UnknownIssuer { host, issuer })
        })
    }

    /// Whether a host that was meant for another issuer may be sent to the CA: the owner trusts it
    /// with private names, or an ACME server already knows the host.
    fn may_disclose(&self, host: &str) -> bool {
        let is_disclosed = |old: &Certificate| {
            (old.issued.is_some() || hosts::is_public_ca(&old.issuer))
                && old.names.iter().any(|name| name == host)
        };
        self.config.as_ref().is_some_and(|config| config.private_names)
            || self.ca_certificate().is_some_and(is_disclosed)
    }

    /// What the CA should certify: those of the hosts that it can.
    fn request(&self, hosts: &[String]) -> Option<Request> {
        let config = self.config.as_ref()?;
        let possible = hosts.iter().filter(|host| self.obstacle(host).is_none());
        let hosts: Vec<String> = possible.cloned().collect();
        let (server, profile) = (config.server.clone(), config.profile.clone());
        (!hosts.is_empty()).then_some(Request { server, hosts, profile })
    }

    /// When to order a certificate for this request.
    fn due_at(&self, request: &Request) -> Timestamp {
        let Some(certificate) = self.ca_certificate() else { return Timestamp::MIN };
        let by_lifetime = certificate.with_left(RENEWAL_SHARE);
        let Some(issued) = &certificate.issued else {
            let covers = request.hosts.iter().all(|host| hosts::covers(&certificate.names, host));
            return if covers { by_lifetime } else { Timestamp::MIN };
        };
        // Do not reissue for removed hosts: they may come back, and the CA limits orders.
        let Request { server, hosts, profile } = &issued.request;
        if (server, profile) != (&request.server, &request.profile)
            || !request.hosts.iter().all(|host| hosts.contains(host))
        {
            return Timestamp::MIN;
        }
        let latest = certificate.with_left(LATEST_RENEWAL_SHARE);
        let earliest = certificate.kept_until(issued, self.now);
        self.suggested_renewal().map_or(by_lifetime, |at| at.min(latest)).max(earliest)
    }

    /// A time in the CA's window: any, so that its load is spread, but the same on each leader.
    fn suggested_renewal(&self) -> Option<Timestamp> {
        let id = self.certificate()?.id.as_ref()?;
        let window = self.record.window.as_ref().filter(|window| window.certificate == *id)?;
        let length = Duration::try_from(window.end.duration_since(window.start)).ok()?;
        let thousandths = u32::try_from(digest(id) % 1000).ok()?;
        Some(later(window.start, length / 1000 * thousandths))
    }

    /// What the Secret itself needs, if anything.
    fn secret_step(&self, due: Option<&Request>) -> Option<Step> {
        if let Some(step) = self.handover_step() {
            return Some(step);
        }
        let Some(hosts) = self.wanted_hosts() else {
            // A CA's certificate stays: the Ingress may come back, and the CA limits orders.
            let is_ours = matches!(self.secret, SecretState::Managed { is_labelled: true, .. });
            let is_useful = self.valid_ca_certificate().is_some()
                && self.kept_after_preview().is_none_or(|until| self.now < until);
            return (is_ours && !is_useful).then_some(Step::DeleteSecret);
        };
        let problem = self.problem(hosts, due);
        let is_good_self_signed = |certificate: &Certificate| {
            certificate.is_self_signed
                && certificate.not_before <= self.now
                && self.now < certificate.with_left(RENEWAL_SHARE)
                && hosts.iter().all(|host| hosts::covers(&certificate.names, host))
        };
        // One from a CA stays even after its end: the clock may be wrong, and clients would refuse
        // a self-signed one, too.
        if self.ca_certificate().is_none() && !self.certificate().is_some_and(is_good_self_signed) {
            return Some(Step::SelfSign(problem));
        }
        let is_current =
            matches!(&self.secret, SecretState::Managed { problem: old, .. } if *old == problem);
        (!is_current).then_some(Step::SetProblem(problem))
    }

    /// What a Secret needs that passes to cert-manager. A CA's certificate serves until then. Any
    /// other is deleted as unwanted: cert-manager might keep it, or stop at its key.
    fn handover_step(&self) -> Option<Step> {
        match &self.secret {
            SecretState::Replaced => Some(Step::Release),
            SecretState::Managed { problem, .. } if self.is_left_to_cert_manager => {
                let kind = CertificateProblemKind::AwaitsCertManager;
                let is_news = problem.as_ref().is_none_or(|old| old.kind != kind);
                let text = AWAITS_CERT_MANAGER.to_owned();
                let step = Step::SetProblem(Some(CertificateProblem { kind, text }));
                (is_news && self.valid_ca_certificate().is_some()).then_some(step)
            }
            _ => None,
        }
    }

    /// Why the Secret lacks a certificate from the CA for some host, or gets no new one.
    fn problem(&self, hosts: &[String], due: Option<&Request>) -> Option<CertificateProblem> {
        let config = self.config.as_ref();
        let failure = config.zip(due).and_then(|(config, request)| {
            let of_order = self.record.backoff.as_ref();
            let of_order = of_order.filter(|backoff| backoff.is_about(config, &request.hosts));
            self.account.as_ref().and_then(|account| account.failed(config)).or(of_order)
        });
        let mut obstacles: Vec<_> = hosts.iter().filter_map(|host| self.obstacle(host)).collect();
        obstacles.sort();
        obstacles.dedup();
        let waiting = due.filter(|request| self.waits_for_budget(request));
        let of_order = failure.map(|backoff| backoff.problem.clone());
        let of_order = of_order.or(waiting
            .map(|request| self.why_preview_waits(request).unwrap_or(WAITS_FOR_BUDGET.to_owned())));
        let expiry = self.ca_certificate().filter(|c| c.not_after <= self.now).map(|c| {
            format!(
                "the certificate has expired at {}, if the leader's clock is right",
                c.not_after
            )
        });

        let only_by_choice = expiry.is_none() && obstacles.iter().all(Obstacle::is_chosen);
        let kind = match (failure, waiting) {
            (None, Some(_)) => CertificateProblemKind::AwaitsBudget,
            (None, None) if only_by_choice => CertificateProblemKind::NotRequested,
            _ => CertificateProblemKind::NotIssued,
        };

        let obstacles = obstacles.iter().take(OBSTACLES_MAX).map(Obstacle::to_string);
        let texts = Vec::from_iter(expiry.into_iter().chain(of_order).chain(obstacles));
        (!texts.is_empty()).then(|| CertificateProblem { kind, text: texts.join("; ") })
    }

    /// Once true, this holds until the order begins: another one may take the room in the budget.
    fn waits_for_budget(&self, request: &Request) -> bool {
        let has_waited = matches!(&self.secret, SecretState::Managed { problem: Some(old), .. }
            if old.kind == CertificateProblemKind::AwaitsBudget);
        self.record.order.is_none() && (has_waited || self.exhausted_until(request).is_some())
    }

    /// The record without what no longer applies.
    fn tidy_record(&self, due: Option<&Request>) -> Record {
        let mut record = self.record.clone();
        let due = self.config.as_ref().zip(due);
        let is_needed = |order: &Order| {
            let is_of_account = self.account.as_ref().is_some_and(|a| a.url == order.account);
            let is_for = |(config, request): (&Config, &Request)| {
                order.request == *request && order.dns == config.dns
            };
            is_of_account && due.is_some_and(is_for)
        };
        if !record.order.as_ref().is_none_or(is_needed) {
            record.end_order(self.now);
        }
        let is_wanted = self.wanted_hosts().is_some();
        record.backoff = record.backoff.take().filter(|backoff| match due {
            Some((config, request)) => backoff.is_about(config, &request.hosts),
            // Deleting the Ingress and creating it again does not end a back-off.
            None => !is_wanted && backoff.lasts(self.now),
        });
        let id = self.certificate().and_then(|certificate| certificate.id.as_ref());
        record.window = record.window.take().filter(|window| Some(&window.certificate) == id);
        record.preview = self.preview_use();
        record
    }

    /// What to ask of the CA now, if anything.
    fn ca_step(&self, request: &Request, is_due: bool) -> Option<Step> {
        let config = self.config.as_ref()?;
        let account = self.account.as_ref().filter(|account| account.is_registered(config))?;
        let certificate = self.valid_ca_certificate();
        let renewed =
            certificate.filter(|c| c.issued.as_ref().is_some_and(|i| i.request == *request));
        let id = renewed.and_then(|certificate| certificate.id.clone());
        if !is_due {
            let id = id?;
            let is_fresh =
                |check: &RenewalCheck| check.certificate == id && self.now < check.next_at;
            let is_checked = self.renewal_check.as_ref().is_some_and(is_fresh);
            return (!is_checked).then_some(Step::CheckRenewal(id));
        }
        if self.record.backoff.as_ref().is_some_and(|backoff| backoff.lasts(self.now)) {
            return None;
        }
        match &self.record.order {
            Some(order) if order.records_ready_at.is_some_and(|at| is_awaited(at, self.now)) => {
                None
            }
            Some(_) => Some(Step::Advance),
            None if self.exhausted_until(request).is_some() => None,
            None => Some(Step::Begin(Box::new(Order {
                request: request.clone(),
                account: account.url.clone(),
                replaces: id,
                dns: config.dns.clone(),
                since: self.now,
                ..Order::default()
            }))),
        }
    }

    /// The next time at which the plan may differ.
    fn next_time(&self, request: Option<&Request>) -> Option<Timestamp> {
        let record = &self.record;
        let of_certificate = self.certificate().into_iter().flat_map(|certificate| {
            let [renewal, warning] =
                [RENEWAL_SHARE, WARNING_SHARE].map(|share| certificate.with_left(share));
            [renewal, warning, certificate.not_after]
        });
        let due = request.filter(|request| self.due_at(request) <= self.now);
        let others = [
            request.map(|request| self.due_at(request)),
            due.and_then(|request| self.exhausted_until(request)),
            record.backoff.as_ref().map(|backoff| backoff.until),
            record.order.as_ref().and_then(|order| order.records_ready_at),
            self.renewal_check.as_ref().map(|check| check.next_at),
            self.kept_after_preview(),
        ];
        let removals = record.leftovers.iter().map(|leftover| leftover.remove_at);
        let times = of_certificate.chain(others.into_iter().flatten()).chain(removals);
        times.filter(|time| self.now < *time).min()
    }
}
