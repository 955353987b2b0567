//! The service `web` of the stack `shop`, whose replica on the node `a` has data in its container.

use pontoon_docker_types::names::object_name;
use pontoon_model::names::LABEL_DOCKER_SERVICE;
use pontoon_model::resource::PODS;
use pontoon_mounts::app_files::{AppFiles, AppFramework};
use pontoon_services::mounted::Mounted;
use serde_json::json;

use super::search::Unchecked;
use super::*;
use crate::read::needs::tests::{cache_with, desired, insert};

fn stack(fields: &str) -> DesiredStack {
    let file = format!("services: {{web: {{image: a, {fields}}}}}\nvolumes: {{x: {{}}}}");
    desired("default", "shop", &file)
}

fn files(framework: Option<AppFramework>, databases: &[&str], uploads: &[&str]) -> AppFiles {
    let set = |paths: &[&str]| paths.iter().map(ToString::to_string).collect();
    let app = "/app".to_owned();
    AppFiles {
        app,
        framework,
        databases: set(databases),
        uploads: set(uploads),
        ..AppFiles::default()
    }
}

fn django() -> AppFiles {
    files(Some(AppFramework::Django), &["/app/db.sqlite3"], &["/app/media"])
}

fn moved(old: &str, new: &str, replicas: usize, files: &AppFiles) -> Result<DesiredStack, String> {
    let version = StackVersion { app: Some(Default::default()), ..StackVersion::default() };
    moved_in(&version, true, [old, new], replicas, files)
}

fn moved_in(
    version: &StackVersion,
    has_recipe: bool,
    [old, new]: [&str; 2],
    replicas: usize,
    files: &AppFiles,
) -> Result<DesiredStack, String> {
    let (old, mut new) = (stack(old), stack(new));
    let mut cache = cache_with(&[&old]);
    for number in 0..replicas {
        let labels = json!({LABEL_DOCKER_SERVICE: object_name("shop_web")});
        let name = format!("task-{number}");
        let pod = json!({
            "metadata": {"name": name, "namespace": "default", "labels": labels},
            "spec": {"nodeName": "a", "containers": []}, "status": {"phase": "Running"},
        });
        insert(&mut cache, PODS, pod);
    }
    let spec = old.services[0].spec.clone();
    let mode = mode_of(&spec, &old, version, &cache);
    let candidate = Candidate { tasks: tasks("default", &spec, &cache), spec, has_recipe, mode };
    layout::add_move(&mut new, version, &candidate, files.clone(), &cache).map(|_| new)
}

/// The volumes, the names of the links, and the order of updates.
fn describe(stack: &DesiredStack) -> String {
    let spec = &stack.services[0].spec;
    let volumes = Mounted::all(spec).into_iter().map(|it| format!("{}:{}", it.name(), it.path()));
    let links = moved_files(spec).unwrap_or_default().links.into_values();
    let order = spec.update_config.as_ref().unwrap().order.clone();
    Vec::from_iter(volumes.chain(links).chain([order])).join(" ")
}

fn kept(running: &DesiredStack, mut new: DesiredStack) -> Result<String, String> {
    keep(&mut new, &StackVersion::default(), &cache_with(&[running])).map(|()| describe(&new))
}

#[test]
fn the_files_get_the_places_that_a_new_app_has() {
    let rails = Some(AppFramework::Rails);
    let laravel = Some(AppFramework::Laravel);
    let parent = "volumes: ['x:/app/storage']";
    for (old, new, files, expected) in [
        ("", "", django(), "shop_app-data:/data db.sqlite3 media"),
        ("", "volumes: ['x:/data']", django(), "shop_x:/data db.sqlite3 media"),
        (
            "",
            "",
            files(rails, &["/app/db/a.sqlite3", "/app/storage/b.sqlite3"], &["/app/storage"]),
            "shop_app-data:/app/storage a.sqlite3",
        ),
        ("", "", files(None, &["/app/a b.db"], &[]), "shop_app-data:/app-data app-a-b.db"),
        ("", parent, files(laravel, &[], &["/app/storage/app"]), "shop_x:/app/storage"),
        // The framework's directory is already in a volume.
        (
            parent,
            parent,
            files(laravel, &[], &["/app/public/uploads"]),
            "shop_x:/app/storage shop_app-data:/app-data app-public-uploads",
        ),
    ] {
        let found = describe(&moved(old, new, 1, &files).unwrap());
        assert_eq!(found, format!("{expected} stop-first"));
    }
}

#[test]
fn a_move_that_is_not_safe_is_refused() {
    let full = AppFiles { lacks_space: true, ..django() };
    for (new, replicas, files, advice) in [
        ("", 2, django(), "pontoon scale web=1"),
        ("deploy: {replicas: 2}", 1, django(), "first deploy with one"),
        ("x-pre_deploy: {command: migrate}", 1, django(), "pontoon restart"),
        ("volumes: ['x:/app/media']", 1, django(), "the mount at /app/media would hide"),
        ("", 1, full, "disk space"),
    ] {
        let error = moved("", new, replicas, &files).map(drop).unwrap_err();
        assert!(error.contains(advice), "{error}");
    }
}

#[test]
fn every_version_keeps_the_volume_unless_the_user_drops_it() {
    let running = moved("", "", 1, &django()).unwrap();
    assert_eq!(kept(&running, stack("")).unwrap(), describe(&running));
    assert!(kept(&running, stack("tmpfs: /app/media")).unwrap_err().contains("would hide"));
    let discard = "environment: {PONTOON_CONTAINER_FILES: discard}";
    assert_eq!(kept(&running, stack(discard)).unwrap(), describe(&running));
    assert!(kept(&running, stack(&format!("{discard}, tmpfs: /app/media"))).is_ok());

    let temporary = || stack("environment: {PONTOON_DATABASE: temporary}");
    assert_eq!(kept(&running, temporary()).unwrap(), "start-first");
    let rollback = DesiredStack { is_rollback: true, ..temporary() };
    assert_eq!(kept(&running, rollback).unwrap(), describe(&running));

    let uploads = files(Some(AppFramework::Django), &[], &["/app/media"]);
    let running = moved("", "x-pre_deploy: {command: migrate}", 1, &uploads).unwrap();
    assert_eq!(kept(&running, stack("")).unwrap(), "shop_app-data:/data media start-first");
}

#[test]
fn a_new_url_never_replaces_sqlite_data_unasked() {
    let own_image = files(None, &["/app.db"], &["/uploads"]);
    for (files, mode, is_refused) in [
        (&django(), "", true),
        (&django(), "sqlite", false),
        (&django(), "server", false),
        (&own_image, "", true),
        // Nothing would hide the URL from that image.
        (&own_image, "sqlite", true),
        (&own_image, "server", false),
    ] {
        let variables = format!("DATABASE_URL: 'postgres://db/app', PONTOON_DATABASE: '{mode}'");
        let new = moved("", &format!("environment: {{{variables}}}"), 1, files).unwrap();
        let cache = cache_with(&[&stack("")]);
        let result = check_database(&new, &new.services[0], &StackVersion::default(), &cache);
        assert_eq!(result.is_err(), is_refused, "{mode}: {result:?}");
    }

    let running = moved("", "", 1, &own_image).unwrap();
    let on_server = kept(&running, stack("environment: {PONTOON_DATABASE: server}")).unwrap();
    assert_eq!(on_server, "shop_app-data:/app-data app.db uploads start-first");
}

#[test]
fn an_own_dockerfile_in_a_compose_file_only_gets_the_volume_that_it_names() {
    let compose = |new, files: &AppFiles| {
        moved_in(&StackVersion::default(), false, ["", new], 1, files).map(|it| describe(&it))
    };
    let error = compose("", &django()).unwrap_err();
    assert!(error.contains("/app/db.sqlite3") && error.contains("`web-data:/app-data`"), "{error}");
    let found = compose("volumes: ['x:/app-data']", &django()).unwrap();
    assert_eq!(found, "shop_x:/app-data app-db.sqlite3 app-media stop-first");

    let rails = files(Some(AppFramework::Rails), &["/rails/storage/a.sqlite3"], &[]);
    let error = compose("", &AppFiles { app: "/rails".to_owned(), ..rails }).unwrap_err();
    assert!(error.contains("`web-data:/rails/storage`"), "{error}");
}

#[test]
fn later_files_neither_replace_the_database_nor_end_with_a_server() {
    let sqlite = "environment: {PONTOON_DATABASE: sqlite}, volumes: ['x:/data']";
    let found = describe(&moved(sqlite, sqlite, 1, &django()).unwrap());
    assert_eq!(found, "shop_x:/data app-db.sqlite3 app-media stop-first");

    let server = "environment: {PONTOON_DATABASE: server}";
    let running = moved(server, server, 1, &django()).unwrap();
    assert_eq!(kept(&running, stack(server)).unwrap(), describe(&running));
}

#[test]
fn a_silent_node_only_stops_a_deployment_that_would_lose_a_database() {
    for (variables, mounts, is_expected) in [
        ("PORT=80", "", false),
        ("DATABASE_URL=file:/data/sqlite.db", "", true),
        ("DATABASE_URL=file:/data/sqlite.db", "/data", false),
        ("URL=sqlite:////data/a.db?mode=rwc", "/data", false),
        ("DB=./a.sqlite3", "", true),
        ("DB=/tmp/a.db MIRROR=https://example.com/a.db HOST=main.db", "", false),
        ("RAILS_ENV=production", "", true),
        ("RAILS_ENV=production DATABASE_URL=postgres://db/app", "", false),
    ] {
        let pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
        let pairs = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let mounts = Vec::from_iter(mounts.split_whitespace().map(str::to_owned));
        assert_eq!(expects_database(&pairs, &mounts), is_expected, "{variables}");
    }

    let old =
        Unchecked { node: "a".to_owned(), problem: Some("it is old".to_owned()), has_files: false };
    assert!(old.allow("web", true).unwrap_err().contains("it is old"));
    assert!(old.allow("web", false).unwrap().is_some());
    let lost = Unchecked { problem: None, ..old };
    assert!(lost.allow("web", true).unwrap().is_some());
    assert_eq!(lost.allow("web", false), Ok(None));
    let busy = Unchecked { problem: Some("it is busy".to_owned()), has_files: true, ..lost };
    assert!(busy.allow("web", false).unwrap_err().contains("PONTOON_CONTAINER_FILES=discard"));
}
