//! Connects a stack's services to its added and attached databases.
//!
//! A URL acts as one of the stack's variables, and takes precedence over them. So files can
//! interpolate it, and it overrides a developer's value in `.env`.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pontoon_docker_types::spec::TaskNetwork;
use pontoon_http::percent::encode;
use pontoon_model::docker::SECRET_PART_PREFIX;
use pontoon_model::stack::StackName;
use pontoon_stack_types::{AttachedDatabase, DatabaseEngine, DatabaseLogin, StackVersion};
use serde_json::json;
use sha2::{Digest, Sha256};

use super::added::{ADDED_DATABASE_NAME, load_if_deployable};
use super::settings::{remove_variable, variable};
use super::{DatabaseSpecError, RenderContext};
use crate::app::App;
use crate::names::dns_name;
use crate::service::{
    DEFAULT_NETWORK, DependencyCondition, ServiceDependency, StackService, lone_network,
};

const VARIABLE_BYTES_MAX: usize = 64;

#[must_use]
pub fn default_variable(engine: DatabaseEngine) -> &'static str {
    match engine {
        DatabaseEngine::Postgres | DatabaseEngine::Mariadb | DatabaseEngine::Mysql => {
            "DATABASE_URL"
        }
        DatabaseEngine::Redis | DatabaseEngine::Valkey => "REDIS_URL",
    }
}

/// The network on which a stack's added databases are. Attached stacks join it.
#[must_use]
pub fn network_name(stack: &str) -> String {
    dns_name(&format!("{stack}_{DEFAULT_NETWORK}"))
}

/// The hostname in a URL. It includes the stack, because a client may be on the networks of several
/// stacks. It has no underscore, because some URL parsers reject that.
pub(super) fn host(stack: &str, service: &str) -> String {
    dns_name(&format!("{stack}-{service}").replace('_', "-"))
}

/// How a stack's services reach a database.
struct Connection<'c> {
    engine: DatabaseEngine,
    login: &'c DatabaseLogin,
    host: String,
    database: &'c str,
}

impl Connection<'_> {
    fn url(&self) -> String {
        let Self { engine, login, host, database } = self;
        let credentials = format!("{}:{}", encode(&login.user), encode(&login.password.0));
        let server = format!("{credentials}@{host}:{}", engine.port());
        let database = encode(database);
        match engine {
            // Some drivers require TLS by default.
            DatabaseEngine::Postgres => format!("postgresql://{server}/{database}?sslmode=disable"),
            DatabaseEngine::Mariadb | DatabaseEngine::Mysql => {
                format!("mysql://{server}/{database}")
            }
            DatabaseEngine::Redis | DatabaseEngine::Valkey => format!("redis://{server}/0"),
        }
    }

    fn parts(self) -> [(&'static str, String); 5] {
        let database = match self.engine {
            DatabaseEngine::Postgres | DatabaseEngine::Mariadb | DatabaseEngine::Mysql => {
                self.database
            }
            DatabaseEngine::Redis | DatabaseEngine::Valkey => "0",
        };
        [
            ("HOST", self.host),
            ("PORT", self.engine.port().to_string()),
            ("USER", self.login.user.clone()),
            ("PASSWORD", self.login.password.0.clone()),
            ("NAME", database.to_owned()),
        ]
    }
}

/// By variable. A preview must not reach another stack's database.
fn attachments(version: &StackVersion) -> impl Iterator<Item = (&String, &AttachedDatabase)> {
    version.controls.attached.iter().filter(|_| version.preview.is_none())
}

/// By the variable that has the URL.
fn connections<'v>(stack: &str, version: &'v StackVersion) -> BTreeMap<&'v str, Connection<'v>> {
    let mut connections = BTreeMap::new();
    for (variable, attached) in attachments(version) {
        let AttachedDatabase { engine, login, name, .. } = attached;
        let host = host(&attached.stack, &attached.service);
        let connection = Connection { engine: *engine, login, host, database: name };
        connections.insert(variable.as_str(), connection);
    }
    for (name, record) in &version.controls.databases {
        let Some(added) = &record.added else { continue };
        let connection = Connection {
            engine: record.engine,
            login: &added.login,
            host: host(stack, name),
            database: ADDED_DATABASE_NAME,
        };
        connections.insert(added.variable.as_str(), connection);
    }
    connections
}

/// By variable.
fn urls(stack: &str, version: &StackVersion) -> BTreeMap<String, String> {
    let connections = connections(stack, version).into_iter();
    connections.map(|(variable, connection)| (variable.to_owned(), connection.url())).collect()
}

/// The variable with a part of a URL, such as `DATABASE_HOST` for `DATABASE_URL`.
#[must_use]
pub fn part_variable(url_variable: &str, part: &str) -> String {
    format!("{}_{part}", url_variable.strip_suffix("_URL").unwrap_or(url_variable))
}

/// The parts of the URLs, by variable. Files often use these names for another database, so they only
/// fill in what would be empty. No service gets them unless its file asks.
pub(crate) fn url_parts(stack: &StackName, version: &StackVersion) -> BTreeMap<String, String> {
    let mut parts = BTreeMap::new();
    for (variable, connection) in connections(&stack.name, version) {
        parts
            .extend(connection.parts().map(|(part, value)| (part_variable(variable, part), value)));
    }
    parts
}

/// The variables with which a version's files are read.
pub(crate) fn variables_with_urls(
    stack: &StackName,
    version: &StackVersion,
) -> BTreeMap<String, String> {
    let mut variables = version.variables.clone();
    variables.extend(urls(&stack.name, version));
    variables
}

/// Changes whenever one of a stack's URLs does. Empty if it has none.
pub(crate) fn digest_of_urls(version: &StackVersion) -> String {
    let urls = urls("", version);
    if urls.is_empty() {
        return String::new();
    }
    STANDARD.encode(Sha256::digest(json!(urls).to_string()))
}

/// Checks the environment variable for a new URL.
///
/// # Errors
/// If it is invalid, or the app already has a value for it. The app must not lose its current
/// database by accident.
pub fn check_variable(
    stack: &StackName,
    version: &StackVersion,
    name: &str,
) -> Result<(), DatabaseSpecError> {
    let is_valid = name.len() <= VARIABLE_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_uppercase())
        && name.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_')
        && !name.starts_with(SECRET_PART_PREFIX);
    if !is_valid {
        return Err(DatabaseSpecError::InvalidVariable(name.to_owned()));
    }

    let owner = if urls(&stack.name, version).contains_key(name) {
        "another database".to_owned()
    } else if version.variables.get(name).is_some_and(|value| !value.is_empty()) {
        "`pontoon env`".to_owned()
    } else {
        let app = load_if_deployable(stack, version)?;
        let has_value = |service: &&StackService| {
            variable(service, name).is_some_and(|value| !value.is_empty())
        };
        let Some(service) = app.containers().find(has_value) else { return Ok(()) };
        format!("the service {}", service.name)
    };
    Err(DatabaseSpecError::VariableInUse { variable: name.to_owned(), owner })
}

/// Gives the URLs to all services but the databases, with the networks and the start order for them.
pub(super) fn connect(app: &mut App, context: &RenderContext<'_>) {
    let urls = urls(&context.stack.name, context.version);
    if urls.is_empty() {
        return;
    }
    for name in urls.keys().filter(|name| context.version.variables.contains_key(*name)) {
        app.notices.push(format!(
            "the stack's variable {name} is ignored, because a database sets it; remove it with \
             `pontoon env unset {name}`"
        ));
    }

    app.notices.extend(literal_references(context));

    // A MySQL in the stack's files may be running with the URLs, and losing them would restart it.
    let servers =
        app.databases.iter().filter(|it| it.is_added() || it.engine != DatabaseEngine::Mysql);
    let servers = BTreeSet::from_iter(servers.map(|database| database.name.clone()));
    for service in app.services.iter_mut().chain(&mut app.sidecars) {
        for (name, url) in &urls {
            match (variable(service, name), servers.contains(&service.name)) {
                // It has come with `env_file: .env`, and a rotation must not restart a database.
                (Some(value), true) if value == *url => remove_variable(service, name),
                (None, false) => {
                    remove_variable(service, name);
                    service.variables.insert(name.clone(), url.clone());
                }
                (Some(value), false) if !value.is_empty() && !value.starts_with(url.as_str()) => {
                    app.notices.push(format!(
                        "{}: sets its own {name}, so it doesn't get the database's URL",
                        service.place
                    ));
                }
                _ => {}
            }
        }
    }
    join_networks(app, &servers, context);
}

/// A message for each of the stack's variables that expects a database's value to be filled in.
fn literal_references(context: &RenderContext<'_>) -> Vec<String> {
    let mut known = url_parts(context.stack, context.version);
    known.extend(urls(&context.stack.name, context.version));
    let message = |(name, value): (&String, &String)| {
        let found = referenced_names(value).find(|it| known.contains_key(*it))?;
        Some(format!(
            "the value of {name} has ${{{found}}} as plain text, because --env and `pontoon env \
             set` fill in nothing; set {name} in a file for --env-file or in your Compose file \
             instead, and remove it with `pontoon env unset {name}`"
        ))
    };
    context.version.variables.iter().filter_map(message).collect()
}

/// The names in `$NAME` and `${NAME}`.
fn referenced_names(value: &str) -> impl Iterator<Item = &str> {
    value.split('$').skip(1).filter_map(|rest| {
        let rest = rest.strip_prefix('{').unwrap_or(rest);
        rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next()
    })
}

fn is_on(service: &StackService, network: &str) -> bool {
    service.spec.networks.iter().any(|own| own.target == network)
}

fn join(service: &mut StackService, network: &str, aliases: &[String]) {
    if !is_on(service, network) {
        let network = TaskNetwork { target: network.to_owned(), aliases: aliases.to_vec() };
        service.spec.networks.push(network);
    }
}

/// An added database joins one of each client's networks. If all clients joined a network of the
/// database instead, they could reach each other across the networks that the file keeps apart.
fn join_networks(app: &mut App, servers: &BTreeSet<String>, context: &RenderContext<'_>) {
    let added = app.databases.iter().filter(|database| database.is_added());
    let added = Vec::from_iter(added.map(|database| database.name.clone()));
    let attached = attachments(context.version).map(|(_, attached)| network_name(&attached.stack));
    let attached = BTreeSet::from_iter(attached);
    let default = network_name(&app.name);
    let mut joined = BTreeSet::from([default.clone()]);

    for service in app.services.iter_mut().filter(|service| !servers.contains(&service.name)) {
        if service.networks.contains(&lone_network(&service.name)) {
            continue;
        }
        if service.spec.uses_host_network() {
            let why = "uses the node's network, so it can't reach the databases of `pontoon db`";
            app.notices.push(format!("{}: {why}", service.place));
            continue;
        }
        if let Some(owner) = service.spec.network_owner() {
            let why = "so it can't reach the databases of `pontoon db`";
            app.notices.push(format!("{}: uses the network of {owner}, {why}", service.place));
            continue;
        }

        if !added.is_empty() && !joined.iter().any(|network| is_on(service, network)) {
            // An external network would expose the database to other stacks.
            if let Some(own) = app.networks.iter().find(|own| is_on(service, &own.name)) {
                joined.insert(own.name.clone());
            } else {
                join(service, &default, &[]);
            }
        }
        // Without aliases, so that `web` on that network still means the owner's service.
        for network in &attached {
            join(service, network, &[]);
        }
        service.dependencies.extend(added.iter().map(|name| ServiceDependency {
            service: name.clone(),
            condition: DependencyCondition::Healthy,
            is_required: true,
            restarts: false,
            place: service.place.to_string(),
        }));
    }

    for service in app.services.iter_mut().filter(|service| service.is_generated) {
        let aliases = [host(&app.name, &service.name), service.name.clone()];
        for network in &joined {
            join(service, network, &aliases);
        }
    }
    app.external_networks.extend(attached);
}
