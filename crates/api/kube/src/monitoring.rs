//! For Prometheus: counts requests under kube-apiserver's names, and serves a manager's metrics.

mod streamed;

use std::collections::BTreeMap;
use std::time::Duration;

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use pontoon_http::{Body, full};
use pontoon_metrics::health::HealthChecks;
use pontoon_metrics::instruments::{Durations, Histogram};
use pontoon_metrics::registry::{self, Endpoint};
use pontoon_metrics::series::{self, Output};
use pontoon_metrics::table::Table;

use crate::path::{ApiRoute, PathForm, RequestInfo};
use crate::{call, respond};

/// By kind and status code.
static REQUESTS: Table<(RequestKind, u16), Histogram, 4096> = Table::new();
/// Those for which the table has no room.
static OTHER_REQUESTS: Histogram = Histogram::new();
static HEALTH_CHECKS: HealthChecks = HealthChecks::new();

/// The labels of a request. They are constants, whatever the client sends.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct RequestKind {
    verb: &'static str,
    group: &'static str,
    version: &'static str,
    resource: &'static str,
    subresource: &'static str,
    scope: &'static str,
}

impl RequestKind {
    pub(crate) fn of<B>(route: Option<&ApiRoute>, request: &Request<B>) -> Self {
        let target = match route {
            Some(ApiRoute::Objects(target)) => target,
            Some(ApiRoute::Review { review, .. }) => {
                let (group, version, resource) = (review.group, review.version, review.plural);
                let (verb, scope) = (verb(None, request), "resource");
                return Self { verb, group, version, resource, subresource: "", scope };
            }
            _ => return Self { verb: verb(None, request), ..Self::default() },
        };
        let subresource = target.resource.subresource(target.subresource());
        Self {
            verb: verb(Some(target), request),
            group: target.resource.group,
            version: target.resource.version,
            resource: target.resource.plural,
            subresource: subresource.map_or("", |subresource| subresource.name),
            scope: match (&target.name, &target.namespace) {
                (Some(_), _) => "resource",
                (None, _) if request.method() == Method::POST => "resource",
                (None, Some(_)) => "namespace",
                (None, None) => "cluster",
            },
        }
    }

    /// Counts a request whose response has begun after this time.
    pub(crate) fn count(self, status: StatusCode, duration: Duration) {
        // Pods choose the status of what is proxied, so only its class counts.
        let code = status.as_u16();
        let code = if self.subresource == "proxy" { code / 100 * 100 } else { code };
        // Clients without credentials must not create series.
        let kind = if status == StatusCode::UNAUTHORIZED { Self::default() } else { self };
        REQUESTS.get((kind, code)).unwrap_or(&OTHER_REQUESTS).observe(duration);
    }

    fn labels<'a>(&self) -> Vec<(&'a str, &'a str)> {
        vec![
            ("verb", self.verb),
            ("group", self.group),
            ("version", self.version),
            ("resource", self.resource),
            ("subresource", self.subresource),
            ("scope", self.scope),
        ]
    }
}

fn verb<B>(target: Option<&RequestInfo>, request: &Request<B>) -> &'static str {
    let is_collection = target.is_some_and(|target| target.name.is_none());
    let is_watch = |parameter: &str| {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        name == "watch" && value != "0" && !value.eq_ignore_ascii_case("false")
    };
    let is_apply = |kind: &HeaderValue| kind.as_bytes().starts_with(b"application/apply-patch");
    match *request.method() {
        _ if target.is_some_and(|one| call::connects_to_pod(one) || one.is_proxied()) => "CONNECT",
        Method::GET | Method::HEAD if target.is_some_and(|one| one.form == PathForm::Watch) => {
            "WATCH"
        }
        Method::GET | Method::HEAD if !is_collection => "GET",
        Method::GET | Method::HEAD => {
            let query = request.uri().query().unwrap_or_default();
            if query.split('&').any(is_watch) { "WATCH" } else { "LIST" }
        }
        Method::POST => "POST",
        Method::PUT => "PUT",
        Method::PATCH if request.headers().get(CONTENT_TYPE).is_some_and(is_apply) => "APPLY",
        Method::PATCH => "PATCH",
        Method::DELETE => "DELETE",
        _ => "other",
    }
}

/// Writes the metrics `apiserver_*`.
fn write(out: &mut Output<'_>) {
    let mut all: BTreeMap<_, _> = REQUESTS.iter().map(|(key, one)| (*key, one.get())).collect();
    let others = Some(OTHER_REQUESTS.get()).filter(|others| others.count() > 0);
    all.extend(others.map(|others| ((RequestKind::default(), 0), others)));
    let mut by_kind: BTreeMap<RequestKind, Durations> = BTreeMap::new();
    out.counters("apiserver_request_total", "Requests of the Kubernetes API.", |family| {
        for ((kind, code), durations) in &all {
            let code = code.to_string();
            let mut labels = kind.labels();
            labels.push(("code", code.as_str()));
            family.add(&labels, durations.count());
            if !matches!(kind.verb, "WATCH" | "CONNECT") {
                by_kind.entry(*kind).or_default().add(durations);
            }
        }
    });
    let help = "The time until a response begins, without watches and connections to pods.";
    out.histograms("apiserver_request_duration_seconds", help, |family| {
        by_kind.iter().for_each(|(kind, durations)| family.add(&kind.labels(), durations));
    });
}

/// The response to a scrape that was authorized.
pub(crate) async fn scrape(endpoint: Endpoint) -> Response<Body> {
    let body = match (endpoint, registry::writer(endpoint)) {
        (Endpoint::Objects, Some(write)) => streamed::body(write).await,
        (Endpoint::Objects, None) => {
            let message = "this manager has not listed all objects yet; try again";
            return respond::text(StatusCode::SERVICE_UNAVAILABLE, message);
        }
        _ => full(series::text(write) + registry::text(endpoint).as_str()),
    };
    respond::with_type(StatusCode::OK, HeaderValue::from_static(series::CONTENT_TYPE), body)
}

/// Counts a health check that a client has asked for at this path.
pub(crate) fn count_check(name: &'static str, path: &str, status: StatusCode) {
    let is_asked = |kind: &&str| path.trim_start_matches('/').starts_with(*kind);
    if let Some(kind) = ["healthz", "livez", "readyz"].into_iter().find(is_asked) {
        HEALTH_CHECKS.record(name, kind, status.is_success());
    }
}

/// The response to `/metrics/slis`.
pub(crate) fn health_metrics() -> Response<Body> {
    let body = full(series::text(|out| HEALTH_CHECKS.write(out)));
    respond::with_type(StatusCode::OK, HeaderValue::from_static(series::CONTENT_TYPE), body)
}

#[cfg(test)]
mod tests {
    use pontoon_model::resource::ResourceRegistry;

    use super::*;
    use crate::path;

    #[test]
    fn labels_are_those_of_kube_apiserver_and_never_a_clients_text() {
        for (method, uri, expected) in [
            ("GET", "/api/v1/pods?watch=true", "WATCH,,v1,pods,,cluster"),
            ("GET", "/api/v1/namespaces/a/pods?watch=0", "LIST,,v1,pods,,namespace"),
            ("POST", "/apis/batch/v1/namespaces/a/jobs", "POST,batch,v1,jobs,,resource"),
            ("PUT", "/api/v1/nodes/a/status", "PUT,,v1,nodes,status,resource"),
            ("GET", "/api/v1/namespaces/a/pods/b/exec", "CONNECT,,v1,pods,exec,resource"),
            ("MINE", "/api/v1/nodes/a/mine", "other,,v1,nodes,,resource"),
            ("GET", "/apis/mine/v1/mine", "GET,,,,,"),
        ] {
            let request = Request::builder().method(method).uri(uri).body(()).unwrap();
            let route = path::parse(&ResourceRegistry::default(), request.uri().path());
            let labels = RequestKind::of(route.as_ref(), &request).labels();
            let values: Vec<&str> = labels.into_iter().map(|(_, value)| value).collect();
            assert_eq!(values.join(","), expected, "{method} {uri}");
        }
    }
}
