//! This node in its cluster. Bootstraps, joins and leaves a cluster, and returns join tokens, the
//! gossip members and the kubeconfig.

use std::net::SocketAddr;
use std::sync::Arc;

use hyper::body::Incoming;
use ipnet::Ipv4Net;
use jiff::Timestamp;
use pontoon_admin_types::cluster::membership::{
    ForcedCluster, InitParameters, JoinToken, JoinTokenParameters, Joined, Kubeconfig,
    LeaveParameters, LeftCluster, MemberList, MemberSummary, NewCluster,
};
use pontoon_admin_types::services::users::NewUser;
use pontoon_api_kube::kubeconfig;
use pontoon_cluster::admins::AdminCertificate;
use pontoon_cluster::quorum::redundancy_warning;
use pontoon_cluster::records::TokenRequest;
use pontoon_cluster::rpc::{RpcError, read_json};
use pontoon_config::{RequestedRanges, longest_prefix, parse_range};
use pontoon_dialect::ExtendedCommand;
use pontoon_http::Body;
use pontoon_local_volumes::RemainingData;
use pontoon_rbac::Identity;
use pontoon_store::Read;
use serde_json::{Value, json};

use crate::daemon::{Daemon, JoinOutcome};
use crate::nodes::node_role;
use crate::users;

/// Certificates normally last a year. One with a shorter lifetime was limited on purpose.
const FULL_LIFETIME_SECONDS: i64 = 364 * 86_400;

/// Bootstraps a cluster.
pub(crate) async fn init(daemon: &Arc<dyn Daemon>, body: Incoming) -> Result<NewCluster, RpcError> {
    let options: InitParameters = read_json(body).await?;
    let ranges = RequestedRanges {
        pods: range("--cluster-cidr", options.cluster_cidr.as_deref(), longest_prefix::PODS)?,
        services: range(
            "--service-cidr",
            options.service_cidr.as_deref(),
            longest_prefix::SERVICES,
        )?,
    };
    let member = daemon.init(options.advertise_addr, ranges).await?;
    let membership = &member.membership;
    let record = member.manager()?.records.cluster().await?;
    Ok(NewCluster {
        node: membership.node.clone(),
        cluster: membership.cluster.clone(),
        address: SocketAddr::new(membership.addresses().public, membership.ports.manager)
            .to_string(),
        worker_token: record.worker_token.to_string(),
        manager_token: record.manager_token.to_string(),
    })
}

/// Forces a new cluster with this manager as the only one.
pub(crate) async fn force(daemon: &Arc<dyn Daemon>) -> Result<ForcedCluster, RpcError> {
    let membership = daemon.force_new_cluster().await?;
    Ok(ForcedCluster { node: membership.node, cluster: membership.cluster })
}

/// Parses the address range of an option, whose prefix has at most `prefix_max` bits.
fn range(option: &str, text: Option<&str>, prefix_max: u8) -> Result<Option<Ipv4Net>, RpcError> {
    let parsed = text.map(|text| parse_range(text, prefix_max)).transpose();
    parsed.map_err(|why| RpcError::bad_request(format!("{option} {why}")))
}

/// Joins a cluster.
pub(crate) async fn join(daemon: &Arc<dyn Daemon>, body: Incoming) -> Result<Joined, RpcError> {
    let JoinOutcome { membership, was_member, manager_error, former_state, problem, warnings } =
        daemon.join(read_json(body).await?).await?;
    Ok(Joined {
        node: membership.node,
        role: membership.role.to_string(),
        cluster: membership.cluster,
        already: was_member,
        unreached: manager_error,
        former_state,
        problem,
        warning: (!warnings.is_empty()).then(|| warnings.join("; ")),
    })
}

/// Leaves the cluster.
pub(crate) async fn leave(
    daemon: &Arc<dyn Daemon>,
    body: Incoming,
) -> Result<LeftCluster<RemainingData>, RpcError> {
    let options: LeaveParameters = read_json(body).await?;
    let warning = daemon.member().await.ok().and_then(|member| {
        let managers = member.manager().ok()?.store.members().len();
        let remaining_managers = managers.saturating_sub(1);
        redundancy_warning(remaining_managers)
    });
    let remaining = match daemon.member().await {
        Ok(member) => Some(member.running.remaining_data().await),
        Err(_) => None,
    };
    let kept = daemon.leave(options.force).await?.map(|dir| {
        format!(
            "this may be the last copy of the cluster state, so it was kept in {}, and its \
             automatic snapshots in {}. They contain the cluster's keys: delete them when you no \
             longer need them",
            dir.display(),
            dir.with_file_name("backups").display()
        )
    });
    let warning = kept.or(warning);
    Ok(LeftCluster { left: true, remaining, warning })
}

/// Returns a join token, and replaces it if that is requested or half of its lifetime is over.
pub(crate) async fn join_token(
    daemon: &Arc<dyn Daemon>,
    body: Body,
) -> Result<JoinToken, RpcError> {
    let options: JoinTokenParameters = read_json(body).await?;
    let member = daemon.member().await?;
    let records = &member.manager()?.with_quorum()?.records;
    let request = match options.rotate {
        true => TokenRequest::Rotate { ttl: options.ttl },
        false => TokenRequest::Reuse,
    };
    let now = Timestamp::now().as_second();
    let (token, expires) = records.token(node_role(options.role), request, now).await?;
    let membership = &member.membership;
    Ok(JoinToken {
        role: options.role.to_string(),
        token: token.to_string(),
        expires: expires.and_then(|end| Timestamp::from_second(end).ok()),
        address: SocketAddr::new(membership.addresses().public, membership.ports.manager)
            .to_string(),
    })
}

/// Lists the nodes as gossip sees them.
pub(crate) async fn members(daemon: &Arc<dyn Daemon>) -> Result<Value, RpcError> {
    let member = daemon.member().await?;
    let warning = member.manager().ok().and_then(|manager| manager.quorum.problem());
    let list = member
        .context
        .gossip
        .members()
        .borrow()
        .iter()
        .map(|member| MemberSummary {
            name: member.name.clone(),
            address: member.address.to_string(),
            status: member.status.as_str().to_owned(),
            role: member.meta.role.clone(),
            version: member.meta.version.clone(),
        })
        .collect();
    let mut members = json!(MemberList { members: list, warning, consul: None });
    member.extend_output(ExtendedCommand::Members, &mut members).await;
    Ok(members)
}

/// A kubeconfig for a remote administrator, who stays the same user. The built-in administrator's
/// key bypasses RBAC and outlives `pontoon user rm`, so only a caller who has such a key gets it.
/// Sessions, tokens and short-lived certificates get no kubeconfig, because it would outlast them.
pub(crate) async fn own_kubeconfig(
    daemon: &Arc<dyn Daemon>,
    caller: &Identity,
    serial: Option<&str>,
    server: Option<&str>,
) -> Result<Value, RpcError> {
    let member = daemon.member().await?;
    let records = &member.manager()?.with_quorum()?.records;
    let known = records.admin_certificates(Read::Linearizable).await?.list;
    let own = known.into_iter().find(|certificate| Some(certificate.serial.as_str()) == serial);
    let Some(own) = own.filter(|own| is_renewable(own, caller)) else {
        return Err(RpcError::forbidden(
            "you're signed in with a session, a token or a short-lived certificate, and a \
             kubeconfig lasts a year. To create one for a user that you can remove later, run \
             `pontoon user add NAME --role cluster-admin`",
        ));
    };

    let Some(user) = own.user else { return Ok(json!(kubeconfig(daemon, server).await?)) };
    let server = server.map(str::to_owned);
    let new = NewUser { name: user.name, group: user.group, role: None, namespace: None, server };
    users::add(daemon, new).await
}

/// Whether the certificate has the full lifetime, and is what authenticated the caller.
fn is_renewable(certificate: &AdminCertificate, caller: &Identity) -> bool {
    let is_callers = match &certificate.user {
        Some(user) => user.name == caller.user,
        None => caller.is_master(),
    };
    let issued = certificate.issued;
    is_callers && issued.is_none_or(|issued| certificate.expires - issued >= FULL_LIFETIME_SECONDS)
}

/// This manager's kubeconfig, with a context for each manager. The current context uses `server`,
/// by default this manager.
pub(crate) async fn kubeconfig(
    daemon: &Arc<dyn Daemon>,
    server: Option<&str>,
) -> Result<Kubeconfig, RpcError> {
    let mut member = daemon.member().await?;
    // Renew the certificate if it was revoked. That needs a quorum.
    if member.manager()?.with_quorum().is_ok() {
        member.membership = member.running.refresh_kubeconfig().await;
    }
    let membership = &member.membership;
    let path = daemon.config().kubeconfig();
    let text = tokio::fs::read_to_string(&path).await;
    let text = text.map_err(|e| RpcError::unavailable(format!("read {}: {e}", path.display())))?;
    let current_host = server.map_or(Ok(membership.addresses().public.to_string()), |server| {
        kubeconfig::host_of(server, &membership.managers)
    })?;
    let (managers, api_port) = (&membership.managers, membership.cluster_ports.kube);
    let namespace = None;
    let kubeconfig =
        kubeconfig::with_contexts(&text, &current_host, managers, api_port, namespace)?;
    Ok(Kubeconfig {
        kubeconfig: Some(kubeconfig),
        authorities: Some(membership.credentials.ca_pem.clone()),
    })
}

#[cfg(test)]
mod tests {
    use pontoon_cluster::admins::CertificateUser;

    use super::*;

    #[test]
    fn only_the_callers_own_full_length_certificate_is_renewed() {
        let certificate = |user: Option<&str>, days: i64| AdminCertificate {
            user: user.map(|name| CertificateUser { name: name.to_owned(), group: None }),
            issued: Some(0),
            expires: days * 86_400,
            ..AdminCertificate::default()
        };
        let eve = Identity::new("eve", []);

        assert!(is_renewable(&certificate(Some("eve"), 365), &eve));
        assert!(is_renewable(&certificate(None, 365), &Identity::admin()));
        assert!(!is_renewable(&certificate(Some("eve"), 30), &eve));
        assert!(!is_renewable(&certificate(Some("ann"), 365), &eve));
        assert!(!is_renewable(&certificate(None, 365), &eve));
    }
}
