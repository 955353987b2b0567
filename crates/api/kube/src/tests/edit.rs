//! Tests of the dashboard's edits with raw requests. `edit` tests what they merge.

use http::Request;
use pontoon_rbac::Identity;
use serde_json::{Value, json};

use super::cluster::{TestCluster, TestResponse, patch_request, widgets};
use crate::content::STRATEGIC_PATCH;
use crate::edit::CONTENT_TYPE;

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const API: &str = "/apis/apps/v1/namespaces/default/deployments/api";
const CONTAINER: &str = "/spec/template/spec/containers/0";

fn spec(image: &str) -> Value {
    let env = json!([{"name": "METRICS", "value": "false"}]);
    let containers = json!([{"name": "api", "image": image, "env": env}]);
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": containers}});
    json!({"selector": {"matchLabels": {"a": "b"}}, "template": template})
}

/// A cluster with a Deployment, and the YAML that an editor has opened.
async fn start() -> (TestCluster, String) {
    let cluster = TestCluster::start_with_roles(&[]).await;
    cluster.create(DEPLOYMENTS, json!({"metadata": {"name": "api"}, "spec": spec("api:2")})).await;
    let request = Request::get(API).header("accept", "application/yaml");
    let yaml = cluster.send(request.body(String::new()).unwrap()).await.text();
    (cluster, yaml)
}

async fn edit(cluster: &TestCluster, path: &str, body: &Value) -> TestResponse {
    cluster.send(patch_request(path, CONTENT_TYPE, body)).await
}

/// The status of a form's request.
async fn submit(cluster: &TestCluster, path: &str, base: &str, form: Value) -> u16 {
    edit(cluster, path, &json!({"base": base, "change": {"form": form}})).await.code
}

async fn set_variable(cluster: &TestCluster, name: &str, value: &str) {
    let containers = json!([{"name": "api", "env": [{"name": name, "value": value}]}]);
    let patch = json!({"spec": {"template": {"spec": {"containers": containers}}}});
    assert_eq!(cluster.send(patch_request(API, STRATEGIC_PATCH, &patch)).await.code, 200);
}

async fn variable(cluster: &TestCluster, name: &str) -> Value {
    let object = cluster.get(API).await.json();
    let mut env = object.pointer(CONTAINER).unwrap()["env"].as_array().unwrap().iter();
    env.find(|variable| variable["name"] == name).map_or(Value::Null, |it| it["value"].clone())
}

#[tokio::test]
async fn only_the_reviewed_change_is_saved_and_only_once() {
    let (cluster, base) = start().await;
    let text = base.replace("\"false\"", "\"true\"");
    let mut body = json!({"base": base, "change": {"yaml": text}});
    let review = edit(&cluster, &format!("{API}?dryRun=All"), &body).await.json();
    let path = r#"spec.template.spec.containers[name="api"].env[name="METRICS"].value"#;
    let change = json!({"path": path, "before": "false", "after": "true", "isConflict": false});
    assert_eq!(review["changes"], json!([change]));

    body["reviewed"] = review["digest"].clone();
    set_variable(&cluster, "METRICS", "theirs").await;
    let question = edit(&cluster, API, &body).await;
    let change = json!({"path": path, "before": "theirs", "after": "true", "isConflict": true});
    assert_eq!((question.code, &question.json()["changes"]), (409, &json!([change])));
    assert_eq!(variable(&cluster, "METRICS").await, "theirs");

    body["reviewed"] = question.json()["digest"].clone();
    set_variable(&cluster, "ALLOW_SIGNUP", "false").await;
    assert_eq!(edit(&cluster, API, &body).await.code, 200);
    assert_eq!(variable(&cluster, "METRICS").await, "true");
    assert_eq!(variable(&cluster, "ALLOW_SIGNUP").await, "false");

    let saved = cluster.get(API).await.json();
    assert_eq!(edit(&cluster, API, &body).await.code, 200);
    assert_eq!(cluster.get(API).await.json(), saved);
}

#[tokio::test]
async fn an_edit_is_validated_and_authorized_like_a_patch() {
    let (cluster, base) = start().await;
    let with = |text: String| json!({"base": base, "change": {"yaml": text}});
    for (text, words) in [
        (base.replace("image: ", "imgae: "), "unknown field"),
        (format!("{base}kind: Deployment\n"), "duplicate field"),
        (base.replace("kind: Deployment", "kind: Pod"), "does not match the expected kind"),
        ("just words".to_owned(), "must be an object"),
    ] {
        let message = edit(&cluster, API, &with(text)).await.error_message();
        assert!(message.contains(words), "{message}");
    }

    let request = patch_request(API, CONTENT_TYPE, &with(base.replace("api:2", "api:3")));
    let stranger = Identity::new("kim".to_owned(), Vec::<String>::new());
    assert_eq!(cluster.send_as(stranger, request).await.error_code(), 403);
}

#[tokio::test]
async fn forms_change_a_workload_by_name() {
    let (cluster, base) = start().await;
    let set = |name: &str, value: Value| json!({"variable": {"container": "api", "name": name, "value": value}});
    for (name, typed, stored) in [("A", "$5 #\r\nü", "$5 #\r\nü"), ("B", "$(A)$$", "$$(A)$$$$")] {
        assert_eq!(submit(&cluster, API, &base, set(name, json!(typed))).await, 200);
        assert_eq!(variable(&cluster, name).await, stored);
    }
    set_variable(&cluster, "METRICS", "theirs").await;
    assert_eq!(submit(&cluster, API, &base, set("METRICS", Value::Null)).await, 409);
    assert_eq!(submit(&cluster, API, &base, json!({"images": {"gone": "api:3"}})).await, 422);

    for host in ["a.example.com", "B.example.com", "a.example.com"] {
        let form = json!({"addDomain": {"host": host, "port": 80}});
        assert_eq!(submit(&cluster, API, &base, form).await, 200);
    }
    let remove = json!({"removeDomain": {"host": "a.example.com"}});
    assert_eq!(submit(&cluster, API, &base, remove.clone()).await, 409);
    let base = cluster.get(API).await.text();
    assert_eq!(submit(&cluster, API, &base, remove).await, 200);

    let restart = json!({"restart": {"at": "2027-01-01T00:00:00Z"}});
    assert_eq!(submit(&cluster, API, &base, restart.clone()).await, 200);
    let restarted = cluster.get(API).await.json();
    assert_eq!(restarted["metadata"]["annotations"]["pontoon.io/ingress"], "b.example.com:80");
    assert_eq!(submit(&cluster, API, &base, restart).await, 200);
    assert_eq!(cluster.get(API).await.json(), restarted);
}

#[tokio::test]
async fn a_rollback_restores_the_template_of_an_own_revision() {
    let (cluster, base) = start().await;
    for (name, owner, code) in [("other-1", "other", 422), ("api-1", "api", 200)] {
        let owner =
            json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": owner, "uid": "u"});
        let mut spec = spec("api:1");
        spec["template"]["metadata"]["labels"]["pod-template-hash"] = json!("1");
        let revision =
            json!({"metadata": {"name": name, "ownerReferences": [owner]}, "spec": spec});
        cluster.create("/apis/apps/v1/namespaces/default/replicasets", revision).await;
        let form = json!({"rollBack": {"replicaSet": name}});
        assert_eq!(submit(&cluster, API, &base, form).await, code);
    }
    let object = cluster.get(API).await.json();
    assert_eq!(object.pointer(CONTAINER).unwrap()["image"], "api:1");
    assert_eq!(object["spec"]["template"]["metadata"]["labels"], json!({"a": "b"}));
}

#[tokio::test]
async fn replacing_or_removing_a_changed_key_of_a_secret_asks_again() {
    let cluster = TestCluster::start().await;
    let secret = json!({"metadata": {"name": "s"}, "stringData": {"a": "old"}});
    let base = cluster.create("/api/v1/namespaces/default/secrets", secret).await.to_string();
    let path = "/api/v1/namespaces/default/secrets/s";
    let add = json!({"key": {"name": "a", "value": "new", "isNew": true}});
    assert_eq!(submit(&cluster, path, &base, add).await, 422);
    assert_eq!(
        submit(&cluster, path, &base, json!({"key": {"name": "a", "value": "ü"}})).await,
        200
    );

    let text = base.replacen('{', r#"{"stringData":{"a":"mine"},"#, 1);
    let body = json!({"base": base, "change": {"yaml": text}});
    assert_eq!(edit(&cluster, path, &body).await.code, 409);

    let remove = json!({"base": base, "change": {"form": {"key": {"name": "a"}}}});
    let question = edit(&cluster, path, &remove).await;
    let change = json!({"path": "data.a", "before": "ü", "isConflict": true});
    assert_eq!((question.code, &question.json()["changes"]), (409, &json!([change])));
}

#[tokio::test]
async fn a_custom_resource_is_merged_by_the_list_keys_of_its_schema() {
    let cluster = TestCluster::start().await;
    let mut definition = widgets("example.com", &["v1"]);
    let item =
        json!({"type": "object", "required": ["id"], "properties": {"id": {"type": "string"}}});
    let schema = &mut definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
    schema["properties"]["spec"]["properties"] = json!({
        "plain": {"type": "array", "items": item},
        "keyed": {
            "type": "array", "items": item,
            "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["id"],
        },
    });
    cluster.define(definition).await;
    let all = "/apis/example.com/v1/namespaces/default/widgets";
    let widget = json!({
        "apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "w"}, "spec": {},
    });
    let base = cluster.create(all, widget).await;

    let path = format!("{all}/w");
    for (list, id, code) in
        [("keyed", "a", 200), ("keyed", "b", 200), ("plain", "a", 200), ("plain", "b", 409)]
    {
        let mut mine = base.clone();
        mine["spec"][list] = json!([{"id": id}]);
        let body = json!({"base": base.to_string(), "change": {"yaml": mine.to_string()}});
        assert_eq!(edit(&cluster, &path, &body).await.code, code, "{list} {id}");
    }
    let expected = json!({"keyed": [{"id": "b"}, {"id": "a"}], "plain": [{"id": "a"}]});
    assert_eq!(cluster.get(&path).await.json()["spec"], expected);
}
