//! Receives this node's assignments: on a manager from its own watch cache, on a worker as a stream
//! from its [preferred](spread) manager. A manager whose store is stalled does as a worker.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http::{Method, StatusCode};
use pontoon_agent_state::Assignments;
use pontoon_assignments::compressed::decompress;
use pontoon_assignments::digests::NodeDigests;
use pontoon_assignments::dispatch::StreamReader;
use pontoon_assignments::follow::{AssignmentReceiver, NodeUpdate};
use pontoon_assignments::leaderless::FailureDetector;
use pontoon_assignments::{AssignmentEvent, digests, dns, freshness};
use pontoon_backoff::Schedule;
use pontoon_cluster::rpc::client::READY_PATH;
use pontoon_cluster::rpc::lines::{ACCEPT_COMPRESSED, JsonLines};
use pontoon_cluster::rpc::{RpcError, spread};
use pontoon_store::PROTOCOL;
use tokio::sync::watch;

use super::ClusterMember;
use super::manager::Manager;
use crate::command::MemberCommand;

/// First and longest backoff before a broken stream is reopened.
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(50), Duration::from_secs(3));

/// How long a manager that was stalled must be in contact with the leader before its node trusts
/// its watch cache again. An older list than the node has would stop new pods.
const CATCH_UP_TIME: Duration = Duration::from_secs(10);

const OLD_MANAGERS: &str = "the managers are too old for this node, so it keeps its pods as they \
    are and gets no new ones; upgrade the managers";

/// The stream of this node's assignments.
pub(super) struct AssignmentStream {
    member: ClusterMember,
    receiver: AssignmentReceiver,
    /// On a worker: whether a complete list has arrived since the managers last refused to serve
    /// the stream. They refuse it without a leader.
    leader_contact: watch::Sender<bool>,
    /// On a manager: whether the node may know more than the manager's own store.
    is_ahead: bool,
    /// A file that exists while that is so, for the next daemon. It is not on the full disk.
    ahead_marker: PathBuf,
}

impl AssignmentStream {
    /// A stream for this member.
    pub(super) fn new(member: ClusterMember, receiver: AssignmentReceiver) -> Self {
        let ahead_marker = member.inner.config.run_dir.join("follows-other-manager");
        let (leader_contact, is_ahead) = (watch::Sender::new(false), ahead_marker.exists());
        Self { member, receiver, leader_contact, is_ahead, ahead_marker }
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
        inner.context.supervise("failure-detector", detector, move |detector| {
            detector.run(filtered.clone())
        });
        assignments
    }

    /// Receives assignments from when `may_begin` is true until the member stops.
    pub(super) async fn run(mut self, mut may_begin: watch::Receiver<bool>) {
        let stop = self.member.inner.stop.clone();
        // The sender ends with the member.
        if may_begin.wait_for(|may_begin| *may_begin).await.is_err() {
            return;
        }

        let mut backoff = BACKOFF.start();
        while !stop.is_cancelled() {
            let result = tokio::select! {
                result = self.receive() => result,
                () = stop.cancelled() => return,
            };
            match result {
                // The stream ended without an event, so the backoff keeps growing.
                Ok(0) => {}
                Ok(_) => backoff.reset(),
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
            let delay = backoff.next_delay() + spread::reconnect_delay(node_count(&self.member));
            tokio::select! {
                () = tokio::time::sleep(delay) => {}
                () = stop.cancelled() => return,
            }
        }
    }

    /// Reads one stream to its end. Returns the number of events.
    async fn receive(&mut self) -> Result<usize, RpcError> {
        let Some(manager) = self.member.inner.manager.clone() else {
            return self.receive_from_other().await;
        };
        let mut stall = manager.quorum.stall();
        if !self.is_ahead {
            tokio::select! {
                count = self.receive_from_own(&manager) => return Ok(count),
                _ = stall.wait_for(Option::is_some) => {}
            }
            self.receiver.discard_incomplete_list();
        }
        let caught_up = wait_until_caught_up(manager.assignment_source.leader_contact.clone());
        let stop = self.member.inner.stop.clone();
        let follow_others = async {
            while !stop.is_cancelled() {
                if let Err(error) = self.receive_from_other().await {
                    tracing::debug!(error = error.message, "no other manager serves this node");
                }
                self.receiver.discard_incomplete_list();
                // A node that has learned nothing from the others can go back at once.
                if !self.is_ahead && stall.borrow().is_none() {
                    return;
                }
                tokio::time::sleep(BACKOFF.max() / 3).await;
            }
        };
        tokio::select! {
            () = follow_others => {}
            () = caught_up => self.set_ahead(false),
        }
        Ok(1)
    }

    async fn receive_from_own(&mut self, manager: &Manager) -> usize {
        let node = self.member.membership().record();
        let stop = self.member.inner.stop.child_token();
        let _ends_stream = stop.clone().drop_guard();
        let (source, nothing) = (&manager.assignment_source, NodeDigests::default());
        let mut events = source.events(&node, StreamReader::OwnNode, nothing, stop);
        let mut count = 0;
        while !self.receiver.has_missed_change()
            && let Some(event) = events.recv().await
        {
            count += 1;
            self.apply(event);
        }
        count
    }

    fn set_ahead(&mut self, is_ahead: bool) {
        if std::mem::replace(&mut self.is_ahead, is_ahead) == is_ahead {
            return;
        }
        let source = if is_ahead { "another manager" } else { "this manager" };
        tracing::info!(source, "the node's assignments have a new source");
        let marked = match is_ahead {
            true => std::fs::write(&self.ahead_marker, ""),
            false => std::fs::remove_file(&self.ahead_marker),
        };
        if let Err(error) = marked {
            tracing::warn!(%error, "cannot record the source of the node's assignments");
        }
    }

    async fn receive_from_other(&mut self) -> Result<usize, RpcError> {
        let member = self.member.clone();
        loop {
            let lines = self.open_stream().await?;
            let client = &member.inner.client;
            *member.inner.serving_manager.lock() = client.current_manager().await;
            let _serving = ServingGuard(&member);
            tokio::select! {
                result = self.read(lines) => return result,
                () = spread::move_to_preferred(client, || node_count(&member)) => {}
            }
            self.receiver.discard_incomplete_list();
        }
    }

    async fn open_stream(&mut self) -> Result<JsonLines, RpcError> {
        let client = self.member.inner.client.accepting(ACCEPT_COMPRESSED);
        let client = client.with_header(digests::HEADER, self.receiver.digests().to_header());
        let mut client =
            client.with_header(freshness::HEADER, self.receiver.pods_revision().into());
        if let Some(digest) = self.receiver.dns_digest() {
            client = client.with_header(dns::HEADER, digest.into());
        }
        let path = format!("/v1/assignments?protocol={PROTOCOL}");
        let response = client.send_checked(Method::GET, &path, bytes::Bytes::new()).await?;
        self.check_manager_version().await?;
        self.set_ahead(self.member.inner.manager.is_some());
        Ok(JsonLines::new(response.into_body()))
    }

    /// Refuses the assignments of a manager that is too old. The node then keeps its pods as they
    /// are, as it does in an outage of the managers.
    async fn check_manager_version(&self) -> Result<(), RpcError> {
        let inner = &self.member.inner;
        // Exactly the supported managers have this path, whether they are ready or not.
        let answer = inner.client.probe(Method::GET, READY_PATH).await;
        let is_too_old = answer.is_err_and(|error| error.status == StatusCode::NOT_FOUND);
        *inner.problems.old_managers.lock() = is_too_old.then(|| OLD_MANAGERS.to_owned());
        if is_too_old { Err(RpcError::conflict(OLD_MANAGERS)) } else { Ok(()) }
    }

    /// Applies another manager's events until they end. Returns their number.
    async fn read(&mut self, mut lines: JsonLines) -> Result<usize, RpcError> {
        let mut count = 0;
        while !self.receiver.has_missed_change()
            && let Some(event) = lines.next().await?
        {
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
            Some(NodeUpdate::Managers(managers, ca_bundle)) => {
                self.member.set_managers(managers);
                if let Some(ca_bundle) = ca_bundle {
                    self.member.trust(&ca_bundle);
                }
            }
            Some(NodeUpdate::Nodes(nodes)) => {
                self.member.update_known_nodes(|known| known.set_nodes(nodes));
            }
            Some(NodeUpdate::NodesChanged { put, gone }) => {
                self.member.update_known_nodes(|known| known.change_nodes(put, &gone));
            }
            Some(NodeUpdate::Role(role)) if role != self.member.membership().role => {
                // A full queue already holds this command.
                self.member.inner.commands.try_send(MemberCommand::ChangeRole(role)).ok();
            }
            Some(NodeUpdate::Gossip(keys)) => self.member.set_gossip_keys(&keys),
            Some(NodeUpdate::Current) => self.member.inner.pod_lease.confirm_assignments(),
            // A manager derives these records from its own store.
            Some(NodeUpdate::DnsChange(change)) if self.member.inner.manager.is_none() => {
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

/// Forgets the serving manager when its stream ends or is cancelled.
struct ServingGuard<'m>(&'m ClusterMember);

impl Drop for ServingGuard<'_> {
    fn drop(&mut self) {
        *self.0.inner.serving_manager.lock() = None;
    }
}

fn node_count(member: &ClusterMember) -> usize {
    member.inner.assignments.borrow().nodes.len()
}

/// Returns when a manager has had contact with the leader for [`CATCH_UP_TIME`] without a break.
async fn wait_until_caught_up(mut leader_contact: watch::Receiver<bool>) {
    while leader_contact.wait_for(|has_contact| *has_contact).await.is_ok() {
        let lost = leader_contact.wait_for(|has_contact| !has_contact);
        if tokio::time::timeout(CATCH_UP_TIME, lost).await.is_err() {
            return;
        }
    }
}
