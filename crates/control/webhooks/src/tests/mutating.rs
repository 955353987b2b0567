//! Patches, their order, and the second round.

use pontoon_apiserver::{DeleteOptions, WriteOptions, WrittenPart};
use pontoon_model::resource::CONFIG_MAPS;
use serde_json::json;

use super::server::TestWebhook;
use super::{
    Fixture, assert_refused, config_map, configuration, create, mutating, pod, rules, validating,
};

#[tokio::test]
async fn policies_come_first_and_there_are_two_rounds_at_most() {
    let server = TestWebhook::start().await;
    let (never, if_needed) = (json!({}), json!({"reinvocationPolicy": "IfNeeded"}));
    let late = json!({
        "reinvocationPolicy": "IfNeeded",
        "matchConditions": [{"name": "n", "expression": "object.data.log.contains('b')"}],
    });
    let append = "Object{data: {'log': object.data.log + 'P'}}";
    let policy = json!({
        "matchConstraints": {"resourceRules": rules("", "v1", "configmaps")},
        "reinvocationPolicy": "IfNeeded",
        "mutations": [{"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": append}}],
    });
    let fixture = Fixture::with(&[
        mutating(
            "second",
            &[server.webhook("append/b", &never), server.webhook("append/c", &if_needed)],
        ),
        mutating(
            "first",
            &[server.webhook("append/x", &late), server.webhook("append/a", &if_needed)],
        ),
        configuration("MutatingAdmissionPolicy", "p", "spec", &policy),
        configuration("MutatingAdmissionPolicyBinding", "b", "spec", &json!({"policyName": "p"})),
        validating(&[server.webhook("allow", &never)]),
    ])
    .await;
    let created = create(&fixture.start(), &config_map("a")).await.unwrap();
    assert_eq!(created["data"]["log"], "PabcPac");
    let (path, last) = server.take_calls().pop().unwrap();
    assert_eq!((path.as_str(), &last["object"]["data"]), ("allow", &created["data"]));
}

#[tokio::test]
async fn an_injected_container_gets_defaults_and_limits() {
    let server = TestWebhook::start().await;
    let fields = json!({"rules": rules("", "v1", "pods"), "reinvocationPolicy": "IfNeeded"});
    let limits = json!({"limits": [{"type": "Container", "default": {"memory": "1Gi"}}]});
    let fixture = Fixture::with(&[
        mutating("m", &[server.webhook("inject", &json!({"rules": fields["rules"]})), server.webhook("allow", &fields)]),
        json!({"apiVersion": "v1", "kind": "LimitRange", "metadata": {"name": "l"}, "spec": limits}),
    ])
    .await;
    let created = create(&fixture.start(), &pod("a")).await.unwrap();
    let sidecar = &created["spec"]["containers"][1];
    assert_eq!(sidecar["terminationMessagePolicy"], "File");
    assert_eq!(sidecar["resources"]["limits"]["memory"], "1Gi");
    // The built-in mutation has changed the object since the second webhook saw it.
    let paths = Vec::from_iter(server.take_calls().into_iter().map(|(path, _)| path));
    assert_eq!(paths, ["inject", "allow", "allow"]);
}

#[tokio::test]
async fn who_has_seen_the_last_change_is_not_called_again() {
    let server = TestWebhook::start().await;
    let webhooks = ["append/a", "allow"]
        .map(|path| server.webhook(path, &json!({"reinvocationPolicy": "IfNeeded"})));
    let fixture = Fixture::with(&[mutating("m", &webhooks)]).await;
    create(&fixture.start(), &config_map("a")).await.unwrap();
    assert_eq!(server.take_calls().len(), 2);
}

#[tokio::test]
async fn bad_patches_are_refused_even_if_failures_are_ignored() {
    let server = TestWebhook::start().await;
    let faults = ["path", "type", "name", "namespace"];
    let webhooks = faults.map(|fault| {
        let conditions = json!([{"name": "n", "expression": format!("request.name == '{fault}'")}]);
        server.webhook(
            &format!("bad/{fault}"),
            &json!({"failurePolicy": "Ignore", "matchConditions": conditions}),
        )
    });
    let fixture =
        Fixture::with(&[&faults.map(config_map)[..], &[mutating("m", &webhooks)]].concat()).await;
    let (objects, options) = (fixture.start(), WriteOptions::default());
    for name in faults {
        let stored = objects.get(CONFIG_MAPS, Some("default"), name).await.unwrap();
        let update = objects.update(
            CONFIG_MAPS,
            Some("default"),
            name,
            config_map(name),
            WrittenPart::None,
            &options,
        );
        let result = update.await;
        assert!(result.is_err(), "{name}: {result:?}");
        let deletion =
            objects.delete(CONFIG_MAPS, Some("default"), name, &DeleteOptions::default()).await;
        assert_refused(deletion, 500, "attempted to modify the object");
        assert_eq!(
            objects.get(CONFIG_MAPS, Some("default"), name).await.unwrap().json(),
            stored.json()
        );
    }
}

#[tokio::test]
async fn a_patch_moves_no_new_object_to_another_namespace() {
    let server = TestWebhook::start().await;
    let fixture =
        Fixture::with(&[mutating("m", &[server.webhook("bad/namespace", &json!({}))])]).await;
    assert_refused(create(&fixture.start(), &config_map("a")).await, 400, "namespace");
}
