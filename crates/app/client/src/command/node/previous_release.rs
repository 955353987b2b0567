//! Drains and activates a node through the Kubernetes API, for a manager of release 0.6.0, which
//! has no such requests.

use std::collections::HashSet;
use std::time::Duration;

use anyhow::bail;
use http::{Method, StatusCode, header};
use http_body_util::BodyExt;
use k8s_openapi::api::core::v1::Node;
use pontoon_admin_types::cluster::nodes::NodeList;
use pontoon_http::full;
use pontoon_http::percent::encode;
use pontoon_model::names::TAINT_OUT_OF_SERVICE;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::object_path as path;
use crate::client::{DaemonClient, error_for_status, explain_not_found, is_conflict, request};
use crate::output;

/// How often the remaining pods of a drained node are looked at.
const EVICTION_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a disruption budget has refused an eviction.
const REFUSED_INTERVAL: Duration = Duration::from_secs(2);
/// How long a drained node may keep all of its remaining pods.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(300);
/// How often a node is read again after a conflicting write.
const ACTIVATE_ATTEMPTS: usize = 5;

/// Checks that the node can be cordoned, and counts the pods to evict.
///
/// # Errors
/// When there is no such node, or the user may not drain it.
pub(super) async fn check(client: &DaemonClient, node: &str) -> anyhow::Result<usize> {
    let path = format!("{}?dryRun=All", path(node));
    let response = client.merge(&path, &json!({ "spec": { "unschedulable": true } })).await;
    response.map_err(explain_not_found("node", node, "node ls"))?;
    Ok(evictable_pods(client, node).await?.len())
}

/// The pods of a node, except for those of DaemonSets.
async fn evictable_pods(client: &DaemonClient, node: &str) -> anyhow::Result<Vec<Value>> {
    let path = format!("/api/v1/pods?fieldSelector={}", encode(&format!("spec.nodeName={node}")));
    let pods: Option<Vec<Value>> =
        serde_json::from_value(client.get(&path).await?["items"].take())?;
    let is_evictable = |pod: &Value| pod["metadata"]["ownerReferences"][0]["kind"] != "DaemonSet";
    Ok(pods.into_iter().flatten().filter(is_evictable).collect())
}

/// Cordons a node, so that it takes no new pods.
///
/// # Errors
/// When there is no such node.
pub(super) async fn cordon(client: &DaemonClient, node: &str) -> anyhow::Result<()> {
    let response = client.merge(&path(node), &json!({ "spec": { "unschedulable": true } })).await;
    response.map(drop).map_err(explain_not_found("node", node, "node ls"))
}

/// Uncordons a node, and puts it back into service if it was declared off. Returns whether it was.
///
/// # Errors
/// When there is no such node.
pub(super) async fn activate(client: &DaemonClient, node: &str) -> anyhow::Result<bool> {
    let mut attempts = 1;
    loop {
        let found = client.get_as::<Node>(&path(node)).await;
        let Node { metadata, spec, .. } =
            found.map_err(explain_not_found("node", node, "node ls"))?.known;
        let mut taints = spec.and_then(|spec| spec.taints).unwrap_or_default();
        let mut patch = json!({ "spec": { "unschedulable": false } });
        let was_off = taints.iter().any(|taint| taint.key == TAINT_OUT_OF_SERVICE);
        if was_off {
            taints.retain(|taint| taint.key != TAINT_OUT_OF_SERVICE);
            // The patch replaces the whole list, in which a controller may change other taints.
            patch = json!({
                "metadata": { "resourceVersion": metadata.resource_version },
                "spec": { "unschedulable": false, "taints": taints },
            });
        }
        match client.merge(&path(node), &patch).await {
            Err(error) if is_conflict(&error) && attempts < ACTIVATE_ATTEMPTS => attempts += 1,
            result => return result.map(|_| was_off),
        }
    }
}

/// Evicts all pods of a node except for those of DaemonSets, and waits until they are deleted. Says
/// once for each pod that a disruption budget keeps it.
///
/// # Errors
/// When the server rejects an eviction, or no pod has gone in five minutes.
pub(super) async fn evict_all(client: &DaemonClient, node: &str) -> anyhow::Result<()> {
    let (mut least, mut deadline) = (usize::MAX, Instant::now() + EVICTION_TIMEOUT);
    let spinner = output::spinner(format!("evicting the pods of {node} …"));
    let mut reported = HashSet::new();
    loop {
        let remaining = evictable_pods(client, node).await?;
        if remaining.is_empty() && !is_listed_with_pods(client, node).await? {
            return Ok(());
        }
        if remaining.len() < least {
            (least, deadline) = (remaining.len(), Instant::now() + EVICTION_TIMEOUT);
        }
        let mut refusal = None;
        for pod in remaining.iter().filter(|pod| pod["metadata"]["deletionTimestamp"].is_null()) {
            let Some(reason) = evict(client, pod).await? else { continue };
            let meta = &pod["metadata"];
            if reported.insert(output::text(&meta["uid"])) {
                let (namespace, name) =
                    (output::text(&meta["namespace"]), output::text(&meta["name"]));
                spinner.note(&format!("pod {namespace}/{name} cannot be evicted yet: {reason}"));
            }
            refusal = Some(reason);
        }
        if Instant::now() >= deadline {
            let why = refusal.unwrap_or_else(|| {
                "run `pontoon ps -A -o wide` to see the remaining pods".to_owned()
            });
            bail!("{node} still has pods, and none were evicted in the last five minutes: {why}");
        }
        let pause = if refusal.is_some() { REFUSED_INTERVAL } else { EVICTION_INTERVAL };
        tokio::time::sleep(pause).await;
    }
}

/// Whether `pontoon node ls` shows the node as cordoned but not drained. It counts pods in a cache,
/// which is a moment behind the API.
async fn is_listed_with_pods(client: &DaemonClient, node: &str) -> anyhow::Result<bool> {
    let list = client.get_as::<NodeList>("/pontoon/v1/nodes").await?;
    let mut nodes = list.known.nodes.iter();
    Ok(nodes
        .any(|listed| listed.name == node && listed.availability.as_deref() == Some("Cordoned")))
}

/// Evicts a pod; one that was deleted meanwhile is not an error. Returns the reason if its
/// disruption budget does not allow that now.
async fn evict(client: &DaemonClient, pod: &Value) -> anyhow::Result<Option<String>> {
    let (namespace, name) =
        (output::text(&pod["metadata"]["namespace"]), output::text(&pod["metadata"]["name"]));
    let path = format!("/api/v1/namespaces/{}/pods/{}/eviction", encode(&namespace), encode(&name));
    let eviction = json!({
        "apiVersion": "policy/v1",
        "kind": "Eviction",
        "metadata": { "namespace": namespace, "name": name },
    });
    let mut request = request(Method::POST, &path, full(serde_json::to_vec(&eviction)?))?;
    let json = header::HeaderValue::from_static("application/json");
    request.headers_mut().insert(header::CONTENT_TYPE, json);
    let response = client.send(request).await?;
    // The pod was deleted after it was listed.
    if response.status() == StatusCode::NOT_FOUND {
        return Ok(None);
    }
    if response.status() == StatusCode::TOO_MANY_REQUESTS {
        let body = response.into_body().collect().await?.to_bytes();
        let status: Value = serde_json::from_slice(&body)?;
        let cause = status["details"]["causes"][0]["message"].as_str();
        return Ok(cause.or(status["message"].as_str()).map(str::to_owned));
    }
    error_for_status(response).await.map(|_| None)
}
