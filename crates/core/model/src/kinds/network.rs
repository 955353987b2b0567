//! Networks: additional overlay networks of pods.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use serde_json::{Value, json};

use crate::defaults::{set_default, with};
use crate::networks::{
    DRIVER_BRIDGE, DRIVER_OVERLAY, OverlayNetwork, OverlayNetworkSpec, VNI_MAX, VNI_MIN,
};
use crate::printer::value::{flag, text, text_or};
use crate::printer::{AGE, NAME, Printer, age, boolean, name, string};
use crate::resource::{Admission, Resource, RoleAccess, Typed, resource, typed};
use crate::validate::name::dns_label;
use crate::validate::{ErrorList, SPEC};

/// The prefix lengths of subnets: the longest leaves the gateway and one more address.
const PREFIXES: std::ops::RangeInclusive<u8> = 8..=30;
/// The MTUs that a network can ask for.
const MTUS: std::ops::RangeInclusive<u32> = 576..=65_535;
/// All fields of the specification. None can change: the network's pods rely on them.
const FIELDS: [&str; 10] = [
    "driver",
    "subnet",
    "gateway",
    "ipRange",
    "internal",
    "attachable",
    "encrypted",
    "mtu",
    "vni",
    "nodeName",
];

/// The resource `networks`.
pub const NETWORKS: &Resource = &RESOURCE;

static RESOURCE: Resource = Resource {
    short_names: &["net"],
    admission: &[Admission::NetworkAllocation],
    role_access: RoleAccess::ViewAndEdit,
    printer: Printer {
        columns: &[
            NAME,
            string("Subnet", "The range of the pods' addresses."),
            string("Driver", "Whether the network connects all nodes or is on one."),
            boolean("Internal", "Whether its pods cannot reach the outside."),
            AGE,
        ],
        cells: |network, now| {
            vec![
                name(network),
                text(network, "/spec/subnet").into(),
                text_or(network, "/spec/driver", DRIVER_OVERLAY).into(),
                flag(network, "/spec/internal").into(),
                age(network, now),
            ]
        },
        row_conditions: |_| None,
    },
    // The name is the value of a label of the network's EndpointSlices.
    validate_name: dns_label,
    strategy: typed::<OverlayNetwork>(),
    ..resource!("pontoon.io", "v1", "Network", "network", "networks")
};

impl Typed for OverlayNetwork {
    const RESOURCE: &'static Resource = NETWORKS;

    fn set_defaults(object: &mut Value) {
        with(Some(&mut *object), |object| set_default(object, "spec", json!({})));
        with(object.get_mut("spec"), |spec| {
            set_default(spec, "driver", json!(DRIVER_OVERLAY));
            set_default(spec, "internal", json!(false));
            set_default(spec, "attachable", json!(true));
        });
    }

    /// Keeps what the server has chosen, which clients need not send.
    fn prepare_for_update(new: &mut Value, old: &Value) {
        let Some(old) = old.get("spec").and_then(Value::as_object) else { return };
        with(new.get_mut("spec"), |spec| {
            // `0.0.0.0/22` is any subnet of that size.
            let subnet = old.get("subnet").and_then(Value::as_str);
            let any = subnet.and_then(|subnet| subnet.split_once('/'));
            if any.is_some_and(|(_, prefix)| {
                spec.get("subnet") == Some(&json!(format!("0.0.0.0/{prefix}")))
            }) {
                spec.remove("subnet");
            }
            for (field, value) in old {
                set_default(spec, field, value.clone());
            }
        });
    }

    fn validate(&self, errors: &mut ErrorList) {
        let spec = &self.spec;
        let driver = spec.driver.as_deref().unwrap_or_default();
        errors.one_of(&SPEC.child("driver"), driver, &[DRIVER_BRIDGE, DRIVER_OVERLAY]);
        let at = SPEC.child("nodeName");
        let has_node = spec.node_name.as_ref().is_some_and(|node| !node.is_empty());
        if driver == DRIVER_BRIDGE && !has_node {
            errors.required(&at, "a network with the driver `bridge` is on one node");
        } else if driver == DRIVER_OVERLAY && has_node {
            errors.forbidden(&at, "a network with the driver `overlay` is on all nodes");
        }
        if driver == DRIVER_BRIDGE && spec.encrypted == Some(true) {
            let why = "a network with the driver `bridge` sends nothing to other nodes";
            errors.forbidden(&SPEC.child("encrypted"), why);
        }
        check_addresses(spec, errors);
        if let Some(mtu) = spec.mtu.filter(|mtu| !MTUS.contains(mtu)) {
            let why = format!("must be between {} and {}, inclusive", MTUS.start(), MTUS.end());
            errors.invalid(&SPEC.child("mtu"), mtu, &why);
        }
        if let Some(vni) = spec.vni.filter(|vni| !(VNI_MIN..=VNI_MAX).contains(vni)) {
            let why = format!("must be between {VNI_MIN} and {VNI_MAX}, inclusive");
            errors.invalid(&SPEC.child("vni"), vni, &why);
        }
    }

    fn validate_update(&self, old: &Self, errors: &mut ErrorList) {
        let fields = |network: &Self| serde_json::to_value(&network.spec).unwrap_or_default();
        let (new, old) = (fields(self), fields(old));
        for field in FIELDS {
            errors.immutable(&SPEC.child(field), &new[field], &old[field]);
        }
    }
}

/// Checks the subnet, and that the other addresses are in it.
fn check_addresses(spec: &OverlayNetworkSpec, errors: &mut ErrorList) {
    let at = SPEC.child("subnet");
    let Some(text) = &spec.subnet else {
        if spec.gateway.is_some() || spec.ip_range.is_some() {
            errors.required(&at, "`gateway` and `ipRange` are parts of it");
        }
        return;
    };
    let subnet = match parse_range(text) {
        Ok(subnet) => subnet,
        Err(why) => {
            errors.invalid(&at, text, &why);
            return;
        }
    };
    if !PREFIXES.contains(&subnet.prefix_len()) {
        let why = format!(
            "must have a prefix length between {} and {}",
            PREFIXES.start(),
            PREFIXES.end()
        );
        errors.invalid(&at, text, &why);
    }
    if subnet.network().is_unspecified() {
        if spec.gateway.is_some() || spec.ip_range.is_some() {
            errors.invalid(&at, text, "must be a certain range for `gateway` and `ipRange`");
        }
        return;
    }
    if is_special(subnet.network()) {
        errors.invalid(&at, text, "must not be a range with a special meaning, such as loopback");
    }
    if let Some(gateway) = &spec.gateway {
        let is_host = |address: &Ipv4Addr| {
            subnet.contains(address) && ![subnet.network(), subnet.broadcast()].contains(address)
        };
        if !gateway.parse::<Ipv4Addr>().is_ok_and(|address| is_host(&address)) {
            let why = format!("must be an address in {subnet}, neither the first nor the last");
            errors.invalid(&SPEC.child("gateway"), gateway, &why);
        }
    }
    if let Some(range) = &spec.ip_range {
        let at = SPEC.child("ipRange");
        match parse_range(range) {
            Ok(parsed) if !subnet.contains(&parsed) => {
                errors.invalid(&at, range, &format!("must be in {subnet}"));
            }
            Ok(_) => {}
            Err(why) => errors.invalid(&at, range, &why),
        }
    }
}

/// Parses a range in canonical form.
fn parse_range(text: &str) -> Result<Ipv4Net, String> {
    let range: Ipv4Net =
        text.parse().map_err(|_| "must be an IPv4 range, such as 10.0.1.0/24".to_owned())?;
    match range.trunc() {
        canonical if canonical.to_string() == text => Ok(range),
        canonical => Err(format!("must be written as {canonical}")),
    }
}

/// Whether no network can have addresses in the range that begins here.
fn is_special(network: Ipv4Addr) -> bool {
    // From 224 on there are multicast and reserved addresses.
    network.is_loopback() || network.is_link_local() || matches!(network.octets()[0], 0 | 224..)
}
