//! Ingresses.

use std::net::IpAddr;

use k8s_openapi::api::networking::v1::{HTTPIngressPath, Ingress, IngressBackend, IngressRule};
use serde_json::{Value, json};

use crate::defaults::set;
use crate::names::ANNOTATION_INGRESS_CLASS;
use crate::patch::{MergeField, MergeType, OBJECT_META};
use crate::printer::value::{NONE, list, shortened, text, text_or};
use crate::printer::{AGE, NAME, Printer, age, name, string};
use crate::resource::{Admission, Resource, RoleAccess, Typed, resource, status, typed};
use crate::validate::name::{dns_label, dns_subdomain, port_name};
use crate::validate::{ErrorList, FieldPath, SPEC};

/// The resource `ingresses`.
pub const INGRESSES: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    short_names: &["ing"],
    subresources: &[status("networking.k8s.io", "v1", "Ingress")],
    has_generation: true,
    ranked_by_age: true,
    merge: &MergeType {
        name: "Ingress",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of(
                "spec",
                &MergeType {
                    name: "IngressSpec",
                    fields: &[MergeField::of(
                        "defaultBackend",
                        &MergeType {
                            name: "IngressBackend",
                            fields: &[
                                MergeField::atomic("resource"),
                                MergeField::of(
                                    "service",
                                    &MergeType {
                                        name: "IngressServiceBackend",
                                        fields: &[MergeField::atomic("port")],
                                    },
                                ),
                            ],
                        },
                    )],
                },
            ),
        ],
    },
    admission: &[Admission::IngressClass],
    role_access: RoleAccess::ViewAndEdit,
    printer: Printer {
        columns: &[
            NAME,
            string("Class", "The IngressClass."),
            string("Hosts", "The names for which requests are forwarded."),
            string("Address", "Where the controller takes requests."),
            string("Ports", "The ports at which it does."),
            AGE,
        ],
        cells: |ingress, now| {
            let annotations = &ingress["metadata"]["annotations"];
            let former_class = annotations[ANNOTATION_INGRESS_CLASS].as_str().unwrap_or(NONE);
            let hosts = list(ingress, "/spec/rules").iter().map(|rule| text(rule, "/host"));
            let hosts = hosts.filter(|host| !host.is_empty()).map(str::to_owned).collect();
            let addresses = list(ingress, "/status/loadBalancer/ingress").iter();
            let addresses = addresses.map(|point| text_or(point, "/ip", text(point, "/hostname")));
            let has_tls = !list(ingress, "/spec/tls").is_empty();
            vec![
                name(ingress),
                text_or(ingress, "/spec/ingressClassName", former_class).into(),
                shortened(hosts, "*").into(),
                addresses.collect::<Vec<_>>().join(",").into(),
                (if has_tls { "80, 443" } else { "80" }).into(),
                age(ingress, now),
            ]
        },
        row_conditions: |_| None,
    },
    strategy: typed::<Ingress>(),
    ..resource!("networking.k8s.io", "v1", "Ingress", "ingress", "ingresses")
};

impl Typed for Ingress {
    const RESOURCE: &'static Resource = INGRESSES;

    fn prepare_for_create(object: &mut Value) {
        set(object, "status", json!({"loadBalancer": {}}));
    }

    fn validate(&self, errors: &mut ErrorList) {
        let spec = self.spec.clone().unwrap_or_default();
        let rules = spec.rules.unwrap_or_default();
        if spec.default_backend.is_none() && rules.is_empty() {
            errors.invalid(
                &SPEC,
                Value::Null,
                "either `defaultBackend` or `rules` must be specified",
            );
        }
        if let Some(backend) = &spec.default_backend {
            check_backend(&SPEC.child("defaultBackend"), backend, errors);
        }
        if let Some(class) = &spec.ingress_class_name {
            errors.all_invalid(&SPEC.child("ingressClassName"), class, dns_subdomain(class));
        }
        let at = SPEC.child("rules");
        for (i, rule) in rules.iter().enumerate() {
            check_rule(&at.index(i), rule, errors);
        }
        let at = SPEC.child("tls");
        for (i, tls) in spec.tls.iter().flatten().enumerate() {
            let at = at.index(i);
            let at = at.child("hosts");
            for (j, host) in tls.hosts.iter().flatten().enumerate() {
                check_host(&at.index(j), host, errors);
            }
        }
    }

    fn validate_new(&self, errors: &mut ErrorList) {
        let annotations = self.metadata.annotations.as_ref();
        let annotated = annotations.and_then(|all| all.get(ANNOTATION_INGRESS_CLASS));
        let class = self.spec.as_ref().and_then(|spec| spec.ingress_class_name.as_ref());
        if let Some(annotated) = annotated.filter(|&name| class.is_some_and(|class| class != name))
        {
            let at = FieldPath::root("metadata");
            let at = at.child("annotations");
            let why = "must match `ingressClassName` when both are specified";
            errors.invalid(&at.key(ANNOTATION_INGRESS_CLASS), annotated, why);
        }
    }
}

fn check_rule(at: &FieldPath<'_>, rule: &IngressRule, errors: &mut ErrorList) {
    if let Some(host) = rule.host.as_deref().filter(|host| !host.is_empty()) {
        check_host(&at.child("host"), host, errors);
    }
    let Some(http) = &rule.http else { return };
    let at = at.child("http");
    let at = at.child("paths");
    if http.paths.is_empty() {
        errors.required(&at, "");
    }
    for (i, path) in http.paths.iter().enumerate() {
        check_path(&at.index(i), path, errors);
    }
}

/// Checks a DNS name, whose first label may be `*`.
fn check_host(at: &FieldPath<'_>, host: &str, errors: &mut ErrorList) {
    if host.parse::<IpAddr>().is_ok() {
        errors.invalid(at, host, "must be a DNS name, not an IP address");
    } else {
        let domain = host.strip_prefix("*.").unwrap_or(host);
        errors.all_invalid(at, host, dns_subdomain(domain));
    }
}

fn check_path(at: &FieldPath<'_>, path: &HTTPIngressPath, errors: &mut ErrorList) {
    let types = &["Exact", "ImplementationSpecific", "Prefix"];
    let path_type = path.path_type.as_str();
    match path_type {
        "" => errors.required(&at.child("pathType"), "pathType must be specified"),
        _ => errors.one_of(&at.child("pathType"), path_type, types),
    }
    let text = path.path.as_deref().unwrap_or_default();
    let may_be_empty = path_type == "ImplementationSpecific" && text.is_empty();
    if !text.starts_with('/') && !may_be_empty {
        errors.invalid(&at.child("path"), text, "must be an absolute path");
    }
    check_backend(&at.child("backend"), &path.backend, errors);
}

fn check_backend(at: &FieldPath<'_>, backend: &IngressBackend, errors: &mut ErrorList) {
    let service = match (&backend.service, &backend.resource) {
        (Some(service), None) => service,
        (None, Some(_)) => return,
        (Some(_), Some(_)) => {
            return errors.invalid(at, "", "cannot set both resource and service backends");
        }
        (None, None) => return errors.required(at, "resource or service backend is required"),
    };
    let at = at.child("service");
    if service.name.is_empty() {
        errors.required(&at.child("name"), "");
    } else {
        errors.all_invalid(&at.child("name"), &service.name, dns_label(&service.name));
    }
    let port = service.port.clone().unwrap_or_default();
    let at = at.child("port");
    match (port.name.as_deref().unwrap_or_default(), port.number.unwrap_or(0)) {
        ("", 0) => errors.required(&at, "port name or number is required"),
        ("", number) if (1..=65535).contains(&number) => {}
        ("", number) => {
            errors.invalid(&at.child("number"), number, "must be between 1 and 65535, inclusive");
        }
        (name, 0) => errors.all_invalid(&at.child("name"), name, port_name(name)),
        (name, _) => errors.invalid(&at, name, "cannot set both port name & port number"),
    }
}
