//! Copies a directory tree between nodes in passes, while its application runs or is stopped.

use std::time::Duration;

use futures::future::BoxFuture;
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::requests::{IncomingTree, StoredTree, TicketRequest, TransferRequest};
use pontoon_operations::ReportStep;
use pontoon_tree::{CopyTotals, SourceUser};
use tokio::time::Instant;

use crate::coordinator::VolumeCoordinator;

/// While the application runs, a tree is copied repeatedly until a pass is shorter than this, with
/// a maximum number of passes. That shortens the last pass, for which the application is stopped.
const SHORT_PASS: Duration = Duration::from_secs(10);
const LIVE_PASSES_MAX: usize = 4;

/// A tree that is copied from one node to another, or on one node.
pub(crate) struct TreeTransfer<'a> {
    pub coordinator: &'a VolumeCoordinator,
    pub claim: &'a ClaimName,
    pub tree: StoredTree,
    /// The node that has the tree.
    pub source: &'a str,
    pub target: &'a str,
    pub incoming: IncomingTree,
    /// The id of the operation, see [`crate::coordinator::new_operation`].
    pub operation: &'a str,
    pub rate: Option<u64>,
    pub report: &'a ReportStep,
}

/// Revokes a ticket when its pass ends, because the node keeps a directory open for it.
struct IssuedTicket<'a> {
    transfer: &'a TreeTransfer<'a>,
    ticket: String,
}

impl Drop for IssuedTicket<'_> {
    fn drop(&mut self) {
        let coordinator = self.transfer.coordinator.clone();
        let (node, ticket) = (self.transfer.source.to_owned(), std::mem::take(&mut self.ticket));
        // A paused application must not wait for this. If it fails, the ticket expires.
        tokio::spawn(async move {
            let result: Result<(), _> = coordinator.call(&node, "revoke-ticket", &ticket).await;
            if let Err(error) = result {
                tracing::debug!(node, error = error.message, "cannot revoke a ticket");
            }
        });
    }
}

impl TreeTransfer<'_> {
    /// Copies the differences. `user` is the application that uses the tree.
    pub(crate) fn run(&self, user: SourceUser) -> BoxFuture<'_, Result<CopyTotals, RpcError>> {
        Box::pin(async move {
            let (tree, reader) = (self.tree.clone(), self.target.to_owned());
            let request = TicketRequest { tree, reader, user };
            let ticket: String = self.coordinator.call(self.source, "ticket", &request).await?;
            let _issued = IssuedTicket { transfer: self, ticket: ticket.clone() };
            let is_quiesced = user.is_quiesced();
            let request = TransferRequest {
                claim: self.claim.clone(),
                incoming: self.incoming,
                operation: self.operation.to_owned(),
                volume: match &self.tree {
                    StoredTree::Volume(data) if self.incoming == IncomingTree::Replicated => {
                        Some(data.volume.clone())
                    }
                    _ => None,
                },
                source: self.source.to_owned(),
                ticket,
                is_quiesced,
                // Do not limit the rate while an application is stopped.
                rate: self.rate.filter(|_| !is_quiesced),
            };
            self.coordinator.transfer(self.target, &request, self.report).await
        })
    }

    /// Copies the tree while an application writes to it, until few differences are left for the
    /// last pass.
    pub(crate) async fn run_live(&self) -> Result<CopyTotals, RpcError> {
        (self.report)("copying the data while the application runs".to_owned());
        let mut totals = CopyTotals::default();
        for _ in 0..LIVE_PASSES_MAX {
            let started = Instant::now();
            totals = self.run(SourceUser::Running).await?;
            if started.elapsed() < SHORT_PASS {
                break;
            }
        }
        Ok(totals)
    }
}
