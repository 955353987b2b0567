//! The databases of a stack as they run now.

use std::collections::BTreeSet;

use pontoon_compose::databases::{self, DatabaseService};
use pontoon_diagnosis::stack::rejected_logins;
use pontoon_model::stack::{LoginState, Stack, StackDeployment, StackName, StackVersion};
use pontoon_model::status::Status;

use crate::keeper::read_history;
use crate::reader::off_runtime;
use crate::{StackHost, history};

pub struct StackDatabases {
    pub stack: Stack,
    /// That of the last deployment that has succeeded. Empty if there is none.
    pub version: StackVersion,
    /// The number of that deployment.
    pub number: Option<u32>,
    /// Whether a deployment is running or about to.
    pub is_pending: bool,
}

/// `None` if the stack doesn't exist.
///
/// # Errors
/// When the store cannot be read.
pub async fn read(host: &StackHost, name: &StackName) -> Result<Option<StackDatabases>, Status> {
    Ok(load(host, name).await?.map(|(stack, history)| StackDatabases::new(stack, &history)))
}

pub(super) async fn load(
    host: &StackHost,
    name: &StackName,
) -> Result<Option<(Stack, Vec<StackDeployment>)>, Status> {
    let stack = match host.objects.get_as::<Stack>(Some(&name.namespace), &name.name).await {
        Err(status) if status.is_not_found() => return Ok(None),
        stack => stack?,
    };
    let history = read_history(&host.objects, &stack).await?;
    Ok(Some((stack, history)))
}

pub(super) async fn list(
    name: &StackName,
    version: &StackVersion,
) -> Result<Vec<DatabaseService>, String> {
    let (name, version) = (name.clone(), version.clone());
    off_runtime(move || databases::list(&name, &version).map_err(|why| why.to_string())).await
}

impl StackDatabases {
    pub(super) fn new(stack: Stack, history: &[StackDeployment]) -> Self {
        let current = history::current(history).map(|current| &current.spec);
        Self {
            version: current.map(|current| current.version.clone()).unwrap_or_default(),
            number: current.map(|current| current.number),
            is_pending: Self::is_pending(&stack, history),
            stack,
        }
    }

    pub(super) fn is_pending(stack: &Stack, history: &[StackDeployment]) -> bool {
        history.last().is_some_and(|last| !last.status.phase.is_final())
            || history::next(stack, history).is_some()
    }

    /// The passwords that a database rejects, each with the command that fixes it.
    #[must_use]
    pub fn problems(&self, database: &str) -> Vec<String> {
        let rejected = rejected_logins(&self.stack).filter(|it| it.database == database);
        rejected.map(|rejected| rejected.to_string()).collect()
    }

    /// The other stacks that have a login to a database.
    #[must_use]
    pub fn attached_stacks(&self, database: &str) -> Vec<String> {
        let own = StackName::of(&self.stack).name;
        let logins = self.stack.status.logins.values();
        let logins =
            logins.filter(|it| it.database == database && it.state != LoginState::Disabled);
        let stacks = BTreeSet::from_iter(logins.map(|login| &login.created_for));
        stacks.into_iter().filter(|stack| !stack.is_empty() && **stack != own).cloned().collect()
    }
}
