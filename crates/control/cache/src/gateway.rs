//! The objects of Gateway API. They are custom resources, which the cache decodes once their
//! definitions are installed.

use pontoon_model::object::Object;
use pontoon_routes::gateway::objects::{ClassSpec, GatewaySpec, GrantSpec, Kind, RouteSpec};
use pontoon_routes::gateway::{Analysis, analyze};
use serde_json::from_value;

use crate::key::Key;

/// The specification of such an object.
#[derive(Clone, Debug)]
pub enum GatewayObject {
    Class(ClassSpec),
    Gateway(GatewaySpec),
    Route(Kind, RouteSpec, Analysis),
    Grant(GrantSpec),
}

/// The kind of an object, if it is one of Gateway API that is served.
pub fn gateway_kind(key: &Key) -> Option<Kind> {
    Kind::of(key.resource.group, key.resource.plural)
}

impl GatewayObject {
    /// The hosts that its listeners or its `hostnames` name.
    pub fn hosts(&self) -> Vec<&String> {
        match self {
            Self::Gateway(spec) => {
                let hosts = spec.listeners.iter().map(|listener| &listener.hostname);
                hosts.filter(|host| !host.is_empty()).collect()
            }
            Self::Route(_, spec, _) => spec.hostnames.iter().collect(),
            Self::Class(_) | Self::Grant(_) => Vec::new(),
        }
    }

    /// `None` for other kinds, and for what only another definition than Gateway API's admits.
    pub(crate) fn read(key: &Key, object: &Object) -> Option<Self> {
        let kind = gateway_kind(key)?;
        let spec = object.value().ok()?.get_mut("spec")?.take();
        Some(match kind {
            Kind::GatewayClass => Self::Class(from_value(spec).ok()?),
            Kind::Gateway => Self::Gateway(from_value(spec).ok()?),
            Kind::ReferenceGrant => Self::Grant(from_value(spec).ok()?),
            Kind::HttpRoute | Kind::GrpcRoute => {
                let spec: RouteSpec = from_value(spec).ok()?;
                let analysis = analyze(kind, &spec.rules);
                Self::Route(kind, spec, analysis)
            }
        })
    }
}
