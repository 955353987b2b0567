//! What a container asks for in a network: addresses, an interface and further names.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use pontoon_agent_network::BridgeEndpoint;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_go_compat::json as go_json;
use pontoon_model::networks::NetworkRequest;
use pontoon_network::bridges::default_mac;
use serde::Deserialize;
use serde_json::Value;

use super::bridge_table::{BridgeNetwork, DOCKER_OPTIONS};

const OPTION_INTERFACE: &str = "com.docker.network.endpoint.ifname";
/// The most aliases, links and link-local addresses of an endpoint.
const ITEMS_MAX: usize = 256;

/// The container's endpoint settings in the network.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct EndpointBody {
    #[serde(rename = "IPAMConfig")]
    ipam_config: AddressBody,
    /// `CONTAINER:ALIAS`.
    pub links: Vec<String>,
    pub aliases: Vec<String>,
    mac_address: String,
    driver_opts: BTreeMap<String, String>,
    gw_priority: i64,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct AddressBody {
    #[serde(rename = "IPv4Address")]
    ipv4: String,
    #[serde(rename = "IPv6Address")]
    ipv6: String,
    #[serde(rename = "LinkLocalIPs")]
    link_local: Vec<String>,
}

impl EndpointBody {
    /// Decodes the settings, and refuses those that no network has.
    pub fn parse(endpoint: &Value) -> DockerResult<Self> {
        let body: Self = go_json::decode(&mut endpoint.clone()).map_err(|error| {
            DockerError::bad_request(format!("invalid EndpointsConfig: {error}"))
        })?;
        let is_refused =
            |name: &&String| name.starts_with(DOCKER_OPTIONS) && *name != OPTION_INTERFACE;
        if let Some(option) = body.driver_opts.keys().find(is_refused) {
            return Err(unsupported(option, "leave it out; --sysctl sets sysctls"));
        }
        if !body.ipam_config.ipv6.is_empty() {
            return Err(unsupported(
                "IPv6Address",
                "it follows from the IPv4 address; choose that with --ip",
            ));
        }
        if [&body.aliases, &body.links, &body.ipam_config.link_local]
            .iter()
            .any(|all| all.len() > ITEMS_MAX)
        {
            let why =
                format!("an endpoint can have {ITEMS_MAX} aliases, links or addresses at most");
            return Err(DockerError::bad_request(why));
        }
        Ok(body)
    }

    /// The address that the container wants.
    pub fn address(&self) -> DockerResult<Option<Ipv4Addr>> {
        let text = &self.ipam_config.ipv4;
        let invalid = |_| DockerError::bad_request(format!("invalid IPv4 address: {text}"));
        Some(text)
            .filter(|text| !text.is_empty())
            .map(|text| text.parse().map_err(invalid))
            .transpose()
    }

    /// The request in the pod's annotation. `network` is the name of the `Network`.
    pub(crate) fn request(&self, network: &str) -> DockerResult<NetworkRequest> {
        let refused = [
            (!self.mac_address.is_empty(), "MacAddress"),
            (self.gw_priority != 0, "GwPriority"),
            (!self.ipam_config.link_local.is_empty(), "LinkLocalIPs"),
        ];
        if let Some((_, option)) = refused.into_iter().find(|(is_refused, _)| *is_refused) {
            return Err(unsupported(option, "only the bridge networks of a node have it"));
        }
        Ok(NetworkRequest {
            name: network.to_owned(),
            ips: self.address()?.iter().map(Ipv4Addr::to_string).collect(),
            aliases: self.aliases.clone(),
            interface: self.driver_opts.get(OPTION_INTERFACE).cloned(),
            ..NetworkRequest::default()
        })
    }

    /// The place in a bridge network, with this address and these names.
    pub(crate) fn on_bridge(
        &self,
        network: &BridgeNetwork,
        address: Ipv4Addr,
        names: Vec<String>,
    ) -> DockerResult<BridgeEndpoint> {
        let link_local = |text: &String| {
            let address = text.parse().ok().filter(Ipv4Addr::is_link_local);
            address.ok_or_else(|| {
                DockerError::bad_request(format!("invalid link-local IPv4 address: {text}"))
            })
        };
        let mac = match self.mac_address.as_str() {
            "" => default_mac(address),
            text => parse_mac(text)
                .ok_or_else(|| DockerError::bad_request(format!("invalid MAC address {text}")))?,
        };
        Ok(BridgeEndpoint {
            network: network.id.clone(),
            network_name: network.name.clone(),
            bridge: network.bridge.clone(),
            address,
            mac,
            link_local: self
                .ipam_config
                .link_local
                .iter()
                .map(link_local)
                .collect::<Result<_, _>>()?,
            interface: self.driver_opts.get(OPTION_INTERFACE).cloned().unwrap_or_default(),
            names,
            priority: self.gw_priority,
        })
    }
}

fn unsupported(option: &str, advice: &str) -> DockerError {
    DockerError::unsupported(format!("the endpoint option {option} is not supported: {advice}"))
}

/// Parses the address of one interface, with colons or hyphens.
fn parse_mac(text: &str) -> Option<[u8; 6]> {
    let byte = |part: &str| u8::from_str_radix(part, 16).ok().filter(|_| part.len() == 2);
    let bytes: Vec<u8> = text.split([':', '-']).map(byte).collect::<Option<_>>()?;
    let is_multicast = |mac: &[u8; 6]| mac[0] & 1 == 1;
    <[u8; 6]>::try_from(bytes).ok().filter(|mac| !is_multicast(mac) && *mac != [0; 6])
}

pub fn format_mac(mac: [u8; 6]) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}
