//! Gives an event to each workload whose labels of Traefik nothing reads. A controller could not do
//! that once without writing to the workload, and would not wait for the rest of its stack.

use std::collections::HashSet;
use std::time::Duration;

use jiff::Timestamp;
use pontoon_controllers::EventType;
use pontoon_controllers::label_routes::{TRAEFIK_HINT, with_unread_traefik_labels};
use pontoon_model::resource::{DAEMON_SETS, DEPLOYMENTS, NAMESPACES, SERVICES, STATEFUL_SETS};
use tokio_util::sync::CancellationToken;

use super::context::Leader;
use crate::events::EventDetails;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Runs until `stop` is cancelled.
pub(super) async fn run(leader: Leader, stop: CancellationToken) {
    let (mut hinted, mut checked) = (HashSet::new(), None);
    while stop.run_until_cancelled(tokio::time::sleep(CHECK_INTERVAL)).await.is_some() {
        let sources = [DAEMON_SETS, DEPLOYMENTS, NAMESPACES, SERVICES, STATEFUL_SETS];
        let revisions = sources.map(|resource| leader.view.read().delivered(resource));
        if checked.replace(revisions) == Some(revisions) {
            continue;
        }

        let workloads = with_unread_traefik_labels(&leader.view.read());
        for workload in workloads.iter().filter(|workload| !hinted.contains(&workload.uid)) {
            let details = EventDetails {
                kind: EventType::Warning,
                reason: "LabelIgnored".into(),
                message: TRAEFIK_HINT.to_owned(),
                at: Timestamp::now(),
                component: "traefik-hints",
                host: None,
            };
            leader.recorder.record(workload.clone(), details);
        }
        hinted = workloads.into_iter().map(|workload| workload.uid).collect();
    }
}
