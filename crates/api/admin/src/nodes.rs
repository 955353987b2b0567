//! The nodes of the cluster, on managers.

pub(crate) mod drain;
pub(crate) mod maintenance;

use std::collections::BTreeMap;
use std::sync::Arc;

use http::{Response, StatusCode};
use k8s_openapi::api::core::v1::Node;
use pontoon_admin_types::cluster::nodes::{
    ChangedRole, CheckedChange, NodeList, NodeSummary, RemovedNode, ResumedDeletions, Role,
    RoleOptions,
};
use pontoon_admin_types::data::Omittable;
use pontoon_apiserver::{ListOptions, ObjectRef};
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::quorum::is_alive;
use pontoon_cluster::readiness::{self, NodeReadiness};
use pontoon_cluster::records::{NodeRecord, no_such_node};
use pontoon_cluster::rpc::{RpcError, read_json};
use pontoon_cluster::{roles, tags};
use pontoon_controllers::replication::placement::only_copy_on;
use pontoon_diagnosis::cause::ConditionKind;
use pontoon_http::{Body, UrlQuery};
use pontoon_index::availability::Availability;
use pontoon_manager::node_removal::redundancy_warning_without;
use pontoon_model::names;
use pontoon_model::node_state::NodeExt;
use pontoon_model::resource::NODES;
use pontoon_store::{Read, StoreRole};
use pontoon_volumes::{LostNodes, RecoverNode};

use crate::daemon::Daemon;
use crate::member::{Manager, Member};
use crate::volumes::{is_set, stream_progress};

/// Lists all nodes.
pub(crate) async fn list(daemon: &Arc<dyn Daemon>) -> Result<NodeList, RpcError> {
    let member = &daemon.member().await?;
    let manager = member.manager()?;
    // Without a quorum, list this manager's copy of the state and add a warning.
    let quorum_problem = manager.quorum.problem();
    let has_quorum = quorum_problem.is_none();
    let consistency = if has_quorum { Read::Linearizable } else { Read::Local };
    let records = manager.records.nodes(consistency).await?;
    // As in Kubernetes, resource version 0 accepts an outdated list.
    let resource_version = if has_quorum { None } else { Some(0) };
    let options = ListOptions { resource_version, ..ListOptions::default() };
    let objects = manager.objects.list_as::<Node>(None, &options).await;
    let objects = objects.map_err(|status| RpcError::unavailable(status.message))?;
    let objects: BTreeMap<&str, &Node> =
        objects.iter().filter_map(|node| Some((node.metadata.name.as_deref()?, node))).collect();
    let links = member.running.tunnel().map(|tunnel| tunnel.links).unwrap_or_default();
    let nodes = records.iter().map(|record| {
        let object = objects.get(record.name.as_str()).copied();
        NodeSummary { tunnel: links.get(&record.name).cloned(), ..describe(member, record, object) }
    });
    let warning = match quorum_problem {
        Some(problem) => Some(format!("this list may be outdated: {problem}")),
        None => {
            let outsiders = member.running.outsiders().await;
            let warnings = Vec::from_iter(outsiders.iter().map(|(_, message)| message));
            (!warnings.is_empty()).then(|| warnings.join("; "))
        }
    };
    Ok(NodeList { nodes: nodes.collect(), warning })
}

/// Recovers the data of a lost node, or only plans that.
pub(crate) async fn recover(
    daemon: &Arc<dyn Daemon>,
    name: &str,
    query: &UrlQuery,
) -> Result<Response<Body>, RpcError> {
    let volumes = daemon.member().await?.manager()?.with_quorum()?.volumes.clone();
    let node = name.to_owned();
    if is_set(query, "dryRun") {
        return Ok(stream_progress(|_| async move { LostNodes::new(&volumes).plan(&node).await }));
    }
    let is_off = is_set(query, "nodeIsOff");
    Ok(stream_progress(|report| async move {
        RecoverNode::perform(&volumes, node, is_off, report).await
    }))
}

/// Whether [`resume_deletions`] would end a hold.
pub(crate) fn check_deletions() -> ResumedDeletions {
    ResumedDeletions { were_held: pontoon_deletions::are_held() }
}

/// Ends the hold on deletions.
pub(crate) async fn resume_deletions(
    daemon: &Arc<dyn Daemon>,
) -> Result<ResumedDeletions, RpcError> {
    let member = daemon.member().await?;
    Ok(ResumedDeletions { were_held: member.running.resume_deletions().await? })
}

/// A node's fields in the list, from its record, its Node object if it has one yet, and what this
/// manager knows about it as a `member` of the cluster.
fn describe(member: &Member, record: &NodeRecord, object: Option<&Node>) -> NodeSummary {
    let spec = object.and_then(|node| node.spec.as_ref());
    let status = object.and_then(|node| node.status.as_ref());
    let (readiness, keeps_pods) = readiness(object);
    let (pods, availability) = load(member, &record.name, object);
    let node_info = status.and_then(|status| status.node_info.as_ref());
    let (pontoon_version, protocol_version) = versions_in_gossip(member, &record.name).unzip();
    NodeSummary {
        name: record.name.clone(),
        status: readiness.to_owned(),
        pressure: object.into_iter().flat_map(pressure).map(str::to_owned).collect(),
        keeps_pods,
        availability: Some(availability.as_str().to_owned()),
        role: record.role.to_string(),
        manager_status: manager_status(member, record, object).map(str::to_owned),
        version: node_info.map(|info| info.kubelet_version.clone()),
        program: pontoon_version,
        architecture: node_info.map(|info| info.architecture.clone()),
        protocol: protocol_version,
        address: Some(record.address),
        behind_nat: record.is_behind_nat(),
        pod_cidr: spec.and_then(|spec| spec.pod_cidr.clone()),
        pods: Some(pods),
        tunnel: None,
    }
}

/// The status of a node in the list, and whether its pods stay there: also if it is not ready only
/// because its firewall drops packets.
fn readiness(object: Option<&Node>) -> (&'static str, bool) {
    let Some(node) = object.filter(|node| node.ready_condition().is_some()) else {
        // The node has not reported yet.
        return ("Joining", false);
    };
    // Shortly after the condition is set, a controller removes these taints. Only then does the
    // node take pods.
    let taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    let taints = taints.filter(|taint| {
        [names::TAINT_NOT_READY, names::TAINT_UNREACHABLE].contains(&taint.key.as_str())
    });
    let effects: Vec<&str> = taints.map(|taint| taint.effect.as_str()).collect();
    let is_ready = node.is_ready() && effects.is_empty();
    let readiness = if is_ready { "Ready" } else { "NotReady" };
    (readiness, node.can_run_pods() && !effects.contains(&"NoExecute"))
}

/// The node's conditions that say that a resource is low, such as `DiskPressure`.
fn pressure(node: &Node) -> Vec<&'static str> {
    let known_conditions = pontoon_diagnosis::node::known_conditions(node).map(|(kind, _)| kind);
    known_conditions.filter(|kind| kind.is_pressure()).map(ConditionKind::condition).collect()
}

/// How many pods are on a node, and whether it takes more.
fn load(member: &Member, name: &str, object: Option<&Node>) -> (usize, Availability) {
    let Ok(manager) = member.manager() else { return (0, Availability::Active) };
    let view = manager.view.read();
    let availability = object.map(|node| Availability::of(node, &view)).unwrap_or_default();
    (view.pods_on(name).count(), availability)
}

/// A node's version of Pontoon and the newest protocol version that it supports, from gossip.
fn versions_in_gossip(member: &Member, node: &str) -> Option<(String, u32)> {
    let gossip_members = member.context.gossip.members();
    let gossip_members = gossip_members.borrow();
    let found = gossip_members.iter().find(|member| member.name == node)?;
    Some((found.meta.version.clone(), tags::protocol(found)))
}

/// A manager's state in the raft group; `None` for a worker.
fn manager_status(
    member: &Member,
    record: &NodeRecord,
    object: Option<&Node>,
) -> Option<&'static str> {
    if record.role == NodeRole::Worker {
        return None;
    }
    let manager = member.manager().ok()?;
    let gossip_members = member.context.gossip.members();
    let is_unreachable = object.is_some_and(Node::is_recorded_lost)
        || gossip_members.borrow().iter().any(|m| m.name == record.name && !is_alive(m));
    let raft_member = manager.store.members().into_iter().find(|m| m.member.id == record.raft_id);
    Some(match raft_member {
        None => "Joining",
        Some(_) if is_unreachable => "Unreachable",
        Some(_) if object.is_some_and(Node::has_stalled_store) => "Stalled",
        Some(raft_member) if raft_member.is_leader => "Leader",
        Some(_) if record.learner => "Learner",
        // It gets its vote once it has caught up with the leader.
        Some(raft_member) if raft_member.role == StoreRole::Learner => "Joining",
        Some(_) => "Reachable",
    })
}

/// The readiness of a node, as it reports itself.
pub(crate) async fn readiness_of(
    daemon: &Arc<dyn Daemon>,
    name: &str,
) -> Result<NodeReadiness, RpcError> {
    let member = daemon.member().await?;
    if member.membership.node == name {
        return Ok(member.running.readiness());
    }
    let manager = member.manager()?;
    manager.records.node(name, Read::Local).await?.ok_or_else(|| no_such_node(name))?;
    readiness::request(&manager.dialer, name).await
}

/// Changes a node's role in its record. The node then applies the change itself.
pub(crate) async fn change_role(
    daemon: &Arc<dyn Daemon>,
    name: &str,
    body: Body,
) -> Result<ChangedRole, RpcError> {
    let options: RoleOptions = read_json(body).await?;
    set_role(&daemon.member().await?, name, node_role(options.role)).await
}

pub(crate) fn node_role(role: Role) -> NodeRole {
    match role {
        Role::Manager => NodeRole::Manager,
        Role::Worker => NodeRole::Worker,
    }
}

/// Makes a node a manager or a worker.
///
/// # Errors
/// When no such node exists, or the managers would lose their quorum.
pub async fn set_role(
    member: &Member,
    name: &str,
    role: NodeRole,
) -> Result<ChangedRole, RpcError> {
    match role {
        NodeRole::Manager => promote(member, name).await,
        NodeRole::Worker => demote(member, name).await,
    }
}

/// Makes a node a manager.
async fn promote(member: &Member, name: &str) -> Result<ChangedRole, RpcError> {
    let manager = member.manager()?.with_quorum()?;
    let gossip_members = member.context.gossip.members().borrow().clone();
    let (records, store) = (&manager.records, &manager.store);
    let node = roles::promote(records, store, &gossip_members, name, StoreRole::Voter).await?;
    Ok(ChangedRole { name: node.name, role: node.role.to_string(), warning: Omittable::default() })
}

/// Makes a node a worker. The response has a warning if too few managers remain.
async fn demote(member: &Member, name: &str) -> Result<ChangedRole, RpcError> {
    let records = &member.manager()?.with_quorum()?.records;
    let nodes_before = records.nodes(Read::Linearizable).await?;
    let node = records.demote(name, |manager| is_node_alive(member, manager)).await?;
    let warning = redundancy_warning_without(&nodes_before, &node.name);
    Ok(ChangedRole { name: node.name, role: node.role.to_string(), warning: warning.into() })
}

/// Removes a node from the cluster, but not this one. A live node is removed only with `force`.
///
/// # Errors
/// When no such node exists, it is alive, or the managers would lose their quorum.
pub async fn remove_node(
    member: &Member,
    user: &str,
    name: &str,
    force: bool,
) -> Result<RemovedNode, RpcError> {
    let manager = member.manager()?.with_quorum()?;
    check_volumes(manager, name, force)?;
    let (gossip, this_node) = (&member.context.gossip, &member.membership.node);
    let removal = manager.removal.remove_by_name(gossip, this_node, name, force);
    let node = ObjectRef { resource: NODES, namespace: None, name };
    let warning = manager.objects.deleting_for(user, node, removal).await?;
    Ok(RemovedNode { name: name.to_owned(), removed: true, warning })
}

/// Runs the checks of [`remove_node`], and changes nothing.
pub(crate) async fn check_removal(
    member: &Member,
    name: &str,
    query: &UrlQuery,
) -> Result<CheckedChange, RpcError> {
    let manager = member.manager()?.with_quorum()?;
    let force = is_set(query, "force");
    check_volumes(manager, name, force)?;
    let (gossip, this_node) = (&member.context.gossip, &member.membership.node);
    let checked = manager.removal.check(gossip, this_node, name, force).await;
    let (record, consequence) = checked.map_err(for_check)?;
    let alive = is_node_alive(member, &record).then(|| format!("node {name} is still running"));
    let risks = alive.into_iter().chain(only_copy_risk(manager, name)).collect();
    Ok(CheckedChange { consequence, risks })
}

/// Runs the checks of a demotion, and changes nothing.
pub(crate) async fn check_demotion(member: &Member, name: &str) -> Result<CheckedChange, RpcError> {
    let nodes = member.manager()?.with_quorum()?.records.nodes(Read::Linearizable).await?;
    let node = nodes.iter().find(|node| node.name == name);
    let node = node.ok_or_else(|| for_check(no_such_node(name)))?;
    node.check_demotion(nodes.iter(), |manager| is_node_alive(member, manager))?;
    Ok(CheckedChange { consequence: redundancy_warning_without(&nodes, name), risks: Vec::new() })
}

/// A check never returns 404, so that the client can tell it from a daemon that has no such check.
pub(crate) fn for_check(error: RpcError) -> RpcError {
    match error.status == StatusCode::NOT_FOUND.as_u16() {
        true => RpcError::bad_request(error.message),
        false => error,
    }
}

fn is_node_alive(member: &Member, node: &NodeRecord) -> bool {
    let gossip_members = member.context.gossip.members();
    gossip_members.borrow().iter().any(|m| m.name == node.name && is_alive(m))
}

fn only_copy_risk(manager: &Manager, name: &str) -> Option<String> {
    let view = manager.view.read();
    let claim = only_copy_on(&view, name)?;
    let volume = format!("{}/{}", claim.namespace(), claim.name);
    Some(format!("node {name} has the only current copy of the volume {volume}"))
}

fn check_volumes(manager: &Manager, name: &str, force: bool) -> Result<(), RpcError> {
    match only_copy_risk(manager, name) {
        Some(risk) if !force => Err(RpcError::conflict(format!(
            "{risk}. Wait until `pontoon volume ls` shows a second copy, or add --force to remove \
             the node and risk losing data"
        ))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_node_is_ready_when_it_takes_pods() {
        // The status and reason of `Ready`, the effects of the taint `not-ready`, and the result.
        for (status, reason, effects, expected) in [
            ("True", "KubeletReady", &[][..], ("Ready", true)),
            ("True", "KubeletReady", &["NoSchedule", "NoExecute"], ("NotReady", false)),
            ("False", "CgroupsNotReady", &[], ("NotReady", false)),
            ("False", names::FIREWALL_BLOCKS_PODS, &["NoSchedule"], ("NotReady", true)),
        ] {
            let taint = |effect: &&str| json!({ "key": names::TAINT_NOT_READY, "effect": effect });
            let taints: Vec<Value> = effects.iter().map(taint).collect();
            let ready = json!({ "type": "Ready", "status": status, "reason": reason });
            let node = json!({
                "metadata": {}, "spec": { "taints": taints }, "status": { "conditions": [ready] },
            });
            let node = serde_json::from_value(node).unwrap();
            assert_eq!(readiness(Some(&node)), expected, "{reason} {effects:?}");
        }
        assert_eq!(readiness(None), ("Joining", false));
    }
}
