//! Executes the member's commands, which stop or restart it.

use std::sync::Arc;
use std::time::Duration;

use ipnet::Ipv4Net;
use pontoon_backoff::Schedule;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::membership::Membership;
use pontoon_cluster::rpc::{RpcError, error_chain};
use tokio::sync::mpsc;

use super::Lifecycle;
use super::failed_membership::retry;
use super::removal::handle_removal;
use crate::command::MemberCommand;

/// First and longest backoff before a failed change of role is retried.
const ROLE_BACKOFF: Schedule = Schedule::new(Duration::from_millis(200), Duration::from_secs(30));

/// Executes the commands from `inbox` one after the other, until the daemon stops.
pub(super) async fn run(lifecycle: Arc<Lifecycle>, mut inbox: mpsc::Receiver<MemberCommand>) {
    loop {
        let command = tokio::select! {
            command = inbox.recv() => command,
            () = lifecycle.stop.cancelled() => return,
        };
        match command {
            Some(MemberCommand::ChangeRole(role)) => {
                tokio::select! {
                    () = change_role(&lifecycle, role) => {}
                    () = lifecycle.stop.cancelled() => return,
                }
            }
            Some(MemberCommand::ChangeAddress(address)) => {
                let change = {
                    let lifecycle = lifecycle.clone();
                    async move { lifecycle.change_address(address).await }
                };
                if let Err(error) = lifecycle.run_to_completion(change).await {
                    tracing::warn!(%address, error = error.message, "failed to switch to another address");
                    if let Some(member) = lifecycle.member().await {
                        member.note_failed_move(address, &error);
                    }
                    // Starts the member again if it was stopped for the change. If it still runs at
                    // its old address, this returns at once.
                    retry(lifecycle.clone()).await;
                }
            }
            Some(MemberCommand::HandleRemoval(node_id)) => {
                tokio::select! {
                    () = handle_removal(&lifecycle, node_id) => {}
                    () = lifecycle.stop.cancelled() => return,
                }
            }
            Some(MemberCommand::GiveWay(node_id)) => {
                let change = lifecycle.clone().give_way(node_id);
                if let Err(error) = lifecycle.run_to_completion(change).await {
                    tracing::error!(error = error.message, "this node has stopped");
                }
            }
            Some(MemberCommand::WidenPodRange(node_id, range)) => {
                let change = widen_pod_range(lifecycle.clone(), node_id, range);
                if let Err(error) = lifecycle.run_to_completion(change).await {
                    tracing::error!(error = error.message, "failed to restart the member");
                }
            }
            Some(MemberCommand::Leave) => leave_for_client(&lifecycle).await,
            None => return,
        }
    }
}

/// Restarts the member with a wider range of pods.
async fn widen_pod_range(
    lifecycle: Arc<Lifecycle>,
    node_id: u64,
    range: Ipv4Net,
) -> Result<(), RpcError> {
    let mut slot = lifecycle.member.write().await;
    let Some(member) = slot.take_if(|member| member.membership().node_id == node_id) else {
        return Ok(());
    };

    tracing::info!(%range, "restarting with a wider range of pods");
    member.stop().await;
    let membership = Membership { cluster_cidr: range, ..member.membership() };

    // Without the file, the next daemon finds the range in the setting again.
    if let Err(error) = membership.save(&lifecycle.config.membership_file()) {
        tracing::warn!(error = error_chain(&error), "failed to save the membership");
    }
    lifecycle.restart_or_retry(&mut slot, membership).await
}

/// Leaves the cluster on behalf of a client of the node's APIs, or tells it why not.
async fn leave_for_client(lifecycle: &Arc<Lifecycle>) {
    let leave = {
        let lifecycle = lifecycle.clone();
        let (force, grace) = (false, lifecycle.config.shutdown_grace_period);
        async move { lifecycle.leave(force, grace).await }
    };
    if let Err(error) = lifecycle.run_to_completion(leave).await {
        tracing::warn!(error = error.message, "failed to leave the cluster for a client");
        if let Some(member) = lifecycle.member().await {
            member.refuse_leave(error);
        }
    }
}

/// Changes the role, and retries until that succeeds: the member, which might repeat the command,
/// may have been stopped. Each attempt runs to completion.
async fn change_role(lifecycle: &Arc<Lifecycle>, role: NodeRole) {
    let mut backoff = ROLE_BACKOFF.start();
    loop {
        let attempt = {
            let lifecycle = lifecycle.clone();
            async move { lifecycle.change_role(role).await }
        };
        let Err(error) = lifecycle.run_to_completion(attempt).await else { return };
        if error.is_removed() {
            // The node was removed from the cluster. That is handled by another command.
            return;
        }
        tracing::warn!(%role, error = error.message, "failed to change this node's role");
        tokio::time::sleep(backoff.next_delay()).await;
    }
}
