//! The changes that the dashboard's forms and buttons make. They address containers, variables and
//! keys by name, so they can be applied to any version of an object.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use pontoon_model::ingress_label::{self, LABEL_ROUTES};
use pontoon_model::patch;
use pontoon_model::resource::{CONFIG_MAPS, CRON_JOBS, Resource, SECRETS};
use pontoon_model::status::Status;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// The annotation of `kubectl rollout restart`.
const RESTARTED_AT: &str = "kubectl.kubernetes.io/restartedAt";

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase", deny_unknown_fields)]
pub(crate) enum Form {
    /// Sets a key of a ConfigMap or Secret to a text, or removes it.
    Key {
        name: String,
        value: Option<String>,
        #[serde(default)]
        is_new: bool,
    },
    /// Sets an environment variable, or removes it.
    Variable {
        container: String,
        name: String,
        value: Option<String>,
        /// Whether `$(NAME)` refers to another variable. Otherwise the container gets the value
        /// exactly as it is.
        #[serde(default)]
        has_references: bool,
    },
    /// The images by the names of their containers.
    Images(BTreeMap<String, String>),
    AddDomain {
        host: String,
        port: u16,
    },
    RemoveDomain {
        host: String,
    },
    /// The client chooses the time, so that repeating the request doesn't restart the pods again.
    Restart {
        at: Timestamp,
    },
    RollBack {
        replica_set: String,
        /// The pod template of that ReplicaSet, which the server reads.
        #[serde(skip)]
        template: Value,
    },
}

/// A container, with the fields that forms change.
#[derive(Deserialize, Serialize)]
struct Container {
    name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    image: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    env: Vec<Variable>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

#[derive(Deserialize, Serialize)]
struct Variable {
    name: String,
    /// `value` or `valueFrom`.
    #[serde(flatten)]
    source: Map<String, Value>,
}

impl Form {
    /// Whether changes by others can't conflict with this one, although they are in the same field.
    /// All domains share one annotation.
    pub(super) fn is_independent(&self, base: &Value, current: &Value) -> bool {
        let (Self::AddDomain { host, .. } | Self::RemoveDomain { host }) = self else {
            return false;
        };
        let of_host = |object| routes(object).filter(|route| is_for(route, host));
        of_host(base).eq(of_host(current))
    }

    /// The current version with this change. `base` is the version that the user has seen.
    pub(super) fn apply(
        &self,
        resource: &Resource,
        base: &Value,
        current: &Value,
    ) -> Result<Value, Status> {
        match self {
            Self::Key { name, is_new: true, .. } if base["data"].get(name).is_some() => {
                Err(Status::unprocessable(format!("the key {name} already exists")))
            }
            Self::Key { name, value, .. } => with_key(resource, current, name, value.as_deref()),
            Self::Variable { container, name, value, has_references } => {
                let value = value.as_deref();
                let value =
                    value.map(|it| if *has_references { it.to_owned() } else { escape(it) });
                with_container(resource, current, container, |it| it.set_variable(name, value))
            }
            Self::Images(images) => {
                images.iter().try_fold(current.clone(), |object, (name, image)| {
                    with_container(resource, &object, name, |it| it.image = Some(image.clone()))
                })
            }
            Self::AddDomain { host, port } => {
                with_route(current, &format!("{}:{port}", host.to_lowercase()))
            }
            Self::RemoveDomain { host } => with_routes(
                current,
                &Vec::from_iter(routes(current).filter(|it| !is_for(it, host))),
            ),
            Self::Restart { at } => {
                check_not_paused(current)?;
                let metadata = json!({"annotations": {RESTARTED_AT: at}});
                patched(current, &json!({"spec": {"template": {"metadata": metadata}}}))
            }
            Self::RollBack { template, .. } => {
                check_not_paused(current)?;
                let cleared = patched(current, &json!({"spec": {"template": null}}))?;
                patched(&cleared, &json!({"spec": {"template": template}}))
            }
        }
    }
}

fn patched(object: &Value, merge_patch: &Value) -> Result<Value, Status> {
    let mut object = object.clone();
    patch::merge(&mut object, merge_patch).map_err(|error| Status::internal(error.to_string()))?;
    Ok(object)
}

fn check_not_paused(workload: &Value) -> Result<(), Status> {
    match workload.pointer("/spec/paused") {
        Some(Value::Bool(true)) => Err(Status::unprocessable(
            "the Deployment is paused, so its pods wouldn't be replaced; remove `spec.paused` from \
             its YAML first",
        )),
        _ => Ok(()),
    }
}

fn with_key(
    resource: &Resource,
    object: &Value,
    name: &str,
    value: Option<&str>,
) -> Result<Value, Status> {
    if resource != SECRETS && resource != CONFIG_MAPS {
        return Err(Status::bad_request(format!("a {} has no keys", resource.kind)));
    }
    if value.is_none() && object["data"].get(name).is_none() {
        return Ok(object.clone());
    }
    let stored =
        value.map(|text| if resource == SECRETS { STANDARD.encode(text) } else { text.to_owned() });
    patched(object, &json!({"data": {name: stored}}))
}

fn with_container(
    resource: &Resource,
    workload: &Value,
    name: &str,
    change: impl FnOnce(&mut Container),
) -> Result<Value, Status> {
    let pointer = match resource == CRON_JOBS {
        true => "/spec/jobTemplate/spec/template/spec/containers",
        false => "/spec/template/spec/containers",
    };
    let mut workload = workload.clone();
    let containers = workload.pointer_mut(pointer).and_then(Value::as_array_mut);
    let stored = containers.into_iter().flatten().find(|container| container["name"] == name);
    let stored = stored.ok_or_else(|| {
        Status::unprocessable(format!("the {} no longer has a container {name}", resource.kind))
    })?;

    let mut container: Container = serde_json::from_value(stored.take())
        .map_err(|error| Status::internal(format!("read the container {name}: {error}")))?;
    change(&mut container);
    *stored = json!(container);
    Ok(workload)
}

impl Container {
    fn set_variable(&mut self, name: &str, value: Option<String>) {
        let Some(value) = value else {
            self.env.retain(|variable| variable.name != name);
            return;
        };
        // Kubernetes omits an empty value.
        let source =
            Map::from_iter((!value.is_empty()).then(|| ("value".to_owned(), value.into())));
        // If a name is repeated, the container gets the last value.
        match self.env.iter_mut().rfind(|variable| variable.name == name) {
            Some(variable) => variable.source = source,
            None => self.env.push(Variable { name: name.to_owned(), source }),
        }
    }
}

/// Keeps Kubernetes from expanding `$(NAME)` and `$$`. It leaves any other `$` alone.
fn escape(value: &str) -> String {
    let is_expanded = value.contains("$(") || value.contains("$$");
    if is_expanded { value.replace('$', "$$") } else { value.to_owned() }
}

fn routes(workload: &Value) -> impl Iterator<Item = &str> {
    let annotation = workload["metadata"]["annotations"][LABEL_ROUTES].as_str();
    annotation.into_iter().flat_map(|routes| routes.split(',')).map(str::trim)
}

fn is_for(route: &str, host: &str) -> bool {
    route.split(['/', ':']).next().is_some_and(|own| own.eq_ignore_ascii_case(host))
}

fn with_route(workload: &Value, route: &str) -> Result<Value, Status> {
    let mut all = Vec::from_iter(routes(workload));
    if !all.contains(&route) {
        all.push(route);
    }
    ingress_label::parse(&all.join(","))
        .map_err(|why| Status::unprocessable(format!("can't add the domain: {why}")))?;
    with_routes(workload, &all)
}

fn with_routes(workload: &Value, all: &[&str]) -> Result<Value, Status> {
    if routes(workload).eq(all.iter().copied()) {
        return Ok(workload.clone());
    }
    let annotation = (!all.is_empty()).then(|| all.join(","));
    patched(workload, &json!({"metadata": {"annotations": {LABEL_ROUTES: annotation}}}))
}
