//! The plain HTTP endpoints of etcd, for probes, load balancers and monitoring: `/health`,
//! `/livez`, `/readyz`, `/metrics` and `/version`. They also support HTTP/1.1.

use std::time::Duration;

use ::http::{HeaderValue, Method, Response, StatusCode, header};
use bytes::Bytes;
use pontoon_grpc::{GrpcCall, GrpcResponseBody, HttpResponse};
use pontoon_store::{Range, Read};

use crate::maintenance::VERSION;
use crate::server::{ClientAccess, EtcdServer, SERVICES};

/// A member is unhealthy if a read takes longer than this.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(5);
/// The cluster version in `/version`: the minor version of the API.
const CLUSTER_VERSION: &str = "3.5.0";

const JSON: HeaderValue = HeaderValue::from_static("application/json");
const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");

/// A health check of `/livez` or `/readyz`.
#[derive(Clone, Copy)]
enum HealthCheck {
    /// No member has an alarm for corrupt data.
    DataCorruption,
    /// This member can read its local copy.
    SerializableRead,
    /// A quorum confirms a read.
    LinearizableRead,
}

impl HealthCheck {
    fn name(self) -> &'static str {
        match self {
            HealthCheck::DataCorruption => "data_corruption",
            HealthCheck::SerializableRead => "serializable_read",
            HealthCheck::LinearizableRead => "linearizable_read",
        }
    }

    /// All checks of `/livez` or `/readyz`, or a single one as in `/readyz/data_corruption`; `None`
    /// for other paths.
    fn from_path(path: &str) -> Option<Vec<HealthCheck>> {
        let path = path.get(1..)?;
        let (probe, name) = path.split_once('/').unwrap_or((path, ""));
        let all: &[HealthCheck] = match probe {
            "livez" => &[HealthCheck::SerializableRead],
            "readyz" => &[
                HealthCheck::DataCorruption,
                HealthCheck::SerializableRead,
                HealthCheck::LinearizableRead,
            ],
            _ => return None,
        };
        let all_are_requested = name.is_empty();
        let is_requested = |check: &HealthCheck| all_are_requested || name == check.name();
        let checks: Vec<HealthCheck> = all.iter().copied().filter(is_requested).collect();
        (!checks.is_empty()).then_some(checks)
    }
}

impl EtcdServer {
    /// Responds to a request that is not gRPC.
    pub(crate) async fn serve_http(self, call: GrpcCall, access: ClientAccess) -> HttpResponse {
        if let Some(message) = access.denial() {
            return text(StatusCode::UNAUTHORIZED, message);
        }
        let (path, query) = (call.uri().path(), call.uri().query().unwrap_or_default());
        // gRPC paths are `/SERVICE/METHOD`.
        let service = path.get(1..).and_then(|path| Some(path.split_once('/')?.0));
        if service.is_some_and(|service| SERVICES.contains(&service)) {
            let message = "this path needs gRPC: HTTP/2 with the content type application/grpc";
            return text(StatusCode::UNSUPPORTED_MEDIA_TYPE, message);
        }
        let checks = HealthCheck::from_path(path);
        if checks.is_none() && !matches!(path, "/health" | "/version" | "/metrics") {
            return text(
                StatusCode::NOT_FOUND,
                "besides gRPC, this server has /health, /livez, /readyz, /metrics and /version; etcd's JSON gateway (/v3/…) is \
                 not supported",
            );
        }
        if !matches!(*call.method(), Method::GET | Method::HEAD) {
            return text(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are allowed");
        }
        match (checks, path) {
            (Some(checks), _) => self.run_checks(checks, query).await,
            (None, "/health") => self.health(query).await,
            (None, "/metrics") => {
                let content_type = HeaderValue::from_static(pontoon_metrics::series::CONTENT_TYPE);
                response(StatusCode::OK, content_type, self.metrics().await.into())
            }
            // `/version`: all other paths are rejected above.
            (None, _) => {
                let body =
                    format!(r#"{{"etcdserver":"{VERSION}","etcdcluster":"{CLUSTER_VERSION}"}}"#);
                json(StatusCode::OK, body)
            }
        }
    }

    /// The response to `/health`.
    async fn health(&self, query: &str) -> HttpResponse {
        match self.unhealthy_reason(query).await {
            None => json(StatusCode::OK, r#"{"health":"true","reason":""}"#.to_owned()),
            Some(reason) => {
                let body = format!(r#"{{"health":"false","reason":"{reason}"}}"#);
                json(StatusCode::SERVICE_UNAVAILABLE, body)
            }
        }
    }

    /// Why this member is unhealthy, as etcd words it; `None` if it is healthy. With
    /// `serializable=true`, it only has to read its local copy.
    async fn unhealthy_reason(&self, query: &str) -> Option<&'static str> {
        let has_no_space = crate::maintenance::has_no_space(&self.inner.store.status());
        if has_no_space && !has_param(query, "exclude", "NOSPACE") {
            return Some("ALARM NOSPACE");
        }
        if has_param(query, "serializable", "true") {
            return self.read_failure(Read::Local).await.map(|_| "RANGE ERROR");
        }
        if self.inner.leadership.borrow().leader.is_none() {
            return Some("RAFT NO LEADER");
        }
        self.read_failure(Read::Linearizable).await.map(|_| "RANGE ERROR")
    }

    /// The response to `/livez` and `/readyz`. It lists the checks if requested (`?verbose`), or if
    /// one fails.
    async fn run_checks(&self, checks: Vec<HealthCheck>, query: &str) -> HttpResponse {
        let (mut text, mut status) = (String::new(), StatusCode::OK);
        for check in checks {
            let name = check.name();
            if has_param(query, "exclude", name) {
                continue;
            }
            let failure = match check {
                // There is no such alarm: a member that finds its data corrupt stops serving it.
                HealthCheck::DataCorruption => None,
                HealthCheck::SerializableRead => self.read_failure(Read::Local).await,
                HealthCheck::LinearizableRead => self.read_failure(Read::Linearizable).await,
            };
            match failure {
                None => text.push_str(&format!("[+]{name} ok\n")),
                Some(reason) => {
                    text.push_str(&format!("[-]{name} failed: {reason}\n"));
                    status = StatusCode::SERVICE_UNAVAILABLE;
                }
            }
        }
        let is_verbose = query.split('&').any(|pair| pair.split('=').next() == Some("verbose"));
        if status == StatusCode::OK {
            text = format!("{}ok\n", if is_verbose { text.as_str() } else { "" });
        }
        response(status, TEXT, text.into())
    }

    /// Tries a read. Returns why it failed, or `None` if it succeeded.
    async fn read_failure(&self, read: Read) -> Option<String> {
        let store = &self.inner.store;
        if let Some(reason) = store.status().failed {
            return Some(reason);
        }
        // Whether the key exists does not matter.
        let any_key = Range { count_only: true, ..Range::key(&b"\0"[..]) };
        match tokio::time::timeout(HEALTH_TIMEOUT, store.range(any_key, read)).await {
            Ok(result) => result.err().map(|error| error.to_string()),
            Err(_) => Some(format!("no response within {} s", HEALTH_TIMEOUT.as_secs())),
        }
    }
}

/// Whether a query has a parameter with this value. Percent-encoding is not decoded: the values
/// that probes use do not need it.
fn has_param(query: &str, name: &str, value: &str) -> bool {
    query.split('&').any(|pair| pair.split_once('=') == Some((name, value)))
}

fn json(status: StatusCode, body: String) -> HttpResponse {
    response(status, JSON, body.into())
}

fn text(status: StatusCode, message: &'static str) -> HttpResponse {
    response(status, TEXT, format!("{message}\n").into())
}

fn response(status: StatusCode, content_type: HeaderValue, body: Bytes) -> HttpResponse {
    let mut response = Response::new(GrpcResponseBody::plain(body));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_parameters_match_by_name_and_value() {
        let query = "serializable=true&exclude=CORRUPT&exclude=NOSPACE";
        assert!(has_param(query, "exclude", "NOSPACE") && has_param(query, "exclude", "CORRUPT"));
        for (name, value) in [("exclude", "NO"), ("xclude", "NOSPACE"), ("serializable", "")] {
            assert!(!has_param(query, name, value), "{name}={value}");
        }
        assert!(!has_param("", "exclude", "NOSPACE"));
    }
}
