//! The task that sets up a segment for each network with pods on this node, keeps it up to date
//! with the assignments, and removes it when its last pod has left.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use pontoon_agent_state::{Assignments, ProblemKind, Problems, same_objects};
use pontoon_backoff::Schedule;
use pontoon_discovery::networks::{JoinedNetworks, NetworkIndex};
use pontoon_discovery::services::ObjectKey;
use pontoon_model::networks::NetworkAttachment;
use pontoon_network::NetworkError;
use pontoon_paths::Choices;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::segment::{NetworkSegment, SegmentSettings};
use super::{NetworkPods, NodeNetworks, SegmentStates};
use crate::cures::{same_paths, unreachable_nodes};
use crate::node_set::any_node_differs;
use crate::pod_network::PodNetwork;
use crate::services::{same_nodes, same_tunnel};
use crate::topology::node_addresses;

/// Changes of the assignments within this interval are applied together. Pods do not wait for it.
const BATCH_DELAY: Duration = Duration::from_millis(3);
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(100), Duration::from_secs(5));
/// How long the segment of a network without pods stays: an update often replaces the last pod.
const UNUSED_DELAY: Duration = Duration::from_secs(30);

/// Keeps the networks of this node's pods up to date.
pub(crate) struct NetworkReconciler {
    pub networks: Arc<NodeNetworks>,
    pub pod_network: Arc<dyn PodNetwork>,
    pub choices: watch::Receiver<Arc<Choices>>,
    /// Whether the node has its pod range.
    pub network_up: watch::Receiver<bool>,
    pub problems: Arc<Problems>,
}

/// The networks by uid, each with the attachment of one of its pods.
type UsedNetworks<'a> = BTreeMap<&'a str, &'a NetworkAttachment>;

/// The state of the reconciler.
struct ReconcilerState {
    /// `None` until a pod is in a network, and again once no segment is left.
    index: Option<NetworkIndex>,
    /// Those of the last update.
    assignments: Arc<Assignments>,
    choices: Arc<Choices>,
    /// By the uids of the networks.
    segments: BTreeMap<String, NetworkSegment>,
}

impl NetworkReconciler {
    pub(crate) async fn run(self, shutdown: CancellationToken) {
        shutdown.run_until_cancelled_owned(self.keep()).await;
    }

    async fn keep(mut self) {
        let mut state = ReconcilerState {
            index: None,
            assignments: Arc::default(),
            choices: Arc::default(),
            segments: self.existing_segments().await,
        };
        // This cannot fail: the agent owns the sender.
        drop(self.network_up.wait_for(|up| *up).await);
        let mut pods = self.networks.pods.subscribe();
        let mut assignments = self.networks.assignments.clone();
        let (mut checks, mut backoff) = (true, BACKOFF.start_at(1));
        loop {
            let joined = pods.borrow_and_update().clone();
            let newest = assignments.borrow_and_update().clone();
            let problem = self.update(&mut state, &joined, &newest, checks).await;
            let failed = problem.is_some();
            self.problems.set(ProblemKind::Networks, problem);
            if !failed {
                backoff.reset();
            }
            let retry = backoff.next_delay();
            checks = failed;
            let is_used = !joined.is_empty() || !state.segments.is_empty();
            let unused_since = state.segments.values().filter_map(|one| one.unused_since).min();
            tokio::select! {
                // The agent owns the sender.
                _ = pods.changed() => continue,
                changed = assignments.changed(), if is_used => if changed.is_err() { return },
                Ok(()) = self.choices.changed(), if is_used => {}
                () = self.networks.must_check.notified(), if is_used => checks = true,
                () = sleep(retry), if failed => {}
                () = removal_time(unused_since), if !failed => {}
            }
            if !checks {
                sleep(BATCH_DELAY).await;
            }
        }
    }

    /// The segments that an earlier daemon has left. Their pods are still attached to them.
    async fn existing_segments(&self) -> BTreeMap<String, NetworkSegment> {
        let mut backoff = BACKOFF.start();
        loop {
            match self.networks.driver.list().await {
                Ok(ids) => {
                    let existing = |id: &String| (id.clone(), Ok(()));
                    self.networks.segments.send_replace(ids.iter().map(existing).collect());
                    return ids.into_iter().map(|id| (id, NetworkSegment::default())).collect();
                }
                Err(error) => {
                    let problem = format!("cannot list the networks of pods, retrying: {error}");
                    self.problems.set(ProblemKind::Networks, Some(problem));
                }
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Applies what has changed. With `checks`, also restores what another program has changed in
    /// the kernel. Returns what failed, if anything.
    async fn update(
        &self,
        state: &mut ReconcilerState,
        pods: &NetworkPods,
        assignments: &Arc<Assignments>,
        checks: bool,
    ) -> Option<String> {
        let mut problems = Vec::new();
        let nodes_changed = !same_nodes(&state.assignments, assignments);
        let pairs_changed = !same_objects(&state.assignments.pairs, &assignments.pairs);
        let has_moved = !same_tunnel(&state.assignments, assignments)
            || any_node_differs(&state.assignments.nodes, &assignments.nodes, node_addresses);
        let choices = self.choices.borrow().clone();
        let paths_changed =
            !Arc::ptr_eq(&state.choices, &choices) && !same_paths(&state.choices, &choices);
        (state.assignments, state.choices) = (assignments.clone(), choices);
        if (checks || nodes_changed || pairs_changed)
            && let Err(error) = self.networks.write_guard(checks).await
        {
            problems.push(format!("cannot isolate pods: {error}"));
        }
        let attachments = pods.values().flat_map(|pod| &pod.attachments);
        let used: UsedNetworks<'_> = attachments.map(|one| (one.uid.as_str(), one)).collect();
        // Until the assignments are known, keep the segments of an earlier daemon as they are.
        if assignments.is_known() {
            let mut changed = self.update_names(state, &used, assignments);
            if has_moved || paths_changed {
                changed.extend(used.values().map(|one| key_of(one)));
            }
            problems.extend(self.write_segments(state, &used, &changed, checks).await);

            let mut ready = Vec::from_iter(used.keys().map(|id| (*id).to_owned()));
            ready.retain(|id| self.networks.segments.borrow().get(id).is_some_and(Result::is_ok));
            problems.extend(self.networks.write_policies(&ready, checks).await);
        }
        if checks {
            for id in state.segments.keys() {
                self.networks.check_ports(id).await;
            }
        }
        problems.extend(self.remove_unused(state, &used).await);
        if state.segments.is_empty() {
            state.index = None;
        }

        let is_plain = !assignments.is_encrypted();
        let segments = state.segments.values().filter(|_| is_plain);
        let partners = segments.flat_map(NetworkSegment::tunnel_partners).collect();
        self.networks.tunnel_partners.send_replace(partners);

        let others = problems.len().saturating_sub(1);
        let first = problems.into_iter().next()?;
        Some(if others == 0 { first } else { format!("{first} (and {others} more)") })
    }

    /// Updates the index, and the names that pods can look up. Returns the networks whose content
    /// has changed.
    fn update_names(
        &self,
        state: &mut ReconcilerState,
        used: &UsedNetworks<'_>,
        assignments: &Assignments,
    ) -> BTreeSet<ObjectKey> {
        if used.is_empty() && state.index.is_none() {
            return BTreeSet::new();
        }
        let new_index = || NetworkIndex::new(&self.networks.config.node_name);
        let index = state.index.get_or_insert_with(new_index);
        let joined: JoinedNetworks = used.values().map(|one| (key_of(one), one.subnet)).collect();
        index.set_unreachable(unreachable_nodes(assignments, &state.choices));
        let changed = index.update(&assignments.services, &assignments.slices, &joined);
        if !changed.is_empty() {
            self.networks.zones.send_modify(|zones| {
                for network in &changed {
                    let content = index.get(network);
                    zones.set_network(network, content.map(|content| content.names().clone()));
                }
            });
        }
        changed
    }

    /// Sets up the segments of the used networks, and writes what has changed in their content.
    /// Returns the problems.
    async fn write_segments(
        &self,
        state: &mut ReconcilerState,
        used: &UsedNetworks<'_>,
        changed: &BTreeSet<ObjectKey>,
        checks: bool,
    ) -> Vec<String> {
        let ReconcilerState { index, assignments, choices, segments } = state;
        let (Some(index), Some(mtu)) = (&*index, self.pod_network.mtu()) else {
            return Vec::new();
        };
        for id in used.keys() {
            if !segments.contains_key(*id) {
                segments.insert((*id).to_owned(), NetworkSegment::default());
            }
        }
        let (driver, config) = (&*self.networks.driver, &self.networks.config);
        let nodes = (&**assignments, config.node_name.as_str());
        let mut changes = Vec::new();
        let mut routine_checks = Vec::new();
        for (id, segment) in segments {
            let Some(attachment) = used.get(id.as_str()) else { continue };
            let key = key_of(attachment);
            let is_current = !changed.contains(&key) && segment.is_written();
            if is_current && !checks {
                continue;
            }
            let tasks = if is_current { &mut routine_checks } else { &mut changes };
            let settings = SegmentSettings::of(attachment, config, assignments, choices, mtu);
            let may_write = assignments.replaces_earlier_routes() || segment.is_written();
            let content = index.get(&key).filter(|_| may_write);
            tasks.push(async move {
                let ensured = segment.ensure(driver, id, config, settings, checks).await;
                let result = match (ensured, content) {
                    (Ok(()), Some(content)) => segment.write(driver, id, content, nodes).await,
                    (ensured, _) => ensured,
                };
                if segment.has_new_mtu() {
                    self.networks.refresh_ports(id).await;
                }
                // Publish the result now: the pods of this network need not wait for other
                // networks.
                self.publish(attachment, result)
            });
        }
        // Side by side, each check would start a thread that only waits for the segments' lock.
        let check_in_turn = async {
            let mut problems = Vec::new();
            for check in routine_checks {
                problems.push(check.await);
            }
            problems
        };
        let (of_changes, of_checks) = join(join_all(changes), check_in_turn).await;
        of_changes.into_iter().chain(of_checks).flatten().collect()
    }

    /// Tells the pods that wait for the network of this attachment whether they can be attached.
    /// Returns the problem, if there is one.
    fn publish(
        &self,
        attachment: &NetworkAttachment,
        result: Result<(), NetworkError>,
    ) -> Option<String> {
        let new = result.map_err(|error| error.to_string());
        let problem = new.as_ref().err().map(|error| {
            let (namespace, name) = key_of(attachment);
            format!("cannot set up the network {namespace}/{name}: {error}")
        });
        self.networks.segments.send_if_modified(|states: &mut SegmentStates| {
            let is_modified = states.get(&attachment.uid) != Some(&new);
            states.insert(attachment.uid.clone(), new);
            is_modified
        });
        problem
    }

    /// Removes the segments that no pod has used for a while. Returns the problems.
    async fn remove_unused(
        &self,
        state: &mut ReconcilerState,
        used: &UsedNetworks<'_>,
    ) -> Vec<String> {
        let (mut problems, mut removed) = (Vec::new(), Vec::new());
        for (id, segment) in &mut state.segments {
            if used.contains_key(id.as_str()) {
                segment.unused_since = None;
                continue;
            }
            let unused_since = *segment.unused_since.get_or_insert_with(|| {
                // An unused segment is not updated. So the next pod must wait until the segment is
                // up to date or set up again.
                self.networks.segments.send_modify(|states| drop(states.remove(id)));
                Instant::now()
            });
            if unused_since.elapsed() < UNUSED_DELAY {
                continue;
            }
            if self.networks.is_used(id) {
                *segment = NetworkSegment::default();
                continue;
            }
            match self.networks.driver.remove(id).await {
                Ok(()) => removed.push(id.clone()),
                Err(error) => problems.push(format!("cannot remove an unused network: {error}")),
            }
        }
        for id in removed {
            state.segments.remove(&id);
        }
        problems
    }
}

/// Returns when it is time to remove a segment that has been unused since `unused_since`; never if
/// that is `None`.
async fn removal_time(unused_since: Option<Instant>) {
    match unused_since {
        Some(since) => sleep_until(since + UNUSED_DELAY).await,
        None => std::future::pending().await,
    }
}

/// Namespace and name of the network to which an attachment belongs.
fn key_of(attachment: &NetworkAttachment) -> ObjectKey {
    (attachment.namespace.clone(), attachment.network.clone())
}
