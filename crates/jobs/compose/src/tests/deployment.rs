//! The requests that deploy a stack, beside those of `docker stack deploy`.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use http::Method;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::mock_engine::{EngineChange, MockEngine};
use super::{json_file, stack_in, testdata, without_empty};
use crate::objects::STACK_LABEL;
use crate::{ComposeError, DeployOptions, DockerEngine, StackEvent, deploy, remove};

const OPTIONS: DeployOptions =
    DeployOptions { removes_orphans: false, waits: true, timeout: Duration::from_secs(60) };

/// Writes the files of the recorded stacks.
fn write_files(directory: &Path) {
    for name in ["shop.yaml", "blog.yaml"] {
        std::fs::copy(testdata("recorded").join(name), directory.join(name)).unwrap();
    }
    std::fs::write(directory.join("password.txt"), "hunter\n").unwrap();
    std::fs::write(directory.join("page.html"), "<p>Hello</p>\n").unwrap();
}

/// An engine whose registry has the image of the recorded stacks.
fn engine() -> MockEngine {
    let digest = "sha256:585488054c1b01720985c94854bcde81d4a14b4af11b5ac50752d27f3e1c85e5";
    MockEngine::new(&json!({"/distribution/registry.example:5000/bb:1/json": {
        "Descriptor": {"digest": digest},
        "Platforms": [{"architecture": "amd64", "os": "linux"}],
    }}))
}

async fn run(engine: &DockerEngine, directory: &Path, name: &str) -> Vec<StackEvent> {
    let (result, events) = try_run(engine, directory, name).await;
    result.unwrap();
    events
}

async fn try_run(
    engine: &DockerEngine,
    directory: &Path,
    name: &str,
) -> (Result<(), ComposeError>, Vec<StackEvent>) {
    let events = Mutex::new(Vec::new());
    let report = |event| events.lock().push(event);
    let result = deploy(engine, &stack_in(directory, name), OPTIONS, &report).await;
    (result, events.into_inner())
}

/// Requests by path and name, without what depends on the engine: the ids of secrets and configs.
fn comparable(requests: impl Iterator<Item = (String, Value)>) -> BTreeMap<String, Value> {
    let comparable = |(path, mut request): (String, Value)| {
        for (list, member) in [("Secrets", "SecretID"), ("Configs", "ConfigID")] {
            let files = request.pointer_mut(&format!("/TaskTemplate/ContainerSpec/{list}"));
            for file in files.and_then(Value::as_array_mut).into_iter().flatten() {
                assert!(file[member].as_str().is_some_and(|id| !id.is_empty()), "{file}");
                file[member] = json!("");
            }
        }
        if let Some(isolation) = request.pointer_mut("/TaskTemplate/ContainerSpec/Isolation") {
            assert_eq!(isolation.take(), "default");
        }
        (format!("{path} {}", request["Name"]), without_empty(&request))
    };
    requests.map(comparable).collect()
}

#[tokio::test]
async fn the_requests_are_those_of_dockers_client() {
    let directory = tempfile::tempdir().unwrap();
    write_files(directory.path());
    for name in ["shop", "blog"] {
        let mock = engine();
        let engine = mock.start(directory.path(), &format!("{name}.sock")).await;
        run(&engine, directory.path(), name).await;
        let ours = mock.take_changes().into_iter().map(|(_, path, body)| (path, body));
        let recorded = json_file(&format!("recorded/{name}_deploy.json"));
        let recorded = recorded["requests"].as_array().unwrap().iter().map(|exchange| {
            (exchange["path"].as_str().unwrap().to_owned(), exchange["request"].clone())
        });
        assert_eq!(comparable(ours), comparable(recorded), "{name}");
    }
}

#[tokio::test]
async fn a_stack_is_updated_and_removed() {
    let directory = tempfile::tempdir().unwrap();
    write_files(directory.path());
    let mock = engine();
    let engine = mock.start(directory.path(), "docker.sock").await;
    run(&engine, directory.path(), "blog").await;
    mock.take_changes();
    let file = directory.path().join("blog.yaml");
    let text = "services: {db: {image: 'registry.example:5000/bb:1'}}";
    std::fs::write(&file, text).unwrap();
    let events = run(&engine, directory.path(), "blog").await;
    let paths = |changes: Vec<EngineChange>| -> Vec<String> {
        changes.into_iter().map(|(method, path, _)| format!("{method} {path}")).collect()
    };
    assert_eq!(paths(mock.take_changes()), ["POST /services/blog_db/update"]);
    let orphan =
        "the service blog_app is not in the Compose files; remove it with --remove-orphans";
    assert!(events.contains(&StackEvent::Notice(orphan.to_owned())), "{events:?}");
    remove(&engine, "blog", &|_| {}).await.unwrap();
    let deleted = ["services/blog_app", "services/blog_db", "networks/blog_default"];
    let expected = deleted.map(|path| format!("{} /{path}", Method::DELETE));
    assert_eq!(paths(mock.take_changes()), expected);
    // As with Docker, scripts can remove what is not there.
    remove(&engine, "blog", &|_| {}).await.unwrap();
    assert!(mock.take_changes().is_empty());
}

#[tokio::test]
async fn networks_are_used_as_they_are_or_not_at_all() {
    let directory = tempfile::tempdir().unwrap();
    let mock = engine();
    let engine = mock.start(directory.path(), "docker.sock").await;
    let write = |name: &str, network: &str| {
        let text = format!("services: {{a: {{image: a}}}}\nnetworks: {{default: {{{network}}}}}");
        std::fs::write(directory.path().join(format!("{name}.yaml")), text).unwrap();
    };
    write("one", "external: true, name: public");
    let error = try_run(&engine, directory.path(), "one").await.0.unwrap_err().to_string();
    let why =
        "one.yaml:2: networks.default: the network public is marked as external, but was not found";
    assert!(error.contains(why), "{error}");
    assert!(mock.take_changes().is_empty());
    let is_notice = |event: &StackEvent| matches!(event, StackEvent::Notice(_));
    for (network, is_same) in [
        ("ipam: {config: [{subnet: 10.9.0.1/24}]}", true),
        ("ipam: {config: [{subnet: 10.9.0.0/24}]}", true),
        ("ipam: {config: [{subnet: 10.8.0.0/24}]}", false),
        ("internal: true", false),
    ] {
        write("one", network);
        let events = run(&engine, directory.path(), "one").await;
        assert_eq!(!events.iter().any(is_notice), is_same, "{network}: {events:?}");
    }
    write("two", "name: one_default");
    let error = try_run(&engine, directory.path(), "two").await.0.unwrap_err().to_string();
    assert!(error.contains("one_default already exists"), "{error}");
}

#[tokio::test]
async fn a_large_stack_gets_a_larger_subnet() {
    let directory = tempfile::tempdir().unwrap();
    let mock = MockEngine::new(&json!({"/nodes": vec![json!({}); 300]}));
    let engine = mock.start(directory.path(), "docker.sock").await;
    let small = "ipam: {config: [{subnet: 10.9.0.0/28}]}";
    for (name, deploy, network, subnet, notice) in [
        ("a", "replicas: 126", "", json!(null), None),
        ("b", "replicas: 127", "", json!("0.0.0.0/23"), None),
        ("c", "mode: global", "", json!("0.0.0.0/22"), None),
        ("d", "replicas: 13", small, json!("10.9.0.0/28"), Some("has 13 addresses")),
        ("b", "replicas: 600", "", json!(null), Some("b.yaml:2: networks.default: 0.0.0.0/23 has")),
    ] {
        let text = format!(
            "services: {{a: {{image: a, deploy: {{{deploy}}}}}}}\nnetworks: {{default: {{{network}}}}}"
        );
        std::fs::write(directory.path().join(format!("{name}.yaml")), text).unwrap();
        let events = format!("{:?}", run(&engine, directory.path(), name).await);
        assert_eq!(mock.take_changes()[0].2["IPAM"]["Config"][0]["Subnet"], subnet, "{deploy}");
        assert_eq!(events.contains("addresses"), notice.is_some(), "{events}");
        assert!(events.contains(notice.unwrap_or_default()), "{events}");
    }
}

#[tokio::test]
async fn directories_are_created_only_on_a_single_node() {
    let directory = tempfile::tempdir().unwrap();
    let text = "services: {a: {image: a, volumes: ['./data/db:/db', './p.yaml:/file']}}";
    std::fs::write(directory.path().join("p.yaml"), text).unwrap();
    for nodes in [2, 1] {
        let mock = MockEngine::new(&json!({"/nodes": vec![json!({}); nodes]}));
        let engine = mock.start(directory.path(), &format!("{nodes}.sock")).await;
        run(&engine, directory.path(), "p").await;
        assert_eq!(directory.path().join("data/db").is_dir(), nodes == 1);
    }
}

#[tokio::test]
async fn missing_images_are_built_after_those_that_they_use() {
    let directory = tempfile::tempdir().unwrap();
    let mock = MockEngine::new(&json!({"/images/p-loaded/json": {}}));
    let engine = mock.start(directory.path(), "docker.sock").await;
    let text = "services:
  app: {build: {context: app, args: [SET, UNSET], additional_contexts: {b: 'service:base'}}}
  base: {build: ., image: 'example.test/base:1'}
  loaded: {build: {ssh: [default]}}
  private: {build: ., image: example.test/private}";
    let files = crate::files::tests::FilesInMemory::new(&[("/p/compose.yaml", text)]);
    let environment = [("SET".to_owned(), "1".to_owned())].into();
    let options =
        crate::ProjectOptions { directory: "/p".into(), environment, ..Default::default() };
    let stack = crate::load(&options, &files).unwrap();

    let builds = stack.builds(&engine, false).await.unwrap();
    assert_eq!(
        builds.iter().map(|one| &one.image).collect::<Vec<_>>(),
        ["example.test/base:1", "p-app"]
    );
    let app = &builds[1].build;
    assert_eq!(
        (app.dockerfile.to_str(), &app.arguments),
        (Some("/p/app/Dockerfile"), &options.environment)
    );
    assert_eq!(app.contexts["b"], crate::BuildSource::Image("example.test/base:1".to_owned()));

    let error = stack.builds(&engine, true).await.unwrap_err().to_string();
    assert!(error.contains("compose.yaml:4: services.loaded.build.ssh: is unknown"), "{error}");
}

#[tokio::test]
async fn secrets_and_configs_of_others_are_not_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let mock = engine();
    let engine = mock.start(directory.path(), "docker.sock").await;
    for (kind, labels) in [("secret", json!({})), ("config", json!({STACK_LABEL: "other"}))] {
        let name = format!("shared-{kind}");
        let existing = json!({"Name": name, "Labels": labels, "Data": "b2xk"});
        engine.post(&format!("/{kind}s/create"), &existing).await.unwrap();
        mock.take_changes();
        let text = format!(
            "services: {{a: {{image: a}}}}\n{kind}s: {{x: {{name: {name}, content: new}}}}"
        );
        std::fs::write(directory.path().join("p.yaml"), text).unwrap();
        let error = try_run(&engine, directory.path(), "p").await.0.unwrap_err().to_string();
        assert!(error.contains(&format!("{name} already exists")), "{error}");
        let is_changed = |(_, path, _): &EngineChange| path.starts_with(&format!("/{kind}s/"));
        assert!(!mock.take_changes().iter().any(is_changed));
    }
}

#[tokio::test]
async fn images_stay_while_their_registry_does_not_answer() {
    let directory = tempfile::tempdir().unwrap();
    let mock = engine();
    let engine = mock.start(directory.path(), "docker.sock").await;
    std::fs::write(directory.path().join("p.yaml"), "services: {a: {image: 'x/a:1'}}").unwrap();
    let (image, platforms) = ("x/a:1@sha256:0", json!([{"Architecture": "", "OS": "linux"}]));
    let service = json!({
        "Name": "p_a",
        "Labels": {"com.docker.stack.image": "x/a:1"},
        "TaskTemplate": {"ContainerSpec": {"Image": image}, "Placement": {"Platforms": platforms}},
    });
    engine.post("/services/create", &service).await.unwrap();
    let events = run(&engine, directory.path(), "p").await;
    let notice = "x/a:1 keeps its previous digest: not found";
    assert!(events.contains(&StackEvent::Notice(notice.to_owned())), "{events:?}");
    let (_, _, updated) = mock.take_changes().pop().unwrap();
    assert_eq!(updated["TaskTemplate"]["ContainerSpec"]["Image"], image);
    assert_eq!(updated["TaskTemplate"]["Placement"]["Platforms"], platforms);
}
