//! How the common database images are given a password.

use pontoon_backup_types::hooks::Database;

use super::Settings;
use super::passwords::is_placeholder;

/// Variables that images append to the server's command.
pub(super) const ARGUMENTS: [&str; 3] = ["REDIS_ARGS", "REDIS_EXTRA_FLAGS", "VALKEY_EXTRA_FLAGS"];
const PASSWORD_OPTION: &str = "--requirepass";
/// Bitnami's images all have this variable.
const ALLOW_EMPTY: &str = "ALLOW_EMPTY_PASSWORD";
const YES: &[&str] = &["1", "true", "yes", "y", "on"];

pub(super) enum Weakness {
    NoPassword,
    /// The variable that turns authentication off.
    Disabled(&'static str),
    /// The variable or option that has the password.
    Placeholder(&'static str),
}

pub(super) struct Engine {
    pub name: &'static str,
    /// The official images that backups know.
    presets: &'static [Database],
    /// Other images, without their owners.
    images: &'static [&'static str],
    /// The first one also identifies the database in an image with another name.
    pub ports: &'static [u16],
    /// With the suffix `_FILE` or `_HASH`, each of these sets a password that can't be judged.
    passwords: &'static [&'static str],
    /// Variables, with the values that turn authentication off.
    switches: &'static [(&'static str, &'static [&'static str])],
    /// Variables and options that set up authentication in a way that can't be judged.
    alternatives: &'static [&'static str],
    /// Whether only Bitnami's image reads [`Self::passwords`], and the others need an option.
    pub needs_option: bool,
    /// Whether it lacks a password if nothing sets one, rather than generating one.
    is_open_by_default: bool,
}

const DEFAULTS: Engine = Engine {
    name: "",
    presets: &[],
    images: &[],
    ports: &[],
    passwords: &[],
    switches: &[],
    alternatives: &[],
    needs_option: false,
    is_open_by_default: true,
};

pub(super) const ENGINES: [Engine; 9] = [
    Engine {
        name: "PostgreSQL",
        presets: &[Database::Postgres],
        images: &["postgres", "postgresql", "postgis", "pgvector", "timescaledb", "timescaledb-ha"],
        ports: &[5432],
        passwords: &["POSTGRES_PASSWORD", "POSTGRESQL_PASSWORD", "POSTGRESQL_POSTGRES_PASSWORD"],
        switches: &[("POSTGRES_HOST_AUTH_METHOD", &["trust"]), (ALLOW_EMPTY, YES)],
        ..DEFAULTS
    },
    Engine {
        name: "MySQL or MariaDB",
        presets: &[Database::MySql, Database::MariaDb],
        images: &["mysql", "mariadb", "percona", "percona-server"],
        ports: &[3306],
        passwords: &[
            "MYSQL_ROOT_PASSWORD",
            "MYSQL_PASSWORD",
            "MARIADB_ROOT_PASSWORD",
            "MARIADB_PASSWORD",
        ],
        switches: &[
            ("MYSQL_ALLOW_EMPTY_PASSWORD", YES),
            ("MARIADB_ALLOW_EMPTY_ROOT_PASSWORD", YES),
            (ALLOW_EMPTY, YES),
        ],
        alternatives: &["MYSQL_RANDOM_ROOT_PASSWORD", "MARIADB_RANDOM_ROOT_PASSWORD"],
        ..DEFAULTS
    },
    Engine {
        name: "MongoDB",
        images: &["mongo", "mongodb", "mongodb-community-server", "percona-server-mongodb"],
        ports: &[27017],
        passwords: &[
            "MONGO_INITDB_ROOT_PASSWORD",
            "MONGODB_INITDB_ROOT_PASSWORD",
            "MONGODB_ROOT_PASSWORD",
            "MONGODB_PASSWORD",
        ],
        switches: &[(ALLOW_EMPTY, YES)],
        alternatives: &["--auth", "--keyFile", "--config", "-f"],
        ..DEFAULTS
    },
    Engine {
        name: "Redis or Valkey",
        images: &["redis", "valkey", "redis-stack", "redis-stack-server", "keydb", "dragonfly"],
        ports: &[6379],
        passwords: &["REDIS_PASSWORD", "VALKEY_PASSWORD"],
        switches: &[(ALLOW_EMPTY, YES)],
        alternatives: &["--aclfile", "--user", "--tls-ca-cert-file", "DFLY_requirepass"],
        needs_option: true,
        ..DEFAULTS
    },
    Engine {
        name: "Memcached",
        images: &["memcached"],
        ports: &[11211],
        passwords: &["MEMCACHED_PASSWORD"],
        alternatives: &["-S", "--enable-sasl", "-Y", "--auth-file"],
        ..DEFAULTS
    },
    Engine {
        name: "ClickHouse",
        images: &["clickhouse", "clickhouse-server"],
        ports: &[8123, 9000],
        passwords: &["CLICKHOUSE_PASSWORD", "CLICKHOUSE_ADMIN_PASSWORD"],
        switches: &[("CLICKHOUSE_SKIP_USER_SETUP", YES)],
        is_open_by_default: false,
        ..DEFAULTS
    },
    Engine {
        name: "Elasticsearch or OpenSearch",
        images: &["elasticsearch", "opensearch"],
        ports: &[9200],
        passwords: &["ELASTIC_PASSWORD", "OPENSEARCH_INITIAL_ADMIN_PASSWORD"],
        switches: &[
            ("xpack.security.enabled", &["false"]),
            ("plugins.security.disabled", YES),
            ("DISABLE_SECURITY_PLUGIN", YES),
        ],
        is_open_by_default: false,
        ..DEFAULTS
    },
    Engine {
        name: "CouchDB",
        images: &["couchdb"],
        ports: &[5984],
        passwords: &["COUCHDB_PASSWORD"],
        is_open_by_default: false,
        ..DEFAULTS
    },
    Engine {
        name: "SQL Server",
        ports: &[1433],
        passwords: &["MSSQL_SA_PASSWORD", "SA_PASSWORD"],
        is_open_by_default: false,
        ..DEFAULTS
    },
];

impl Engine {
    pub(super) fn has_image(&self, image: &str) -> bool {
        let name = image.split('@').next().and_then(|name| name.rsplit('/').next());
        let name = name.and_then(|name| name.split(':').next()).unwrap_or_default();
        Database::of_image(image).is_some_and(|database| self.presets.contains(&database))
            || self.images.contains(&name)
    }

    pub(super) fn weakness(&self, settings: &Settings<'_>) -> Option<Weakness> {
        let passwords = self.given_passwords(settings);
        // An application user's password doesn't protect the user root.
        let has_root = self.passwords.iter().any(|name| name.contains("ROOT"));
        let has_admin_password =
            passwords.iter().any(|(name, _)| !has_root || name.contains("ROOT"));
        let is_on = |(name, values): &&(&str, &[&str])| {
            let value = settings.variable(name).unwrap_or_default().to_ascii_lowercase();
            values.contains(&value.as_str())
                && !(name.contains("ALLOW_EMPTY") && has_admin_password)
        };
        if let Some((name, _)) = self.switches.iter().find(is_on) {
            return Some(Weakness::Disabled(name));
        }

        let is_name = |name: &str| {
            ["_USER", "_USERNAME", "_DB", "_DATABASE"].iter().any(|end| name.ends_with(end))
        };
        let names = settings.variables.iter().filter(|(name, _)| is_name(name));
        let names = Vec::from_iter(names.map(|(_, value)| value.as_str()));
        if let Some((name, _)) = passwords.iter().find(|(_, value)| is_placeholder(value, &names)) {
            return Some(Weakness::Placeholder(name));
        }
        let is_open =
            self.is_open_by_default && passwords.is_empty() && !self.has_alternative(settings);
        is_open.then_some(Weakness::NoPassword)
    }

    /// Each password, with the variable or option that has it.
    fn given_passwords<'s>(&self, settings: &'s Settings<'_>) -> Vec<(&'static str, &'s str)> {
        let mut passwords = Vec::new();
        if !self.needs_option || settings.image.contains("bitnami") {
            let given = |name: &&'static str| Some((*name, settings.variable(name)?));
            passwords.extend(self.passwords.iter().filter_map(given));
        }
        if self.needs_option {
            passwords.extend(option_password(settings).map(|value| (PASSWORD_OPTION, value)));
        }
        passwords
    }

    fn has_alternative(&self, settings: &Settings<'_>) -> bool {
        let has_option =
            |name: &str| settings.words.iter().any(|word| word.split('=').next() == Some(name));
        let is_indirect = |name: &&str| {
            ["_FILE", "_HASH"]
                .iter()
                .any(|end| settings.variable(&format!("{name}{end}")).is_some())
        };
        let has_config_file = settings.words.iter().any(|word| word.ends_with(".conf"));
        self.alternatives.iter().any(|name| has_option(name) || settings.variable(name).is_some())
            || self.passwords.iter().any(is_indirect)
            || (self.needs_option && has_config_file)
    }
}

/// The value of [`PASSWORD_OPTION`]. A shell script may take it from a variable.
fn option_password<'s>(settings: &'s Settings<'_>) -> Option<&'s str> {
    let mut words = settings.words.iter().skip_while(|word| !word.starts_with(PASSWORD_OPTION));
    let value = match words.next()?.split_once('=') {
        Some((_, value)) => value,
        None => words.next()?.as_str(),
    };
    let name = value.strip_prefix('$').map(|name| name.trim_matches(['$', '{', '}']));
    let value = name.and_then(|name| settings.variables.get(name)).map_or(value, String::as_str);
    Some(value).filter(|value| !value.is_empty() && !value.starts_with("--"))
}
