//! Loads projects as stacks.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};

use pontoon_model::docker::CopiedKind;
use pontoon_model::stack::StackName;
use pontoon_stack_types::StackVersion;

use crate::{App, LocalFiles, ProjectOptions, load_kept, snapshot};

/// Makes the version after `earlier`, and returns its app as the leader loads it.
fn deploy(services: &str, earlier: &mut StackVersion) -> Result<App, String> {
    let root = tempfile::tempdir().unwrap();
    let directory = root.path().join("shop");
    fs::create_dir_all(directory.join("conf/empty")).unwrap();
    fs::set_permissions(directory.join("conf/empty"), fs::Permissions::from_mode(0o750)).unwrap();
    symlink("key", directory.join("conf/link")).unwrap();
    fs::write(directory.join("compose.yaml"), format!("services: {services}")).unwrap();
    fs::write(directory.join("conf/key"), "private").unwrap();
    fs::set_permissions(directory.join("conf/key"), fs::Permissions::from_mode(0o600)).unwrap();
    fs::write(directory.join("large"), vec![0; 1 << 20]).unwrap();

    let name = StackName::new("default", "shop");
    let options = ProjectOptions { directory, ..ProjectOptions::default() };
    *earlier = snapshot(&name, &options, &LocalFiles, earlier).map_err(|why| why.to_string())?.1;
    Ok(load_kept(&name, earlier).unwrap())
}

fn load(services: &str) -> Result<App, String> {
    deploy(services, &mut StackVersion::default())
}

/// Each mount as `PATH:SUBPATH:TARGET`, after a deploy of one service with these volumes.
fn mounts(volumes: &str, earlier: &mut StackVersion) -> String {
    let app = deploy(&format!("{{web: {{image: a, volumes: [{volumes}]}}}}"), earlier).unwrap();
    let all = app.services[0].spec.mounts().map(|mount| {
        let path = app.project_paths.iter().find(|path| path.mount.source == mount.source).unwrap();
        format!("{}:{}:{}", path.key, mount.volume_options.subpath, mount.target)
    });
    Vec::from_iter(all).join(" ")
}

#[test]
fn writable_paths_are_volumes_and_nested_ones_share_them() {
    for (volumes, expected) in [
        ("./missing:/a", "missing:missing:/a"),
        ("./conf:/a:ro", ""),
        ("./conf/key:/a", "conf/key:key:/a"),
        ("./conf:/a, ./conf/key:/b:ro", "conf:conf:/a conf:conf/key:/b"),
        ("./conf/db:/b, ./conf:/a:ro", "conf:conf:/a conf:conf/db:/b"),
        ("./large:/a:ro, ./missing:/b:ro", "large:large:/a missing:missing:/b"),
        ("../beside:/a, .:/b", "../beside:beside:/a .:project:/b"),
        ("./old:/a/, ./new:/a", "new:new:/a"),
    ] {
        assert_eq!(mounts(volumes, &mut StackVersion::default()), expected);
    }
}

#[test]
fn a_path_keeps_its_volume_when_the_mounts_around_it_change() {
    let version = &mut StackVersion::default();
    mounts("./data/db:/db", version);
    assert_eq!(mounts("./data:/all", version), "data:data:/all data/db:db:/all/db");
    assert_eq!(mounts("./data/db:/db, ./data/a:/a", version), "data:data/a:/a data/db:db:/db");
}

#[test]
fn the_name_of_a_volume_never_changes() {
    let app = load("{web: {image: a, volumes: [./data/:/a]}}").unwrap();
    assert_eq!(app.project_paths[0].mount.source, "shop_data-3a6eb0");
}

#[test]
fn a_copy_keeps_its_mode_and_lets_updates_overlap() {
    let app = load("{web: {image: a, volumes: [./conf:/a], deploy: {mode: global}}}").unwrap();
    let web = &app.services[0];
    assert_eq!(web.copies["/a"]["key"].mode, 0o600);
    assert!(web.spec.container.compose.as_ref().unwrap().private_files.contains_key("/a/key"));
    assert_eq!(web.spec.update_config.as_ref().unwrap().order, "start-first");
}

#[test]
fn copies_and_file_secrets_keep_their_entries_in_the_version() {
    let app = load(
        "{web: {image: a, volumes: [./conf:/a:ro, ./conf:/b:ro, /b/empty], configs: [key], \
         secrets: [key, {source: key, target: chosen, mode: 0440}, text]}}
secrets: {key: {file: conf/link}, text: {content: a}}
configs: {key: {file: conf/key}}",
    );
    let app = app.unwrap();
    let copies = &app.services[0].spec.container.compose.as_ref().unwrap().exact_copies;
    assert_eq!(Vec::from_iter(copies.keys()), ["/a", "/b", "/key", "/run/secrets/key"]);

    let entries = &copies["/a"].entries;
    assert_eq!((&entries["empty"].kind, entries["empty"].mode), (&CopiedKind::Directory, 0o750));
    assert_eq!(entries["link"].kind, CopiedKind::Symlink("key".to_owned()));
    assert!(!copies["/b"].entries.contains_key("empty"));

    let secret = &copies["/run/secrets/key"];
    assert!(secret.is_secret && !copies["/a"].is_secret);
    assert_eq!((&secret.entries[""].kind, secret.entries[""].mode), (&CopiedKind::File, 0o600));
}

#[test]
fn fixed_addresses_are_kept_from_other_tasks() {
    let app = load(
        "{dns: {image: a, networks: {default: {ipv4_address: 10.9.0.200}}}}
networks: {default: {ipam: {config: [{subnet: 10.9.0.0/24}]}}}",
    );
    assert_eq!(app.unwrap().networks[0].range().unwrap().ip_range.as_deref(), Some("10.9.0.0/25"));
}

#[test]
fn what_cannot_work_is_refused_at_its_place() {
    for (fields, expected) in [
        (
            "networks: {default: {ipv4_address: 10.9.0.2}}",
            "web.networks: the address 10.9.0.2 must be inside",
        ),
        ("pid: 'container:a'", "web.pid: container:a is not supported"),
        ("post_start: [{command: a, privileged: true}]", "post_start[0].privileged: is not"),
        ("depends_on: [b]}, b: {image: a, network_mode: 'service:web'", "depend on each other"),
    ] {
        let error = load(&format!("{{web: {{image: a, {fields}}}}}")).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_pasted_file_cannot_turn_configuration_into_an_empty_volume() {
    let paste = |mount: &str| {
        let text = format!("services: {{web: {{image: a, volumes: [{mount}]}}}}");
        let files = [("compose.yaml".to_owned(), text)].into();
        let version = StackVersion { files, ..Default::default() };
        load_kept(&StackName::new("default", "shop"), &version)
    };
    assert!(paste("./conf:/a:ro").unwrap_err().to_string().contains("./conf would be an empty"));
    assert_eq!(
        paste("./data:/a").unwrap().notices,
        ["./data is mounted as a volume, but the project's files were not uploaded to it"]
    );
}
