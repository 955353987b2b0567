//! [`KnownNetwork`]: any network that clients of this node can name.

use std::sync::Arc;

use jiff::Timestamp;
use pontoon_docker_types::id;
use pontoon_docker_types::names::shown_name;
use pontoon_docker_types::networks::builtin::{self, BuiltinNetwork};
use pontoon_model::networks::{DRIVER_BRIDGE, DRIVER_OVERLAY, OverlayNetwork, OverlayNetworkSpec};
use pontoon_model::object::{Meta, Object};

use super::bridge_table::{BridgeNetwork, DEFAULT_ID};

/// A network: a built-in one, a bridge of this node, or an object of the cluster.
#[derive(Clone, Debug)]
pub struct KnownNetwork {
    pub id: String,
    /// Its name in Docker.
    pub name: String,
    /// Whether only this node has it.
    pub is_local: bool,
    pub builtin: Option<BuiltinNetwork>,
    /// The metadata of the `Network`, by whose name pods ask for it. A built-in one has no name.
    pub meta: Arc<Meta>,
    pub spec: OverlayNetworkSpec,
    pub bridge: Option<Arc<BridgeNetwork>>,
}

impl KnownNetwork {
    /// The network of an object; `None` if it is being deleted.
    pub fn of(object: &Object) -> Option<Self> {
        if object.meta.is_terminating() {
            return None;
        }
        let OverlayNetwork { spec, .. } = object.typed().ok()?;
        let meta = object.meta.clone();
        Some(Self {
            id: id::from_uid(&meta.uid)?,
            name: shown_name(&meta),
            is_local: spec.node_name.is_some(),
            builtin: None,
            meta,
            spec,
            bridge: None,
        })
    }

    /// A bridge network of this node, which has this name.
    pub(super) fn of_bridge(bridge: Arc<BridgeNetwork>, node: &str) -> Self {
        let builtin = (bridge.id == DEFAULT_ID).then_some(builtin::BRIDGE);
        let spec = OverlayNetworkSpec {
            driver: Some(DRIVER_BRIDGE.to_owned()),
            subnet: Some(bridge.subnet().to_string()),
            gateway: Some(bridge.bridge.address.addr().to_string()),
            ip_range: bridge.ip_range.map(|range| range.to_string()),
            internal: Some(bridge.bridge.internal),
            ..OverlayNetworkSpec::default()
        };
        let mut meta = Meta::default();
        meta.creation_timestamp = Some(bridge.created);
        Self {
            id: builtin.map_or_else(|| bridge.id.clone(), |builtin| builtin.local_id(node)),
            name: bridge.name.clone(),
            is_local: true,
            builtin,
            meta: Arc::new(meta),
            spec,
            bridge: Some(bridge),
        }
    }

    /// A built-in network of a node, or of services if `node` is `None`.
    pub fn built_in(builtin: BuiltinNetwork, node: Option<&str>) -> Self {
        Self {
            id: node.map_or_else(|| builtin.swarm_id(), |node| builtin.local_id(node)),
            name: builtin.name.to_owned(),
            is_local: node.is_some(),
            builtin: Some(builtin),
            meta: Arc::default(),
            spec: OverlayNetworkSpec::default(),
            bridge: None,
        }
    }

    /// Sets the subnet and the time of creation.
    #[must_use]
    pub fn with(mut self, subnet: Option<String>, created: Option<Timestamp>) -> Self {
        self.spec.subnet = subnet;
        Arc::make_mut(&mut self.meta).creation_timestamp = created;
        self
    }

    pub fn driver(&self) -> &str {
        let of_object = || self.spec.driver.as_deref().unwrap_or(DRIVER_OVERLAY);
        self.builtin.map_or_else(of_object, |builtin| builtin.driver)
    }

    pub fn scope(&self) -> &'static str {
        if self.is_local { "local" } else { "swarm" }
    }
}
