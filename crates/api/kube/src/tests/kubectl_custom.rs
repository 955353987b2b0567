//! Tests of custom resources with the installed `kubectl`.

use serde_json::{Value, json};

use super::cluster::widgets;
use super::kubectl::{ClusterKubectl, rows};

fn widget(spec: Value) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "a"}, "spec": spec})
}

async fn refused(kubectl: &ClusterKubectl, command: &str, object: &Value) -> String {
    let args: Vec<&str> = command.split_whitespace().collect();
    let output = kubectl.run(&args, &object.to_string()).await;
    assert!(!output.ok, "kubectl {command} succeeded: {}", output.stdout);
    output.stderr
}

#[tokio::test]
async fn a_definition_is_applied_and_its_objects_are_managed() {
    let Some(kubectl) = ClusterKubectl::start().await else { return };
    let definition = widgets("example.com", &["v1"]).to_string();
    kubectl.ok_with("apply -f -", &definition).await;
    let established = kubectl.ok("wait --for=condition=Established crd/widgets.example.com");
    let (waited, _) =
        tokio::join!(established, kubectl.cluster.objects.establish("widgets.example.com"));
    assert!(waited.contains("condition met"), "{waited}");
    assert!(kubectl.ok_with("apply -f -", &definition).await.contains("unchanged"));

    for (spec, result) in [
        (json!({"replicas": 1}), "created"),
        (json!({"size": "large", "replicas": 1}), "configured"),
    ] {
        let applied = kubectl.ok_with("apply -f -", &widget(spec).to_string()).await;
        assert_eq!(applied.trim(), format!("widget.example.com/a {result}"));
    }
    assert_eq!(rows(&kubectl.ok("get wd").await), [["NAME", "SIZE"], ["a", "large"]]);
    let typo = refused(&kubectl, "apply -f -", &widget(json!({"sise": "x"}))).await;
    assert!(typo.contains(r#"unknown field "spec.sise""#), "{typo}");

    kubectl.ok("scale widget a --replicas=3 --current-replicas=1").await;
    kubectl.ok("scale widget a --replicas=4").await;
    let (apply, two) =
        ("apply --server-side --field-manager=other -f -", widget(json!({"replicas": 2})));
    let conflict = refused(&kubectl, apply, &two).await;
    assert!(conflict.contains(r#"subresource "scale""#), "{conflict}");
    kubectl.ok_with(&format!("{apply} --force-conflicts"), &two.to_string()).await;
    kubectl
        .ok(r#"patch wd a --subresource=status --type=merge -p {"status":{"replicas":2}}"#)
        .await;
    assert_eq!(kubectl.ok("get wd a -o jsonpath={..replicas}").await, "2 2");
    assert!(kubectl.fails(r#"patch wd a -p {"spec":{}}"#).await.contains("merge-patch+json"));
    kubectl.ok("delete wd a").await;
}

#[tokio::test]
async fn both_versions_of_openapi_explain_and_validate() {
    let Some(kubectl) = ClusterKubectl::start().await else { return };
    let definition = widgets("example.com", &["v1"]);
    kubectl.cluster.define(definition.clone()).await;
    for format in ["plaintext", "plaintext-openapiv2"] {
        let explained = kubectl.ok(&format!("explain widgets --output={format}")).await;
        for part in
            ["A thing.", "APIVersion defines", "Standard object's metadata", "spec\t<Object>"]
        {
            assert!(explained.contains(part), "{format}: {explained}");
        }
    }
    // `kubectl` itself validates the items of a List, by version 2 as protobuf.
    let list = |items: Value| json!({"apiVersion": "v1", "kind": "List", "items": items});
    let container = json!({"name": "c", "image": "i", "resources": {"limits": {"cpu": 1}},
        "livenessProbe": {"tcpSocket": {"port": 80}}});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"},
        "spec": {"containers": [container]}});
    let valid = list(json!([pod, definition, widget(json!({"replicas": 1}))]));
    kubectl.ok_with("create --dry-run=client -f -", &valid.to_string()).await;
    let invalid = list(json!([widget(json!({"sise": "x"}))]));
    let error = refused(&kubectl, "create --dry-run=client -f -", &invalid).await;
    assert!(error.contains(r#"unknown field "sise" in com.example.v1.Widget.spec"#), "{error}");
}

#[tokio::test]
async fn a_custom_kind_may_have_the_names_of_a_built_in_one() {
    let Some(kubectl) = ClusterKubectl::start().await else { return };
    let mut definition = widgets("serving.example.com", &["v1"]);
    definition["metadata"]["name"] = json!("services.serving.example.com");
    definition["spec"]["names"] =
        json!({"plural": "services", "kind": "Service", "shortNames": ["ksvc", "svc"]});
    kubectl.cluster.define(definition).await;
    let mut custom = widget(json!({"size": "large"}));
    (custom["apiVersion"], custom["kind"]) = (json!("serving.example.com/v1"), json!("Service"));
    kubectl.ok_with("apply -f -", &custom.to_string()).await;
    kubectl.ok("create service clusterip a --tcp=80").await;

    for name in ["ksvc", "services.serving.example.com", "svc.serving.example.com"] {
        let listed = kubectl.ok(&format!("get {name}")).await;
        assert_eq!(rows(&listed), [["NAME", "SIZE"], ["a", "large"]]);
    }
    assert_eq!(kubectl.ok("get services -o name").await.trim(), "service/a");
    assert!(kubectl.ok("explain ksvc.spec").await.contains("size\t<string>"));
    let list = kubectl.cluster.get("/apis/serving.example.com/v1/services").await.json();
    assert_eq!(list["items"][0]["kind"], "Service", "items of a custom kind keep their kind");

    kubectl.ok("create role core --verb=get --resource=services").await;
    kubectl.ok("create rolebinding core --role=core --user=ann").await;
    kubectl.ok("get services a --as=ann").await;
    assert!(kubectl.fails("get ksvc a --as=ann").await.contains("Forbidden"));

    kubectl.ok("create quota none --hard=services=0,count/services=0").await;
    custom["metadata"]["name"] = json!("b");
    kubectl.ok_with("create -f -", &custom.to_string()).await;
    assert!(kubectl.fails("create service clusterip b --tcp=80").await.contains("quota"));

    kubectl.ok("delete ksvc --all").await;
    kubectl.ok("get services a").await;
}
