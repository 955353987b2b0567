//! The status of a node and its cluster, for `pontoon status`.

use std::cmp::Reverse;
use std::sync::Arc;

use pontoon_backup::offsite::partial_status;
use pontoon_cluster::known_nodes::ManagerAddress;
use pontoon_cluster::membership::Membership;
use pontoon_cluster::quorum::is_alive;
use pontoon_cluster::rpc::RpcError;
use pontoon_config::DaemonConfig;
use pontoon_diagnosis::State;
use pontoon_diagnosis::cause::{Reach, Topic};
use pontoon_diagnosis::node::Conditions;
use pontoon_diagnosis::words::clause;
use pontoon_dialect::ExtendedCommand;
use pontoon_index::problem::{Problem, Subject};
use pontoon_model::rehearsal::Rehearsal;
use pontoon_model::resource::{NODES, PERSISTENT_VOLUME_CLAIMS, PODS};
use pontoon_proxy::ProxyPaths;
use serde_json::{Value, json};

use crate::caller::Caller;
use crate::daemon::{Daemon, NodeStatus};
use crate::member::Member;
use crate::{ingress, network_problems, paths};

/// How many of the cluster's problems a line spells out.
const PROBLEMS_SHOWN: usize = 5;
/// The fields of the status for every user, and for those who may list nodes.
const PUBLIC_FIELDS: [&str; 4] = ["version", "protocol", "cluster", "rehearsal"];
const NODE_FIELDS: [&str; 5] = ["node", "role", "address", "leader", "managers"];
pub(crate) const NOT_INDEXED: &str = "this manager has not diagnosed the cluster yet";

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
    let NodeStatus { membership, member, conditions } = daemon.status().await;
    if let Some(membership) = &membership {
        add_membership(&mut status, membership, config);
    }

    let mut problems = Some(Vec::new());
    if let Some(member) = member {
        add_member(&mut status, &member).await?;
        if let Ok(manager) = member.manager() {
            problems = manager.problems().await;
        }
        if let Some(problems) = &mut problems {
            paths::add_own_problems(&member, problems);
        }

        let known = problems.as_deref().unwrap_or_default();
        let selected = network_problems::select(&member.membership.node, &conditions, known);
        status["networkProblems"] = selected.iter().map(describe).collect();
    }
    add_diagnosis(&mut status, &conditions, problems);
    Ok(status)
}

/// As much of the status as a user's roles allow.
pub(crate) async fn show_to(
    daemon: &Arc<dyn Daemon>,
    caller: Caller<'_>,
) -> Result<Value, RpcError> {
    let mut whole = show(daemon).await?;
    if caller.is_administrator() {
        whole["user"] = json!(caller.user.user);
        return Ok(whole);
    }

    let mut status = json!({"user": caller.user.user, "namespaces": caller.namespaces(PODS)});
    let of_nodes = caller.may("list", NODES, "").then_some(NODE_FIELDS);
    for field in PUBLIC_FIELDS.into_iter().chain(of_nodes.into_iter().flatten()) {
        status[field] = whole[field].take();
    }
    let with_volumes = caller.namespaces(PERSISTENT_VOLUME_CLAIMS);
    if !with_volumes.is_empty() {
        status["backups"] = partial_status(&caller.manager.view.read(), &with_volumes, None);
    }

    let mut problems = caller.manager.problems().await;
    if let Some(problems) = &mut problems {
        problems.retain(|problem| caller.may_see(&problem.subject, &problem.needs));
    }
    add_diagnosis(&mut status, &Conditions::default(), problems);
    if caller.manager.with_quorum().is_err() {
        status["problem"] = json!("the managers have no quorum, so nothing can be changed");
    }
    Ok(status)
}

fn describe(Problem { subject, severity, verdict, cause, .. }: &Problem) -> Value {
    json!({"subject": subject.to_string(), "severity": severity, "verdict": verdict, "cause": cause})
}

async fn add_member(status: &mut Value, member: &Member) -> Result<(), RpcError> {
    let readiness = member.running.readiness();
    status["ready"] = json!(readiness.ready);
    status["waitsFor"] = json!(readiness.waits_for);
    status["tunnel"] = json!(member.running.tunnel());
    status["paths"] = json!(member.running.paths());

    if let Ok(manager) = member.manager() {
        let store = manager.store.status();
        let leader = store.leadership.leader.and_then(|id| {
            manager.store.members().into_iter().find(|m| m.member.id == id).map(|m| m.member.name)
        });
        status["leader"] = json!(leader.unwrap_or_else(|| "none".to_owned()));
        status["revision"] = json!(store.revision);
        status["lastSnapshot"] = manager.snapshots.describe_last();
        status["clusterProtocol"] = json!(manager.store.protocol());
        status["secretsEncrypted"] = json!(member.encryption()?.is_enabled().await);
        status["backups"] = pontoon_backup::offsite::summarize(&manager.view.read());
        let rehearsal = Rehearsal::of(manager.view.read().setting_annotations());
        status["rehearsal"] = json!(rehearsal.as_ref().map(Rehearsal::describe));
        ingress::add_certificates(manager, status);
    }

    member.extend_output(ExtendedCommand::Status, status).await;
    add_reachability(status, &member.context.gossip.members().borrow());
    Ok(())
}

/// Adds the node's conditions, and the cluster's problems; `None` if the index is not ready.
///
/// `problem` stops an upgrade, and scripts watch it. So it has only the failures of this node, and
/// data without its backups or copies. All else is a `warning`.
pub(crate) fn add_diagnosis(
    status: &mut Value,
    conditions: &Conditions,
    problems: Option<Vec<Problem>>,
) {
    let messages = |state: State| {
        let selected = conditions.iter().filter(|(ailment, _)| ailment.state() == state);
        Vec::from_iter(selected.map(|(_, message)| message.to_owned()))
    };
    let mut failures = messages(State::Failing);
    let mut warnings = messages(State::Warning);
    status["diagnosed"] = json!(problems.is_some());
    warnings.extend(problems.is_none().then(|| NOT_INDEXED.to_owned()));

    let own = Subject::node(status["node"].as_str().unwrap_or_default());
    let is_said = |problem: &Problem| {
        let mut said = conditions.iter().filter(|(ailment, _)| ailment.reach() != Reach::Advice);
        (problem.subject == own || problem.subject.is_cluster())
            && said.any(|(ailment, _)| ailment.topic() == problem.topic)
    };
    let others = problems.into_iter().flatten().filter(|problem| !is_said(problem));
    let (of_backups, others): (Vec<_>, Vec<_>) = others.partition(|problem| problem.is_of_backups);
    let (of_replicas, others) =
        others.into_iter().partition(|problem| problem.topic == Topic::Copies);
    warnings.extend(summarize(others));
    failures.extend(summarize(of_replicas));

    // `pontoon upgrade` takes this off the end of `problem`: the restart itself can fail a backup.
    let of_backups = summarize(of_backups);
    if let Some(backups) = status.get_mut("backups") {
        backups["problem"] = json!(of_backups);
    }
    failures.extend(of_backups);

    let clock = conditions.iter().find(|(ailment, _)| ailment.topic() == Topic::Clock);
    status["clock"] = json!(clock.map(|(_, message)| message));
    status["problem"] = json!(one_line(&failures));
    status["warning"] = json!(one_line(&warnings));
}

/// The worst problems, those of nodes first, and the number of the others.
fn summarize(mut problems: Vec<Problem>) -> Option<String> {
    problems.sort_by_key(|problem| (!problem.subject.is_node(), Reverse(problem.severity)));
    let shown = problems.iter().take(PROBLEMS_SHOWN);
    let mut parts = Vec::from_iter(
        shown.map(|problem| format!("{}: {}", problem.subject, clause(&problem.cause))),
    );

    let hidden = problems.len() - parts.len();
    parts.extend((hidden > 0).then(|| format!("{hidden} more in `pontoon problems`")));
    one_line(&parts)
}

fn one_line(messages: &[String]) -> Option<String> {
    (!messages.is_empty()).then(|| messages.join("; "))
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
