//! Additional networks of pods and Services: the requests to join them, and the allocated
//! addresses.

mod overlay;
mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::names::{ANNOTATION_ATTACHMENTS, ANNOTATION_NETWORKS};
use crate::validate::name::SUBDOMAIN_MAX;

pub use overlay::{DRIVER_BRIDGE, DRIVER_OVERLAY, OverlayNetwork, OverlayNetworkSpec};
pub use users::NetworkUsers;

/// The most networks of one pod.
pub const NETWORKS_MAX: usize = 32;
/// The most aliases of one pod in a network, and how many bytes they have together. An annotation
/// of an EndpointSlice has those of a hundred pods.
const ALIASES_MAX: usize = 64;
const ALIAS_BYTES_MAX: usize = 1500;
/// The VXLAN network identifiers of `Network`s. Smaller ones are for the cluster itself.
pub const VNI_MIN: u32 = 4096;
pub const VNI_MAX: u32 = (1 << 24) - 1;

/// A network that a pod or a Service asks for: an element of the annotation
/// [`ANNOTATION_NETWORKS`], which Multus made common.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NetworkRequest {
    /// The name of the `Network`.
    pub name: String,
    /// Its namespace, if it is another one than the pod's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The name of the pod's interface.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
    /// A certain address, with or without a prefix length.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ips: Vec<String>,
    /// Further names in this network. Multus does not have these.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
}

impl NetworkRequest {
    /// The requested address, if there is one.
    ///
    /// # Errors
    /// What is wrong with `ips`.
    pub fn address(&self) -> Result<Option<Ipv4Addr>, String> {
        let text = match self.ips.as_slice() {
            [] => return Ok(None),
            [text] => text,
            _ => return Err("a pod has one address in each network".to_owned()),
        };
        let address = text.split_once('/').map_or(text.as_str(), |(address, _)| address);
        let parsed = address.parse().map_err(|_| format!("{text:?} is not an IPv4 address"))?;
        Ok(Some(parsed))
    }

    /// What is wrong with the names, if anything.
    fn fault(&self) -> Option<String> {
        if self.name.is_empty() {
            return Some("the name of a network is missing".to_owned());
        }
        // As the kernel and the nodes check names of interfaces. The kernel replaces `%d`.
        let is_special = |c: char| !c.is_ascii_graphic() || "/:%".contains(c);
        if let Some(interface) = &self.interface
            && (!(1..=15).contains(&interface.len())
                || interface.starts_with('.')
                || interface.contains(is_special)
                || ["lo", "eth0", "all", "default"].contains(&interface.as_str()))
        {
            return Some(format!("{interface:?} cannot be the name of another interface"));
        }
        let alias_bytes: usize = self.aliases.iter().map(String::len).sum();
        if self.aliases.len() > ALIASES_MAX || alias_bytes > ALIAS_BYTES_MAX {
            return Some(format!(
                "a pod can have {ALIASES_MAX} aliases in a network at most, with {ALIAS_BYTES_MAX} bytes together"
            ));
        }
        let is_name = |alias: &String| {
            let is_valid = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
            (1..=SUBDOMAIN_MAX).contains(&alias.len()) && alias.chars().all(is_valid)
        };
        let alias = self.aliases.iter().find(|alias| !is_name(alias))?;
        Some(format!("{alias:?} is not a DNS name"))
    }
}

/// A pod's place in a network, or a Service's: an element of the annotation
/// [`crate::names::ANNOTATION_ATTACHMENTS`], which only the API server writes. It has all that a
/// node needs to connect the pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NetworkAttachment {
    /// The namespace and name of the `Network`.
    pub namespace: String,
    pub network: String,
    /// The uid of the `Network`.
    pub uid: String,
    /// The VXLAN network identifier.
    pub vni: u32,
    /// The pod's address, or the virtual IP of a Service.
    pub address: Ipv4Addr,
    pub subnet: Ipv4Net,
    pub gateway: Ipv4Addr,
    /// The name of the pod's interface; empty for a Service.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub interface: String,
    /// Additional names in this network, which already has the name of the pod or Service.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
    /// Whether pods that have only such networks cannot reach the outside.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub internal: bool,
    /// Whether its packets go through the tunnel, whatever the cluster's setting.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub encrypted: bool,
    /// The MTU that the `Network` asks for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u32>,
}

/// The attachments of a pod or Service with these annotations.
#[must_use]
pub fn attachments(annotations: &BTreeMap<String, String>) -> Vec<NetworkAttachment> {
    let text = annotations.get(ANNOTATION_ATTACHMENTS);
    text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

/// Parses the annotation [`ANNOTATION_NETWORKS`]: `a, other/b@eth5`, or a JSON list.
///
/// # Errors
/// What is wrong with it.
pub fn parse_requests(text: &str) -> Result<Vec<NetworkRequest>, String> {
    let text = text.trim();
    let requests: Vec<NetworkRequest> = if text.starts_with('[') {
        serde_json::from_str(text).map_err(|error| format!("{ANNOTATION_NETWORKS}: {error}"))?
    } else {
        text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(parse_short).collect()
    };
    if requests.len() > NETWORKS_MAX {
        return Err(format!(
            "{ANNOTATION_NETWORKS}: a pod can join {NETWORKS_MAX} networks at most"
        ));
    }
    let mut interfaces = BTreeSet::new();
    for request in &requests {
        let is_new = request.interface.as_ref().is_none_or(|name| interfaces.insert(name));
        let is_twice = || (!is_new).then(|| "an interface is named twice".to_owned());
        if let Some(fault) = request.fault().or_else(is_twice) {
            return Err(format!("{ANNOTATION_NETWORKS}: {fault}"));
        }
    }
    Ok(requests)
}

/// Parses `namespace/name@interface`, of which only the name is required.
fn parse_short(text: &str) -> NetworkRequest {
    let (network, interface) = match text.split_once('@') {
        Some((network, interface)) => (network, Some(interface.to_owned())),
        None => (text, None),
    };
    let (namespace, name) = match network.split_once('/') {
        Some((namespace, name)) => (Some(namespace.to_owned()), name),
        None => (None, network),
    };
    NetworkRequest { name: name.to_owned(), namespace, interface, ..NetworkRequest::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_multus_are_parsed() {
        let request =
            |name: &str, namespace: Option<&str>, interface: Option<&str>| NetworkRequest {
                name: name.to_owned(),
                namespace: namespace.map(str::to_owned),
                interface: interface.map(str::to_owned),
                ..NetworkRequest::default()
            };
        let expected = vec![request("a", None, None), request("b", Some("other"), Some("eth5"))];
        assert_eq!(parse_requests("a, other/b@eth5").unwrap(), expected);
        let json = r#"[{"name": "a"}, {"name": "b", "namespace": "other", "interface": "eth5"}]"#;
        assert_eq!(parse_requests(json).unwrap(), expected);
        assert_eq!(parse_requests(" ").unwrap(), []);
        assert!(parse_requests("[{").unwrap_err().contains(ANNOTATION_NETWORKS));
        assert!(parse_requests(&"a,".repeat(NETWORKS_MAX + 1)).is_err());
    }

    #[test]
    fn faults_are_named() {
        for (text, words) in [
            (r#"[{"name": "a", "mac": "02:00:00:00:00:01"}]"#, "unknown field `mac`"),
            ("a@eth0", "\"eth0\" cannot be the name of another interface"),
            ("a@a-name-of-16-bytes", "cannot be the name"),
            ("a@eth%d", "cannot be the name"),
            ("a@net1, b@net1", "an interface is named twice"),
            ("default/", "the name of a network is missing"),
            (r#"[{"name": "a", "aliases": ["a b"]}]"#, "\"a b\" is not a DNS name"),
        ] {
            let fault = parse_requests(text).unwrap_err();
            assert!(fault.contains(words), "{fault}");
        }
    }

    #[test]
    fn an_address_may_have_a_prefix_length() {
        let request = |ips: &[&str]| NetworkRequest {
            ips: ips.iter().map(|ip| (*ip).to_owned()).collect(),
            ..NetworkRequest::default()
        };
        let address = Some(Ipv4Addr::new(10, 0, 1, 5));
        assert_eq!(request(&["10.0.1.5/24"]).address(), Ok(address));
        assert_eq!(request(&["10.0.1.5"]).address(), Ok(address));
        assert_eq!(request(&[]).address(), Ok(None));
        assert!(request(&["10.0.1.5", "10.0.1.6"]).address().is_err());
        assert!(request(&["::1"]).address().is_err());
    }
}
