//! The list of what a manager computes for the page.

use std::sync::Arc;

use pontoon_dialect::{DialectContext, ManagerContext};

use super::source::ManagerSource;
use crate::Endpoint;
use crate::live::Live;
use crate::objects::Converter;
use crate::tunnel::TunnelLinks;

/// Creates the endpoints, when the manager starts.
pub(super) fn all(context: &DialectContext, manager: &ManagerContext) -> Vec<Arc<dyn Endpoint>> {
    let source = Arc::new(ManagerSource { context: context.clone(), manager: manager.clone() });
    vec![
        Arc::new(Live::new(source, context.stop.clone())),
        Arc::new(Converter::new(manager.objects.clone())),
        Arc::new(TunnelLinks {
            node: context.membership.node.clone(),
            tunnel: context.tunnel.clone(),
        }),
    ]
}
