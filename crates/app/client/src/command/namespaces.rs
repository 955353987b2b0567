//! Lists from the namespaces that a user may see.

use futures::{StreamExt, stream};
use pontoon_http::percent::encode;
use pontoon_model::names::NAMESPACE_DEFAULT;
use serde_json::Value;

use super::resolver::items;
use crate::client::{DaemonClient, is_refusal};
use crate::output::{self, text};

/// How many namespaces are asked for at a time.
const REQUESTS_MAX: usize = 8;

pub(super) struct Listing {
    pub document: Value,
    /// Whether a table needs a column for the namespace.
    pub has_namespaces: bool,
}

/// The part of a path of the Kubernetes API that selects a namespace, or all of them.
pub(super) fn segment(namespace: Option<&str>) -> String {
    namespace.map(|name| format!("/namespaces/{}", encode(name))).unwrap_or_default()
}

/// Fetches a document with a list in `field`, from one namespace or from all. A user who is refused
/// all namespaces, or `default`, gets the entries of their own namespaces instead.
pub(super) async fn list(
    client: &DaemonClient,
    wanted: Option<&str>,
    field: &str,
    fetch: impl AsyncFn(Option<&str>) -> anyhow::Result<Value>,
) -> anyhow::Result<Listing> {
    let is_general = wanted.is_none_or(|namespace| namespace == NAMESPACE_DEFAULT);
    let refusal = match fetch(wanted).await {
        Err(error) if is_general && is_refusal(&error) => error,
        result => return Ok(Listing { document: result?, has_namespaces: wanted.is_none() }),
    };

    let own = client.get("/pontoon/v1/namespaces").await.unwrap_or_default();
    let own = Vec::from_iter(items(&own["namespaces"]).map(text));
    let requests = stream::iter(&own).map(|namespace| fetch(Some(namespace.as_str())));
    let answers: Vec<_> = requests.buffered(REQUESTS_MAX).collect().await;

    let (mut shown, mut documents) = (Vec::new(), Vec::new());
    for (namespace, answer) in own.iter().zip(answers) {
        if !answer.as_ref().is_err_and(is_refusal) {
            shown.push(namespace.as_str());
            documents.push(answer?);
        }
    }

    let document = concatenate(documents, field).ok_or(refusal)?;
    output::note(&format!("showing only your namespaces: {}", shown.join(", ")));
    Ok(Listing { document, has_namespaces: true })
}

/// The first document, with the entries of all.
fn concatenate(documents: Vec<Value>, field: &str) -> Option<Value> {
    let entries = documents.iter().flat_map(|document| items(&document[field])).cloned().collect();
    let mut first = documents.into_iter().next()?;
    first.as_object_mut()?.insert(field.to_owned(), entries);
    Some(first)
}
