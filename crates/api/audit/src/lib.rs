//! The audit log: who did what, from where, and with which result, on every API. Its lines are
//! events as in Kubernetes. In addition, the daemon's own log has a line for each write.

mod counts;
mod event;
mod extensions;
mod log_file;
mod rate_limit;
mod request;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::OnceLock;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use pontoon_config::{AuditLevel, AuditOptions};
use pontoon_model::names::{ANNOTATION_AUDIT_API, ANNOTATION_AUDIT_COUNT};
use pontoon_rbac::Identity;
use uuid::Uuid;

use counts::{Tally, WriteCounts, WriteSource};
use event::{AuditEvent, AuditStage, AuditedObject, AuditedResponse, AuditedUser, cut, micro_time};
pub use extensions::{CreatedName, RequestUser};
use log_file::{LogWriter, Periodic};
use rate_limit::RateLimits;
pub use request::{AuditedBody, RequestAudit};

/// The name of the daemon's socket among the APIs.
const SOCKET: &str = "socket";
/// The name of Docker's API, which has its own socket.
const DOCKER: &str = "docker";
/// The name of the dashboard's port, whichever API a request is for.
pub const DASHBOARD: &str = "page";
/// The log target of the lines in the daemon's log, for filters in `PONTOON_LOG`.
const TARGET: &str = "audit";
/// Longer object names are truncated in the daemon's log.
const OBJECT_MAX: usize = 256;

/// Limits the lines of each user of an API in the daemon's log to 100 a second.
static DAEMON_LOG_LIMITS: RateLimits = RateLimits::new(1000, Duration::from_millis(10));
/// Limits the events of each user of an API to 1,000 a second.
static EVENT_LIMITS: RateLimits = RateLimits::new(10_000, Duration::from_millis(1));

/// The audit log of this process. Like the daemon's log, a second daemon in the process shares it.
static LOG: OnceLock<AuditLog> = OnceLock::new();

struct AuditLog {
    level: AuditLevel,
    writer: LogWriter,
    /// `None` if each write of a user's key has a line.
    counts: Option<Mutex<WriteCounts>>,
}

/// Starts the audit log.
///
/// # Errors
/// When its thread cannot be started.
pub fn start(options: &AuditOptions) -> io::Result<()> {
    if options.level != AuditLevel::None && LOG.get().is_none() {
        let periodic = Periodic { interval: counts::INTERVAL, run: log_counts };
        let writer = LogWriter::start(options, periodic)?;
        let counts = options.counts_keys.then(Mutex::default);
        let log = AuditLog { level: options.level, writer, counts };
        // Fails if another daemon was faster.
        drop(LOG.set(log));
    }
    Ok(())
}

/// Waits for a moment until all events and counts are written. Blocking.
pub fn flush() {
    log_counts();
    if let Some(log) = LOG.get() {
        log.writer.flush();
    }
}

/// Queues a line for each count of writes.
fn log_counts() {
    let Some(AuditLog { writer, counts: Some(counts), .. }) = LOG.get() else { return };
    // Locked to the end, so that a flush does not overtake these lines.
    let mut counts = counts.lock();
    for (source, Tally { count, since, prefix, .. }) in counts.end_interval() {
        let WriteSource { client, worker, method, route } = source;
        let request = FinishedRequest {
            worker: worker.as_deref(),
            method: &method,
            path: route.into(),
            key: Some(&prefix),
            code: Some(http::StatusCode::OK.as_u16()),
            is_grpc: false,
            is_read: false,
        };
        let mut event = client.event(None, &request);
        event.request_received_timestamp = micro_time(since);
        event.annotations.insert(ANNOTATION_AUDIT_COUNT, count.to_string().into());
        writer.send(event.to_line());
    }
}

/// The reason why events cannot be written; `None` if they can.
pub fn problem() -> Option<String> {
    LOG.get()?.writer.problem()
}

/// The audit log, if its level includes requests of this kind: read-only requests or writes.
fn log_for(is_read: bool) -> Option<&'static AuditLog> {
    LOG.get().filter(|log| log.level.includes(is_read))
}

/// Whether the level of the audit log includes read-only requests.
pub fn logs_reads() -> bool {
    log_for(true).is_some()
}

impl AuditLog {
    /// Queues an event, unless the user exceeds the limit.
    fn write<'a>(&self, api: &'static str, user: &str, event: impl FnOnce() -> AuditEvent<'a>) {
        match EVENT_LIMITS.take(api, user) {
            Some(_) => self.writer.send(event().to_line()),
            None => self.writer.count_lost(),
        }
    }
}

/// The client of a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AuditedClient {
    pub api: &'static str,
    pub user: String,
    pub groups: Vec<String>,
    /// The serial number of the client certificate, if there is one.
    pub certificate: Option<String>,
    /// `None` for the daemon's socket, or if the client has already disconnected.
    pub address: Option<IpAddr>,
}

/// A finished request to the API of a dialect, such as etcd's.
pub struct FinishedRequest<'a> {
    /// The worker that has forwarded it; `None` if it came directly.
    pub worker: Option<&'a str>,
    /// The method: `Put`, or `PUT`.
    pub method: &'a str,
    pub path: Cow<'a, str>,
    /// The key that the request is about, empty if there is none. `None` if the path says what the
    /// request is about.
    pub key: Option<&'a [u8]>,
    /// The status code; `None` if the client disconnected before the response.
    pub code: Option<u16>,
    /// Whether that is a code of gRPC, and not of HTTP.
    pub is_grpc: bool,
    pub is_read: bool,
}

impl AuditedClient {
    /// Root, through the daemon's socket.
    pub fn root() -> Self {
        Self {
            api: SOCKET,
            user: "root".to_owned(),
            groups: vec![pontoon_rbac::MASTERS.to_owned()],
            certificate: None,
            address: None,
        }
    }

    /// Logs a request to the API of a dialect.
    pub fn log(&self, request: &FinishedRequest<'_>) {
        self.log_as(None, request);
    }

    /// Logs a request that an account has made for the client.
    pub fn log_as(&self, account: Option<&Identity>, request: &FinishedRequest<'_>) {
        let FinishedRequest { worker, method, key, code, is_read, .. } = *request;
        if !is_read {
            self.log_write(worker, method, key.unwrap_or(request.path.as_bytes()), code);
        }
        let Some(log) = log_for(is_read) else { return };
        log.write(self.api, &self.user, || self.event(account, request));
    }

    /// Counts a successful write of the user's own keys, if there are many. Otherwise it returns
    /// false, and the caller logs the write. `route` is the request's path without a key.
    pub fn count_write(&self, worker: Option<&str>, method: &str, route: &str, key: &[u8]) -> bool {
        let Some(counts) = LOG.get().and_then(|log| log.counts.as_ref()) else { return false };
        let source = WriteSource {
            client: self.clone(),
            worker: worker.map(str::to_owned),
            method: method.to_owned(),
            route: route.to_owned(),
        };
        counts.lock().count(source, key)
    }

    fn event<'a>(
        &'a self,
        account: Option<&'a Identity>,
        request: &FinishedRequest<'a>,
    ) -> AuditEvent<'a> {
        let FinishedRequest { worker, method, key, code, is_grpc, .. } = *request;
        let mut annotations = self.annotations();
        if let Some(worker) = worker {
            annotations.insert(event::WORKER, worker.into());
        }
        if let Some(status) = code.filter(|code| is_grpc && *code != 0) {
            annotations.insert(event::GRPC_STATUS, status.to_string().into());
        }
        let http_code = if is_grpc { code.map(event::http_code) } else { code };
        let now = micro_time(Timestamp::now());
        AuditEvent {
            kind: event::KIND,
            api_version: event::API_VERSION,
            level: event::METADATA,
            audit_id: Uuid::new_v4(),
            stage: AuditStage::ResponseComplete,
            request_uri: cut(&request.path).to_owned().into(),
            verb: method.to_ascii_lowercase().into(),
            user: self.audited_user(),
            impersonated_user: account.map(|account| AuditedUser {
                username: &account.user,
                uid: "",
                groups: &account.groups,
                extra: None,
            }),
            source_ips: self.address.map(|address| [address]),
            user_agent: None,
            object_ref: key.filter(|key| !key.is_empty()).map(AuditedObject::of_key),
            response_status: http_code.map(AuditedResponse::new),
            request_object: None,
            request_received_timestamp: now.clone(),
            stage_timestamp: now,
            annotations,
        }
    }

    fn audited_user(&self) -> AuditedUser<'_> {
        AuditedUser { username: &self.user, uid: "", groups: &self.groups, extra: None }
    }

    fn annotations(&self) -> BTreeMap<&str, Cow<'_, str>> {
        let serial = self.certificate.as_deref().map(|serial| (event::CERTIFICATE, serial.into()));
        [(ANNOTATION_AUDIT_API, self.api.into())].into_iter().chain(serial).collect()
    }

    /// Writes a line for a write to the daemon's log. `worker` is `None` if the request came
    /// directly, and `code` if the client disconnected before the response.
    fn log_write(&self, worker: Option<&str>, verb: &str, object: &[u8], code: Option<u16>) {
        let Some(skipped) = DAEMON_LOG_LIMITS.take(self.api, &self.user) else { return };
        if skipped > 0 {
            tracing::warn!(
                target: TARGET,
                api = self.api,
                user = self.user,
                skipped,
                "too many writes: some are not logged"
            );
        }
        let object = String::from_utf8_lossy(&object[..object.len().min(OBJECT_MAX)]);
        let address = self.address.map(|address| address.to_string());
        // Reads of the cluster's keys, and connections to containers, are logged like writes.
        let message = match verb {
            "get" => "read",
            "connect" => "connect",
            _ => "write",
        };
        tracing::info!(
            target: TARGET,
            api = self.api,
            user = self.user,
            certificate = self.certificate,
            address,
            worker,
            verb,
            object = &*object,
            code,
            "{message}"
        );
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// A process has one log, so no other test may start it.
    #[test]
    fn a_flush_writes_the_counts() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("audit.log");
        let (level, path) = (AuditLevel::Writes, Some(file.clone()));
        let options =
            AuditOptions { level, counts_keys: true, path, max_size: 1 << 20, max_backup: 0 };
        start(&options).unwrap();
        let client = AuditedClient::root();
        let counted = (0..100).filter(|_| client.count_write(None, "PUT", "/v1/kv/", b"a")).count();

        // A flush gives up on a slow disk.
        let line = (0..20).find_map(|_| {
            flush();
            let log = std::fs::read_to_string(&file).ok()?;
            log.lines().find(|line| line.contains("/v1/kv/")).map(str::to_owned)
        });
        let event: Value = serde_json::from_str(&line.unwrap()).unwrap();
        assert_eq!(event["annotations"][ANNOTATION_AUDIT_COUNT], counted.to_string());
        assert_eq!([&event["user"]["username"], &event["verb"]], ["root", "put"]);
    }

    /// Existing tools for Kubernetes' audit logs need these fields.
    #[test]
    fn events_have_the_form_of_kubernetes_and_end_with_annotations() {
        let client = AuditedClient {
            api: "etcd",
            user: "admin".to_owned(),
            groups: vec!["system:masters".to_owned()],
            certificate: Some("3f0c".to_owned()),
            address: Some([192, 0, 2, 1].into()),
        };
        let event = AuditEvent {
            kind: event::KIND,
            api_version: event::API_VERSION,
            level: event::METADATA,
            audit_id: Uuid::nil(),
            stage: AuditStage::ResponseComplete,
            request_uri: "/etcdserverpb.KV/Put".into(),
            verb: "put".into(),
            user: client.audited_user(),
            impersonated_user: None,
            source_ips: client.address.map(|address| [address]),
            user_agent: None,
            object_ref: None,
            response_status: Some(AuditedResponse::new(200)),
            request_object: None,
            request_received_timestamp: micro_time(Timestamp::UNIX_EPOCH),
            stage_timestamp: micro_time(Timestamp::UNIX_EPOCH),
            annotations: client.annotations(),
        };
        let line = serde_json::to_string(&event).unwrap();
        assert!(line.ends_with("}}"), "{line}");
        let event: Value = serde_json::from_str(&line).unwrap();
        let expected = json!({
            "kind": "Event",
            "apiVersion": "audit.k8s.io/v1",
            "level": "Metadata",
            "auditID": "00000000-0000-0000-0000-000000000000",
            "stage": "ResponseComplete",
            "requestURI": "/etcdserverpb.KV/Put",
            "verb": "put",
            "user": {"username": "admin", "groups": ["system:masters"]},
            "sourceIPs": ["192.0.2.1"],
            "responseStatus": {"metadata": {}, "code": 200},
            "requestReceivedTimestamp": "1970-01-01T00:00:00.000000Z",
            "stageTimestamp": "1970-01-01T00:00:00.000000Z",
            "annotations": {"pontoon.io/api": "etcd", "pontoon.io/certificate": "3f0c"},
        });
        assert_eq!(event, expected);
    }
}
