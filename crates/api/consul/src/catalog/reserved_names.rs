//! Keeps anonymous clients from sending the traffic of a Kubernetes Service to their own address.
//!
//! Instances that are already registered under such a name stay, and their clients can register them
//! again, update their checks and remove them.

use super::node::CatalogNode;
use super::record::{ConsulNode, ServiceInstance};
use super::state::Catalog;
use crate::error::ApiError;
use crate::permission::Authorizer;

impl Catalog {
    /// Fails if the client may not put `new` on a node, which is `None` if it doesn't exist yet.
    pub(crate) fn check_service_name(
        &self,
        authz: &dyn Authorizer,
        node: Option<&CatalogNode>,
        new: &ServiceInstance,
    ) -> Result<(), ApiError> {
        let is_same_endpoint = |old: &ServiceInstance| {
            old.name.eq_ignore_ascii_case(&new.name)
                && (&old.address, old.port) == (&new.address, new.port)
                && old.tagged_addresses == new.tagged_addresses
        };
        match node.and_then(|node| node.service(&new.id)).is_some_and(is_same_endpoint) {
            true => Ok(()),
            false => self.check_name(authz, &new.name),
        }
    }

    /// Fails if the client may not change a node's address, which its instances can inherit.
    pub(crate) fn check_node_address(
        &self,
        authz: &dyn Authorizer,
        existing: Option<&CatalogNode>,
        new: &ConsulNode,
    ) -> Result<(), ApiError> {
        // No registration changes the address of a cluster node.
        let Some(old) = existing.filter(|old| !old.is_cluster_node) else { return Ok(()) };
        if old.node.address == new.address && old.node.tagged_addresses == new.tagged_addresses {
            return Ok(());
        }
        old.services.values().try_for_each(|service| self.check_name(authz, &service.name))
    }

    fn check_name(&self, authz: &dyn Authorizer, name: &str) -> Result<(), ApiError> {
        if !self.cluster.has_service(name) || !authz.is_anonymous() {
            return Ok(());
        }
        Err(ApiError::DeniedBecause(format!(
            "{name:?} is the name of one of the cluster's own services, so adding an address to it \
             takes root or a token; use another name, or register it in a service definition file"
        )))
    }
}
