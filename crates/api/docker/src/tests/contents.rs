//! Tests of `docker secret` and `docker config`.

use http::{Method, StatusCode};
use pontoon_model::resource::{CONFIG_MAPS, SECRETS};
use serde_json::{Value, json};

use super::fake_host::{FakeNode, manager};
use super::recorded::{assert_like, recorded};
use super::services::create;

/// Sends a specification for `page`, as it was at its present version.
async fn update(node: &FakeNode, kind: &str, body: &Value) -> (StatusCode, Value) {
    let version = node.get(&format!("/{kind}s/page")).await["Version"]["Index"].clone();
    node.send(Method::POST, &format!("/{kind}s/page/update?version={version}"), body).await
}

#[tokio::test]
async fn contents_have_the_form_of_dockerd() {
    let node = manager().await;
    for kind in ["secrets", "configs"] {
        let body = json!({"Name": "page", "Labels": {"team": "a"}, "Data": "aGk="});
        let id = create(&node, kind, &body).await;
        create(&node, kind, &json!({"Name": "Other.Page", "Data": "aGk=", "Labels": null})).await;
        let filters = pontoon_http::percent::encode(r#"{"label": {"team=a": true}}"#);
        let shown = node.get(&format!("/{kind}?filters={filters}")).await;
        assert_like(&recorded(kind).response, &shown, &[]);
        assert_eq!(shown.as_array().unwrap().len(), 1);
        for wanted in ["page", &id, &id[..10]] {
            assert_eq!(node.get(&format!("/{kind}/{wanted}")).await, shown[0]);
        }
        assert_eq!(node.get(&format!("/{kind}/Other.Page")).await["Spec"]["Labels"], json!({}));
        let data = (kind == "configs").then_some(json!("aGk="));
        assert_eq!(shown[0]["Spec"].get("Data"), data.as_ref());
    }
}

#[tokio::test]
async fn an_update_can_change_labels_and_content() {
    let node = manager().await;
    for kind in ["secret", "config"] {
        create(&node, &format!("{kind}s"), &json!({"Name": "page", "Data": "aGk="})).await;
        let shown = async || node.get(&format!("/{kind}s/page")).await;
        let before = shown().await;
        let same = json!({"Name": "page", "Labels": {}, "Data": "aGk="});
        assert_eq!(update(&node, kind, &same).await, (StatusCode::OK, Value::Null));
        let again = shown().await;
        assert!(
            again["Spec"] == before["Spec"] && again["Version"] != before["Version"],
            "{again}"
        );
        let other = json!({"Name": "page", "Labels": {"a": "b"}, "Data": "aG8="});
        assert_eq!(update(&node, kind, &other).await.0, StatusCode::OK);
        assert_eq!(shown().await["Spec"]["Labels"], json!({"a": "b"}));
        let (resource, stored) =
            if kind == "secret" { (SECRETS, "aG8=") } else { (CONFIG_MAPS, "ho") };
        let object = node.host.objects.get(resource, Some("default"), "page").await.unwrap();
        assert_eq!(object.value().unwrap()["data"], json!({"data": stored}));
        let old = format!("/{kind}s/page/update?version={}", before["Version"]["Index"]);
        let (status, message) = node.refusal(Method::POST, &old, &same).await;
        assert!(status == 500 && message.ends_with("update out of sequence"), "{message}");
        let (status, answer) = update(&node, kind, &json!({"Name": "renamed"})).await;
        let message = "rpc error: code = InvalidArgument desc = only updates to Labels are allowed";
        assert_eq!((status.as_u16(), &answer["message"]), (400, &json!(message)));
    }
}

#[tokio::test]
async fn wrong_contents_are_refused_as_dockerd_does() {
    let node = manager().await;
    create(&node, "secrets", &json!({"Name": "page", "Data": "aGk="})).await;
    let invalid = |why: &str| format!("rpc error: code = InvalidArgument desc = {why}");
    let size = "secret data must be larger than 0 and less than 512000 bytes";
    let taken = "rpc error: code = AlreadyExists desc = secret page already exists";
    let templating = json!({"Name": "x", "Data": "e3tpZn19", "Templating": {"Name": "golang"}});
    for (body, status, message) in [
        (json!({"Name": "page", "Data": "aGk="}), 409, taken.to_owned()),
        (json!({"Data": "aGk="}), 400, invalid("name must be provided")),
        (json!({"Name": "x"}), 400, invalid(size)),
        (json!({"Name": "x", "Data": "%%"}), 400, "illegal base64 data at input byte 0".to_owned()),
        (templating, 501, "Templating: the action {{if}} is not supported".to_owned()),
    ] {
        let (found, text) = node.refusal(Method::POST, "/secrets/create", &body).await;
        assert!(found == status && text.contains(&message), "{found} {text}");
    }
    let unknown = node.refusal(Method::GET, "/configs/page", &Value::Null).await;
    assert_eq!(unknown, (404, "config page not found".to_owned()));
}

#[tokio::test]
async fn objects_of_kubernetes_alone_are_not_shown() {
    let node = manager().await;
    node.host.create(CONFIG_MAPS, json!({"metadata": {"name": "other"}, "data": {"a": "b"}})).await;
    node.host
        .create(CONFIG_MAPS, json!({"metadata": {"name": "mine"}, "data": {"data": "hi"}}))
        .await;
    let shown = node.get("/configs").await;
    assert_eq!((shown[0]["Spec"]["Data"].as_str(), shown.get(1)), (Some("aGk="), None));
    let refusal = node.refusal(Method::DELETE, "/configs/other", &Value::Null).await;
    assert_eq!(refusal, (404, "config other not found".to_owned()));
}

#[tokio::test]
async fn drivers_are_refused_in_any_case() {
    let node = manager().await;
    for (option, name) in [("Templating", "Name"), ("templating", "name"), ("DRIVER", "NAME")] {
        let body = json!({"name": "page", "data": "aGk=", option: {name: "jinja"}});
        assert_eq!(node.refusal(Method::POST, "/configs/create", &body).await.0, 501, "{body}");
    }
}
