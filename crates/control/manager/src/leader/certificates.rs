//! Keeps a certificate in each Secret that Ingresses want one in. This file has the queue; its keys
//! are those Secrets, and the namespace `kube-system` for the ACME account.

mod account;
mod notices;
mod secrets;
mod steps;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use pontoon_acme::{Account, Config, Record, Stored};
use pontoon_cache::operators::CERT_MANAGER;
use pontoon_cache::{CacheChange, Key};
use pontoon_controllers::ingress::certificate_keys;
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::rehearsal::Outlet;
use pontoon_model::resource::{INGRESS_CLASSES, INGRESSES, NAMESPACES, SECRETS};
use pontoon_model::status::Status;
use tokio::sync::broadcast::error::RecvError;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::context::Leader;
use super::queue::ReconcileQueue;
use crate::view::View;
use steps::Certifier;

/// How often it is checked whether a disaster recovery drill allows ACME.
const START_INTERVAL: Duration = Duration::from_millis(500);
/// The longest wait for a time of day, because the clock may be set meanwhile.
const WAIT_MAX: Duration = Duration::from_hours(1);
/// The most keys that are started before changes are read again.
const BATCH_MAX: usize = 16;

/// After which time to reconcile a key again without a change.
type Outcome = Result<Option<Duration>, Status>;

/// Runs until `stop` is cancelled. The next leader continues at the same step.
pub(super) async fn run(leader: Leader, stop: CancellationToken) {
    stop.run_until_cancelled(reconcile_all(leader)).await;
}

async fn reconcile_all(leader: Leader) {
    let view = Arc::clone(&leader.view);
    // Custom kinds count, too: Gateways own hosts, and cert-manager's Certificates own Secrets.
    view.wait_until_listed(&[]).await;
    while Outlet::Acme.is_closed(view.read().setting_annotations()) {
        tokio::time::sleep(START_INTERVAL).await;
    }

    let certifier = Arc::new(Certifier::new(leader));
    let (mut changes, mut queue) = (view.subscribe(), ReconcileQueue::default());
    // A task a key. They take turns at the store and at the CA.
    let mut running: JoinSet<(Key, Outcome)> = JoinSet::new();
    let mut keys = all_keys(&view);
    let mut clock_jumped = Box::pin(pontoon_clock::jumped());
    loop {
        let now = Instant::now();
        keys.drain(..).for_each(|key| queue.add(key, now));
        for key in queue.get(BATCH_MAX, now) {
            running.spawn(reconcile(Arc::clone(&certifier), key).boxed());
        }
        let next_due = queue.next_due();
        tokio::select! {
            () = &mut clock_jumped => {
                clock_jumped.set(pontoon_clock::jumped());
                keys = all_keys(&view);
            }
            change = changes.recv() => match change {
                Ok(change) if is_setup(&change) => keys = all_keys(&view),
                Ok(change) => keys = affected_keys(&change, &view),
                Err(RecvError::Lagged(_)) => keys = all_keys(&view),
                Err(RecvError::Closed) => return,
            },
            Some(Ok((key, outcome))) = running.join_next() => match outcome {
                Ok(after) => queue.done(key, after.map(|after| after.min(WAIT_MAX)), Instant::now()),
                Err(status) => {
                    tracing::debug!(%key, error = status.message, "cannot update a certificate");
                    queue.retry(key, Instant::now());
                }
            },
            () = tokio::time::sleep_until(next_due.unwrap_or(now)), if next_due.is_some() => {}
        }
    }
}

/// Takes one step for a key. A panic counts as a failure of this key alone.
async fn reconcile(certifier: Arc<Certifier>, key: Key) -> (Key, Outcome) {
    let step = match key.is(NAMESPACES) {
        true => account::reconcile(&certifier.leader).boxed(),
        false => certifier.reconcile(&key).boxed(),
    };
    let outcome = AssertUnwindSafe(step).catch_unwind().await;
    (key, outcome.unwrap_or_else(|_| Err(Status::internal("the step panicked"))))
}

fn account_key() -> Key {
    Key::new(NAMESPACES, None, NAMESPACE_SYSTEM)
}

/// Whether the configuration or an account has changed, or cert-manager has come or gone. All
/// certificates depend on these.
fn is_setup(change: &CacheChange) -> bool {
    if CERT_MANAGER.is_changed_by(change) {
        return true;
    }
    change.key.is(SECRETS)
        && change.key.namespace() == NAMESPACE_SYSTEM
        && change.states().any(|secret| {
            [Config::TYPE, Account::TYPE].contains(&secret.object.field("type").as_ref())
        })
}

fn all_keys(view: &View) -> Vec<Key> {
    let mut changes = Vec::new();
    for resource in [INGRESSES, SECRETS] {
        changes.extend(view.read().entries(resource, None).map(|(key, entry)| CacheChange {
            key: key.clone(),
            old: None,
            new: Some(Arc::clone(entry)),
            liveness_changed: false,
        }));
    }
    let keys = changes.iter().flat_map(|change| affected_keys(change, view));
    keys.chain([account_key()]).collect()
}

fn affected_keys(change: &CacheChange, view: &View) -> Vec<Key> {
    let key = &change.key;
    if key.is(SECRETS) {
        // A deleted Secret of any type makes room for a certificate.
        let itself =
            change.new.as_ref().is_none_or(|new| secrets::is_tls(new)).then(|| key.clone());
        let records = change.states().filter_map(|secret| secrets::decode::<Record>(secret));
        let of_records = records.map(|r| Key::new(SECRETS, Some(&r.namespace), &r.secret));
        return of_records.chain(itself).collect();
    }
    let is_system = key.is(NAMESPACES) && key.name == NAMESPACE_SYSTEM;
    let may_move_hosts = [NAMESPACES, INGRESSES, INGRESS_CLASSES].contains(&key.resource);
    if !may_move_hosts && !key.resource.is_custom {
        return Vec::new();
    }
    let mut keys = certificate_keys(change, &view.read());
    keys.extend(is_system.then(account_key));
    keys
}
