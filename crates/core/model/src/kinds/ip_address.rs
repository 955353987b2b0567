//! IPAddresses. This cluster stores them only: it records the addresses of Services elsewhere.

use std::net::IpAddr;

use k8s_openapi::api::networking::v1::IPAddress;
use serde_json::Value;

use crate::printer::value::{NONE, text};
use crate::printer::{NAME, Printer, name, string};
use crate::resource::{Resource, Typed, resource, typed};
use crate::validate::name::{dns_subdomain, path_segment};
use crate::validate::{ADDRESS_RULE, ErrorList, FieldPath};

/// The resource `ipaddresses`.
pub const IP_ADDRESSES: &Resource = &RESOURCE;

const PARENT: FieldPath<'static> = FieldPath::root("spec.parentRef");

static RESOURCE: Resource = Resource {
    short_names: &["ip"],
    namespaced: false,
    printer: Printer {
        columns: &[NAME, string("ParentRef", "The object that has the address.")],
        cells: |address, _| {
            vec![name(address), address.pointer("/spec/parentRef").map_or(NONE.into(), parent)]
        },
        row_conditions: |_| None,
    },
    validate_name: |name| match name.parse::<IpAddr>() {
        Ok(address) if address.to_string() == name => Vec::new(),
        Ok(address) => vec![format!("must be in canonical form (\"{address}\")")],
        Err(_) => vec![ADDRESS_RULE.to_owned()],
    },
    strategy: typed::<IPAddress>(),
    ..resource!("networking.k8s.io", "v1", "IPAddress", "ipaddress", "ipaddresses")
};

/// `services/default/web`, or `gateways.example.com/edge`.
fn parent(reference: &Value) -> Value {
    let mut parent = text(reference, "/resource").to_lowercase();
    for (separator, pointer) in [('.', "/group"), ('/', "/namespace"), ('/', "/name")] {
        let part = text(reference, pointer);
        if !part.is_empty() {
            parent.push(separator);
            parent.push_str(part);
        }
    }
    parent.into()
}

impl Typed for IPAddress {
    const RESOURCE: &'static Resource = IP_ADDRESSES;

    fn validate(&self, errors: &mut ErrorList) {
        let parent = &self.spec.parent_ref;
        if let Some(group) = parent.group.as_deref().filter(|group| !group.is_empty()) {
            errors.all_invalid(&PARENT.child("group"), group, dns_subdomain(group));
        }
        errors.required_name(&PARENT.child("resource"), &parent.resource, path_segment);
        errors.required_name(&PARENT.child("name"), &parent.name, path_segment);
        let namespace = parent.namespace.as_deref().unwrap_or_default();
        errors.all_invalid(&PARENT.child("namespace"), namespace, path_segment(namespace));
    }

    fn validate_update(&self, old: &Self, errors: &mut ErrorList) {
        // An empty group or namespace is the same as none.
        let parts = |address: &Self| {
            let parent = address.spec.parent_ref.clone();
            let (group, namespace) = (parent.group, parent.namespace);
            [group.unwrap_or_default(), parent.resource, namespace.unwrap_or_default(), parent.name]
        };
        if parts(self) != parts(old) {
            errors.invalid(&PARENT, &self.spec.parent_ref, "field is immutable");
        }
    }
}
