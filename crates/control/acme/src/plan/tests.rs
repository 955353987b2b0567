//! Tests of the planner, with a model that carries out its steps.

mod previews;

use pontoon_acme_state::config::{DnsConfig, DnsLogin};
use pontoon_acme_state::failure::{Failure, FailureKind};
use pontoon_acme_state::state::RenewalWindow;
use proptest::prelude::*;

use super::*;
use crate::dns::{TsigKey, TxtRecord};

const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);
const BLOG: &str = "blog.example.com";

/// A Secret, its record, and a CA that issues certificates for 90 days.
struct Model {
    situation: Situation,
    /// The CA's answer to each order, if it is a failure.
    failure: Option<Failure>,
    /// When orders were begun.
    orders: Vec<Timestamp>,
    removed_records: usize,
    writes: usize,
    /// How far the leader's clock is ahead of the CA's.
    skew: Duration,
}

fn start() -> Timestamp {
    "2027-01-01T00:00:00Z".parse().unwrap()
}

fn names(hosts: &[&str]) -> Vec<String> {
    hosts.iter().map(|host| (*host).to_owned()).collect()
}

fn certificate(names: Vec<String>, from: Timestamp, days: u32) -> Certificate {
    let (not_before, not_after) = (from, later(from, DAY * days));
    let issuer = "Example Corp".to_owned();
    Certificate {
        names,
        issuer,
        not_before,
        not_after,
        is_self_signed: false,
        id: None,
        issued: None,
    }
}

fn dns() -> Option<DnsConfig> {
    let key = TsigKey::parse("hmac-sha256:acme:a2V5").unwrap();
    Some(DnsConfig {
        server: "ns.test".into(),
        login: DnsLogin::Key(key),
        wait_seconds: 30,
        all_names: false,
    })
}

impl Model {
    fn without_ca(hosts: &[&str]) -> Self {
        let situation = Situation {
            now: start(),
            hosts: Some(names(hosts)),
            issuers: Vec::new(),
            is_left_to_cert_manager: false,
            is_for_previews: None,
            secret: SecretState::Missing,
            record: Record::default(),
            config: None,
            account: None,
            renewal_check: None,
            budget: Budget::default(),
        };
        let (orders, skew) = (Vec::new(), Duration::ZERO);
        Self { situation, failure: None, orders, removed_records: 0, writes: 0, skew }
    }

    fn new(hosts: &[&str]) -> Self {
        let mut model = Self::without_ca(hosts);
        model.enable(|_| {});
        model
    }

    /// As `pontoon acme enable` does.
    fn enable(&mut self, change: impl FnOnce(&mut Config)) {
        let former = self.situation.config.as_ref().map(|config| config.accepted_at);
        let accepted_at = former.map_or(self.situation.now, |at| later(at, HOUR));
        let mut config =
            Config { accepted_at, server: "https://ca.test".into(), ..Config::default() };
        change(&mut config);
        let (url, registered_for) = (config.server.clone(), Some(accepted_at));
        self.situation.account = Some(Account { url, registered_for, ..Account::default() });
        self.situation.config = Some(config);
    }

    fn problem(&self) -> Option<&str> {
        let SecretState::Managed { problem, .. } = &self.situation.secret else { return None };
        problem.as_ref().map(|problem| problem.text.as_str())
    }

    fn problem_kind(&self) -> Option<CertificateProblemKind> {
        let SecretState::Managed { problem, .. } = &self.situation.secret else { return None };
        problem.as_ref().map(|problem| problem.kind)
    }

    fn certificate(&self) -> &Certificate {
        self.situation.certificate().unwrap()
    }

    fn write(&mut self, certificate: Option<Certificate>, problem: Option<CertificateProblem>) {
        assert!(!matches!(self.situation.secret, SecretState::Foreign));
        self.situation.secret = SecretState::Managed { certificate, problem, is_labelled: true };
    }

    fn execute(&mut self, step: Step) {
        let now = self.situation.now;
        self.writes += usize::from(!matches!(step, Step::CheckRenewal(_)));
        match step {
            Step::Wait(_) => panic!("nothing to do"),
            Step::SelfSign(problem) => {
                assert!(self.situation.ca_certificate().is_none());
                let new = certificate(self.situation.hosts.clone().unwrap(), now, 365);
                self.write(Some(Certificate { is_self_signed: true, ..new }), problem);
            }
            Step::SetProblem(problem) => self.write(self.situation.certificate().cloned(), problem),
            Step::DeleteSecret => {
                let was_of_preview = self.situation.record.preview.is_some();
                assert!(self.situation.valid_ca_certificate().is_none() || was_of_preview);
                self.write(None, None);
                self.situation.secret = SecretState::Missing;
            }
            Step::Release => self.situation.secret = SecretState::Foreign,
            Step::Store(record) => self.situation.record = *record,
            Step::RemoveRecords(index) => {
                self.removed_records += 1;
                self.situation.record.note_removal(index, true, now);
            }
            Step::Begin(mut order) => {
                let record = TxtRecord { zone: "a.".into(), name: "a.".into(), text: "t".into() };
                order.records.extend(order.dns.is_some().then_some(record));
                self.orders.push(now);
                self.situation.budget =
                    self.situation.budget_with(&order.request).unwrap_or_default();
                self.situation.record.order = Some(*order);
            }
            Step::Advance => self.finish_order(),
            Step::CheckRenewal(certificate) => {
                let next_at = later(now, HOUR * 12);
                self.situation.renewal_check = Some(RenewalCheck { certificate, next_at });
            }
        }
    }

    fn finish_order(&mut self) {
        let Situation { now, record, config, .. } = &mut self.situation;
        if let Some(failure) = &self.failure {
            return record.fail(failure, config.as_ref().unwrap(), *now);
        }
        let request = record.order.clone().unwrap().request;
        let new = certificate(request.hosts.clone(), *now - self.skew, 90);
        let id = Some(format!("issuer.{}", self.orders.len()));
        let issued = Some(Box::new(Issued { request, at: *now }));
        self.write(Some(Certificate { id, issued, ..new }), None);
    }

    /// Takes steps until the plan is to wait, and returns until when.
    fn settle(&mut self) -> Option<Timestamp> {
        for _ in 0..20 {
            match plan(&self.situation) {
                Step::Wait(until) => return until,
                step => self.execute(step),
            }
        }
        panic!("the steps do not end: {:#?}", self.situation);
    }

    /// Lets time pass, and plans only when the last plan has asked for it.
    fn run(&mut self, duration: Duration) {
        let end = later(self.situation.now, duration);
        while let Some(until) = self.settle().filter(|until| *until <= end) {
            assert!(until > self.situation.now);
            self.situation.now = until;
        }
        self.situation.now = end;
        assert!(matches!(plan(&self.situation), Step::Wait(_)), "a step was due earlier");
    }

    /// When orders were begun, in these units from the start.
    fn order_times(&self, unit: Duration) -> Vec<u64> {
        let seconds = |at: &Timestamp| at.duration_since(start()).as_secs().unsigned_abs();
        self.orders.iter().map(|at| seconds(at) / unit.as_secs()).collect()
    }

    /// Sets the leader's clock so many days ahead of the CA's.
    fn set_clock(&mut self, days: u32) {
        self.situation.now = self.situation.now - self.skew + DAY * days;
        self.skew = DAY * days;
    }

    fn suggest_renewal(&mut self, from_day: u32, to_day: u32) {
        let certificate = self.certificate().id.clone().unwrap();
        let [start, end] = [from_day, to_day].map(|day| later(start(), DAY * day));
        self.situation.record.window = Some(RenewalWindow { certificate, start, end });
    }
}

#[test]
fn a_self_signed_certificate_comes_first_and_is_renewed() {
    assert_eq!(plan(&Model::new(&[BLOG]).situation), Step::SelfSign(None));
    let mut model = Model::without_ca(&[BLOG]);
    model.run(DAY * 400);
    assert!(model.certificate().is_self_signed);
    assert!(model.problem().unwrap().contains("pontoon acme enable"));
    assert_eq!(model.problem_kind(), Some(CertificateProblemKind::NotRequested));
    assert_eq!((model.writes, model.orders.len()), (2, 0));
    model.situation.hosts = Some(names(&[BLOG, "www.example.com"]));
    model.settle();
    assert_eq!(model.certificate().names.len(), 2);
}

#[test]
fn a_certificate_is_renewed_with_a_third_left_and_nothing_is_written_between() {
    let mut model = Model::new(&[BLOG]);
    model.settle();
    assert!(!model.certificate().is_self_signed && model.situation.record.is_empty());
    let writes = model.writes;
    model.run(DAY * 59);
    assert_eq!((model.writes, model.problem()), (writes, None));
    model.situation.now = later(start(), DAY * 60);
    let Step::Begin(order) = plan(&model.situation) else { panic!("not renewed") };
    assert_eq!(order.replaces, model.certificate().id);
    model.run(DAY * 70);
    assert_eq!(model.order_times(DAY), [0, 60, 120]);
}

#[test]
fn the_cas_window_moves_the_renewal_within_limits() {
    for (from, to, hours) in
        [(10, 12, 240..288), (65, 66, 1560..1584), (200, 201, 1728..1729), (0, 0, 1..2)]
    {
        let mut model = Model::new(&[BLOG]);
        model.settle();
        model.suggest_renewal(from, to);
        model.run(DAY * 80);
        assert!(hours.contains(&model.order_times(HOUR)[1]), "{:?}", model.order_times(HOUR));
        assert_eq!(model.situation.record.window, None);
    }
}

#[test]
fn other_hosts_another_ca_or_another_profile_order_anew() {
    let mut model = Model::new(&[BLOG]);
    model.settle();
    model.enable(|config| config.email = Some("me@example.com".into()));
    model.settle();
    assert_eq!(model.orders.len(), 1);
    model.situation.hosts = Some(names(&[BLOG, "www.example.com"]));
    model.settle();
    model.situation.hosts = Some(names(&[BLOG]));
    model.settle();
    assert_eq!(model.orders.len(), 2);
    model.enable(|config| config.profile = Some("shortlived".into()));
    model.settle();
    model.enable(|config| config.server = "https://other.test".into());
    model.settle();
    assert_eq!(model.orders.len(), 4);
}

#[test]
fn private_names_and_wildcards_need_options() {
    let mut model = Model::new(&["*.example.com", BLOG, "nas.local"]);
    model.settle();
    assert_eq!(model.certificate().names, [BLOG]);
    let problem = model.problem().unwrap();
    assert!(problem.contains("--dns-server") && problem.contains("--private-names"), "{problem}");
    assert_eq!(model.problem_kind(), Some(CertificateProblemKind::NotIssued));
    model.enable(|config| (config.private_names, config.dns) = (true, dns()));
    model.settle();
    assert_eq!((model.certificate().names.len(), model.problem()), (3, None));
    assert_eq!(model.removed_records, 1);

    let mut model = Model::new(&["nas.local"]);
    model.run(DAY);
    assert!(model.certificate().is_self_signed && model.orders.is_empty());
}

#[test]
fn refusals_back_off_within_the_limits_of_lets_encrypt() {
    let mut model = Model::new(&[BLOG]);
    model.failure = Some(Failure::refused("no such name"));
    model.run(HOUR * 18);
    assert_eq!(model.order_times(HOUR / 60), [0, 1, 5, 21, 85, 341, 701, 1061]);
    assert_eq!(model.problem(), Some("no such name"));
    assert_eq!(model.problem_kind(), Some(CertificateProblemKind::NotIssued));
    // Not even a new Ingress ends the back-off, but a new configuration does.
    let hosts = model.situation.hosts.take();
    model.settle();
    (model.situation.hosts, model.failure) = (hosts, None);
    model.settle();
    assert!(model.certificate().is_self_signed);
    model.enable(|_| {});
    model.settle();
    assert!(model.problem().is_none() && model.situation.record.is_empty());
}

#[test]
fn an_outage_or_a_rate_limit_keeps_the_order() {
    for kind in [FailureKind::Unavailable, FailureKind::RateLimited] {
        let mut model = Model::new(&[BLOG]);
        model.failure =
            Some(Failure { kind, message: "later".into(), retry_after: Some(HOUR * 3) });
        assert_eq!(model.settle(), Some(later(start(), HOUR * 3)));
        model.failure = None;
        model.run(HOUR * 3);
        assert!(!model.certificate().is_self_signed && model.orders.len() == 1);
    }
}

#[test]
fn a_certificate_that_is_not_renewed_warns_and_stays() {
    let mut model = Model::new(&[BLOG]);
    model.settle();
    model.failure = Some(Failure::refused("no"));
    model.run(DAY * 74);
    assert_eq!((model.situation.near_expiry(), model.problem()), (None, Some("no")));
    model.situation.hosts = Some(names(&["new.example.com"]));
    model.run(DAY * 15);
    assert_eq!(model.situation.near_expiry(), Some(later(start(), DAY * 90)));
    model.run(DAY);
    assert!(!model.certificate().is_self_signed && model.situation.near_expiry().is_some());
    assert!(model.problem().unwrap().contains("has expired"));
}

#[test]
fn a_clock_that_is_ahead_costs_no_certificate_and_few_orders() {
    for days in [1, 29, 31, 59, 60, 70, 89, 90, 4000] {
        let mut model = Model::new(&[BLOG]);
        model.settle();
        model.set_clock(days);
        model.run(DAY * 35);
        assert!(!model.certificate().is_self_signed);
        assert!(model.orders.len() <= 5, "{days}: {:?}", model.order_times(HOUR));

        // What that clock has stored delays no renewal.
        model.set_clock(0);
        for _ in 0..100 {
            model.run(DAY);
            assert_eq!(model.situation.near_expiry(), None, "{days}");
        }
    }
}

#[test]
fn the_pauses_and_self_signed_certificates_of_a_wrong_clock_end_with_it() {
    let mut model = Model::new(&[BLOG]);
    model.failure = Some(Failure::unavailable("the server's certificate has expired"));
    model.set_clock(4000);
    model.settle();
    model.set_clock(0);
    assert!(matches!(plan(&model.situation), Step::SelfSign(_)));
    model.failure = None;
    model.settle();
    assert!(!model.certificate().is_self_signed);
}

#[test]
fn new_hosts_wait_for_their_share_of_orders_and_block_no_renewal() {
    let site = |namespace: &str| {
        let mut model = Model::new(&[BLOG]);
        model.enable(|config| config.order_limit = Some(15));
        model.situation.record.namespace = namespace.to_owned();
        model
    };
    let mut old = site("big");
    old.settle();
    let (mut budget, now) = (Budget::default(), later(start(), DAY * 60));
    let mut begins_order = |model: &mut Model| {
        let before = model.orders.len();
        (model.situation.now, model.situation.budget) = (now, budget.clone());
        model.settle();
        budget = model.situation.budget.clone();
        model.orders.len() > before
    };
    let mut many = Vec::from_iter((0..20).map(|_| site("big")));
    assert_eq!(many.iter_mut().map(&mut begins_order).filter(|has| *has).count(), 5);
    assert!(begins_order(&mut site("small")) && begins_order(&mut old));

    let last = &mut many[19];
    assert_eq!(last.problem(), Some(WAITS_FOR_BUDGET));
    assert_eq!(last.problem_kind(), Some(CertificateProblemKind::AwaitsBudget));
    assert_eq!(last.settle(), Some(later(now, HOUR * 3)));
    last.situation.now = later(now, HOUR * 3);
    assert!(matches!(plan(&last.situation), Step::Begin(_)));
    last.settle();
    assert!(!last.certificate().is_self_signed && last.problem().is_none());
}

#[test]
fn a_certificate_outlives_its_ingress() {
    let mut model = Model::new(&[BLOG]);
    model.settle();
    let hosts = model.situation.hosts.take();
    model.run(DAY);
    model.situation.hosts = hosts;
    model.settle();
    model.situation.hosts = None;
    model.run(DAY * 88);
    assert!(model.situation.certificate().is_some() && model.orders.len() == 1);
    model.run(DAY);
    assert!(matches!(model.situation.secret, SecretState::Missing));
}

#[test]
fn only_cert_managers_secrets_are_taken_over() {
    let mut model = Model::new(&[BLOG]);
    model.situation.secret = SecretState::Foreign;
    assert_eq!(plan(&model.situation), Step::Wait(None));

    let certificate = Some(certificate(names(&["*.example.com"]), start(), 90));
    let secret = SecretState::Managed { certificate, problem: None, is_labelled: false };
    model.situation.secret = secret.clone();
    model.run(DAY * 61);
    assert_eq!(model.order_times(DAY), [60]);

    (model.situation.secret, model.situation.hosts) = (secret, None);
    model.run(DAY * 100);
    assert!(model.situation.certificate().is_some());
}

#[test]
fn a_host_of_an_unknown_issuer_is_not_sent_to_the_ca() {
    const PRIVATE: &str = "payroll.example.com";
    let with_issuer = |issuer: &str, signed_by: Option<&str>| {
        let mut model = Model::new(&[PRIVATE]);
        model.situation.issuers = vec![(PRIVATE.to_owned(), issuer.to_owned())];
        if let Some(signer) = signed_by {
            let old = certificate(names(&[PRIVATE]), start(), 90);
            let certificate = Some(Certificate { issuer: signer.to_owned(), ..old });
            model.situation.secret =
                SecretState::Managed { certificate, problem: None, is_labelled: false };
        }
        model
    };

    for (issuer, signed_by, orders) in [
        ("company", None, 0),
        ("company", Some("Example Corp"), 0),
        ("letsencrypt-prod", None, 2),
        ("prod", Some("Let's Encrypt"), 1),
    ] {
        let mut model = with_issuer(issuer, signed_by);
        model.run(DAY * 100);
        assert_eq!(model.orders.len(), orders, "{issuer}, {signed_by:?}");
        let is_reported = model.problem().is_some_and(|it| it.contains("needs the issuer"));
        assert_eq!(is_reported, orders == 0, "{issuer}, {signed_by:?}");
    }

    // A certificate that Pontoon has ordered is renewed, even if the CA is no longer a private one.
    let mut model = with_issuer("company", None);
    model.enable(|config| config.private_names = true);
    model.run(DAY);
    model.enable(|config| config.private_names = false);
    model.run(DAY * 99);
    assert_eq!((model.orders.len(), model.problem()), (2, None));
}

#[test]
fn a_cas_certificate_serves_until_cert_manager_replaces_it() {
    let mut model = Model::new(&[BLOG]);
    model.settle();
    (model.situation.hosts, model.situation.is_left_to_cert_manager) = (None, true);
    model.run(DAY * 80);
    assert_eq!((model.orders.len(), model.problem()), (1, Some(AWAITS_CERT_MANAGER)));

    model.situation.secret = SecretState::Replaced;
    model.settle();
    assert!(matches!(model.situation.secret, SecretState::Foreign));
    assert!(model.situation.record.is_empty());
}

#[test]
fn only_a_cas_certificate_is_worth_keeping_after_a_leap() {
    let (mut placeholder, mut issued) = (Model::new(&[BLOG]), Model::new(&[BLOG]));
    while placeholder.situation.record.order.is_none() {
        placeholder.execute(plan(&placeholder.situation));
    }
    issued.settle();
    assert!(!issued.situation.seems_expired());

    let ahead = later(start(), DAY * 3650);
    (placeholder.situation.now, issued.situation.now) = (ahead, ahead);
    assert!(issued.situation.seems_expired() && !placeholder.situation.seems_expired());
}

#[test]
fn a_placeholder_and_its_order_make_room_for_cert_manager() {
    let mut model = Model::new(&[BLOG]);
    while model.situation.record.order.is_none() {
        model.execute(plan(&model.situation));
    }
    assert!(model.certificate().is_self_signed);

    (model.situation.hosts, model.situation.is_left_to_cert_manager) = (None, true);
    model.settle();
    assert!(matches!(model.situation.secret, SecretState::Missing));
    assert!(model.situation.record.is_empty());
}

#[test]
fn an_order_waits_for_the_account_and_for_secondary_servers() {
    let mut model = Model::new(&[BLOG]);
    let account = model.situation.account.take();
    model.settle();
    assert!(model.orders.is_empty());
    model.situation.account = account;
    model.execute(plan(&model.situation));
    let ready_at = Some(later(start(), HOUR));
    model.situation.record.order.as_mut().unwrap().records_ready_at = ready_at;
    assert_eq!(plan(&model.situation), Step::Wait(ready_at));
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        cases: 64,
        ..ProptestConfig::default()
    })]

    /// The model's own assertions hold throughout, also if things change between two steps.
    #[test]
    fn any_history_ends_in_a_certificate(events in prop::collection::vec((0..10u8, 0..16u32), 0..30)) {
        let mut model = Model::new(&[BLOG]);
        for (event, number) in events {
            let all = ["*.example.com", BLOG, "nas.local", "www.example.com"];
            let chosen = all.iter().enumerate().filter(|(bit, _)| (number >> bit) & 1 == 1);
            let chosen: Vec<&str> = chosen.map(|(_, host)| *host).collect();
            match event {
                0 => model.situation.hosts = (number > 0).then(|| names(&chosen)),
                1 => model.enable(|config| config.dns = dns().filter(|_| number > 4)),
                2 => model.situation.config = None,
                3 => model.failure = (number > 5).then(|| Failure::refused("no")),
                4 => model.failure = (number > 5).then(|| Failure::unavailable("later")),
                5 => model.situation.secret = SecretState::Missing,
                6 => model.situation.now = later(model.situation.now, DAY * 7 * number),
                8 => model.set_clock(number * number),
                7 => model.run(HOUR * number),
                _ => match plan(&model.situation) {
                    Step::Wait(_) => {}
                    step => model.execute(step),
                },
            }
        }
        (model.situation.hosts, model.failure) = (Some(names(&[BLOG])), None);
        model.set_clock(0);
        model.enable(|_| {});
        model.run(DAY * 11);
        let certificate = model.situation.valid_ca_certificate();
        prop_assert!(certificate.is_some_and(|c| c.names.iter().any(|name| name == BLOG)));
        prop_assert!(model.situation.record.is_empty() && model.problem().is_none());
    }
}
