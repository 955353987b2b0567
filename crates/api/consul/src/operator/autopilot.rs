//! `/v1/operator/autopilot/`: the health of the servers, as seen by the one that responds.

use std::time::Duration;

use futures::future::BoxFuture;
use http::{Method, StatusCode};
use jiff::{Timestamp, Unit};
use pontoon_go_compat::duration::GoDuration;
use pontoon_store::StoreRole;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::call::ConsulCall;
use crate::cluster::MemberState;
use crate::cluster::VERSION;
use crate::error::ApiError;
use crate::json;
use crate::permission::Permission;
use crate::response::ApiResponse;
use crate::server::ConsulServer;

/// A server is unhealthy after this time without contact to the leader.
const LAST_CONTACT_MAX: Duration = Duration::from_secs(1);
/// A server is unhealthy if it lacks more entries of the log.
const TRAILING_MAX: u64 = 250;

/// The interval of the checks, as in Consul.
const HEALTH_INTERVAL: Duration = Duration::from_secs(2);

/// The configuration, which cannot be changed.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct AutopilotConfiguration {
    cleanup_dead_servers: bool,
    last_contact_threshold: GoDuration,
    max_trailing_logs: u64,
    min_quorum: u64,
    server_stabilization_time: GoDuration,
    redundancy_zone_tag: &'static str,
    disable_upgrade_migration: bool,
    upgrade_version_tag: &'static str,
    create_index: u64,
    modify_index: u64,
}

const CONFIGURATION: AutopilotConfiguration = AutopilotConfiguration {
    // Servers are only removed with their node.
    cleanup_dead_servers: false,
    last_contact_threshold: GoDuration { nanos: LAST_CONTACT_MAX.as_nanos() as i64 },
    max_trailing_logs: TRAILING_MAX,
    min_quorum: 0,
    server_stabilization_time: GoDuration { nanos: 0 },
    redundancy_zone_tag: "",
    disable_upgrade_migration: false,
    upgrade_version_tag: "",
    create_index: 1,
    modify_index: 1,
};

/// A requested configuration. Missing fields are zero, as in Consul.
#[derive(Default, PartialEq, Deserialize)]
#[serde(default)]
struct ConfigurationRequest {
    #[serde(rename = "cleanupdeadservers")]
    cleanup_dead_servers: bool,
    #[serde(rename = "lastcontactthreshold")]
    last_contact_threshold: GoDuration,
    #[serde(rename = "maxtrailinglogs")]
    max_trailing_logs: u64,
    #[serde(rename = "minquorum")]
    min_quorum: u64,
    #[serde(rename = "serverstabilizationtime")]
    server_stabilization_time: GoDuration,
    #[serde(rename = "redundancyzonetag")]
    redundancy_zone_tag: String,
    #[serde(rename = "disableupgrademigration")]
    disable_upgrade_migration: bool,
    #[serde(rename = "upgradeversiontag")]
    upgrade_version_tag: String,
}

pub(crate) async fn configuration(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    if call.method == Method::GET {
        call.require(Permission::OperatorRead)?;
        return call.json(&CONFIGURATION);
    }
    call.require(Permission::OperatorWrite)?;
    let bad = |what: &str, message: String| {
        ApiError::BadRequest(format!("Bad request: Error parsing {what}: {message}"))
    };
    let body = json::decode(&call.body).map_err(|message| bad("autopilot config", message))?;
    reject_unknown(&body).map_err(|message| bad("autopilot config", message))?;
    let requested: ConfigurationRequest =
        json::from_value(body).map_err(|message| bad("autopilot config", message))?;
    let expected_index =
        call.query.number("cas").map_err(|error| bad("cas value", error.to_string()))?;
    if expected_index.is_some_and(|index| index != CONFIGURATION.modify_index) {
        return call.json(&false);
    }
    let current = ConfigurationRequest {
        last_contact_threshold: CONFIGURATION.last_contact_threshold,
        max_trailing_logs: TRAILING_MAX,
        ..ConfigurationRequest::default()
    };
    // Setting the current values succeeds.
    if requested == current {
        return call.json(&true);
    }
    Err(ApiError::Unsupported("changing the autopilot configuration".to_owned()))
}

/// Rejects unknown fields, with Go's message.
fn reject_unknown(body: &Value) -> Result<(), String> {
    let fields = body.as_object().ok_or_else(|| "it must be an object".to_owned())?;
    let known_fields = serde_json::to_value(CONFIGURATION).map_err(|error| error.to_string())?;
    let is_known = |name: &&String| {
        known_fields.as_object().is_some_and(|known_fields| {
            known_fields.keys().any(|known| known.eq_ignore_ascii_case(name))
        })
    };
    match fields.keys().find(|name| !is_known(name)) {
        Some(name) => Err(format!("json: unknown field {name:?}")),
        None => Ok(()),
    }
}

/// The health of all servers.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct AutopilotHealth {
    pub(crate) healthy: bool,
    /// How many voters may fail without losing the quorum.
    pub(crate) failure_tolerance: usize,
    servers: Vec<ServerHealth>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServerHealth {
    #[serde(rename = "ID")]
    id: String,
    name: String,
    address: String,
    serf_status: &'static str,
    version: &'static str,
    leader: bool,
    last_contact: GoDuration,
    last_term: u64,
    last_index: u64,
    healthy: bool,
    voter: bool,
    /// Since when its health has not changed.
    stable_since: Timestamp,
}

pub(crate) async fn health(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    call.require(Permission::OperatorRead)?;
    let health = servers_health(&call.server);
    let status = if health.healthy { StatusCode::OK } else { StatusCode::TOO_MANY_REQUESTS };
    ApiResponse::json_with(status, &health, call.pretty())
}

/// The health of all servers. Only the leader knows the last contact and the log position of each;
/// other servers rely on gossip.
pub(crate) fn servers_health(server: &ConsulServer) -> AutopilotHealth {
    let (inner, now) = (&server.inner, Timestamp::now());
    let status = inner.store.status();
    let members = inner.cluster.servers();
    let gossip_state = |name: &str| {
        let member = members.iter().find(|member| member.name == name);
        member.map_or(MemberState::Failed, |member| member.state)
    };
    let server_health = |member_status: pontoon_store::MemberStatus| {
        let state = gossip_state(&member_status.member.name);
        // Both are none unless this server is the leader. Then each server counts as up to date.
        let last_contact = Duration::from_millis(member_status.silent_ms.unwrap_or(0));
        let last_index = member_status.matched.unwrap_or(status.applied_index);
        let is_up_to_date = status.last_index.saturating_sub(last_index) <= TRAILING_MAX;
        ServerHealth {
            id: member_status.member.id.to_string(),
            address: member_status.member.address.to_string(),
            serf_status: match state {
                MemberState::Alive => "alive",
                MemberState::Left => "left",
                MemberState::Failed => "failed",
            },
            version: VERSION,
            leader: member_status.is_leader,
            last_contact: GoDuration::from_std(last_contact),
            last_term: status.leadership.term,
            last_index,
            healthy: state == MemberState::Alive
                && last_contact <= LAST_CONTACT_MAX
                && is_up_to_date,
            voter: member_status.role == StoreRole::Voter,
            // Set below, after a comparison with the earlier health.
            stable_since: now,
            name: member_status.member.name,
        }
    };
    let mut servers: Vec<_> = inner.store.members().into_iter().map(server_health).collect();
    let is_healthy = servers.iter().map(|server| (server.id.as_str(), server.healthy));
    let since = inner.health_history.since(now, is_healthy);
    for (server, since) in servers.iter_mut().zip(since) {
        // Rounded to seconds, as in Consul.
        server.stable_since = since.round(Unit::Second).unwrap_or(since);
    }
    let voters = servers.iter().filter(|server| server.voter).count();
    let healthy_voters = servers.iter().filter(|server| server.voter && server.healthy).count();
    let quorum = voters / 2 + 1;
    AutopilotHealth {
        healthy: status.leadership.leader.is_some() && servers.iter().all(|server| server.healthy),
        failure_tolerance: healthy_voters.saturating_sub(quorum),
        servers,
    }
}

impl ConsulServer {
    /// Tracks the health of the servers.
    pub(crate) fn track_server_health(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut interval = tokio::time::interval(HEALTH_INTERVAL);
            loop {
                interval.tick().await;
                // Updates the history that `StableSince` comes from.
                servers_health(&self);
            }
        })
    }
}
