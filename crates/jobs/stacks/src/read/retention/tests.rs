//! Tests of the rule for needed images.

use jiff::SignedDuration;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_image::ImageReference;
use pontoon_model::resource::Typed;
use pontoon_stack_types::{DataCopy, ServiceImage};
use serde_json::json;

use super::*;
use crate::read::needs::tests::{cache_with, desired, insert};

fn build(letter: char) -> String {
    format!("stack.local/shop/web:{}", letter.to_ascii_lowercase())
}

/// Each letter is a deployment of that build. A capital letter is a failed deployment.
fn shop(letters: &str) -> StackHistory {
    let mut stack = Stack::default();
    stack.metadata.name = Some("shop".to_owned());
    stack.metadata.namespace = Some("default".to_owned());
    let mut history = Vec::new();
    for (number, letter) in (1..).zip(letters.chars()) {
        let built = ServiceImage { image: build(letter), ..ServiceImage::default() };
        stack.spec.version.builds.insert("web".to_owned(), built);
        let mut deployment = StackDeployment::default();
        deployment.spec.number = number;
        deployment.spec.version = stack.spec.version.clone();
        deployment.status.phase = if letter.is_lowercase() {
            DeploymentPhase::Succeeded
        } else {
            DeploymentPhase::RolledBack
        };
        history.push(deployment);
    }
    (stack, history)
}

/// The tags of the required images, then those of the retained images, cheapest first.
fn needs(cache: &Cache, stack: &StackHistory, day: i64) -> String {
    let now = Timestamp::UNIX_EPOCH + SignedDuration::from_hours(24 * day);
    let needs = image_needs(cache, std::slice::from_ref(stack), now);
    let tag = |name: &ImageReference| name.to_string().pop().unwrap();
    needs.required.iter().map(tag).chain([' ']).chain(needs.retained.iter().map(tag)).collect()
}

#[test]
fn the_last_two_good_versions_are_required() {
    for (letters, expected) in [
        ("abcd", "cd ab"),
        ("abcccc", "bc a"),
        ("abcDE", "bce da"),
        ("abacd", "cd ba"),
        ("abcdefghijkl", "kl cdefghij"),
    ] {
        assert_eq!(needs(&cache_with(&[]), &shop(letters), 0), expected, "{letters}");
    }
}

#[test]
fn an_accepted_rollback_requires_its_build() {
    let mut stack = shop("abcd");
    stack.0.spec.version = stack.1[0].spec.version.clone();
    assert_eq!(needs(&cache_with(&[]), &stack, 0), "acd b");
}

#[test]
fn the_version_before_a_migration_goes_last_while_its_snapshot_lasts() {
    let mut stack = shop("abcde");
    stack.1[1].status.copies = Some(vec![DataCopy::default()]);
    assert_eq!(needs(&cache_with(&[]), &stack, 6), "de cab");
    assert_eq!(needs(&cache_with(&[]), &stack, 8), "de abc");
}

#[test]
fn a_stopped_stack_requires_the_images_that_it_ran() {
    let mut stack = shop("aa");
    stack.1[0].status.images.insert("cron".to_owned(), "z.example/cron:z".to_owned());
    stack.1[1].spec.version.stopped = true;
    assert_eq!(needs(&cache_with(&[]), &stack, 0), "az ");
}

#[test]
fn another_workload_keeps_a_build_even_after_its_stack_is_removed() {
    let file = format!("services: {{web: {{image: '{}'}}}}", build('d'));
    let mut cache = cache_with(&[&desired("default", "shop", &file)]);
    let template =
        |letter| json!({"spec": {"containers": [{"name": "c", "image": build(letter)}]}});
    let spec = json!({"schedule": "@daily", "jobTemplate": {"spec": {"template": template('a')}}});
    let mut metadata = json!({"namespace": "default", "name": "report"});
    let uid = insert(&mut cache, CronJob::RESOURCE, json!({"metadata": metadata, "spec": spec}));

    metadata["ownerReferences"] = json!([{"apiVersion": "batch/v1", "kind": "CronJob", "name": "report", "uid": uid, "controller": true}]);
    let earlier_run = json!({"metadata": metadata, "spec": {"template": template('b')}});
    insert(&mut cache, Job::RESOURCE, earlier_run);

    let mut stack = shop("abcd");
    assert_eq!(needs(&cache, &stack, 0), "acd b");
    stack.0.metadata.deletion_timestamp = Some(Time(Timestamp::UNIX_EPOCH));
    assert_eq!(needs(&cache, &stack, 0), "a ");
}
