//! Tests of the databases in a rendered stack.

use pontoon_database_engines::images::resolve_image;
use pontoon_stack_types::previews::Preview;
use pontoon_stack_types::{
    AddedDatabase, Adjustment, AppSettings, AttachedDatabase, CopyOrigin, DatabaseCopy, Password,
    VersionFormat,
};
use serde_json::json;

use super::*;
use crate::{
    DependencyCondition, DeploymentInputs, DesiredService, DesiredStack, ProjectOptions, load_kept,
};

const URL: &str = "postgresql://app_a:login-secret@shop-postgres:5432/app?sslmode=disable";
const OWN_DATABASE: &str = "db: {image: 'postgres:17', volumes: ['data:/var/lib/postgresql/data']}";

fn shop() -> StackName {
    StackName::new("default", "shop")
}

fn version(services: &str) -> StackVersion {
    let file = format!(
        "services: {{{services}}}
volumes: {{data: {{labels: [tier=fast]}}, other: {{}}}}
networks: {{front: {{}}, back: {{}}, proxy: {{external: true}}}}"
    );
    StackVersion { files: [("compose.yaml".to_owned(), file)].into(), ..StackVersion::default() }
}

fn login() -> DatabaseLogin {
    DatabaseLogin { user: "app_a".to_owned(), password: Password("login-secret".to_owned()) }
}

fn record<'v>(version: &'v mut StackVersion, name: &str) -> &'v mut StackDatabase {
    version.controls.databases.entry(name.to_owned()).or_default()
}

fn with_added(mut version: StackVersion, text: &str) -> StackVersion {
    let (engine, image) = resolve_image(text, None).unwrap();
    let record = record(&mut version, engine.name());
    record.engine = engine;
    record.data = Some(data_for(engine, &image, "added"));
    record.added = Some(AddedDatabase {
        variable: default_variable(engine).to_owned(),
        admin_password: Password("admin-secret".to_owned()),
        login: login(),
    });
    version
}

/// The database `db` after an upgrade to PostgreSQL 18.
fn upgraded(services: &str) -> StackVersion {
    let mut version = version(services);
    record(&mut version, "db").data =
        Some(data_for(DatabaseEngine::Postgres, "postgres:18", "new"));
    version
}

fn inputs() -> DeploymentInputs {
    DeploymentInputs::default()
}

fn render(version: &StackVersion) -> DesiredStack {
    DesiredStack::of(&shop(), version, &inputs()).unwrap()
}

fn service<'s>(stack: &'s DesiredStack, name: &str) -> &'s DesiredService {
    stack.services.iter().find(|service| service.name == name).unwrap()
}

fn variable(stack: &DesiredStack, service: &DesiredService, name: &str) -> Option<String> {
    let secret = service.spec.container.variables_secret.as_deref()?;
    let object = stack.objects.iter().find(|object| object.object_name() == secret)?;
    object.manifest["stringData"][name].as_str().map(str::to_owned)
}

fn mounts(service: &DesiredService) -> String {
    let mounts = service.spec.mounts().map(|mount| format!("{}:{}", mount.source, mount.target));
    Vec::from_iter(mounts).join(" ")
}

fn networks(service: &DesiredService) -> Vec<&str> {
    service.spec.networks.iter().map(|network| network.target.as_str()).collect()
}

#[test]
fn each_engine_runs_before_the_first_deploy() {
    for engine in DatabaseEngine::ALL {
        for (namespace, format) in
            [("default", VersionFormat::Swarm), ("team", VersionFormat::Current)]
        {
            let empty = StackVersion { format, ..StackVersion::default() };
            let version = with_added(empty, engine.name());
            let name = StackName::new(namespace, "shop");
            let stack = DesiredStack::of(&name, &version, &inputs()).unwrap();

            assert_eq!(stack.notices, [""; 0]);
            let [only] = &stack.services[..] else { panic!("expected one service") };
            assert!(only.spec.has_health_check() && only.spec.endpoint.ports.is_empty());
            assert!(!json!(only.spec).to_string().contains("-secret"));
            assert_eq!(stack.databases[0].admin.password.0, "admin-secret");
            assert_eq!(stack.databases[0].volume.as_deref(), Some("shop_added"));
            assert_eq!(stack.databases[0].is_archived, engine == DatabaseEngine::Postgres);
        }
    }
}

#[test]
fn a_variable_that_refers_to_a_database_stays_text_with_a_warning() {
    for (value, is_warned) in [
        ("${DATABASE_HOST}:5432", true),
        ("secret$DATABASE_URL", true),
        ("${DATABASE_HOSTS}$", false),
        ("DATABASE_HOST", false),
    ] {
        let app = AppSettings { image: "wordpress".to_owned(), ..AppSettings::default() };
        let variables = [("DB_HOST".to_owned(), value.to_owned())].into();
        let version = StackVersion { app: Some(app), variables, ..StackVersion::default() };
        let stack = render(&with_added(version, "postgres"));

        assert_eq!(variable(&stack, service(&stack, "web"), "DB_HOST").unwrap(), value);
        let notices = stack.notices.concat();
        assert_eq!(notices.contains("set DB_HOST in a file for --env-file"), is_warned, "{value}");
        assert!(!notices.contains("secret"), "{notices}");
    }
}

#[test]
fn a_service_can_depend_on_an_added_database() {
    let options = ProjectOptions { directory: "/".into(), ..ProjectOptions::default() };
    let empty = StackVersion::default();
    let with_database = with_added(empty.clone(), "postgres");
    for needed in ["[postgres]", "{postgres: {condition: service_healthy}}"] {
        let files = version(&format!("web: {{image: a, depends_on: {needed}}}"));
        crate::scan(&shop(), &options, &files, &empty).unwrap();
        let (_, mut stored) = crate::snapshot(&shop(), &options, &files, &with_database).unwrap();

        let stack = render(&stored);
        let [only] = &service(&stack, "web").dependencies[..] else { panic!("{needed}") };
        assert_eq!((&*only.service, only.condition), ("postgres", DependencyCondition::Healthy));
        assert!(!stack.notices.concat().contains("depends_on"));

        stored.controls.databases.clear();
        assert!(render(&stored).notices.concat().contains("no such service or database"));
        let error = crate::snapshot(&shop(), &options, &files, &empty).err().unwrap().to_string();
        assert!(error.contains("depends on postgres, which is not declared"), "{error}");
    }
}

#[test]
fn an_app_and_its_pre_deploy_command_get_the_url_and_wait_for_the_database() {
    let app = AppSettings {
        image: "app".to_owned(),
        pre_deploy: "migrate".to_owned(),
        ..AppSettings::default()
    };
    let mut version = with_added(StackVersion::default(), "postgres:17");
    version.app = Some(app);
    version.variables.insert("DATABASE_URL".to_owned(), "postgres://elsewhere".to_owned());
    let stack = render(&version);

    assert_eq!(stack.services[0].name, "postgres");
    for client in [service(&stack, "web"), &stack.steps[0]] {
        assert_eq!(variable(&stack, client, "DATABASE_URL").as_deref(), Some(URL));
        assert_eq!(client.dependencies[0].condition, DependencyCondition::Healthy);
    }
    assert!(stack.notices[0].contains("env unset DATABASE_URL"), "{:?}", stack.notices);
}

#[test]
fn a_file_can_use_the_url_or_keep_its_own() {
    let services = "plain: {image: a}, cache: {image: 'redis:8', env_file: .env}, \
        dotenv: {image: a, env_file: .env}, renamed: {image: a, environment: ['DB=${DATABASE_URL:?}']}, \
        own: {image: a, environment: ['DATABASE_URL=sqlite://']}";
    let mut version = with_added(version(services), "postgres:17");
    version.files.insert(".env".to_owned(), "DATABASE_URL=postgres://localhost".to_owned());
    let stack = render(&version);

    for (name, key, expected) in [
        ("plain", "DATABASE_URL", Some(URL)),
        ("dotenv", "DATABASE_URL", Some(URL)),
        ("renamed", "DB", Some(URL)),
        ("own", "DATABASE_URL", Some("sqlite://")),
        ("cache", "DATABASE_URL", None),
    ] {
        assert_eq!(variable(&stack, service(&stack, name), key).as_deref(), expected, "{name}");
    }
    assert_eq!(stack.notices.len(), 1, "{:?}", stack.notices);
}

#[test]
fn a_rotation_changes_neither_the_server_nor_a_stored_app() {
    let old = with_added(version("web: {image: a}"), "postgres:17");
    let mut new = old.clone();
    "app_b".clone_into(&mut record(&mut new, "postgres").added.as_mut().unwrap().login.user);
    assert_eq!(service(&render(&old), "postgres"), service(&render(&new), "postgres"));

    let stored = App::resolve(&shop(), &old).unwrap().store(&old).unwrap();
    assert!(App::from_stored(&stored, &old).is_some());
    assert!(App::from_stored(&stored, &new).is_none());
}

#[test]
fn the_database_joins_its_clients_without_connecting_them() {
    let services = "web: {image: a, networks: [front, proxy]}, worker: {image: a, networks: [back]}, \
        edge: {image: a, networks: [proxy]}, lone: {image: a, network_mode: none}";
    let stack = render(&with_added(version(services), "postgres:17"));

    assert_eq!(networks(service(&stack, "postgres")), ["shop_default", "shop_back", "shop_front"]);
    assert_eq!(networks(service(&stack, "worker")), ["shop_back"]);
    assert_eq!(networks(service(&stack, "edge")), ["proxy", "shop_default"]);
    assert_eq!(networks(service(&stack, "lone")), ["shop_lone_none"]);
}

#[test]
fn a_preview_gets_no_attachment_and_no_archive() {
    let mut version = with_added(version("web: {image: a}"), "postgres:17");
    let attached = AttachedDatabase {
        stack: "main_db".to_owned(),
        service: "redis".to_owned(),
        engine: DatabaseEngine::Redis,
        login: login(),
        ..AttachedDatabase::default()
    };
    version.controls.attached.insert("REDIS_URL".to_owned(), attached);

    let stack = render(&version);
    let web = service(&stack, "web");
    let url = variable(&stack, web, "REDIS_URL").unwrap();
    assert_eq!(url, "redis://app_a:login-secret@main-db-redis:6379/0");
    assert_eq!(networks(web), ["shop_default", "main_db_default"]);
    assert!(web.spec.networks[1].aliases.is_empty());

    version.preview = Some(Preview::default());
    let stack = render(&version);
    let web = service(&stack, "web");
    assert_eq!((variable(&stack, web, "REDIS_URL"), networks(web).len()), (None, 1));
    assert!(!service(&stack, "postgres").spec.labels.contains_key(LABEL_ARCHIVED));
}

#[test]
fn names_and_variables_that_are_in_use_are_rejected() {
    let own = version("web: {image: a, environment: [REDIS_URL=x]}, cache-copy: {image: a}");
    let own = with_added(own, "postgres:17");
    assert_eq!(check_name(&shop(), &own, "redis"), Ok(()));
    for name in ["web", "postgres", "cache", "a-copy", "A", ""] {
        assert!(check_name(&shop(), &own, name).is_err(), "{name}");
    }
    assert_eq!(check_variable(&shop(), &own, "CACHE_URL"), Ok(()));
    for name in ["REDIS_URL", "DATABASE_URL", "a=b", ""] {
        assert!(check_variable(&shop(), &own, name).is_err(), "{name}");
    }

    let later = with_added(version("postgres: {image: a}"), "postgres:17");
    assert!(list(&shop(), &later).unwrap_err().to_string().contains("rename your service"));
}

#[test]
fn scale_and_restart_mean_the_app() {
    let app = load_kept(&shop(), &with_added(version("web: {image: a}"), "redis")).unwrap();
    let mut controls = StackControls::default();
    let scale = |name: &str| Adjustment::Scale([(name.to_owned(), 2)].into());
    app.adjust(&mut controls, &scale("")).unwrap();
    app.adjust(&mut controls, &Adjustment::Restart([].into())).unwrap();

    assert_eq!(Vec::from_iter(controls.scale.keys().chain(controls.restarts.keys())), ["web"; 2]);
    assert!(app.adjust(&mut controls, &scale("redis")).is_err());
}

#[test]
fn mysql_only_has_its_own_variables_and_a_label_does_not_change_the_engine() {
    let variables = "environment: {MYSQL_ROOT_PASSWORD: own, MARIADB_ROOT_PASSWORD: other}";
    let label = "labels: {pontoon.io/backup-dump: mysql}";
    for (settings, engine, password) in [
        ("image: 'mysql:8.4'".to_owned(), DatabaseEngine::Mysql, "own"),
        (format!("image: custom, {label}"), DatabaseEngine::Mysql, "own"),
        (format!("image: mariadb, {label}"), DatabaseEngine::Mariadb, "other"),
    ] {
        let found = list(&shop(), &version(&format!("db: {{{settings}, {variables}}}"))).unwrap();
        assert_eq!((found[0].engine, found[0].admin.password.0.as_str()), (engine, password));
    }
}

#[test]
fn recognizing_mysql_does_not_change_its_service() {
    let rendered = |image: &str| {
        let stack = render(&with_added(version(&format!("db: {{image: '{image}'}}")), "redis"));
        json!(service(&stack, "db").spec).to_string().replace(image, "IMAGE")
    };
    assert_eq!(rendered("mysql:8.4"), rendered("unknown:8.4"));
}

#[test]
fn a_mysql_that_is_recorded_as_mariadb_keeps_its_volume() {
    let mut version = version("db: {image: 'mysql:8.4', volumes: ['data:/var/lib/mysql']}");
    let stored = record(&mut version, "db");
    stored.engine = DatabaseEngine::Mariadb;
    stored.data = Some(data_for(DatabaseEngine::Mariadb, "mysql:8.4", "new"));

    assert_eq!(mounts(service(&render(&version), "db")), "shop_new:/var/lib/mysql");
}

#[test]
fn only_servers_are_databases_and_their_users_are_known() {
    let mut version = version("");
    let file = "
services:
  db:
    image: postgres:17
    environment: {POSTGRES_USER: shop, POSTGRES_PASSWORD_FILE: /run/secrets/password}
    secrets: [password]
  dumps: {image: 'postgres:17', command: [sh, -c, 'pg_dump -U postgres']}
  maria:
    image: custom
    labels: {pontoon.io/backup-dump: mariadb}
    environment: {MYSQL_ROOT_PASSWORD: '${SECRET}', MYSQL_USER: shop, MYSQL_PASSWORD: 'a{{b'}
  redis: {image: redis, command: 'redis-server --requirepass ${SECRET}'}
secrets: {password: {file: password.txt}}";
    version.files.insert("compose.yaml".to_owned(), file.to_owned());
    version.files.insert("password.txt".to_owned(), "in-file\n".to_owned());
    version.variables.insert("SECRET".to_owned(), "hidden".to_owned());

    for databases in [list(&shop(), &version).unwrap(), render(&version).databases] {
        let admins =
            databases.iter().map(|it| format!("{}:{}", it.admin.user, it.admin.password.0));
        assert_eq!(Vec::from_iter(admins), ["shop:in-file", "root:hidden", "default:hidden"]);
        assert_eq!(databases[1].users[1].login.password.0, "a{{b");
    }
}

#[test]
fn turning_on_recovery_does_not_change_the_container() {
    let off = render(&version(OWN_DATABASE));
    let labeled = OWN_DATABASE.replace("volumes", &format!("labels: [{LABEL_PITR}=true], volumes"));
    let on = render(&version(&labeled));

    assert_eq!(off.services[0].spec.container, on.services[0].spec.container);
    assert!(!off.services[0].spec.labels.contains_key(LABEL_ARCHIVED));
    assert_eq!(on.services[0].spec.labels[LABEL_ARCHIVED], "db");
}

#[test]
fn an_upgraded_database_keeps_its_volume_whatever_the_file_says() {
    for (tag, rest, image, notice) in [
        ("17", "volumes: ['data:/var/lib/postgresql/data']", "18", "change the image"),
        ("18.1", "volumes: ['data:/var/lib/postgresql/data']", "18.1", ""),
        ("18", "volumes: ['data:/var/lib/postgresql']", "18", ""),
        ("18", "volumes: ['/srv/pg:/pg'], environment: [PGDATA=/pg/files]", "18", ""),
        ("18", "init: true", "18", ""),
        ("19", "init: true", "18", "db upgrade 19"),
        ("latest", "init: true", "18", "change the image"),
    ] {
        let stack = render(&upgraded(&format!("db: {{image: 'postgres:{tag}', {rest}}}")));
        let config = &stack.services[0].spec.container.config;
        assert_eq!(config.image, format!("postgres:{image}"));
        assert_eq!(mounts(&stack.services[0]), "shop_new:/var/lib/postgresql", "{rest}");
        assert!(config.env.is_empty(), "{rest}");
        let notices = stack.notices.concat();
        assert!(notices.contains(notice) && notices.is_empty() == notice.is_empty(), "{notices}");
    }
}

#[test]
fn a_rollback_keeps_the_upgraded_image() {
    let former = [("db".to_owned(), "postgres:17@sha256:0".to_owned())].into();
    let inputs = DeploymentInputs { former_images: Some(former), ..inputs() };
    let stack = DesiredStack::of(&shop(), &upgraded(OWN_DATABASE), &inputs).unwrap();
    assert_eq!(stack.services[0].spec.container.config.image, "postgres:18");
}

#[test]
fn an_undo_finds_the_old_files_after_the_file_was_edited() {
    for (source, expected) in [("data", "shop_data"), ("/srv/pg", "/srv/pg")] {
        let before = format!(
            "db: {{image: 'postgres:17', volumes: ['{source}:/pg'], environment: [PGDATA=/pg/a]}}"
        );
        let previous = list(&shop(), &version(&before)).unwrap().remove(0).data;
        let mut edited = version(&format!(
            "db: {{image: 'postgres:18', volumes: ['{source}:/var/lib/postgresql']}}"
        ));
        record(&mut edited, "db").data = Some(previous);

        let stack = render(&edited);
        let config = &stack.services[0].spec.container.config;
        assert_eq!(config.image, "postgres:17");
        assert_eq!(config.env, ["PGDATA=/pg/a"]);
        assert_eq!(mounts(&stack.services[0]), format!("{expected}:/pg"));
    }
}

#[test]
fn a_copy_has_only_the_program_of_its_original() {
    let services = "web: {image: a, depends_on: [db]}, db: {image: 'postgres:17', ports: ['5432:5432'], \
        container_name: pg, environment: [A=1], command: [postgres, -c, archive_mode=on], \
        labels: [pontoon.io/backup-dump=postgres, pontoon.io/backup-pitr=true], \
        volumes: ['data:/var/lib/postgresql/data', 'other:/archive', \
        '/srv/init:/docker-entrypoint-initdb.d:ro']}";
    for format in [VersionFormat::Swarm, VersionFormat::Current] {
        let mut version = StackVersion { format, ..version(services) };
        let data = list(&shop(), &version).unwrap()[0].data_for("postgres:18", "new");
        record(&mut version, "db").copy = Some(DatabaseCopy { data, ..DatabaseCopy::default() });
        let stack = render(&version);

        let copy = service(&stack, "db-copy");
        let config = &copy.spec.container.config;
        assert_eq!(mounts(copy), "shop_new:/var/lib/postgresql :/docker-entrypoint-initdb.d");
        assert_eq!(config.mounts[0].volume_options.labels["tier"], "fast");
        let hidden = variable(&stack, copy, "A").map(|value| format!("A={value}"));
        assert_eq!(hidden.unwrap_or_else(|| config.env.concat()), "A=1");
        assert_eq!(config.labels.len(), 1);
        assert_eq!(config.args.last().unwrap(), "archive_mode=off");
        assert_eq!(copy.spec.networks[0].aliases, ["db-copy"]);
        assert!(copy.spec.endpoint.ports.is_empty());
        assert!(!copy.spec.labels.contains_key(LABEL_ARCHIVED));
        assert!(stack.declared.contains("shop_db-copy"));
        pontoon_docker_types::service_manifests(&copy.spec).unwrap();
    }
}

#[test]
fn a_restored_copy_starts_when_it_is_complete() {
    for (is_complete, replicas) in [(false, 0), (true, 1)] {
        let mut version = with_added(StackVersion::default(), "postgres:17");
        record(&mut version, "postgres").copy = Some(DatabaseCopy {
            data: data_for(DatabaseEngine::Postgres, "postgres:17", "new"),
            origin: CopyOrigin::Restore(jiff::Timestamp::UNIX_EPOCH),
            is_complete,
            ..DatabaseCopy::default()
        });
        let stack = render(&version);
        assert_eq!(service(&stack, "postgres-copy").spec.mode.tasks_at_once(), Some(replicas));
    }
}

#[test]
fn the_parts_of_a_url_only_fill_in_what_would_be_empty() {
    let web = "web: {image: a, env_file: app.env, environment: {
        A: '${DATABASE_USER}@${DATABASE_HOST:?}:${DATABASE_PORT:-}/$DATABASE_NAME',
        B: '${DATABASE_HOST:-own} ${REDIS_HOST} ${REDIS_PORT}', DATABASE_PASSWORD: null}}";
    let mut version = with_added(with_added(version(web), "postgres:17"), "redis");
    version.files.insert(".env".to_owned(), "REDIS_HOST=mine".to_owned());
    version.files.insert("app.env".to_owned(), "C=${DATABASE_PASSWORD}".to_owned());

    let app = App::resolve(&shop(), &version).unwrap();

    let web = app.services.iter().find(|service| service.name == "web").unwrap();
    let value = |name| settings::variable(web, name);
    assert_eq!(value("A").unwrap(), "app_a@shop-postgres:5432/app");
    assert_eq!(value("B").unwrap(), "own mine 6379");
    assert_eq!([value("C").unwrap(), value("DATABASE_PASSWORD").unwrap()], ["login-secret"; 2]);
    assert_eq!(value("DATABASE_HOST"), None);
    assert!(!format!("{:?}", web.spec).contains("login-secret"));
}

#[test]
fn a_version_without_its_app_runs_only_databases_and_removes_nothing() {
    let services = format!("web: {{image: a}}, cache: {{image: redis}}, {OWN_DATABASE}");
    let mut version = with_added(version(&services), "mariadb");
    version.controls.databases_without_app.insert("db".to_owned());

    let desired = DesiredStack::of(&shop(), &version, &DeploymentInputs::default()).unwrap();

    assert_eq!(Vec::from_iter(desired.services.iter().map(|it| &it.name)), ["mariadb", "db"]);
    assert_eq!(desired.databases.len(), 2);
    assert!(desired.declared.contains("shop_web") && desired.declared.contains("shop_cache"));
}
