//! Tests how limits and settings reach an added database.

use pontoon_database_engines::images::resolve_image;
use pontoon_docker_types::app::AppService;
use pontoon_model::stack::StackName;
use pontoon_stack_types::{AddedDatabase, Adjustment, Password, StackVersion};

use super::*;
use crate::databases::data_for;
use crate::{App, DeploymentInputs, DesiredStack};

fn shop() -> StackName {
    StackName::new("default", "shop")
}

/// Has the added database `db`, with these words of `db set`. A word without `=` is the limit.
fn version(image: &str, words: &str, services: &str) -> StackVersion {
    let (engine, image) = resolve_image(image, None).unwrap();
    let mut version = StackVersion::default();
    let file = format!("services: {{app: {{image: a}}, {services}}}");
    version.files.insert("compose.yaml".to_owned(), file);

    let record = version.controls.databases.entry("db".to_owned()).or_default();
    record.engine = engine;
    record.data = Some(data_for(engine, &image, "data"));
    record.added = Some(AddedDatabase {
        variable: "URL".to_owned(),
        admin_password: Password("secret".to_owned()),
        ..AddedDatabase::default()
    });
    let pairs = words.split(' ').filter_map(|word| word.split_once('='));
    let settings = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let memory = words.split_whitespace().find(|word| !word.contains('='));
    edit_config(&mut record.config, engine, memory, &settings, &[]).unwrap();
    version
}

fn render(version: &StackVersion) -> Result<DesiredStack, String> {
    DesiredStack::of(&shop(), version, &DeploymentInputs::default()).map_err(|it| it.to_string())
}

fn server(version: &StackVersion) -> AppService {
    render(version).unwrap().services.remove(0).spec
}

fn arguments(version: &StackVersion) -> String {
    server(version).container.config.args.join(" ")
}

#[test]
fn a_limit_chooses_defaults_that_settings_replace() {
    for (image, words, expected) in [
        ("postgres", "2g", "-c maintenance_work_mem=128MB -c shared_buffers=512MB"),
        ("postgres", "2Gi Shared-Buffers=1GB", "-c shared_buffers=1GB"),
        ("postgres", "work_mem=8MB", "postgres -c work_mem=8MB"),
        ("timescale/timescaledb:2.2.0-pg17", "shared_preload_libraries=a", "=timescaledb,a"),
        ("mariadb", "1g sql-mode=", "--innodb_buffer_pool_size=512M --sql_mode="),
        ("mariadb", "256m", "--innodb_buffer_pool_size=32M"),
        ("mysql", "2g", "--innodb_buffer_pool_size=1024M"),
        ("redis", "1g", "\"$@\" redis --maxmemory 512mb --maxmemory-policy noeviction"),
        ("valkey", "1g maxmemory-policy=allkeys-lru", "512mb --maxmemory-policy allkeys-lru"),
    ] {
        let arguments = arguments(&version(image, words, ""));
        assert!(arguments.ends_with(expected), "{image} {words}: {arguments}");
    }
}

#[test]
fn a_database_gets_new_defaults_only_when_it_is_restarted() {
    assert!(arguments(&version("redis", "", "")).ends_with("--appendonly yes redis"));
    assert_eq!(arguments(&version("mariadb", "0", "")), "");

    let mut version = version("postgres", "", "");
    assert_eq!(arguments(&version), "");
    for (restarted, has_tls) in [("app", false), ("db", true)] {
        let app = crate::load_kept(&shop(), &version).unwrap();
        let restart = Adjustment::Restart([restarted.to_owned()].into());
        app.adjust(&mut version.controls, &restart).unwrap();

        let stack = render(&version).unwrap();
        let objects = Vec::from_iter(stack.objects.iter().map(|object| &object.manifest));
        let text = json!([stack.services[0].spec, objects]).to_string();
        assert_eq!(text.contains("PONTOON_POSTGRES_TLS"), has_tls);
    }
}

#[test]
fn unsafe_settings_are_refused() {
    for (image, words, expected) in [
        ("postgres", "FSYNC=off", "fsync must be on"),
        ("postgres", "wal_level=minimal", "must be replica or logical"),
        ("postgres", "archive_mode=on", "can't set archive_mode"),
        ("postgres", "max_wal_senders=0", "at least 4"),
        ("postgres", "1g shared_buffers=2GB", "less than the memory limit"),
        ("postgres", "memory=1g", "--memory"),
        ("postgres", "64m", "at least 128m"),
        ("postgres", "-D=/tmp", "not the name of a setting"),
        ("mariadb", "loose-skip-grant-tables=1", "accepts logins"),
        ("redis", "appendonly=no", "must be yes"),
        ("redis", "save=--dir", "not an option"),
    ] {
        let error = render(&version(image, words, "")).unwrap_err();
        assert!(error.contains(expected), "{words}: {error}");
    }
    render(&version("postgres", "wal_level=logical max_connections=200", "")).unwrap();
}

#[test]
fn a_file_merges_over_the_generated_service_until_a_command_overrides_it() {
    let services = "web: {image: a, depends_on: [db]}, \
        db: {cpus: 2, deploy: {resources: {limits: {memory: 1g}}}, x-settings: {work_mem: 8MB}}";
    let of_file = version("postgres", "", services);
    let limits = server(&of_file).container.resources.limits;
    assert_eq!((limits.memory_bytes, limits.nano_cpus), (1 << 30, 2_000_000_000));
    assert!(arguments(&of_file).ends_with("shared_buffers=256MB -c work_mem=8MB"));

    let app = App::resolve(&shop(), &of_file).unwrap();
    let stored = App::from_stored(&app.clone().store(&of_file).unwrap(), &of_file).unwrap();
    assert_eq!(stored.database_overrides, app.database_overrides);

    let overridden = version("postgres", "work_mem=9MB", services);
    assert!(arguments(&overridden).ends_with("work_mem=9MB"));
    assert!(render(&overridden).unwrap().notices[0].contains("`pontoon db set` overrides it"));
}

#[test]
fn a_file_cannot_replace_the_database_and_outlasts_it() {
    for (service, expected) in [
        ("db: {command: postgres}", "services.db.command: can't be set"),
        ("db: {image: 'postgres:16'}", "pontoon db upgrade"),
        ("db: {cpus: 1, x-setings: {a: 1}}", "x-setings: can't be set"),
        ("web: {image: a, depends_on: {db: {restart: true}}}", "not supported"),
        ("db: {x-settings: {port: 1}}", "can't set port"),
        ("db: {cpus: 1}, web: {image: a, depends_on: {db: {restart: true}}}", "not supported"),
    ] {
        let error = render(&version("postgres", "", service)).unwrap_err();
        assert!(error.contains(expected), "{service}: {error}");
    }

    let mut removed = version("postgres", "", "db: {mem_limit: 1g}");
    removed.controls.databases.clear();
    assert!(render(&removed).unwrap().notices[0].contains("needs the field `image`"));
    assert!(App::resolve(&shop(), &removed).unwrap().check_overrides(&removed).is_err());
}
