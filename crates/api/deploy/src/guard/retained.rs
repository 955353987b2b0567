//! Gives a project the variables that it had before its stack was removed.

use pontoon_model::resource::STACKS;
use pontoon_model::status::Status;
use pontoon_stack_types::{RetainedVariables, Stack};
use pontoon_stacks::{project_of, read_retained_variables};

use super::{Caller, StackGuard};

impl StackGuard {
    /// Adds the variables to the write that brings the project to the stack, and returns their
    /// record. Later writes leave them alone, so that the user can unset them.
    pub(super) async fn restore_variables(
        &self,
        caller: &Caller<'_>,
        old: Option<&Stack>,
        new: &mut Stack,
    ) -> Result<Option<RetainedVariables>, Status> {
        let project = project_of(&new.spec).filter(|_| new.preview().is_none());
        let Some(project) = project else { return Ok(None) };
        if old.and_then(|old| project_of(&old.spec)).as_ref() == Some(&project) {
            return Ok(None);
        }

        let name = new.full_name();
        let all = read_retained_variables(&self.objects, &name).await?;
        let retained = RetainedVariables::for_project(&all, &project);
        let Some(retained) = retained.filter(|it| !it.is_empty()) else { return Ok(None) };
        // The response to the write has the values.
        caller.require("get", STACKS.group, STACKS.plural, &name.name)?;

        let version = &mut new.spec.version;
        retained.add_variables(version);
        if !version.has_source() {
            retained.add_shell_variables(version);
        }
        Ok(Some(retained.clone()))
    }
}
