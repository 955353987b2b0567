//! Why a host of an Ingress is not served well: its routes, its backends or its certificate.

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use pontoon_cache::Cache;
use pontoon_controllers::ingress::{self, CertificateSummary, HostSummary, RouteSummary};
use pontoon_controllers::service_backends::{has_target_port, is_asleep, selector};
use pontoon_model::certificate_problem::CertificateProblemKind;
use pontoon_model::ingress_problem::{self, Problem, ProblemKind};
use pontoon_model::names::ANNOTATION_AWAITS_SUCCESSOR;
use pontoon_model::object::Meta;
use pontoon_model::resource::{ENDPOINTS, SECRETS};
use pontoon_routes::ingress::ServicePort;
use pontoon_routes::table::{HTTP_PORT, HTTPS_PORT};

use crate::cause::{BackendMistake, Cause, HostCause};
use crate::clock::Clock;
use crate::finding::{Finding, Show, State};
use crate::words::{created, cut, pairs, quote};

/// The most problems in an Ingress's annotation that become findings.
const PROBLEMS_MAX: usize = 3;
/// How long a new Ingress may wait for endpoints and its certificate.
const SETTLING_SECONDS: i64 = 60;
/// A certificate that should renew automatically becomes a problem this long before its end.
const EXPIRY_SECONDS: i64 = 14 * 86_400;

/// How near a certificate is to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// Less than a quarter of its life is left. The cluster renews its own with a third left.
    Overdue,
    /// It is overdue, and has been a problem since this time.
    Imminent {
        since: i64,
    },
    Expired,
}

/// The finding of an Ingress that no node is meant to serve.
pub fn unserved() -> Finding {
    finding(State::Unknown, Show::Yaml, HostCause::Unserved)
}

/// The findings of one host of a served Ingress. `secret` should have the host's certificate.
pub fn findings(
    cache: &Cache,
    ingress: &Meta,
    host: &HostSummary,
    secret: Option<&str>,
    clock: &Clock,
) -> Vec<Finding> {
    let settled = |state: State| match clock.has_passed(created(ingress), SETTLING_SECONDS) {
        true => state,
        false => State::Pending,
    };
    let is_down =
        !host.routes.is_empty() && host.routes.iter().all(|route| route.endpoints == Some(0));
    let port = if secret.is_some() { HTTPS_PORT } else { HTTP_PORT };
    let mut findings = Vec::new();

    let problems = ingress_problem::read(&ingress.annotations);
    for Problem { kind, text } in problems.into_iter().take(PROBLEMS_MAX) {
        let written = |state| finding(state, Show::Yaml, HostCause::Written(kind, cut(text)));
        if is_down && kind == ProblemKind::BackendNotFound {
            findings.push(written(State::Failing).read_from(ENDPOINTS));
        }
        findings.push(match kind {
            ProblemKind::AllRoutesClosed => written(State::Failing).remark("closed"),
            ProblemKind::NodeUnavailable | ProblemKind::NoNode
                if !ingress::is_port_served(cache, port) =>
            {
                written(State::Failing)
            }
            _ => written(State::Warning),
        });
    }

    let idle = host.routes.iter().filter(|route| lacks_endpoints(cache, route));
    let idle =
        idle.map(|route| (route.port.as_ref().is_some_and(|port| is_held(cache, port)), route));
    if let Some((is_held, route)) = idle.min_by_key(|(is_held, _)| *is_held) {
        let state = settled(if is_down { State::Failing } else { State::Warning });
        let state = if is_held { State::Pending } else { state };
        let cause = HostCause::NoEndpoint { backend: route.backend.clone(), mistake: None };
        findings.push(finding(state, Show::Pods, cause).read_from(ENDPOINTS));
    }

    let of_certificate = match (&host.certificate, secret) {
        (Some(certificate), _) => of_certificate(certificate, clock),
        (None, Some(secret)) => {
            let cause = HostCause::NoCertificate { secret: secret.to_owned() };
            Some(finding(settled(State::Warning), Show::Events, cause))
        }
        (None, None) => None,
    };
    findings.extend(of_certificate.map(|finding| finding.read_from(SECRETS)));
    findings
}

/// A sleeping backend lacks nothing: a request wakes it.
fn lacks_endpoints(cache: &Cache, route: &RouteSummary) -> bool {
    let sleeps = |ServicePort { service: (namespace, name), .. }: &ServicePort| {
        cache.get::<Service>(Some(namespace), name).is_some_and(|found| is_asleep(found, cache))
    };
    route.endpoints == Some(0) && !route.port.as_ref().is_some_and(sleeps)
}

/// Whether the proxies hold a backend's requests while its last task is replaced. That has a time
/// limit, after which the annotation goes.
fn is_held(cache: &Cache, port: &ServicePort) -> bool {
    let (namespace, name) = &port.service;
    let service = cache.get::<Service>(Some(namespace), name);
    service.and_then(|service| service.metadata.uid.as_deref()).is_some_and(|uid| {
        let mut slices = cache.dependents(uid);
        slices.any(|(_, slice)| slice.meta().annotations.contains_key(ANNOTATION_AWAITS_SUCCESSOR))
    })
}

/// The finding of a host on which this share of the requests has failed since a time.
pub fn server_errors(
    cache: &Cache,
    namespace: &str,
    host: &str,
    percent: u8,
    since: i64,
) -> Finding {
    // Requests are counted by host, so the closed route may be one of another Ingress.
    let closed = ingress::closed_route_on(cache, namespace, host).map(cut);
    let show = if closed.is_some() { Show::Yaml } else { Show::Pods };
    let cause = HostCause::ServerErrors { percent, closed };
    finding(State::Failing, show, cause).remark("errors").since(Some(since))
}

/// The cause of each backend of a host whose Service exists, but has no ready endpoint. The causes
/// tell of Services and pods, so they are for administrators.
pub fn idle_backends(cache: &Cache, host: &HostSummary) -> Vec<HostCause> {
    let mut causes = Vec::new();
    for route in host.routes.iter().filter(|route| lacks_endpoints(cache, route)) {
        let Some(port) = &route.port else { continue };
        let (namespace, name) = &port.service;
        let Some(service) = cache.get::<Service>(Some(namespace), name) else { continue };

        let mistake = mistake(cache, service, port);
        let cause = HostCause::NoEndpoint { backend: route.backend.clone(), mistake };
        if !causes.contains(&cause) {
            causes.push(cause);
        }
    }
    causes
}

fn mistake(cache: &Cache, service: &Service, port: &ServicePort) -> Option<BackendMistake> {
    let selector = selector(service)?;
    let mut pods = cache.pods_labelled(&port.service.0, selector).peekable();
    if pods.peek().is_none() {
        return Some(BackendMistake::NoMatchingPod { selector: pairs(selector) });
    }

    let port = port.find(service)?;
    let Some(IntOrString::String(name)) = &port.target_port else { return None };
    let is_unknown = !pods.any(|pod| has_target_port(port, pod));
    is_unknown.then(|| BackendMistake::UnknownTargetPort { name: name.clone() })
}

/// `None` while the certificate needs no attention.
pub fn expiry(certificate: &CertificateSummary, clock: &Clock) -> Option<Expiry> {
    let (start, end) = (certificate.not_before.as_second(), certificate.not_after.as_second());
    let quarter = (end - start) / 4;
    let notice = match certificate.is_managed {
        true => EXPIRY_SECONDS.min(quarter),
        false => crate::expiry::notice(Some(start), end),
    };

    if clock.has_passed(Some(end), 0) {
        Some(Expiry::Expired)
    } else if clock.has_passed(Some(end), -notice) {
        Some(Expiry::Imminent { since: end - notice })
    } else {
        clock.has_passed(Some(end), -quarter).then_some(Expiry::Overdue)
    }
}

/// Names the first certificate that is overdue for renewal.
pub fn overdue_certificate(cache: &Cache, clock: &Clock) -> Option<String> {
    let all = ingress::certificates(cache);
    let ending =
        all.iter().filter_map(|certificate| Some((certificate, expiry(certificate, clock)?)));
    let (overdue, expiry) = ending.min_by_key(|(certificate, _)| certificate.not_after)?;

    let verb = if expiry == Expiry::Expired { "expired" } else { "expires" };
    Some(format!(
        "the certificate in the Secret {} {verb} on {}; see `pontoon ingress ls`",
        overdue.secret,
        overdue.not_after.strftime("%F")
    ))
}

fn of_certificate(certificate: &CertificateSummary, clock: &Clock) -> Option<Finding> {
    let end = certificate.not_after;
    let problem = quote(&certificate.problem);
    let (state, cause, since) = match expiry(certificate, clock) {
        Some(Expiry::Expired) => {
            let problem = renewal_advice(certificate).unwrap_or(problem);
            (State::Failing, HostCause::Expired { end, problem }, Some(end.as_second()))
        }
        Some(Expiry::Imminent { since }) => {
            let problem = renewal_advice(certificate).unwrap_or(problem);
            (State::Warning, HostCause::Expires { end, problem }, Some(since))
        }
        _ if is_self_signed_by_choice(certificate) => {
            return Some(finding(State::Fine, Show::Pods, HostCause::SelfSigned { problem }));
        }
        _ if certificate.problem.is_some() => {
            (State::Warning, HostCause::NotIssued { problem }, None)
        }
        _ => return None,
    };
    Some(finding(state, Show::Events, cause).since(since))
}

/// `None` unless a person has to renew the certificate.
fn renewal_advice(certificate: &CertificateSummary) -> Option<String> {
    const ADVICE: &str = "replace it with `pontoon domain cert DOMAIN --cert FILE --key FILE`";
    (!certificate.is_managed).then(|| ADVICE.to_owned())
}

/// Whether no CA was meant to be asked. That is the default, so it is assumed during an upgrade,
/// until the new leader has written the problem's kind.
fn is_self_signed_by_choice(certificate: &CertificateSummary) -> bool {
    use CertificateProblemKind::{NotRequested, Unknown};
    certificate.self_signed && matches!(certificate.problem_kind, Some(NotRequested | Unknown))
}

fn finding(state: State, show: Show, cause: HostCause) -> Finding {
    Finding::new(state, show, Cause::Host(cause))
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use pontoon_cache::ClusterSettings;
    use pontoon_model::object::Object;
    use pontoon_model::resource::{PODS, Resource, SERVICES};
    use serde_json::{Value, json};

    use super::*;

    fn put(cache: &mut Cache, resource: &'static Resource, mut body: Value) {
        body["metadata"] =
            json!({"name": "web", "namespace": "shop", "uid": "u", "labels": {"app": "web"}});
        let object = Object::from_value(resource, body, 1).unwrap();
        cache.apply(resource, Some("shop"), "web", Some(object)).unwrap();
    }

    #[test]
    fn a_mistake_in_the_service_is_named() {
        let route = || RouteSummary {
            path: "/".to_owned(),
            ingress: "shop/web".to_owned(),
            backend: "web:80".to_owned(),
            endpoints: Some(0),
            port: Some(ServicePort::of_backend(&("shop".to_owned(), "web".to_owned(), 80))),
            pods: Vec::new(),
        };
        let routes = vec![route(), route()];
        let host =
            HostSummary { host: "*".to_owned(), routes, certificate: None, problems: Vec::new() };
        let container = json!({"name": "c", "ports": [{"name": "http", "containerPort": 8080}]});
        let with_pod = || {
            let mut cache = Cache::new(ClusterSettings::default());
            put(&mut cache, PODS, json!({"spec": {"containers": [container]}}));
            cache
        };
        assert!(
            idle_backends(&with_pod(), &host).is_empty(),
            "the Ingress names a missing Service"
        );

        for (app, target, why) in [
            ("wbe", json!(8080), ": its selector app=wbe matches no pod"),
            ("web", json!("htp"), ": its targetPort htp doesn't match a named port on any pod"),
            ("web", json!("http"), ""),
            ("web", json!(3000), ""),
        ] {
            let (mut cache, ports) = (with_pod(), json!([{"port": 80, "targetPort": target}]));
            put(&mut cache, SERVICES, json!({"spec": {"selector": {"app": app}, "ports": ports}}));
            let causes = idle_backends(&cache, &host);
            let sentences = Vec::from_iter(causes.iter().map(HostCause::sentence));
            assert_eq!(sentences, [format!("web:80 has no ready endpoint{why}")]);
        }
    }

    #[test]
    fn a_certificate_is_overdue_before_its_end_is_imminent() {
        const DAY: i64 = 86_400;
        let on_day = |day: i64, life: i64| {
            let certificate = CertificateSummary {
                secret: String::new(),
                names: Vec::new(),
                issuer: String::new(),
                self_signed: false,
                not_before: Timestamp::UNIX_EPOCH,
                not_after: Timestamp::from_second(life * DAY).unwrap(),
                problem: None,
                problem_kind: None,
                is_managed: life < 365,
            };
            expiry(&certificate, &Clock::new(day * DAY))
        };
        let imminent = |day: i64| Some(Expiry::Imminent { since: day * DAY });
        assert_eq!(
            [74, 75, 86, 100].map(|day| on_day(day, 100)),
            [None, Some(Expiry::Overdue), imminent(86), Some(Expiry::Expired)]
        );
        assert_eq!([5, 6].map(|day| on_day(day, 8)), [None, imminent(6)]);
        assert_eq!(on_day(335, 365), imminent(335), "a person needs more notice");
    }
}
