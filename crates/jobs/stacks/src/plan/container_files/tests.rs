//! The service `web` of the stack `shop`, whose replica on the node `a` has data in its container.

use pontoon_docker_types::names::object_name;
use pontoon_model::names::LABEL_DOCKER_SERVICE;
use pontoon_model::resource::PODS;
use pontoon_mounts::app_files::AppFramework;
use pontoon_services::mounted::Mounted;
use serde_json::json;

use super::*;
use crate::read::needs::tests::{cache_with, desired, insert};

fn stack(fields: &str) -> DesiredStack {
    let file = format!("services: {{web: {{image: a, {fields}}}}}\nvolumes: {{x: {{}}}}");
    desired("default", "shop", &file)
}

fn files(framework: Option<AppFramework>, databases: &[&str], uploads: &[&str]) -> AppFiles {
    let set = |paths: &[&str]| paths.iter().map(ToString::to_string).collect();
    AppFiles { framework, databases: set(databases), uploads: set(uploads), ..AppFiles::default() }
}

fn django() -> AppFiles {
    files(Some(AppFramework::Django), &["/app/db.sqlite3"], &["/app/media"])
}

fn moved(old: &str, new: &str, replicas: usize, files: &AppFiles) -> Result<DesiredStack, String> {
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
    let candidate = Candidate { tasks: tasks("default", &spec, &cache), spec };
    layout::add_move(&mut new, &StackVersion::default(), &candidate, files, &cache).map(|_| new)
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
        ("", "", django(), "shop_app-data-web:/data db.sqlite3 media"),
        ("", "volumes: ['x:/data']", django(), "shop_x:/data db.sqlite3 media"),
        (
            "",
            "",
            files(rails, &["/app/db/a.sqlite3", "/app/storage/b.sqlite3"], &["/app/storage"]),
            "shop_app-data-web:/app/storage a.sqlite3",
        ),
        ("", "", files(None, &["/app/a b.db"], &[]), "shop_app-data-web:/app-data app-a-b.db"),
        ("", parent, files(laravel, &[], &["/app/storage/app"]), "shop_x:/app/storage"),
        // The framework's directory is already in a volume.
        (
            parent,
            parent,
            files(laravel, &[], &["/app/public/uploads"]),
            "shop_x:/app/storage shop_app-data-web:/app-data app-public-uploads",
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

    let temporary = || stack("environment: {PONTOON_DATABASE: temporary}");
    assert_eq!(kept(&running, temporary()).unwrap(), "start-first");
    let rollback = DesiredStack { is_rollback: true, ..temporary() };
    assert_eq!(kept(&running, rollback).unwrap(), describe(&running));

    let uploads = files(Some(AppFramework::Django), &[], &["/app/media"]);
    let running = moved("", "x-pre_deploy: {command: migrate}", 1, &uploads).unwrap();
    assert_eq!(kept(&running, stack("")).unwrap(), "shop_app-data-web:/data media start-first");
}

#[test]
fn a_new_url_never_replaces_sqlite_data_unasked() {
    let url = "DATABASE_URL: 'postgres://db/app'";
    for (variables, is_refused) in
        [(url.to_owned(), true), (format!("{url}, PONTOON_DATABASE: server"), false)]
    {
        let new = moved("", &format!("environment: {{{variables}}}"), 1, &django()).unwrap();
        let cache = cache_with(&[&stack("")]);
        let result = check_database(&new, &new.services[0], &StackVersion::default(), &cache);
        assert_eq!(result.is_err(), is_refused, "{result:?}");
    }
}
