//! Which ports the listeners of Gateways get. A proxy has only so many, and all tenants share them.

use std::collections::{BTreeMap, BTreeSet};

use super::objects::Kind;
use super::served::Served;
use crate::table::{GatewayPorts, HTTP_PORT, HTTPS_PORT};

/// The most ports that the Gateways of one namespace may add.
pub const NAMESPACE_PORTS_MAX: usize = 8;

/// The ports of the Gateways among these objects.
pub(crate) fn ports<'s>(all: impl Iterator<Item = &'s Served>) -> GatewayPorts {
    let mut gateways = Vec::from_iter(all.filter(|one| one.kind == Kind::Gateway));
    gateways.sort_by_key(|&one| (one.created, &one.uid));
    let (mut wanted, mut excess) = (Vec::new(), BTreeSet::new());
    let (mut open, mut counts) = (BTreeSet::from([HTTP_PORT, HTTPS_PORT]), BTreeMap::new());
    for gateway in gateways {
        let count: &mut usize = counts.entry(&gateway.namespace).or_default();
        for port in gateway.points.iter().map(|point| point.port) {
            if *count >= NAMESPACE_PORTS_MAX {
                excess.insert(port);
            } else if open.insert(port) {
                wanted.push(port);
                *count += 1;
            }
        }
    }
    GatewayPorts { wanted, excess: excess.difference(&open).copied().collect() }
}
