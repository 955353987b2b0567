//! ServiceCIDRs. The cluster has one, which shows the range that it was created with.

use ipnet::IpNet;
use k8s_openapi::api::networking::v1::ServiceCIDR;
use serde_json::{Value, json};

use crate::defaults::set;
use crate::names::SERVICE_CIDR_NAME;
use crate::patch::{CONDITIONS, MergeField, MergeType, OBJECT_META};
use crate::printer::value::{list, scalar};
use crate::printer::{AGE, NAME, Printer, age, name, string};
use crate::resource::{Resource, Typed, resource, status, typed};
use crate::validate::{ErrorList, FieldPath, SPEC};

/// The resource `servicecidrs`.
pub const SERVICE_CIDRS: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    namespaced: false,
    subresources: &[status("networking.k8s.io", "v1", "ServiceCIDR")],
    protected_names: &[SERVICE_CIDR_NAME],
    status_metadata: &[],
    merge: &MergeType {
        name: "ServiceCIDR",
        fields: &[
            MergeField::of("metadata", &OBJECT_META),
            MergeField::of("status", &MergeType { name: "ServiceCIDRStatus", fields: CONDITIONS }),
        ],
    },
    printer: Printer {
        columns: &[NAME, string("CIDRs", "The ranges of Services' addresses."), AGE],
        cells: |object, now| {
            let ranges: Vec<String> = list(object, "/spec/cidrs").iter().map(scalar).collect();
            vec![name(object), ranges.join(",").into(), age(object, now)]
        },
        row_conditions: |_| None,
    },
    strategy: typed::<ServiceCIDR>(),
    ..resource!("networking.k8s.io", "v1", "ServiceCIDR", "servicecidr", "servicecidrs")
};

fn ranges(object: &ServiceCIDR) -> &[String] {
    object.spec.as_ref().and_then(|spec| spec.cidrs.as_deref()).unwrap_or_default()
}

impl Typed for ServiceCIDR {
    const RESOURCE: &'static Resource = SERVICE_CIDRS;

    fn prepare_for_create(object: &mut Value) {
        set(object, "status", json!({}));
    }

    fn validate(&self, errors: &mut ErrorList) {
        if self.metadata.name.as_deref() != Some(SERVICE_CIDR_NAME) {
            let why = format!(
                "this cluster does not support a ServiceCIDR other than \"{SERVICE_CIDR_NAME}\" yet"
            );
            errors.forbidden(&FieldPath::root("metadata.name"), &why);
        }
        let at = SPEC.child("cidrs");
        if ranges(self).is_empty() {
            errors.required(&at, "at least one CIDR required");
        }
        for (i, range) in ranges(self).iter().enumerate() {
            if range.parse::<IpNet>().is_err() {
                let why = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";
                errors.invalid(&at.index(i), range, why);
            }
        }
    }

    fn validate_update(&self, old: &Self, errors: &mut ErrorList) {
        errors.immutable(&SPEC.child("cidrs"), &ranges(self), &ranges(old));
    }
}
