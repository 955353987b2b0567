//! Deployments of the stack `shop`, whose service `db` may once have had the volume `shop_old`.

use pontoon_model::names::{
    ANNOTATION_DOCKER_VOLUME, ANNOTATION_PROVISIONED_BY, ANNOTATION_RESTORED_AT, PROVISIONER_DOCKER,
};
use pontoon_model::resource::{PERSISTENT_VOLUMES, STACK_DEPLOYMENTS};

use super::*;
use crate::read::needs::tests::{cache_with, desired, insert};
use crate::read::recorded_volumes::settle;

fn with_volume(volume: &str) -> DesiredStack {
    let service =
        format!("{{image: 'postgres:17', volumes: ['{volume}:/var/lib/postgresql/data']}}");
    desired("default", "shop", &format!("services: {{db: {service}}}\nvolumes: {{{volume}: {{}}}}"))
}

fn add_volume(cache: &mut Cache, name: &str, id: &str, is_restored: bool) {
    let mut annotations =
        json!({ANNOTATION_PROVISIONED_BY: PROVISIONER_DOCKER, ANNOTATION_DOCKER_VOLUME: name});
    if is_restored {
        annotations[ANNOTATION_RESTORED_AT] = json!("now");
    }
    let volume = json!({"metadata": {"name": id, "annotations": annotations}, "spec": {}});
    insert(cache, PERSISTENT_VOLUMES, volume);
}

/// The records after a deployment that has replaced `shop_old` with `shop_new`.
fn after_switch() -> Vec<RecordedVolume> {
    let new = with_volume("new");
    let mut cache = cache_with(&[&with_volume("old")]);
    add_volume(&mut cache, "shop_old", "first", false);
    let mut recorded = Vec::new();
    require(&mut recorded, &new, false, &cache).unwrap();

    add_volume(&mut cache, "shop_new", "second", false);
    settle(&mut recorded, &mounts([&new.services[0].spec]), false, "default", &cache);
    recorded
}

fn stack(recorded: Option<&[RecordedVolume]>) -> Stack {
    let mut stack = Stack::default();
    stack.metadata.namespace = Some("default".to_owned());
    stack.metadata.name = Some("shop".to_owned());
    stack.metadata.annotations = recorded
        .map(|all| [(ANNOTATION_RECORDED_VOLUMES.to_owned(), json!(all).to_string())].into());
    stack
}

#[test]
fn a_rollback_gets_the_recorded_volume_or_fails() {
    for (present, expected) in [
        (Some(("first", false)), Ok("first")),
        (Some(("other", true)), Ok("other")),
        (Some(("other", false)), Err("undelete shop_old --replace`")),
        (None, Err("undelete shop_old`")),
    ] {
        let mut cache = cache_with(&[&with_volume("new")]);
        if let Some((id, is_restored)) = present {
            add_volume(&mut cache, "shop_old", id, is_restored);
        }
        let mut recorded = after_switch();
        let changes = destructive_changes(&stack(Some(&recorded)), &with_volume("old"), &cache);
        let result = require(&mut recorded, &with_volume("old"), false, &cache);

        match expected {
            Ok(id) => {
                assert_eq!((changes, result), (Vec::new(), Ok(())));
                let old = recorded.iter().find(|volume| volume.name == "shop_old").unwrap();
                assert_eq!((old.id.as_deref(), old.state), (Some(id), MountState::Required));
            }
            Err(advice) => {
                assert!(changes[0].message.contains(advice), "{changes:?}");
                assert_eq!(result, Err(MissingVolume(changes[0].message.clone())));
            }
        }
    }
}

#[test]
fn a_removed_stack_starts_empty_only_once_that_is_accepted() {
    let mut cache = cache_with(&[]);
    let annotations = stack(Some(&after_switch())).metadata.annotations;
    let metadata =
        json!({"namespace": "default", "name": "shop-databases", "annotations": annotations});
    insert(&mut cache, STACK_DEPLOYMENTS, json!({"metadata": metadata}));
    add_volume(&mut cache, "shop_old", "first", false);

    // With its older volume, the service would also lack its data.
    for desired in [with_volume("new"), with_volume("old")] {
        let mut stack = stack(None);
        let destructive_changes = destructive_changes(&stack, &desired, &cache);
        let ids = Vec::from_iter(destructive_changes.iter().map(|change| change.id.as_str()));
        assert_eq!(ids, ["missing-volume=shop_new"]);

        let plan = DeploymentPlan { destructive_changes, ..DeploymentPlan::default() };
        forget_missing_volumes(&mut stack, &plan, &cache);
        assert_eq!(require(&mut of_stack(&stack, &cache), &desired, false, &cache), Ok(()));
    }
    let mut inherited = of_stack(&stack(None), &cache);
    assert!(require(&mut inherited, &with_volume("new"), false, &cache).is_err());
}

#[test]
fn a_removed_stack_starts_over_without_a_volume_that_a_user_has_deleted() {
    let mut cache = cache_with(&[]);
    let mut recorded = after_switch();
    recorded[1].is_released = true;
    let annotations = stack(Some(&recorded)).metadata.annotations;
    let metadata =
        json!({"namespace": "default", "name": "shop-databases", "annotations": annotations});
    insert(&mut cache, STACK_DEPLOYMENTS, json!({"metadata": metadata}));
    assert_eq!(destructive_changes(&stack(None), &with_volume("new"), &cache), []);

    add_volume(&mut cache, "shop_new", "second", false);
    assert_eq!(of_stack(&stack(None), &cache), after_switch());
}

#[test]
fn a_volume_that_vanishes_during_a_rollout_stays_required() {
    let old = with_volume("old");
    let mut cache = cache_with(&[&with_volume("new")]);
    add_volume(&mut cache, "shop_old", "first", false);
    let mut recorded = after_switch();
    require(&mut recorded, &old, false, &cache).unwrap();

    let cache = cache_with(&[&old]);
    settle(&mut recorded, &mounts([&old.services[0].spec]), false, "default", &cache);

    assert_eq!(destructive_changes(&stack(Some(&recorded)), &old, &cache).len(), 1);
    assert!(require(&mut recorded, &old, false, &cache).is_err());
}

#[test]
fn a_running_service_keeps_a_volume_that_the_user_has_replaced() {
    let new = with_volume("new");
    let mut cache = cache_with(&[&new]);
    add_volume(&mut cache, "shop_new", "third", false);
    let mut recorded = after_switch();

    assert_eq!(destructive_changes(&stack(Some(&recorded)), &new, &cache), []);
    require(&mut recorded, &new, false, &cache).unwrap();
    assert_eq!(recorded[1].id.as_deref(), Some("third"));
}

#[test]
fn a_db_command_needs_its_volume_even_without_an_identity() {
    let old = with_volume("old");
    let mut cache = cache_with(&[&with_volume("new")]);
    assert_eq!(require(&mut Vec::new(), &old, false, &cache), Ok(()));
    assert!(require(&mut Vec::new(), &old, true, &cache).is_err());

    add_volume(&mut cache, "shop_old", "first", false);
    let mut recorded = Vec::new();
    require(&mut recorded, &old, true, &cache).unwrap();
    assert_eq!(recorded[0].id.as_deref(), Some("first"));
}

#[test]
fn a_rollback_to_a_version_of_an_earlier_release_asks_about_its_volume() {
    let mut old = with_volume("old");
    let mut cache = cache_with(&[&with_volume("new")]);
    assert_eq!(destructive_changes(&stack(None), &old, &cache), []);
    old.is_rollback = true;
    assert_eq!(destructive_changes(&stack(None), &old, &cache).len(), 1);

    add_volume(&mut cache, "shop_old", "first", false);
    assert_eq!(destructive_changes(&stack(None), &old, &cache), []);
    let mut recorded = Vec::new();
    require(&mut recorded, &old, false, &cache).unwrap();
    assert_eq!(
        (recorded[0].id.as_deref(), recorded[0].state),
        (Some("first"), MountState::Required)
    );
}

#[test]
fn a_stopped_service_starts_only_with_its_volume_or_after_a_forced_deletion() {
    let running = with_volume("new");
    let mut stopped = with_volume("new");
    crate::read::version::stop(&mut stopped);
    let mut cache = cache_with(&[&stopped]);
    add_volume(&mut cache, "shop_new", "namesake", false);
    let mut recorded = after_switch();

    require(&mut recorded, &stopped, false, &cache).unwrap();
    settle(&mut recorded, &mounts([&stopped.services[0].spec]), true, "default", &cache);
    assert_eq!(destructive_changes(&stack(Some(&recorded)), &running, &cache).len(), 1);
    assert!(require(&mut recorded.clone(), &running, false, &cache).is_err());

    recorded[1].is_released = true;
    assert_eq!(destructive_changes(&stack(Some(&recorded)), &running, &cache), []);
}
