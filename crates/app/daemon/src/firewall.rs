//! Answers requests about the host's firewall, from the admin API and from managers.

use pontoon_admin_types::cluster::firewall::{ExceptionChange, PortReport};
use pontoon_agent::Agent;
use pontoon_agent_network::ExceptionError;
use pontoon_cluster::rpc::RpcError;

/// Makes the change, if there is one, and reports the node's ports.
pub(crate) async fn serve(
    agent: &Agent,
    change: Option<ExceptionChange>,
) -> Result<PortReport, RpcError> {
    let admission = agent.port_admission();
    if let Some(change) = change {
        admission.change(&change).await.map_err(|error| match error {
            ExceptionError::NotFound(_) => RpcError::not_found(error.to_string()),
            _ => RpcError::internal(&error),
        })?;
    }
    admission.report().await.map_err(|error| RpcError::internal(&error))
}
