//! Deletes what aggregated servers have in a terminating namespace.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::join_all;
use http::{Method, StatusCode};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, NamespaceCondition};
use pontoon_apiserver::Objects;
use pontoon_http::percent;
use pontoon_model::conditions::ConditionStatus;
use pontoon_model::object::time;
use pontoon_model::resource::NAMESPACES;
use pontoon_model::status::Status;
use serde_json::Value;
use tokio::time::timeout;

use super::checks::call;
use super::client::{Client, Unavailable};
use super::remote::{Endpoint, Remote, Remotes};

/// The time that a server gets in one attempt. The namespace controller repeats it.
const TIMEOUT: Duration = Duration::from_secs(10);
const FAILURE: &str = "NamespaceDeletionContentFailure";
const METRICS_GROUPS: [&str; 3] =
    ["metrics.k8s.io", "custom.metrics.k8s.io", "external.metrics.k8s.io"];

/// Fails unless no object remains, and says why in a condition of the namespace.
pub(super) async fn empty(
    objects: &Objects,
    client: &Client,
    remotes: &Remotes,
    namespace: &str,
) -> Result<(), Status> {
    let mut each = Vec::new();
    // A server in this namespace has gone with its pods, and would hold it up for ever.
    // One for metrics has nothing to delete, even if it has never said so.
    let remotes = remotes.served.iter().filter(|one| {
        let endpoint = &one.checked.endpoint;
        endpoint.namespace != namespace && !METRICS_GROUPS.contains(&endpoint.group.as_str())
    });
    for remote in remotes {
        let emptying = async move {
            let result = timeout(TIMEOUT, empty_one(client, remote, namespace)).await;
            let why = result.unwrap_or_else(|elapsed| Err(elapsed.to_string())).err()?;
            Some(format!("APIService {}: {why}", remote.checked.endpoint.name()))
        };
        each.push(emptying.boxed());
    }
    let failures = Vec::from_iter(join_all(each).await.into_iter().flatten());
    if failures.is_empty() {
        return Ok(());
    }
    let message = format!("Failed to delete all resource types: {}", failures.join("; "));
    report(objects, namespace, &message).boxed().await?;
    Err(Status::service_unavailable(message))
}

/// A server that has listed nothing to delete need not be available.
async fn empty_one(client: &Client, remote: &Remote, namespace: &str) -> Result<(), String> {
    let resources = remote.checked.findings().resources.clone();
    let resources = resources.ok_or("it has not listed its resources yet")?;
    let endpoint = &remote.checked.endpoint;
    for resource in &resources {
        let verbs = resource["verbs"].as_array();
        let has = |verb: &str| verbs.is_some_and(|verbs| verbs.iter().any(|own| *own == verb));
        if resource["scope"] != "Namespaced" || !has("list") || !has("delete") {
            continue;
        }
        if !remote.is_available {
            return Err("it is not available".to_owned());
        }
        let plural = percent::encode(resource["resource"].as_str().unwrap_or_default());
        let path = format!("/{}/namespaces/{namespace}/{plural}", endpoint.path());
        let found = names(client, endpoint, &path).await?;
        if found.is_empty() {
            continue;
        }
        if !has("deletecollection") || !delete(client, endpoint, &path).await? {
            for name in found {
                delete(client, endpoint, &format!("{path}/{}", percent::encode(&name))).await?;
            }
        }
        if !names(client, endpoint, &path).await?.is_empty() {
            return Err(format!("some {plural} remain"));
        }
    }
    Ok(())
}

/// Returns false if the server has no such thing. The policy removes the finalizers of a foreground
/// or orphan deletion, which no garbage collector would.
async fn delete(client: &Client, endpoint: &Endpoint, path: &str) -> Result<bool, String> {
    let path = format!("{path}?propagationPolicy=Background");
    Ok(if_served(call(client, endpoint, Method::DELETE, &path).await)?.is_some())
}

fn if_served(response: Result<Bytes, Unavailable>) -> Result<Option<Bytes>, String> {
    match response {
        Ok(body) => Ok(Some(body)),
        Err(Unavailable {
            code: Some(StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED),
            ..
        }) => Ok(None),
        Err(error) => Err(error.message),
    }
}

/// The names of the first objects in a collection.
async fn names(client: &Client, endpoint: &Endpoint, path: &str) -> Result<Vec<String>, String> {
    let list = call(client, endpoint, Method::GET, &format!("{path}?limit=100")).await;
    let Some(list) = if_served(list)? else { return Ok(Vec::new()) };
    let list: Value = serde_json::from_slice(&list).map_err(|e| format!("read {path}: {e}"))?;
    let items = list["items"].as_array().into_iter().flatten();
    Ok(items.filter_map(|item| item["metadata"]["name"].as_str().map(str::to_owned)).collect())
}

async fn report(objects: &Objects, namespace: &str, message: &str) -> Result<(), Status> {
    let stored = objects.get(NAMESPACES, None, namespace).await?;
    let Ok(mut namespace) = stored.typed::<Namespace>() else { return Ok(()) };
    let conditions = namespace.status.get_or_insert_default().conditions.get_or_insert_default();
    if conditions.iter().any(|own| own.type_ == FAILURE && own.message.as_deref() == Some(message))
    {
        return Ok(());
    }
    conditions.retain(|own| own.type_ != FAILURE);
    conditions.push(NamespaceCondition {
        type_: FAILURE.to_owned(),
        status: ConditionStatus::True.to_string(),
        reason: Some("ContentDeletionFailed".to_owned()),
        message: Some(message.to_owned()),
        last_transition_time: Some(time(Timestamp::now())),
    });
    objects.update_status_as(&namespace).await.map(drop)
}
