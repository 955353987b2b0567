//! The list of what a manager computes for the dashboard.

use std::sync::Arc;

use pontoon_dialect::DialectContext;

use super::commands::DashboardCommands;
use crate::Endpoint;
use crate::disks::Disks;
use crate::live::Live;
use crate::objects::Converter;
use crate::paths::PathsOfNode;
use crate::removal::RemovalPlans;
use crate::stacks::StackForms;
use crate::tunnel::TunnelLinks;

/// Creates the endpoints, when the manager starts.
pub(super) fn all(
    context: &DialectContext,
    live: Arc<Live>,
    commands: &Arc<DashboardCommands>,
) -> Vec<Arc<dyn Endpoint>> {
    let manager = &commands.backend.manager;
    vec![
        live,
        Arc::new(Converter::new(manager.objects.clone())),
        Arc::new(Disks::new(manager.view.clone(), manager.dialer.clone())),
        Arc::new(PathsOfNode(manager.dialer.clone())),
        Arc::new(RemovalPlans(manager.objects.clone())),
        Arc::new(StackForms::new(manager.view.clone())),
        Arc::new(TunnelLinks {
            node: context.membership.node.clone(),
            tunnel: context.tunnel.clone(),
        }),
    ]
}
