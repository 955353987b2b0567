//! Recognizes a database server, and reads its users from its environment variables.

use std::path::Path;

use pontoon_database_engines::images::engine_of_image;
use pontoon_database_engines::{DumpPreset, Engine};
use pontoon_model::docker::SECRET_PART_PREFIX;
use pontoon_model::names::ANNOTATION_BACKUP_DUMP;
use pontoon_stack_types::{DatabaseEngine, DatabaseLogin, Password, StackDatabase};

use super::{DatabaseUser, data};
use crate::contents::AppContent;
use crate::lifetime::Lifetime;
use crate::service::StackService;

/// How a specification writes two braces that aren't one of Swarm's placeholders.
const ESCAPED_BRACES: &str = "{{\"{{\"}}";
const PASSWORD_OPTION: &str = "--requirepass";

const ROOT_PASSWORD: [&str; 2] = ["MARIADB_ROOT_PASSWORD", "MYSQL_ROOT_PASSWORD"];
const USER: [&str; 2] = ["MARIADB_USER", "MYSQL_USER"];
const PASSWORD: [&str; 2] = ["MARIADB_PASSWORD", "MYSQL_PASSWORD"];
const DATABASE: [&str; 2] = ["MARIADB_DATABASE", "MYSQL_DATABASE"];

/// MariaDB's image reads both variables of a pair, and MySQL's only the second.
fn read_by(engine: DatabaseEngine, pair: &'static [&'static str; 2]) -> &'static [&'static str] {
    if engine == DatabaseEngine::Mysql { &pair[1..] } else { pair.as_slice() }
}

/// The engine of a service that runs a database server.
pub(super) fn recognize(
    service: &StackService,
    record: Option<&StackDatabase>,
) -> Option<DatabaseEngine> {
    let recorded = record.map(|record| record.engine);
    if service.is_generated {
        return recorded;
    }
    let spec = &service.spec;
    if spec.is_job() || spec.is_scheduled() || service.lifetime == Lifetime::Ends {
        return None;
    }

    let preset = spec.container.config.labels.get(ANNOTATION_BACKUP_DUMP);
    let preset = preset.and_then(|name| DumpPreset::named(name.trim())).map(|preset| preset.name);
    let by_label = DatabaseEngine::ALL.into_iter().find(|engine| preset == Some(engine.name()));
    let by_image = engine_of_image(service.image());
    // The preset for MySQL also dumps MariaDB.
    let by_label = by_label.filter(|engine| {
        *engine != DatabaseEngine::Mysql || by_image != Some(DatabaseEngine::Mariadb)
    });
    // Whatever a later file changes, the service must keep the volume that it has switched to. A
    // MySQL with the label for MariaDB is recorded as MariaDB.
    let has_switched = record.is_some_and(|record| record.data.is_some());
    let is_recorded = |engine: DatabaseEngine| {
        Some(engine) == recorded
            || (engine == DatabaseEngine::Mysql && recorded == Some(DatabaseEngine::Mariadb))
    };
    if has_switched && by_image.or(by_label).is_none_or(is_recorded) {
        return recorded;
    }
    by_label.or(by_image.filter(|engine| runs_server(service, *engine)))
}

/// The same images also run clients, such as a loop around `pg_dump`.
fn runs_server(service: &StackService, engine: DatabaseEngine) -> bool {
    let config = &service.spec.container.config;
    let Some(first) = config.command.iter().chain(&config.args).next() else { return true };
    let program = first.rsplit('/').next().unwrap_or(first);
    first.starts_with('-')
        || Engine::of_program(program).is_some()
        || words(service).contains(&format!("{}-server", engine.name()))
        || data::mount_of(service, engine).is_some_and(|mount| !mount.read_only)
}

/// A text of the specification as the container gets it.
fn reveal(service: &StackService, text: &str) -> String {
    let parts = service.variables.iter().filter(|(name, _)| name.starts_with(SECRET_PART_PREFIX));
    parts.fold(text.replace(ESCAPED_BRACES, "{{"), |text, (name, value)| {
        text.replace(&format!("$({name})"), value)
    })
}

/// The value of an environment variable, which may be empty.
pub(super) fn variable(service: &StackService, name: &str) -> Option<String> {
    let mut lines = service.spec.container.config.env.iter();
    let written = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    written.map(|value| reveal(service, value)).or_else(|| service.variables.get(name).cloned())
}

pub(super) fn remove_variable(service: &mut StackService, name: &str) {
    service.variables.remove(name);
    service.spec.container.config.env.retain(|line| line.split('=').next() != Some(name));
}

/// Sets an environment variable in the specification, where anyone who can view it sees the value.
pub(super) fn set_plain_variable(service: &mut StackService, name: &str, value: &str) {
    remove_variable(service, name);
    let lines = &mut service.spec.container.config.env;
    lines.push(format!("{name}={value}"));
    lines.sort();
}

/// The words of the command. Those of a shell script are split, too.
pub(super) fn words(service: &StackService) -> Vec<String> {
    let config = &service.spec.container.config;
    let texts = config.command.iter().chain(&config.args).map(|text| reveal(service, text));
    let texts = Vec::from_iter(texts);
    let words = texts.iter().flat_map(|text| text.split_whitespace());
    words.map(|word| word.trim_matches(['"', '\'']).to_owned()).collect()
}

/// A database's service, with the secrets from which it can read values.
pub(super) struct ServerSettings<'s> {
    pub service: &'s StackService,
    pub secrets: &'s [AppContent],
}

impl ServerSettings<'_> {
    /// The first of these variables that is set, and its value. Like the official images, this also
    /// reads the file that `NAME_FILE` points to.
    fn find(&self, names: &[&str]) -> Option<(String, String)> {
        let value = |name: &str| variable(self.service, name).filter(|value| !value.is_empty());
        names.iter().find_map(|&name| {
            if let Some(value) = value(name) {
                return Some((name.to_owned(), value));
            }
            let name = format!("{name}_FILE");
            let content = self.read_secret(&value(&name)?)?;
            Some((name, content))
        })
    }

    fn value(&self, names: &[&str]) -> Option<String> {
        self.find(names).map(|(_, value)| value)
    }

    /// `None` for a file that the stack doesn't have, such as an external secret.
    fn read_secret(&self, path: &str) -> Option<String> {
        let mut mounted = self.service.spec.container.config.secrets.iter();
        let used = mounted
            .find(|used| Path::new("/run/secrets").join(&used.file.name) == Path::new(path))?;
        let secret = self.secrets.iter().find(|secret| secret.name == used.secret_name)?;
        Some(std::str::from_utf8(&secret.data).ok()?.trim_end_matches('\n').to_owned())
    }

    fn admin_name(&self, engine: DatabaseEngine) -> String {
        match engine {
            DatabaseEngine::Postgres => {
                self.value(&["POSTGRES_USER"]).unwrap_or_else(|| "postgres".to_owned())
            }
            DatabaseEngine::Mariadb | DatabaseEngine::Mysql => "root".to_owned(),
            DatabaseEngine::Redis | DatabaseEngine::Valkey => "default".to_owned(),
        }
    }

    pub(super) fn admin(&self, engine: DatabaseEngine) -> DatabaseLogin {
        let user = self.admin_name(engine);
        let password = match engine {
            DatabaseEngine::Redis | DatabaseEngine::Valkey => self.redis_password().map(Password),
            DatabaseEngine::Postgres | DatabaseEngine::Mariadb | DatabaseEngine::Mysql => {
                let mut logins = self.users(engine).into_iter().map(|user| user.login);
                logins.find(|login| login.user == user).map(|login| login.password)
            }
        };
        DatabaseLogin { user, password: password.unwrap_or_default() }
    }

    /// Redis and Valkey have none, because they read their password at every start.
    pub(super) fn users(&self, engine: DatabaseEngine) -> Vec<DatabaseUser> {
        let user = |user: Option<String>, passwords: &[&str]| {
            let (variable, password) = self.find(passwords)?;
            let login = DatabaseLogin { user: user?, password: Password(password) };
            Some(DatabaseUser { login, variable })
        };
        let admin = Some(self.admin_name(engine));
        match engine {
            DatabaseEngine::Postgres => Vec::from_iter(user(admin, &["POSTGRES_PASSWORD"])),
            DatabaseEngine::Mariadb | DatabaseEngine::Mysql => {
                let root = user(admin, read_by(engine, &ROOT_PASSWORD));
                let name = self.value(read_by(engine, &USER)).filter(|it| it != "root");
                let own = user(name, read_by(engine, &PASSWORD));
                root.into_iter().chain(own).collect()
            }
            DatabaseEngine::Redis | DatabaseEngine::Valkey => Vec::new(),
        }
    }

    pub(super) fn database(&self, engine: DatabaseEngine) -> String {
        match engine {
            DatabaseEngine::Postgres => {
                self.value(&["POSTGRES_DB"]).unwrap_or_else(|| self.admin_name(engine))
            }
            DatabaseEngine::Mariadb | DatabaseEngine::Mysql => {
                self.value(read_by(engine, &DATABASE)).unwrap_or_default()
            }
            DatabaseEngine::Redis | DatabaseEngine::Valkey => String::new(),
        }
    }

    /// The value of [`PASSWORD_OPTION`], which a shell script may take from a variable.
    fn redis_password(&self) -> Option<String> {
        let mut words = words(self.service).into_iter().skip_while(|word| word != PASSWORD_OPTION);
        let Some(value) = words.nth(1) else {
            return self.value(&["REDIS_PASSWORD", "REDISCLI_AUTH"]);
        };
        let name = value.strip_prefix('$').map(|name| name.trim_matches(['{', '}']));
        name.and_then(|name| variable(self.service, name)).or(Some(value))
    }
}
