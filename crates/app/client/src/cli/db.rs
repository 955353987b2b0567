//! Options of `pontoon db`.

use std::path::PathBuf;

use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser};
use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use pontoon_stack_types::DatabaseEngine;

use super::{Confirm, RestoreTime, values};

#[derive(Subcommand)]
pub enum DbCommand {
    /// List the stack's databases, with their sizes and recovery windows
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  pontoon db ls\n  pontoon db ls -A"
    )]
    Ls(DbListing),
    /// Add a database, and give your app its URL
    #[command(
        after_help = "Examples:\n  pontoon db add postgres:17          your app gets DATABASE_URL\n  pontoon db add redis                your app gets REDIS_URL\n  pontoon db add postgres:17 --name reports --variable REPORTS_URL\n  pontoon db add registry.example.com/my-postgres:17 --engine postgres\n\nYou can add a database before the first deploy. Deploys and rollbacks never remove it."
    )]
    Add(NewDatabase),
    /// Set the memory limit or server settings of a database that you added
    #[command(
        after_help = "Examples:\n  pontoon db set --memory 2g          also sizes the server's caches\n  pontoon db set postgres shared_preload_libraries=pg_stat_statements\n  pontoon db set redis maxmemory-policy=allkeys-lru\n  pontoon db set --unset max_connections\n\nThis restarts the database. If a setting is invalid, Pontoon restores the previous settings."
    )]
    Set(DatabaseSettings),
    /// Open the database's own client, such as psql
    #[command(
        after_help = "Examples:\n  pontoon db connect\n  pontoon db connect postgres -- -c 'select count(*) from orders'\n  pontoon db connect postgres-copy    checks a restored copy"
    )]
    Connect {
        #[command(flatten)]
        choice: DatabaseChoice,
        /// Arguments for the client
        #[arg(last = true, value_name = "ARG")]
        arguments: Vec<String>,
    },
    /// Give this stack a login to another stack's database
    #[command(
        after_help = "Examples:\n  pontoon db attach shop\n  pontoon db attach shop/postgres --variable SHOP_DATABASE_URL\n\nBoth stacks must be in the same namespace, and this stack needs a grant."
    )]
    Attach {
        /// Stack that runs the database. Add /DATABASE if it has several
        #[arg(value_name = "STACK[/DATABASE]", value_parser = source)]
        source: DatabaseSource,
        /// Environment variable for the URL [default: DATABASE_URL or REDIS_URL]
        #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
        variable: Option<String>,
    },
    /// Remove this stack's login to another stack's database
    #[command(after_help = "Examples:\n  pontoon db detach")]
    Detach(DatabaseChange),
    /// Remove a database that you added, or a copy
    #[command(
        visible_alias = "remove",
        after_help = "Examples:\n  pontoon db rm redis\n  pontoon db rm postgres-copy\n\nThe volume is kept for a week, like any deleted volume."
    )]
    Rm {
        /// Database or copy to remove
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        database: String,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Give your app a new database password, without downtime
    #[command(after_help = "Examples:\n  pontoon db rotate")]
    Rotate(DatabaseChoice),
    /// Set the passwords in the database to the stack's passwords
    #[command(
        after_help = "Examples:\n  pontoon db reset-password\n\nUse this if Pontoon reports that the database rejects the stack's password."
    )]
    ResetPassword(DatabaseChange),
    /// Turn point-in-time recovery on or off for PostgreSQL
    #[command(after_help = "Examples:\n  pontoon db pitr on\n  pontoon db pitr off reports")]
    Pitr {
        /// Whether to archive changes to the backup target
        #[arg(value_enum)]
        state: PitrState,
        #[command(flatten)]
        change: DatabaseChange,
    },
    /// Add or remove a standby, which takes over if PostgreSQL's node fails
    #[command(
        subcommand,
        after_help = "Examples:\n  pontoon db standby add\n  pontoon db standby rm"
    )]
    Standby(StandbyCommand),
    /// Make the standby the primary, without losing a commit
    #[command(
        after_help = "Examples:\n  pontoon db switchover\n\nClients have to reconnect. The old primary becomes the standby."
    )]
    Switchover(DatabaseChoice),
    /// Promote a server that may lack commits, if the primary is lost for good
    #[command(
        after_help = "Examples:\n  pontoon db failover --force\n  pontoon db failover --force --node-is-off\n\nA standby that has every commit takes over by itself. You only need this command if\n`pontoon db ls` suggests it. It first tells you which writes you may lose."
    )]
    Failover {
        /// Accept that the new primary may lack acknowledged commits
        #[arg(long, required = true)]
        force: bool,
        /// Node whose data to keep [default: the one with the newest data]
        #[arg(long, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
        node: Option<String>,
        #[command(flatten)]
        options: DataSwitch,
    },
    /// Download a dump of a database
    #[command(
        after_help = "Examples:\n  pontoon db export --file shop.dump\n  pontoon db export postgres > shop.dump"
    )]
    Export {
        #[command(flatten)]
        choice: DatabaseChoice,
        /// New file to write. It only appears once the dump is complete [default: standard output]
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Replace the data in a database with a dump
    #[command(
        after_help = "Examples:\n  pontoon db import latest.dump\n  pg_dump -Fc \"$OLD_URL\" | pontoon db import - --yes\n\nThe dump is loaded into a new volume. Your app only switches to it if the import succeeds."
    )]
    Import {
        /// Dump to load, or - for standard input
        file: PathBuf,
        #[command(flatten)]
        change: DatabaseChange,
    },
    /// Replace the data in a database with a copy of another stack's
    #[command(after_help = "Examples:\n  pontoon db clone shop --stack shop-staging")]
    Clone {
        /// Stack to copy from. Add /DATABASE if it has several
        #[arg(value_name = "STACK[/DATABASE]", value_parser = source)]
        source: DatabaseSource,
        #[command(flatten)]
        change: DatabaseChange,
    },
    /// Upgrade a database to a new version or another image
    #[command(
        after_help = "Examples:\n  pontoon db upgrade 18\n  pontoon db upgrade pgvector/pgvector:pg18 reports\n  pontoon db upgrade 8.4 redis\n\nPostgreSQL is read-only for part of the upgrade, and its old volume is kept for `pontoon db undo`.\nOther databases get a snapshot, and restart on their volume."
    )]
    Upgrade {
        /// Image tag, such as 18, or a full image name
        #[arg(id = "new_version", value_name = "VERSION", value_parser = NonEmptyStringValueParser::new())]
        version: String,
        #[command(flatten)]
        change: DatabaseChange,
    },
    /// Restore PostgreSQL to a point in time, in a copy next to the original
    #[command(
        after_help = "Examples:\n  pontoon db restore --time 14:02\n  pontoon db restore --time '10m ago'\n  pontoon db restore --time '2027-01-03 14:02:30 UTC'\n\nYour app keeps using the original until you run `pontoon db switch`."
    )]
    Restore {
        /// Time to restore to, such as 14:02, '10m ago' or '2027-01-03 14:02 UTC'
        #[arg(long, value_name = "TIME", default_value = "latest")]
        time: RestoreTime,
        #[command(flatten)]
        change: DatabaseChange,
    },
    /// Switch your app to the restored copy
    #[command(after_help = "Examples:\n  pontoon db switch")]
    Switch(DataSwitch),
    /// Go back to the data from before the last switch, upgrade, import or clone
    #[command(
        after_help = "Examples:\n  pontoon db undo\n  pontoon db undo --discard     keeps the current data\n\nThe command first tells you which writes you would lose."
    )]
    Undo {
        /// Give up the undo instead, so that you can delete the volume with the earlier data
        #[arg(long, conflicts_with = "node_is_off")]
        discard: bool,
        #[command(flatten)]
        options: DataSwitch,
    },
}

#[derive(Subcommand)]
pub enum StandbyCommand {
    /// Give a PostgreSQL database a synchronous standby on another node
    #[command(
        after_help = "Examples:\n  pontoon db standby add\n  pontoon db standby add reports --node server-2\n\nThe database keeps running. The command returns when the standby can take over."
    )]
    Add {
        /// Node for the standby [default: one that Pontoon chooses]
        #[arg(long, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
        node: Option<String>,
        #[command(flatten)]
        change: DatabaseChange,
    },
    /// Remove a database's standby
    #[command(
        visible_alias = "remove",
        after_help = "Examples:\n  pontoon db standby rm\n\nThis also works if the standby's node is lost."
    )]
    Rm(DatabaseChange),
}

impl DbCommand {
    #[must_use]
    pub fn is_dry_run(&self) -> bool {
        match self {
            Self::Rm { confirm, .. } | Self::Set(DatabaseSettings { confirm, .. }) => {
                confirm.dry_run
            }
            Self::Detach(change)
            | Self::ResetPassword(change)
            | Self::Pitr { change, .. }
            | Self::Standby(StandbyCommand::Add { change, .. } | StandbyCommand::Rm(change))
            | Self::Failover { options: DataSwitch { change, .. }, .. }
            | Self::Import { change, .. }
            | Self::Clone { change, .. }
            | Self::Upgrade { change, .. }
            | Self::Restore { change, .. }
            | Self::Switch(DataSwitch { change, .. })
            | Self::Undo { options: DataSwitch { change, .. }, .. } => change.confirm.dry_run,
            Self::Ls(_)
            | Self::Add(_)
            | Self::Connect { .. }
            | Self::Attach { .. }
            | Self::Rotate(_)
            | Self::Switchover(_)
            | Self::Export { .. } => false,
        }
    }
}

#[derive(Args, Default)]
pub struct DbListing {
    /// List the databases of all stacks in the namespace
    #[arg(long)]
    pub all: bool,
    /// List the databases of all stacks in all namespaces
    #[arg(long, short = 'A')]
    pub all_namespaces: bool,
}

#[derive(Args)]
pub struct NewDatabase {
    /// postgres, mariadb, mysql, redis or valkey, with an optional tag. For another image, add --engine
    #[arg(value_parser = values::image)]
    pub image: String,
    /// Service name, which is also the hostname [default: the engine's name]
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub name: Option<String>,
    /// Environment variable for the URL [default: DATABASE_URL or REDIS_URL]
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub variable: Option<String>,
    /// Official image that your image is based on
    #[arg(long, value_parser = PossibleValuesParser::new(DatabaseEngine::ALL.map(DatabaseEngine::name)))]
    pub engine: Option<String>,
}

#[derive(Args)]
#[command(group(ArgGroup::new("changes").required(true).multiple(true).args(["words", "memory", "unset"])))]
pub struct DatabaseSettings {
    /// Server settings to change. If the stack has several databases, put the database's name first
    #[arg(value_name = "NAME=VALUE", value_parser = NonEmptyStringValueParser::new())]
    pub words: Vec<String>,
    /// Memory limit, such as 2g, or 0 to remove it
    #[arg(long, value_name = "SIZE")]
    pub memory: Option<String>,
    /// Setting to remove. You can repeat this option
    #[arg(long, value_name = "NAME")]
    pub unset: Vec<String>,
    #[command(flatten)]
    pub confirm: Confirm,
}

#[derive(Args)]
pub struct DatabaseChoice {
    /// Database name, from `pontoon db ls`. You can leave it out if only one database fits
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub database: Option<String>,
}

/// The options of a change that may need a confirmation.
#[derive(Args)]
pub struct DatabaseChange {
    #[command(flatten)]
    pub choice: DatabaseChoice,
    #[command(flatten)]
    pub confirm: Confirm,
}

/// The options of a change that gives a database another volume or server.
#[derive(Args)]
pub struct DataSwitch {
    #[command(flatten)]
    pub change: DatabaseChange,
    /// Confirm that the database's node is powered off and no longer runs anything
    #[arg(long)]
    pub node_is_off: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum PitrState {
    On,
    Off,
}

/// A database of another stack.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseSource {
    pub stack: String,
    pub database: Option<String>,
}

fn source(text: &str) -> Result<DatabaseSource, String> {
    let (stack, database) = match text.split_once('/') {
        Some((stack, database)) => (stack, Some(database)),
        None => (text, None),
    };
    if stack.is_empty() || database.is_some_and(|name| name.is_empty() || name.contains('/')) {
        return Err("write STACK or STACK/DATABASE, such as shop/postgres".to_owned());
    }
    Ok(DatabaseSource { stack: stack.to_owned(), database: database.map(str::to_owned) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_is_a_stack_with_an_optional_database() {
        assert_eq!(source("shop").unwrap().database, None);
        assert_eq!(source("shop/db").unwrap().database.as_deref(), Some("db"));
        for wrong in ["", "/db", "shop/", "team/shop/db"] {
            assert!(source(wrong).is_err(), "{wrong}");
        }
    }
}
