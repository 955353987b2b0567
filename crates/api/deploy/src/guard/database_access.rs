//! Who may run `db` commands and restore a stack's volumes. Admission never sees these users.

use pontoon_apiserver::{AdmissionRequest, ClientRequest, Operation};
use pontoon_model::grant::Grants;
use pontoon_model::resource::STACKS;
use pontoon_model::stack::StackName;
use pontoon_model::status::Status;
use pontoon_rbac::Identity;
use pontoon_stack_types::Stack;
use serde_json::Value;

use super::StackGuard;

impl StackGuard {
    /// Checks that a user could deploy the stack, and could give it the grants in `added`. Such a
    /// user can deploy any command next to its databases, and so has access to their data.
    pub(crate) async fn check_database_access(
        &self,
        user: &Identity,
        name: &StackName,
        added: &Grants,
    ) -> Result<(), Status> {
        self.check_data_access(user, name, added, "use the databases of").await
    }

    /// The same check for the stack's volumes.
    ///
    /// # Errors
    /// Says which role or grants the user lacks.
    pub async fn check_volume_access(
        &self,
        user: &Identity,
        name: &StackName,
    ) -> Result<(), Status> {
        self.check_data_access(user, name, &Grants::new(), "use the volumes of").await
    }

    async fn check_data_access(
        &self,
        user: &Identity,
        name: &StackName,
        added: &Grants,
        action: &str,
    ) -> Result<(), Status> {
        let client = ClientRequest::default();
        let request = AdmissionRequest {
            user,
            operation: Operation::Update,
            resource: STACKS,
            subresource: "",
            namespace: Some(&name.namespace),
            name: &name.name,
            dry_run: false,
            options: &Value::Null,
            old: None,
            client: &client,
        };
        let caller = self.caller(&request)?;
        caller.require("update", STACKS.group, STACKS.plural, &name.name)?;

        let mut grants = added.clone();
        match self.objects.get_as::<Stack>(Some(&name.namespace), &name.name).await {
            Ok(stack) => {
                self.check_parent(&caller, &stack).await?;
                grants.extend(caller.grants_of(&stack)?);
            }
            Err(status) if status.is_not_found() => {
                caller.require("create", STACKS.group, STACKS.plural, "")?;
                // A new stack takes over the services that have its name.
                grants.extend(self.reader.takeover_needs(name));
            }
            Err(status) => return Err(status),
        }
        caller.check_holds(name, &grants, action)
    }
}
