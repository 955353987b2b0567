//! The hosts that Ingresses serve, and their certificates.

use std::sync::Arc;

use jiff::Timestamp;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::ingress::{self, CertificateSummary};
use pontoon_controllers::label_routes::with_unread_traefik_labels;
use serde_json::{Value, json};

use crate::daemon::Daemon;
use crate::listeners;
use crate::member::Manager;

/// Lists the hosts.
pub(crate) async fn list(daemon: &Arc<dyn Daemon>) -> Result<Value, RpcError> {
    let member = daemon.member().await?;
    let manager = member.manager()?;
    let mut hosts = ingress::hosts(&manager.view.read());
    listeners::add_problems(&member, &mut hosts).await;
    let unserved = ingress::unserved(&manager.view.read());
    let gateway_backends = pontoon_controllers::gateway_routes::backends(&manager.view.read());
    let unread = with_unread_traefik_labels(&manager.view.read());
    let unread = Vec::from_iter(unread.into_iter().map(|workload| {
        format!("{}/{}", workload.namespace.unwrap_or_default(), workload.name.unwrap_or_default())
    }));
    Ok(json!({
        "hosts": hosts,
        "unserved": unserved,
        "gatewayBackends": gateway_backends,
        "unreadTraefikLabels": unread,
        "warning": manager.quorum.problem(),
    }))
}

/// Adds the number of certificates to the status, with the one that expires first. Returns a
/// warning if that has less than a quarter of its lifetime left: it is renewed with a third.
pub(crate) fn add_certificates(manager: &Manager, status: &mut Value) -> Option<String> {
    let all = ingress::certificates(&manager.view.read());
    let first = all.iter().min_by_key(|certificate| certificate.not_after)?;
    let self_signed = all.iter().filter(|certificate| certificate.self_signed).count();
    status["certificates"] =
        json!({"count": all.len(), "selfSigned": self_signed, "firstToExpire": first});
    let now = Timestamp::now();
    let is_overdue = |one: &&CertificateSummary| {
        one.not_after.duration_since(now) < one.not_after.duration_since(one.not_before) / 4
    };
    let overdue = all.iter().filter(is_overdue).min_by_key(|certificate| certificate.not_after)?;
    let verb = if overdue.not_after < now { "expired" } else { "expires" };
    Some(format!(
        "the certificate in the Secret {} {verb} on {}; see `pontoon ingress ls`",
        overdue.secret,
        overdue.not_after.strftime("%F")
    ))
}
