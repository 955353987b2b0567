//! When webhooks are called, how they are reached, and what happens if they are not.

use pontoon_apiserver::{DeleteOptions, WriteOptions, WrittenPart};
use pontoon_model::resource::{CONFIG_MAPS, PODS, VALIDATING_WEBHOOK_CONFIGURATIONS};
use serde_json::{Value, json};

use super::server::TestWebhook;
use super::{
    Fixture, assert_refused, config_map, create, eventually, pod, rules, validating, with_notes,
};
use crate::client::MAX_CALLS;

/// The fields of a webhook that is only for the ConfigMap with this name.
fn only_for(name: &str) -> Value {
    let expression = format!("object.metadata.name == '{name}'");
    json!({"name": format!("{name}.example.com"), "matchConditions": [{"name": "n", "expression": expression}]})
}

#[tokio::test]
async fn a_webhook_for_everything_counts_from_the_start_and_can_be_removed() {
    let server = TestWebhook::start().await;
    let everything =
        validating(&[server.webhook("deny", &json!({"rules": rules("*", "*", "*/*")}))]);
    let fixture = Fixture::with(std::slice::from_ref(&everything)).await;
    let (objects, client) = with_notes(&fixture.start());
    let denied = "admission webhook \"deny.example.com\" denied the request: no";
    assert_refused(create(&objects, &config_map("a")).await, 403, denied);
    assert_eq!(client.notes().warnings, ["denied"]);
    let options = DeleteOptions::default();
    objects.delete(VALIDATING_WEBHOOK_CONFIGURATIONS, None, "checks", &options).await.unwrap();
    eventually("it is gone", async || create(&objects, &config_map("a")).await.is_ok()).await;
    create(&objects, &everything).await.unwrap();
    let is_denied = async || create(&objects, &config_map("a")).await.is_err_and(|e| e.code == 403);
    eventually("it is back", is_denied).await;
}

#[tokio::test]
async fn a_webhook_sees_each_operation_over_one_connection() {
    let server = TestWebhook::start().await;
    let fixture = Fixture::with(&[validating(&[server.webhook("warn", &json!({}))])]).await;
    let (objects, client) = with_notes(&fixture.start());
    let mut object = create(&objects, &config_map("a")).await.unwrap();
    object["data"]["log"] = json!("new");
    let dry_run = WriteOptions { dry_run: true, ..WriteOptions::default() };
    objects
        .update(CONFIG_MAPS, Some("default"), "a", object, WrittenPart::None, &dry_run)
        .await
        .unwrap();
    objects.delete(CONFIG_MAPS, Some("default"), "a", &DeleteOptions::default()).await.unwrap();
    create(&objects, &pod("other")).await.unwrap();
    let summary = |(_, r): (String, Value)| {
        assert_eq!(
            [&r["name"], &r["namespace"], &r["userInfo"]["username"]],
            ["a", "default", "admin"]
        );
        let (new, old) = (&r["object"]["data"]["log"], &r["oldObject"]["data"]["log"]);
        json!([r["operation"], new, old, r["dryRun"], r["options"]["kind"]])
    };
    let expected = [
        json!(["CREATE", "", null, false, "CreateOptions"]),
        json!(["UPDATE", "new", "", true, "UpdateOptions"]),
        json!(["DELETE", null, "", false, "DeleteOptions"]),
    ];
    assert_eq!(Vec::from_iter(server.take_calls().into_iter().map(summary)), expected);
    assert_eq!(client.notes().warnings, ["careful"]);
    assert_eq!(client.notes().audit["warn.example.com/a"], "b");
    assert_eq!(server.accepted_connections(), 1);
    server.close_connections();
    create(&objects, &config_map("b")).await.unwrap();
}

#[tokio::test]
async fn validating_webhooks_are_called_at_once() {
    let server = TestWebhook::start().await;
    // Each answers only when both were called.
    let webhooks = ["pair/a", "pair/b"].map(|path| server.webhook(path, &json!({})));
    let fixture = Fixture::with(&[validating(&webhooks)]).await;
    create(&fixture.start(), &config_map("a")).await.unwrap();
    assert_eq!(server.take_calls().len(), 2);
}

#[tokio::test]
async fn failures_follow_the_failure_policy() {
    let (server, other) = (TestWebhook::start().await, TestWebhook::start().await);
    let bundle = |bundle: &str| json!({"clientConfig": {"caBundle": bundle}});
    let cases = [
        ("hang", json!({"timeoutSeconds": 1}), "/hang?timeout=1s\": context deadline exceeded"),
        ("crash", json!({}), "502 Bad Gateway: \"oops\""),
        ("flood", json!({}), "the response has more than"),
        ("append", json!({}), "validating webhook may not return response.patch"),
        ("stranger", bundle(&other.ca_bundle), "invalid peer certificate"),
        ("garbage", bundle("Cg=="), "unable to load root certificates"),
    ];
    let mut webhooks = Vec::new();
    for (path, fields, _) in &cases {
        for (name, policy) in [(path.to_string(), "Fail"), (format!("{path}-ignored"), "Ignore")] {
            let mut webhook = server.webhook(path, fields);
            pontoon_model::patch::merge(&mut webhook, &only_for(&name)).unwrap();
            webhook["failurePolicy"] = json!(policy);
            webhooks.push(webhook);
        }
    }
    let fixture = Fixture::with(&[validating(&webhooks)]).await;
    let objects = fixture.start();
    for (path, _, words) in cases {
        let result = create(&objects, &config_map(path)).await;
        assert_refused(
            result.clone(),
            500,
            &format!("failed calling webhook \"{path}.example.com\""),
        );
        assert_refused(result, 500, words);
        let (objects, client) = with_notes(&objects);
        create(&objects, &config_map(&format!("{path}-ignored"))).await.unwrap();
        assert!(client.notes().audit.keys().any(|key| key.starts_with("failed-open.")), "{path}");
    }
}

#[tokio::test]
async fn a_webhook_that_hangs_holds_up_no_other_write() {
    let server = TestWebhook::start().await;
    let mut webhook = server.webhook("hang", &only_for("stuck"));
    webhook["timeoutSeconds"] = json!(30);
    let fixture = Fixture::with(&[validating(&[webhook])]).await;
    let (objects, stuck) = (fixture.start(), config_map("stuck"));
    let others = async {
        eventually("it is called", async || !server.take_calls().is_empty()).await;
        create(&objects, &config_map("other")).await.unwrap();
        create(&objects.without_plugins(), &stuck).await.unwrap();
    };
    tokio::select! {
        result = create(&objects, &stuck) => panic!("{result:?}"),
        () = others => {}
    }
}

#[tokio::test]
async fn further_calls_wait_while_a_server_has_its_most_connections() {
    let server = TestWebhook::start().await;
    let (mut stuck, mut late) =
        (server.webhook("hang", &only_for("stuck")), server.webhook("warn", &only_for("late")));
    (stuck["timeoutSeconds"], late["timeoutSeconds"]) = (json!(30), json!(1));
    let fixture = Fixture::with(&[validating(&[stuck, late])]).await;
    let (objects, stuck, late) = (fixture.start(), config_map("stuck"), config_map("late"));
    let waiting = async {
        let is_full = async || server.accepted_connections() == MAX_CALLS;
        eventually("all are connected", is_full).await;
        assert_refused(create(&objects, &late).await, 500, "context deadline exceeded");
        assert_eq!(server.accepted_connections(), MAX_CALLS);
    };
    let hanging = futures::future::join_all((0..MAX_CALLS).map(|_| create(&objects, &stuck)));
    tokio::select! {
        results = hanging => panic!("{results:?}"),
        () = waiting => {}
    }
    create(&objects, &late).await.unwrap();
}

#[tokio::test]
async fn selectors_and_conditions_decide_on_the_call() {
    let server = TestWebhook::start().await;
    let fields = json!({
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "default"}},
        "matchConditions": [
            {"name": "a", "expression": "object.data.deny == 'yes'"},
            {"name": "b", "expression": "request.name != 'skipped'"},
        ],
    });
    let fixture = Fixture::with(&[validating(&[server.webhook("deny", &fields)])]).await;
    let objects = fixture.start();
    create(&objects, &config_map("skipped")).await.unwrap();
    let mut object = config_map("a");
    assert_refused(create(&objects, &object).await, 403, "resulted in error: no such key: deny");
    object["data"]["deny"] = json!("yes");
    assert_refused(create(&objects, &object).await, 403, "denied the request");
    object["metadata"]["namespace"] = json!("kube-public");
    create(&objects, &object).await.unwrap();
    assert_eq!(server.take_calls().len(), 1);
}

/// Creates a Service with pods at these addresses, of which the Endpoints say the second.
async fn service(fixture: &Fixture, name: &str, port: u16, addresses: &[(&str, &str)]) {
    let mut listed = Vec::new();
    for (i, (own, claimed)) in addresses.iter().enumerate() {
        let name = format!("{name}-{i}");
        let mut pod = create(&fixture.plain, &pod(&name)).await.unwrap();
        pod["status"]["podIP"] = json!(own);
        let options = WriteOptions::default();
        fixture
            .plain
            .update(PODS, Some("default"), &name, pod, WrittenPart::Status, &options)
            .await
            .unwrap();
        listed.push(json!({"ip": claimed, "targetRef": {"kind": "Pod", "name": name}}));
    }
    let (metadata, spec) = (json!({"name": name}), json!({"ports": [{"port": 443}]}));
    let service =
        json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec});
    create(&fixture.plain, &service).await.unwrap();
    // Past validation, which allows no endpoint on loopback.
    let subsets = json!([{"addresses": listed, "ports": [{"port": port}]}]);
    let metadata = json!({"name": name, "namespace": "default"});
    let endpoints =
        json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": metadata, "subsets": subsets});
    let key = pontoon_model::resource::ENDPOINTS.key(Some("default"), name);
    fixture.plain.store().put(key, endpoints.to_string()).await.unwrap();
}

#[tokio::test]
async fn a_service_leads_to_those_of_its_pods_that_answer() {
    let server = TestWebhook::start().await;
    let webhooks = ["hook", "misnamed", "forged", "outside", "missing"].map(|name| {
        let mut webhook = server.webhook("allow", &only_for(name));
        let service = json!({"namespace": "default", "name": name, "path": "/deny"});
        webhook["clientConfig"] = json!({"service": service, "caBundle": server.ca_bundle});
        webhook
    });
    let fixture = Fixture::with(&[validating(&webhooks)]).await;
    let (up, down, outside) = ("127.0.0.1", "127.0.0.2", "127.0.0.3");
    service(&fixture, "hook", server.port, &[(down, down), (up, up), (outside, outside)]).await;
    service(&fixture, "misnamed", server.port, &[(up, up)]).await;
    service(&fixture, "forged", server.port, &[(down, up)]).await;
    service(&fixture, "outside", server.port, &[(outside, outside)]).await;
    let objects = fixture.start();
    for _ in 0..6 {
        assert_refused(create(&objects, &config_map("hook")).await, 403, "denied the request");
    }
    let failures = [
        ("misnamed", "not valid for name"),
        ("forged", "no endpoints available for service \"forged\""),
        ("outside", "address not allowed"),
        (
            "missing",
            "https://missing.default.svc:443/deny?timeout=10s\": services \"missing\" not found",
        ),
    ];
    for (name, words) in failures {
        assert_refused(create(&objects, &config_map(name)).await, 500, words);
    }
}
