//! Refuses a rotation while a stack has a copy of the password, which would stop working.

use pontoon_cluster::rpc::RpcError;
use pontoon_compose::databases::part_variable;
use pontoon_stack_types::{Stack, StackVersion};

use super::refuse;
use crate::DatabaseHost;
use crate::operation::{Change, DatabaseOperation};
use crate::state::StackState;

impl DatabaseHost {
    /// Any stack in the namespace can join the database's network.
    pub(super) fn check_password_copies(
        &self,
        state: &StackState,
        operation: &DatabaseOperation,
    ) -> Result<(), RpcError> {
        let Change::Rotate { name, .. } = &operation.change else { return Ok(()) };
        let controls = &state.version.controls;
        let added = controls.databases.get(name).and_then(|record| record.added.as_ref());
        let (variable, login) = match (added, controls.attached.get(name)) {
            (Some(added), _) => (&added.variable, &added.login),
            (None, Some(attached)) => (name, &attached.login),
            (None, None) => return Ok(()),
        };
        let password = &login.password.0;

        if let Some(places) = copies(&state.version, password) {
            let [user, part] = ["USER", "PASSWORD"].map(|part| part_variable(variable, part));
            return refuse(format!(
                "a rotation would lock out the app, because the password was copied to {places}. \
                 Remove the copy, and use ${{{user}}} and ${{{part}}} or ${{{variable}}} in your \
                 Compose file or .env instead"
            ));
        }
        let cache = self.stacks.view.read();
        for other in cache.list::<Stack>(Some(&state.name.namespace)) {
            let name = other.full_name();
            let places = copies(&other.spec.version, password).filter(|_| name != state.name);
            if let Some(places) = places {
                return refuse(format!(
                    "a rotation would lock out the stack {}, because the password was copied to \
                     {places} there. Remove the copy, and give that stack its own login with \
                     `pontoon db attach {}`",
                    name.name, operation.database
                ));
            }
        }
        Ok(())
    }
}

/// Names the variables and files of a version that contain a password.
fn copies(version: &StackVersion, password: &str) -> Option<String> {
    let variables = [&version.variables, &version.environment, &version.build_args];
    let variables = variables.into_iter().flatten().map(|entry| ("variable", entry));
    let all = variables.chain(version.files.iter().map(|entry| ("file", entry)));
    let found = all.filter(|(_, (_, text))| text.contains(password));
    let places = Vec::from_iter(found.map(|(kind, (name, _))| format!("the {kind} {name}")));
    (!places.is_empty()).then(|| places.join(" and "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_found_within_variables_and_files() {
        let mut version = StackVersion::default();
        version.variables.insert("DSN".to_owned(), "user=app_a password=s3cret".to_owned());
        version.variables.insert("DB_USER".to_owned(), "app_a".to_owned());
        version.files.insert(".env".to_owned(), "DB_PASSWORD=s3cret".to_owned());

        assert_eq!(copies(&version, "s3cret").unwrap(), "the variable DSN and the file .env");
        assert_eq!(copies(&version, "other"), None);
    }
}
