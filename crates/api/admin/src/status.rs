//! The status of a node and its cluster, for `pontoon status`.

use std::cmp::Reverse;
use std::sync::Arc;

use pontoon_admin_types::cluster::status::{
    BackupOverview, KnownManager, NetworkProblem, NodePorts, Status,
};
use pontoon_admin_types::data::variant_name;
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
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::caller::Caller;
use crate::daemon::{Daemon, NodeStatus};
use crate::member::Member;
use crate::{ingress, network_problems, paths};

/// How many of the cluster's problems a line spells out.
const PROBLEMS_SHOWN: usize = 5;
pub(crate) const NOT_INDEXED: &str = "this manager has not checked the cluster for problems yet";

/// The status of this node and, on a manager, of the cluster.
pub(crate) async fn show(daemon: &Arc<dyn Daemon>) -> Result<Status, RpcError> {
    let config = daemon.config();
    let mut status = Status {
        node: Some(config.node_name.clone()),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        protocol: Some(config.protocol),
        shutdown_grace_period_seconds: Some(config.shutdown_grace_period.as_secs()),
        audit_log: config.audit.path.clone().into(),
        ..Status::default()
    };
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
        status.network_problems = Some(selected.iter().map(describe).collect());
    }
    add_diagnosis(&mut status, &conditions, problems);
    Ok(status)
}

/// As much of the status as a user's roles allow.
pub(crate) async fn show_to(
    daemon: &Arc<dyn Daemon>,
    caller: Caller<'_>,
) -> Result<Status, RpcError> {
    let mut whole = show(daemon).await?;
    whole.user = Some(caller.user.user.clone());
    if caller.is_administrator() {
        return Ok(whole);
    }

    // Copy only the allowed fields, so that a new field is private by default.
    let mut status = Status {
        user: whole.user,
        namespaces: Some(caller.namespaces(PODS)),
        version: whole.version,
        protocol: whole.protocol,
        cluster: whole.cluster,
        rehearsal: whole.rehearsal,
        ..Status::default()
    };
    if caller.may("list", NODES, "") {
        status.node = whole.node;
        status.role = whole.role;
        status.address = whole.address;
        status.leader = whole.leader;
        status.managers = whole.managers;
    }
    let with_volumes = caller.namespaces(PERSISTENT_VOLUME_CLAIMS);
    if !with_volumes.is_empty() {
        let backups = partial_status(&caller.manager.view.read(), &with_volumes, None);
        status.backups = Some(typed(json!(backups))?);
    }

    let mut problems = caller.manager.problems().await;
    if let Some(problems) = &mut problems {
        problems.retain(|problem| caller.may_see(&problem.subject, &problem.needs));
    }
    add_diagnosis(&mut status, &Conditions::default(), problems);
    if caller.manager.with_quorum().is_err() {
        status.problem = Some(
            "the managers have no quorum, so you can't make changes until more than half of them \
             are reachable"
                .to_owned(),
        );
    }
    Ok(status)
}

fn describe(Problem { subject, severity, verdict, cause, .. }: &Problem) -> NetworkProblem {
    NetworkProblem {
        subject: subject.to_string(),
        severity: variant_name(severity),
        verdict: verdict.clone(),
        cause: cause.clone(),
    }
}

async fn add_member(status: &mut Status, member: &Member) -> Result<(), RpcError> {
    let readiness = member.running.readiness();
    status.ready = Some(readiness.ready).into();
    status.waits_for = Some(readiness.waits_for);
    status.served_by = member.running.served_by();
    status.tunnel = member.running.tunnel().into();
    let paths = member.running.paths().into_iter();
    status.paths = Some(paths.map(|(peer, path)| (peer, json!(path))).collect());

    if let Ok(manager) = member.manager() {
        let store = manager.store.status();
        let leader = store.leadership.leader.and_then(|id| {
            manager.store.members().into_iter().find(|m| m.member.id == id).map(|m| m.member.name)
        });
        status.leader = Some(leader.unwrap_or_else(|| "none".to_owned()));
        status.revision = Some(store.revision);
        status.last_snapshot = typed(manager.snapshots.describe_last())?;
        status.cluster_protocol = Some(manager.store.protocol());
        status.secrets_encrypted = member.encryption()?.is_enabled().await.into();
        let summary = pontoon_backup::offsite::summarize(&manager.view.read());
        status.backups = Some(BackupOverview { summary, ..BackupOverview::default() });
        let rehearsal = Rehearsal::of(manager.view.read().setting_annotations());
        status.rehearsal = typed(json!(rehearsal.as_ref().map(Rehearsal::describe)))?;
        status.certificates = ingress::certificate_overview(manager);
    }

    let mut dialects = json!({});
    member.extend_output(ExtendedCommand::Status, &mut dialects).await;
    status.dialects = typed(dialects)?;
    add_reachability(status, &member.context.gossip.members().borrow());
    Ok(())
}

/// Converts a part of the status that another crate builds.
fn typed<T: DeserializeOwned>(part: Value) -> Result<T, RpcError> {
    serde_json::from_value(part).map_err(|error| RpcError::internal(&error))
}

/// Adds the node's conditions, and the cluster's problems; `None` if the index is not ready.
///
/// `problem` stops an upgrade, and scripts watch it. So it has only the failures of this node, and
/// data without its backups or copies. All else is a `warning`.
pub(crate) fn add_diagnosis(
    status: &mut Status,
    conditions: &Conditions,
    problems: Option<Vec<Problem>>,
) {
    let messages = |state: State| {
        let selected = conditions.iter().filter(|(kind, _)| kind.state() == state);
        Vec::from_iter(selected.map(|(_, message)| message.to_owned()))
    };
    let mut failures = messages(State::Failing);
    let mut warnings = messages(State::Warning);
    status.diagnosed = Some(problems.is_some());
    warnings.extend(problems.is_none().then(|| NOT_INDEXED.to_owned()));

    let own = Subject::node(status.node.as_deref().unwrap_or_default());
    let is_said = |problem: &Problem| {
        let mut said = conditions.iter().filter(|(kind, _)| kind.reach() != Reach::Advice);
        (problem.subject == own || problem.subject.is_cluster())
            && said.any(|(kind, _)| kind.topic() == problem.topic)
    };
    let others = problems.into_iter().flatten().filter(|problem| !is_said(problem));
    let (of_backups, others): (Vec<_>, Vec<_>) = others.partition(|problem| problem.is_of_backups);
    let (of_replicas, others) =
        others.into_iter().partition(|problem| problem.topic == Topic::Copies);
    warnings.extend(summarize(others));
    failures.extend(summarize(of_replicas));

    // `pontoon upgrade` takes this off the end of `problem`: the restart itself can fail a backup.
    let of_backups = summarize(of_backups);
    if let Some(backups) = &mut status.backups {
        backups.problem.clone_from(&of_backups);
    }
    failures.extend(of_backups);

    let clock = conditions.iter().find(|(kind, _)| kind.topic() == Topic::Clock);
    status.clock = clock.map(|(_, message)| message.to_owned());
    status.problem = one_line(&failures);
    status.warning = one_line(&warnings);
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
fn add_membership(status: &mut Status, membership: &Membership, config: &DaemonConfig) {
    let node_ports = config.with_manager_port(membership.manager_port).ports;
    let cluster_ports = membership.cluster_ports;
    let logs = ProxyPaths::new(&config.data_dir, &config.run_dir).logs;
    status.ingress_logs = logs.to_str().map(str::to_owned).into();
    status.ports = Some(NodePorts {
        manager: node_ports.manager,
        gossip: node_ports.gossip,
        node_api: node_ports.node_api,
        kube: cluster_ports.kube,
        vxlan: cluster_ports.vxlan,
    });
    // The name in the cluster, even if the daemon was restarted with another one.
    status.node = Some(membership.node.clone());
    status.cluster = Some(membership.cluster.clone());
    status.role = Some(membership.role.to_string());
    status.address = Some(membership.advertise);
    status.cluster_cidr = Some(membership.cluster_cidr.to_string());
    status.service_cidr = Some(membership.service_cidr.to_string());
    let manager = |m: &ManagerAddress| KnownManager {
        name: m.name.clone(),
        address: Some(m.address.ip()),
        reachable: None,
    };
    status.managers = Some(membership.managers.iter().map(manager).collect());
}

/// Adds to each manager whether gossip sees it alive.
fn add_reachability(status: &mut Status, members: &[pontoon_gossip::GossipMember]) {
    for manager in status.managers.iter_mut().flatten() {
        let is_reachable = members.iter().any(|m| manager.name == m.name && is_alive(m));
        manager.reachable = Some(is_reachable);
    }
}
