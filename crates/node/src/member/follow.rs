//! Receives this node's assignments: on a manager from its own watch cache, on a worker as a stream
//! from any manager.

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use pontoon_agent::Assignments;
use pontoon_cluster::rpc::RpcError;
use pontoon_cluster::rpc::lines::{ACCEPT_COMPRESSED, JsonLines};
use pontoon_store::PROTOCOL;
use tokio::sync::watch;

use super::ClusterMember;
use crate::assignment::AssignmentEvent;
use crate::assignment::compressed::decompress;
use crate::assignment::dispatch::StreamReader;
use crate::assignment::follow::{AssignmentReceiver, NodeUpdate};
use crate::assignment::leaderless::FailureDetector;
use crate::command::MemberCommand;

/// First and longest backoff before a broken stream is reopened.
const BACKOFF: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(3);

/// The stream of this node's assignments.
pub(super) struct AssignmentStream {
    member: ClusterMember,
    receiver: AssignmentReceiver,
    /// On a worker: whether a complete list has arrived since the managers last refused to serve
    /// the stream. They refuse it without a leader.
    leader_contact: watch::Sender<bool>,
}

impl AssignmentStream {
    /// A stream for this member.
    pub(super) fn new(member: ClusterMember, receiver: AssignmentReceiver) -> Self {
        Self { member, receiver, leader_contact: watch::Sender::new(false) }
    }

    /// The assignments for the agent. Without a leader they omit endpoints that this node finds
    /// dead.
    pub(super) fn agent_assignments(&self) -> watch::Receiver<Arc<Assignments>> {
        let inner = &self.member.inner;
        let detector = FailureDetector {
            this_node: self.member.membership().node,
            tls: inner.tls.clone(),
            assignments: inner.assignments.clone(),
            gossip_members: inner.gossip.members(),
            leader_contact: match &inner.manager {
                Some(manager) => manager.assignment_source.leader_contact.clone(),
                None => self.leader_contact.subscribe(),
            },
        };
        let (filtered, assignments) = watch::channel(inner.assignments.borrow().clone());
        self.member.spawn_until_stop(detector.run(filtered));
        assignments
    }

    /// Receives assignments until the member stops.
    pub(super) async fn run(mut self) {
        let stop = self.member.inner.stop.clone();
        let mut backoff = BACKOFF;
        while !stop.is_cancelled() {
            let result = tokio::select! {
                result = self.receive() => result,
                () = stop.cancelled() => return,
            };
            match result {
                // The stream ended without an event, so the backoff keeps growing.
                Ok(0) => {}
                Ok(_) => backoff = BACKOFF,
                Err(error) => {
                    self.leader_contact.send_replace(false);
                    tracing::warn!(
                        error = error.message,
                        "no manager serves this node's assignments"
                    );
                    if error.is_removed() {
                        self.member.handle_removal();
                    }
                }
            }
            self.receiver.discard_incomplete_list();
            tokio::select! {
                () = tokio::time::sleep(backoff) => backoff = (backoff * 2).min(BACKOFF_MAX),
                () = stop.cancelled() => return,
            }
        }
    }

    /// Reads one stream to its end. Returns the number of events.
    async fn receive(&mut self) -> Result<usize, RpcError> {
        if let Some(manager) = &self.member.inner.manager {
            let node = self.member.membership().record();
            let stop = self.member.inner.stop.child_token();
            let mut events = manager.assignment_source.events(&node, StreamReader::OwnNode, stop);
            let mut count = 0;
            while let Some(event) = events.recv().await {
                count += 1;
                self.apply(event);
            }
            return Ok(count);
        }
        let client = self.member.inner.client.accepting(ACCEPT_COMPRESSED);
        let path = format!("/v1/assignments?protocol={PROTOCOL}");
        let response = client.send_checked(Method::GET, &path, bytes::Bytes::new()).await?;
        let mut lines = JsonLines::new(response.into_body());
        let mut count = 0;
        while let Some(event) = lines.next().await? {
            count += 1;
            match event {
                AssignmentEvent::Compressed(compressed) => {
                    decompress(&compressed)?.into_iter().for_each(|event| self.apply(event));
                }
                event => self.apply(event),
            }
        }
        Ok(count)
    }

    /// Passes an event to the receiver, and applies those that are about the node itself.
    fn apply(&mut self, event: AssignmentEvent) {
        let is_complete = matches!(event, AssignmentEvent::Complete);
        match self.receiver.apply(event) {
            Some(NodeUpdate::Managers(managers, authorities)) => {
                self.member.set_managers(managers);
                if let Some(authorities) = authorities {
                    self.member.trust(&authorities);
                }
            }
            Some(NodeUpdate::Nodes(nodes)) => self.member.set_nodes(nodes),
            Some(NodeUpdate::Role(role)) if role != self.member.membership().role => {
                // A full queue already holds this command.
                self.member.inner.commands.try_send(MemberCommand::ChangeRole(role)).ok();
            }
            Some(NodeUpdate::Gossip(keys)) => self.member.set_gossip_keys(&keys),
            Some(NodeUpdate::Current) => self.member.inner.pod_lease.confirm_assignments(),
            Some(NodeUpdate::DnsChange(change)) => {
                if let Some(domain) = &self.member.inner.domain {
                    domain.apply(&change);
                }
            }
            _ => {}
        }
        // A worker is a full member once it has its assignments. For managers see `finish_join`.
        if is_complete && self.member.inner.manager.is_none() {
            self.leader_contact.send_replace(true);
            self.member.mark_joined();
        }
    }
}
