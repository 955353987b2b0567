//! A stack's databases, as its deployments have left them.

use pontoon_cluster::rpc::RpcError;
use pontoon_compose::databases::DatabaseService;
use pontoon_model::stack::StackName;
use pontoon_stack_types::{StackDatabase, StackVersion};
use pontoon_stacks::databases::{StackDatabases, read};

use crate::DatabaseHost;

#[derive(Clone, Default)]
pub(crate) struct StackState {
    pub name: StackName,
    /// Whether there is no stack with that name.
    pub is_missing: bool,
    /// See [`StackDatabases::version`].
    pub version: StackVersion,
    pub databases: Vec<DatabaseService>,
    /// See [`StackDatabases::switch_failure`].
    pub switch_failure: Option<String>,
    /// The databases with a pair that a restored store had forgotten. Only [`Self::read`] sets it.
    pub forgotten: Vec<String>,
}

impl StackState {
    pub(crate) async fn of(
        name: &StackName,
        found: Option<&StackDatabases>,
    ) -> Result<Self, RpcError> {
        let name = name.clone();
        let Some(found) = found else {
            return Ok(Self { name, is_missing: true, ..Self::default() });
        };
        let databases = found.services().await.map_err(RpcError::conflict)?;
        let switch_failure = found.switch_failure().map(str::to_owned);
        Ok(Self {
            name,
            is_missing: false,
            version: found.version.clone(),
            databases,
            switch_failure,
            forgotten: Vec::new(),
        })
    }

    pub(crate) async fn read(host: &DatabaseHost, name: &StackName) -> Result<Self, RpcError> {
        let state = Self::of(name, read(&host.stacks, name).await?.as_ref()).await?;
        let is_forgotten = |database: &&String| {
            host.pair_state(name, database).is_some_and(|state| state.pair.is_forgotten())
        };
        let forgotten = state.databases.iter().map(|it| &it.name).filter(is_forgotten);
        let forgotten = forgotten.cloned().collect();
        Ok(Self { forgotten, ..state })
    }

    pub(crate) fn database(&self, service: &str) -> Result<&DatabaseService, RpcError> {
        self.databases.iter().find(|database| database.name == service).ok_or_else(|| {
            RpcError::conflict(format!(
                "the stack {} has no database {service:?}; see `pontoon db ls`",
                self.name.name
            ))
        })
    }

    /// A database in the stack's files has no record until a command changes it.
    pub(crate) fn record(&self, database: &DatabaseService) -> StackDatabase {
        let record = self.version.controls.databases.get(&database.name).cloned();
        record.unwrap_or_else(|| new_record(database))
    }

    /// The database with this name, or else the only one that `fits`. `kind` describes those.
    pub(crate) fn choose(
        &self,
        name: Option<&str>,
        kind: &str,
        fits: impl Fn(&DatabaseService) -> bool,
    ) -> Result<&DatabaseService, RpcError> {
        if self.is_missing {
            let stack = &self.name.name;
            return Err(RpcError::conflict(format!(
                "the stack {stack} was not found; see `pontoon stack ls`"
            )));
        }
        if let Some(name) = name {
            return self.database(name);
        }
        // The command's own check explains better why the only database doesn't fit.
        if let [only] = &self.databases[..] {
            return Ok(only);
        }

        let stack = &self.name.name;
        let fitting = Vec::from_iter(self.databases.iter().filter(|database| fits(database)));
        match fitting[..] {
            [only] => Ok(only),
            [] if self.databases.is_empty() => Err(RpcError::conflict(format!(
                "the stack {stack} has no database; add one with `pontoon db add postgres`"
            ))),
            [] => Err(RpcError::conflict(format!(
                "the stack {stack} has no {kind}; see `pontoon db ls`"
            ))),
            _ => {
                let names = Vec::from_iter(fitting.iter().map(|database| database.name.as_str()));
                Err(RpcError::conflict(format!(
                    "the stack {stack} has several databases; name one of {}",
                    names.join(", ")
                )))
            }
        }
    }

    /// The database whose copy has this name.
    pub(crate) fn owner_of_copy(&self, name: Option<&str>) -> Option<&DatabaseService> {
        self.databases.iter().find(|database| name.is_some() && database.copy.as_deref() == name)
    }

    pub(crate) fn check_running(&self) -> Result<(), RpcError> {
        if !self.version.stopped {
            return Ok(());
        }
        Err(RpcError::conflict(format!(
            "the stack {} is stopped; start it with `pontoon stack start {}`",
            self.name.name,
            self.name.argument()
        )))
    }
}

pub(crate) fn new_record(database: &DatabaseService) -> StackDatabase {
    StackDatabase { engine: database.engine, ..StackDatabase::default() }
}
