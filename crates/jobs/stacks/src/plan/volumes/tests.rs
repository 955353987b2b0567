//! The rules for the volumes of the stack `shop`, on the nodes `a` and `b`.

use pontoon_controllers::volumes::{duplicate_in_use, record_on};
use pontoon_docker_types::names::object_name;
use pontoon_model::names::{
    ANNOTATION_CONTAINER, ANNOTATION_DOCKER_VOLUME, ANNOTATION_DOCKER_VOLUME_USE,
    ANNOTATION_PROVISIONED_BY, LABEL_DOCKER_SERVICE, LABEL_HOSTNAME, LABEL_LEAVE_VOLUMES,
    LABEL_VOLUME_GROUP, PROVISIONER_DOCKER,
};
use pontoon_model::resource::{NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS};
use pontoon_services::left_data;
use pontoon_services::mounted::Mounted;
use serde_json::json;

use super::*;
use crate::read::needs::tests::{cache_with, desired, insert, with_swarm_form};
use crate::shared::workloads::specs_with_ports;

/// The volume for `/data` of the service `db`. If this name changes, an upgrade loses the data.
const UNNAMED: &str = "shop_db-data-8c18e7-1";

fn stack_in(namespace: &str, services: &str) -> DesiredStack {
    let volumes = format!(
        "x: {{}}, y: {{}}, z: {{}}, fast: {{name: shop_x, driver: ssd}}, old: {{name: {UNNAMED}}}"
    );
    desired(namespace, "shop", &format!("services: {{{services}}}\nvolumes: {{{volumes}}}"))
}

fn stack(services: &str) -> DesiredStack {
    stack_in("default", services)
}

/// The image `pg` has volumes, `app` has none, and others are unknown.
fn configs() -> ImageConfigs {
    let volumes = vec!["/data/".to_owned(), "/tmp".to_owned()];
    let with_volumes = ImageConfig { volumes, ..ImageConfig::default() };
    [("pg".to_owned(), with_volumes), ("app".to_owned(), ImageConfig::default())].into()
}

fn completed(mut stack: DesiredStack, cache: &Cache) -> DesiredStack {
    complete(&mut stack, &configs(), false, cache).unwrap();
    stack
}

fn add_record(cache: &mut Cache, name: &str, node: &str, user: &str) {
    let used = json!({"slots": {format!("{}.1", object_name(user)): 1}}).to_string();
    let annotations = json!({
        ANNOTATION_PROVISIONED_BY: PROVISIONER_DOCKER, ANNOTATION_DOCKER_VOLUME: name,
        ANNOTATION_DOCKER_VOLUME_USE: used,
    });
    let host = json!({"key": LABEL_HOSTNAME, "operator": "In", "values": [node]});
    let affinity = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}});
    let metadata = json!({"name": format!("{name}-{node}"), "annotations": annotations});
    let spec = json!({"local": {"path": "/v"}, "nodeAffinity": affinity});
    insert(cache, PERSISTENT_VOLUMES, json!({"metadata": metadata, "spec": spec}));
}

/// These services run. The volumes `x` and [`UNNAMED`] are on `a`, `y` is on `b`, and `z` is new.
fn cluster(services: &str) -> Cache {
    let mut cache = cache_with(&[&completed(stack(services), &cache_with(&[]))]);
    for node in ["a", "b"] {
        insert(&mut cache, NODES, json!({"metadata": {"name": node}}));
    }
    for (name, node) in [("shop_x", "a"), (UNNAMED, "a"), ("shop_y", "b")] {
        add_record(&mut cache, name, node, "shop_db");
    }
    cache
}

/// `db` runs with unnamed volumes that end with its task.
fn cluster_without_names(services: &str) -> Cache {
    let mut cache = cache_with(&[&stack(services)]);
    insert(&mut cache, NODES, json!({"metadata": {"name": "a"}}));
    let metadata = json!({
        "name": "task", "namespace": "default", "annotations": {ANNOTATION_CONTAINER: "{}"},
        "labels": {LABEL_DOCKER_SERVICE: object_name("shop_db")},
    });
    let spec = json!({"nodeName": "a", "containers": []});
    let status = json!({"phase": "Running"});
    insert(&mut cache, PODS, json!({"metadata": metadata, "spec": spec, "status": status}));
    cache
}

fn unnamed_paths(stack: &DesiredStack) -> String {
    let unnamed = Mounted::all(&stack.services[0].spec).into_iter().filter(Mounted::is_unnamed);
    Vec::from_iter(unnamed.map(|volume| volume.path())).join(" ")
}

fn endangered(stack: &DesiredStack, cache: &Cache) -> String {
    let destructive_changes = plan(stack, cache).1.into_iter();
    Vec::from_iter(destructive_changes.map(|change| change.id.replace("volume=", ""))).join(" ")
}

#[test]
fn unnamed_volumes_with_data_get_names() {
    for (namespace, fields, expected) in [
        ("default", "image: pg, deploy: {replicas: 3}", "/data"),
        ("default", "image: pg, volumes: ['x:/data/']", ""),
        ("default", "image: pg, volumes: ['x:/data/part']", "/data"),
        ("default", "image: pg, tmpfs: [/data]", ""),
        ("default", "image: app, volumes: [/files, /app/node_modules]", "/files"),
        ("default", "image: pg, volumes: [/a], labels: [pontoon.ephemeral-volumes=/data]", "/a"),
        ("default", "image: pg, volumes: [/a], labels: [pontoon.ephemeral-volumes=all]", ""),
        ("default", "image: pg, deploy: {mode: replicated-job}", ""),
        ("team", "image: pg", "/data"),
        ("team", "image: pg, scale: 2, labels: [pontoon.ephemeral-volumes=/data]", ""),
    ] {
        let stack = completed(stack_in(namespace, &format!("db: {{{fields}}}")), &cache_with(&[]));
        assert_eq!(unnamed_paths(&stack), expected, "{fields}");
    }
}

#[test]
fn replicas_outside_default_do_not_start_to_lose_files() {
    let team = |fields: &str| stack_in("team", &format!("db: {{{fields}}}"));
    let single = completed(team("image: pg"), &cache_with(&[]));
    for (running, is_refused) in [
        (None, true),
        (Some(team("image: app, scale: 2")), true),
        (Some(team("image: pg, scale: 3")), false),
        (Some(team("image: unknown, scale: 2")), false),
        (Some(single), false),
    ] {
        let cache = cache_with(&Vec::from_iter(&running));
        let error = complete(&mut team("image: pg, scale: 2"), &configs(), false, &cache).err();
        assert_eq!(error.is_some(), is_refused, "{error:?}");
        assert!(error.is_none_or(|why| why.contains("db would lose its files at /data")));
    }
}

#[test]
fn a_dropped_volume_is_found_outside_default() {
    let team = |fields: &str| stack_in("team", &format!("db: {{{fields}}}"));
    let running = team("image: a, volumes: ['x:/data']");
    let mut cache = cache_with(&[&running]);
    let metadata = json!({"name": object_name("shop_x"), "namespace": "team"});
    let claim = json!({"metadata": metadata, "spec": {"volumeName": "disk"}});
    insert(&mut cache, PERSISTENT_VOLUME_CLAIMS, claim);

    // With another image, the service can't be mistaken for a renamed one.
    assert_eq!(endangered(&team("image: b"), &cache), "shop_x");
    assert_eq!(endangered(&team("image: b, volumes: ['x:/data']"), &cache), "");
    assert_eq!(specs_with_ports(&running.name, &cache)[0].name, "shop_db");
}

#[test]
fn no_two_tasks_open_an_unnamed_volume() {
    let file = "db: {image: pg, deploy: {update_config: {order: start-first}}}";
    let spec = completed(stack(file), &cache_with(&[])).services.remove(0).spec;

    let volume = &Mounted::all(&spec)[0];
    assert_eq!(volume.name(), UNNAMED);
    assert_ne!(volume.name_in("2"), UNNAMED);
    for config in [spec.update_config.unwrap(), spec.rollback_config.unwrap()] {
        assert_eq!((config.order.as_str(), config.parallelism), ("stop-first", 1));
    }
}

#[test]
fn only_the_way_back_from_a_failure_takes_the_volume_of_an_image_away() {
    let cache = cluster("db: {image: pg}");
    for (image, is_way_back, expected) in
        [("app", false, "/data"), ("unknown", true, "/data"), ("app", true, "")]
    {
        let mut stack = stack(&format!("db: {{image: {image}}}"));
        complete(&mut stack, &configs(), is_way_back, &cache).unwrap();
        assert_eq!(unnamed_paths(&stack), expected, "{image}");
    }
}

#[test]
fn a_pre_deploy_command_gets_the_volumes_of_the_only_replica_or_stops_the_deployment() {
    let cache = cluster("web: {image: app}");
    let with_command = |fields: &str| {
        let service = format!("{{x-pre_deploy: {{command: migrate}}, {fields}}}");
        let volumes = "x: {}, own: {name: '{{.Service.Name}}-{{.Task.Slot}}'}";
        desired("default", "shop", &format!("services: {{db: {service}}}\nvolumes: {{{volumes}}}"))
    };
    let apart = "deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}";
    for (fields, expected) in [
        ("image: pg", Some(UNNAMED)),
        ("image: app, volumes: [/data]", Some(UNNAMED)),
        ("image: app, volumes: ['own:/data']", Some("shop_db-1")),
        ("image: pg, volumes: ['x:/data'], scale: 2", Some("shop_x")),
        ("image: pg, scale: 2, labels: [pontoon.ephemeral-volumes=all]", Some("")),
        ("image: pg, scale: 2", None),
        ("image: app, volumes: ['own:/data'], scale: 2", None),
        ("image: pg, deploy: {mode: global}", None),
        (&format!("image: app, volumes: ['x:/data'], {apart}"), None),
    ] {
        let mut stack = with_command(fields);
        let result = complete(&mut stack, &configs(), false, &cache);
        let Some(expected) = expected else {
            assert!(result.unwrap_err().contains("can only change one of them"), "{fields}");
            continue;
        };
        result.unwrap();

        let step = &stack.steps[0].spec;
        let mounted = String::from_iter(step.mounts().map(|mount| mount.source.as_str()));
        let group = step.marks.volume_group.clone().unwrap_or_default();
        assert_eq!([mounted, String::from_iter(group.volumes)], [expected; 2], "{fields}");
    }

    let cache = cluster_without_names("db: {image: pg}");
    let error = complete(&mut with_command("image: pg"), &configs(), false, &cache).unwrap_err();
    assert!(error.contains("still inside the running replica"), "{error}");
}

#[test]
fn services_are_grouped_through_others() {
    let services = "
        a: {image: app, volumes: ['x:/x'], x-pre_deploy: {command: migrate}},
        b: {image: app, volumes: ['y:/y'], deploy: {placement: {constraints: [node.role==worker]}}},
        c: {image: app, volumes: ['x:/x', 'y:/y']},
        d: {image: app, volumes: ['z:/z'], deploy: {replicas: 3}},
        e: {image: app, volumes: ['x:/x', 'z:/z'], deploy: {mode: global}}";
    let stack = completed(stack(services), &cache_with(&[]));

    let shared =
        r#"{"allReplicas":true,"constraints":["node.role==worker"],"volumes":["shop_x","shop_y"]}"#;
    let all = stack.steps.iter().chain(&stack.services);
    let labels = all.map(|service| service.spec.to_docker().labels.remove(LABEL_VOLUME_GROUP));
    let labels = Vec::from_iter(labels.map(Option::unwrap_or_default));
    let own = r#"{"allReplicas":true,"volumes":["shop_z"]}"#;
    assert_eq!(labels, [shared, shared, shared, shared, own, ""]);
}

#[test]
fn each_volume_has_a_line() {
    let lines = |services: &str, cache: &Cache| {
        let lines = plan(&completed(stack(services), cache), cache).0.into_iter();
        Vec::from_iter(
            lines.map(|line| format!("{:?} {}: {}", line.action, line.name, line.detail)),
        )
    };
    let before =
        "db: {image: app, volumes: ['x:/x', 'y:/y']}, web: {image: app, volumes: ['x:/x']}";
    let after = "db: {image: app, volumes: ['x:/x', 'z:/z']}, web: {image: app, volumes: ['z:/z']}";
    let mut cache = cluster(before);
    let expected = [
        "Keep shop_x: on node a",
        "Add shop_z: new, shared by db, web on one node",
        "Remove shop_y: no longer used, stays on node b",
    ];
    assert_eq!(lines(after, &cache), expected);

    let replicas = "db: {image: app, volumes: ['z:/z'], \
        deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}}";
    assert_eq!(
        lines(replicas, &cache)[0],
        "Add shop_z: new, at /z of db, one for each replica's node"
    );

    assert_eq!(
        lines(&replicas.replace("z:/z", "x:/new"), &cache)[0],
        "Keep shop_x: on node a, now at /new, one for each replica's node; a new one starts empty"
    );

    add_record(&mut cache, "shop_x", "b", "shop_web");
    assert_eq!(lines(before, &cache)[0], "Keep shop_x: split: different files on nodes a, b");
    assert_eq!(endangered(&stack(before), &cache), "");
}

#[test]
fn only_leaving_data_behind_is_destructive() {
    let (named, unnamed) = ("db: {image: pg, volumes: ['x:/data']}", "db: {image: pg}");
    let bound = "db: {image: pg, volumes: ['/srv:/data']}";
    let on = |node: &str| {
        let placement = format!("placement: {{constraints: [node.hostname=={node}]}}");
        format!("db: {{image: pg, volumes: ['x:/data'], deploy: {{{placement}}}}}")
    };
    for (before, after, expected) in [
        (named, named, ""),
        (named, "db: {image: pg, volumes: ['z:/data']}", "shop_x"),
        (named, "db: {image: pg, volumes: ['y:/data']}", "shop_x"),
        ("db: {image: pg, volumes: ['y:/data', 'x:/copy:ro']}", named, ""),
        (named, "db: {image: pg, volumes: ['x:/typo']}", "shop_x"),
        (named, "db: {image: pg, volumes: ['fast:/data']}", "shop_x"),
        (named, "db: {image: app, volumes: ['x:/moved']}", ""),
        ("db: {image: app, volumes: ['x:/x']}", "db: {image: app}", "shop_x"),
        (named, "web: {image: app}", ""),
        (named, "sql: {image: pg, volumes: ['x:/data']}", ""),
        (named, "sql: {image: 'pg:2', volumes: ['z:/data']}", "shop_x"),
        (named, "db: {image: pg, volumes: ['x:/data', 'z:/z']}", ""),
        (named, "db: {image: pg, volumes: ['x:/data', 'y:/y']}", "shop_y"),
        (named, &on("a"), ""),
        (named, &on("b"), "shop_x"),
        (named, unnamed, "shop_x"),
        (&on("b"), &on("b"), ""),
        ("db: {image: app, volumes: ['x:/x:ro']}", "db: {image: app}", ""),
        (unnamed, unnamed, ""),
        (unnamed, "db: {image: app}", ""),
        (unnamed, "db: {image: pg, volumes: [/data]}", ""),
        (unnamed, "db: {image: pg, volumes: ['z:/data']}", UNNAMED),
        (unnamed, "db: {image: pg, volumes: ['old:/data']}", ""),
        (unnamed, "db: {image: pg, labels: [pontoon.ephemeral-volumes=all]}", ""),
        (unnamed, "sql: {image: pg}", UNNAMED),
        (unnamed, "sql: {image: pg}, tool: {image: pg}", UNNAMED),
        (named, "a: {image: pg}, sql: {image: pg, volumes: ['x:/data']}", ""),
        (bound, "db: {image: pg, volumes: ['z:/data']}", "shop_z"),
        (bound, named, ""),
        ("web: {image: app}", "db: {image: pg, volumes: ['fast:/data']}", "shop_x"),
    ] {
        let cache = cluster(before);
        for stack in [stack(after), completed(stack(after), &cache)] {
            assert_eq!(endangered(&stack, &cache), expected, "from {before} to {after}");
        }
    }
}

#[test]
fn a_volume_that_ends_with_its_task_needs_an_heir() {
    for before in ["db: {image: pg}", "db: {image: app, volumes: [/data]}"] {
        let cache = cluster_without_names(before);
        for (after, is_refused) in [
            (before, false),
            ("db: {image: pg, volumes: ['z:/data']}", false),
            ("db: {image: pg, volumes: ['z:/data'], x-pre_deploy: {command: migrate}}", true),
            ("db: {image: pg, volumes: ['fast:/data']}", true),
            ("db: {image: app}", true),
            ("db: {image: app, labels: [pontoon.ephemeral-volumes=all]}", false),
            ("sql: {image: pg}, web: {image: app}", true),
            ("web: {image: other}", true),
            ("web: {image: other, deploy: {replicas: 0}}", true),
        ] {
            let error = complete(&mut stack(after), &configs(), false, &cache).err();
            let is_erasure = error.map(|error| error.contains("/data would be erased"));
            assert_eq!(is_erasure, is_refused.then_some(true), "from {before} to {after}");
        }
    }
}

/// The service `db` with these mounts, and these fields in `deploy`.
fn db(mounts: &str, deploy: &str) -> String {
    format!("db: {{image: app, volumes: [{mounts}], deploy: {{{deploy}}}}}")
}

#[test]
fn dockers_api_leaves_data_only_with_the_label_that_its_refusal_names() {
    let on_b = "placement: {constraints: [node.hostname==b]}";
    let job = format!("{on_b}, mode: replicated-job");
    let free = format!("{on_b}, labels: [pontoon.wait-for-node=false]");
    for (before, after, deploy, expected) in [
        ("'x:/data'", "'x:/data', 'z:/z'", "", ""),
        ("'x:/data'", "'x:/moved'", "", "shop_x"),
        ("'x:/data'", "'z:/data'", "", "shop_x"),
        ("'x:/data'", "'old:/data'", "", ""),
        ("'x:/data'", "'y:/data'", "", "shop_x"),
        ("'x:/data'", "'fast:/data'", "", "shop_x:driver"),
        ("'x:/data'", "/data", "", "shop_x"),
        ("'x:/data'", "", "", "shop_x"),
        ("'x:/data:ro'", "", "", ""),
        ("'x:/data', 'z:/copy'", "'z:/data'", "", "shop_x"),
        ("'x:/data', 'old:/copy'", "'old:/data'", "", ""),
        ("'/srv:/data', 'x:/copy'", "'x:/data'", "", ""),
        ("'/srv:/data'", "/data", "", "/srv"),
        ("'x:/data'", "'x:/data'", &job, "shop_x@a"),
        ("", "'fast:/data'", "", "shop_x:driver"),
        ("'/srv:/data'", "'z:/data'", "", "/srv"),
        ("'x:/data'", "'x:/data'", on_b, "shop_x@a"),
        ("'x:/data'", "'x:/data'", &free, ""),
        ("'y:/data'", "'y:/data'", on_b, ""),
    ] {
        let cache = cluster(&db(before, ""));
        let [old, mut new] =
            [db(before, ""), db(after, deploy)].map(|file| stack(&file).services.remove(0).spec);
        let refusal = left_data::check("default", Some(&old), &new, &cache).err();
        let message = refusal.map(|error| error.message).unwrap_or_default();
        assert_eq!(message.rsplit('=').next(), Some(expected), "from {before} to {after}");

        new.labels.insert(LABEL_LEAVE_VOLUMES.to_owned(), expected.to_owned());
        left_data::check("default", Some(&old), &new, &cache).unwrap();
    }
}

#[test]
fn only_an_accepted_constraint_releases_a_volume() {
    let on =
        |node: &str| db("'x:/x'", &format!("placement: {{constraints: [node.hostname=={node}]}}"));
    for (before, after, expected) in
        [("a", "b", Some("shop_x@a")), ("b", "b", None), ("a", "unknown", None)]
    {
        let stack = completed(stack(&on(after)), &cluster(&on(before)));
        let label = stack.services[0].spec.labels.get(LABEL_LEAVE_VOLUMES);
        assert_eq!(label.map(String::as_str), expected, "from {before} to {after}");
    }

    let mut way_back = stack(&on("b"));
    complete(&mut way_back, &configs(), true, &cluster(&on("a"))).unwrap();
    assert!(!way_back.services[0].spec.labels.contains_key(LABEL_LEAVE_VOLUMES));
}

#[test]
fn a_volume_is_left_behind_unless_each_node_is_meant_to_have_one() {
    let global = "agent: {image: app, volumes: ['x:/x'], deploy: {mode: global}}";
    for (services, expected) in [
        (db("'x:/x'", ""), [true, false]),
        (db("'fast:/x'", ""), [true, true]),
        (db("'x:/x'", "replicas: 2"), [false, false]),
        (db("'x:/x'", "labels: [pontoon.wait-for-node=false]"), [false, false]),
        (format!("{}, {global}", db("'x:/x'", "")), [false, false]),
    ] {
        let mut cache = cluster(&services);
        add_record(&mut cache, "shop_x", "b", "shop_db");

        let records = ["a", "b"].map(|node| record_on(&cache, node, "shop_x").unwrap());
        assert_eq!(
            records.map(|record| duplicate_in_use(&cache, &record).is_some()),
            expected,
            "{services}"
        );
    }
}

fn replicas(count: u32) -> String {
    format!("db: {{image: app, volumes: ['x:/data'], deploy: {{replicas: {count}}}}}")
}

fn swarm_replicas(count: u32) -> DesiredStack {
    with_swarm_form(&format!("services: {{{}}}\nvolumes: {{x: {{}}}}", replicas(count)))
}

/// The replicas of a Swarm service, with their volume on these nodes.
fn swarm_cluster(count: u32, nodes: &[&str]) -> Cache {
    let mut cache = cache_with(&[&completed(swarm_replicas(count), &cache_with(&[]))]);
    for node in ["a", "b"] {
        insert(&mut cache, NODES, json!({"metadata": {"name": node}}));
    }
    for node in nodes {
        add_record(&mut cache, "shop_x", node, "shop_db");
    }
    cache
}

#[test]
fn more_replicas_of_a_swarm_service_would_split_a_volume() {
    let cache = swarm_cluster(1, &["a"]);
    assert_eq!(endangered(&completed(swarm_replicas(2), &cache), &cache), "split=shop_x");
    assert_eq!(endangered(&completed(stack(&replicas(2)), &cache), &cache), "");
}

#[test]
fn replacing_a_swarm_service_would_leave_a_part_behind() {
    let cache = swarm_cluster(2, &["a", "b"]);
    assert_eq!(endangered(&completed(swarm_replicas(2), &cache), &cache), "");
    assert_eq!(endangered(&completed(stack(&replicas(2)), &cache), &cache), "split=shop_x");
}

#[test]
fn fewer_replicas_would_leave_a_part_behind() {
    let mut cache = cluster(&replicas(2));
    add_record(&mut cache, "shop_x", "b", "shop_db");
    assert_eq!(endangered(&completed(stack(&replicas(2)), &cache), &cache), "");
    assert_eq!(endangered(&completed(stack(&replicas(1)), &cache), &cache), "split=shop_x");
}
