//! A CustomResourceDefinition, and requests for it and its objects. Their answers must be the same
//! to the word.

use std::time::Instant;

use http::{Method, Request};
use serde::Deserialize;
use serde_json::{Value, json};

use super::answer::Answer;
use super::case::with_fields;
use super::servers::{CACHE_TIMEOUT, POLL_PAUSE, Servers};
use crate::content::{APPLY, JSON_PATCH, STRATEGIC_PATCH};
use crate::tests::cluster::{DEFINITIONS, json_request};

const JSON: &str = "application/json";

/// Defines `widgets` of the kind `Widget` in the group `NAME.example.com`, with the version `v1`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Scenario {
    name: String,
    /// The schema of the objects' `spec`.
    schema: Option<Value>,
    /// Fields that are added to the version, or replace its own.
    version: Option<Value>,
    /// The same for the definition's `spec`.
    spec: Option<Value>,
    #[serde(default)]
    steps: Vec<Step>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Step {
    /// A verb and a path, such as `merge v1/a/status`. The path is `definition`, or begins with a
    /// version for the objects, or with a slash. `GROUP` stands for the group.
    #[serde(rename = "do")]
    request: String,
    /// The body. An object to create or apply gets its kind, and the name `a` unless it has one.
    with: Option<Value>,
    /// The body as it is sent.
    text: Option<String>,
    /// Only the part at this JSON pointer is compared.
    #[serde(default)]
    at: String,
    /// The request, which changes nothing, is repeated until kube-apiserver's caches have followed.
    #[serde(default)]
    eventually: bool,
}

/// Creates all definitions first: kube-apiserver delays the first objects of a new one.
pub(super) async fn run(scenarios: &[Scenario], servers: &mut Servers) {
    let mut defined = Vec::new();
    for scenario in scenarios {
        if scenario.define(servers).await {
            defined.push(scenario);
        }
    }
    for scenario in defined.into_iter().filter(|scenario| !scenario.steps.is_empty()) {
        scenario.establish(servers).await;
        for (step, number) in scenario.steps.iter().zip(1..) {
            let what = format!("{} step {number} ({})", scenario.name, step.request);
            scenario.take(step, servers, &what).await;
        }
    }
}

impl Scenario {
    fn group(&self) -> String {
        format!("{}.example.com", self.name)
    }

    fn definition_name(&self) -> String {
        format!("widgets.{}", self.group())
    }

    /// Returns whether both servers have accepted the definition.
    async fn define(&self, servers: &mut Servers) -> bool {
        let with = |base: Value, fields: &Option<Value>| match fields {
            Some(fields) => with_fields(base, fields),
            None => base,
        };
        let of_spec = self.schema.clone().unwrap_or_else(|| json!({"type": "object"}));
        let schema =
            json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": of_spec}}});
        let version = json!({"name": "v1", "served": true, "storage": true, "schema": schema});
        let spec = json!({
            "group": self.group(), "scope": "Namespaced",
            "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [with(version, &self.version)],
        });
        let metadata = json!({"name": self.definition_name()});
        let definition = json!({"metadata": metadata, "spec": with(spec, &self.spec)});
        let [theirs, ours] =
            servers.send_same(json_request(Method::POST, DEFINITIONS, &definition)).await;
        let lines = Answer::exact(&theirs, "").differences(&Answer::exact(&ours, ""));
        servers.note(&format!("{} definition", self.name), &lines, [&theirs, &ours]);
        if theirs.code != 201 && !self.steps.is_empty() {
            servers.differences.push(format!("{} cannot run: {}", self.name, theirs.text()));
        }
        theirs.code == 201 && ours.code == 201
    }

    async fn establish(&self, servers: &mut Servers) {
        servers.ours.objects.establish(&self.definition_name()).await.unwrap();
        let deadline = Instant::now() + CACHE_TIMEOUT;
        loop {
            let request = Request::get(format!("/apis/{}", self.group())).body(String::new());
            let [theirs, _] = servers.send_same(request.unwrap()).await;
            if theirs.code == 200 {
                return;
            }
            assert!(Instant::now() < deadline, "{}: {}", self.name, theirs.text());
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }

    async fn take(&self, step: &Step, servers: &mut Servers, what: &str) {
        let deadline = Instant::now() + CACHE_TIMEOUT;
        loop {
            let requests = self.requests(step, servers).await;
            let [theirs, ours] = servers.send(requests).await;
            let lines =
                Answer::exact(&theirs, &step.at).differences(&Answer::exact(&ours, &step.at));
            if lines.is_empty() || !step.eventually || Instant::now() > deadline {
                return servers.note(what, &lines, [&theirs, &ours]);
            }
            tokio::time::sleep(POLL_PAUSE * 10).await;
        }
    }

    async fn requests(&self, step: &Step, servers: &mut Servers) -> [Request<String>; 2] {
        let (verb, target) = step.request.split_once(' ').unwrap();
        let (target, query) = target.split_once('?').unwrap_or((target, ""));
        let path = self.path(target);
        let (method, content_type) = method_and_type(verb);
        let request = |body: String| {
            let uri = format!("{path}?{query}&fieldManager=test");
            let header = if method == Method::GET { "accept" } else { "content-type" };
            let request = Request::builder().method(&method).uri(uri).header(header, content_type);
            request.body(body.replace("GROUP", &self.group())).unwrap()
        };
        let fields = step.with.clone().unwrap_or_else(|| json!({}));
        let body = match (verb, &step.text) {
            (_, Some(text)) => text.clone(),
            ("update", None) => {
                let stored = servers.send_same(Request::get(&path).body(String::new()).unwrap());
                return stored
                    .await
                    .map(|one| request(with_fields(one.json(), &fields).to_string()));
            }
            ("create" | "apply" | "put", None) => {
                let version = format!("GROUP/{}", target.split('/').next().unwrap());
                let head =
                    json!({"apiVersion": version, "kind": "Widget", "metadata": {"name": "a"}});
                with_fields(head, &fields).to_string()
            }
            _ => step.with.as_ref().map(Value::to_string).unwrap_or_default(),
        };
        [request(body.clone()), request(body)]
    }

    fn path(&self, target: &str) -> String {
        if target.starts_with('/') {
            return target.replace("GROUP", &self.group());
        }
        let (version, rest) = target.split_at(target.find('/').unwrap_or(target.len()));
        if version == "definition" {
            return format!("{DEFINITIONS}/{}{rest}", self.definition_name());
        }
        let is_global = self.spec.as_ref().is_some_and(|spec| spec["scope"] == "Cluster");
        let scope = if is_global { "" } else { "/namespaces/default" };
        format!("/apis/{}/{version}{scope}/widgets{rest}", self.group())
    }
}

/// The method of a step's verb, with the type of the body or, for reads, of the response. `update`
/// writes the stored object back with the step's fields; `put` sends only these.
fn method_and_type(verb: &str) -> (Method, &'static str) {
    match verb {
        "get" => (Method::GET, JSON),
        "table" => (Method::GET, "application/json;as=Table;v=v1;g=meta.k8s.io"),
        "metadata" => (Method::GET, "application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io"),
        "create" => (Method::POST, JSON),
        "protobuf" => (Method::POST, "application/vnd.kubernetes.protobuf"),
        "update" | "put" => (Method::PUT, JSON),
        "merge" => (Method::PATCH, "application/merge-patch+json"),
        "json" => (Method::PATCH, JSON_PATCH),
        "strategic" => (Method::PATCH, STRATEGIC_PATCH),
        "apply" => (Method::PATCH, APPLY),
        "delete" => (Method::DELETE, JSON),
        other => panic!("there is no verb {other}"),
    }
}
