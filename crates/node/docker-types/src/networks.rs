//! Networks: the request that creates one, and the `Network` that it becomes.

pub mod builtin;

use std::collections::BTreeMap;

use http::StatusCode;
use ipnet::Ipv4Net;
use jiff::Timestamp;
use pontoon_model::names::ANNOTATION_DOCKER_UPDATED;
use pontoon_model::networks::{DRIVER_BRIDGE, DRIVER_OVERLAY, OverlayNetworkSpec};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::error::{DockerError, DockerResult};
use crate::names::{Labels, check_name, new_metadata, object_name, set_annotation};

/// Docker's name for the VXLAN network identifier.
pub(crate) const OPTION_VNI: &str = "com.docker.network.driver.overlay.vxlanid_list";
const OPTION_ENCRYPTED: &str = "encrypted";
pub const OPTION_MTU: &str = "com.docker.network.driver.mtu";
/// Options that can only have this value, which is the default.
const FIXED_OPTIONS: [(&str, &str); 3] = [
    ("com.docker.network.bridge.enable_icc", "true"),
    ("com.docker.network.bridge.enable_ip_masquerade", "true"),
    ("com.docker.network.bridge.host_binding_ipv4", "0.0.0.0"),
];

/// The request. Clients send `null` for what they do not set.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NewNetworkBody {
    pub name: String,
    pub driver: Option<String>,
    scope: Option<String>,
    #[serde(rename = "EnableIPv4")]
    pub enable_ipv4: Option<bool>,
    #[serde(rename = "EnableIPv6")]
    enable_ipv6: Option<bool>,
    #[serde(rename = "IPAM")]
    pub ipam: Option<IpamBody>,
    pub internal: bool,
    pub attachable: bool,
    pub ingress: bool,
    config_only: bool,
    config_from: Option<ConfigFromBody>,
    pub options: Option<BTreeMap<String, String>>,
    pub labels: Option<Labels>,
}

impl NewNetworkBody {
    /// The ranges of IPv4 addresses. As Docker does, a network without IPv6 passes over the others.
    fn ranges(&self) -> impl Iterator<Item = &RangeBody> {
        self.all_ranges().filter(|range| !range.is_ipv6())
    }

    fn all_ranges(&self) -> impl Iterator<Item = &RangeBody> {
        self.ipam.iter().flat_map(|ipam| ipam.config.iter().flatten())
    }

    /// The ranges of IPv6 addresses; `None` for a network without that family.
    pub fn ipv6_ranges(&self) -> Option<Vec<&RangeBody>> {
        let ranges = self.all_ranges().filter(|range| range.is_ipv6());
        (self.enable_ipv6 == Some(true)).then(|| ranges.collect())
    }

    pub fn ipam_options(&self) -> Option<Labels> {
        self.ipam.as_ref()?.options.clone()
    }

    pub fn range(&self) -> Option<&RangeBody> {
        self.ranges().next()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct IpamBody {
    pub driver: Option<String>,
    pub options: Option<BTreeMap<String, String>>,
    pub config: Option<Vec<RangeBody>>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RangeBody {
    pub subnet: Option<String>,
    #[serde(rename = "IPRange")]
    pub ip_range: Option<String>,
    pub gateway: Option<String>,
    pub auxiliary_addresses: Option<BTreeMap<String, String>>,
}

impl RangeBody {
    pub fn is_ipv6(&self) -> bool {
        self.subnet.as_ref().is_some_and(|text| text.contains(':'))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ConfigFromBody {
    network: String,
}

/// The `Network` that the request with this body creates.
pub(crate) fn manifest(body: &NewNetworkBody) -> DockerResult<Value> {
    if !is_overlay(body)? {
        let why = format!("the network {} needs the driver overlay", body.name);
        return Err(DockerError::bad_request(why));
    }
    check_supported(body)?;
    check_name(&body.name)?;
    let mut network = object(body)?;
    set_annotation(&mut network, ANNOTATION_DOCKER_UPDATED, None);
    Ok(network)
}

/// Whether the request creates an overlay network.
pub fn is_overlay(body: &NewNetworkBody) -> DockerResult<bool> {
    match body.driver.as_deref().unwrap_or_default() {
        "" | "default" | DRIVER_BRIDGE => Ok(false),
        DRIVER_OVERLAY => Ok(true),
        driver @ ("host" | "null") => Err(DockerError::new(
            StatusCode::FORBIDDEN,
            format!("only one instance of {driver:?} network is allowed"),
        )),
        driver @ ("macvlan" | "ipvlan") => Err(DockerError::unsupported(format!(
            "the network driver {driver} is not supported; use --network host"
        ))),
        other => Err(DockerError::not_found(format!("plugin {other:?} not found"))),
    }
}

/// Refuses unsupported options.
pub fn check_supported(body: &NewNetworkBody) -> DockerResult<()> {
    let ipam = body.ipam.as_ref();
    let ipam_driver = ipam.and_then(|ipam| ipam.driver.as_deref()).unwrap_or_default();
    let ipam_options = ipam.and_then(|ipam| ipam.options.as_ref());
    let own_scope = if is_overlay(body)? { "swarm" } else { "local" };
    let scope = body.scope.as_deref().unwrap_or_default();
    let config_from = body.config_from.as_ref().map_or("", |from| from.network.as_str());
    let refused = [
        (body.config_only, "ConfigOnly", "create the network directly"),
        (!config_from.is_empty(), "ConfigFrom", "repeat the options"),
        (!["", own_scope].contains(&scope), "Scope", "the driver `overlay` is for all nodes"),
        (
            body.enable_ipv6 == Some(true) && own_scope == "swarm",
            "EnableIPv6",
            "overlay networks have only IPv4 addresses; the setting ipv6-prefix gives their members IPv6 beside them",
        ),
        (body.enable_ipv4 == Some(false), "EnableIPv4", "every network has IPv4 addresses"),
        (!["", "default"].contains(&ipam_driver), "IPAM.Driver", "use `default`"),
        (
            ipam_options.is_some_and(|options| !options.is_empty()),
            "IPAM.Options",
            "the driver `default` has none",
        ),
        (body.ranges().count() > 1, "IPAM.Config", "a network has one subnet"),
        (body.ingress && own_scope == "local", "Ingress", "it needs the driver `overlay`"),
    ];
    match refused.into_iter().find(|(is_refused, ..)| *is_refused) {
        Some((_, option, advice)) => Err(unsupported(option, advice)),
        None => Ok(()),
    }
}

/// The error for a name that another network has.
pub fn already_exists(name: &str) -> DockerError {
    DockerError::conflict(format!("network with name {name} already exists"))
}

pub fn unsupported(option: &str, advice: &str) -> DockerError {
    DockerError::unsupported(format!("the network option {option} is not supported: {advice}"))
}

/// The overlay `Network` for a request.
pub fn object(body: &NewNetworkBody) -> DockerResult<Value> {
    let name = &body.name;
    let labels = body.labels.clone().unwrap_or_default();
    let mut network = json!({"metadata": new_metadata(name, &labels), "spec": {}});
    let spec = &mut network["spec"];
    spec["driver"] = json!(DRIVER_OVERLAY);
    spec["internal"] = json!(body.internal);
    spec["attachable"] = json!(body.attachable);
    if let Some(range) = body.range() {
        if range.auxiliary_addresses.as_ref().is_some_and(|addresses| !addresses.is_empty()) {
            let advice = "set `IPRange` to a part of the subnet without these addresses";
            return Err(unsupported("IPAM.Config.AuxiliaryAddresses", advice));
        }
        let texts = [("subnet", &range.subnet), ("ipRange", &range.ip_range)];
        for (field, text) in texts {
            if let Some(text) = text.as_ref().filter(|text| !text.is_empty()) {
                spec[field] = json!(parse_subnet(text)?.to_string());
            }
        }
        if let Some(gateway) = range.gateway.as_ref().filter(|text| !text.is_empty()) {
            spec["gateway"] = json!(gateway);
        }
    }
    for (option, value) in body.options.iter().flatten() {
        let number = || {
            value.parse::<u32>().map_err(|_| {
                DockerError::bad_request(format!("invalid value {value:?} of the option {option}"))
            })
        };
        match option.as_str() {
            OPTION_MTU => spec["mtu"] = json!(number()?),
            OPTION_VNI => spec["vni"] = json!(number()?),
            _ if FIXED_OPTIONS.contains(&(option.as_str(), value.as_str())) => {}
            OPTION_ENCRYPTED if value == "false" => {}
            OPTION_ENCRYPTED => spec["encrypted"] = json!(true),
            _ => return Err(unsupported(option, "leave it out")),
        }
    }
    let now = Timestamp::now().to_string();
    set_annotation(&mut network, ANNOTATION_DOCKER_UPDATED, Some(now));
    Ok(network)
}

/// The name of the object for a node's own network: other nodes can have one of the same name.
pub fn own_name(node: &str, name: &str) -> String {
    object_name(&format!("{node}/{name}"))
}

/// A range in canonical form: Docker accepts any address in it.
pub fn parse_subnet(text: &str) -> DockerResult<Ipv4Net> {
    let parsed = text.parse::<Ipv4Net>().map_err(|_| {
        DockerError::bad_request(format!("Invalid subnet {text} : invalid CIDR address: {text}"))
    })?;
    Ok(parsed.trunc())
}

/// The addresses of a network, as clients see them; `None` without a subnet.
pub fn range_view(spec: &OverlayNetworkSpec) -> Option<Value> {
    let mut range = json!({"Subnet": spec.subnet.as_ref()?});
    if let Some(gateway) = spec.gateway_address() {
        range["Gateway"] = json!(gateway);
    }
    if let Some(pool) = &spec.ip_range {
        range["IPRange"] = json!(pool);
    }
    Some(range)
}

/// The options of a network's driver, as clients see them.
pub fn options_view(spec: &OverlayNetworkSpec) -> Labels {
    let vni = spec.vni.filter(|_| spec.node_name.is_none());
    let options = [(OPTION_VNI, vni), (OPTION_MTU, spec.mtu)];
    let is_set = options.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
    let encrypted =
        (spec.encrypted == Some(true)).then(|| (OPTION_ENCRYPTED.to_owned(), String::new()));
    is_set.map(|(name, value)| (name, value.to_string())).chain(encrypted).collect()
}
