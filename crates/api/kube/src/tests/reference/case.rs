//! An object, and the requests that are made with it.

use std::collections::BTreeMap;

use http::{Method, Request};
use pontoon_model::resource::{self, Resource};
use serde::Deserialize;
use serde_json::{Value, json};

use super::servers::Servers;
use crate::tests::cluster::{json_request, patch_request as patch};

const APPLY: &str = "application/apply-patch+yaml";
const MERGE: &str = "application/merge-patch+json";

/// Labels of Pod Security without their prefix; `null` removes one.
type Level = BTreeMap<String, Option<String>>;

/// In a namespace of its own, the object is applied in a dry run, created, written back as it was
/// read, labelled, annotated, and changed by the steps.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Case {
    object: Value,
    #[serde(default)]
    steps: Vec<Step>,
    /// Instead of all that, the object is created in a namespace with each of these levels.
    #[serde(default)]
    levels: Vec<Level>,
}

#[derive(Deserialize)]
struct Step {
    subresource: Option<String>,
    #[serde(flatten)]
    change: Change,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Change {
    Json(Value),
    Merge(Value),
    Strategic(Value),
    /// A server-side apply of these fields, with force.
    Apply(Value),
    /// Replaces the object with the stored one that has these fields, `null` included.
    Update(Value),
    /// Creates the object again with this name.
    Create(String),
    /// Changes the labels of the namespace.
    Level(Level),
}

impl Case {
    pub(super) fn resource(&self) -> &'static Resource {
        let is_of_object = |resource: &&Resource| {
            self.object["kind"] == resource.kind
                && self.object["apiVersion"] == resource.api_version()
        };
        resource::ALL.iter().copied().find(is_of_object).unwrap()
    }

    fn name(&self) -> &str {
        self.object["metadata"]["name"].as_str().unwrap()
    }

    fn collection(&self, namespace: &str) -> String {
        let resource = self.resource();
        let root = if resource.group.is_empty() { "api" } else { "apis" };
        let namespace = self.object["metadata"]["namespace"].as_str().unwrap_or(namespace);
        let scope = resource.namespaced.then(|| format!("/namespaces/{namespace}"));
        let (version, scope) = (resource.api_version(), scope.unwrap_or_default());
        format!("/{root}/{version}{scope}/{}", resource.plural)
    }

    pub(super) async fn run(&self, servers: &mut Servers, number: usize) {
        let what = format!("{}/{}", self.resource().kind, self.name());
        for (index, level) in self.levels.iter().enumerate() {
            let namespace = format!("case-{number}-{index}");
            servers.create_namespace(&namespace, &labels(level)).await;
            let create = json_request(Method::POST, &self.collection(&namespace), &self.object);
            let responses = servers.send_same(create).await;
            servers.compare(&format!("{what} in {}", json!(level)), &responses);
        }
        if !self.levels.is_empty() {
            return;
        }
        let namespace = format!("case-{number}");
        servers.create_namespace(&namespace, &json!({})).await;
        let collection = self.collection(&namespace);
        let path = format!("{collection}/{}?dryRun=All&fieldManager=first", self.name());
        let responses = servers.send_same(patch(&path, APPLY, &self.object)).await;
        servers.compare(&format!("{what} apply"), &responses);
        let responses = servers.send_same(json_request(Method::POST, &collection, &self.object));
        let responses = responses.await;
        if !servers.compare(&format!("{what} create"), &responses) {
            return;
        }
        for (name, change) in [
            ("update", Change::Update(json!({}))),
            ("label", Change::Merge(json!({"metadata": {"labels": {"added": "a"}}}))),
            ("annotate", Change::Strategic(json!({"metadata": {"annotations": {"added": "a"}}}))),
        ] {
            let step = Step { subresource: None, change };
            self.take(&step, servers, &namespace, &format!("{what} {name}")).await;
        }
        for (step, number) in self.steps.iter().zip(1..) {
            self.take(step, servers, &namespace, &format!("{what} step {number}")).await;
        }
    }

    async fn take(&self, step: &Step, servers: &mut Servers, namespace: &str, what: &str) {
        let collection = self.collection(namespace);
        let object = format!("{collection}/{}", self.name());
        let subresource = step.subresource.as_ref().map(|name| format!("/{name}"));
        let path = format!("{object}{}?fieldManager=step", subresource.unwrap_or_default());
        let same = |request: Request<String>| [request.clone(), request];
        let requests = match &step.change {
            Change::Json(body) => same(patch(&path, "application/json-patch+json", body)),
            Change::Merge(body) => same(patch(&path, MERGE, body)),
            Change::Strategic(body) => {
                same(patch(&path, "application/strategic-merge-patch+json", body))
            }
            Change::Apply(fields) => {
                let (version, kind) = (&self.object["apiVersion"], &self.object["kind"]);
                let metadata = json!({"name": self.name()});
                let head = json!({"apiVersion": version, "kind": kind, "metadata": metadata});
                same(patch(&format!("{path}&force=true"), APPLY, &with_fields(head, fields)))
            }
            Change::Update(fields) => {
                let read = Request::get(object).body(String::new()).unwrap();
                let stored = servers.send_same(read).await;
                stored.map(|one| json_request(Method::PUT, &path, &with_fields(one.json(), fields)))
            }
            Change::Create(name) => {
                let copy = with_fields(self.object.clone(), &json!({"metadata": {"name": name}}));
                same(json_request(Method::POST, &collection, &copy))
            }
            Change::Level(level) => {
                let body = json!({"metadata": {"labels": labels(level)}});
                same(patch(&format!("/api/v1/namespaces/{namespace}"), MERGE, &body))
            }
        };
        let responses = servers.send(requests).await;
        servers.compare(what, &responses);
        if matches!(step.change, Change::Level(_)) {
            servers.wait_for_level(namespace).await;
        }
    }
}

fn labels(level: &Level) -> Value {
    let label = |(mode, value)| (format!("pod-security.kubernetes.io/{mode}"), json!(value));
    level.iter().map(label).collect()
}

pub(super) fn with_fields(mut object: Value, fields: &Value) -> Value {
    let (Some(_), Some(members)) = (object.as_object(), fields.as_object()) else {
        return fields.clone();
    };
    for (name, value) in members {
        object[name] = with_fields(object[name].take(), value);
    }
    object
}
