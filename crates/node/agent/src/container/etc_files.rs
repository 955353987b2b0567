//! A pod's `/etc/resolv.conf` and `/etc/hosts`.

use std::net::{IpAddr, Ipv4Addr};

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_network::{has_embedded_name_server, name_servers};
use pontoon_agent_state::pod_spec::{docker_settings, spec, uses_host_network};
use pontoon_network::EMBEDDED_DNS;

// The limits that resolver libraries and kubelet have.
const MAX_NAMESERVERS: usize = 3;
const MAX_SEARCHES: usize = 32;
const MAX_SEARCH_BYTES: usize = 2048;

/// The pod's `resolv.conf`. `dns_server` is the address of the node's DNS server, `domain` the
/// cluster's domain, and `node_file` the text of the node's `resolv.conf`, whose search domains
/// follow the cluster's, as with kubelet.
pub(crate) fn resolv_conf(
    pod: &Pod,
    dns_server: Ipv4Addr,
    domain: &str,
    node_file: &str,
) -> String {
    let spec = spec(pod);
    let policy = spec.dns_policy.as_deref().unwrap_or("ClusterFirst");
    let is_own = policy == "ClusterFirst" || has_embedded_name_server(pod);
    if is_own && docker_settings(pod).is_some() {
        return docker_resolv_conf(pod, node_file);
    }
    let namespace = pod.metadata.namespace.as_deref().unwrap_or("default");
    let cluster_config = || {
        let cluster_searches =
            [format!("{namespace}.svc.{domain}"), format!("svc.{domain}"), domain.to_owned()];
        // systemd-resolved writes `search .` for an empty list; some resolvers take it for a
        // domain.
        let node_searches =
            ResolverConfig::parse(node_file).searches.into_iter().filter(|domain| domain != ".");
        ResolverConfig {
            nameservers: vec![dns_server.to_string()],
            searches: cluster_searches.into_iter().chain(node_searches).collect(),
            options: vec![("ndots".to_owned(), Some("5".to_owned()))],
        }
    };
    let mut config = match policy {
        "None" => ResolverConfig::default(),
        "ClusterFirstWithHostNet" => cluster_config(),
        "ClusterFirst" if !uses_host_network(pod) => cluster_config(),
        // `Default`, and as in Kubernetes also `ClusterFirst` with `hostNetwork`. Pods with
        // `hostNetwork` reach the node's loopback interface, others do not.
        _ if uses_host_network(pod) => ResolverConfig::parse(node_file),
        _ => ResolverConfig::parse(node_file).without_loopback(dns_server),
    };
    // The node's file may have no name server.
    if config.nameservers.is_empty() && policy != "None" {
        config.nameservers.push(dns_server.to_string());
    }
    if let Some(dns_config) = &spec.dns_config {
        config.nameservers.extend(dns_config.nameservers.clone().unwrap_or_default());
        config.searches.extend(dns_config.searches.clone().unwrap_or_default());
        for option in dns_config.options.iter().flatten() {
            let name = option.name.clone().unwrap_or_default();
            config.options.retain(|(existing, _)| *existing != name);
            config.options.push((name, option.value.clone()));
        }
    }
    config.format()
}

/// The `resolv.conf` of Docker's containers: the node's, of which each option of the container
/// replaces a part. The name server in the container's namespace tries the cluster's search domains
/// by itself.
fn docker_resolv_conf(pod: &Pod, node_file: &str) -> String {
    let mut config = ResolverConfig::parse(node_file);
    let own = spec(pod).dns_config.clone().unwrap_or_default();
    let servers = own.nameservers.unwrap_or_default();
    if let Some(searches) = own.searches.filter(|all| !all.is_empty()) {
        config.searches = searches;
    }
    config.searches.retain(|domain| domain != ".");
    let options = own.options.into_iter().flatten();
    let options: Vec<_> = options.map(|one| (one.name.unwrap_or_default(), one.value)).collect();
    // Docker's API adds this to the options of all containers.
    let no_dots = ("ndots".to_owned(), Some("0".to_owned()));
    if options.iter().any(|option| *option != no_dots) {
        config.options = options;
    }
    if has_embedded_name_server(pod) {
        // That server forwards queries to the others, which do not know the names in the pod's
        // networks. Only those on the container's own loopback interface are out of its reach.
        let forwarded = name_servers(pod);
        let is_forwarded = |server: &String| server.parse().is_ok_and(|ip| forwarded.contains(&ip));
        let others = servers.into_iter().filter(|server| !is_forwarded(server));
        config.nameservers = [EMBEDDED_DNS.to_string()].into_iter().chain(others).collect();
        if !config.options.iter().any(|(name, _)| name == "ndots") {
            config.options.push(no_dots);
        }
    } else if !servers.is_empty() {
        config.nameservers = servers;
    }
    config.format()
}

/// The content of a `resolv.conf`.
#[derive(Default)]
struct ResolverConfig {
    nameservers: Vec<String>,
    searches: Vec<String>,
    /// Names and values, such as `ndots` and `5`. Some options have no value.
    options: Vec<(String, Option<String>)>,
}

impl ResolverConfig {
    /// Replaces name servers on a loopback address by another one.
    fn without_loopback(mut self, replacement: Ipv4Addr) -> Self {
        for nameserver in &mut self.nameservers {
            if nameserver.parse::<IpAddr>().is_ok_and(|address| address.is_loopback()) {
                *nameserver = replacement.to_string();
            }
        }
        self
    }

    fn parse(text: &str) -> Self {
        let mut config = Self::default();
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => config.nameservers.extend(words.next().map(str::to_owned)),
                Some("search") => config.searches = words.map(domain_name).collect(),
                Some("domain") => config.searches = words.take(1).map(domain_name).collect(),
                Some("options") => {
                    config.options.extend(words.map(|word| match word.split_once(':') {
                        Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
                        None => (word.to_owned(), None),
                    }))
                }
                _ => {}
            }
        }
        config
    }

    /// The text of the file, within the limits.
    fn format(self) -> String {
        let mut text = String::new();
        if !self.searches.is_empty() {
            let mut length = 0;
            let fits = |domain: &String| {
                length += domain.len() + 1;
                length <= MAX_SEARCH_BYTES
            };
            let searches = distinct(self.searches).take(MAX_SEARCHES).take_while(fits);
            let searches: Vec<_> = searches.collect();
            text.push_str(&format!("search {}\n", searches.join(" ")));
        }
        for server in distinct(self.nameservers).take(MAX_NAMESERVERS) {
            text.push_str(&format!("nameserver {server}\n"));
        }
        if !self.options.is_empty() {
            let word = |(name, value): (String, Option<String>)| match value {
                Some(value) if !value.is_empty() => format!("{name}:{value}"),
                _ => name,
            };
            let words: Vec<_> = self.options.into_iter().map(word).collect();
            text.push_str(&format!("options {}\n", words.join(" ")));
        }
        text
    }
}

/// A domain without its trailing dot, so that duplicates are found. The root domain `.` is kept.
fn domain_name(word: &str) -> String {
    word.strip_suffix('.').filter(|name| !name.is_empty()).unwrap_or(word).to_owned()
}

/// Removes duplicates, and values with white space: a line break would add a line to the file.
fn distinct(list: Vec<String>) -> impl Iterator<Item = String> {
    let mut seen = std::collections::HashSet::new();
    list.into_iter()
        .filter(|word| !word.contains(char::is_whitespace))
        .filter(move |word| seen.insert(word.clone()))
}

/// The pod's `hosts` file. `addresses` are the pod's (none with `hostNetwork`), `domain` the
/// cluster's domain, and `node_file` the text of the node's `hosts`, which pods with `hostNetwork`
/// include.
pub(crate) fn hosts(
    pod: &Pod,
    addresses: &[IpAddr],
    hostname: &str,
    domain: &str,
    node_file: &str,
) -> String {
    let mut text = if uses_host_network(pod) {
        format!("# Kubernetes-managed hosts file (host network).\n{node_file}\n")
    } else {
        "# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n\
         ::1\tlocalhost ip6-localhost ip6-loopback\nfe00::0\tip6-localnet\n\
         fe00::0\tip6-mcastprefix\nfe00::1\tip6-allnodes\nfe00::2\tip6-allrouters\n"
            .to_owned()
    };
    let subdomain = spec(pod).subdomain.as_deref().unwrap_or_default();
    for ip in addresses.iter().filter(|_| !uses_host_network(pod)) {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or("default");
        let line = if subdomain.is_empty() {
            format!("{ip}\t{hostname}\n")
        } else {
            format!("{ip}\t{hostname}.{subdomain}.{namespace}.svc.{domain}\t{hostname}\n")
        };
        text.push_str(&line);
    }
    for alias in spec(pod).host_aliases.iter().flatten() {
        let names: Vec<_> = distinct(alias.hostnames.clone().unwrap_or_default()).collect();
        if alias.ip.parse::<IpAddr>().is_ok() && !names.is_empty() {
            text.push_str(&format!("{}\t{}\n", alias.ip, names.join("\t")));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use pontoon_model::names::ANNOTATION_CONTAINER;
    use serde_json::{Value, json};

    /// The node's `resolv.conf`.
    const NODE_FILE: &str =
        "nameserver 192.168.0.53\nsearch corp.example\noptions timeout:1 rotate\n";

    fn pod(spec: Value) -> Pod {
        let meta = json!({"name": "web-0", "namespace": "d"});
        serde_json::from_value(json!({"metadata": meta, "spec": spec})).unwrap()
    }

    /// Checks the `resolv.conf` of a pod with this spec, on a node with [`NODE_FILE`].
    #[track_caller]
    fn check(spec: Value, expected: &str) {
        check_on(NODE_FILE, spec, expected);
    }

    /// Checks the `resolv.conf` of a pod with this spec, on a node with this one.
    #[track_caller]
    fn check_on(node_file: &str, spec: Value, expected: &str) {
        let dns_server = Ipv4Addr::new(10, 244, 1, 1);
        assert_eq!(resolv_conf(&pod(spec), dns_server, "cluster.local", node_file), expected);
    }

    const CLUSTER_CONFIG: &str = "search d.svc.cluster.local svc.cluster.local cluster.local corp.example\n\
         nameserver 10.244.1.1\noptions ndots:5\n";
    const NODE_CONFIG: &str =
        "search corp.example\nnameserver 192.168.0.53\noptions timeout:1 rotate\n";

    #[test]
    fn the_dns_policy_selects_the_configuration() {
        check(json!({"containers": []}), CLUSTER_CONFIG);
        check(json!({"containers": [], "dnsPolicy": "Default"}), NODE_CONFIG);
        check(
            json!({"containers": [], "hostNetwork": true, "dnsPolicy": "ClusterFirst"}),
            NODE_CONFIG,
        );
        let policy = "ClusterFirstWithHostNet";
        check(json!({"containers": [], "hostNetwork": true, "dnsPolicy": policy}), CLUSTER_CONFIG);
    }

    #[test]
    fn the_nodes_search_domains_follow_without_duplicates() {
        let spec = || json!({"containers": []});
        // The expected file, with these domains after the cluster's.
        let with_searches = |more: &str| {
            format!(
                "search d.svc.cluster.local svc.cluster.local cluster.local{more}\n\
                 nameserver 10.244.1.1\noptions ndots:5\n"
            )
        };
        check_on("search lan. svc.cluster.local home\n", spec(), &with_searches(" lan home"));
        check_on("search .\n", spec(), &with_searches(""));
        check_on("domain lan home\n", spec(), &with_searches(" lan"));
    }

    #[test]
    fn name_servers_on_loopback_are_replaced_by_the_nodes_dns_server() {
        let stub = "search lan\nnameserver 127.0.0.53\n";
        let default_policy = json!({"containers": [], "dnsPolicy": "Default"});
        check_on(stub, default_policy.clone(), "search lan\nnameserver 10.244.1.1\n");
        check_on("", default_policy, "nameserver 10.244.1.1\n");
        check_on(stub, json!({"containers": [], "hostNetwork": true}), stub);
    }

    #[test]
    fn the_pods_dns_config_is_added_and_overrides_options() {
        // The second name server would add a line to the file, and is left out.
        let config = json!({"nameservers": ["1.1.1.1", "1.1.1.1\nevil"], "searches": ["x.org"],
            "options": [{"name": "ndots", "value": "2"}, {"name": "edns0"}]});
        check(
            json!({"containers": [], "dnsPolicy": "None", "dnsConfig": config}),
            "search x.org\nnameserver 1.1.1.1\noptions ndots:2 edns0\n",
        );
    }

    #[test]
    fn containers_of_docker_ask_the_name_server_in_their_namespace() {
        let file = |spec: Value| {
            let mut pod = pod(spec);
            pod.metadata.annotations =
                Some([(ANNOTATION_CONTAINER.to_owned(), "{}".to_owned())].into());
            resolv_conf(&pod, Ipv4Addr::new(10, 244, 1, 1), "cluster.local", NODE_FILE)
        };
        let plain =
            "search corp.example\nnameserver 127.0.0.11\noptions timeout:1 rotate ndots:0\n";
        let config = json!({"options": [{"name": "ndots", "value": "0"}]});
        assert_eq!(file(json!({"containers": [], "dnsConfig": config})), plain);
        let config = json!({"nameservers": ["9.9.9.9", "127.0.0.1"], "searches": ["."],
            "options": [{"name": "ndots", "value": "2"}]});
        let own = "nameserver 127.0.0.11\nnameserver 127.0.0.1\noptions ndots:2\n";
        assert_eq!(file(json!({"containers": [], "dnsConfig": config})), own);
        assert_eq!(file(json!({"containers": [], "hostNetwork": true})), NODE_CONFIG);
    }

    #[test]
    fn the_hosts_file_has_the_pod_and_its_aliases() {
        let spec = json!({"containers": [], "subdomain": "web",
            "hostAliases": [{"ip": "10.1.1.1", "hostnames": ["a", "b"]}, {"ip": "x", "hostnames": ["c"]}]});
        let address = Ipv4Addr::new(10, 244, 1, 9);
        let text = hosts(&pod(spec), &[address.into()], "web-0", "cluster.local", "");
        assert!(text.starts_with("# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n"));
        assert!(
            text.ends_with("10.244.1.9\tweb-0.web.d.svc.cluster.local\tweb-0\n10.1.1.1\ta\tb\n")
        );
    }
}
