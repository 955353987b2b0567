//! Plans of the stack `shop`, beside its neighbour `blog`.

mod safeguards;

use pontoon_compose::DeploymentInputs;
use pontoon_compose::databases::data_for;
use pontoon_docker_types::names::object_name;
use pontoon_model::names::{
    ANNOTATION_DOCKER_VOLUME, ANNOTATION_PROVISIONED_BY, LABEL_HOSTNAME, PROVISIONER_DOCKER,
    TAINT_OUT_OF_SERVICE,
};
use pontoon_model::node_state::LOST;
use pontoon_model::resource::{INGRESSES, NODES, PERSISTENT_VOLUMES, PODS, SERVICES};
use pontoon_model::stack::StackName;
use pontoon_stack_types::previews::Preview;
use pontoon_stack_types::{Adjustment, AppSettings, ProjectOrigin, ProjectVolume};
use serde_json::json;

use super::*;
use crate::read::needs::tests::{cache_with, desired, insert};
use crate::shared::lines::LINES_MAX;

fn version(services: &str) -> StackVersion {
    let file = format!("services: {{{services}}}\nvolumes: {{data: {{}}}}");
    StackVersion { files: [("compose.yaml".to_owned(), file)].into(), ..StackVersion::default() }
}

fn objects(version: &StackVersion) -> DesiredStack {
    let inputs = DeploymentInputs::default();
    DesiredStack::of(&StackName::new("default", "shop"), version, &inputs).unwrap()
}

fn plan_in(cache: &Cache, old: Option<&StackVersion>, new: &StackVersion) -> DeploymentPlan {
    Transition { old, new, desired: &objects(new), history: &[], is_rollback: false }.plan(cache)
}

fn plan(old: &StackVersion, new: &StackVersion) -> DeploymentPlan {
    plan_in(&cache_with(&[&objects(old)]), Some(old), new)
}

/// The changes, without those of volumes.
fn lines(plan: &DeploymentPlan) -> String {
    let line = |PlannedChange { action, name, detail, gap, .. }: &PlannedChange| {
        format!("{action:?} {name} {detail}{}", if *gap { " (gap)" } else { "" }).trim().to_owned()
    };
    let changes = plan.changes.iter().filter(|change| change.kind != PlannedKind::Volume);
    Vec::from_iter(changes.map(line)).join("; ")
}

/// The IDs of the destructive changes. A conflict has a mark.
fn destructive_changes(plan: &DeploymentPlan) -> String {
    let id = |destructive: &DestructiveChange| {
        format!("{}{}", destructive.id, if destructive.is_conflict { "!" } else { "" })
    };
    Vec::from_iter(plan.destructive_changes.iter().map(id)).join(" ")
}

#[test]
fn it_names_what_changes_and_nothing_else() {
    let (web, db) = ("web: {image: a}", "db: {image: a, volumes: ['data:/data']}");
    for (old, new, expected) in [
        (web, web, ""),
        (web, "web: {image: b}", "Change shop_web image"),
        (web, "api: {image: a, scale: 2}", "Add shop_api 2 replicas; Remove shop_web"),
        (web, "web: {image: a, environment: [A=1]}", "Change shop_web variables; Add A"),
        (web, "web: {image: a, x-pre_deploy: {command: a}}", "Run shop_web before the rollout"),
        (db, &db.replace("image: a", "image: b"), "Change shop_db image (gap)"),
        (db, &db.replace("db", "sql"), "Add shop_sql; Remove shop_db replaced by shop_sql (gap)"),
        (&format!("{db}, {}", db.replace("db", "tool")), db, "Remove shop_tool"),
        (db, &db.replace("a,", "a, scale: 2,"), "Change shop_db from 1 to 2 replicas"),
        (
            "web: {image: a, x-ports: ['a.test:80']}",
            "web: {image: b, ports: ['81-83:81-83']}",
            "Change shop_web image; Remove a.test; Add 81-83 to shop_web, on all nodes",
        ),
    ] {
        let plan = plan(&version(old), &version(new));
        assert_eq!(
            (lines(&plan).as_str(), destructive_changes(&plan).as_str()),
            (expected, ""),
            "{new}"
        );
    }
}

#[test]
fn a_deployment_that_would_wait_for_a_lost_node_is_refused() {
    let running = "web: {image: a}, db: {image: a, volumes: ['data:/data']}";
    let is_refused = |reason: &str, taint: &str, new: &str| {
        let old = version(running);
        let mut cache = cache_with(&[&objects(&old)]);
        let status = if reason == LOST { "Unknown" } else { "False" };
        let ready = json!({"type": "Ready", "status": status, "reason": reason});
        let node = json!({
            "metadata": {"name": "a"}, "status": {"conditions": [ready]},
            "spec": {"taints": [{"key": taint, "effect": "NoExecute"}]},
        });
        insert(&mut cache, NODES, node);
        let annotations = json!({
            ANNOTATION_PROVISIONED_BY: PROVISIONER_DOCKER, ANNOTATION_DOCKER_VOLUME: "shop_data",
        });
        let host = json!({"key": LABEL_HOSTNAME, "operator": "In", "values": ["a"]});
        let affinity = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}});
        let record = json!({
            "metadata": {"name": "record", "annotations": annotations},
            "spec": {"local": {"path": "/v"}, "nodeAffinity": affinity},
        });
        insert(&mut cache, PERSISTENT_VOLUMES, record);
        let new = version(new);
        // A deployment that has begun checks its own plan again, and must not fail for a reboot.
        assert!(!destructive_changes(&plan_in(&cache, Some(&old), &new)).contains("node="));
        !crate::plan::lost_nodes::conflicts(&objects(&new), &new, &cache).is_empty()
    };
    let new_web = running.replace("web: {image: a", "web: {image: b");
    let new_db = running.replace("db: {image: a", "db: {image: b");
    let other_volume = running.replace("'data:/data'", "");
    let stopped_db = running.replace("db: {", "db: {scale: 0, ");

    assert!(!is_refused("Other", "other", &new_db));
    for (new, while_lost, once_off) in [
        (&new_db, true, true),
        (&new_web, false, true),
        (&other_volume, true, false),
        (&stopped_db, false, false),
    ] {
        assert_eq!(is_refused(LOST, "other", new), while_lost, "{new}");
        assert_eq!(is_refused(LOST, TAINT_OUT_OF_SERVICE, new), once_off, "{new}");
    }
}

#[test]
fn a_variable_that_stays_saved_is_not_said_to_be_removed() {
    let [old, new] = ["web: {image: a, environment: [A]}", "web: {image: a}"].map(|services| {
        StackVersion { variables: [("A".to_owned(), "1".to_owned())].into(), ..version(services) }
    });
    let lines = lines(&plan(&old, &new));
    assert!(lines.ends_with("; Change A stays saved, but a service no longer gets it"), "{lines}");
}

#[test]
fn it_has_the_names_of_variables_without_their_values() {
    let [old, new] = ["A=hush\nB=hush\nSAME=hush", "B=hush2\nC=hush\nSAME=hush"].map(|text| {
        let mut version = version("web: {image: a, env_file: live.env}");
        version.files.insert("live.env".to_owned(), text.to_owned());
        version
    });
    let plan = plan(&old, &new);

    assert_eq!(lines(&plan), "Change shop_web variables; Add C; Change B; Remove A");
    assert_eq!(plan.files, ["compose.yaml", "live.env"]);
    assert!(!json!(plan).to_string().contains("hush"));
}

#[test]
fn a_takeover_needs_another_origin_and_a_lost_site() {
    let from = |project: &str, branch: &str, host: &str| StackVersion {
        origin: Some(ProjectOrigin {
            project: project.to_owned(),
            branch: branch.to_owned(),
            ..ProjectOrigin::default()
        }),
        ..version(&format!("web: {{image: a, x-ports: ['{host}:80']}}"))
    };
    for (new, expected) in [
        (from("/blog", "main", "b.test"), "stack=shop"),
        (from("/shop", "staging", "b.test"), "stack=shop"),
        (from("/ci/7/shop", "release", "a.test"), ""),
        (from("/shop", "main", "b.test"), ""),
        (from("/shop", "", "b.test"), ""),
    ] {
        assert_eq!(
            destructive_changes(&plan(&from("/shop", "main", "a.test"), &new)),
            expected,
            "{new:?}"
        );
    }
}

#[test]
fn a_commit_with_a_compose_file_waits_if_the_stack_has_options() {
    let origin = ProjectOrigin { is_followed: true, ..ProjectOrigin::default() };
    let commit = StackVersion { origin: Some(origin), ..version("web: {image: a}") };
    let migrating = AppSettings { pre_deploy: "migrate".to_owned(), ..AppSettings::default() };
    for (app, expected) in
        [(Some(migrating), "stack=shop"), (Some(AppSettings::default()), ""), (None, "")]
    {
        let old = StackVersion { app, ..commit.clone() };
        let plan = plan_in(&cache_with(&[&objects(&commit)]), Some(&old), &commit);
        assert_eq!(destructive_changes(&plan), expected);
    }
}

#[test]
fn only_postgres_can_newly_ask_for_point_in_time_recovery() {
    let asking = |image: &str| {
        version(&format!("db: {{image: '{image}', labels: [pontoon.io/backup-pitr=true]}}"))
    };
    let first = |new: &StackVersion| destructive_changes(&plan_in(&cache_with(&[]), None, new));
    assert_eq!(first(&asking("custom")), "pitr=shop_db");
    assert_eq!(first(&asking("postgres:17")), "");
    assert_eq!(destructive_changes(&plan(&asking("custom"), &asking("custom"))), "");
}

fn add_site(cache: &mut Cache, class: &str) {
    let path = json!({"path": "/", "pathType": "Prefix", "backend": {}});
    let rule = json!({"host": "blog.test", "http": {"paths": [path]}});
    let spec = json!({"ingressClassName": class, "rules": [rule]});
    insert(cache, INGRESSES, json!({"metadata": {"namespace": "team", "name": "b"}, "spec": spec}));
}

#[test]
fn ports_and_names_of_others_are_conflicts() {
    let blog = desired("default", "blog", "services: {web: {image: a, ports: ['8080:80']}}");
    let similar = desired("default", "shop_old", "services: {web: {image: a}}");
    let mut cache = cache_with(&[&blog, &similar]);
    add_site(&mut cache, "pontoon");
    let container = json!({"name": "a", "ports": [{"containerPort": 1, "hostPort": 9090}]});
    let spec = json!({"nodeName": "a", "containers": [container]});
    insert(&mut cache, PODS, json!({"metadata": {"namespace": "team", "name": "a"}, "spec": spec}));

    for (service, expected) in [
        ("web: {image: a, ports: ['9090:1']}", "port=9090"),
        ("web: {image: a, ports: ['8080:1']}", "port=8080!"),
        ("web: {image: a, ports: ['8080:1/udp', '443:443/udp', '80']}", ""),
        ("web: {image: a, ports: ['80:80', '443:443']}", "port=80! port=443!"),
        ("web: {image: a, x-ports: ['80:80/tcp@host']}", "port=80"),
        ("web: {image: a, x-ports: ['blog.test:80']}", "domain=blog.test!"),
        ("old_web: {image: a}", "service=shop_old_web!"),
    ] {
        assert_eq!(
            destructive_changes(&plan_in(&cache, None, &version(service))),
            expected,
            "{service}"
        );
    }
}

#[test]
fn a_proxy_of_its_own_only_endangers_sites_that_it_newly_cuts_off() {
    let proxy = version("proxy: {image: a, ports: ['443:443']}");
    let mut cache = cache_with(&[]);
    add_site(&mut cache, "traefik");
    assert_eq!(destructive_changes(&plan_in(&cache, None, &proxy)), "");

    let mut cache = cache_with(&[&objects(&proxy)]);
    add_site(&mut cache, "pontoon");
    assert_eq!(destructive_changes(&plan_in(&cache, Some(&proxy), &proxy)), "");

    let with_site = version("proxy: {image: a, ports: ['443:443'], x-ports: ['a.test:80']}");
    assert_eq!(destructive_changes(&plan(&proxy, &with_site)), "domain=a.test");
}

#[test]
fn the_leftover_of_its_own_service_holds_no_port() {
    let mut cache = cache_with(&[]);
    let metadata = json!({"namespace": "default", "name": object_name("shop_web")});
    let spec = json!({"ports": [{"port": 80, "nodePort": 8080}]});
    insert(&mut cache, SERVICES, json!({"metadata": metadata, "spec": spec}));

    for (name, expected) in [("web", ""), ("api", "port=8080!")] {
        let new = version(&format!("{name}: {{image: a, ports: ['8080:80']}}"));
        assert_eq!(destructive_changes(&plan_in(&cache, None, &new)), expected);
    }
}

#[test]
fn nobody_can_accept_a_conflict() {
    let destructive_changes = vec![
        DestructiveChange::new("a".into(), String::new()),
        DestructiveChange::conflict("b".into(), String::new()),
    ];
    let plan = DeploymentPlan { destructive_changes, ..DeploymentPlan::default() };
    for (accepted, expected) in [("", "ab"), ("c", "ab"), ("b,a", "b"), ("*", "b")] {
        let ids = String::from_iter(
            obstacles(&plan, accepted).into_iter().map(|destructive| destructive.id),
        );
        assert_eq!(ids, expected);
    }
}

#[test]
fn a_long_plan_counts_what_it_leaves_out() {
    let services = String::from_iter((0..100).map(|number| format!("s{number}: {{image: a}},")));
    let plan = plan_in(&cache_with(&[]), None, &version(&services));
    assert_eq!((plan.changes.len(), plan.changes[LINES_MAX].name.as_str()), (31, "70 more"));
}

#[test]
fn a_loopback_port_has_one_user_on_each_node() {
    let mut cache = cache_with(&[]);
    let port = json!({"containerPort": 80, "hostPort": 81, "hostIP": "127.0.0.1"});
    let spec = json!({"nodeName": "a", "containers": [{"name": "a", "ports": [port]}]});
    insert(
        &mut cache,
        PODS,
        json!({"metadata": {"namespace": "default", "name": "a"}, "spec": spec}),
    );

    for (port, scale, expected) in
        [(81, 1, "port=127.0.0.1:81"), (82, 1, ""), (82, 2, "port=127.0.0.1:82")]
    {
        let new =
            version(&format!("web: {{image: a, scale: {scale}, ports: ['127.0.0.1:{port}:80']}}"));
        assert_eq!(destructive_changes(&plan_in(&cache, None, &new)), expected);
    }
}

fn with_upload(services: &str) -> StackVersion {
    let record = ProjectVolume { upload: "1".to_owned(), bytes: 9, ..ProjectVolume::default() };
    let project_volumes = [("db".to_owned(), record)].into();
    StackVersion { project_volumes, ..version(services) }
}

#[test]
fn an_open_preview_gets_local_data_only_with_consent() {
    let mut new = with_upload("web: {image: a, volumes: ['./db:/db']}");
    let desired = objects(&new);
    for (is_of_branch, password, expected) in [(false, "", 1), (false, "a", 0), (true, "", 0)] {
        new.preview =
            Some(Preview { is_of_branch, password: password.to_owned(), ..Preview::default() });
        assert_eq!(uploads::plan(&desired, None, &new, &[]).1.len(), expected);
    }
}

#[test]
fn a_conflict_stops_only_the_first_deployment_of_the_same_files() {
    let clean = with_upload("web: {image: a, volumes: ['./db:/db']}");
    let conflicting = |digest: &str| {
        let mut version = clean.clone();
        let record = version.project_volumes.get_mut("db").unwrap();
        record.conflicts.push("rows".to_owned());
        record.declined = digest.to_owned();
        version
    };
    assert!(destructive_changes(&plan(&clean, &conflicting("a"))).starts_with("upload="));
    assert_eq!(destructive_changes(&plan(&conflicting("a"), &conflicting("a"))), "");
    assert!(
        destructive_changes(&plan(&conflicting("a"), &conflicting("b"))).starts_with("upload=")
    );
}

fn postgres(tag: &str, mount: &str) -> StackVersion {
    version(&format!("db: {{image: 'postgres:{tag}', volumes: ['{mount}']}}"))
}

#[test]
fn a_new_major_version_names_the_upgrade_command() {
    let old = postgres("17", "data:/var/lib/postgresql/data");
    assert_eq!(
        destructive_changes(&plan(&old, &postgres("17.6", "data:/var/lib/postgresql/data"))),
        ""
    );

    for mount in ["data:/var/lib/postgresql/data", "data:/var/lib/postgresql"] {
        let destructive = plan(&old, &postgres("18", mount)).destructive_changes.remove(0);
        assert_eq!(destructive.id, "upgrade=shop_db");
        assert!(
            destructive.message.contains("`pontoon db upgrade 18 db --stack shop`"),
            "{destructive:?}"
        );
    }
}

#[test]
fn a_database_without_a_data_volume_needs_no_upgrade() {
    let with = |tag| postgres(tag, "data:/docker-entrypoint-initdb.d");
    assert_eq!(destructive_changes(&plan(&with("16"), &with("17"))), "");
}

#[test]
fn scaling_only_asks_if_the_replicas_would_share_a_volume() {
    for (name, expected) in [("data", "scale=shop_db"), ("'data-{{.Task.Slot}}'", "")] {
        let scaled_to = |count: u32| {
            let mut version = StackVersion::default();
            let file = format!(
                "services: {{db: {{image: a, scale: {count}, volumes: ['data:/data']}}}}\n\
                 volumes: {{data: {{name: {name}}}}}"
            );
            version.files.insert("compose.yaml".to_owned(), file);
            version.controls.adjustment =
                Some(Adjustment::Scale([("db".to_owned(), count)].into()));
            version
        };

        assert_eq!(destructive_changes(&plan(&scaled_to(1), &scaled_to(3))), expected, "{name}");
    }
}

#[test]
fn a_switch_keeps_the_old_volume_and_stops_no_later_deploy() {
    let old = postgres("17", "data:/var/lib/postgresql/data");
    let mut switched = old.clone();
    let record = switched.controls.databases.entry("db".to_owned()).or_default();
    record.data = Some(data_for(record.engine, "postgres:18", "new"));
    record.previous.get_or_insert_default().data =
        Some(data_for(record.engine, "postgres:17", "data"));
    let mut edited = postgres("18", "data:/var/lib/postgresql");
    edited.controls = switched.controls.clone();
    switched.controls.adjustment = Some(Adjustment::Database("upgrade 18".to_owned()));

    let switch = plan(&old, &switched);
    assert_eq!(destructive_changes(&switch), "");
    let line = switch.changes.iter().find(|line| line.name == "shop_data").unwrap();
    assert_eq!(line.action, PlannedAction::Keep);

    let deploy = plan(&switched, &edited);
    assert_eq!((destructive_changes(&deploy), lines(&deploy)), (String::new(), String::new()));
}
