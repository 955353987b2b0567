//! Reads the address that a Service requests: in `loadBalancerIP`, or in the annotations of
//! MetalLB, kube-vip and Cilium.
//!
//! A Service's annotations can be *deferred* by a condition that a migration has added. They stay
//! ignored until the user changes them.

use std::fmt;
use std::net::Ipv4Addr;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use pontoon_model::conditions;
use pontoon_model::load_balancer::foreign::{
    self, ADDRESSES, ALLOCATED_BY_METALLB, SHARING_KEYS, SHARING_NAMESPACES, annotation,
};
use pontoon_model::load_balancer::{
    ANNOTATION_NODE_ADDRESSES, AllowedAddresses, Grant, Placement, is_served, status_addresses,
};

/// The type of the condition that has a [`Notice`].
pub(super) const CONDITION_IGNORED: &str = "pontoon.io/AnnotationsIgnored";
/// The reason why a Service that is left to MetalLB has no address from us.
pub const REASON_METALLB: &str = "LeftToMetalLB";
const REASON_DEFERRED: &str = "SetBeforeUpgrade";

/// The most addresses that are read from one annotation.
const LISTED_MAX: usize = 8;
/// The most characters of a user's text that a message repeats.
const QUOTED_MAX: usize = 128;

/// An address as the user wrote it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request<'s> {
    /// `None` for the field `loadBalancerIP`.
    annotation: Option<&'static str>,
    text: &'s str,
}

impl Request<'_> {
    pub(super) fn address(self) -> Option<Ipv4Addr> {
        self.text.parse().ok()
    }
}

impl fmt::Display for Request<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = shorten(self.text);
        match self.annotation {
            Some(name) => write!(f, "the address {text} in {name}"),
            None => write!(f, "the loadBalancerIP {text}"),
        }
    }
}

/// Tells the user which annotations have no effect, and why.
pub(super) struct Notice {
    pub(super) reason: &'static str,
    pub(super) message: String,
}

fn shorten(text: &str) -> String {
    text.chars().take(QUOTED_MAX).collect()
}

/// The Service's `loadBalancerIP`.
pub(super) fn field(service: &Service) -> Option<&String> {
    service.spec.as_ref()?.load_balancer_ip.as_ref().filter(|text| !text.is_empty())
}

/// Whether the Service wants the nodes' addresses even if there is a pool.
pub(super) fn prefers_nodes(service: &Service) -> bool {
    let annotations = service.metadata.annotations.as_ref();
    annotations.and_then(|all| all.get(ANNOTATION_NODE_ADDRESSES)).is_some_and(|it| it == "true")
}

/// The pool address in the Service's status.
pub(super) fn granted(service: &Service) -> Option<Ipv4Addr> {
    let is_on_nodes = matches!(Grant::of(service)?.placement, Placement::Nodes { .. });
    status_addresses(service).next().filter(|_| !is_on_nodes)
}

fn in_field(service: &Service) -> Option<Request<'_>> {
    field(service).map(|text| Request { annotation: None, text: text.as_str() })
}

fn in_annotations(service: &Service) -> Vec<Request<'_>> {
    let mut requests = Vec::new();
    for name in ADDRESSES {
        let list = annotation(service, name).unwrap_or_default();
        let texts = list.split(',').map(str::trim).filter(|text| !text.is_empty());
        for text in texts.take(LISTED_MAX) {
            requests.push(Request { annotation: Some(name), text });
        }
    }
    requests
}

/// The request that counts unless annotations are deferred. The pool has only IPv4 addresses, so
/// a dual-stack list requests its IPv4 address.
fn preferred(service: &Service) -> Option<Request<'_>> {
    let field = in_field(service);
    if field.is_some() || prefers_nodes(service) {
        return field;
    }
    let listed = in_annotations(service);
    let ipv4 = listed.iter().find(|request| request.address().is_some());
    ipv4.or(listed.first()).copied()
}

/// The address that the Service must get. Without a pool, annotations are ignored, so that the
/// Service is served on the nodes' addresses, as in k3s.
pub(super) fn requested<'s>(
    service: &'s Service,
    allowed: &AllowedAddresses,
) -> Option<Request<'s>> {
    let ignores_annotations = allowed.pool.is_empty() || is_deferred(service);
    if ignores_annotations { in_field(service) } else { preferred(service) }
}

/// The annotations about addresses, with their values. Stored in the notice about deferred
/// annotations to detect a change, so the format must stay the same.
fn summary(service: &Service) -> String {
    let names = ADDRESSES.into_iter().chain(SHARING_KEYS).chain(SHARING_NAMESPACES);
    let pairs =
        names.filter_map(|name| Some(format!("{name}={}", shorten(annotation(service, name)?))));
    pairs.collect::<Vec<_>>().join(" ")
}

/// The condition with the Service's last [`Notice`].
pub(super) fn noticed(service: &Service) -> Option<&Condition> {
    conditions::find(service.status.as_ref()?.conditions.as_ref()?, CONDITION_IGNORED)
}

/// Whether the annotations are deferred, and haven't changed since.
pub(super) fn is_deferred(service: &Service) -> bool {
    noticed(service).is_some_and(|notice| {
        notice.reason == REASON_DEFERRED
            && notice.message.ends_with(&format!(": {}", summary(service)))
    })
}

/// The notice that defers the Service's annotations, if it has any.
pub(super) fn deferral(service: &Service) -> Option<Notice> {
    let summary = summary(service);
    let message = format!(
        "these annotations were set before an upgrade added support for them; to apply them, \
         change one, or remove it and add it again: {summary}"
    );
    (!summary.is_empty()).then_some(Notice { reason: REASON_DEFERRED, message })
}

/// What the Service's annotations ask for in vain.
pub(super) fn notice(service: &Service, allowed: &AllowedAddresses) -> Option<Notice> {
    if is_deferred(service) {
        return deferral(service);
    }

    let address = unused_address(service, allowed);
    let reason = if address.is_some() { "AddressIgnored" } else { "Unsupported" };
    let messages = Vec::from_iter(address.into_iter().chain(foreign::unsupported(service)));
    (!messages.is_empty()).then(|| Notice { reason, message: messages.join(". ") })
}

/// For a Service that another controller has given an address, while MetalLB isn't in charge. Only
/// the user knows whether anything still announces that address.
pub(super) fn left_by_metallb(service: &Service) -> Option<Notice> {
    ALLOCATED_BY_METALLB.iter().find_map(|name| annotation(service, name))?;
    let address = status_addresses(service).next().filter(|_| is_served(service))?;
    let namespace = service.metadata.namespace.as_deref()?;
    let name = service.metadata.name.as_deref()?;
    let patch = r#"{"status":{"loadBalancer":{"ingress":null}}}"#;
    let message = format!(
        "MetalLB assigned {address}, so Pontoon doesn't announce it; if you removed MetalLB, hand \
         the Service to Pontoon with `kubectl -n {namespace} patch service {name} --subresource \
         status --type merge -p '{patch}'`"
    );
    Some(Notice { reason: "AssignedByMetalLB", message })
}

/// Why an address in the annotations isn't used.
fn unused_address(service: &Service, allowed: &AllowedAddresses) -> Option<String> {
    let used = requested(service, allowed).map(|request| request.text);
    let unused = in_annotations(service).into_iter().find(|request| Some(request.text) != used)?;
    let why = match used {
        Some(_) => "a Service gets one IPv4 address from the pool, and no IPv6 address".to_owned(),
        None if prefers_nodes(service) => {
            format!("the Service has the annotation {ANNOTATION_NODE_ADDRESSES}")
        }
        None => "the cluster has no pool; add the address to the setting load-balancer-pool".into(),
    };
    Some(format!("{unused} is ignored: {why}"))
}
