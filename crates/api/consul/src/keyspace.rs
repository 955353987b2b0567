//! The keys under which Consul's data is stored.
//!
//! | key | value |
//! |---|---|
//! | `/consul/kv/KEY` | a KV entry; `KEY` is raw bytes |
//! | `/consul/sessions/ID` | a session |
//! | `/consul/session-ttl/ID` | empty; attached to the lease of the session's TTL |
//! | `/consul/locks/ID/KEY` | empty; session `ID` holds the lock on `KEY` |
//! | `/consul/lock-delay/KEY` | empty; `KEY` cannot be locked while this exists |
//! | `/consul/events/TIME` | a user event by its Lamport time, in 16 hexadecimal digits |
//! | `/consul/queries/ID` | a prepared query |
//! | `/consul/catalog/nodes/NODE` | a registered node; names and ids are in lower case |
//! | `/consul/catalog/services/NODE` NUL `ID` | a service |
//! | `/consul/catalog/checks/NODE` NUL `ID` | a check |
//! | `/consul/catalog/coordinates/NODE` | a network coordinate |
//! | `/consul/catalog/lost/NODE` | the time at which a cluster node failed |
//! | `/consul/check-times/ttl/NODE` NUL `ID` | empty; attached to the lease of the check's TTL |
//! | `/consul/check-times/critical/NODE` NUL `ID` | empty; attached to its deregistration lease |
//! | `/consul-restore/LEASE/NUMBER` | a part of a snapshot that is being restored |
//! | `/consul-acl/setting` | the default policy; ACLs are disabled while it is missing |
//! | `/consul-acl/mark` | empty; written with every change: its revision is the ACLs' version |
//! | `/consul-acl/bootstrap` | empty; `acl bootstrap` is rejected while this exists |
//! | `/consul-acl/tokens/ID`, `policies/ID`, `roles/ID` | a token by accessor ID, policy, role |
//! | `/consul-acl/secrets/HASH` | the accessor ID of the token whose secret has this hash |
//! | `/consul-acl/expirations/TIME/ID` | empty; when a token expires, in hexadecimal milliseconds |
//!
//! ACLs have a prefix of their own, so that snapshots of Consul's API neither contain nor change
//! them.

use bytes::Bytes;
use data_encoding::HEXLOWER;
use pontoon_store::{Compare, CompareOp, Operand, prefix_end};
use sha2::{Digest, Sha256};
use uuid::Uuid;

/// The prefix of all data except ACLs and snapshots that are being restored.
pub(crate) const ALL: &str = "/consul/";
pub(crate) const KV: &str = "/consul/kv/";
pub(crate) const SESSIONS: &str = "/consul/sessions/";
pub(crate) const SESSION_TTL: &str = "/consul/session-ttl/";
/// The prefix of the catalog.
pub(crate) const CATALOG: &str = "/consul/catalog/";
/// The prefix of keys whose leases are the timeouts of checks.
pub(crate) const CHECK_TIMES: &str = "/consul/check-times/";
pub(crate) const QUERIES: &str = "/consul/queries/";
/// The prefix of snapshots that are being restored.
pub(crate) const RESTORE: &str = "/consul-restore/";
/// The prefix of ACLs.
pub(crate) const ACL: &str = "/consul-acl/";
pub(crate) const EVENTS: &str = "/consul/events/";
/// The mod revision of this key is the version of the ACLs.
pub(crate) const ACL_VERSION: &str = "/consul-acl/mark";
pub(crate) const ACL_SETTING: &str = "/consul-acl/setting";
pub(crate) const ACL_BOOTSTRAP: &str = "/consul-acl/bootstrap";
pub(crate) const ACL_TOKENS: &str = "/consul-acl/tokens/";
pub(crate) const ACL_POLICIES: &str = "/consul-acl/policies/";
pub(crate) const ACL_ROLES: &str = "/consul-acl/roles/";
pub(crate) const ACL_EXPIRATIONS: &str = "/consul-acl/expirations/";
const ACL_SECRETS: &str = "/consul-acl/secrets/";
const LOCKS: &str = "/consul/locks/";
const LOCK_DELAY: &str = "/consul/lock-delay/";

pub(crate) fn kv(key: &[u8]) -> Bytes {
    join(KV, key)
}

pub(crate) fn session(id: Uuid) -> Bytes {
    Bytes::from(format!("{SESSIONS}{id}"))
}

pub(crate) fn session_ttl(id: Uuid) -> Bytes {
    Bytes::from(format!("{SESSION_TTL}{id}"))
}

/// The prefix of the locks that a session holds.
pub(crate) fn locks(id: Uuid) -> Bytes {
    Bytes::from(format!("{LOCKS}{id}/"))
}

pub(crate) fn lock(id: Uuid, key: &[u8]) -> Bytes {
    let mut path = locks(id).to_vec();
    path.extend_from_slice(key);
    Bytes::from(path)
}

pub(crate) fn lock_delay(key: &[u8]) -> Bytes {
    join(LOCK_DELAY, key)
}

pub(crate) fn query(id: Uuid) -> Bytes {
    Bytes::from(format!("{QUERIES}{id}"))
}

pub(crate) fn event(time: u64) -> Bytes {
    Bytes::from(format!("{EVENTS}{time:016x}"))
}

/// The key that maps a secret to its token. It contains a hash, because keys are visible in places
/// where values are not.
pub(crate) fn acl_secret(secret: &str) -> Bytes {
    Bytes::from(format!("{ACL_SECRETS}{}", sha256(secret.as_bytes())))
}

/// SHA-256 in hexadecimal.
pub(crate) fn sha256(bytes: &[u8]) -> String {
    HEXLOWER.encode(&Sha256::digest(bytes))
}

/// The key that lists a token by its expiration time.
pub(crate) fn acl_expiration(time_ms: u64, accessor: Uuid) -> Bytes {
    Bytes::from(format!("{ACL_EXPIRATIONS}{time_ms:016x}/{accessor}"))
}

/// Parses the time and the accessor ID from a key of [`acl_expiration`].
pub(crate) fn parse_acl_expiration(key: &[u8]) -> Option<(u64, Uuid)> {
    let rest = std::str::from_utf8(key).ok()?.strip_prefix(ACL_EXPIRATIONS)?;
    let (time, accessor) = rest.split_once('/')?;
    Some((u64::from_str_radix(time, 16).ok()?, Uuid::try_parse(accessor).ok()?))
}

/// A key of the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CatalogKey {
    Node(String),
    /// The node's name, and the service's id.
    Service(String, String),
    /// The node's name, and the check's id.
    Check(String, String),
    Coordinate(String),
    /// A cluster node that has failed.
    FailedNode(String),
}

impl CatalogKey {
    /// Parses what follows [`CATALOG`] in a key, such as `nodes/one`; `None` if it is invalid.
    pub(crate) fn parse(subkey: &[u8]) -> Option<CatalogKey> {
        let (kind, name) = std::str::from_utf8(subkey).ok()?.split_once('/')?;
        let node_and_id =
            || name.split_once('\0').map(|(node, id)| (node.to_owned(), id.to_owned()));
        match kind {
            "nodes" => Some(CatalogKey::Node(name.to_owned())),
            "services" => node_and_id().map(|(node, id)| CatalogKey::Service(node, id)),
            "checks" => node_and_id().map(|(node, id)| CatalogKey::Check(node, id)),
            "coordinates" => Some(CatalogKey::Coordinate(name.to_owned())),
            "lost" => Some(CatalogKey::FailedNode(name.to_owned())),
            _ => None,
        }
    }

    /// The node's name.
    pub(crate) fn node(&self) -> &str {
        match self {
            CatalogKey::Node(node)
            | CatalogKey::Service(node, _)
            | CatalogKey::Check(node, _)
            | CatalogKey::Coordinate(node)
            | CatalogKey::FailedNode(node) => node,
        }
    }
}

pub(crate) fn catalog_node(node: &str) -> Bytes {
    Bytes::from(format!("{CATALOG}nodes/{}", node.to_ascii_lowercase()))
}

pub(crate) fn coordinate(node: &str) -> Bytes {
    Bytes::from(format!("{CATALOG}coordinates/{}", node.to_ascii_lowercase()))
}

pub(crate) fn failed_node(node: &str) -> Bytes {
    Bytes::from(format!("{CATALOG}lost/{}", node.to_ascii_lowercase()))
}

pub(crate) fn catalog_service(node: &str, id: &str) -> Bytes {
    node_key(CATALOG, "services", node, id)
}

pub(crate) fn catalog_check(node: &str, id: &str) -> Bytes {
    node_key(CATALOG, "checks", node, id)
}

/// The prefixes of a node's services and checks: their keys without an id.
pub(crate) fn node_prefixes(node: &str) -> [Bytes; 2] {
    [catalog_service(node, ""), catalog_check(node, "")]
}

pub(crate) fn check_ttl(node: &str, id: &str) -> Bytes {
    node_key(CHECK_TIMES, "ttl", node, id)
}

pub(crate) fn check_critical(node: &str, id: &str) -> Bytes {
    node_key(CHECK_TIMES, "critical", node, id)
}

/// The check whose timeout has this key, [`check_ttl`] or [`check_critical`]: node and check id in
/// lower case.
pub(crate) fn parse_check_time(key: &[u8]) -> Option<(String, String)> {
    let (_, check) = std::str::from_utf8(key).ok()?.strip_prefix(CHECK_TIMES)?.split_once('/')?;
    let (node, id) = check.split_once('\0')?;
    Some((node.to_owned(), id.to_owned()))
}

/// The prefixes of everything that clients registered on a node.
pub(crate) fn registration_prefixes(node: &str) -> [Bytes; 4] {
    let [services, checks] = node_prefixes(node);
    [services, checks, check_ttl(node, ""), check_critical(node, "")]
}

fn node_key(prefix: &str, kind: &str, node: &str, id: &str) -> Bytes {
    Bytes::from(format!(
        "{prefix}{kind}/{}\0{}",
        node.to_ascii_lowercase(),
        id.to_ascii_lowercase()
    ))
}

/// Parses a UUID; fails with Consul's message, where `what` is the type of the object. As in
/// Consul, 36 hexadecimal digits without hyphens are accepted. They become the nil UUID, which
/// matches nothing.
pub(crate) fn parse_id(what: &str, text: &str) -> Result<Uuid, String> {
    let bad = |why: &str| format!("failed {what} lookup: index error: {why}");
    if text.len() != 36 {
        return Err(bad("UUID must be 36 characters"));
    }
    if text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Ok(Uuid::nil());
    }
    Uuid::try_parse(text).map_err(|error| bad(&format!("Invalid UUID: {error}")))
}

/// The session ID at the end of a key.
pub(crate) fn session_id(key: &[u8]) -> Option<Uuid> {
    let at = key.iter().rposition(|byte| *byte == b'/')?;
    Uuid::try_parse_ascii(&key[at + 1..]).ok()
}

fn join(prefix: &str, key: &[u8]) -> Bytes {
    let mut path = Vec::with_capacity(prefix.len() + key.len());
    path.extend_from_slice(prefix.as_bytes());
    path.extend_from_slice(key);
    Bytes::from(path)
}

/// The condition that no key with a prefix was written after a revision.
pub(crate) fn unchanged_since(prefix: Bytes, revision: u64) -> Compare {
    let end = Some(prefix_end(&prefix));
    let operand = Operand::Mod(revision.saturating_add(1));
    Compare { key: prefix, end, op: CompareOp::Less, operand }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_parsed_and_built() {
        let id = Uuid::from_u128(7);
        assert_eq!(session_id(&session(id)), Some(id));
        assert_eq!(session_id(&session_ttl(id)), Some(id));
        assert_eq!(session_id(b"/consul/sessions/x"), None);
        assert_eq!(parse_id("session", &id.to_string()), Ok(id));
        for bad in [id.simple().to_string(), id.braced().to_string(), "x".repeat(36)] {
            assert!(parse_id("session", &bad).is_err(), "{bad}");
        }
        let service = catalog_service("One", "Web/1");
        let parsed = CatalogKey::parse(&service[CATALOG.len()..]);
        assert_eq!(parsed, Some(CatalogKey::Service("one".to_owned(), "web/1".to_owned())));
        assert_eq!(CatalogKey::parse(b"others/x"), None);
        for key in [check_ttl("One", "Web/1"), check_critical("One", "Web/1")] {
            assert_eq!(parse_check_time(&key), Some(("one".to_owned(), "web/1".to_owned())));
        }
        assert_eq!(parse_acl_expiration(&acl_expiration(77, id)), Some((77, id)));
        assert_eq!(parse_acl_expiration(b"/consul-acl/expirations/x"), None);
        assert!(lock(id, b"\0\xff/..").starts_with(&locks(id)));
    }
}
