//! The lines of `/etc/hosts` that a Docker container has and `hostAliases` cannot hold. Pure.

use std::net::{IpAddr, Ipv4Addr};

use k8s_openapi::api::core::v1::Pod;
use pontoon_model::docker::annotation;
use pontoon_model::names::{ANNOTATION_HOSTS, HOST_GATEWAY};

/// The lines, with the address of the node in place of `host-gateway`.
pub(crate) fn lines(pod: &Pod, node_address: Ipv4Addr) -> String {
    let line = |text: &String| {
        let mut words = text.split_whitespace();
        let address: IpAddr = match words.next()? {
            HOST_GATEWAY => node_address.into(),
            address => address.parse().ok()?,
        };
        Some(format!("{address}\t{}\n", words.collect::<Vec<_>>().join("\t")))
    };
    let hosts: Option<Vec<String>> =
        annotation(pod.metadata.annotations.as_ref(), ANNOTATION_HOSTS);
    hosts.iter().flatten().filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_gateway_is_the_node() {
        let hosts = ["host-gateway node.local", "::1 My_Name\nsix", "nonsense db"];
        let annotations = json!({ANNOTATION_HOSTS: json!(hosts).to_string()});
        let pod = serde_json::from_value(json!({"metadata": {"annotations": annotations}}));
        let text = lines(&pod.unwrap(), Ipv4Addr::new(192, 0, 2, 1));
        assert_eq!(text, "192.0.2.1\tnode.local\n::1\tMy_Name\tsix\n");
    }
}
