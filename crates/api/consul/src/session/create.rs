//! Creates sessions.

use std::time::Duration;

use bytes::Bytes;
use pontoon_go_compat::duration::GoDuration;
use pontoon_store::{Compare, Put, Read, Txn};
use serde_json::{Map, Value, json};
use uuid::Uuid;

use super::record::{Behavior, ServiceCheck, SessionRecord};
use crate::call::ConsulCall;
use crate::catalog::record::{CheckStatus, NODE_CHECK};
use crate::catalog::state::Catalog;
use crate::error::ApiError;
use crate::json::{decode, field, text};
use crate::keyspace;
use crate::permission::Permission;
use crate::response::ApiResponse;

const LOCK_DELAY_DEFAULT_NS: i64 = 15_000_000_000;
/// As in Consul, lock delays that are smaller numbers are in seconds instead of nanoseconds.
const SECONDS_LIMIT: i64 = 1000;
const NANOS_PER_SECOND: i64 = 1_000_000_000;
const TTL_MIN: Duration = Duration::from_secs(10);
const TTL_MAX: Duration = Duration::from_secs(86_400);
/// A session expires after this multiple of its TTL, as in Consul.
const TTL_MULTIPLIER: u32 = 2;

pub(crate) async fn create(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    let mut record = parse_request(&call)?;
    call.require(Permission::SessionWrite(&record.node))?;
    let (catalog, _) = call.server.catalog(Read::Linearizable).await?;
    check_health(&catalog, &record)?;
    let store = call.store();
    let ttl = lease_ttl(&record.ttl)?;
    let key = keyspace::session(record.id);
    // Before the lease, which a refused session would leave behind.
    call.check_quota(&Txn::new().then(Put::new(key.clone(), record.encode()?))).await?;
    if let Some(seconds) = ttl {
        let any_id = None;
        record.lease = Some(store.lease_grant(seconds, any_id).await?.id);
    }
    let mut txn =
        Txn::new().when(Compare::absent(key.clone())).then(Put::new(key, record.encode()?));
    if let Some(lease) = record.lease {
        txn = txn.then(Put::new(keyspace::session_ttl(record.id), Bytes::new()).lease(lease));
    }
    if !store.txn(txn).await?.succeeded {
        return Err(ApiError::failed("the id of the new session is in use; try again"));
    }
    call.json(&json!({ "ID": record.id }))
}

/// Rejects a session if its node or one of its checks is missing, or one is critical. Such a
/// session would be invalidated at once.
fn check_health(catalog: &Catalog, record: &SessionRecord) -> Result<(), ApiError> {
    let missing = || ApiError::failed("Missing node registration");
    let node = catalog.node(&record.node).ok_or_else(missing)?;
    for id in record.checks() {
        match node.check(id) {
            None => return Err(ApiError::Failed(format!("Missing check '{id}' registration"))),
            Some(check) if check.status == CheckStatus::Critical => {
                let message = format!("Check '{id}' is in critical state");
                return Err(ApiError::Failed(message));
            }
            Some(_) => {}
        }
    }
    Ok(())
}

/// Parses a request. Without a body, the session has the defaults.
fn parse_request(call: &ConsulCall) -> Result<SessionRecord, ApiError> {
    let bad = |message| ApiError::BadRequest(format!("Request decode failed: {message}"));
    let mut record = SessionRecord {
        id: Uuid::new_v4(),
        name: String::new(),
        node: call.node().to_owned(),
        lock_delay_ns: LOCK_DELAY_DEFAULT_NS,
        behavior: Behavior::Release,
        ttl: String::new(),
        lease: None,
        node_checks: Some(vec![NODE_CHECK.to_owned()]),
        service_checks: None,
        create_index: 0,
        modify_index: 0,
    };
    if !call.body.is_empty() {
        let body = decode(&call.body).map_err(bad)?;
        let body = body.as_object().ok_or_else(|| bad("it must be an object".to_owned()))?;
        set_fields(&mut record, body).map_err(bad)?;
        record.behavior = parse_behavior(text(body, "Behavior").map_err(bad)?)?;
    }
    Ok(record)
}

fn set_fields(record: &mut SessionRecord, body: &Map<String, Value>) -> Result<(), String> {
    record.name = text(body, "Name")?.to_owned();
    record.ttl = text(body, "TTL")?.to_owned();
    let node = text(body, "Node")?;
    if !node.is_empty() {
        record.node = node.to_owned();
    }
    if let Some(delay) = field(body, "LockDelay") {
        record.lock_delay_ns = parse_lock_delay(delay)?;
    }
    // `Checks` is the deprecated name of `NodeChecks`. Either of them replaces the default check.
    for name in ["Checks", "NodeChecks"] {
        if let Some(checks) = field(body, name) {
            record.node_checks = Some(strings(checks, name)?);
        }
    }
    if let Some(checks) = field(body, "ServiceChecks") {
        let bad = |error| format!("ServiceChecks: {error}");
        let checks: Vec<ServiceCheck> = serde_json::from_value(checks.clone()).map_err(bad)?;
        record.service_checks = Some(checks);
    }
    Ok(())
}

fn strings(value: &Value, name: &str) -> Result<Vec<String>, String> {
    let strings = value.as_array().and_then(|strings| {
        strings.iter().map(|item| item.as_str().map(str::to_owned)).collect::<Option<Vec<_>>>()
    });
    strings.ok_or_else(|| format!("{name} must be a list of strings"))
}

/// Parses a lock delay. Returns nanoseconds.
fn parse_lock_delay(value: &Value) -> Result<i64, String> {
    let delay: GoDuration =
        serde_json::from_value(value.clone()).map_err(|error| format!("LockDelay: {error}"))?;
    if delay.nanos < SECONDS_LIMIT {
        return Ok(delay.nanos.saturating_mul(NANOS_PER_SECOND));
    }
    Ok(delay.nanos)
}

fn parse_behavior(word: &str) -> Result<Behavior, ApiError> {
    match word {
        "" | "release" => Ok(Behavior::Release),
        "delete" => Ok(Behavior::Delete),
        _ => Err(ApiError::Failed(format!("Invalid Behavior setting '{word}'"))),
    }
}

/// The TTL of the lease in seconds for a session with the TTL `text`; `None` if the session does
/// not expire.
fn lease_ttl(text: &str) -> Result<Option<i64>, ApiError> {
    if text.is_empty() {
        return Ok(None);
    }
    let bad = |error| ApiError::Failed(format!("Session TTL '{text}' invalid: {error}"));
    let requested: GoDuration = text.parse().map_err(bad)?;
    let ttl = requested.to_std().unwrap_or_default();
    if requested.nanos == 0 {
        return Ok(None);
    }
    if !(TTL_MIN..=TTL_MAX).contains(&ttl) {
        return Err(ApiError::Failed(format!(
            "Invalid Session TTL '{}', must be between [10s=24h0m0s]",
            requested.nanos
        )));
    }
    let lease_time = ttl * TTL_MULTIPLIER;
    let seconds = lease_time.as_secs() + u64::from(lease_time.subsec_nanos() > 0);
    Ok(i64::try_from(seconds).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttls_are_converted() {
        assert_eq!(lease_ttl(""), Ok(None));
        assert_eq!(lease_ttl("0s"), Ok(None));
        assert_eq!(lease_ttl("10s"), Ok(Some(20)));
        assert_eq!(lease_ttl("10.2s"), Ok(Some(21)));
        assert_eq!(lease_ttl("24h"), Ok(Some(172_800)));
        for bad in ["9s", "24h1s", "-10s", "10", "x"] {
            assert!(matches!(lease_ttl(bad), Err(ApiError::Failed(_))), "{bad}");
        }
    }

    #[test]
    fn lock_delays_are_parsed() {
        let delay = |json: &str| parse_lock_delay(&serde_json::from_str(json).unwrap());
        assert_eq!(delay("\"15s\""), Ok(15 * NANOS_PER_SECOND));
        assert_eq!(delay("5"), Ok(5 * NANOS_PER_SECOND));
        assert_eq!(delay("0"), Ok(0));
        assert_eq!(delay("15000000000"), Ok(15 * NANOS_PER_SECOND));
        assert!(delay("\"5\"").is_err());
    }
}
