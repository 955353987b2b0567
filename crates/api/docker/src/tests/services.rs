//! Tests of `docker service`, without controllers: the objects are written, and no pods start.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{Method, StatusCode};
use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_model::names::LABEL_DOCKER_CONTAINER;
use pontoon_model::resource::{CONFIG_MAPS, DEPLOYMENTS, PODS, SECRETS, SERVICES};
use serde_json::{Value, json};

use super::fake_host::{FakeNode, manager};
use super::recorded::{RecordedExchange, assert_like, recorded};

/// Creates an object, and returns its id.
pub(super) async fn create(node: &FakeNode, kind: &str, body: &Value) -> String {
    let (status, answer) = node.send(Method::POST, &format!("/{kind}/create"), body).await;
    assert_eq!(status, StatusCode::CREATED, "{body}: {answer}");
    let id = answer.get("ID").or_else(|| answer.get("Id"));
    id.and_then(Value::as_str).unwrap().to_owned()
}

/// The specification of a small service.
pub(super) fn spec(name: &str, replicas: u64) -> Value {
    json!({
        "Name": name,
        "TaskTemplate": {"ContainerSpec": {"Image": "app:1"}},
        "Mode": {"Replicated": {"Replicas": replicas}},
    })
}

/// Updates a service as the command line does it: it changes the specification that it reads.
async fn update(node: &FakeNode, name: &str, change: impl Fn(&mut Value)) -> (StatusCode, Value) {
    let shown = node.get(&format!("/services/{name}")).await;
    let mut spec = shown["Spec"].clone();
    change(&mut spec);
    let target = format!("/services/{name}/update?version={}", shown["Version"]["Index"]);
    node.send(Method::POST, &target, &spec).await
}

/// A specification without its empty fields: dockerd returns them only if the client has sent them.
fn without_empty(name: &str, value: &Value) -> Value {
    let nothing = [Value::Null, json!(false), json!({})];
    match value {
        Value::Object(members) => members
            .iter()
            .map(|(member, value)| (member.clone(), without_empty(member, value)))
            .filter(|(_, value)| name == "Mode" || !nothing.contains(value))
            .collect(),
        Value::Array(items) => {
            let mut items: Vec<Value> = items.iter().map(|item| without_empty("", item)).collect();
            // Variables that are removed come last here.
            if name == "Env" {
                items.sort_by_key(Value::to_string);
            }
            Value::Array(items)
        }
        other => other.clone(),
    }
}

#[tokio::test]
async fn recorded_services_are_read_back_as_dockerd_does() {
    let node = manager().await;
    let recorded = recorded("service_specs");
    let mut text = json!([recorded.request, recorded.response]).to_string();
    let mut name_id = |kind: &str, name: &str, id: &str| {
        text = text.replace(&format!("\"{kind}_{name}\""), &format!("\"{id}\""));
    };
    for name in ["back", "front", "shop_back", "shop_front", "blog_default"] {
        let body = json!({"Name": name, "Driver": "overlay"});
        name_id("NETWORK", name, &create(&node, "networks", &body).await);
    }
    for name in ["password", "page", "shop_password", "shop_page"] {
        let body = json!({"Name": name, "Data": "aGk="});
        name_id("SECRET", name, &create(&node, "secrets", &body).await);
        name_id("CONFIG", name, &create(&node, "configs", &body).await);
    }
    let pairs: [Vec<Value>; 2] = serde_json::from_str(&text).unwrap();
    assert!(!pairs[0].is_empty());
    for (request, expected) in pairs[0].iter().zip(&pairs[1]) {
        create(&node, "services", request).await;
        let name = request["Name"].as_str().unwrap();
        let shown = node.get(&format!("/services/{name}")).await;
        assert_eq!(without_empty("", &shown["Spec"]), without_empty("", expected), "{name}");
        // The client may send the same again, as `docker stack deploy` does.
        let target = format!("/services/{name}/update?version={}", shown["Version"]["Index"]);
        assert_eq!(node.send(Method::POST, &target, request).await.0, StatusCode::OK);
        let again = node.get(&format!("/services/{name}")).await;
        assert!(again["Version"]["Index"].as_u64() > shown["Version"]["Index"].as_u64(), "{name}");
        assert_eq!((&again["Spec"], again.get("PreviousSpec")), (&shown["Spec"], None), "{name}");
    }
}

#[tokio::test]
async fn a_service_has_the_form_of_dockerd() {
    let node = manager().await;
    let front = create(&node, "networks", &json!({"Name": "front", "Driver": "overlay"})).await;
    let mut service = recorded("services").response[0]["Spec"].clone();
    service["TaskTemplate"]["Networks"][0]["Target"] = json!(front);
    create(&node, "services", &service).await;
    let shown = node.get("/services?status=true").await;
    assert_like(&recorded("services").response, &shown, &[]);
    let addresses = shown[0]["Endpoint"]["VirtualIPs"].as_array().unwrap();
    assert_eq!((addresses.len(), &addresses[1]["NetworkID"]), (2, &json!(front)));
    assert_eq!(shown[0]["ServiceStatus"]["DesiredTasks"], 1);
    let with_defaults = node.get("/services/s2?insertDefaults=true").await;
    assert_eq!(with_defaults["Spec"]["UpdateConfig"]["FailureAction"], "pause");
    assert_eq!(shown[0]["Spec"].get("UpdateConfig"), None);
}

#[tokio::test]
async fn services_are_found_by_id_name_prefix_and_filters() {
    let node = manager().await;
    let mut labelled = spec("web", 2);
    labelled["Labels"] = json!({"tier": "front", "free text": "a b"});
    let id = create(&node, "services", &labelled).await;
    let mut global = spec("Agent_1", 1);
    global["Mode"] = json!({"Global": {}});
    create(&node, "services", &global).await;
    for wanted in [id.as_str(), "web", &id[..12]] {
        assert_eq!(node.get(&format!("/services/{wanted}")).await["ID"], json!(id));
    }
    let missing = node.refusal(Method::GET, "/services/nosuch", &Value::Null).await;
    assert_eq!(missing, (404, "service nosuch not found".to_owned()));
    for (filters, expected) in [
        (json!({}), vec!["Agent_1", "web"]),
        (json!({"id": [id]}), vec!["web"]),
        (json!({"name": {"we": true}}), vec!["web"]),
        (json!({"mode": ["global"]}), vec!["Agent_1"]),
        (json!({"label": ["tier=front", "free text"]}), vec!["web"]),
        (json!({"label": ["tier=back"]}), vec![]),
    ] {
        let filters = pontoon_http::percent::encode(&filters.to_string());
        let found = node.get(&format!("/services?filters={filters}")).await;
        let names = found.as_array().unwrap().iter().map(|one| one["Spec"]["Name"].as_str());
        let mut names: Vec<&str> = names.map(Option::unwrap).collect();
        names.sort_unstable();
        assert_eq!(names, expected, "{filters}");
    }
}

#[tokio::test]
async fn wrong_services_are_refused_as_dockerd_does() {
    let node = manager().await;
    let mut taken = spec("taken", 1);
    taken["EndpointSpec"] = json!({"Ports": [{"TargetPort": 80, "PublishedPort": 8070}]});
    let id = create(&node, "services", &taken).await;
    let RecordedExchange { request, response, .. } = recorded("service_refusals");
    let refusals = request.as_array().unwrap().iter().zip(response.as_array().unwrap());
    for (wrong, refusal) in refusals {
        let (status, message) = node.refusal(Method::POST, "/services/create", wrong).await;
        let expected = refusal["message"].as_str().unwrap().replace("ID_OF_taken", &id);
        assert_eq!((json!(status), message), (refusal["status"].clone(), expected));
    }
    assert_eq!(node.get("/services").await.as_array().unwrap().len(), 1, "nothing is left over");
}

#[tokio::test]
async fn an_update_changes_only_what_the_client_has_changed() {
    let node = manager().await;
    let container =
        json!({"name": "app", "image": "app", "readinessProbe": {"exec": {"command": ["true"]}}});
    let sidecar = json!({"name": "proxy", "image": "proxy:1"});
    let volumes = json!([{"name": "cache", "emptyDir": {}}]);
    let labels = json!({"app": "shop"});
    let deployment = json!({
        "metadata": {"name": "shop"},
        "spec": {
            "replicas": 2,
            "selector": {"matchLabels": labels},
            "template": {
                "metadata": {"labels": labels},
                "spec": {"containers": [container, sidecar], "volumes": volumes},
            },
        },
    });
    let before = node.host.create(DEPLOYMENTS, deployment).await.value().unwrap();
    // Docker's client adds the tag.
    let scale = |spec: &mut Value| {
        spec["Mode"]["Replicated"]["Replicas"] = json!(5);
        spec["TaskTemplate"]["ContainerSpec"]["Image"] = json!("app:latest");
    };
    assert_eq!(update(&node, "shop", scale).await, (StatusCode::OK, json!({"Warnings": null})));
    let object = async || node.host.objects.get(DEPLOYMENTS, Some("default"), "shop").await;
    let mut expected = before["spec"].clone();
    expected["replicas"] = json!(5);
    assert_eq!(object().await.unwrap().value().unwrap()["spec"], expected);
    let image = |spec: &mut Value| {
        spec["TaskTemplate"]["ContainerSpec"]["Image"] = json!("app:2");
    };
    update(&node, "shop", image).await;
    expected["template"]["spec"]["containers"][0]["image"] = json!("app:2");
    assert_eq!(object().await.unwrap().value().unwrap()["spec"], expected);
}

#[tokio::test]
async fn defaults_that_a_client_sends_back_change_nothing() {
    let node = manager().await;
    let mut job = spec("job", 1);
    job["Mode"] = json!({"ReplicatedJob": {"MaxConcurrent": 1, "TotalCompletions": 1}});
    create(&node, "services", &job).await;
    create(&node, "services", &spec("web", 2)).await;
    let deployment = async || {
        let object = node.host.objects.get(DEPLOYMENTS, Some("default"), "web").await;
        object.unwrap().value().unwrap()["spec"].clone()
    };
    let mut expected = deployment().await;
    // As Docker's library for Python scales a service.
    let scaled = json!({"replicated": {"Replicas": 5}});
    for (name, mode) in [("job", None), ("web", Some(scaled))] {
        let mut shown = node.get(&format!("/services/{name}?insertDefaults=true")).await;
        if let Some(mode) = mode {
            shown["Spec"]["Mode"] = mode;
        }
        let target = format!("/services/{name}/update?version={}", shown["Version"]["Index"]);
        let (status, answer) = node.send(Method::POST, &target, &shown["Spec"]).await;
        assert_eq!(status, StatusCode::OK, "{answer}");
    }
    expected["replicas"] = json!(5);
    assert_eq!(deployment().await, expected);
}

#[tokio::test]
async fn each_update_runs_a_job_again() {
    let node = manager().await;
    for (name, mode) in [("batch", "ReplicatedJob"), ("each", "GlobalJob")] {
        let mut job = spec(name, 1);
        job["Mode"] = json!({mode: {}});
        create(&node, "services", &job).await;
        for (run, labels) in [(1, json!({})), (2, json!({"a": "b"}))] {
            update(&node, name, |spec| spec["Labels"] = labels.clone()).await;
            let shown = node.get(&format!("/services/{name}")).await;
            assert_eq!(shown["JobStatus"]["JobIteration"]["Index"], run, "{name}");
        }
    }
}

#[tokio::test]
async fn a_preference_that_is_no_label_gets_a_warning() {
    let node = manager().await;
    let mut service = spec("web", 1);
    let placement = json!({"Preferences": [{"Spread": {"SpreadDescriptor": "com.example.zone"}}]});
    service["TaskTemplate"]["Placement"] = placement.clone();
    let (_, answer) = node.send(Method::POST, "/services/create", &service).await;
    assert!(answer["Warnings"][0].as_str().unwrap().contains("has no effect"), "{answer}");
    assert_eq!(node.get("/services/web").await["Spec"]["TaskTemplate"]["Placement"], placement);
}

#[tokio::test]
async fn clients_do_not_wait_for_a_scheduled_service() {
    let node = manager().await;
    let mut job = spec("backup", 1);
    job["Mode"] = json!({"ReplicatedJob": {"MaxConcurrent": 1, "TotalCompletions": 1}});
    job["Labels"] = json!({"pontoon.schedule": "0 3 * * *"});
    create(&node, "services", &job).await;
    let shown = node.get("/services/backup").await;
    assert_eq!(shown["JobStatus"]["JobIteration"], json!({}));
    assert_eq!(shown["UpdateStatus"]["State"], "completed");
}

#[tokio::test]
async fn updates_conflict_and_can_be_rolled_back() {
    let node = manager().await;
    create(&node, "services", &spec("web", 2)).await;
    let old = node.get("/services/web").await;
    let target = format!("/services/web/update?version={}", old["Version"]["Index"]);
    let first = format!("{target}&rollback=previous");
    let (status, message) = node.refusal(Method::POST, &first, &old["Spec"]).await;
    assert!(status == 400 && message.ends_with("does not have a previous spec"), "{message}");
    let image = |spec: &mut Value| {
        spec["TaskTemplate"]["ContainerSpec"]["Image"] = json!("app:2");
    };
    assert_eq!(update(&node, "web", image).await.0, StatusCode::OK);
    let (status, message) = node.refusal(Method::POST, &target, &old["Spec"]).await;
    assert!(status == 500 && message.ends_with("update out of sequence"), "{message}");
    let new = node.get("/services/web").await;
    assert_eq!(new["PreviousSpec"], old["Spec"]);
    assert_eq!(new["ID"], old["ID"]);
    let rollback =
        format!("/services/web/update?rollback=previous&version={}", new["Version"]["Index"]);
    assert_eq!(node.send(Method::POST, &rollback, &new["Spec"]).await.0, StatusCode::OK);
    let restored = node.get("/services/web").await;
    assert_eq!((&restored["Spec"], &restored["PreviousSpec"]), (&old["Spec"], &new["Spec"]));
    assert_eq!(restored["UpdateStatus"]["State"], "rollback_started");
    for (change, message) in [
        (json!({"Name": "other"}), "renaming services is not supported"),
        (json!({"Mode": {"Global": {}}}), "service mode change is not allowed"),
    ] {
        let change = |spec: &mut Value| {
            for (field, value) in change.as_object().unwrap() {
                spec[field] = value.clone();
            }
        };
        let (status, answer) = update(&node, "web", change).await;
        let message = format!("rpc error: code = Unimplemented desc = {message}");
        assert_eq!((status.as_u16(), &answer["message"]), (501, &json!(message)));
    }
}

#[tokio::test]
async fn a_refused_update_keeps_what_a_rollback_restores() {
    let node = manager().await;
    create(&node, "services", &spec("web", 2)).await;
    let first = node.get("/services/web").await["Spec"].clone();
    let image = |spec: &mut Value| {
        spec["TaskTemplate"]["ContainerSpec"]["Image"] = json!("app:2");
    };
    assert_eq!(update(&node, "web", image).await.0, StatusCode::OK);
    let mount_twice = |spec: &mut Value| {
        let mount = json!({"Type": "volume", "Target": "/data"});
        spec["TaskTemplate"]["ContainerSpec"]["Mounts"] = json!([mount, mount]);
    };
    let (status, answer) = update(&node, "web", mount_twice).await;
    assert_eq!(status, StatusCode::BAD_REQUEST, "{answer}");
    assert_eq!(node.get("/services/web").await["PreviousSpec"], first);
}

#[tokio::test]
async fn the_status_of_a_service_can_be_written_during_an_update() {
    let node = manager().await;
    create(&node, "services", &spec("web", 2)).await;
    let old = node.get("/services/web").await;
    let target = format!("/services/web/update?version={}", old["Version"]["Index"]);
    let status = Patch::Merge(json!({"status": {"replicas": 2}}));
    let (namespace, part, options) =
        (Some("default"), WrittenPart::Status, WriteOptions::default());
    let objects = &node.host.objects;
    let written = objects.patch(DEPLOYMENTS, namespace, "web", &status, part, &options).await;
    node.host.view.apply_written(written.unwrap());
    assert_ne!(node.get("/services/web").await["Version"], old["Version"]);
    assert_eq!(node.send(Method::POST, &target, &spec("web", 3)).await.0, StatusCode::OK);
}

#[tokio::test]
async fn credentials_are_kept_in_a_secret_and_restart_no_task() {
    let node = manager().await;
    create(&node, "services", &spec("web", 1)).await;
    let shown = node.get("/services/web").await;
    let target = format!("/services/web/update?version={}", shown["Version"]["Index"]);
    let credentials = json!({"username": "u", "password": "p"});
    let header = STANDARD.encode(credentials.to_string());
    let headers = [("x-registry-auth", header.as_str())];
    let (answer, _) = node.send_with_headers(Method::POST, &target, &headers, &shown["Spec"]).await;
    assert_eq!(answer.status, StatusCode::OK);
    assert_eq!(node.get("/services/web").await.get("PreviousSpec"), None);
    let secret = node.host.objects.get(SECRETS, Some("default"), "web-registry").await;
    let data = secret.unwrap().value().unwrap()["data"][".dockerconfigjson"].take();
    let config = STANDARD.decode(data.as_str().unwrap()).unwrap();
    let config: Value = serde_json::from_slice(&config).unwrap();
    assert_eq!(config, json!({"auths": {"docker.io": credentials}}));
}

#[tokio::test]
async fn clients_are_warned_of_ports_that_containers_have() {
    let node = manager().await;
    let pod = |name: &str, labels: &Value, port: u16, address: &str| {
        let port = json!({"containerPort": 80, "hostPort": port, "hostIP": address});
        json!({
            "metadata": {"name": name, "labels": labels},
            "spec": {
                "nodeName": "n1",
                "containers": [{"name": "main", "image": "app:1", "ports": [port]}],
            },
        })
    };
    let container = json!({LABEL_DOCKER_CONTAINER: "true"});
    node.host.create(PODS, pod("web", &container, 8080, "0.0.0.0")).await;
    node.host.create(PODS, pod("local", &container, 8081, "127.0.0.1")).await;
    let mut service = spec("shop", 1);
    let ports = [8080, 8081].map(|port| json!({"TargetPort": 80, "PublishedPort": port}));
    service["EndpointSpec"] = json!({"Ports": ports});
    let (_, answer) = node.send(Method::POST, "/services/create", &service).await;
    let expected = "port 8080/tcp is in use by container web on node n1, so clients can't reach \
                    the service there";
    assert_eq!(answer["Warnings"], json!([expected]));
    let service = node.host.objects.get(SERVICES, Some("default"), "shop").await.unwrap();
    let labels = service.value().unwrap()["spec"]["selector"].take();
    node.host.create(PODS, pod("task", &labels, 8081, "0.0.0.0")).await;
    let (_, answer) = update(&node, "shop", |_| {}).await;
    assert_eq!(answer["Warnings"], json!([expected]));
}

#[tokio::test]
async fn a_removed_service_leaves_nothing() {
    let node = manager().await;
    let mut service = spec("shop_web", 1);
    service["EndpointSpec"] = json!({"Ports": [{"TargetPort": 80, "PublishedPort": 8070}]});
    for _ in 0..2 {
        create(&node, "services", &service).await;
        let removed = node.send(Method::DELETE, "/services/shop_web", &Value::Null).await;
        assert_eq!(removed, (StatusCode::OK, Value::Null));
        assert_eq!(node.get("/services").await, json!([]));
        let options = pontoon_apiserver::ListOptions::default();
        let left = node.host.objects.list(SERVICES, None, &options).await.unwrap();
        assert!(left.items.is_empty());
    }
}

#[tokio::test]
async fn contents_that_a_service_uses_cannot_be_removed() {
    let node = manager().await;
    for (kind, resource) in [("secret", SECRETS), ("config", CONFIG_MAPS)] {
        let id =
            create(&node, &format!("{kind}s"), &json!({"Name": "page.html", "Data": "aGk="})).await;
        let mut service = spec(&format!("uses-{kind}"), 1);
        let (id_field, name_field, list) = match kind {
            "secret" => ("SecretID", "SecretName", "Secrets"),
            _ => ("ConfigID", "ConfigName", "Configs"),
        };
        let used = json!({id_field: id, name_field: "page.html", "File": {"Name": "page"}});
        service["TaskTemplate"]["ContainerSpec"][list] = json!([used]);
        create(&node, "services", &service).await;
        let target = format!("/{kind}s/page.html");
        let expected = format!(
            "rpc error: code = InvalidArgument desc = {kind} 'page.html' is in use by the following service: uses-{kind}"
        );
        assert_eq!(node.refusal(Method::DELETE, &target, &Value::Null).await, (400, expected));
        node.send(Method::DELETE, &format!("/services/uses-{kind}"), &Value::Null).await;
        let removed = node.send(Method::DELETE, &target, &Value::Null).await;
        assert_eq!(removed, (StatusCode::NO_CONTENT, Value::Null));
        let options = pontoon_apiserver::ListOptions::default();
        let left = node.host.objects.list(resource, None, &options).await.unwrap();
        assert!(left.items.is_empty());
    }
}

#[tokio::test]
async fn the_label_with_routes_changes_neither_tasks_nor_endpoint() {
    use pontoon_model::ingress_label::LABEL_ROUTES;
    use pontoon_model::names::LABEL_FROM_LABELS;

    let node = manager().await;
    create(&node, "services", &spec("web", 1)).await;
    let before = node.get("/services/web").await;
    // As the controller creates it.
    let backend = json!({
        "metadata": {
            "name": "web-ingress", "namespace": "default", "labels": {LABEL_FROM_LABELS: "true"},
        },
        "spec": {"clusterIP": "None", "selector": {"pontoon.io/docker-service": "web"}},
    });
    node.host.create(SERVICES, backend).await;
    let labels = json!({LABEL_ROUTES: "blog.example.com:8080"});
    let (status, answer) = update(&node, "web", |spec| spec["Labels"] = labels.clone()).await;
    assert_eq!(status, StatusCode::OK, "{answer}");
    let mut expected = before["Spec"].clone();
    expected["Labels"] = labels.clone();
    assert_eq!(node.get("/services/web").await["Spec"], expected);
    update(&node, "web", |spec| spec["Labels"] = json!({})).await;
    assert_eq!(node.get("/services/web").await["Spec"], before["Spec"]);

    let (mut job, mut of_containers) = (spec("job", 1), spec("other", 1));
    (job["Labels"], job["Mode"]) = (labels.clone(), json!({"GlobalJob": {}}));
    of_containers["TaskTemplate"]["ContainerSpec"]["Labels"] = labels;
    for (body, advice) in [(job, "replicated or global"), (of_containers, "`deploy.labels`")] {
        let (status, answer) = node.send(Method::POST, "/services/create", &body).await;
        assert_eq!(status, StatusCode::BAD_REQUEST);
        assert!(answer["message"].as_str().unwrap().contains(advice), "{answer}");
    }
}

#[tokio::test]
async fn updates_leave_the_replicas_to_the_autoscaler() {
    let node = manager().await;
    let mut web = spec("web", 5);
    web["Labels"] = json!({"pontoon.io/autoscale": "max=9,cpu=200m"});
    create(&node, "services", &web).await;
    assert_eq!(node.get("/services/web").await["Spec"]["Labels"], web["Labels"]);
    for (given, has_label, kept) in [(2, true, 5), (0, true, 0), (3, true, 3), (1, false, 1)] {
        let (status, answer) = update(&node, "web", |spec| {
            spec["Mode"]["Replicated"]["Replicas"] = json!(given);
            spec["Labels"] = if has_label { web["Labels"].clone() } else { json!({}) };
        })
        .await;
        assert_eq!(status, StatusCode::OK, "{answer}");
        assert_eq!(answer.to_string().contains("web keeps its 5 replicas"), given != kept);
        assert_eq!(node.get("/services/web").await["Spec"]["Mode"]["Replicated"]["Replicas"], kept);
    }
}

#[tokio::test]
async fn a_label_for_autoscaling_that_cannot_work_is_refused() {
    let node = manager().await;
    for (label, mode, why) in [
        ("cpu=1", "Replicated", "max is missing"),
        ("max=2,cpu=1", "Global", "the mode replicated"),
        ("max=2,memory=70%", "Replicated", "--reserve-memory"),
    ] {
        let mut body = spec("web", 1);
        (body["Labels"], body["Mode"]) =
            (json!({"pontoon.io/autoscale": label}), json!({mode: {}}));
        let (status, answer) = node.send(Method::POST, "/services/create", &body).await;
        assert_eq!(status, StatusCode::BAD_REQUEST);
        assert!(answer["message"].as_str().unwrap().contains(why), "{answer}");
    }
}
