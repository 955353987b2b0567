//! Services.

mod defaults;
mod external;
mod printer;
mod quota;
mod validation;

use k8s_openapi::api::core::v1::Service;
use serde_json::{Value, json};

use crate::defaults::{set, with};
use crate::names::ANNOTATION_NETWORKS;
use crate::patch::{CONDITIONS, MergeField, MergeType, OBJECT_META};
use crate::quota::QuotaUsage;
use crate::resource::{
    Admission, CONNECT, Resource, RoleAccess, Subresource, Typed, resource, status, typed,
};
use crate::unsupported::{IgnoredField, UnsupportedField, When, reject, warn};
use crate::validate::name::dns_label;
use crate::validate::{ErrorList, SPEC};

/// The resource `services`.
pub const SERVICES: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    short_names: &["svc"],
    categories: &["all"],
    subresources: &[
        Subresource {
            name: "proxy",
            kind: "ServiceProxyOptions",
            group: "",
            version: "v1",
            verbs: CONNECT,
        },
        status("", "v1", "Service"),
    ],
    ranked_by_age: true,
    created_by_update: true,
    returns_deleted: true,
    selectable_fields: &["spec.clusterIP", "spec.type"],
    merge: &MergeType {
        name: "Service",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of(
                "spec",
                &MergeType {
                    name: "ServiceSpec",
                    fields: &[
                        MergeField {
                            map_keys: &["port", "protocol"],
                            ..MergeField::by("ports", "port")
                        },
                        MergeField::atomic("selector"),
                    ],
                },
            ),
            MergeField::of("status", &MergeType { name: "ServiceStatus", fields: CONDITIONS }),
        ],
    },
    unsupported_fields: UNSUPPORTED,
    ignored_fields: IGNORED,
    admission: &[Admission::ServiceAllocation, Admission::Networks],
    quota: QuotaUsage::Amounts(&quota::AMOUNTS),
    role_access: RoleAccess::ViewAndEdit,
    printer: printer::PRINTER,
    validate_name: dns_label,
    strategy: typed::<Service>(),
    ..resource!("", "v1", "Service", "service", "services")
};

const UNSUPPORTED: &[UnsupportedField] = &[
    reject(&["healthCheckNodePort"], When::NotZero),
    reject(&["ports", "*", "protocol"], When::Is("SCTP")),
];

const IGNORED: &[IgnoredField] = &[warn(
    &["trafficDistribution"],
    When::Set,
    "connections go to all endpoints in turn, near or far",
)];

impl Typed for Service {
    const RESOURCE: &'static Resource = SERVICES;

    fn set_defaults(object: &mut Value) {
        with(object.get_mut("spec"), defaults::set_spec_defaults);
    }

    fn prepare_for_create(object: &mut Value) {
        set(object, "status", json!({"loadBalancer": {}}));
    }

    /// The addresses of a load balancer go with the type.
    fn prepare_for_update(new: &mut Value, old: &Value) {
        let is_balanced = |service: &Value| service["spec"]["type"] == "LoadBalancer";
        if is_balanced(old)
            && !is_balanced(new)
            && let Some(status) = new.get_mut("status")
        {
            set(status, "loadBalancer", json!({}));
        }
    }

    fn validate(&self, errors: &mut ErrorList) {
        // In a `Network`, a Service has all ports of its pods.
        let annotations = self.metadata.annotations.as_ref();
        let is_in_network = annotations.is_some_and(|all| all.contains_key(ANNOTATION_NETWORKS));
        match &self.spec {
            Some(spec) => validation::check(spec, is_in_network, errors),
            None => errors.required(&SPEC, ""),
        }
        external::check(self, errors);
    }

    fn validate_update(&self, old: &Self, errors: &mut ErrorList) {
        if let (Some(new), Some(old)) = (&self.spec, &old.spec) {
            validation::check_update(new, old, errors);
            external::check_update(new, old, errors);
        }
    }
}
