//! Follows the setting that widens the range of pods. Many parts of a member read the range when
//! they start, so the member restarts. Pods keep running.

use std::time::Duration;

use pontoon_backoff::Schedule;
use pontoon_model::node_state::NodeExt;
use pontoon_model::settings::wider_pod_range;
use tokio::time::{Instant, sleep};

use super::ClusterMember;
use crate::command::MemberCommand;

const BACKOFF: Schedule = Schedule::new(Duration::from_millis(200), Duration::from_secs(30));
/// The time for the user's request to get its response.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// The time between the turns of two managers, and of two workers.
const MANAGER_PAUSE: Duration = Duration::from_secs(15);
const WORKER_PAUSE: Duration = Duration::from_millis(20);
/// How long a manager lets its turns pass while another manager is not ready.
const QUORUM_TIMEOUT: Duration = Duration::from_mins(5);

/// Returns when it has asked the daemon for the restart.
pub(super) async fn follow(member: ClusterMember) {
    let (current, mut assignments) =
        (member.membership().cluster_cidr, member.inner.assignments.clone());
    let range = loop {
        let wider = wider_pod_range(assignments.borrow_and_update().settings(), current);
        if let Some(range) = wider {
            break range;
        }
        if assignments.changed().await.is_err() {
            return;
        }
    };

    if let Some(manager) = &member.inner.manager {
        let mut backoff = BACKOFF.start();
        while let Err(error) = manager.records.widen_pod_range(range).await {
            tracing::warn!(%range, error = error.message, "cannot record the wider range of pods");
            sleep(backoff.next_delay()).await;
        }
    }

    sleep(FIRST_PAUSE + time_until_turn(&member)).await;
    let began = Instant::now();
    while may_cost_quorum(&member) && began.elapsed() < QUORUM_TIMEOUT {
        // A whole round, so that the managers that wait stay apart.
        let managers = u32::try_from(member.membership().managers.len()).unwrap_or(1);
        sleep(MANAGER_PAUSE * managers.max(1)).await;
    }

    let command = MemberCommand::WidenPodRange(member.membership().node_id, range);
    // Fails only if the daemon stops.
    member.inner.commands.send(command).await.ok();
}

/// Whether this is a manager, and another manager is down or has not finished its restart.
fn may_cost_quorum(member: &ClusterMember) -> bool {
    let Some(manager) = &member.inner.manager else { return false };
    let membership = member.membership();
    let has_leader = *manager.assignment_source.leader_contact.borrow();

    let cache = manager.view.read();
    let mut others = membership.managers.iter().filter(|other| other.name != membership.node);
    others.any(|other| !has_leader || cache.node(&other.name).is_none_or(|node| !node.is_ready()))
}

/// Nodes take turns in the order of their names.
fn time_until_turn(member: &ClusterMember) -> Duration {
    let membership = member.membership();
    let (pause, earlier) = if member.inner.manager.is_some() {
        let managers = membership.managers.iter();
        (MANAGER_PAUSE, managers.filter(|manager| manager.name < membership.node).count())
    } else {
        let assignments = member.inner.assignments.borrow();
        (WORKER_PAUSE, assignments.nodes.keys().filter(|name| **name < membership.node).count())
    };
    pause * u32::try_from(earlier).unwrap_or_default()
}
