//! A manager's sessions. It checks them in its own copy of the store, so that they work without a
//! quorum. Only a new session needs one.

// The dashboard has its own port, because the API port proxies pods' content into its origin and
// asks for client certificates. Browsers send a cookie to every port of a host, including a pod's
// node port, so a request also needs a key from `localStorage`. Sessions are checked against the
// manager's own copy of the store, because the dashboard is needed most without a quorum. So a
// manager that is cut off doesn't learn that a session has ended. `Host` isn't checked, because
// tunnels change it, and a browser has neither half for another name.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use pontoon_cluster::rpc::RpcError;
use pontoon_model::status::Status;
use pontoon_store::{Compare, Put, Range, Read, Store, Txn};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::credentials::{digest, random};
use crate::ledger::{Grant, Ledger, LedgerChange, SessionRecord, used_link};
use crate::respond::unauthorized;

/// The key of the [`Ledger`].
const KEY: &str = "/pontoon/page";
/// How often a manager looks for sessions that have ended, and stores its own changes.
const INTERVAL: Duration = Duration::from_millis(500);
/// How long what also works without a quorum waits for one.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
/// How many tickets a session can use within the time that one is valid.
const TICKETS_MAX: usize = 32;

/// The sessions, as one manager knows them.
pub struct Sessions {
    store: Store,
    manager: String,
    stop: CancellationToken,
    state: Mutex<SessionsState>,
    /// When the last read began with which this manager has caught up. Locked during such a read.
    caught_up: tokio::sync::Mutex<Option<Instant>>,
}

#[derive(Default)]
struct SessionsState {
    /// The revision of the store's key that `ledger` has.
    revision: u64,
    /// With the pending changes.
    ledger: Arc<Ledger>,
    /// What this manager has not stored yet.
    pending: Vec<LedgerChange>,
    /// For the sessions that were used here, what ends their requests.
    cancellations: HashMap<String, CancellationToken>,
}

/// A session that was valid when its request began.
pub(crate) struct Session {
    pub(crate) id: String,
    pub(crate) record: SessionRecord,
    pub(crate) ledger: Arc<Ledger>,
    /// Cancelled when it ends, or the manager stops.
    pub(crate) ended: CancellationToken,
}

impl Sessions {
    /// The sessions at this manager. [`Sessions::run`] must run, too.
    #[must_use]
    pub fn new(store: Store, manager: String, stop: CancellationToken) -> Arc<Self> {
        let caught_up = tokio::sync::Mutex::default();
        Arc::new(Self { store, manager, stop, state: Mutex::default(), caught_up })
    }

    /// The name of this manager.
    #[must_use]
    pub fn manager(&self) -> &str {
        &self.manager
    }

    /// Ends the requests of sessions that have ended, and stores pending changes. `address` tells
    /// where this manager serves the dashboard. Never returns.
    pub async fn run(&self, address: impl Fn() -> Option<SocketAddr>) {
        let following = async {
            loop {
                sleep(INTERVAL).await;
                let Ok(ledger) = self.ledger(Read::Local).await else { continue };
                let (manager, address) = (self.manager.clone(), address());
                let is_new = ledger.addresses.get(&manager).copied() != address;
                let mut state = self.state();
                if is_new {
                    state.change(LedgerChange::Serve { manager, address });
                }
                state.cancel_ended();
            }
        };
        let storing = async {
            loop {
                sleep(INTERVAL).await;
                self.store_pending().await;
            }
        };
        tokio::join!(following, storing);
    }

    /// The ledger, with this manager's pending changes.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn ledger(&self, read: Read) -> Result<Arc<Ledger>, Status> {
        let found = self.store.range(Range::key(KEY), read).await.map_err(store_error)?;
        let mut state = self.state();
        if let Some(stored) = found.kvs.first().filter(|kv| kv.mod_revision > state.revision) {
            let mut ledger = decode(&stored.value);
            state.pending.iter().for_each(|change| ledger.apply(change));
            (state.revision, state.ledger) = (stored.mod_revision, Arc::new(ledger));
        }
        Ok(Arc::clone(&state.ledger))
    }

    /// Stores a link, and returns its secret. That ends with the digest of the CA's certificate, by
    /// which `pontoon login` verifies a manager.
    ///
    /// # Errors
    /// When there are too many links, the lifetime is invalid, or the store fails.
    pub async fn create_link(
        &self,
        grant: &Grant,
        seconds: i64,
        ca: &str,
    ) -> Result<String, Status> {
        let (once, secret) = (random() + &digest(ca), random() + &random());
        let add =
            |ledger: &mut Ledger| ledger.add_link(&once, grant.clone(), seconds, &secret, now());
        change(&self.store, add).await?;
        Ok(once)
    }

    /// Uses up a link's secret or a ticket.
    pub(crate) async fn sign_in(&self, once: &str) -> Result<Session, Status> {
        // Only tickets have dots.
        if once.contains('.') {
            let find = |state: &mut SessionsState| self.use_ticket(state, once);
            return self.find(find).await?.ok_or_else(used_link);
        }
        self.use_link(once).await
    }

    /// Uses up a link's secret.
    pub(crate) async fn use_link(&self, once: &str) -> Result<Session, Status> {
        // Anybody can send a wrong link. It must not cost a transaction.
        let is_known = self.find(|state| state.ledger.has_link(once).then_some(())).await?;
        is_known.ok_or_else(used_link)?;
        let id = random();
        change(&self.store, |ledger| ledger.use_link(once, &id, now())).await?;
        self.find(|state| self.open(state, &id)).await?.ok_or_else(used_link)
    }

    /// Begins a session for a user whom the issuer has named, by settings with this fingerprint.
    pub(crate) async fn sign_in_from_issuer(
        &self,
        grant: &Grant,
        settings: &str,
    ) -> Result<Session, Status> {
        let (id, secret) = (random(), random() + &random());
        let add = |ledger: &mut Ledger| {
            ledger.add_from_issuer(&id, grant.clone(), settings, &secret, now());
            Ok(())
        };
        change(&self.store, add).await?;
        self.find(|state| self.open(state, &id)).await?.ok_or_else(not_signed_in)
    }

    /// The session of a request with these cookies and this key.
    pub(crate) async fn authenticate(
        &self,
        cookies: &[String],
        key: Option<&str>,
    ) -> Result<Session, Status> {
        let key = key.filter(|_| !cookies.is_empty()).ok_or_else(not_signed_in)?;
        let find = |state: &mut SessionsState| {
            let mut cookies = cookies.iter();
            let id = cookies.find_map(|cookie| state.ledger.verify_halves(cookie, key, now()))?;
            self.open(state, id)
        };
        self.find(find).await?.ok_or_else(not_signed_in)
    }

    /// Ends a session at this manager. Returns whether that is stored for the others, too.
    pub(crate) async fn sign_out(&self, session: &str) -> bool {
        self.state().change(LedgerChange::SignOut { session: session.to_owned() });
        self.store_pending().await
    }

    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stop.is_cancelled()
    }

    /// Looks for something in this manager's copy of the ledger, and again once that has caught up:
    /// another manager may just have added it.
    async fn find<T>(
        &self,
        find: impl Fn(&mut SessionsState) -> Option<T>,
    ) -> Result<Option<T>, Status> {
        self.ledger(Read::Local).await?;
        let found = find(&mut self.state());
        if found.is_some() {
            return Ok(found);
        }
        drop(timeout(QUORUM_TIMEOUT, self.catch_up()).await);
        Ok(find(&mut self.state()))
    }

    /// Reads the newest ledger. Callers who wait at the same time share one read.
    async fn catch_up(&self) {
        let called = Instant::now();
        let mut caught_up = self.caught_up.lock().await;
        let began = Instant::now();
        if *caught_up <= Some(called) && self.ledger(Read::Linearizable).await.is_ok() {
            *caught_up = Some(began);
        }
    }

    fn open(&self, state: &mut SessionsState, id: &str) -> Option<Session> {
        let record = state.ledger.session(id, now())?.clone();
        let ended = state.cancellations.entry(id.to_owned());
        let ended = ended.or_insert_with(|| self.stop.child_token()).clone();
        Some(Session { id: id.to_owned(), record, ledger: Arc::clone(&state.ledger), ended })
    }

    fn use_ticket(&self, state: &mut SessionsState, ticket: &str) -> Option<Session> {
        let now = now();
        let ticket = state.ledger.verify_ticket(ticket, &self.manager, now)?;
        let session = self.open(state, ticket.session)?;
        let used = &session.record.used_tickets;
        let recent = used.values().filter(|expires| now < **expires).count();
        if used.contains_key(ticket.id) || recent >= TICKETS_MAX {
            return None;
        }
        state.change(LedgerChange::UseTicket {
            session: session.id.clone(),
            ticket: ticket.id.to_owned(),
            expires: ticket.expires,
        });
        Some(session)
    }

    /// Returns whether the changes that were pending are stored.
    async fn store_pending(&self) -> bool {
        let pending = self.state().pending.clone();
        if pending.is_empty() {
            return true;
        }
        let storing = async {
            let apply = |ledger: &mut Ledger| {
                pending.iter().for_each(|change| ledger.apply(change));
                Ok(())
            };
            change(&self.store, apply).await?;
            // An older ledger would undo the changes once they are not pending.
            self.ledger(Read::Linearizable).await
        };
        let is_stored = matches!(timeout(QUORUM_TIMEOUT, storing).await, Ok(Ok(_)));
        if is_stored {
            self.state().pending.retain(|change| !pending.contains(change));
        }
        is_stored
    }

    fn state(&self) -> MutexGuard<'_, SessionsState> {
        self.state.lock()
    }
}

impl SessionsState {
    fn change(&mut self, change: LedgerChange) {
        Arc::make_mut(&mut self.ledger).apply(&change);
        self.pending.push(change);
        self.cancel_ended();
    }

    fn cancel_ended(&mut self) {
        let now = now();
        self.cancellations.retain(|id, ended| {
            let is_valid = self.ledger.session(id, now).is_some();
            if !is_valid {
                ended.cancel();
            }
            is_valid
        });
    }
}

/// Changes the stored ledger with optimistic concurrency. The change is durable on a quorum when
/// this returns.
///
/// # Errors
/// Those of `edit`, and when the store fails.
pub async fn change<T>(
    store: &Store,
    edit: impl Fn(&mut Ledger) -> Result<T, Status>,
) -> Result<T, Status> {
    // Somebody has to sign in to make room in a full store. All sessions share one key.
    let store = store.with_allowance(pontoon_store::Allowance::Unlimited);
    loop {
        let found = store.range(Range::key(KEY), Read::Linearizable).await.map_err(store_error)?;
        let stored = found.kvs.first().map(|kv| (decode(&kv.value), kv.mod_revision));
        let (before, revision) = stored.unwrap_or_default();
        let mut ledger = before.clone();
        ledger.prune(now());
        let result = edit(&mut ledger)?;
        if ledger == before {
            return Ok(result);
        }
        let value = serde_json::to_vec(&ledger).expect("plain data becomes JSON");
        let txn = Txn::new().when(Compare::unchanged(KEY, revision)).then(Put::new(KEY, value));
        if store.txn(txn).await.map_err(store_error)?.succeeded {
            return Ok(result);
        }
    }
}

/// The address of the dashboard for links: its published host, or else a manager's, preferably
/// `node`'s.
pub async fn dashboard_url(store: &Store, node: &str) -> Option<String> {
    let found = store.range(Range::key(KEY), Read::Local).await.ok()?;
    let Ledger { host, addresses, .. } = decode(&found.kvs.first()?.value);
    let address = addresses.get(node).or(addresses.values().next());
    Some(format!("https://{}/ui/", host.or(address.map(ToString::to_string))?))
}

/// Ends the sessions and links of a user, or with `None` of all. Returns their number.
///
/// # Errors
/// When the store fails.
pub async fn end_sessions(store: &Store, user: Option<&str>) -> Result<usize, RpcError> {
    let end = |ledger: &mut Ledger| match user {
        Some(user) => Ok(ledger.end_user(user)),
        None => Ok(ledger.end_all()),
    };
    Ok(change(store, end).await?)
}

/// A damaged ledger counts as empty, so that users can sign in again.
fn decode(value: &[u8]) -> Ledger {
    serde_json::from_slice(value).unwrap_or_else(|error| {
        tracing::warn!(%error, "dashboard sessions cannot be read, so all users were signed out");
        Ledger::default()
    })
}

/// Clients that are not signed in get it, so it names no managers.
fn store_error(error: impl std::fmt::Display) -> Status {
    tracing::debug!(%error, "failed to access dashboard sessions");
    Status::service_unavailable(
        "sessions cannot be read or stored right now; run `pontoon status` on a manager to see why",
    )
}

pub(crate) fn not_signed_in() -> Status {
    unauthorized(
        "you are not signed in; ask an administrator for a sign-in link, or run `pontoon ui` on a \
         manager",
    )
}

pub(crate) fn now() -> i64 {
    Timestamp::now().as_second()
}
