//! Traefik's custom kinds. k3s comes with them, so manifests use them without installing their
//! definitions. Pontoon serves each kind while no CustomResourceDefinition has its name.

use serde_json::{Value, json};

pub const GROUP: &str = "traefik.io";
/// The group of Traefik 2.9 and earlier.
pub const LEGACY_GROUP: &str = "traefik.containo.us";
pub const GROUPS: [&str; 2] = [GROUP, LEGACY_GROUP];
const VERSION: &str = "v1alpha1";

pub const INGRESS_ROUTES: &str = "ingressroutes";
pub const MIDDLEWARES: &str = "middlewares";
pub const SERVERS_TRANSPORTS: &str = "serverstransports";
pub const TLS_OPTIONS: &str = "tlsoptions";
pub const TLS_STORES: &str = "tlsstores";

/// The kinds, each with its plural name.
const KINDS: [(&str, &str); 10] = [
    ("IngressRoute", INGRESS_ROUTES),
    ("IngressRouteTCP", "ingressroutetcps"),
    ("IngressRouteUDP", "ingressrouteudps"),
    ("Middleware", MIDDLEWARES),
    ("MiddlewareTCP", "middlewaretcps"),
    ("ServersTransport", SERVERS_TRANSPORTS),
    ("ServersTransportTCP", "serverstransporttcps"),
    ("TLSOption", TLS_OPTIONS),
    ("TLSStore", TLS_STORES),
    ("TraefikService", "traefikservices"),
];

/// The ingress class of k3s.
pub const CLASS: &str = "traefik";
/// The controller in the IngressClass of a real Traefik.
pub const CONTROLLER: &str = "traefik.io/ingress-controller";
/// What Traefik's annotations on Ingresses and Services begin with.
pub const ANNOTATION_PREFIX: &str = "traefik.ingress.kubernetes.io/";
pub const ANNOTATION_MIDDLEWARES: &str = "traefik.ingress.kubernetes.io/router.middlewares";

/// On a generated Ingress: the priority and the conditions of its router. Older nodes close an
/// Ingress with this annotation, because of the words `traefik` and `filter` in the name.
pub const ANNOTATION_ROUTER: &str = "traefik.pontoon.io/request-filter";
/// On a generated Ingress: the objects that it depends on, whether they exist or not, as
/// `PLURAL/NAMESPACE-NAME` with commas.
pub const ANNOTATION_DEPENDS_ON: &str = "pontoon.io/depends-on";
/// `true` on the generated Ingresses.
pub const LABEL_GENERATED: &str = "pontoon.io/from-traefik";

/// The established CustomResourceDefinitions that Pontoon provides for Traefik's kinds.
pub fn definitions() -> impl Iterator<Item = Value> {
    let all =
        GROUPS.into_iter().flat_map(|group| KINDS.map(|(kind, plural)| (group, kind, plural)));
    all.map(|(group, kind, plural)| {
        let names = json!({
            "kind": kind, "listKind": format!("{kind}List"),
            "plural": plural, "singular": kind.to_lowercase(),
        });
        let spec = if plural == INGRESS_ROUTES { route_schema() } else { open(&json!({})) };
        let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
        json!({
            "metadata": {"name": format!("{plural}.{group}")},
            "spec": {
                "group": group, "scope": "Namespaced", "names": names,
                "versions": [{"name": VERSION, "served": true, "storage": true, "schema": schema}],
            },
            "status": {
                "acceptedNames": names, "storedVersions": [VERSION],
                "conditions": [{"type": "Established", "status": "True"}],
            },
        })
    })
}

/// An object that keeps unknown fields: a real Traefik may read them later.
fn open(properties: &Value) -> Value {
    json!({"type": "object", "properties": properties, "x-kubernetes-preserve-unknown-fields": true})
}

/// Checks what's needed to tell which requests a route is for. Any other mistake closes the route.
fn route_schema() -> Value {
    let list = |items: Value| json!({"type": "array", "items": items});
    let text = json!({"type": "string"});
    let mut route = open(&json!({"match": text, "priority": {"type": "integer"}}));
    route["required"] = json!(["match"]);
    open(&json!({"entryPoints": list(text), "routes": list(route)}))
}
