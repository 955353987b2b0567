//! Tests for the formats of requests and responses: JSON, YAML, tables and metadata.

use http::{Method, Request};
use pontoon_rbac::Identity;
use serde_json::{Value, json};

use super::cluster::{TestCluster, TestResponse, json_request, pod};

const PODS: &str = "/api/v1/namespaces/default/pods";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

fn with_type(path: &str, content_type: &str, body: impl Into<String>) -> Request<String> {
    Request::post(path).header("content-type", content_type).body(body.into()).unwrap()
}

fn accepting(path: &str, accept: &str) -> Request<String> {
    Request::get(path).header("accept", accept).body(String::new()).unwrap()
}

#[tokio::test]
async fn yaml_is_accepted_and_returned() {
    let cluster = TestCluster::start().await;
    let yaml = "metadata:\n  name: y\ndata:\n  k: &v 'on'\n  l: *v\n";
    let response = cluster.send(with_type(MAPS, "application/yaml", yaml)).await;
    assert_eq!(response.code, 201, "{}", response.text());
    assert_eq!(response.json()["data"], json!({"k": "on", "l": "on"}));
    let response = cluster.send(accepting(&format!("{MAPS}/y"), "application/yaml")).await;
    assert_eq!(response.header("content-type"), "application/yaml", "{}", response.text());
    assert!(response.text().contains("kind: ConfigMap"), "{}", response.text());
}

#[tokio::test]
async fn unsupported_formats_are_rejected() {
    let cluster = TestCluster::start().await;
    for content_type in ["text/plain", "application/cbor", "application/xml"] {
        let (code, reason, _) = cluster.send(with_type(MAPS, content_type, "x")).await.error();
        assert_eq!((code, reason.as_str()), (415, "UnsupportedMediaType"));
    }
    for accept in
        ["application/vnd.kubernetes.protobuf", "text/html", "application/json;as=X;g=y;v=z"]
    {
        assert_eq!(cluster.send(accepting(PODS, accept)).await.error_code(), 406, "{accept}");
    }
    let both = "application/vnd.kubernetes.protobuf,application/json";
    assert_eq!(cluster.send(accepting(PODS, both)).await.code, 200);
    let patch =
        Request::patch(format!("{MAPS}/x")).header("content-type", "application/apply-patch+cbor");
    let (code, _, message) = cluster.send(patch.body("{}".to_owned()).unwrap()).await.error();
    assert_eq!(code, 415);
    assert!(message.contains("application/apply-patch+cbor is not supported"), "{message}");
    // The schemas are the only response in protobuf.
    let schemas = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";
    let response = cluster.send(accepting("/openapi/v2", schemas)).await;
    assert!(response.header("content-type").ends_with("+protobuf"));
    assert!(response.bytes.starts_with(b"\x0a\x032.0"));
}

#[tokio::test]
async fn invalid_and_expanding_bodies_are_rejected() {
    let cluster = TestCluster::start().await;
    // Each line has ten aliases of the line before it: expanded that would be a billion items.
    let mut bomb = "a0: &a0 [x,x,x,x,x,x,x,x,x,x]\n".to_owned();
    for n in 1..9 {
        let aliases = vec![format!("*a{}", n - 1); 10].join(",");
        bomb.push_str(&format!("a{n}: &a{n} [{aliases}]\n"));
    }
    let deep_json = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
    let deep_yaml = format!("a: {}", "[".repeat(100_000));
    for (content_type, body) in [
        ("application/yaml", bomb),
        ("application/yaml", deep_yaml),
        ("application/yaml", "a: b: c".to_owned()),
        ("application/yaml", "a: 1\n---\nb: 2\n".to_owned()),
        ("application/json", deep_json),
        ("application/json", "{".to_owned()),
        ("application/json", String::new()),
        ("application/json", "[]".to_owned()),
        ("application/json", "\"text\"".to_owned()),
        ("application/vnd.kubernetes.protobuf", "k8s".to_owned()),
    ] {
        let start: String = body.chars().take(40).collect();
        let (code, reason, _) = cluster.send(with_type(MAPS, content_type, body)).await.error();
        assert_eq!((code, reason.as_str()), (400, "BadRequest"), "{start}");
    }
    let large = json!({"metadata": {"name": "x"}, "data": {"k": "v".repeat(4 << 20)}});
    let (code, reason, _) = cluster.post(MAPS, &large).await.error();
    assert_eq!((code, reason.as_str()), (413, "RequestEntityTooLarge"));
}

#[tokio::test]
async fn the_body_must_match_the_path() {
    let cluster = TestCluster::start().await;
    let error_of = async |body: Value| cluster.post(MAPS, &body).await.error();
    for (body, expected) in [
        (json!({"kind": "Pod", "metadata": {"name": "x"}}), "the kind in the data (Pod)"),
        (
            json!({"apiVersion": "apps/v1", "metadata": {"name": "x"}}),
            "the API version in the data (apps/v1)",
        ),
        (
            json!({"metadata": {"name": "x", "namespace": "other"}}),
            "the namespace of the provided object",
        ),
    ] {
        let (code, _, message) = error_of(body).await;
        assert_eq!(code, 400);
        assert!(message.contains(expected), "{message}");
    }
    cluster.create(MAPS, json!({"metadata": {"name": "x"}})).await;
    let other =
        json_request(Method::PUT, &format!("{MAPS}/x"), &json!({"metadata": {"name": "y"}}));
    assert_eq!(cluster.send(other).await.error_code(), 400);
}

#[tokio::test]
async fn duplicate_and_unknown_fields_are_validated() {
    let cluster = TestCluster::start().await;
    let duplicate = r#"{"metadata":{"name":"x"},"data":{"k":"1","k":"2"},"data2":1}"#;
    let send = async |validation: &str| -> TestResponse {
        let path = format!("{MAPS}?dryRun=All&fieldValidation={validation}");
        cluster.send(with_type(&path, "application/json", duplicate)).await
    };
    let (code, _, message) = send("Strict").await.error();
    assert_eq!(code, 400);
    let expected = "ConfigMap in version \"v1\" cannot be handled as a ConfigMap: strict decoding error: \
                  duplicate field \"data.k\", unknown field \"data2\"";
    assert_eq!(message, expected);
    cluster.create(MAPS, json!({"metadata": {"name": "m"}})).await;
    for kind in ["merge", "strategic-merge"] {
        let patch = Request::patch(format!("{MAPS}/m?fieldValidation=Strict"))
            .header("content-type", format!("application/{kind}-patch+json"))
            .body(duplicate.replace("\"x\"", "\"m\""))
            .unwrap();
        assert_eq!(cluster.send(patch).await.error_message(), expected, "{kind}");
    }
    let warned = send("Warn").await;
    assert_eq!(warned.code, 201);
    let warnings: Vec<&str> =
        warned.headers.get_all("warning").iter().map(|v| v.to_str().unwrap()).collect();
    assert_eq!(
        warnings,
        [r#"299 - "duplicate field \"data.k\"""#, r#"299 - "unknown field \"data2\"""#]
    );
    assert!(send("Ignore").await.headers.get("warning").is_none());
    assert_eq!(send("Sometimes").await.error_code(), 422);
}

#[tokio::test]
async fn the_error_names_the_path_of_a_wrong_type() {
    let cluster = TestCluster::start().await;
    let yaml = "metadata: {name: p}\nspec: {containers: [{name: c, image: i, env: [{name: PORT, value: 8080}]}]}\n";
    let expected = "Pod in version \"v1\" cannot be handled as a Pod: spec.containers[0].env[0].value: \
                  invalid type: integer `8080`, expected a string";
    for validation in ["Strict", "Warn", "Ignore"] {
        let path = format!("{PODS}?fieldValidation={validation}");
        let response = cluster.send(with_type(&path, "application/yaml", yaml)).await;
        let (code, _, message) = response.error();
        assert_eq!((code, message.as_str()), (400, expected), "{validation}");
    }
    cluster.create(PODS, pod("p")).await;
    for (kind, patch) in [
        ("merge-patch", json!({"metadata": {"labels": {"a": 1}}})),
        ("strategic-merge-patch", json!({"metadata": {"labels": {"a": 1}}})),
        ("json-patch", json!([{"op": "add", "path": "/metadata/labels/a", "value": 1}])),
    ] {
        let request = Request::patch(format!("{PODS}/p?fieldValidation=Strict"))
            .header("content-type", format!("application/{kind}+json"));
        let response = cluster.send(request.body(patch.to_string()).unwrap()).await;
        let message = response.error_message();
        assert!(message.contains(": metadata.labels.a: invalid type"), "{kind}: {message}");
    }
    let review = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    let body = json!({"spec": {"resourceAttributes": {"verb": 1}}});
    let message = cluster.post(review, &body).await.error_message();
    assert!(message.contains("spec.resourceAttributes.verb: "), "{message}");
}

#[tokio::test]
async fn quantities_may_be_numbers() {
    let cluster = TestCluster::start().await;
    let mut body = pod("p");
    body["spec"]["containers"][0]["resources"] = json!({"limits": {"cpu": 1, "memory": "0.5Gi"}});
    let created = cluster.create(&format!("{PODS}?fieldValidation=Strict"), body).await;
    let limits = &created["spec"]["containers"][0]["resources"]["limits"];
    assert_eq!(limits, &json!({"cpu": "1", "memory": "512Mi"}));
}

#[tokio::test]
async fn common_parameters_are_supported() {
    let cluster = TestCluster::start().await;
    cluster.create(MAPS, json!({"metadata": {"name": "m"}})).await;
    let pretty = cluster.get(&format!("{MAPS}/m?pretty=true")).await;
    assert!(pretty.text().contains("\n  \"kind\": \"ConfigMap\""), "{}", pretty.text());
    assert!(!cluster.get(&format!("{MAPS}/m?pretty=false")).await.text().contains('\n'));
    assert!(
        cluster.get(&format!("{MAPS}/x?pretty=true")).await.text().contains("\n  \"code\": 404")
    );
    assert_eq!(cluster.get(&format!("{MAPS}?timeout=32s")).await.code, 200);
    assert_eq!(cluster.get(&format!("{MAPS}?timeout=soon")).await.error_code(), 400);
    assert_eq!(cluster.get(&format!("{MAPS}?shardSelector=x")).await.error_code(), 422);
    assert_eq!(cluster.get(&format!("{MAPS}/m?resourceVersion=1")).await.code, 200);
    assert_eq!(cluster.get(&format!("{MAPS}/m?resourceVersion=99999")).await.error_code(), 504);
    assert_eq!(cluster.get(&format!("{MAPS}/m?resourceVersion=x")).await.error_code(), 422);
}

#[tokio::test]
async fn objects_are_returned_as_tables_or_metadata() {
    let cluster = TestCluster::start().await;
    cluster.create(PODS, pod("p")).await;
    let table = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";
    for path in [PODS.to_owned(), format!("{PODS}/p")] {
        let response = cluster.send(accepting(&path, table)).await.json();
        assert_eq!(
            (&response["kind"], &response["apiVersion"]),
            (&json!("Table"), &json!("meta.k8s.io/v1"))
        );
        assert_eq!(response["columnDefinitions"][0]["format"], "name");
        assert_eq!(response["rows"][0]["object"]["kind"], "PartialObjectMetadata");
        assert!(response["rows"][0]["object"].get("spec").is_none());
    }
    let including = async |object: &str| {
        cluster.send(accepting(&format!("{PODS}?includeObject={object}"), table)).await
    };
    assert_eq!(including("Object").await.json()["rows"][0]["object"]["kind"], "Pod");
    assert!(including("None").await.json()["rows"][0].get("object").is_none());
    assert_eq!(including("Half").await.code, 422);
    let partial = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
    let response = cluster.send(accepting(PODS, partial)).await.json();
    assert_eq!(response["kind"], "PartialObjectMetadataList");
    assert_eq!(response["items"][0]["metadata"]["name"], "p");
    assert!(response["items"][0].get("spec").is_none());
}

#[tokio::test]
async fn responses_have_caching_and_sniffing_headers() {
    let cluster = TestCluster::start().await;
    let response = cluster.send_as(Identity::admin(), accepting(PODS, "*/*")).await;
    assert_eq!(response.header("content-type"), "application/json");
    assert_eq!(response.header("x-content-type-options"), "nosniff");
    assert_eq!(response.header("cache-control"), "no-cache, private");
    let index = cluster.get("/openapi/v3").await.json();
    let url = index["paths"]["apis/apps/v1"]["serverRelativeURL"].as_str().unwrap();
    assert!(cluster.get(url).await.header("cache-control").contains("immutable"));
    let stale = cluster.get("/openapi/v3/apis/apps/v1?hash=0").await;
    assert!(!stale.header("cache-control").contains("immutable"));
}

#[tokio::test]
async fn foreign_configuration_causes_a_warning_in_a_dry_run() {
    let cluster = TestCluster::start().await;
    let map = json!({"metadata": {"name": "coredns-custom"}});
    let mut installer = pod("p");
    installer["spec"]["volumes"] = json!([{"name": "cni", "hostPath": {"path": "/opt/cni/bin"}}]);
    let deployments = "/apis/apps/v1/namespaces/default/deployments";
    let longhorn = |variable: &str| {
        let labels = json!({"app": "deployer"});
        let container = json!({"name": "c", "image": "i", "env": [{"name": variable}]});
        let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [container]}});
        let spec = json!({"selector": {"matchLabels": labels}, "template": template});
        json!({"metadata": {"name": "longhorn-driver-deployer"}, "spec": spec})
    };
    for (path, object, expected) in [
        (deployments, &longhorn("NODE_NAME"), Some("csi.kubeletRootDir")),
        (deployments, &longhorn("KUBELET_ROOT_DIR"), None),
        ("/api/v1/namespaces/kube-system/configmaps", &map, Some("isn't CoreDNS")),
        (MAPS, &map, None),
        (PODS, &installer, Some("never calls CNI plugins")),
    ] {
        let path = format!("{path}?dryRun=All");
        let response = cluster.send(with_type(&path, "application/json", object.to_string())).await;
        assert_eq!(response.code, 201, "{}", response.text());
        match expected {
            Some(text) => assert!(response.header("warning").contains(text), "{path}"),
            None => assert!(!response.headers.contains_key("warning")),
        }
    }

    // Only a real write has an event.
    let system = "/api/v1/namespaces/kube-system";
    let events = async || cluster.get(&format!("{system}/events")).await.text();
    assert!(!events().await.contains("UnsupportedConfiguration"));
    let request = with_type(&format!("{system}/configmaps"), "application/json", map.to_string());
    assert_eq!(cluster.send(request).await.code, 201);
    assert!(events().await.contains("UnsupportedConfiguration"));
}

#[tokio::test]
async fn ignored_fields_cause_warnings() {
    let cluster = TestCluster::start().await;
    let path = "/api/v1/namespaces/default/services";
    let warnings = |response: &TestResponse| -> Vec<String> {
        let all = response.headers.get_all("warning").iter();
        all.map(|value| value.to_str().unwrap().to_owned()).collect()
    };
    let mut service = json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 1}]}});
    assert!(warnings(&cluster.post(path, &service).await).is_empty());
    let ignored_field = json!({"spec": {"trafficDistribution": "PreferClose"}});
    let patch = Request::patch(format!("{path}/s"))
        .header("content-type", "application/merge-patch+json")
        .body(ignored_field.to_string())
        .unwrap();
    let expected =
        "299 - \"spec.trafficDistribution: connections go to all endpoints in turn, near or far\"";
    assert_eq!(warnings(&cluster.send(patch).await), [expected]);
    service["metadata"]["name"] = "t".into();
    service["spec"]["trafficDistribution"] = "PreferClose".into();
    let created = cluster.post(path, &service).await;
    assert_eq!((created.code, warnings(&created)), (201, vec![expected.to_owned()]));
    // This one is not ignored: the service would not work without it.
    service["spec"]["externalIPs"] = json!(["192.0.2.1"]);
    let (code, _, message) = cluster.post(path, &service).await.error();
    assert_eq!(code, 422);
    assert!(message.contains("the setting external-ip-ranges"), "{message}");
}
