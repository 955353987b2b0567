//! Finds the destination of a proxied request, which names a pod or Service as `NAME`, `NAME:PORT`
//! or `SCHEME:NAME:PORT`.

use std::net::SocketAddr;

use pontoon_apiserver::pod_address;
use pontoon_model::resource::PODS;
use pontoon_model::status::Status;
use serde_json::Value;

use crate::call::ResourceCall;

use super::super::read;

/// Where a request is forwarded to.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Destination {
    pub(super) uses_tls: bool,
    pub(super) address: SocketAddr,
}

/// The parsed name of a pod, Service or node, with scheme and port.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ProxyTarget<'n> {
    uses_tls: bool,
    pub(crate) name: &'n str,
    /// A number; for a Service it can be the name of a port. Empty if it is not given.
    pub(crate) port: &'n str,
}

impl ProxyTarget<'_> {
    pub(crate) fn parse(text: &str) -> Option<ProxyTarget<'_>> {
        let parts: Vec<&str> = text.split(':').collect();
        let (scheme, name, port) = match parts[..] {
            [name] => ("", name, ""),
            [name, port] => ("", name, port),
            [scheme, name, port] => (scheme, name, port),
            _ => return None,
        };
        let is_known_scheme = matches!(scheme, "" | "http" | "https");
        (is_known_scheme && !name.is_empty()).then_some(ProxyTarget {
            uses_tls: scheme == "https",
            name,
            port,
        })
    }
}

pub(super) async fn find(call: &ResourceCall) -> Result<Destination, Status> {
    let text = call.target.name();
    let target = ProxyTarget::parse(text).ok_or_else(|| {
        let kind = call.target.resource.singular;
        Status::bad_request(format!("invalid {kind} request \"{text}\""))
    })?;
    let (objects, namespace, nodes) = (call.objects(), call.target.namespace(), &call.shared.nodes);
    let check = |node: &str, in_host_network, ip| nodes.is_pod_address(node, in_host_network, ip);
    let address = if call.target.resource == PODS {
        let pod = read::value(&objects.get(PODS, namespace, target.name).await?)?;
        SocketAddr::new(pod_address(&pod, &check)?, pod_port(&pod, &target)?)
    } else {
        let namespace = namespace.unwrap_or_default();
        let backends = objects.service_backends(namespace, target.name, target.port);
        backends.await?.next(&check).await?
    };
    Ok(Destination { uses_tls: target.uses_tls, address })
}

fn pod_port(pod: &Value, target: &ProxyTarget<'_>) -> Result<u16, Status> {
    match target.port {
        "" => Ok(first_port(pod).unwrap_or(if target.uses_tls { 443 } else { 80 })),
        port => port.parse().map_err(|_| {
            Status::bad_request(format!("invalid pod request: \"{port}\" is not a port number"))
        }),
    }
}

/// The first `containerPort`.
fn first_port(pod: &Value) -> Option<u16> {
    let containers = pod.pointer("/spec/containers")?.as_array()?;
    let port = containers.iter().find_map(|c| c.pointer("/ports/0/containerPort")?.as_u64());
    u16::try_from(port?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_with_schemes_and_ports_are_parsed() {
        let check = |text: &str, uses_tls: bool, name: &str, port: &str| {
            let expected = Some(ProxyTarget { uses_tls, name, port });
            assert_eq!(ProxyTarget::parse(text), expected, "{text}");
        };
        let (plain, tls) = (false, true);
        check("web", plain, "web", "");
        check("web:80", plain, "web", "80");
        check("http:web:", plain, "web", "");
        check("https:web:admin", tls, "web", "admin");
        for text in ["", ":80", "ftp:web:80", "a:b:c:d", "https::443"] {
            assert_eq!(ProxyTarget::parse(text), None, "{text}");
        }
    }
}
