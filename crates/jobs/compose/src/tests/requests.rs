//! The networks, services and builds that a project asks for.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde_json::{Value, json};

use super::{json_file, testdata};
use crate::files::tests::FilesInMemory;
use crate::subnets::NetworkDemand;
use crate::{App, BuildSource, ProjectOptions, load};

/// Loads the project `name`. Its directory also has the files that the recorded stacks read.
fn app(name: &str, text: &str) -> App {
    let files = FilesInMemory::new(&[
        ("/p/compose.yaml", text),
        ("/p/password.txt", "hunter\n"),
        ("/p/page.html", "<p>Hello</p>\n"),
    ]);
    let options = ProjectOptions {
        directory: PathBuf::from("/p"),
        name: Some(name.to_owned()),
        environment: [("SET".to_owned(), "1".to_owned())].into(),
        ..ProjectOptions::default()
    };
    load(&options, &files).unwrap()
}

/// A value without its empty fields, which clients may or may not send.
fn without_empty(value: &Value) -> Value {
    let is_empty = |value: &Value| match value {
        Value::Null | Value::Bool(false) => true,
        Value::Bool(true) => false,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.is_empty(),
    };
    match value {
        Value::Array(items) => items.iter().map(without_empty).collect(),
        Value::Object(members) => {
            let members = members.iter().map(|(name, value)| (name.clone(), without_empty(value)));
            members.filter(|(_, value)| !is_empty(value)).collect()
        }
        other => other.clone(),
    }
}

/// Requests by name, without what Docker's client looks up first: IDs, digests and platforms.
fn comparable(requests: Vec<Value>) -> BTreeMap<String, Value> {
    let comparable = |mut request: Value| {
        if let Some(task) = request.get_mut("TaskTemplate") {
            task["Placement"]["Platforms"].take();
            let container = &mut task["ContainerSpec"];
            container["Isolation"].take();
            container["Image"] = json!(container["Image"].as_str().unwrap().split('@').next());
            for (list, id) in [("Secrets", "SecretID"), ("Configs", "ConfigID")] {
                for file in container[list].as_array_mut().into_iter().flatten() {
                    file[id].take();
                }
            }
        }
        (request["Name"].to_string(), without_empty(&request))
    };
    requests.into_iter().map(comparable).collect()
}

#[test]
fn the_requests_are_those_of_dockers_client() {
    for name in ["shop", "blog"] {
        let text = std::fs::read_to_string(testdata(&format!("recorded/{name}.yaml"))).unwrap();
        let ours = app(name, &text).requests();
        let ours = [ours.networks, ours.secrets, ours.configs, ours.services].concat();

        let recorded = json_file(&format!("recorded/{name}_deploy.json"));
        let exchanges = recorded["requests"].as_array().unwrap().iter();
        let recorded = exchanges.map(|exchange| exchange["request"].clone()).collect();
        assert_eq!(comparable(ours), comparable(recorded), "{name}");
    }
}

#[test]
fn a_large_stack_gets_a_larger_subnet() {
    const NODES: u64 = 300;
    let small = "ipam: {config: [{subnet: 10.9.0.0/28}]}";
    for (deploy, network, subnet, is_short) in [
        ("replicas: 126", "", json!(null), false),
        ("replicas: 127", "", json!("0.0.0.0/23"), false),
        ("mode: global", "", json!("0.0.0.0/22"), false),
        ("replicas: 12", small, json!("10.9.0.0/28"), false),
        ("replicas: 13", small, json!("10.9.0.0/28"), true),
    ] {
        let services = format!("services: {{a: {{image: a, deploy: {{{deploy}}}}}}}");
        let app = app("p", &format!("{services}\nnetworks: {{default: {{{network}}}}}"));
        let demand = NetworkDemand::of(&app.services, &app.networks[0], NODES);
        let sized = demand.sized(&app.networks[0]);
        assert_eq!(json!(sized)["IPAM"]["Config"][0]["Subnet"], subnet, "{deploy}");
        assert_eq!(demand.shortage(&sized).is_some(), is_short, "{deploy}");
    }
}

#[test]
fn images_are_built_after_those_that_they_use() {
    let text = "services:
  app: {build: {context: app, args: [SET, UNSET], additional_contexts: {b: 'service:base'}}}
  base: {build: ., image: 'example.test/base:1'}";
    let builds = app("p", text).all_builds().unwrap();
    let images = Vec::from_iter(builds.iter().map(|build| &build.image));
    assert_eq!(images, ["example.test/base:1", "p-app"]);

    let build = &builds[1].build;
    assert_eq!(build.dockerfile.to_str(), Some("/p/app/Dockerfile"));
    assert_eq!(build.arguments, BTreeMap::from([("SET".to_owned(), "1".to_owned())]));
    assert_eq!(build.contexts["b"], BuildSource::Image("example.test/base:1".to_owned()));
}

#[test]
fn an_invalid_build_only_fails_when_it_is_built() {
    let app = app("p", "services:\n  web: {build: {ssh: [default]}}");
    let error = app.all_builds().unwrap_err().to_string();
    assert!(error.contains("compose.yaml:2: services.web.build.ssh: is unknown"), "{error}");
}
