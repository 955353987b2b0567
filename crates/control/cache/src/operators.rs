//! The operators that do a job which the cluster has built in. Where one is installed, the cluster
//! steps back.

use std::sync::Arc;

use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::resource::{CUSTOM_RESOURCE_DEFINITIONS, NAMESPACES};
use pontoon_model::settings::{DEFER_TO_CERT_MANAGER, DEFER_TO_METALLB, DEFER_TO_TRAEFIK, Setting};

use crate::cache::{Cache, CacheChange};
use crate::entry::CachedObject;
use crate::key::Key;

/// An operator, which counts as installed while one of its definitions exists.
pub struct Operator {
    definition: &'static str,
    /// Whether to step back. Definitions often outlive their operator.
    pub setting: Setting,
}

pub const CERT_MANAGER: Operator =
    Operator { definition: "certificates.cert-manager.io", setting: DEFER_TO_CERT_MANAGER };
pub const METALLB: Operator =
    Operator { definition: "ipaddresspools.metallb.io", setting: DEFER_TO_METALLB };
/// Traefik, in its present and its former API group.
pub const TRAEFIK: [Operator; 2] = [
    Operator { definition: "ingressroutes.traefik.io", setting: DEFER_TO_TRAEFIK },
    Operator { definition: "ingressroutes.traefik.containo.us", setting: DEFER_TO_TRAEFIK },
];

impl Operator {
    /// Whether the cluster leaves the job to this operator.
    #[must_use]
    pub fn is_in_charge(&self, cache: &Cache) -> bool {
        cache.entry(&Key::new(CUSTOM_RESOURCE_DEFINITIONS, None, self.definition)).is_some()
            && self.setting.is_on(cache.setting_annotations())
    }

    /// Whether a change may alter [`Operator::is_in_charge`].
    #[must_use]
    pub fn is_changed_by(&self, change: &CacheChange) -> bool {
        let CacheChange { key, old, new, .. } = change;
        if key.is(CUSTOM_RESOURCE_DEFINITIONS) {
            return key.name == self.definition && old.is_some() != new.is_some();
        }

        let is_on = |state: &Option<Arc<CachedObject>>| {
            self.setting.is_on(state.as_ref().map(|entry| &entry.meta().annotations))
        };
        key.is(NAMESPACES) && key.name == NAMESPACE_SYSTEM && is_on(old) != is_on(new)
    }
}

/// The name of the Secret that a Certificate of cert-manager names; `None` for other objects.
#[must_use]
pub fn secret_of_certificate(entry: &CachedObject) -> Option<String> {
    let resource = entry.object.resource;
    if (resource.plural, resource.group) != ("certificates", "cert-manager.io") {
        return None;
    }
    Some(entry.object.value().ok()?["spec"]["secretName"].as_str()?.to_owned())
}
