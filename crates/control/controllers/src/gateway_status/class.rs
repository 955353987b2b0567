//! GatewayClasses: the built-in one, and the status of those with this controller.

use pontoon_cache::{Cache, CachedObject, GatewayObject, Key};
use pontoon_model::settings::INGRESS;
use pontoon_routes::gateway::objects::{GROUP, Kind};
use pontoon_routes::gateway::{CLASS, CONTROLLER};
use serde_json::{Value, json};

use super::conditions::{Condition, Writer};
use crate::gateway_routes::Refusal;
use crate::plan::PlanAction;

/// What is served, by the names of Gateway API's conformance suite, in ascending order.
const FEATURES: [&str; 34] = [
    "GRPCRoute",
    "GRPCRouteNamedRouteRule",
    "GRPCRouteRequestHeaderModifier",
    "Gateway",
    "GatewayAddressEmpty",
    "GatewayHTTPListenerIsolation",
    "GatewayPort8080",
    "HTTPRoute",
    "HTTPRoute303RedirectStatusCode",
    "HTTPRoute307RedirectStatusCode",
    "HTTPRoute308RedirectStatusCode",
    "HTTPRouteBackendProtocolH2C",
    "HTTPRouteBackendProtocolWebSocket",
    "HTTPRouteBackendRequestHeaderModification",
    "HTTPRouteBackendRequestRedirect",
    "HTTPRouteBackendTimeout",
    "HTTPRouteBackendURLRewrite",
    "HTTPRouteCORS",
    "HTTPRouteDestinationPortMatching",
    "HTTPRouteHostRewrite",
    "HTTPRouteMethodMatching",
    "HTTPRouteNamedRouteRule",
    "HTTPRouteParentRefPort",
    "HTTPRoutePathRedirect",
    "HTTPRoutePathRewrite",
    "HTTPRoutePortRedirect",
    "HTTPRouteQueryParamMatching",
    "HTTPRouteRequestMirror",
    "HTTPRouteRequestMultipleMirrors",
    "HTTPRouteRequestPercentageMirror",
    "HTTPRouteRequestTimeout",
    "HTTPRouteResponseHeaderModification",
    "HTTPRouteSchemeRedirect",
    "ReferenceGrant",
];

/// Creates the built-in class, if that is the missing one.
pub(super) fn create(key: &Key, cache: &Cache) -> Option<PlanAction> {
    let (_, definition) = cache.definition_of(key.resource)?;
    let resource = cache.registry.find(GROUP, Kind::GatewayClass.plural())?;
    let is_wanted = key.name == CLASS && INGRESS.is_on(cache.setting_annotations());
    (is_wanted && cache.is_listed(key.resource) && !definition.is_terminating).then(|| {
        let body = json!({
            "apiVersion": resource.api_version().to_string(), "kind": resource.kind,
            "metadata": {"name": CLASS},
            "spec": {"controllerName": CONTROLLER, "description": "The built-in proxy"},
        });
        PlanAction::Create { resource, namespace: None, body }
    })
}

/// The status of a class; `None` if it is another controller's.
pub(super) fn status(entry: &CachedObject, old: &Value, writer: Writer) -> Option<Value> {
    let GatewayObject::Class(spec) = entry.gateway()? else { return None };
    let refusal = spec.parameters_ref.as_ref();
    let refusal =
        refusal.map(|_| Refusal::new("InvalidParameters", "parametersRef is not supported"));
    let accepted = Condition::unless("Accepted", refusal, "the built-in proxy serves its Gateways");
    (spec.controller_name == CONTROLLER).then(|| {
        json!({
            "conditions": writer.list(&old["conditions"], [accepted]),
            "supportedFeatures": Vec::from_iter(FEATURES.map(|name| json!({"name": name}))),
        })
    })
}
