//! Deletes what aggregated servers have in a terminating namespace.

use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use http::Method;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, NamespaceCondition};
use pontoon_apiserver::Objects;
use pontoon_http::percent;
use pontoon_model::object::time;
use pontoon_model::resource::NAMESPACES;
use pontoon_model::status::Status;
use serde_json::Value;
use tokio::time::timeout;

use super::checks::call;
use super::client::Client;
use super::remote::{Endpoint, Remote, Remotes};

/// The time that a server gets in one attempt. The namespace controller repeats it.
const TIMEOUT: Duration = Duration::from_secs(10);
const FAILURE: &str = "NamespaceDeletionContentFailure";

/// Fails unless no object remains, and says why in a condition of the namespace.
pub(super) async fn empty(
    objects: &Objects,
    client: &Client,
    remotes: &Remotes,
    namespace: &str,
) -> Result<(), Status> {
    let mut each = Vec::new();
    // A server in this namespace has gone with its pods, and would hold it up for ever.
    for remote in remotes.0.iter().filter(|one| one.checked.endpoint.namespace != namespace) {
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

/// A server that has listed nothing to delete, such as one for metrics, need not be available.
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
        let paths: Vec<String> = match has("deletecollection") {
            true => vec![path.clone()],
            false => found.iter().map(|name| format!("{path}/{}", percent::encode(name))).collect(),
        };
        for path in &paths {
            call(client, endpoint, Method::DELETE, path).await.map_err(|error| error.message)?;
        }
        if !names(client, endpoint, &path).await?.is_empty() {
            return Err(format!("some {plural} remain"));
        }
    }
    Ok(())
}

/// The names of the first objects in a collection.
async fn names(client: &Client, endpoint: &Endpoint, path: &str) -> Result<Vec<String>, String> {
    let list = call(client, endpoint, Method::GET, &format!("{path}?limit=100")).await;
    let list = list.map_err(|error| error.message)?;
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
        status: "True".to_owned(),
        reason: Some("ContentDeletionFailed".to_owned()),
        message: Some(message.to_owned()),
        last_transition_time: Some(time(Timestamp::now())),
    });
    objects.update_status_as(&namespace).await.map(drop)
}
