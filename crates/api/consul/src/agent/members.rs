//! The agent's own node, and the members of the cluster.

use pontoon_store::Read;
use serde::Serialize;
use serde_json::{Value, json};

use crate::call::ConsulCall;
use crate::catalog::record::StringMap;
use crate::cluster::{ConsulMember, MemberState, VERSION};
use crate::error::ApiError;
use crate::forwarded;
use crate::permission::Permission;
use crate::response::ApiResponse;
use crate::server::ConsulServerInner;

/// A member of the cluster in responses. The numbers are those of Serf, Consul's gossip library:
/// the status, and the protocol versions of Consul 1.8.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct MemberView {
    name: String,
    addr: String,
    port: u16,
    tags: StringMap,
    status: u8,
    protocol_min: u8,
    protocol_max: u8,
    protocol_cur: u8,
    delegate_min: u8,
    delegate_max: u8,
    delegate_cur: u8,
}

impl MemberView {
    fn of(member: &ConsulMember, datacenter: &str) -> MemberView {
        let role = if member.is_server { "consul" } else { "node" };
        let build = format!("{VERSION}:pontoon");
        let tags = [
            ("build", build.as_str()),
            ("dc", datacenter),
            ("id", &member.id),
            ("role", role),
            ("segment", ""),
            ("vsn", "2"),
            ("vsn_max", "3"),
            ("vsn_min", "2"),
        ];
        let mut tags: StringMap =
            tags.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        if member.is_server {
            tags.insert("port".to_owned(), member.server_port.to_string());
        }
        MemberView {
            name: member.name.clone(),
            addr: member.address.ip().to_string(),
            port: member.address.port(),
            tags,
            status: match member.state {
                MemberState::Alive => 1,
                MemberState::Left => 3,
                MemberState::Failed => 4,
            },
            protocol_min: 1,
            protocol_max: 5,
            protocol_cur: 2,
            delegate_min: 2,
            delegate_max: 5,
            delegate_cur: 4,
        }
    }
}

pub(crate) async fn members(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    let inner = &call.server.inner;
    let members = inner.cluster.members();
    let visible =
        members.iter().filter(|member| call.authz.allows(Permission::NodeRead(&member.name)));
    let view: Vec<_> =
        visible.map(|member| MemberView::of(member, &inner.settings.datacenter)).collect();
    call.json(&view)
}

/// `agent/self`: configuration and statistics, as for `consul info`.
pub(crate) async fn self_info(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    let inner = &call.server.inner;
    // Workers forward their clients' requests, so a direct request is for this server.
    let (node, is_server) = (call.node(), !call.is_forwarded());
    call.require(Permission::AgentRead(node))?;
    let members = inner.cluster.members();
    let me = members.iter().find(|member| member.name == node);
    // All statistics are strings in Consul.
    let text = |value: &dyn ToString| Value::String(value.to_string());
    let datacenter = &inner.settings.datacenter;
    let mut stats = json!({
        "agent": {
            "check_monitors": "0", "check_ttls": "0", "checks": "0", "services": "0",
        },
        "build": { "prerelease": "", "revision": "pontoon", "version": VERSION },
        "consul": { "known_servers": text(&inner.cluster.peers().len()), "server": "false" },
        "serf_lan": { "members": text(&members.len()) },
    });
    if is_server {
        (stats["consul"], stats["raft"]) = server_stats(inner);
    }
    let (catalog, _) = call.server.catalog(Read::Local).await?;
    let meta = catalog.node(node).map(|entry| &entry.node.meta);
    call.json(&json!({
        "Config": {
            "Datacenter": datacenter,
            "NodeName": node,
            "NodeID": me.map(|me| &me.id),
            "Revision": "pontoon",
            "Server": is_server,
            "Version": VERSION,
        },
        "Coord": inner.cluster.coordinates().await.remove(node).unwrap_or_default(),
        "Member": me.map(|me| MemberView::of(me, datacenter)),
        "Stats": stats,
        "Meta": meta.cloned().unwrap_or_default(),
    }))
}

/// The `consul` and `raft` statistics of servers.
fn server_stats(inner: &ConsulServerInner) -> (Value, Value) {
    let status = inner.store.status();
    let (leader, is_leader) = (inner.cluster.leader().unwrap_or_default(), status.leadership.is_me);
    let text = |value: &dyn ToString| Value::String(value.to_string());
    let consul = json!({
        "bootstrap": "false",
        "known_datacenters": "1",
        "leader": text(&is_leader),
        "leader_addr": leader,
        "server": "true",
    });
    let raft = json!({
        "applied_index": text(&status.applied_index),
        "last_log_index": text(&status.last_index),
        "last_snapshot_index": text(&status.snapshot_index),
        "num_peers": text(&inner.cluster.peers().len().saturating_sub(1)),
        "state": if is_leader { "Leader" } else { "Follower" },
    });
    (consul, raft)
}

/// Joining needs a join token, so this only succeeds for members.
pub(crate) async fn join(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    call.require(Permission::AgentWrite(call.node()))?;
    let address = call.path_param("Missing address")?;
    let is_member = |member: &ConsulMember| {
        member.address.ip().to_string() == address || member.address.to_string() == address
    };
    if call.server.inner.cluster.members().iter().any(is_member) {
        return Ok(ApiResponse::ok());
    }
    Err(ApiError::Unsupported(format!(
        "joining {address} by this API (run `pontoon join` on that machine)"
    )))
}

/// Applies the service definition files of the node that the client has asked.
pub(crate) async fn reload(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    call.require(Permission::AgentWrite(call.node()))?;
    if call.is_forwarded() {
        return Ok(forwarded::reload());
    }
    call.server.inner.cluster.reload().await.map_err(ApiError::Failed)?;
    Ok(ApiResponse::ok())
}

/// Makes the node that the client has asked leave the cluster.
pub(crate) async fn leave(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    call.require(Permission::AgentWrite(call.node()))?;
    if call.is_forwarded() {
        // The worker that forwarded the request leaves when it gets this response.
        return Ok(forwarded::leave());
    }
    call.server.inner.cluster.leave().await.map_err(ApiError::Failed)?;
    Ok(ApiResponse::ok())
}

/// Removes a failed node from the cluster.
pub(crate) async fn force_leave(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    let name = call.path_param("Missing node name")?;
    call.require(Permission::OperatorWrite)?;
    let members = call.server.inner.cluster.members();
    match members.iter().find(|member| member.name.eq_ignore_ascii_case(&name)) {
        None => Err(ApiError::Failed(format!("agent: No node found with name '{name}'"))),
        // As in Consul, members that are alive are not removed.
        Some(member) if member.state == MemberState::Alive => Ok(ApiResponse::ok()),
        Some(member) => {
            call.server.inner.cluster.remove(&member.name).await.map_err(ApiError::Failed)?;
            Ok(ApiResponse::ok())
        }
    }
}
