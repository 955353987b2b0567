//! The Ingress of `pontoon run --host`. It has the application's name, and its Deployment as owner.

use std::collections::BTreeMap;

use anyhow::anyhow;
use http::Method;
use pontoon_http::percent::encode;
use pontoon_model::ingress_problem::{self, ProblemKind};
use pontoon_model::names::INGRESS_CLASS;
use serde_json::{Value, json};

use crate::cli::RunOptions;
use crate::client::{DaemonClient, already_exists, is_not_found};
use crate::output::note;

fn collection(namespace: &str) -> String {
    format!("/apis/networking.k8s.io/v1/namespaces/{}/ingresses", encode(namespace))
}

/// Creates the Ingress that leads the hosts to a port of the application's Service.
pub(super) async fn create(
    client: &DaemonClient,
    options: &RunOptions,
    port: u16,
    deployment: &Value,
) -> anyhow::Result<Value> {
    let (name, namespace) = (&options.name, &options.namespace);
    let created = client.post(&collection(namespace), &manifest(options, port, deployment)).await;
    created.map_err(|error| match already_exists(&error) {
        true => anyhow!(
            "{name} was not started: an Ingress has this name. Choose a different name, or \
             remove the Ingress with `kubectl delete ingress {name} -n {namespace}`"
        ),
        false => error.context(format!("{name} was not started")),
    })
}

/// The Ingress as it is now.
pub(super) async fn get(client: &DaemonClient, options: &RunOptions) -> anyhow::Result<Value> {
    client.get(&format!("{}/{}", collection(&options.namespace), options.name)).await
}

/// The first problems that the controller has written into an Ingress.
pub(super) struct IngressProblems {
    /// Holds on all nodes, as when another application has the host.
    pub of_routes: Option<String>,
    /// Other nodes may serve the site in spite of it.
    pub of_node: Option<String>,
}

pub(super) fn problems(ingress: &Value) -> IngressProblems {
    let annotations = ingress["metadata"]["annotations"].clone();
    let annotations: BTreeMap<String, String> =
        serde_json::from_value(annotations).unwrap_or_default();
    let all = ingress_problem::read(&annotations);

    // The problem of an older leader may be that of one node, so it must not fail the command.
    let may_be_of_node = |kind| matches!(kind, ProblemKind::NodeUnavailable | ProblemKind::Unknown);
    let first = |is_of_node: bool| {
        let found = all.iter().find(|problem| may_be_of_node(problem.kind) == is_of_node);
        found.map(|problem| problem.text.to_owned())
    };
    IngressProblems { of_routes: first(false), of_node: first(true) }
}

/// Removes the Ingress of an application, but no other with its name. Returns whether it had one.
pub(super) async fn remove(
    client: &DaemonClient,
    namespace: &str,
    name: &str,
) -> anyhow::Result<bool> {
    let path = format!("{}/{}", collection(namespace), encode(name));
    let removal = async {
        let ingress = client.get(&path).await?;
        let owner = &ingress["metadata"]["ownerReferences"][0];
        let is_own = owner["kind"] == "Deployment" && owner["name"] == name;
        if is_own {
            client.call(Method::DELETE, &path, None).await?;
        } else {
            note(&format!(
                "the Ingress {name} was kept because `pontoon run` did not create it. To remove \
                 it, run `kubectl delete ingress {name} --namespace {namespace}`"
            ));
        }
        anyhow::Ok(is_own)
    };
    match removal.await {
        Err(error) if is_not_found(&error) => Ok(false),
        result => result.map_err(|error| error.context(format!("remove the ingress {name}"))),
    }
}

/// The hosts of the options, each once.
fn hosts(options: &RunOptions) -> Vec<&String> {
    let all = options.host.iter().enumerate();
    all.filter(|(index, host)| !options.host[..*index].contains(host)).map(|one| one.1).collect()
}

/// Where the application is reached.
pub(super) fn urls(options: &RunOptions) -> Vec<String> {
    hosts(options).into_iter().map(|host| format!("https://{host}")).collect()
}

fn manifest(options: &RunOptions, port: u16, deployment: &Value) -> Value {
    let (name, hosts) = (&options.name, hosts(options));
    let backend = json!({ "service": { "name": name, "port": { "number": port } } });
    let paths = json!([{ "path": "/", "pathType": "Prefix", "backend": backend }]);
    let rules: Vec<Value> =
        hosts.iter().map(|host| json!({ "host": host, "http": { "paths": paths } })).collect();
    let owner = json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "name": name,
        "uid": deployment["metadata"]["uid"],
    });
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "Ingress",
        "metadata": { "name": name, "labels": { "app": name }, "ownerReferences": [owner] },
        "spec": { "ingressClassName": INGRESS_CLASS, "rules": rules, "tls": [{ "hosts": hosts }] },
    })
}
