//! A seeded fuzzer of definitions, objects, patches and CEL. The crate's README says what it
//! checks, and how to run it for longer.

mod changes;
mod client;
mod dice;
mod kind;
mod protobuf;
mod reads;
mod run;
mod schemas;
mod writes;

use std::ops::Range;

use http::Method;
use serde_json::json;

use super::cluster::{TestCluster, widgets};
use client::{Call, Client, JSON};

const SEEDS_IN_CI: Range<u64> = 0..10;
/// Nothing compacts the store of a test.
const SEEDS_PER_CLUSTER: u64 = 100;

/// `PONTOON_FUZZ_SEEDS` is one seed, or a range such as `0..1000`.
fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var("PONTOON_FUZZ_SEEDS") else { return SEEDS_IN_CI };
    let number = |text: &str| text.parse::<u64>().expect("a seed is a number");
    match text.split_once("..") {
        Some((start, end)) => number(start)..number(end),
        None => number(&text)..number(&text) + 1,
    }
}

#[tokio::test]
async fn nothing_fails_and_all_that_is_stored_can_be_read() {
    let (mut cluster, mut failed, mut stored_writes) = (TestCluster::start().await, Vec::new(), 0);
    for seed in seeds() {
        let outcome = tokio::spawn(run::run(cluster.objects.store().clone(), seed)).await;
        if outcome.is_err() || (seed + 1).is_multiple_of(SEEDS_PER_CLUSTER) {
            cluster = TestCluster::start().await;
        }
        match outcome {
            Ok(count) => stored_writes += count,
            Err(error) => {
                failed.push(format!("PONTOON_FUZZ_SEEDS={seed}: {:.300}", error.to_string()))
            }
        }
    }
    assert!(failed.is_empty(), "\n{}", failed.join("\n"));
    let count = seeds().count();
    assert!(count < 10 || stored_writes > 3 * count, "only {stored_writes} writes have succeeded");
}

#[tokio::test]
async fn a_mutation_with_a_wrong_type_is_a_failure_of_its_policy() {
    let admission = "/apis/admissionregistration.k8s.io/v1/mutatingadmission";
    let expression = "[JSONPatch{op: 'add', path: '/metadata/labels', value: 1}]";
    let rule = json!({"operations": ["CREATE"], "apiGroups": ["a.test"], "apiVersions": ["*"], "resources": ["*"]});
    for (failure_policy, code) in [("Fail", 403), ("Ignore", 201)] {
        let cluster = TestCluster::start().await;
        cluster.define(widgets("a.test", &["v1"])).await;
        let policy = json!({
            "matchConstraints": {"resourceRules": [rule]},
            "failurePolicy": failure_policy, "reinvocationPolicy": "Never",
            "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": expression}}],
        });
        for (plural, spec) in [("policies", policy), ("policybindings", json!({"policyName": "a"}))]
        {
            let object = json!({"metadata": {"name": "a"}, "spec": spec});
            cluster.create(&format!("{admission}{plural}"), object).await;
        }
        let (path, widget) =
            ("/apis/a.test/v1/namespaces/default/widgets", json!({"metadata": {"name": "a"}}));
        let mut client = Client::new(cluster.objects.store().clone(), 0);
        let response = client.send(&Call::new(Method::POST, path, JSON, &widget)).await;
        assert_eq!(response.code, code, "{}", response.text());
    }
}
