//! The requests that drain and activate a node. They need the same permissions as `kubectl drain`
//! and `kubectl uncordon`.

use std::sync::Arc;
use std::time::Duration;

use http::{Method, Response};
use k8s_openapi::api::core::v1::{Node, Pod};
use pontoon_admin_types::cluster::nodes::{ActivatedNode, DrainPlan, PinnedService};
use pontoon_admin_types::data::volumes::Volume;
use pontoon_admin_types::operations::OperationList;
use pontoon_apiserver::{Objects, Patch, WriteOptions, WrittenPart};
use pontoon_cluster::records::no_such_node;
use pontoon_cluster::rpc::{RpcError, json};
use pontoon_diagnosis::words::text;
use pontoon_http::Body;
use pontoon_index::availability::Availability;
use pontoon_manager::view::View;
use pontoon_model::docker::{annotation, docker_name};
use pontoon_model::names::{ANNOTATION_PINS, TAINT_OUT_OF_SERVICE};
use pontoon_model::resource::{NODES, PERSISTENT_VOLUME_CLAIMS, PODS, STACKS};
use pontoon_model::stack_volumes::Pins;
use pontoon_model::status::Status;
use pontoon_operations::recent;
use pontoon_volumes::{Claims, RecoverNode};
use tokio::time::{Instant, sleep};

use super::drain::{DrainNode, evictable_pods, objects_of};
use super::for_check;
use crate::caller::Caller;
use crate::volumes::stream_progress;

/// How often a node is read again after a conflicting write.
const ACTIVATE_ATTEMPTS: usize = 5;
const VIEW_TIMEOUT: Duration = Duration::from_secs(5);
const VIEW_PAUSE: Duration = Duration::from_millis(20);

/// Handles `nodes/NODE/ACTION`.
pub(crate) async fn serve(
    caller: Caller<'_>,
    method: &Method,
    node: &str,
    action: &str,
) -> Result<Response<Body>, RpcError> {
    caller.require("patch", NODES, "")?;
    if action != "activate" {
        caller.require("list", PODS, "")?;
        caller.require_evictions()?;
    }
    let objects = &objects_of(&caller.manager.with_quorum()?.objects, caller.user.clone());
    match (method, action) {
        (&Method::GET, "drain") => Ok(json(&plan(caller, objects, node).await?)),
        (&Method::POST, "drain") => drain(caller, objects, node).await,
        (&Method::POST, "activate") => Ok(json(&activate(caller, objects, node).await?)),
        (&Method::GET, "operations") => Ok(json(&operations(caller, node).await?)),
        _ => Err(RpcError::not_found(format!("{method} nodes/{node}/{action}: no such request"))),
    }
}

fn explain(status: Status, node: &str) -> RpcError {
    if status.is_not_found() { for_check(no_such_node(node)) } else { status.into() }
}

async fn cordon(objects: &Objects, node: &str, dry_run: bool) -> Result<(), RpcError> {
    let patch = Patch::Merge(serde_json::json!({ "spec": { "unschedulable": true } }));
    let options = WriteOptions { dry_run, ..WriteOptions::default() };
    let patched = objects.patch(NODES, None, node, &patch, WrittenPart::None, &options).await;
    patched.map(drop).map_err(|status| explain(status, node))
}

async fn plan(caller: Caller<'_>, objects: &Objects, node: &str) -> Result<DrainPlan, RpcError> {
    cordon(objects, node, true).await?;
    let pods = evictable_pods(objects, node).await?;
    let mut volumes = visible_volumes(caller).await;
    volumes.retain(|volume| {
        volume.node.get().is_some_and(|name| name == node) && volume.replicas.is_none()
    });
    Ok(DrainPlan {
        pods: pods.iter().map(title).collect(),
        unmanaged: pods.iter().filter(|pod| is_unmanaged(pod)).map(title).collect(),
        volumes: volumes.into_iter().filter_map(|volume| volume.name).collect(),
        pinned: pinned_services(caller, node),
    })
}

fn title(pod: &Pod) -> String {
    docker_name(text(&pod.metadata.name), pod.metadata.annotations.as_ref()).to_owned()
}

fn is_unmanaged(pod: &Pod) -> bool {
    let mut owners = pod.metadata.owner_references.iter().flatten();
    !owners.any(|owner| owner.controller == Some(true))
}

/// Volumes only add notes to the response, so a failure to list them is ignored.
async fn visible_volumes(caller: Caller<'_>) -> Vec<Volume> {
    let list = Claims::new(&caller.manager.volumes).list(None).await;
    let mut volumes = list.map(|list| list.volumes).unwrap_or_default();
    volumes.retain(|volume| caller.may("list", PERSISTENT_VOLUME_CLAIMS, &volume.namespace));
    volumes
}

fn pinned_services(caller: Caller<'_>, node: &str) -> Vec<PinnedService> {
    let mut stacks = Vec::new();
    for (key, entry) in caller.manager.view.read().entries(STACKS, None) {
        let pins = annotation::<Pins>(Some(&entry.meta().annotations), ANNOTATION_PINS);
        stacks.extend(pins.map(|pins| (key.namespace().to_owned(), pins)));
    }
    stacks.retain(|(namespace, _)| caller.may("list", STACKS, namespace));

    let pins = stacks.into_iter().flat_map(|(_, pins)| pins);
    pins.filter(|(_, pin)| !pin.data.is_empty() && pin.nodes.iter().all(|name| name == node))
        .map(|(service, pin)| PinnedService { service, paths: pin.data.into_iter().collect() })
        .collect()
}

async fn drain(
    caller: Caller<'_>,
    objects: &Objects,
    node: &str,
) -> Result<Response<Body>, RpcError> {
    cordon(objects, node, false).await?;
    let operation = DrainNode::new(node, caller.user);
    let objects = caller.manager.objects.clone();
    let view = Arc::clone(&caller.manager.view);
    Ok(stream_progress(|report| async move {
        let result = operation.perform(&objects, report).await?;
        if result.drained {
            wait_until_listed_as_drained(&view, &result.node).await;
        }
        Ok(result)
    }))
}

/// The list of nodes counts pods in the view, which is a moment behind the store.
async fn wait_until_listed_as_drained(view: &View, node: &str) {
    let is_behind = || {
        let cache = view.read();
        let listed = cache.node(node).map(|node| Availability::of(node, &cache));
        matches!(listed, Some(Availability::Active | Availability::Cordoned))
    };
    let deadline = Instant::now() + VIEW_TIMEOUT;
    while is_behind() && Instant::now() < deadline {
        sleep(VIEW_PAUSE).await;
    }
}

async fn activate(
    caller: Caller<'_>,
    objects: &Objects,
    node: &str,
) -> Result<ActivatedNode, RpcError> {
    let mut attempts = 1;
    let was_off = loop {
        match try_activate(objects, node).await {
            Err(status) if status.is_conflict() && attempts < ACTIVATE_ATTEMPTS => attempts += 1,
            result => break result.map_err(|status| explain(status, node))?,
        }
    };
    let volumes = if was_off { visible_volumes(caller).await } else { Vec::new() };
    Ok(ActivatedNode { was_off, former_volumes: former_volumes(node, volumes) })
}

/// Uncordons a node, and puts it back into service if it was declared off. Returns whether it was.
async fn try_activate(objects: &Objects, name: &str) -> Result<bool, Status> {
    let Node { metadata, spec, .. } = objects.get_as::<Node>(None, name).await?;
    let mut taints = spec.and_then(|spec| spec.taints).unwrap_or_default();
    let was_off = taints.extract_if(.., |taint| taint.key == TAINT_OUT_OF_SERVICE).count() > 0;
    let patch = Patch::Merge(match was_off {
        // The patch replaces the whole list, in which a controller may change other taints.
        true => serde_json::json!({
            "metadata": { "resourceVersion": metadata.resource_version },
            "spec": { "unschedulable": false, "taints": taints },
        }),
        false => serde_json::json!({ "spec": { "unschedulable": false } }),
    });
    objects.patch(NODES, None, name, &patch, WrittenPart::None, &WriteOptions::default()).await?;
    Ok(was_off)
}

/// The volumes that were recovered elsewhere, and whose old data the node has as snapshots.
fn former_volumes(node: &str, volumes: Vec<Volume>) -> Vec<String> {
    let is_kept = |volume: &Volume| {
        volume.node.get().is_some_and(|present| present != node)
            && volume.copies.iter().any(|copy| copy.node == node && copy.purpose == "former")
    };
    volumes.into_iter().filter(is_kept).filter_map(|volume| volume.name).collect()
}

/// The node's recent drains, and for an administrator also its recoveries. The oldest is first.
async fn operations(caller: Caller<'_>, node: &str) -> Result<OperationList, RpcError> {
    let store = &caller.manager.store;
    let drains = recent::<DrainNode>(store).await?;
    let recoveries = recent::<RecoverNode>(store).await?;

    let drains = drains.into_iter().filter(|(drain, _)| drain.node == node);
    let mut operations = Vec::from_iter(drains.map(|(_, summary)| summary));
    if caller.is_administrator() {
        let own = recoveries.into_iter().filter(|(recovery, _)| recovery.node == node);
        operations.extend(own.map(|(_, summary)| summary));
    }
    operations.sort_by_key(|summary| summary.submitted);
    Ok(OperationList { operations })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_old_data_of_volumes_that_left_the_node_is_named() {
        let volume = |[name, node, copy_node, purpose]: [&str; 4]| -> Volume {
            let copies = json!([{"node": copy_node, "purpose": purpose}]);
            serde_json::from_value(json!({"name": name, "node": node, "copies": copies})).unwrap()
        };
        let volumes = [
            ["recovered", "a", "b", "former"],
            ["stayed", "b", "b", "former"],
            ["scheduled", "a", "b", "schedule"],
            ["unrelated", "a", "c", "former"],
        ];
        assert_eq!(former_volumes("b", volumes.map(volume).into()), ["recovered"]);
    }
}
