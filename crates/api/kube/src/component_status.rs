//! `componentstatuses`, by which older tools check the control plane. The scheduler and the
//! controllers run on the store's leader, so all components are healthy while there is a leader.

use std::collections::BTreeMap;
use std::time::Duration;

use http::{HeaderMap, Response, StatusCode};
use pontoon_apiserver::{ListOptions, Objects};
use pontoon_http::Body;
use pontoon_model::resource::NAMESPACES;
use pontoon_model::selector::{BadSelector, FieldSelector, ParsedLabelSelector};
use pontoon_model::status::Status;
use serde_json::{Value, json};

use crate::accept::{self, ResponseFormat};
use crate::deprecated_kinds::COMPONENT_STATUSES;
use crate::query::KubeQuery;
use crate::{respond, table};

const COMPONENTS: [&str; 3] = ["controller-manager", "etcd-0", "scheduler"];
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const WARNING: &str = "v1 ComponentStatus is deprecated in v1.19+";
pub(crate) const NO_LEADER: &str = "the store cannot be read: there is no leader";

/// Whether a linearizable read succeeds, which needs a leader.
pub(crate) async fn has_leader(objects: &Objects) -> bool {
    let one_object = ListOptions { limit: 1, ..ListOptions::default() };
    let read = objects.list(NAMESPACES, None, &one_object);
    matches!(tokio::time::timeout(READ_TIMEOUT, read).await, Ok(Ok(_)))
}

/// Serves an authorized `GET` of one component, or of the list.
pub(crate) async fn serve(
    objects: &Objects,
    name: Option<&str>,
    query: &KubeQuery,
    headers: &HeaderMap,
) -> Result<Response<Body>, Status> {
    let format = accept::object_format(headers)?;
    let names = match name {
        Some(name) if COMPONENTS.contains(&name) => vec![name],
        Some(name) => {
            let message = format!("{COMPONENT_STATUSES} \"{name}\" not found");
            return Err(Status { message, ..Status::no_such_path() });
        }
        None if query.flag("watch") => {
            let message = format!("watch is not supported on {COMPONENT_STATUSES}");
            let reason = "MethodNotAllowed".to_owned();
            return Err(Status { code: 405, reason, ..Status::bad_request(message) });
        }
        None => select(query).map_err(|error| Status::bad_request(error.to_string()))?,
    };
    let is_healthy = has_leader(objects).await;
    let mut items: Vec<Value> = names.iter().map(|name| component(name, is_healthy)).collect();
    if let ResponseFormat::Partial(version) = format {
        items = items.into_iter().map(|item| table::partial(item, version)).collect();
    }
    let value = match format {
        ResponseFormat::Table(version) => component_table(items, version),
        _ if name.is_some() => items.remove(0),
        ResponseFormat::Partial(version) => {
            list("PartialObjectMetadataList", &format!("meta.k8s.io/{version}"), &items)
        }
        _ => list("ComponentStatusList", "v1", &items),
    };
    let response = respond::value(StatusCode::OK, &value, format)?;
    Ok(respond::with_warnings(response, &[WARNING.to_owned()]))
}

/// The components that a list selects. They have names, and no labels.
fn select(query: &KubeQuery) -> Result<Vec<&'static str>, BadSelector> {
    let labels = ParsedLabelSelector::parse(query.get("labelSelector").unwrap_or_default())?;
    let terms = FieldSelector::parse(query.get("fieldSelector").unwrap_or_default())?.terms;
    if let Some(term) = terms.iter().find(|term| term.field != "metadata.name") {
        return Err(BadSelector::UnsupportedField(term.field.clone()));
    }
    let is_selected = |name: &&str| {
        labels.matches(&BTreeMap::new())
            && terms.iter().all(|term| (term.value == *name) == term.equal)
    };
    Ok(COMPONENTS.into_iter().filter(is_selected).collect())
}

fn list(kind: &str, api_version: &str, items: &[Value]) -> Value {
    json!({"kind": kind, "apiVersion": api_version, "metadata": {}, "items": items})
}

fn component(name: &str, is_healthy: bool) -> Value {
    let (status, message) = if is_healthy { ("True", "ok") } else { ("False", NO_LEADER) };
    json!({
        "kind": "ComponentStatus", "apiVersion": "v1", "metadata": {"name": name},
        "conditions": [{"type": "Healthy", "status": status, "message": message}],
    })
}

fn component_table(components: Vec<Value>, version: &str) -> Value {
    let columns = [
        ("Name", "name", "The name of the component."),
        ("Status", "", "Whether the component is healthy."),
        ("Message", "", "The result of the health check."),
        ("Error", "", "The error code of the health check."),
    ];
    let columns = columns.map(|(name, format, description)| {
        json!({
            "name": name, "type": "string", "format": format, "description": description,
            "priority": 0,
        })
    });
    let row = |component: Value| {
        let condition = &component["conditions"][0];
        let status = if condition["status"] == "True" { "Healthy" } else { "Unhealthy" };
        let cells = json!([component["metadata"]["name"], status, condition["message"], ""]);
        json!({"cells": cells, "object": table::partial(component, version)})
    };
    let rows: Vec<Value> = components.into_iter().map(row).collect();
    json!({
        "kind": "Table", "apiVersion": format!("meta.k8s.io/{version}"), "metadata": {},
        "columnDefinitions": columns, "rows": rows,
    })
}
