//! Finds the logins that other stacks have to a database.

use std::collections::BTreeSet;

use pontoon_model::stack::StackName;

use super::logins::{Login, Logins};
use crate::read::databases::DatabaseError;
use crate::read::databases::state::load;
use crate::read::history;
use crate::read::host::StackHost;

/// The stacks for which logins to a database were generated.
pub(crate) fn users_of(logins: &Logins<'_>, database: &str) -> BTreeSet<String> {
    let known = logins.known.values().filter(|known| known.database == database);
    known.map(|known| known.created_for.clone()).filter(|stack| !stack.is_empty()).collect()
}

/// The logins with which other stacks use a database, or are about to.
pub(crate) async fn attached_logins(
    host: &StackHost,
    logins: &Logins<'_>,
    database: &str,
) -> Result<Vec<Login>, DatabaseError> {
    let owner = &logins.stack;
    let mut users = users_of(logins, database);
    users.remove(&owner.name);

    let mut attached = Vec::new();
    for user in users {
        let found = load(host, &StackName::new(&owner.namespace, &user)).await?;
        let history = found.map(|(_, history)| history).unwrap_or_default();
        let unfinished = history.last().filter(|last| !last.status.phase.is_final());
        for deployment in history::current(&history).into_iter().chain(unfinished) {
            attached.extend(Login::attached(&user, &deployment.spec.version, &owner.name));
        }
    }
    attached.retain(|login| login.database == database);
    attached.dedup();
    Ok(attached)
}
