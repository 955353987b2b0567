//! The stored request for a change of a database, and the rule that a database has only one at a
//! time.

use std::fmt;

use jiff::Timestamp;
use pontoon_cluster::rpc::RpcError;
use pontoon_model::grant::Grants;
use pontoon_model::stack::StackName;
use pontoon_stack_types::{COPY_SUFFIX, DatabaseConfig, DatabaseEngine};
use pontoon_stacks::databases::attachment_grants;
use serde::{Deserialize, Serialize};

/// A change that was checked and confirmed. It holds no password.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DatabaseOperation {
    pub(crate) namespace: String,
    pub(crate) database: DatabaseName,
    /// Who asked for it.
    pub(crate) user: String,
    pub(crate) change: Change,
    /// The earliest time to which the user may restore. `None` for any time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) earliest_restore: Option<Timestamp>,
    /// The volumes that it deletes once they have left the database's record. After that
    /// deployment, only this list tells the next leader about them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) discards: Vec<String>,
}

/// A database in the operation's namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DatabaseName {
    pub stack: String,
    pub service: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum Change {
    Add {
        engine: DatabaseEngine,
        image: String,
        variable: String,
    },
    Remove,
    /// Gives the stack `client` a login to the database.
    Attach {
        client: String,
        variable: String,
    },
    Detach {
        client: String,
        variable: String,
    },
    /// `name` is the service in the stack `client`, or the variable of its attachment.
    Rotate {
        client: String,
        name: String,
        replaced_user: String,
    },
    ResetPassword,
    Pitr {
        is_enabled: bool,
    },
    /// It doesn't restart the server if that already has these values, such as from the files.
    Configure {
        old: DatabaseConfig,
        new: DatabaseConfig,
        restarts: bool,
    },
    /// Another image on the same volume.
    Image {
        old: String,
        new: String,
    },
    DiscardUndo {
        switched_at: Timestamp,
    },
    Data(DataChange),
    Standby(StandbyChange),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum StandbyChange {
    Add {
        node: String,
    },
    /// Adds the standby that an abandoned operation has removed.
    AddAgain,
    Remove,
    /// `node` is always that of the new primary.
    Switchover {
        node: String,
    },
    /// `term` is that of the primary which is given up. A later one is never replaced.
    Force {
        node: String,
        term: u64,
    },
    /// Ends a pair that the store had forgotten, with this node's copy.
    Keep {
        node: String,
    },
}

/// A change of the volume behind a database. [`crate::steps`] has the steps of each.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum DataChange {
    /// `replaces` is the operation of an existing copy that the user has agreed to lose.
    Fill {
        source: DataSource,
        replaces: Option<String>,
    },
    /// `copy` is always the ID of the operation that created the copy.
    FinishImport {
        copy: String,
    },
    Switch {
        copy: String,
    },
    /// Also cancels the operation that is filling the copy.
    RemoveCopy {
        copy: String,
    },
    Undo {
        switched_at: Timestamp,
    },
}

/// What a new copy is filled with.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum DataSource {
    Upgrade { image: String },
    Restore { time: Option<Timestamp> },
    Clone(DatabaseName),
    Import,
}

impl DataChange {
    /// Whether it gives the database other data, instead of only changing its copy.
    pub(crate) fn replaces_data(&self) -> bool {
        !matches!(
            self,
            Self::Fill { source: DataSource::Restore { .. } | DataSource::Import, .. }
                | Self::RemoveCopy { .. }
        )
    }
}

impl StandbyChange {
    fn words(&self) -> &'static str {
        match self {
            Self::Add { .. } | Self::AddAgain => "standby add",
            Self::Remove => "standby rm",
            Self::Switchover { .. } => "switchover",
            Self::Force { .. } | Self::Keep { .. } => "failover --force",
        }
    }
}

impl DatabaseName {
    pub(crate) fn new(stack: &str, service: &str) -> Self {
        Self { stack: stack.to_owned(), service: service.to_owned() }
    }

    pub(crate) fn copy_service(&self) -> String {
        format!("{}{COPY_SUFFIX}", self.service)
    }
}

impl fmt::Display for DatabaseName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.stack, self.service)
    }
}

/// Whether an operation may run.
#[derive(Debug, PartialEq)]
pub(crate) enum Turn<'o> {
    Now,
    /// It has cancelled an earlier operation, which is still cleaning up.
    Soon,
    Taken(&'o DatabaseOperation),
}

impl DatabaseOperation {
    /// An operation that no user has asked for.
    pub(crate) fn of_system(
        user: &str,
        stack: &StackName,
        service: &str,
        change: StandbyChange,
    ) -> Self {
        Self {
            namespace: stack.namespace.clone(),
            database: DatabaseName::new(&stack.name, service),
            user: user.to_owned(),
            change: Change::Standby(change),
            earliest_restore: None,
            discards: Vec::new(),
        }
    }

    /// The stack that runs the database.
    pub(crate) fn stack(&self) -> StackName {
        StackName::new(&self.namespace, &self.database.stack)
    }

    /// The `db` command, as the stack's history shows it.
    #[must_use]
    pub fn command(&self) -> String {
        let service = &self.database.service;
        let change = match &self.change {
            Change::Add { image, .. } => return format!("add {image}"),
            Change::Remove => return format!("rm {service}"),
            Change::Attach { .. } => return format!("attach {}", self.database),
            Change::Detach { .. } => return format!("detach {}", self.database),
            Change::Rotate { .. } => return format!("rotate {service}"),
            Change::ResetPassword => return format!("reset-password {service}"),
            Change::Pitr { is_enabled: true } => return format!("pitr on {service}"),
            Change::Pitr { is_enabled: false } => return format!("pitr off {service}"),
            Change::Configure { .. } => return format!("set {service}"),
            Change::Image { new, .. } => return format!("upgrade {new} {service}"),
            Change::DiscardUndo { .. } => return format!("undo --discard {service}"),
            Change::Standby(change) => return format!("{} {service}", change.words()),
            Change::Data(change) => change,
        };
        match change {
            DataChange::Fill { source: DataSource::Upgrade { image }, .. } => {
                format!("upgrade {image} {service}")
            }
            DataChange::Fill { source: DataSource::Restore { .. }, .. } => {
                format!("restore {service}")
            }
            DataChange::Fill { source: DataSource::Clone(source), .. } => {
                format!("clone {source} {service}")
            }
            DataChange::Fill { source: DataSource::Import, .. }
            | DataChange::FinishImport { .. } => format!("import {service}"),
            DataChange::Switch { .. } => format!("switch {service}"),
            DataChange::RemoveCopy { .. } => format!("rm {service}{COPY_SUFFIX}"),
            DataChange::Undo { .. } => format!("undo {service}"),
        }
    }

    /// The grants that it gives to the user's stack. The user must hold them.
    #[must_use]
    pub fn grants(&self) -> Option<Grants> {
        let DatabaseName { stack, service } = &self.database;
        matches!(self.change, Change::Attach { .. }).then(|| attachment_grants(stack, service))
    }

    /// Whether it deletes a database with its volumes. Removing a copy doesn't count.
    #[must_use]
    pub fn removes_database(&self) -> bool {
        self.change == Change::Remove
    }

    /// Keeps a restore from reading data from before this time, which may have been another team's.
    pub fn limit_restore(&mut self, earliest: Timestamp) {
        self.earliest_restore = Some(earliest);
    }

    /// Fails unless the user may have the data of this time.
    pub(crate) fn check_restore(&self, time: Timestamp) -> Result<(), RpcError> {
        if self.earliest_restore.is_none_or(|earliest| time >= earliest) {
            return Ok(());
        }
        Err(RpcError::forbidden(format!(
            "that backup is older than the stack {} or its namespace; ask an administrator to \
             restore it",
            self.database.stack
        )))
    }

    pub(crate) fn is_about(&self, namespace: &str, database: &DatabaseName) -> bool {
        self.namespace == namespace && self.database == *database
    }

    /// Whether it removes the copy that the operation `id` is filling.
    pub(crate) fn cancels(&self, id: &str) -> bool {
        matches!(&self.change, Change::Data(DataChange::RemoveCopy { copy }) if copy == id)
    }

    /// Whether it ends another operation's wait for a new standby, which may take hours.
    pub(crate) fn interrupts(&self, other: &Self) -> bool {
        use StandbyChange::{Add, Force, Remove};
        matches!(self.change, Change::Standby(Remove | Force { .. }))
            && matches!(other.change, Change::Standby(Add { .. }))
            && other.is_about(&self.namespace, &self.database)
    }

    /// The operation that was stored first has the database, so every leader decides the same.
    pub(crate) fn turn<'o>(&self, id: &str, unfinished: &'o [(String, Self)]) -> Turn<'o> {
        let mut earlier = unfinished.iter().take_while(|(other, _)| other != id);
        match earlier.find(|(_, other)| other.is_about(&self.namespace, &self.database)) {
            None => Turn::Now,
            Some((id, other)) if self.cancels(id) || self.interrupts(other) => Turn::Soon,
            Some((_, other)) => Turn::Taken(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(id: &str, service: &str, change: Change) -> (String, DatabaseOperation) {
        let operation = DatabaseOperation {
            namespace: "default".to_owned(),
            database: DatabaseName::new("shop", service),
            user: "ann".to_owned(),
            change,
            earliest_restore: None,
            discards: Vec::new(),
        };
        (id.to_owned(), operation)
    }

    #[test]
    fn a_limited_user_cannot_restore_an_earlier_time() {
        let (_, mut operation) = stored("a", "db", Change::ResetPassword);
        assert!(operation.check_restore(Timestamp::MIN).is_ok());

        operation.limit_restore(Timestamp::UNIX_EPOCH);

        assert!(operation.check_restore(Timestamp::MIN).is_err());
        assert!(operation.check_restore(Timestamp::UNIX_EPOCH).is_ok());
    }

    #[test]
    fn a_standby_can_be_removed_while_it_is_being_added() {
        let add = Change::Standby(StandbyChange::Add { node: "b".to_owned() });
        let all =
            [stored("a", "db", add), stored("b", "db", Change::Standby(StandbyChange::Remove))];

        assert_eq!(all[1].1.turn("b", &all), Turn::Soon);
        assert!(!all[0].1.interrupts(&all[1].1));
    }

    #[test]
    fn the_first_operation_has_the_database_until_it_is_cancelled() {
        let import = DataChange::Fill { source: DataSource::Import, replaces: None };
        let cancel = DataChange::RemoveCopy { copy: "a".to_owned() };
        let all = [
            stored("a", "db", Change::Data(import)),
            stored("b", "db", Change::ResetPassword),
            stored("c", "cache", Change::ResetPassword),
            stored("d", "db", Change::Data(cancel)),
        ];

        let turns = Vec::from_iter(all.iter().map(|(id, operation)| operation.turn(id, &all)));

        assert_eq!(turns, [Turn::Now, Turn::Taken(&all[0].1), Turn::Now, Turn::Soon]);
    }
}
