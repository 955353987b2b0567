//! The services that `db add` creates. Each is a generated Compose file, so it gets the same checks
//! and semantics as the stack's own services.
//!
//! A change to these definitions restarts every added database at its stack's next deploy. Make a new
//! default depend on the record's [revision](StackDatabase::revision) instead.

use std::collections::BTreeMap;

use pontoon_model::names::ANNOTATION_BACKUP_DUMP;
use pontoon_model::stack::StackName;
use pontoon_stack_types::{
    AddedDatabase, COPY_SUFFIX, DatabaseConfig, DatabaseData, DatabaseEngine, StackDatabase,
    StackVersion,
};
use serde_json::{Value, json};

use super::{DatabaseSpecError, RenderContext, clients, config, copy_name, data};
use crate::app::App;
use crate::error::{ComposeError, ComposeResult};
use crate::kept::load_as;
use crate::reading::{Reading, VariableValues};

/// The name of the app's database on an added PostgreSQL, MariaDB or MySQL server.
pub const ADDED_DATABASE_NAME: &str = "app";
/// The name of the generated file in messages.
const FILE: &str = "database";
const NAME_BYTES_MAX: usize = 32;
/// With `false`, a preview's volume starts empty.
const LABEL_PREVIEW_COPY: &str = "pontoon.preview-copy";
/// Starts the engine named in `$0`. It first writes the superuser's password to the ACL file, and
/// keeps the other users. Without a line there, the superuser would need no password.
const REDIS_SCRIPT: &str = r#"set -eu
cd /data
hash=$(printf %s "$REDIS_PASSWORD" | sha256sum)
touch users.acl
{ echo "user default on #${hash%% *} ~* &* +@all"; sed '/^user default /d' users.acl; } > users.new
chmod 600 users.new
if [ "$(id -u)" = 0 ]; then chown "$0" . users.new; fi
sync users.new
mv users.new users.acl
exec docker-entrypoint.sh "$0-server" --aclfile /data/users.acl --appendonly yes"#;

/// Checks the service name for a new database.
///
/// # Errors
/// If it is invalid, or the stack has a service with that name or with the name of its copy.
pub fn check_name(
    stack: &StackName,
    version: &StackVersion,
    name: &str,
) -> Result<(), DatabaseSpecError> {
    let is_valid = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_lowercase())
        && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-')
        && !name.ends_with('-')
        && !name.ends_with(COPY_SUFFIX);
    if !is_valid {
        return Err(DatabaseSpecError::InvalidName(name.to_owned()));
    }

    let declared = load_if_deployable(stack, version)?.declared;
    match [name.to_owned(), copy_name(name)].into_iter().find(|name| declared.contains(name)) {
        Some(name) => Err(DatabaseSpecError::NameInUse(name)),
        None => Ok(()),
    }
}

/// The app of a version, which is empty before the first deploy.
pub(super) fn load_if_deployable(
    stack: &StackName,
    version: &StackVersion,
) -> Result<App, DatabaseSpecError> {
    if !version.is_deployable() {
        return Ok(App::default());
    }
    crate::load_kept(stack, version).map_err(|why| DatabaseSpecError::InvalidFiles(why.to_string()))
}

/// Puts the added databases before the app's own services, and returns what each runs with.
pub(super) fn add_services(
    app: &mut App,
    context: &RenderContext<'_>,
) -> ComposeResult<BTreeMap<String, DatabaseConfig>> {
    let mut configs = BTreeMap::new();
    for (name, record) in context.version.controls.databases.iter().rev() {
        let Some(added) = &record.added else { continue };
        let data =
            record.data.as_ref().filter(|data| !data.volume.is_empty()).ok_or_else(|| {
                ComposeError::new(format!("the record of the database {name} has no volume"))
            })?;
        if !app.declared.insert(name.clone()) {
            return Err(ComposeError::new(format!(
                "the stack has a database named {name} from `pontoon db add`, so no other service \
                 can have that name; rename your service. To change that database instead, leave out \
                 `image`, and choose its version with `pontoon db upgrade`"
            )));
        }

        let file = app.database_overrides.get(name).cloned().unwrap_or_default();
        let resolved = config::resolve(record, &file, &mut app.notices)
            .map_err(|why| ComposeError::new(format!("the database {name}: {why}")))?;
        let adjust = |service: &mut Value| config::apply(service, record, &file, &resolved);
        let version = generated_version(name, record, added, data, context, adjust);
        configs.insert(name.clone(), resolved);

        let mut reading = Reading::of_version(&version, VariableValues::InSecrets);
        reading.has_swarm_form = app.has_swarm_form;
        let generated = load_as(context.stack, &version, reading)?;
        for mut service in generated.services {
            let mut options = data::default_options(context);
            // A copy of the parent's files would have the parent's root password, and these engines
            // have no login that works without it.
            let needs_password =
                matches!(record.engine, DatabaseEngine::Mariadb | DatabaseEngine::Mysql);
            if needs_password && context.version.preview.is_some() {
                options.labels.insert(LABEL_PREVIEW_COPY.to_owned(), "false".to_owned());
            }
            let mut mounts = service.spec.container.config.mounts.iter_mut();
            if let Some(mount) = mounts.find(|mount| mount.is_volume()) {
                mount.volume_options = options;
            }
            service.is_generated = true;
            app.services.insert(0, service);
        }
        for network in generated.networks {
            if app.networks.iter().all(|own| own.name != network.name) {
                app.networks.push(network);
            }
        }
    }
    Ok(configs)
}

/// A version with only this database.
fn generated_version(
    name: &str,
    record: &StackDatabase,
    added: &AddedDatabase,
    data: &DatabaseData,
    context: &RenderContext<'_>,
    adjust: impl FnOnce(&mut Value),
) -> StackVersion {
    let engine = record.engine;
    let (mut service, password_variable) = match engine {
        DatabaseEngine::Postgres => (postgres(), "POSTGRES_PASSWORD"),
        DatabaseEngine::Mariadb => (mariadb(), "MARIADB_ROOT_PASSWORD"),
        DatabaseEngine::Mysql => (mysql(), "MYSQL_ROOT_PASSWORD"),
        DatabaseEngine::Redis | DatabaseEngine::Valkey => (redis(engine), "REDIS_PASSWORD"),
    };
    service["image"] = json!(data.image);
    // A deploy of the app must not restart the database. `pontoon updates` gets a newer image.
    service["pull_policy"] = json!("missing");
    service["stop_grace_period"] = json!("1m");
    service["volumes"] = json!([{"type": "volume", "source": data.volume, "target": data.path}]);
    service["networks"]["default"]["aliases"] = json!([clients::host(&context.stack.name, name)]);
    // Without a value, it gets the version's variable and is stored in a Secret.
    service["environment"][password_variable] = Value::Null;
    // Until its first success, the check runs every second, even during a long crash recovery.
    for (field, time) in [("interval", "10s"), ("start_interval", "1s"), ("start_period", "1h")] {
        service["healthcheck"][field] = json!(time);
    }
    adjust(&mut service);

    let mut file = json!({});
    file["services"][name] = service;
    file["volumes"][&data.volume] = json!({});
    StackVersion {
        // The values are literal.
        files: [(FILE.to_owned(), file.to_string().replace('$', "$$"))].into(),
        compose_files: vec![FILE.to_owned()],
        variables: [(password_variable.to_owned(), added.admin_password.0.clone())].into(),
        preview: context.version.preview.clone(),
        ..StackVersion::default()
    }
}

fn postgres() -> Value {
    json!({
        "shm_size": "256mb",
        "environment": {"POSTGRES_USER": "postgres", "POSTGRES_DB": ADDED_DATABASE_NAME},
        "labels": {ANNOTATION_BACKUP_DUMP: "postgres"},
        // Over TCP: while the image creates the database, a temporary server uses the socket.
        "healthcheck": {
            "test": ["CMD", "pg_isready", "--host", "127.0.0.1", "--username", "postgres"],
        },
    })
}

fn mariadb() -> Value {
    json!({
        "environment": {"MARIADB_DATABASE": ADDED_DATABASE_NAME, "MARIADB_AUTO_UPGRADE": "1"},
        "labels": {ANNOTATION_BACKUP_DUMP: "mariadb"},
        "healthcheck": {"test": ["CMD", "healthcheck.sh", "--connect", "--innodb_initialized"]},
    })
}

fn mysql() -> Value {
    json!({
        // Nothing reads the binary log. It would keep every write for 30 days, and would only let
        // root create triggers and functions.
        "command": ["mysqld", "--skip-log-bin"],
        "environment": {"MYSQL_DATABASE": ADDED_DATABASE_NAME},
        "labels": {ANNOTATION_BACKUP_DUMP: "mysql"},
        // Over TCP, which the image's temporary server doesn't use. A rejected login also passes.
        "healthcheck": {"test": ["CMD", "mysqladmin", "ping", "--host=127.0.0.1"]},
    })
}

fn redis(engine: DatabaseEngine) -> Value {
    let name = engine.name();
    let ping = format!("REDISCLI_AUTH=$REDIS_PASSWORD {name}-cli ping | grep -q PONG");
    json!({
        "command": ["sh", "-c", REDIS_SCRIPT, name],
        "healthcheck": {"test": ["CMD-SHELL", ping]},
    })
}
