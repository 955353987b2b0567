//! The `/etc/hosts` of Docker's containers and tasks. Pure.

use std::net::{IpAddr, Ipv4Addr};

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::pod_spec::{docker_settings, spec, uses_host_network};
use pontoon_model::docker::annotation;
use pontoon_model::names::{ANNOTATION_HOSTS, HOST_GATEWAY};

const WELL_KNOWN: &str = "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n\
    fe00::0\tip6-localnet\nff00::0\tip6-mcastprefix\nff02::1\tip6-allnodes\n\
    ff02::2\tip6-allrouters\n";

/// The file of a pod with these addresses. The node's address stands for `host-gateway`, and a pod
/// in the host's network begins with the node's file.
pub(crate) fn hosts(
    pod: &Pod,
    addresses: &[Ipv4Addr],
    hostname: &str,
    node_address: Ipv4Addr,
    node_file: &str,
) -> String {
    let mut text = match uses_host_network(pod) {
        true => format!("{}\n", node_file.trim_end()),
        false => WELL_KNOWN.to_owned(),
    };
    let aliases = spec(pod).host_aliases.iter().flatten();
    let aliases = aliases.map(|one| {
        format!("{} {}", one.ip, one.hostnames.as_deref().unwrap_or_default().join(" "))
    });
    // The annotation has the lines that `hostAliases` cannot hold.
    let others: Option<Vec<String>> =
        annotation(pod.metadata.annotations.as_ref(), ANNOTATION_HOSTS);
    let lines = aliases.chain(others.into_iter().flatten());
    text.extend(lines.filter_map(|words| line(&words, node_address)));
    let domain = docker_settings(pod).unwrap_or_default().run.domain_name;
    let full = if domain.is_empty() { hostname.to_owned() } else { format!("{hostname}.{domain}") };
    let short = full.split_once('.').map_or("", |(short, _)| short);
    // In DNS, a service's name leads only to its ready tasks, and no program can listen on it.
    let compose = docker_settings(pod).unwrap_or_default().compose.unwrap_or_default();
    let container = compose.default_name(&pod.metadata).or(compose.container_name);
    let names = format!("{} {}", compose.service, container.unwrap_or_default());
    let own = addresses.iter().map(|address| format!("{address} {full} {short} {names}"));
    text.extend(own.filter_map(|words| line(&words, node_address)));
    text
}

/// Makes one line of an address and names, whatever white space is between them.
fn line(words: &str, node_address: Ipv4Addr) -> Option<String> {
    let mut words = words.split_whitespace();
    let address: IpAddr = match words.next()? {
        HOST_GATEWAY => node_address.into(),
        address => address.parse().ok()?,
    };
    Some(format!("{address}\t{}\n", words.collect::<Vec<_>>().join(" ")))
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::ANNOTATION_CONTAINER;
    use serde_json::json;

    use super::*;

    #[test]
    fn extra_hosts_come_before_a_line_for_each_network() {
        let others = ["host-gateway node.local", "::1 My_Name\nsix", "nonsense db"];
        let annotations =
            json!({ANNOTATION_HOSTS: json!(others).to_string(), ANNOTATION_CONTAINER: "{}"});
        let spec =
            json!({"containers": [], "hostAliases": [{"ip": "10.1.1.1", "hostnames": ["a", "b"]}]});
        let pod = json!({"metadata": {"annotations": annotations}, "spec": spec});
        let addresses = [Ipv4Addr::new(172, 18, 0, 2), Ipv4Addr::new(10, 0, 1, 5)];
        let node = Ipv4Addr::new(192, 0, 2, 1);
        let text = hosts(&serde_json::from_value(pod).unwrap(), &addresses, "web.lan", node, "");
        let expected = "10.1.1.1\ta b\n192.0.2.1\tnode.local\n::1\tMy_Name six\n\
            172.18.0.2\tweb.lan web\n10.0.1.5\tweb.lan web\n";
        assert_eq!(text.strip_prefix(WELL_KNOWN), Some(expected));
    }
}
