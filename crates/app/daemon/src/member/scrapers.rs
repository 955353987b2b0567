//! Who may read metrics on the node API. As with kubelet, a service account or user needs
//! permission to get `nodes/metrics` or `nodes/stats`. A manager decides that, and the node
//! remembers it.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use http::header::AUTHORIZATION;
use http::{HeaderMap, Method, StatusCode};
use parking_lot::{Mutex, MutexGuard};
use pontoon_api_kube::KubeApi;
use pontoon_cluster::admins::Admins;
use pontoon_cluster::identity::certificate::CertifiedPeer;
use pontoon_cluster::rpc::RpcError;
use pontoon_dialect::DialectContext;
use pontoon_rbac::Identity;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tokio::sync::Semaphore;

/// The path on the manager port to which a node sends a [`Question`].
pub(crate) const REVIEW_PATH: &str = "/v1/usage/review";

/// How long a permission and a refusal are used without asking again.
const FRESH: Duration = Duration::from_secs(60);
const FRESH_REFUSAL: Duration = Duration::from_secs(5);
/// How long a permission is used while no manager answers: metrics matter most in an outage.
const WITHOUT_MANAGER: Duration = Duration::from_secs(300);
const MAX_DECISIONS: usize = 256;
/// The questions about new clients in one second. Anybody can cause one.
const MAX_NEW_CLIENTS: u32 = 10;
/// The questions about clients that were allowed before, at the same time.
const MAX_QUESTIONS: usize = 8;
const MAX_TOKEN_BYTES: usize = 16 << 10;
const TIMEOUT: Duration = Duration::from_secs(3);

/// The subresources of a node that have metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Subresource {
    Metrics,
    Stats,
}

impl Subresource {
    /// That of a request, if it is one for metrics.
    pub(crate) fn of(method: &Method, path: &str) -> Option<Self> {
        match path {
            _ if method != Method::GET => None,
            "/metrics" | "/metrics/cadvisor" | "/metrics/probes" | "/metrics/resource"
            | "/metrics/slis" => Some(Self::Metrics),
            "/stats/summary" => Some(Self::Stats),
            _ => None,
        }
    }
}

#[derive(Serialize, Deserialize)]
enum Credential {
    Token(String),
    /// A certificate that the node has verified.
    Certificate {
        user: String,
        groups: Vec<String>,
        serial: String,
    },
}

/// May this client get this subresource of the node that asks?
#[derive(Serialize, Deserialize)]
pub(crate) struct Question {
    credential: Credential,
    subresource: Subresource,
}

/// Yes, or the error for the client.
type Decision = Result<(), RpcError>;

/// Decides a node's question on a manager.
///
/// # Errors
/// When this manager cannot tell.
pub(crate) async fn review(
    kube: &KubeApi,
    admins: &Admins,
    node: &str,
    question: Question,
) -> Result<Decision, RpcError> {
    let (identity, token) = match question.credential {
        Credential::Token(token) => (Identity::anonymous(), Some(token)),
        Credential::Certificate { user, groups, serial } => {
            let is_accepted = admins.subscribe().borrow().as_ref().map(|all| all.accepts(&serial));
            if !is_accepted.ok_or_else(|| RpcError::unavailable("this manager is starting"))? {
                return Ok(Err(unauthorized("the certificate is revoked")));
            }
            (Identity::new(user, groups), None)
        }
    };
    let subresource = match question.subresource {
        Subresource::Metrics => "metrics",
        Subresource::Stats => "stats",
    };
    match kube.authorize_node_read(identity, token, node, subresource).await {
        Err(error) if !matches!(error.status, 401 | 403) => {
            // After a 503 the node would drop its connection, which all its requests share.
            Err(RpcError::new(StatusCode::INTERNAL_SERVER_ERROR, error.message))
        }
        decision => Ok(decision),
    }
}

fn unauthorized(message: &str) -> RpcError {
    RpcError::new(StatusCode::UNAUTHORIZED, message)
}

#[derive(Default)]
struct Decisions {
    /// By the digests of their questions, each with its time.
    known: HashMap<[u8; 32], (Instant, Decision)>,
    /// The beginning of the current second, and its questions about new clients.
    new_clients: Option<(Instant, u32)>,
}

impl Decisions {
    fn fresh(&self, key: &[u8; 32], now: Instant) -> Option<Decision> {
        let (at, decision) = self.known.get(key)?;
        (now - *at < if decision.is_ok() { FRESH } else { FRESH_REFUSAL }).then(|| decision.clone())
    }

    /// Counts a question about a new client; `false` if there have been too many.
    fn admits_new_client(&mut self, now: Instant) -> bool {
        self.new_clients.take_if(|(since, _)| now - *since >= Duration::from_secs(1));
        let (_, count) = self.new_clients.get_or_insert((now, 0));
        *count = count.saturating_add(1);
        *count <= MAX_NEW_CLIENTS
    }

    /// Whether a client may go on while no manager answers.
    fn was_allowed(&self, key: &[u8; 32], now: Instant) -> bool {
        self.known
            .get(key)
            .is_some_and(|(at, decision)| decision.is_ok() && now - *at < WITHOUT_MANAGER)
    }

    /// Refusals make room first, so that invalid tokens do not displace Prometheus.
    fn insert(&mut self, key: [u8; 32], decision: Decision, now: Instant) {
        self.known.insert(key, (now, decision));
        if self.known.len() > MAX_DECISIONS {
            let least = self.known.iter().min_by_key(|(_, (at, decision))| (decision.is_ok(), *at));
            let least = least.map_or(key, |(key, _)| *key);
            self.known.remove(&least);
        }
    }
}

/// Authorizes the clients of a node's metrics.
pub(crate) struct Scrapers {
    context: DialectContext,
    /// Only on a manager.
    kube: Option<KubeApi>,
    decisions: Mutex<Decisions>,
    questions: Semaphore,
}

impl Scrapers {
    pub(crate) fn new(context: DialectContext, kube: Option<KubeApi>) -> Self {
        Self {
            context,
            kube,
            decisions: Mutex::default(),
            questions: Semaphore::new(MAX_QUESTIONS),
        }
    }

    fn decisions(&self) -> MutexGuard<'_, Decisions> {
        self.decisions.lock()
    }

    /// Authorizes a client with a user's certificate, or with a token in these headers.
    ///
    /// # Errors
    /// The response for the client.
    pub(crate) async fn authorize(
        &self,
        user: Option<&CertifiedPeer>,
        headers: &HeaderMap,
        subresource: Subresource,
    ) -> Decision {
        let question = Question { credential: credential(user, headers)?, subresource };
        let encoded = serde_json::to_vec(&question).expect("plain data becomes JSON");
        let key: [u8; 32] = Sha256::digest(encoded).into();
        if let Some(decision) = self.decisions().fresh(&key, Instant::now()) {
            return decision;
        }
        let is_known = self.decisions().was_allowed(&key, Instant::now());
        if !is_known && !self.decisions().admits_new_client(Instant::now()) {
            let message = "too many new clients ask this node for metrics; try again";
            return Err(RpcError::new(StatusCode::TOO_MANY_REQUESTS, message));
        }
        match self.ask(question, is_known).await {
            Ok(decision) => {
                self.decisions().insert(key, decision.clone(), Instant::now());
                decision
            }
            Err(_) if self.decisions().was_allowed(&key, Instant::now()) => Ok(()),
            Err(error) => {
                // It names managers, and the client may be anybody.
                tracing::debug!(error = error.message, "cannot authorize a request for metrics");
                Err(RpcError::unavailable("no manager has authorized this request; try again"))
            }
        }
    }

    async fn ask(&self, question: Question, is_known: bool) -> Result<Decision, RpcError> {
        let DialectContext { manager, client, membership, .. } = &self.context;
        let asking = async {
            let _permit = if is_known { self.questions.acquire().await.ok() } else { None };
            let own = manager.as_ref().filter(|manager| manager.quorum.stall_reason().is_none());
            match own.zip(self.kube.as_ref()) {
                Some((own, kube)) => review(kube, &own.admins, &membership.node, question).await,
                None => client.call(Method::POST, REVIEW_PATH, &question).await,
            }
        };
        let timed_out = |_| RpcError::unavailable("no answer in time");
        tokio::time::timeout(TIMEOUT, asking).await.map_err(timed_out)?
    }
}

fn credential(user: Option<&CertifiedPeer>, headers: &HeaderMap) -> Result<Credential, RpcError> {
    if let Some(CertifiedPeer { name, groups, serial, .. }) = user.cloned() {
        return Ok(Credential::Certificate { user: name, groups, serial });
    }
    let header = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    match header.and_then(|header| header.split_once(' ')) {
        Some((scheme, token))
            if scheme.eq_ignore_ascii_case("bearer") && token.len() <= MAX_TOKEN_BYTES =>
        {
            Ok(Credential::Token(token.trim().to_owned()))
        }
        _ => Err(unauthorized("this requires a service account's token or a user's certificate")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reads_of_the_exact_paths_are_for_metrics() {
        assert_eq!(Subresource::of(&Method::GET, "/stats/summary"), Some(Subresource::Stats));
        assert_eq!(Subresource::of(&Method::POST, "/metrics"), None);
        for path in ["/pods", "/metrics/", "/metrics/../pods", "/usage/pods", "/stats"] {
            assert_eq!(Subresource::of(&Method::GET, path), None, "{path}");
        }
    }

    #[test]
    fn few_new_clients_are_admitted_in_a_second() {
        let (mut decisions, start) = (Decisions::default(), Instant::now());
        assert_eq!((0..100).filter(|_| decisions.admits_new_client(start)).count(), 10);
        assert!(decisions.admits_new_client(start + Duration::from_secs(1)));
    }

    #[test]
    fn a_permission_outlasts_refusals_and_a_short_outage() {
        let (mut decisions, start) = (Decisions::default(), Instant::now());
        let allowed = [0; 32];
        decisions.insert(allowed, Ok(()), start);
        let later = start + Duration::from_secs(1);
        for number in 0..2 * MAX_DECISIONS {
            let key = Sha256::digest(number.to_string()).into();
            decisions.insert(key, Err(unauthorized("")), later);
            assert!(!decisions.was_allowed(&key, later));
        }
        assert_eq!(decisions.known.len(), MAX_DECISIONS);
        assert!(decisions.fresh(&allowed, later).is_some());
        assert!(decisions.fresh(&allowed, start + FRESH).is_none());
        assert!(decisions.was_allowed(&allowed, start + FRESH));
        assert!(!decisions.was_allowed(&allowed, start + WITHOUT_MANAGER));
        decisions.insert(allowed, Err(unauthorized("")), later + FRESH);
        assert!(!decisions.was_allowed(&allowed, later + FRESH), "it was revoked");
    }
}
