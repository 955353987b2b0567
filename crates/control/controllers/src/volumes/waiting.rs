//! Says for which node a pod waits because of its volumes, and what would help.

use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use pontoon_cache::{Cache, Liveness};
use pontoon_model::names::{LABEL_DOCKER_SERVICE, LABEL_LEAVE_VOLUMES};
use pontoon_model::pod_state::PodExt;
use pontoon_model::postgres_pair::PostgresPair;
use pontoon_model::stack::StackName;
use pontoon_model::volumes::{is_provisioned_here, only_node, volume_name};
use pontoon_scheduler::ClusterSnapshot;

use super::identity::RequiredVolumes;
use super::named::records_named;
use super::needs::claims;
use super::{binds, name_of, tasks};
use crate::failover;
use crate::placement::NodeConstraints;

/// Which of the pod's volumes is on a node that takes no pods, or for which node a task waits.
/// No other node can run the pod.
#[must_use]
pub fn where_volumes_are(cache: &Cache, pod: &Pod) -> Option<String> {
    let is_pending = pod.node_name().is_none();
    let of_binds = || binds::why_pod_waits(cache, pod);
    let of_task = || why_task_waits(cache, pod);
    if is_pending && let Some(why) = why_seat_waits(cache, pod).or_else(of_task).or_else(of_binds) {
        return Some(format!("- {why}"));
    }

    claims(cache, pod).find_map(|claim| {
        let volume = cache.get::<PersistentVolume>(None, volume_name(claim)?)?;
        let (node, (namespace, claim)) = (only_node(volume)?, name_of(&claim.metadata));
        let state = if cache.node(node).is_none() {
            "is not in the cluster any more".to_owned()
        } else if !responds(cache, node) {
            "does not respond".to_owned()
        } else if is_pending && is_cordoned(cache, node) && is_provisioned_here(volume) {
            format!(
                "is cordoned; run `pontoon node activate {node}`, or `pontoon volume move {claim} \
                 NODE -n {namespace}`"
            )
        } else {
            return None;
        };
        Some(format!("The volume of claim \"{claim}\" is on node \"{node}\", which {state}."))
    })
}

/// A server of a database with a standby can neither move, nor start without its volume.
fn why_seat_waits(cache: &Cache, pod: &Pod) -> Option<String> {
    let namespace = pod.metadata.namespace.as_deref()?;
    let service = pod.metadata.labels.as_ref()?.get(LABEL_DOCKER_SERVICE)?;
    let mut pairs = cache.list::<PostgresPair>(Some(namespace)).filter(|pair| !pair.is_released());
    let (pair, seat) = pairs.find_map(|pair| Some((pair, pair.seat_of_service(service)?)))?;
    let node = &seat.node;
    let database = &pair.spec.database;
    (is_cordoned(cache, node) && responds(cache, node)).then(|| {
        format!(
            "waiting for node {node}, which has this server's data but takes no tasks; run \
             `pontoon node activate {node}`, or replace the server: run `pontoon db standby rm \
             {database} --stack {}`, and add a standby again",
            StackName::new(namespace, &pair.spec.stack).argument()
        )
    })
}

/// What the named volumes of a task without a node have to do with that.
fn why_task_waits(cache: &Cache, pod: &Pod) -> Option<String> {
    if let Some(why) = RequiredVolumes::of(cache, pod).why_missing(cache) {
        return Some(why);
    }
    let nodes = tasks::nodes_of_task(cache, &ClusterSnapshot::new(), pod);
    if let Some(node) = nodes.held.first() {
        return Some(format!("waiting for the move or restore of a volume on node {node}"));
    }

    let (volume, first) = nodes.required.first()?;
    let node = first.first()?;
    Some(match nodes.required.iter().find(|(_, others)| !others.contains(node)) {
        Some((other, _)) => format!(
            "the volumes {volume} and {other} are on different nodes; `pontoon volume move` brings \
             them together"
        ),
        None => why_kept_out(cache, pod, node, volume)
            .unwrap_or_else(|| failover::waiting_message(node, volume)),
    })
}

/// Why a node that responds does not take the task of its volume.
fn why_kept_out(cache: &Cache, pod: &Pod, node: &str, volume: &str) -> Option<String> {
    let object = cache.node(node).filter(|_| responds(cache, node))?;
    let is_excluded = NodeConstraints::of_pod(pod).is_some_and(|rules| !rules.accept(object));
    let (obstacle, label) = if is_excluded {
        let obstacle = "does not meet the constraints; change them".to_owned();
        (obstacle, format!("{LABEL_LEAVE_VOLUMES}={volume}@{node}"))
    } else if is_cordoned(cache, node) {
        let obstacle = format!("takes no tasks; run `pontoon node activate {node}`");
        (obstacle, "pontoon.wait-for-node=false".to_owned())
    } else {
        // As just after a restore, or while the node is full. Neither is a reason to give up data.
        return Some(format!("waiting for node {node}, which has the volume {volume}"));
    };

    // As after the rollback of a constraint. No volume can move to a node with a namesake.
    let records = records_named(cache, volume);
    let other = records.iter().filter_map(|record| only_node(record)).find(|other| *other != node);
    let start = match other {
        Some(other) => format!(
            "node {other} has another volume of this name; to start without the files on {node}"
        ),
        None => "to start elsewhere with an empty volume".to_owned(),
    };
    Some(format!(
        "waiting for node {node}, which has the volume {volume} but {obstacle}, or move the data \
         with `pontoon volume move {volume}@{node} NODE`; {start}, give the service the label {label}"
    ))
}

fn responds(cache: &Cache, node: &str) -> bool {
    matches!(cache.liveness(node), None | Some(Liveness::Alive))
}

fn is_cordoned(cache: &Cache, node: &str) -> bool {
    cache.node(node).and_then(|node| node.spec.as_ref()?.unschedulable) == Some(true)
}

#[cfg(test)]
mod tests {
    use pontoon_model::resource::{NODES, POSTGRES_PAIRS};
    use serde_json::json;

    use super::*;
    use crate::cases::add_object;

    #[test]
    fn a_server_of_a_pair_is_advised_to_be_replaced() {
        let mut cache = Cache::default();
        let node = json!({"metadata": {"name": "a", "uid": "a"}, "spec": {"unschedulable": true}});
        add_object(&mut cache, NODES, node);
        let metadata = json!({"namespace": "default", "name": "db", "uid": "db"});
        let spec =
            json!({"stack": "shop", "database": "db", "home": {"service": "db", "node": "a"}});
        add_object(&mut cache, POSTGRES_PAIRS, json!({"metadata": metadata, "spec": spec}));
        let pod =
            json!({"metadata": {"namespace": "default", "labels": {LABEL_DOCKER_SERVICE: "db"}}});

        let why = where_volumes_are(&cache, &serde_json::from_value(pod).unwrap()).unwrap();

        assert!(why.contains("`pontoon db standby rm db --stack shop`"), "{why}");
    }

    #[test]
    fn no_empty_volume_is_advised_while_the_node_takes_tasks() {
        let (mut cache, pod) = (Cache::default(), Pod::default());
        add_object(&mut cache, NODES, json!({"metadata": {"name": "a", "uid": "a"}}));

        let why = why_kept_out(&cache, &pod, "a", "data");
        assert_eq!(why.as_deref(), Some("waiting for node a, which has the volume data"));

        cache.set_liveness("a", Liveness::Lost).unwrap();
        assert_eq!(why_kept_out(&cache, &pod, "a", "data"), None);
    }
}
