//! References to Services and Secrets. One into another namespace needs a ReferenceGrant there.

use k8s_openapi::api::core::v1::Service;
use pontoon_cache::{Cache, GatewayObject, Key};
use pontoon_model::resource;
use pontoon_routes::gateway::objects::{BackendKey, GROUP, Kind, Reference};
use pontoon_routes::ingress::ServicePort;

/// Why something is not served, as a condition says it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Refusal {
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl Refusal {
    pub(crate) fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }
}

/// Checks that an object of this kind in the namespace `own` may refer to one of the kind `to`.
fn check_grant(
    cache: &Cache,
    (kind, own): (Kind, &str),
    to: &str,
    reference: &Reference,
) -> Result<(), Refusal> {
    let (namespace, name) = (reference.namespace(own), &reference.name);
    let is_from = |one: &Reference| one.is(GROUP, kind.name()) && one.namespace("") == own;
    let is_to = |one: &Reference| one.is("", to) && (one.name.is_empty() || one.name == *name);
    let mut grants = cache.gateway_entries(Kind::ReferenceGrant, Some(namespace));
    let is_granted = namespace == own
        || grants.any(|(_, grant)| {
            matches!(grant.gateway(), Some(GatewayObject::Grant(spec))
                if spec.from.iter().any(is_from) && spec.to.iter().any(is_to))
        });
    is_granted.then_some(()).ok_or_else(|| {
        let kind = kind.name();
        let message = format!(
            "no ReferenceGrant in the namespace {namespace} lets the {kind}s of {own} use the \
             {to} {name}"
        );
        Refusal::new("RefNotPermitted", message)
    })
}

/// The backend that a reference in a route names.
pub(crate) fn check_backend(
    cache: &Cache,
    kind: Kind,
    own: &str,
    reference: &Reference,
) -> Result<BackendKey, Refusal> {
    let (namespace, name) = (reference.namespace(own), &reference.name);
    if !reference.is("", "Service") {
        return Err(Refusal::new("InvalidKind", format!("the backend {name} is not a Service")));
    }
    // Without a grant, the status must not tell what another namespace has.
    check_grant(cache, (kind, own), "Service", reference)?;
    let missing = |what: &str| {
        Refusal::new("BackendNotFound", format!("the Service {namespace}/{name} {what}"))
    };
    let service = cache.get::<Service>(Some(namespace), name);
    let service = service.ok_or_else(|| missing("does not exist"))?;
    if service.spec.as_ref().and_then(|spec| spec.type_.as_deref()) == Some("ExternalName") {
        let why = "is an ExternalName, which could lead into any namespace without a grant";
        return Err(Refusal { reason: "InvalidKind", ..missing(why) });
    }
    let key = reference.backend(own).ok_or_else(|| missing("is named without a port"))?;
    let port = ServicePort::of_backend(&key);
    port.find(service).ok_or_else(|| missing(&format!("has no TCP port {}", port.port)))?;
    Ok(key)
}

/// The Secret that a reference in a Gateway names. It need not exist.
pub(crate) fn check_certificate(
    cache: &Cache,
    own: &str,
    reference: &Reference,
) -> Result<Key, Refusal> {
    if !reference.is("", "Secret") {
        let message = format!("the certificate {} is not a Secret", reference.name);
        return Err(Refusal::new("InvalidCertificateRef", message));
    }
    check_grant(cache, (Kind::Gateway, own), "Secret", reference)?;
    Ok(Key::new(resource::SECRETS, Some(reference.namespace(own)), &reference.name))
}
