//! The list of database engines. A feature applies to the engines that have its fields.

use crate::DumpPreset;
use crate::verification::{POSTGRES_MARK, TableQuery};

/// Bitnami's images all have this variable.
const ALLOW_EMPTY: &str = "ALLOW_EMPTY_PASSWORD";
const YES: &[&str] = &["1", "true", "yes", "y", "on"];

pub static ENGINES: [Engine; 11] = [
    POSTGRES,
    MARIADB,
    MYSQL,
    MONGODB,
    REDIS,
    VALKEY,
    MEMCACHED,
    CLICKHOUSE,
    ELASTICSEARCH,
    COUCHDB,
    SQL_SERVER,
];

pub struct Engine {
    /// The name that users type, which is also that of the official image.
    pub name: &'static str,
    pub title: &'static str,
    /// Images that extend the official one, without their owners.
    pub(crate) extensions: &'static [&'static str],
    /// Images that may have other variables and paths.
    pub(crate) other_images: &'static [&'static str],
    /// The first one also identifies the database in an image with another name.
    pub ports: &'static [u16],
    /// The names of the server's executable.
    pub(crate) programs: &'static [&'static str],
    /// The files that the server only creates for a new database.
    pub(crate) marks: &'static [&'static str],
    pub(crate) preset: Option<DumpPreset>,
    pub(crate) table_query: Option<&'static TableQuery>,
    pub authentication: Authentication,
}

/// How an engine's images are given a password.
pub struct Authentication {
    /// With the suffix `_FILE` or `_HASH`, each of these sets a password that can't be judged.
    pub passwords: &'static [&'static str],
    /// Variables, with the values that turn authentication off.
    pub switches: &'static [(&'static str, &'static [&'static str])],
    /// Variables and options that set up authentication in a way that can't be judged.
    pub alternatives: &'static [&'static str],
    /// Whether only Bitnami's image reads [`Self::passwords`], and the others need an option.
    pub needs_option: bool,
    /// Whether it lacks a password if nothing sets one, rather than generating one.
    pub is_open_by_default: bool,
}

impl Engine {
    /// The engine of a server's executable.
    #[must_use]
    pub fn of_program(program: &str) -> Option<&'static Self> {
        ENGINES.iter().find(|engine| engine.programs.contains(&program))
    }
}

const OPEN: Authentication = Authentication {
    passwords: &[],
    switches: &[],
    alternatives: &[],
    needs_option: false,
    is_open_by_default: true,
};
const CLOSED: Authentication = Authentication { is_open_by_default: false, ..OPEN };
const DEFAULTS: Engine = Engine {
    name: "",
    title: "",
    extensions: &[],
    other_images: &[],
    ports: &[],
    programs: &[],
    marks: &[],
    preset: None,
    table_query: None,
    authentication: OPEN,
};

pub(crate) const POSTGRES: Engine = Engine {
    name: "postgres",
    title: "PostgreSQL",
    extensions: &["postgis", "pgvector", "pgvecto-rs", "timescaledb"],
    other_images: &["postgresql", "timescaledb-ha"],
    ports: &[5432],
    programs: &["postgres"],
    marks: &[POSTGRES_MARK],
    preset: Some(DumpPreset::POSTGRES),
    table_query: Some(&TableQuery::POSTGRES),
    authentication: Authentication {
        passwords: &["POSTGRES_PASSWORD", "POSTGRESQL_PASSWORD", "POSTGRESQL_POSTGRES_PASSWORD"],
        switches: &[("POSTGRES_HOST_AUTH_METHOD", &["trust"]), (ALLOW_EMPTY, YES)],
        ..OPEN
    },
};

pub(crate) const MARIADB: Engine = Engine {
    name: "mariadb",
    title: "MariaDB",
    ports: &[3306],
    programs: &["mariadbd", "mysqld"],
    marks: &["ibdata1", "global_priv.frm"],
    preset: Some(DumpPreset::MARIADB),
    table_query: Some(&TableQuery::MARIADB),
    authentication: Authentication {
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
        ..OPEN
    },
    ..DEFAULTS
};

pub(crate) const MYSQL: Engine = Engine {
    name: "mysql",
    title: "MySQL",
    other_images: &["percona", "percona-server"],
    marks: &["ibdata1", "mysql.ibd"],
    preset: Some(DumpPreset { name: "mysql", ..DumpPreset::MARIADB }),
    ..MARIADB
};

const MONGODB: Engine = Engine {
    name: "mongo",
    title: "MongoDB",
    other_images: &["mongodb", "mongodb-community-server", "percona-server-mongodb"],
    ports: &[27017],
    marks: &["WiredTiger"],
    authentication: Authentication {
        passwords: &[
            "MONGO_INITDB_ROOT_PASSWORD",
            "MONGODB_INITDB_ROOT_PASSWORD",
            "MONGODB_ROOT_PASSWORD",
            "MONGODB_PASSWORD",
        ],
        switches: &[(ALLOW_EMPTY, YES)],
        alternatives: &["--auth", "--keyFile", "--config", "-f"],
        ..OPEN
    },
    ..DEFAULTS
};

pub(crate) const REDIS: Engine = Engine {
    name: "redis",
    title: "Redis",
    other_images: &["redis-stack", "redis-stack-server", "keydb", "dragonfly"],
    ports: &[6379],
    programs: &["redis-server"],
    authentication: Authentication {
        passwords: &["REDIS_PASSWORD", "VALKEY_PASSWORD"],
        switches: &[(ALLOW_EMPTY, YES)],
        alternatives: &["--aclfile", "--user", "--tls-ca-cert-file", "DFLY_requirepass"],
        needs_option: true,
        ..OPEN
    },
    ..DEFAULTS
};

pub(crate) const VALKEY: Engine = Engine {
    name: "valkey",
    title: "Valkey",
    other_images: &[],
    programs: &["valkey-server"],
    ..REDIS
};

const MEMCACHED: Engine = Engine {
    name: "memcached",
    title: "Memcached",
    ports: &[11211],
    authentication: Authentication {
        passwords: &["MEMCACHED_PASSWORD"],
        alternatives: &["-S", "--enable-sasl", "-Y", "--auth-file"],
        ..OPEN
    },
    ..DEFAULTS
};

const CLICKHOUSE: Engine = Engine {
    name: "clickhouse",
    title: "ClickHouse",
    other_images: &["clickhouse-server"],
    ports: &[8123, 9000],
    authentication: Authentication {
        passwords: &["CLICKHOUSE_PASSWORD", "CLICKHOUSE_ADMIN_PASSWORD"],
        switches: &[("CLICKHOUSE_SKIP_USER_SETUP", YES)],
        ..CLOSED
    },
    ..DEFAULTS
};

const ELASTICSEARCH: Engine = Engine {
    name: "elasticsearch",
    title: "Elasticsearch or OpenSearch",
    other_images: &["opensearch"],
    ports: &[9200],
    authentication: Authentication {
        passwords: &["ELASTIC_PASSWORD", "OPENSEARCH_INITIAL_ADMIN_PASSWORD"],
        switches: &[
            ("xpack.security.enabled", &["false"]),
            ("plugins.security.disabled", YES),
            ("DISABLE_SECURITY_PLUGIN", YES),
        ],
        ..CLOSED
    },
    ..DEFAULTS
};

const COUCHDB: Engine = Engine {
    name: "couchdb",
    title: "CouchDB",
    ports: &[5984],
    authentication: Authentication { passwords: &["COUCHDB_PASSWORD"], ..CLOSED },
    ..DEFAULTS
};

const SQL_SERVER: Engine = Engine {
    name: "mssql",
    title: "SQL Server",
    ports: &[1433],
    authentication: Authentication { passwords: &["MSSQL_SA_PASSWORD", "SA_PASSWORD"], ..CLOSED },
    ..DEFAULTS
};
