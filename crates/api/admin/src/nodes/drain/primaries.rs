//! A database's primary leaves a draining node by a switchover, before its pod is evicted.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Node;
use pontoon_apiserver::{ListOptions, Objects};
use pontoon_diagnosis::pairs::command;
use pontoon_model::node_state::NodeExt;
use pontoon_model::postgres_pair::{PostgresPair, Request};
use pontoon_model::status::Status;

/// Requests the switchovers. Returns the UIDs of the pods that must stay for now, and why.
pub(super) async fn move_away(
    objects: &Objects,
    node: &str,
) -> Result<BTreeMap<String, String>, Status> {
    let mut staying = BTreeMap::new();
    let mut pairs = objects.list_as::<PostgresPair>(None, &ListOptions::default()).await?;
    pairs.retain(|pair| pair.active_record().is_some() && pair.seat_of_node(node).is_some());
    if pairs.is_empty() || objects.get_as::<Node>(None, node).await?.is_recorded_down() {
        return Ok(staying);
    }

    for mut pair in pairs {
        let Some(why) = why_it_stays(&pair, node) else { continue };
        let pod = pair.status.reports.get(node).and_then(|server| server.pod_uid.clone());
        staying.extend(pod.map(|pod| (pod, why)));
        if pair.is_promotable() && !pair.is_switching() {
            let node = pair.standby_seat().node.clone();
            pair.status.request = Some(Request::Switchover { node });
            match objects.update_status_as(&pair).await {
                // The next round tries again.
                Err(status) if !status.is_conflict() && !status.is_not_found() => {
                    return Err(status);
                }
                _ => {}
            }
        }
    }
    Ok(staying)
}

/// `None` if the database loses nothing with the pod on this node.
fn why_it_stays(pair: &PostgresPair, node: &str) -> Option<String> {
    let database = &pair.spec.database;
    let standby = &pair.standby_seat().node;
    let is_primary = pair.primary_seat().node == node;
    if pair.is_switching() || (is_primary && pair.is_promotable()) {
        return Some(format!("the database {database} is switching over"));
    }
    (is_primary && pair.serving_pod().is_some()).then(|| {
        format!(
            "the database {database} waits until its standby on node {standby} is ready. If that \
             node stays away, run `{}`",
            command(pair, "standby rm")
        )
    })
}
