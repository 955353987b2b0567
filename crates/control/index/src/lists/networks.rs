//! The list `networks`.

use std::sync::Arc;

use pontoon_cache::{CachedObject, Key};
use pontoon_diagnosis::{Cause, Finding, Show, State};
use pontoon_model::networks::{DRIVER_OVERLAY, OverlayNetwork};

use super::context::Context;
use crate::fields::Fields;
use crate::row::{List, Row, docker_title};

pub(super) fn row(context: &Context, key: &Key, entry: &CachedObject) -> Option<Arc<Row>> {
    let spec = entry.object.typed::<OverlayNetwork>().ok()?.spec;
    let fields = Fields::Network {
        subnet: spec.subnet,
        members: context.relations.pods_of_network.len_of(key),
        internal: spec.internal == Some(true),
    };
    let waits = entry
        .meta()
        .is_terminating()
        .then(|| Finding::new(State::Pending, Show::Yaml, Cause::NetworkInUse));
    let row =
        Row::new(List::Networks, key, spec.driver.as_deref().unwrap_or(DRIVER_OVERLAY), fields);
    Some(row.titled(docker_title(entry.meta())).created(entry.meta()).finish(Vec::from_iter(waits)))
}
