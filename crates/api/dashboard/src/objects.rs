//! `POST /ui/objects`: converts a pasted manifest or Compose file to objects with their paths. It
//! changes nothing, and reads only the cluster's kinds: no files, and no environment.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Method, Request, Response};
use pontoon_apiserver::Objects;
use pontoon_http::Body;
use pontoon_http::percent::encode;
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::resource::{NAMESPACES, ResourceRegistry};
use pontoon_model::status::Status;
use pontoon_model::validate::name::{dns_label, path_segment};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use crate::{DashboardUser, Endpoint, respond};

const TEXT_BYTES_MAX: usize = 2 << 20;
const OBJECTS_MAX: usize = 1000;

#[derive(Deserialize)]
struct Pasted {
    text: String,
    /// For objects that name none.
    #[serde(default)]
    namespace: String,
    /// The name of a Compose project.
    #[serde(default)]
    project: String,
    /// Those of a Compose file, as in `.env`.
    #[serde(default)]
    variables: String,
}

/// `Converted` of `assets/api/types.js`.
#[derive(Debug, Serialize)]
struct Converted {
    format: &'static str,
    objects: Vec<PlacedObject>,
    warnings: Vec<String>,
}

#[derive(Debug, Serialize)]
struct PlacedObject {
    path: String,
    object: Value,
}

/// The endpoint. It converts one text at a time.
pub struct Converter {
    objects: Objects,
    turns: Arc<Semaphore>,
}

impl Converter {
    #[must_use]
    pub fn new(objects: Objects) -> Self {
        Self { objects, turns: Arc::new(Semaphore::new(1)) }
    }
}

impl Endpoint for Converter {
    fn paths(&self) -> &'static [&'static str] {
        &["/ui/objects"]
    }

    fn handle(
        self: Arc<Self>,
        _: DashboardUser,
        request: Request<Bytes>,
    ) -> BoxFuture<'static, Result<Response<Body>, Status>> {
        Box::pin(async move {
            if request.method() != Method::POST {
                return Err(respond::method_not_allowed(request.method(), request.uri().path()));
            }
            // The turn lasts as long as the work, also if the client has left.
            let turn = self.turns.clone().acquire_owned().await;
            let registry = self.objects.kinds().registry();
            let converting = pontoon_blocking::spawn(move || {
                let _turn = turn;
                convert(&registry, request.body()).map(|converted| json!(converted).to_string())
            });
            let failed = |error| Status::internal(format!("convert the text: {error}"));
            Ok(respond::json(converting.await.map_err(failed)??))
        })
    }
}

/// Converts the body of a request. This can take a second of CPU time.
///
/// # Errors
/// 400 with the line that is wrong, or 413.
fn convert(registry: &ResourceRegistry, body: &[u8]) -> Result<Converted, Status> {
    let mut pasted: Pasted = serde_json::from_slice(body)
        .map_err(|error| Status::bad_request(format!("read the request: {error}")))?;
    if pasted.text.len() > TEXT_BYTES_MAX {
        let message =
            format!("the text is longer than {TEXT_BYTES_MAX} bytes; use `kubectl apply`");
        return Err(Status::too_large(message));
    }
    if pasted.namespace.is_empty() {
        NAMESPACE_DEFAULT.clone_into(&mut pasted.namespace);
    }
    let mut converted = convert_text(registry, &pasted).map_err(Status::bad_request)?;
    if converted.objects.len() > OBJECTS_MAX {
        let message = format!("the text has more than {OBJECTS_MAX} objects; use `kubectl apply`");
        return Err(Status::too_large(message));
    }
    converted.objects.sort_by_key(|placed| placed.object["kind"] != NAMESPACES.kind);
    Ok(converted)
}

/// The documents that aren't empty, each with its first line. They have the values that kubectl
/// would send.
fn documents(text: &str) -> Result<Vec<(u64, Value)>, String> {
    let options = pontoon_yaml::Options {
        is_yaml_1_1: true,
        documents_max: 2 * OBJECTS_MAX,
        text_bytes_max: 4 * TEXT_BYTES_MAX,
        ..pontoon_yaml::Options::default()
    };
    let documents = pontoon_yaml::documents(text, options).map_err(|error| error.to_string())?;
    Ok(documents.iter().map(|document| (document.line, document.to_json())).collect())
}

fn convert_text(registry: &ResourceRegistry, pasted: &Pasted) -> Result<Converted, String> {
    let text = pontoon_text::without_byte_order_mark(&pasted.text);
    let has_field = |name: &str| text.lines().any(|line| line.starts_with(name));
    // Compose accepts some files that are not quite YAML.
    if (has_field("services:") || has_field("include:")) && !has_field("kind:") {
        return compose(pasted);
    }
    let documents = documents(text)?;
    match documents.first() {
        None => return Err("the text is empty; paste a manifest or a Compose file".to_owned()),
        Some((_, first)) if first["kind"].is_null() && first["services"].is_object() => {
            return compose(pasted);
        }
        Some(_) => {}
    }
    let mut objects = Vec::new();
    for (line, document) in documents {
        for (item, object) in list_items(document) {
            let placed = place(registry, object, &pasted.namespace);
            objects.push(placed.map_err(|why| format!("line {line}: {item}{why}"))?);
        }
    }
    Ok(Converted { format: "manifest", objects, warnings: Vec::new() })
}

/// The objects of a document, each with the words that say where in it they are.
fn list_items(mut document: Value) -> Vec<(String, Value)> {
    let kind = document["kind"].as_str().and_then(|kind| kind.strip_suffix("List"));
    let kind = kind.filter(|_| document["items"].is_array());
    let Some(kind) = kind.map(str::to_owned) else { return vec![(String::new(), document)] };
    let items = document["items"].as_array_mut().map(std::mem::take).unwrap_or_default();
    let numbered = items.into_iter().enumerate().map(|(index, mut item)| {
        // The items of a `PodList` do not repeat their kind.
        if !kind.is_empty() && item.is_object() && item["kind"].is_null() {
            item["apiVersion"] = document["apiVersion"].clone();
            item["kind"] = json!(kind);
        }
        (format!("items[{index}]: "), item)
    });
    numbered.collect()
}

fn compose(pasted: &Pasted) -> Result<Converted, String> {
    let name = Some(pasted.project.as_str()).filter(|name| !name.is_empty());
    let stack = pontoon_compose::load_pasted(&pasted.text, &pasted.variables, name)
        .map_err(|e| e.to_string())?;
    let manifests = stack.manifests().map_err(|e| e.to_string())?;
    let (registry, mut objects) = (ResourceRegistry::default(), Vec::new());
    for mut object in manifests {
        object["metadata"]["namespace"] = json!(pasted.namespace);
        objects.push(place(&registry, object, &pasted.namespace)?);
    }
    Ok(Converted { format: "compose", objects, warnings: stack.notices })
}

/// Finds the path of an object, which gets the `namespace` if it needs one and has none.
fn place(
    registry: &ResourceRegistry,
    mut object: Value,
    namespace: &str,
) -> Result<PlacedObject, String> {
    let text = |pointer: &str| object.pointer(pointer)?.as_str().filter(|text| !text.is_empty());
    let (Some(version), Some(kind)) = (text("/apiVersion"), text("/kind")) else {
        return Err("an object needs `apiVersion` and `kind`, a Compose file `services`".to_owned());
    };
    let resource = registry.of_kind(version, kind).ok_or_else(|| {
        match registry.iter().find(|resource| resource.is_meant_by(version, kind)) {
            Some(served) => format!("{kind} is served in {}, not {version}", served.api_version()),
            None => format!("this cluster has no kind {kind:.100} in {version:.100}"),
        }
    })?;
    let name = text("/metadata/name").ok_or_else(|| format!("the {kind} needs `metadata.name`"))?;
    if let Some(why) = path_segment(name).first() {
        return Err(format!("the name of the {kind} {why}"));
    }
    let own = &object["metadata"]["namespace"];
    if !own.is_null() && !own.is_string() {
        return Err(format!("the namespace of the {kind} must be a string"));
    }
    let namespace = text("/metadata/namespace").unwrap_or(namespace).to_owned();
    let root = if resource.group.is_empty() { "api" } else { "apis" };
    let scope =
        if resource.namespaced { format!("/namespaces/{namespace}") } else { String::new() };
    let path = format!("/{root}/{version}{scope}/{}/{}", resource.plural, encode(name));
    if resource.namespaced {
        if let Some(why) = dns_label(&namespace).first() {
            return Err(format!("the namespace of the {kind} is invalid: {why}"));
        }
        object["metadata"]["namespace"] = json!(namespace);
    }
    // What `kubectl get` adds would make a server-side apply fail.
    if let Some(metadata) = object["metadata"].as_object_mut() {
        let of_server = ["creationTimestamp", "managedFields", "resourceVersion", "uid"];
        metadata.retain(|field, _| !of_server.contains(&field.as_str()));
    }
    Ok(PlacedObject { path, object })
}

#[cfg(test)]
mod tests;
