//! Translates Ingresses to the route table. [`Site::read`] translates one, [`assemble`] joins those
//! that name the same host, and the compiler keeps a table up to date.

mod access;
mod annotations;
mod assemble;
mod header_edits;
mod hosts;
mod options;
pub mod own;
pub mod router;
mod site;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use imbl::OrdMap;
use k8s_openapi::api::networking::v1::Ingress;
use pontoon_model::names::ANNOTATION_INGRESS_CLASS;

pub use assemble::{Assembled, assemble};
pub use hosts::{HostTls, References, age, age_on, claim_of, issuer_of, names_issuer, secret_name};
pub use site::Site;

/// Namespace and name.
pub type ObjectKey = (String, String);
/// Objects by namespace and name.
pub type ObjectMap<K> = OrdMap<ObjectKey, Arc<K>>;

/// The class of ingress-nginx. Its Ingresses keep that controller's defaults.
pub const NGINX_CLASS: &str = "nginx";

/// The class that an Ingress names, in either place.
#[must_use]
pub fn class_of(ingress: &Ingress) -> Option<&str> {
    let field = ingress.spec.as_ref().and_then(|spec| spec.ingress_class_name.as_ref());
    let annotation = || ingress.metadata.annotations.as_ref()?.get(ANNOTATION_INGRESS_CLASS);
    annotation().or(field).map(String::as_str).filter(|class| !class.is_empty())
}

/// A port of a Service, to which a route leads. As text it is the name of the backend.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServicePort {
    /// The namespace and the name.
    pub service: ObjectKey,
    /// The port's number or name; empty for the first.
    pub port: String,
    /// Whether requests go to the cluster IP, and not to the endpoints.
    pub by_cluster_ip: bool,
}

impl fmt::Display for ServicePort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { service: (namespace, name), port, by_cluster_ip } = self;
        write!(f, "{namespace}/{name}:{port}{}", if *by_cluster_ip { "/cluster-ip" } else { "" })
    }
}

impl ServicePort {
    /// The port with this number of the Service with this namespace and name.
    #[must_use]
    pub fn of_backend((namespace, name, port): &(String, String, u16)) -> Self {
        let service = (namespace.clone(), name.clone());
        Self { service, port: port.to_string(), by_cluster_ip: false }
    }

    /// That port among those of the Service.
    #[must_use]
    pub fn find<'s>(
        &self,
        service: &'s k8s_openapi::api::core::v1::Service,
    ) -> Option<&'s k8s_openapi::api::core::v1::ServicePort> {
        let mut ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
        ports.find(|port| {
            let is_named = self.port.is_empty()
                || port.name.as_ref() == Some(&self.port)
                || self.port.parse() == Ok(port.port);
            is_named && port.protocol.as_deref().is_none_or(|protocol| protocol == "TCP")
        })
    }
}
