//! Renews the node's certificate automatically: after two thirds of its validity, when the
//! cluster's CA is rotated, when the node's address changes, and when it has expired or is not
//! valid yet. On a manager, also renews what API clients need: the certificate in the
//! administrator's kubeconfig, and during a CA rotation the manager's second server certificate.

use std::collections::BTreeSet;
use std::time::Duration;

use http::Method;
use jiff::Timestamp;
use pontoon_backoff::Schedule;
use pontoon_cluster::expired_certificate;
use pontoon_cluster::identity::certificate::{CertificateRequest, NodeCredentials};
use pontoon_cluster::membership::Membership;
use pontoon_cluster::rpc::RpcError;
use pontoon_cluster::signing::{RenewRequest, RenewResponse};
use pontoon_model::names;
use pontoon_supervisor::PeriodicJob;
use tokio::sync::watch;

use super::ClusterMember;
use super::manager::Manager;

/// How often the certificate is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);
const RECORD_RETRY_DELAY: Duration = Duration::from_secs(5);
/// First and longest backoff before a retry while a peer or a client may reject this node's
/// certificate, see [`renew_if_due`].
const URGENT_BACKOFF: Schedule = Schedule::new(Duration::from_secs(1), Duration::from_secs(60));
/// The age at which a certificate is renewed however long it lasts, in seconds. An ordinary one is
/// due by then, but one that replaced a certificate from the future has kept that one's end.
const AGE_MAX: i64 = 61 * 24 * 3600;

/// Renews the certificate when it is due, until the member stops.
pub(super) async fn run(member: ClusterMember) {
    let mut job = PeriodicJob::register("certificate-renewal");
    let mut backoff = URGENT_BACKOFF.start();
    // On a manager: the certificate in its kubeconfig may be among those that are revoked.
    let mut admin_certificates =
        member.inner.manager.as_ref().map(|manager| manager.admins().subscribe());
    loop {
        let check = async {
            let clock_jumped = pontoon_clock::jumped();
            let is_accepted_by_all = renew_if_due(&member).await;
            let delay = if is_accepted_by_all {
                backoff.reset();
                CHECK_INTERVAL
            } else {
                backoff.next_delay()
            };
            job.mark_idle();
            tokio::select! {
                () = job.requested() => {}
                () = tokio::time::sleep(delay) => {}
                () = changed(&mut admin_certificates) => {}
                () = member.inner.ca_bundle_changed.notified() => backoff.reset(),
                serials = unrecorded_uses(&member) => record_uses(&member, &serials).await,
                () = clock_jumped => backoff.reset(),
            }
        };
        tokio::select! {
            () = check => {}
            () = member.inner.stop.cancelled() => return,
        }
    }
}

/// Waits until clients connect with replaced certificates. Never returns on a worker.
async fn unrecorded_uses(member: &ClusterMember) -> BTreeSet<String> {
    match &member.inner.manager {
        Some(manager) => manager.admins().unrecorded_uses().await,
        None => std::future::pending().await,
    }
}

/// Lets the leader warn about these certificates. After a failure, the next connection retries.
async fn record_uses(member: &ClusterMember, serials: &BTreeSet<String>) {
    let Some(manager) = member.inner.manager.as_ref().filter(|_| !serials.is_empty()) else {
        return;
    };
    tracing::info!(?serials, "clients still use replaced certificates that expire soon");
    let now = Timestamp::now().as_second();
    if let Err(error) = manager.records.record_certificate_uses(serials, now).await {
        tracing::warn!(error = error.message, "failed to record the use of old certificates");
        tokio::time::sleep(RECORD_RETRY_DELAY).await;
    }
}

/// Returns when the watched value changes; never without a receiver.
async fn changed<T>(receiver: &mut Option<watch::Receiver<T>>) {
    let has_changed = match receiver {
        Some(receiver) => receiver.changed().await.is_ok(),
        None => false,
    };
    if !has_changed {
        std::future::pending::<()>().await;
    }
}

/// Renews the certificate at once if it is not valid for the node's address.
pub(super) async fn renew_for_address(member: &ClusterMember) {
    if lacks_address(member, &member.inner.tls.credentials()).await {
        renew_if_due(member).await;
    }
}

/// Renews the certificate and the kubeconfig if they are due. If that fails, the old ones stay in
/// use. Returns whether all nodes and API clients accept this node now: its certificate is
/// valid and from the current CA, and clients that trust only the former CA get a certificate
/// from that one. A manager also needs a current kubeconfig.
async fn renew_if_due(member: &ClusterMember) -> bool {
    let now = Timestamp::now().as_second();
    // This comes before the node's own certificate is renewed by the new CA, so that there is no
    // moment at which clients that trust only the former CA are rejected.
    let former_certificate = match &member.inner.manager {
        Some(manager) => manager.update_former_certificate(member).await,
        None => Ok(()),
    };
    if let Err(error) = &former_certificate {
        tracing::debug!(error = error.message, "failed to present a certificate of the former CA");
    }
    let credentials = member.inner.tls.credentials();
    let is_out_of_date = credentials.is_out_of_date(now);
    // A corrected clock makes the certificate valid again without a renewal.
    if !is_out_of_date {
        member.set_dates_problem(None);
    }

    if credentials.needs_renewal(now)
        || credentials.validity().is_ok_and(|(start, _)| now - start > AGE_MAX)
        || !credentials.is_signed_by_current_ca()
        || !credentials.is_valid_for_any_node()
        || lacks_address(member, &credentials).await
    {
        // Managers reject ordinary requests with a certificate that is out of date. A manager signs
        // a new one itself then, see `renew`.
        let renewed = match is_out_of_date && member.inner.manager.is_none() {
            true => expired_certificate::request_renewal(&member.membership()).await,
            false => renew(member).await,
        };
        match renewed {
            Ok(renewed) => use_renewed_certificate(member, renewed),
            Err(error) => {
                tracing::warn!(error = error.message, "failed to renew this node's certificate");
                if is_out_of_date {
                    report_dates(member, &credentials, &error);
                }
                if error.is_removed() {
                    member.handle_removal();
                }
            }
        }
    }
    if let Some(manager) = &member.inner.manager {
        manager.refresh_kubeconfig(member).await;
        // A new kubeconfig needs a quorum, which may wait for the clocks of other managers.
        if Manager::is_kubeconfig_due(member, now).await {
            return false;
        }
    }
    let credentials = member.inner.tls.credentials();
    former_certificate.is_ok()
        && !credentials.is_out_of_date(now)
        && credentials.is_signed_by_current_ca()
}

/// Whether this is a manager whose certificate lacks its address, or that of the service
/// `kubernetes`. Clients of the Kubernetes API verify these addresses; nodes verify names instead.
async fn lacks_address(member: &ClusterMember, credentials: &NodeCredentials) -> bool {
    let Some(manager) = &member.inner.manager else { return false };
    let Ok(cluster) = manager.records.local_cluster().await else { return false };
    let is_valid_for_node = credentials.is_valid_for(member.membership().advertise);
    let service = names::api_address(cluster.service_cidr.network());
    !is_valid_for_node || !credentials.is_valid_for(service.into())
}

/// Uses the certificate in a `renewed` membership.
fn use_renewed_certificate(member: &ClusterMember, renewed: Membership) {
    // The certificate is for the role in the node's record. If that is another one, the node is
    // about to change its role, which brings its own certificate. Until then this one is only
    // useful if the current one is out of date. So is one from a manager with a wrong clock.
    let has_other_role = renewed.role != member.membership().role;
    let now = Timestamp::now().as_second();
    let is_doubtful = has_other_role || renewed.credentials.is_out_of_date(now);
    if is_doubtful && !member.inner.tls.credentials().is_out_of_date(now) {
        return;
    }
    match member.set_certificate(renewed.credentials) {
        Ok(()) => {
            member.set_problem(None);
            member.set_dates_problem(None);
            tracing::info!("renewed this node's certificate");
        }
        Err(error) => tracing::error!(%error, "failed to use the renewed certificate"),
    }
}

/// Reports a certificate that is out of date in `pontoon status`: other nodes reject this one.
fn report_dates(member: &ClusterMember, credentials: &NodeCredentials, renewal_error: &RpcError) {
    let Ok(validity) = credentials.validity() else { return };
    let [start, end] =
        <[i64; 2]>::from(validity).map(|time| Timestamp::from_second(time).unwrap_or_default());
    let fault = match Timestamp::now() < start {
        true => format!("is not valid before {start} (is the clock right?)"),
        false => format!("expired at {end}"),
    };
    member.set_dates_problem(Some(format!(
        "this node's certificate {fault} and has not been renewed yet: {}",
        renewal_error.message
    )));
}

/// The membership with a new certificate, for the role in the node's record.
pub(super) async fn renew(member: &ClusterMember) -> Result<Membership, RpcError> {
    let request = CertificateRequest::create().map_err(|e| RpcError::internal(&e))?;
    let body = RenewRequest { request_pem: request.request_pem };
    let mut membership = member.membership();
    let now = Timestamp::now().as_second();
    // From the membership, because the client ignores an empty list and keeps managers that are
    // gone.
    let is_alone = super::other_managers(&membership).is_empty();
    let response: RenewResponse = match &member.inner.manager {
        // The only manager signs its own certificate. So does one whose certificate is out of
        // date, which the others would reject.
        Some(manager) if is_alone || membership.credentials.is_out_of_date(now) => {
            manager.sign_own_request(&membership, &body.request_pem).await?
        }
        _ => member.inner.client.call(Method::POST, "/v1/renew", &body).await?,
    };
    membership.role = response.role;
    membership.raft_id = response.raft_id;
    membership.credentials = NodeCredentials {
        certificate_pem: response.certificate_pem,
        key_pem: request.key_pem,
        ca_pem: membership.credentials.ca_pem,
    };
    Ok(membership)
}
