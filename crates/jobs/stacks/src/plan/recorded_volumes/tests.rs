//! Deployments of the stack `shop`, whose service `db` may once have had the volume `shop_old`.

use pontoon_docker_types::names::object_name;
use pontoon_model::names::{
    ANNOTATION_DOCKER_VOLUME, ANNOTATION_DOCKER_VOLUME_USE, ANNOTATION_PROVISIONED_BY,
    ANNOTATION_RESTORED_AT, LABEL_HOSTNAME, PROVISIONER_DOCKER,
};
use pontoon_model::resource::{
    NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, STACK_DEPLOYMENTS,
};
use pontoon_stack_types::previews::Preview;

use super::*;
use crate::read::isolation::tests::isolated;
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

/// `db` has these fields in `deploy`, and a volume with this name.
fn spread(deploy: &str, volume: &str) -> DesiredStack {
    let service = format!("{{image: a, volumes: ['data:/data'], deploy: {{{deploy}}}}}");
    let file = format!("services: {{db: {service}}}\nvolumes: {{data: {{name: '{volume}'}}}}");
    desired("default", "shop", &file)
}

/// A cluster that runs a version on these nodes. A volume is `NAME@NODE`, with the replica that has
/// had it last.
fn cluster(running: &[&DesiredStack], nodes: &str, volumes: &[(&str, u32)]) -> Cache {
    let mut cache = cache_with(running);
    for node in nodes.split(' ') {
        insert(&mut cache, NODES, json!({"metadata": {"name": node}}));
    }
    for (id, replica) in volumes {
        let (name, node) = id.split_once('@').unwrap();
        let used = json!({"slots": {format!("{}.{replica}", object_name("shop_db")): 1}});
        let annotations = json!({
            ANNOTATION_PROVISIONED_BY: PROVISIONER_DOCKER, ANNOTATION_DOCKER_VOLUME: name,
            ANNOTATION_DOCKER_VOLUME_USE: used.to_string(),
        });
        let host = json!({"key": LABEL_HOSTNAME, "operator": "In", "values": [node]});
        let affinity = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}});
        let volume = json!({
            "metadata": {"name": id.replace('@', "."), "annotations": annotations},
            "spec": {"local": {"path": "/v"}, "nodeAffinity": affinity},
        });
        insert(&mut cache, PERSISTENT_VOLUMES, volume);
    }
    cache
}

/// The records after these versions have run one after the other.
fn after(versions: &[&DesiredStack], cache: &Cache) -> Vec<RecordedVolume> {
    let mut recorded = Vec::new();
    for version in versions {
        let specs = version.services.iter().map(|service| &service.spec);
        settle(&mut recorded, &mounts(specs), false, "default", cache);
    }
    recorded
}

/// The volumes that the plan asks about. The deployment must fail for the same ones.
fn missing(stack: &Stack, desired: &DesiredStack, cache: &Cache) -> String {
    let changes = destructive_changes(stack, desired, cache);
    let result = require(&mut of_stack(stack, cache), desired, false, cache);
    assert_eq!(result.is_ok(), changes.is_empty(), "{changes:?}");
    Vec::from_iter(changes.iter().map(|it| it.id.replace("missing-volume=", ""))).join(" ")
}

#[test]
fn a_scaled_down_replica_comes_back_with_its_volume_unless_a_user_has_deleted_it() {
    for (name, first, second) in [
        ("v{{.Task.Slot}}", "v1", "v2"),
        ("{{.Service.Name}}-{{ .Task.Slot }}", "shop_db-1", "shop_db-2"),
        ("v", "v", "v"),
    ] {
        let [one, two, three] = [1, 2, 3].map(|count| spread(&format!("replicas: {count}"), name));
        let ids = [format!("{first}@a"), format!("{second}@b")];
        let volumes = [(ids[0].as_str(), 1), (ids[1].as_str(), 2)];
        let whole = cluster(&[&one], "a b", &volumes);
        let mut recorded = after(&[&two, &one], &whole);
        assert_eq!(recorded[0].state, MountState::ScaledDown, "{name}");
        assert_eq!(missing(&stack(Some(&recorded)), &three, &whole), "", "{name}");

        let without = cluster(&[&one], "a b", &volumes[..1]);
        assert_eq!(missing(&stack(Some(&recorded)), &one, &without), "", "{name}");
        assert_eq!(missing(&stack(Some(&recorded)), &three, &without), second, "{name}");

        let mut accepting = stack(Some(&recorded));
        let destructive_changes = destructive_changes(&accepting, &two, &without);
        assert!(destructive_changes[0].message.starts_with("replica 2 of shop_db would start"));
        let plan = DeploymentPlan { destructive_changes, ..DeploymentPlan::default() };
        forget_missing_volumes(&mut accepting, &plan, &without);
        assert_eq!(of_stack(&accepting, &without), recorded[1..], "{name}");

        recorded[0].is_released = true;
        assert_eq!(missing(&stack(Some(&recorded)), &three, &without), "", "{name}");
    }
}

#[test]
fn a_rollback_needs_the_volume_of_every_replica() {
    let [old, new] = ["v{{.Task.Slot}}", "w{{.Task.Slot}}"].map(|name| spread("replicas: 2", name));
    let volumes = [("v1@a", 1), ("v2@b", 2)];
    let recorded = after(&[&old, &new], &cluster(&[], "a b", &volumes));

    // Deleting a former volume doesn't release it.
    assert!(recorded.iter().all(|volume| volume.state == MountState::Former));
    let cache = cluster(&[&new], "a b", &volumes[..1]);
    assert_eq!(missing(&stack(Some(&recorded)), &old, &cache), "v2");
}

#[test]
fn replicas_that_share_a_volume_have_one_record() {
    let recorded = after(&[&spread("replicas: 3", "v")], &cluster(&[], "a", &[("v@a", 2)]));
    assert_eq!(Vec::from_iter(recorded.into_iter().map(|it| it.user)), [VolumeUser::First]);
}

#[test]
fn a_global_service_needs_its_volume_on_each_node_that_has_had_one() {
    for (name, on_a, on_b) in [("v", "v@a", "v@b"), ("v-{{.Node.Hostname}}", "v-a@a", "v-b@b")] {
        let global = spread("mode: global", name);
        let both = [(on_a, 0), (on_b, 0)];
        let stack = stack(Some(&after(&[&global], &cluster(&[], "a b", &both))));

        for (nodes, volumes, expected) in [
            ("a b", &both[..], ""),
            ("a b new", &both[..], ""),
            ("a", &both[..1], ""),
            ("a b", &both[..1], on_b),
        ] {
            let cache = cluster(&[], nodes, volumes);
            assert_eq!(missing(&stack, &global, &cache), expected, "{name} on {nodes}");
        }
    }
}

#[test]
fn a_preview_needs_its_own_volumes_but_not_those_of_a_predecessor() {
    let version = isolated("services: {db: {image: a, volumes: ['v:/v']}}\nvolumes: {v: {}}");
    let mut cache = cache_with(&[]);
    let metadata = json!({"namespace": "default", "name": object_name("shop-a_v")});
    let claim = json!({"metadata": metadata, "spec": {"volumeName": "first"}});
    insert(&mut cache, PERSISTENT_VOLUME_CLAIMS, claim);
    insert(&mut cache, PERSISTENT_VOLUMES, json!({"metadata": {"name": "first"}, "spec": {}}));
    let mut preview = stack(Some(&after(&[&version], &cache)));
    preview.spec.version.preview = Some(Preview::default());
    assert_eq!(missing(&preview, &version, &cache), "");

    let mut cache = cache_with(&[]);
    assert_eq!(missing(&preview, &version, &cache), "shop-a_v");
    let message = &destructive_changes(&preview, &version, &cache)[0].message;
    assert!(message.contains("remove the preview"), "{message}");

    let annotations = preview.metadata.annotations.take();
    let metadata =
        json!({"namespace": "default", "name": "shop-databases", "annotations": annotations});
    insert(&mut cache, STACK_DEPLOYMENTS, json!({"metadata": metadata}));
    assert_eq!(missing(&preview, &version, &cache), "");
}
