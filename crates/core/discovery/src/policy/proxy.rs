//! The ports of a pod to which the proxies of Ingresses connect. They follow from the Services'
//! selectors, so that they are open before the pod is an endpoint.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Pod, Service, ServicePort};
use k8s_openapi::api::networking::v1::{Ingress, IngressServiceBackend, ServiceBackendPort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::{Labels, in_namespace, pods};
use crate::services::{ObjectMap, PortProtocol};

/// The selectors and ports of the Services in one namespace that Ingresses and routes name.
#[derive(Debug, Default)]
pub struct ProxyBackends<'a>(Vec<(&'a Labels, &'a ServicePort)>);

impl<'a> ProxyBackends<'a> {
    /// `ingresses` are those that the nodes serve. `routed` are the backends of Gateways' routes:
    /// the namespace, name and port of a Service.
    pub fn of<'r>(
        namespace: &str,
        ingresses: &ObjectMap<Ingress>,
        routed: impl Iterator<Item = &'r (String, String, u16)>,
        services: &'a ObjectMap<Service>,
    ) -> Self {
        let resolve = |backend: &IngressServiceBackend| {
            let spec =
                services.get(&(namespace.to_owned(), backend.name.clone()))?.spec.as_ref()?;
            let wanted = backend.port.as_ref()?;
            let port = spec.ports.iter().flatten().find(|port| {
                let is_named = port.name.as_ref().is_some_and(|name| !name.is_empty())
                    && port.name == wanted.name;
                (is_named || wanted.number == Some(port.port))
                    && PortProtocol::parse(port.protocol.as_deref()) == Some(PortProtocol::Tcp)
            })?;
            Some((spec.selector.as_ref().filter(|selector| !selector.is_empty())?, port))
        };
        let specs = in_namespace(ingresses, namespace).filter_map(|one| one.spec.as_ref());
        let backends = specs.flat_map(|spec| {
            let rules = spec.rules.iter().flatten().filter_map(|rule| rule.http.as_ref());
            let paths = rules.flat_map(|http| &http.paths);
            paths.map(|path| &path.backend).chain(&spec.default_backend)
        });
        let of_ingresses = backends.filter_map(|backend| resolve(backend.service.as_ref()?));
        let routed = routed.filter(|(own, ..)| own == namespace).filter_map(|(_, name, port)| {
            let port = Some(ServiceBackendPort { name: None, number: Some((*port).into()) });
            resolve(&IngressServiceBackend { name: name.clone(), port })
        });
        Self(of_ingresses.chain(routed).collect())
    }

    /// The TCP ports of a pod of the namespace.
    pub fn ports(&self, pod: &Pod) -> BTreeSet<u16> {
        let (labels, mut found) = (pods::labels(pod), BTreeSet::new());
        for (selector, port) in &self.0 {
            if !selector.iter().all(|(key, value)| labels.get(key) == Some(value)) {
                continue;
            }
            match &port.target_port {
                Some(IntOrString::String(name)) => {
                    found.extend(pods::named_ports(pod, PortProtocol::Tcp, name));
                }
                Some(IntOrString::Int(number)) => found.extend(u16::try_from(*number).ok()),
                None => found.extend(u16::try_from(port.port).ok()),
            }
        }
        found
    }
}
