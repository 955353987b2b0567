//! Carries out the steps that `pontoon_acme::plan` decides for one certificate.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, ObjectReference};
use parking_lot::{Mutex, MutexGuard};
use pontoon_acme::{
    Account, Client, Config, DnsUpdater, Failure, Issued, Order, Progress, Record, RenewalCheck,
    SecretState, Situation, Step, new_certificate_key, plan, self_signed, wait_for_answers,
};
use pontoon_cache::Key;
use pontoon_cache::operators::CERT_MANAGER;
use pontoon_controllers::EventType;
use pontoon_controllers::ingress::{
    is_for_previews, is_left_to_cert_manager, serving_nodes, wanted_certificate,
};
use pontoon_model::certificate_problem::CertificateProblem;
use pontoon_model::status::Status;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::notices::Notices;
use super::secrets::{Slot, inspect_chain};
use crate::leader::context::Leader;

/// The most steps at the same time that only write, and that talk to other servers. Each kind has
/// its own turns, so that a slow CA delays no self-signed certificate.
const LOCAL_STEPS_MAX: usize = 8;
const REMOTE_STEPS_MAX: usize = 4;
/// How long, and for how many nodes at most, a validation waits for the nodes' answers.
const SELF_CHECK_TIMEOUT: Duration = Duration::from_secs(10);
const CHECKED_NODES_MAX: usize = 32;
const HTTP_PORT: u16 = 80;
/// The pause after the CA did not say when to renew.
const RENEWAL_CHECK_RETRY: Duration = Duration::from_hours(1);
/// A write leads to the next step at once, as any change does. This is for a step without one.
const AFTER_STEP: Duration = Duration::from_secs(1);
/// How long cert-manager may take to make a Certificate for an Ingress.
const CERT_MANAGER_HEAD_START: Duration = Duration::from_secs(20);
/// How often a lasting problem is reported: a little more often than events expire.
const WARNING_INTERVAL: Duration = Duration::from_mins(55);

/// What the steps of all certificates share in one term.
pub(super) struct Certifier {
    pub leader: Leader,
    notices: Notices,
    local_turns: Semaphore,
    remote_turns: Semaphore,
    renewal_checks: Mutex<HashMap<Key, RenewalCheck>>,
    /// Since when Secrets are missing that cert-manager may claim.
    contested: Mutex<HashMap<Key, Instant>>,
}

/// One certificate, as it was read for a step.
struct Case {
    situation: Situation,
    ingress: Option<ObjectReference>,
    /// Whether the Secret is missing, and cert-manager may be about to claim it.
    is_contested: bool,
    secret: Slot,
    record: Slot,
    /// `None` if the CA has no limit of orders.
    budget: Option<Slot>,
}

impl Certifier {
    pub(super) fn new(leader: Leader) -> Self {
        Self {
            notices: Notices::new(leader.recorder.clone()),
            leader,
            local_turns: Semaphore::new(LOCAL_STEPS_MAX),
            remote_turns: Semaphore::new(REMOTE_STEPS_MAX),
            renewal_checks: Mutex::default(),
            contested: Mutex::default(),
        }
    }

    /// Takes one step. Returns after which time to take the next one without a change.
    pub(super) async fn reconcile(&self, key: &Key) -> Result<Option<Duration>, Status> {
        let mut turn = self.local_turns.acquire().await;
        let mut case = self.read(key);
        if let Some(pause) = self.head_start(&case) {
            return Ok(Some(pause));
        }

        let mut step = plan(&case.situation);
        self.warn_of_state(&case);
        if is_remote(&step) {
            drop(turn);
            turn = self.remote_turns.acquire().await;
            // The wait may have been long.
            case = self.read(key);
            step = plan(&case.situation);
        }
        let outcome = self.execute(&mut case, step).await;
        drop(turn);
        let is_race = |status: &Status| {
            status.is_conflict() || status.is_already_exists() || status.is_not_found()
        };
        if let Err(status) = &outcome
            && !is_race(status)
            && self.notices.is_due(key, "CertificateNotStored", WARNING_INTERVAL)
        {
            let message = format!("cannot store the certificate {}: {}", key.name, status.message);
            self.warn(&case, "CertificateNotStored", message);
        }
        outcome
    }

    /// How much longer cert-manager has to claim a Secret before the cluster creates it.
    fn head_start(&self, case: &Case) -> Option<Duration> {
        let mut contested = self.contested.lock();
        if !case.is_contested {
            contested.remove(&case.secret.key);
            return None;
        }
        let since = contested.entry(case.secret.key.clone()).or_insert_with(Instant::now);
        CERT_MANAGER_HEAD_START.checked_sub(since.elapsed())
    }

    fn read(&self, key: &Key) -> Case {
        let cache = self.leader.view.read();
        let wanted = wanted_certificate(&cache, key);
        let secret = Slot::read(&cache, key.clone());
        let record = Slot::of_system(&cache, &Record::name(key.namespace(), &key.name));
        let config = Slot::of_system(&cache, Config::NAME).state::<Config>();
        let account = config.as_ref().map(|config| Slot::of_system(&cache, &config.account_name()));
        let limited = config.as_ref().filter(|config| config.orders_max().is_some());
        let budget = limited.map(|config| Slot::of_system(&cache, &config.budget_name()));
        let has_cert_manager = CERT_MANAGER.is_in_charge(&cache);
        let is_left_to_cert_manager = is_left_to_cert_manager(&cache, key);
        let is_for_previews = is_for_previews(&cache, key);
        drop(cache);
        let state = secret.certificate(has_cert_manager);
        let is_contested = matches!(state, SecretState::Missing)
            && wanted.as_ref().is_some_and(|wanted| wanted.is_contested);
        let issuers = wanted.as_ref().map(|wanted| wanted.issuers.clone()).unwrap_or_default();
        let (hosts, ingress) = wanted.map(|wanted| (wanted.hosts, wanted.ingress)).unzip();
        if hosts.is_none() {
            self.renewal_checks().remove(key);
            self.notices.forget(key);
        }
        let (namespace, name) = (key.namespace().to_owned(), key.name.clone());
        let situation = Situation {
            now: Timestamp::now(),
            hosts,
            issuers,
            is_left_to_cert_manager,
            is_for_previews,
            secret: state,
            record: Record { namespace, secret: name, ..record.state().unwrap_or_default() },
            config,
            account: account.and_then(|account| account.state()),
            renewal_check: self.renewal_checks().get(key).cloned(),
            budget: budget.as_ref().and_then(Slot::state).unwrap_or_default(),
        };
        Case { situation, ingress, is_contested, secret, record, budget }
    }

    async fn execute(&self, case: &mut Case, step: Step) -> Result<Option<Duration>, Status> {
        let leader = &self.leader;
        match step {
            Step::Wait(until) => {
                let pause = until.map(|until| until.duration_since(Timestamp::now()));
                return Ok(pause.map(|pause| Duration::try_from(pause).unwrap_or_default()));
            }
            Step::SelfSign(problem) => self.self_sign(case, problem.as_ref()).await?,
            Step::SetProblem(problem) => case.secret.set_problem(leader, problem.as_ref()).await?,
            // The certificate may only seem to have expired.
            Step::DeleteSecret
                if case.situation.seems_expired() && pontoon_clock::skipped().is_some() =>
            {
                return Ok(Some(Duration::from_hours(1)));
            }
            Step::DeleteSecret => case.secret.delete(leader).await?,
            Step::Release => case.secret.release(leader).await?,
            Step::Store(record) => self.store(case, *record).await?,
            Step::RemoveRecords(index) => self.remove_records(case, index).await?,
            Step::Begin(order) => return self.begin(case, *order).await,
            Step::Advance => return self.advance(case).await,
            Step::CheckRenewal(id) => self.check_renewal(case, id).await?,
        }
        Ok(Some(AFTER_STEP))
    }

    async fn store(&self, case: &mut Case, record: Record) -> Result<(), Status> {
        match record.is_empty() {
            true => case.record.delete(&self.leader).await?,
            false => case.record.store(&self.leader, &record).await?,
        }
        case.situation.record = record;
        Ok(())
    }

    async fn store_order(&self, case: &mut Case, order: Order) -> Result<(), Status> {
        let record = Record { order: Some(order), ..case.situation.record.clone() };
        self.store(case, record).await
    }

    async fn self_sign(
        &self,
        case: &mut Case,
        problem: Option<&CertificateProblem>,
    ) -> Result<(), Status> {
        let Situation { hosts, now, .. } = &case.situation;
        let (chain, key) =
            self_signed(hosts.as_deref().unwrap_or_default(), *now).map_err(internal)?;
        case.secret.store_certificate(&self.leader, (&chain, &key), None, problem).await
    }

    async fn begin(&self, case: &mut Case, order: Order) -> Result<Option<Duration>, Status> {
        // Of the orders that begin at the same time one wins this write, and the others plan again.
        if let Some((slot, budget)) =
            case.budget.as_mut().zip(case.situation.budget_with(&order.request))
        {
            slot.store(&self.leader, &budget).await?;
        }
        let order = Order { key: new_certificate_key().map_err(internal)?, ..order };
        self.store_order(case, order.clone()).await?;
        let placed = async { connect(case).await?.place(&order, Timestamp::now()).await }.await;
        self.note_progress(case, placed.map(|order| Progress::Changed(Box::new(order)))).await
    }

    async fn advance(&self, case: &mut Case) -> Result<Option<Duration>, Status> {
        let Some(order) = &case.situation.record.order else { return Ok(None) };
        self.wait_for_nodes(case, order).await;
        let progress = async { connect(case).await?.advance(order, Timestamp::now()).await }.await;
        self.note_progress(case, progress).await
    }

    async fn note_progress(
        &self,
        case: &mut Case,
        progress: Result<Progress, Failure>,
    ) -> Result<Option<Duration>, Status> {
        match progress {
            Ok(Progress::Waiting(pause)) => return Ok(Some(pause)),
            Ok(Progress::Changed(order)) => self.store_order(case, *order).await?,
            Ok(Progress::Issued(chain)) => self.install(case, &chain).await?,
            Err(failure) => self.fail(case, &failure).await?,
        }
        Ok(Some(AFTER_STEP))
    }

    /// Stores the order's certificate. The next plan finds that none is due, and ends the order.
    async fn install(&self, case: &mut Case, chain: &str) -> Result<(), Status> {
        let Some(Order { request, key, .. }) = case.situation.record.order.clone() else {
            return Ok(());
        };
        let now = Timestamp::now();
        // Its times are not checked: the CA's clock is more likely to be right than ours.
        let checked = inspect_chain(chain, &key).and_then(|info| {
            match request.hosts.iter().find(|host| !info.names.contains(host)) {
                Some(host) => Err(format!("it is not for {host}")),
                None if info.is_self_signed => Err("it is self-signed".to_owned()),
                None => Ok(info),
            }
        });
        let info = match checked {
            Ok(info) => info,
            Err(why) => {
                let failure = Failure::refused(format!("cannot use the CA's certificate: {why}"));
                return self.fail(case, &failure).await;
            }
        };
        let (hosts, issued) = (request.hosts.join(", "), Issued { request, at: now });
        case.secret.store_certificate(&self.leader, (chain, &key), Some(&issued), None).await?;
        let message = format!("{} has certified {hosts} until {}", info.issuer, info.not_after);
        self.notices.record(case.ingress.as_ref(), EventType::Normal, "CertificateIssued", message);
        Ok(())
    }

    async fn fail(&self, case: &mut Case, failure: &Failure) -> Result<(), Status> {
        let Some(config) = &case.situation.config else { return Ok(()) };
        let mut record = case.situation.record.clone();
        record.fail(failure, config, Timestamp::now());
        let until = record.backoff.as_ref().map(|backoff| backoff.until).unwrap_or_default();
        self.store(case, record).await?;
        let advice = format!("the next attempt is at {until:.0}, or after `pontoon acme retry`");
        self.warn(case, "CertificateFailed", format!("{failure}; {advice}"));
        Ok(())
    }

    async fn remove_records(&self, case: &mut Case, index: usize) -> Result<(), Status> {
        let mut record = case.situation.record.clone();
        let Some(leftover) = record.leftovers.get(index) else { return Ok(()) };
        let removal = DnsUpdater::new(&leftover.dns).remove(&leftover.records).await;
        record.note_removal(index, removal.is_ok(), Timestamp::now());
        if let Err(failure) = removal {
            self.warn(case, "ChallengeNotRemoved", failure.message);
        }
        self.store(case, record).await
    }

    async fn check_renewal(&self, case: &mut Case, certificate: String) -> Result<(), Status> {
        let answer = async { connect(case).await?.renewal_window(&certificate).await }.await;
        let (window, pause) = answer.unwrap_or_else(|failure| {
            tracing::info!(secret = %case.secret.key, %failure, "no renewal window from the CA");
            (None, failure.retry_after.unwrap_or_default().max(RENEWAL_CHECK_RETRY))
        });
        if window.is_some() && window != case.situation.record.window {
            let record = Record { window, ..case.situation.record.clone() };
            self.store(case, record).await?;
        }
        let next_at = Timestamp::now().checked_add(pause).unwrap_or(Timestamp::MAX);
        self.renewal_checks()
            .insert(case.secret.key.clone(), RenewalCheck { certificate, next_at });
        Ok(())
    }

    /// Gives the nodes time to learn of the hosts before the CA asks them. A node that does not
    /// answer causes only a warning: the CA may never ask it.
    async fn wait_for_nodes(&self, case: &Case, order: &Order) {
        let hosts = order.hosts_to_check();
        let Some(Account { thumbprint, .. }) = &case.situation.account else { return };
        if hosts.is_empty() {
            return;
        }
        let nodes: Vec<SocketAddr> = {
            let cache = self.leader.view.read();
            let is_up =
                |node: &Node| !cache.is_lost(node.metadata.name.as_deref().unwrap_or_default());
            let nodes = serving_nodes(&cache).filter(|node| is_up(node));
            nodes.filter_map(|node| http_address(node)).take(CHECKED_NODES_MAX).collect()
        };
        let silent = wait_for_answers(&nodes, &hosts, thumbprint, SELF_CHECK_TIMEOUT).await;
        if !silent.is_empty() {
            let silent: Vec<String> = silent.iter().map(ToString::to_string).collect();
            let (hosts, silent) = (hosts.join(", "), silent.join(", "));
            let message =
                format!("no answer to the challenge of {hosts} at {silent}; asking the CA anyway");
            self.warn(case, "ChallengeUnanswered", message);
        }
    }

    /// Warns of a certificate that ends soon or has ended, and once of a Secret that is in the way.
    fn warn_of_state(&self, case: &Case) {
        let (key, situation) = (&case.secret.key, &case.situation);
        let name = &key.name;
        if let Some(end) = situation.near_expiry() {
            let (reason, verb) = match situation.now < end {
                true => ("CertificateExpiring", "ends"),
                false => ("CertificateExpired", "ended"),
            };
            if self.notices.is_due(key, reason, WARNING_INTERVAL) {
                let advice = "`pontoon ingress ls` says why it is not renewed";
                self.warn(
                    case,
                    reason,
                    format!("the certificate {name} {verb} at {end}; {advice}"),
                );
            }
        }
        if matches!(situation.secret, SecretState::Foreign)
            && situation.hosts.is_some()
            && self.notices.is_due(key, "CertificateNotManaged", Duration::MAX)
        {
            let message = format!(
                "the Secret {name} is not Pontoon's, so it is not renewed; delete it to get a certificate from the CA"
            );
            self.warn(case, "CertificateNotManaged", message);
        }
    }

    fn warn(&self, case: &Case, reason: &'static str, message: String) {
        self.notices.record(case.ingress.as_ref(), EventType::Warning, reason, message);
    }

    fn renewal_checks(&self) -> MutexGuard<'_, HashMap<Key, RenewalCheck>> {
        self.renewal_checks.lock()
    }
}

fn is_remote(step: &Step) -> bool {
    matches!(step, Step::Begin(_) | Step::Advance | Step::CheckRenewal(_) | Step::RemoveRecords(_))
}

async fn connect(case: &Case) -> Result<Client, Failure> {
    match (&case.situation.config, &case.situation.account) {
        (Some(config), Some(account)) => Client::connect(config, account).await,
        _ => Err(Failure::unavailable("the ACME account is not registered")),
    }
}

fn http_address(node: &Node) -> Option<SocketAddr> {
    let addresses = node.status.as_ref()?.addresses.as_ref()?;
    let internal = addresses.iter().find(|address| address.type_ == "InternalIP")?;
    Some((internal.address.parse::<IpAddr>().ok()?, HTTP_PORT).into())
}

fn internal(failure: Failure) -> Status {
    Status::internal(failure.message)
}
