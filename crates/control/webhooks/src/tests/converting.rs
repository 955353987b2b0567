//! Custom resources in two versions, with a conversion webhook.

use serde_json::{Value, json};

use super::server::TestWebhook;
use super::{Fixture, configuration, create, mutating, rules};

fn version(name: &str, field: &str) -> Value {
    let spec = json!({"type": "object", "properties": {field: {"type": "integer"}}});
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
    json!({"name": name, "served": true, "storage": name == "v1", "schema": schema})
}

#[tokio::test]
async fn webhooks_and_policies_get_the_version_of_their_rule() {
    let server = TestWebhook::start().await;
    let webhook = json!({"clientConfig": server.client_config("convert"), "conversionReviewVersions": ["v1"]});
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [version("v1", "size"), version("v2", "count")],
            "conversion": {"strategy": "Webhook", "webhook": webhook},
        },
    });
    let of_v1 = rules("example.com", "v1", "widgets");
    let double = "Object{spec: Object.spec{size: object.spec.size * 2}}";
    let policy = json!({
        "matchConstraints": {"resourceRules": of_v1},
        "reinvocationPolicy": "Never",
        "mutations": [{"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": double}}],
    });
    let exact = server.webhook("deny", &json!({"rules": of_v1, "matchPolicy": "Exact"}));
    let fixture = Fixture::with(&[
        definition,
        mutating("m", &[server.webhook("size", &json!({"rules": of_v1})), exact]),
        configuration("MutatingAdmissionPolicy", "p", "spec", &policy),
        configuration("MutatingAdmissionPolicyBinding", "b", "spec", &json!({"policyName": "p"})),
    ])
    .await;
    fixture.plain.establish("widgets.example.com").await.unwrap();
    let objects = fixture.start();
    let widget = json!({"apiVersion": "example.com/v2", "kind": "Widget", "metadata": {"name": "w"}, "spec": {"count": 3}});
    assert_eq!(create(&objects, &widget).await.unwrap()["spec"], json!({"count": 7}));
    let (_, request) = server.take_calls().into_iter().find(|(path, _)| path == "size").unwrap();
    assert_eq!([&request["kind"]["version"], &request["requestKind"]["version"]], ["v1", "v2"]);
    let v1 = objects.kinds().registry().of_kind("example.com/v1", "Widget").unwrap();
    let stored = objects.get(v1, Some("default"), "w").await.unwrap().value().unwrap();
    assert_eq!(stored["spec"], json!({"size": 7}));
}
