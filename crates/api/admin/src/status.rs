//! The status of a node and its cluster, for `pontoon status`.

use std::sync::Arc;

use pontoon_cluster::identity::certificate::split_pem;
use pontoon_cluster::known_nodes::ManagerAddress;
use pontoon_cluster::membership::Membership;
use pontoon_cluster::quorum::is_alive;
use pontoon_cluster::rpc::RpcError;
use pontoon_config::DaemonConfig;
use pontoon_dialect::ExtendedCommand;
use pontoon_manager::view::View;
use pontoon_model::stack::Stack;
use pontoon_proxy::ProxyPaths;
use pontoon_store::MemberStatus;
use serde_json::{Value, json};

use crate::daemon::{Daemon, NodeStatus};
use crate::member::ClockFault;
use crate::{backups, ingress, nodes};

const STACK_WARNINGS_MAX: usize = 5;
const FULL_LOG: &str = "the replicated log cannot grow: its disk is full, or too many files are open; \
                        until that is fixed, writes are refused";

/// The status of this node and, on a manager, of the cluster.
pub(crate) async fn show(daemon: &Arc<dyn Daemon>) -> Result<Value, RpcError> {
    let config = daemon.config();
    let mut status = json!({
        "node": config.node_name,
        "version": env!("CARGO_PKG_VERSION"),
        "protocol": config.protocol,
        "cluster": Value::Null,
        "shutdownGracePeriodSeconds": config.shutdown_grace_period.as_secs(),
        "auditLog": config.audit.path,
    });
    let NodeStatus { membership, member, mut problems, mut warnings } = daemon.status().await;
    let leap = pontoon_clock::warning();
    status["clock"] = json!(leap);
    warnings.extend(leap);
    if let Some(membership) = &membership {
        add_membership(&mut status, membership, config);
    }
    let Some(member) = member else {
        status["problem"] = one_line(&problems);
        if membership.is_none() {
            status["warning"] = one_line(&warnings);
        }
        return Ok(status);
    };
    let (clock, outsiders) =
        tokio::join!(member.running.compare_clocks(), member.running.outsider_warnings());
    if let Some(ClockFault { message, is_locked_out }) = clock {
        status["clock"] = json!(message);
        // First, because a wrong clock causes other problems.
        if is_locked_out { &mut problems } else { &mut warnings }.insert(0, message);
    }
    let readiness = member.running.readiness();
    status["ready"] = json!(readiness.ready);
    status["waitsFor"] = json!(readiness.waits_for);
    status["tunnel"] = json!(member.running.tunnel());
    if let Ok(manager) = member.manager() {
        let store = manager.store.status();
        let leader = store.leadership.leader.and_then(|id| {
            manager.store.members().into_iter().find(|m| m.member.id == id).map(|m| m.member.name)
        });
        status["leader"] = json!(leader.unwrap_or_else(|| "none".to_owned()));
        status["revision"] = json!(store.revision);
        status["lastSnapshot"] = manager.snapshots.describe_last();
        warnings.extend(manager.snapshots.warning());
        status["clusterProtocol"] = json!(manager.store.protocol());
        status["secretsEncrypted"] = json!(member.encryption()?.is_enabled().await);
        warnings.extend(manager.store.members().iter().filter_map(reverted_log_warning));
        let quota_notice = quota_notice(store.keys_bytes, store.quota_bytes);
        if store.is_over_quota() { &mut problems } else { &mut warnings }.extend(quota_notice);
        problems.extend(store.failed.or_else(|| store.writes_refused.then(|| FULL_LOG.to_owned())));
        problems.extend(store.snapshot_waits.map(|shortage| shortage.to_string()));
        problems.extend(manager.quorum.problem_with_advice());
        problems.extend(member.encryption()?.problem().await);
        warnings.extend(manager.quorum.warning());
        warnings.extend(nodes::pressure_warning(&member, &config.node_name));
        warnings.extend(rotation_warning(&member.membership));
        warnings.extend(outsiders);
        warnings.extend(stack_warnings(&manager.view));
        warnings.extend(ingress::add_certificates(manager, &mut status));
    }
    warnings.extend(member.extend_output(ExtendedCommand::Status, &mut status).await);
    warnings.extend(pontoon_audit::problem());
    status["warning"] = one_line(&warnings);
    add_reachability(&mut status, &member.context.gossip.members().borrow());
    problems.extend(backups::add_summary(&member, &mut status));
    status["problem"] = one_line(&problems);
    Ok(status)
}

/// The first stacks whose newest version does not run.
fn stack_warnings(view: &View) -> Vec<String> {
    let cache = view.read();
    let findings =
        cache.list::<Stack>(None).flat_map(|stack| pontoon_diagnosis::stack::findings(stack));
    findings.take(STACK_WARNINGS_MAX).map(|finding| finding.cause.sentence()).collect()
}

/// The messages in one line; null if there are none.
fn one_line(messages: &[String]) -> Value {
    json!((!messages.is_empty()).then(|| messages.join("; ")))
}

/// The warning during a rotation of the certificate authority, which an administrator must finish.
/// Until then a node trusts two CAs.
fn rotation_warning(membership: &Membership) -> Option<String> {
    let has_former_ca = split_pem(&membership.credentials.ca_pem).count() > 1;
    let warning = "the cluster's former certificate authority is still accepted: `pontoon ca status` shows who needs it, \
                 `pontoon ca rotate --finish` ends it";
    has_former_ca.then(|| warning.to_owned())
}

/// What to say about a store that has used 80% of its quota, or all of it.
fn quota_notice(used: u64, quota: Option<u64>) -> Option<String> {
    let quota = quota.filter(|quota| used >= quota - quota / 5)?;
    let consequence =
        if used >= quota { "refuses new data" } else { "will refuse new data at 100%" };
    Some(format!(
        "the store uses {}% of its quota of {} MiB, and {consequence}: delete what is no longer \
         needed, or run `pontoon settings set store-quota=SIZE`",
        used * 100 / quota.max(1),
        quota >> 20
    ))
}

/// The warning about a manager whose disk lost acknowledged log entries.
fn reverted_log_warning(member: &MemberStatus) -> Option<String> {
    let first_lost = member.reverted?;
    Some(format!(
        "{0} lost log entries that it had acknowledged, from {first_lost} on, and received them again: its disk does not keep \
         synced data, or an old copy of its data directory was restored; check the disk of {0}, because with two such \
         managers acknowledged writes can be lost",
        member.member.name
    ))
}

/// Adds the node's membership and ports to the status.
fn add_membership(status: &mut Value, membership: &Membership, config: &DaemonConfig) {
    let node_ports = config.with_manager_port(membership.manager_port).ports;
    let cluster_ports = membership.cluster_ports;
    status["ingressLogs"] = json!(ProxyPaths::new(&config.data_dir, &config.run_dir).logs.to_str());
    status["ports"] = json!({
        "manager": node_ports.manager,
        "gossip": node_ports.gossip,
        "nodeApi": node_ports.node_api,
        "kube": cluster_ports.kube,
        "vxlan": cluster_ports.vxlan,
    });
    // The name in the cluster, even if the daemon was restarted with another one.
    status["node"] = json!(membership.node);
    status["cluster"] = json!(membership.cluster);
    status["role"] = json!(membership.role);
    status["address"] = json!(membership.advertise);
    status["clusterCidr"] = json!(membership.cluster_cidr);
    status["serviceCidr"] = json!(membership.service_cidr);
    let manager = |m: &ManagerAddress| json!({ "name": m.name, "address": m.address.ip() });
    status["managers"] = json!(membership.managers.iter().map(manager).collect::<Vec<Value>>());
}

/// Adds to each manager whether gossip sees it alive.
fn add_reachability(status: &mut Value, members: &[pontoon_gossip::GossipMember]) {
    for manager in status["managers"].as_array_mut().into_iter().flatten() {
        let is_reachable = members.iter().any(|m| manager["name"] == *m.name && is_alive(m));
        manager["reachable"] = json!(is_reachable);
    }
}
