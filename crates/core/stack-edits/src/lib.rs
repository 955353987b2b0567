//! The changes to an existing stack. The CLI applies them itself, because an older manager may not
//! know them, and a manager applies them for the dashboard. Pure.

mod domains;
mod error;
mod notes;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::grant::Grant;
use pontoon_model::stack::DeploymentPhase;
use pontoon_stack_types::failure::resume_running;
use pontoon_stack_types::plan::ANNOTATION_EXACT;
use pontoon_stack_types::rollback::current;
use pontoon_stack_types::{
    ANNOTATION_ADJUST, Adjustment, DomainTarget, ImageRequest, Stack, StackDeployment, StackSpec,
    StackVersion, UpdateSchedule,
};
use serde::Deserialize;
use serde_json::json;

pub use crate::error::EditError;
pub use crate::notes::{EditNote, discarded_settings};

/// One change to a stack.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum StackEdit {
    SetVariables(BTreeMap<String, String>),
    UnsetVariables(Vec<String>),
    AddDomain {
        host: String,
        target: DomainTarget,
    },
    RemoveDomain(String),
    Adjust(Adjustment),
    /// Stops the version that runs, and not a newer one that has failed.
    Stop,
    /// A start is like any deployment, since a commit may have brought a migration meanwhile.
    Start,
    /// Deploys the last good deployment again, with its images, and without its steps and jobs.
    Reset,
    /// Unless it is exact, the manager adds the stack's domains and variables.
    RollBack {
        to: u32,
        #[serde(default)]
        exact: bool,
    },
    /// Resolves all image tags, or builds the newest commit again.
    Redeploy,
    /// Resolves the image tags of these services.
    Update(BTreeSet<String>),
    /// Builds these services again from the stack's commit, on the newest base images.
    Rebuild(BTreeSet<String>),
    Schedule(Option<UpdateSchedule>),
    Grant(Vec<String>),
    Revoke(Vec<String>),
}

/// What an edit needs besides the stack.
#[derive(Clone, Copy, Default)]
pub struct EditContext<'c> {
    /// A text that tells this edit from all others.
    pub request: &'c str,
    /// The oldest first. It may be empty unless the edit [needs it](StackEdit::needs_history).
    pub history: &'c [StackDeployment],
}

impl StackEdit {
    /// Whether the result depends on the stack's deployments.
    #[must_use]
    pub fn needs_history(&self, stack: &Stack) -> bool {
        matches!(self, Self::Stop | Self::Start | Self::Reset | Self::RollBack { .. })
            || (self.changes_running_version()
                && stack.status.phase != Some(DeploymentPhase::Succeeded))
    }

    /// A small change must not retry a deploy that has failed.
    fn changes_running_version(&self) -> bool {
        matches!(
            self,
            Self::SetVariables(_)
                | Self::UnsetVariables(_)
                | Self::AddDomain { .. }
                | Self::RemoveDomain(_)
                | Self::Start
                | Self::Update(_)
        )
    }

    /// Changes the stack. The caller writes it, and admission completes it.
    ///
    /// # Errors
    /// If the edit doesn't fit the stack, which may then be partly changed.
    pub fn apply(&self, stack: &mut Stack, context: EditContext<'_>) -> Result<(), EditError> {
        let EditContext { request, history } = context;
        let spec = &mut stack.spec;
        match self {
            Self::Schedule(schedule) => spec.updates.clone_from(schedule),
            Self::Grant(grants) => add_grants(spec, &parse_grants(grants)?),
            Self::Revoke(grants) => revoke_grants(spec, &parse_grants(grants)?)?,
            Self::Rebuild(services) => {
                let git = spec.git.as_mut().ok_or(EditError::NoBranch)?;
                request.clone_into(&mut git.request);
                git.images = Some(ImageRequest::update(request, services.clone()));
            }
            Self::Redeploy if let Some(git) = &mut spec.git => request.clone_into(&mut git.request),
            _ => {
                let requested = spec.version.clone();
                if self.changes_running_version() {
                    resume_running(spec, history);
                }
                request_deployment(spec, request);
                self.change_version(stack, &requested, context)?;
            }
        }
        Ok(())
    }

    /// `requested` is the version that the stack has asked for so far, which may have failed.
    fn change_version(
        &self,
        stack: &mut Stack,
        requested: &StackVersion,
        EditContext { request, history }: EditContext<'_>,
    ) -> Result<(), EditError> {
        let spec = &mut stack.spec;
        match self {
            Self::SetVariables(variables) => {
                variables.iter().try_for_each(|(name, value)| check_variable(name, value))?;
                spec.version.variables.extend(variables.clone());
            }
            Self::UnsetVariables(names) => unset_variables(&mut spec.version, requested, names)?,
            Self::AddDomain { host, target } => {
                spec.version.domains.insert(host.to_ascii_lowercase(), target.clone());
            }
            Self::RemoveDomain(host) => domains::remove(spec, requested, host)?,
            Self::Adjust(adjustment) => annotate(stack, ANNOTATION_ADJUST, json!(adjustment)),
            Self::Stop => set_stopped(spec, current(history), true)?,
            Self::Start => set_stopped(spec, current(history), false)?,
            Self::Reset => {
                set_rollback(stack, current(history).ok_or(EditError::NeverSucceeded)?, true);
            }
            Self::RollBack { to, exact } => set_rollback(stack, target(history, *to)?, *exact),
            Self::Redeploy => spec.images = Some(ImageRequest::resolve_all(request)),
            Self::Update(services) => {
                spec.images = Some(ImageRequest::update(request, services.clone()));
            }
            Self::Rebuild(_) | Self::Schedule(_) | Self::Grant(_) | Self::Revoke(_) => {}
        }
        Ok(())
    }
}

/// Asks for a deployment of the stack's version, in which services keep their digests. A stack
/// that has never been built gets its newest commit.
pub fn request_deployment(spec: &mut StackSpec, request: &str) {
    request.clone_into(&mut spec.request);
    spec.rollback_to = None;
    spec.images = Some(ImageRequest::keep(request));
    if let Some(git) = spec.git.as_mut().filter(|_| !spec.version.has_source()) {
        request.clone_into(&mut git.request);
    }
}

/// Checks that a container can have this environment variable.
///
/// # Errors
/// If it can't.
pub fn check_variable(name: &str, value: &str) -> Result<(), EditError> {
    if name.is_empty() || name.contains(|c: char| c == '=' || c.is_whitespace() || c.is_control()) {
        return Err(EditError::InvalidVariableName(name.to_owned()));
    }
    match value.contains('\0') {
        true => Err(EditError::NulInValue(name.to_owned())),
        false => Ok(()),
    }
}

fn unset_variables(
    version: &mut StackVersion,
    requested: &StackVersion,
    names: &[String],
) -> Result<(), EditError> {
    for name in names {
        if version.variables.remove(name).is_none() && !requested.variables.contains_key(name) {
            return Err(match version.environment.contains_key(name) {
                true => EditError::ShellVariable(name.clone()),
                false => EditError::NoVariable(name.clone()),
            });
        }
    }
    Ok(())
}

fn annotate(stack: &mut Stack, name: &str, value: impl ToString) {
    stack.metadata.annotations.get_or_insert_default().insert(name.to_owned(), value.to_string());
}

fn set_stopped(
    spec: &mut StackSpec,
    running: Option<&StackDeployment>,
    is_stopped: bool,
) -> Result<(), EditError> {
    if !spec.version.is_deployable() {
        return Err(EditError::NeverBuilt);
    }
    match running.map(|running| &running.spec) {
        Some(running) if is_stopped && running.version.has_source() => {
            spec.version = running.version.inheriting(&spec.version);
            spec.rollback_to = Some(running.number);
        }
        Some(running) if !is_stopped && !running.version.stopped && !spec.version.stopped => {
            return Err(EditError::NotStopped);
        }
        _ => {}
    }
    spec.version.stopped = is_stopped;
    Ok(())
}

fn target(history: &[StackDeployment], number: u32) -> Result<&StackDeployment, EditError> {
    let target = history.iter().find(|deployment| deployment.spec.number == number);
    let target = target.ok_or(EditError::NoDeployment(number))?;
    match target.status.phase {
        DeploymentPhase::Succeeded => Ok(target),
        _ => Err(EditError::FailedDeployment(number)),
    }
}

/// Makes the stack's request a rollback.
pub fn set_rollback(stack: &mut Stack, target: &StackDeployment, is_exact: bool) {
    stack.spec.version = target.spec.version.clone();
    stack.spec.rollback_to = Some(target.spec.number);
    if is_exact {
        annotate(stack, ANNOTATION_EXACT, true);
    }
}

fn parse_grants(texts: &[String]) -> Result<Vec<Grant>, EditError> {
    let parse = |text: &String| {
        text.parse::<Grant>().map_err(|why| EditError::InvalidGrant { grant: text.clone(), why })
    };
    texts.iter().map(parse).collect()
}

/// Adds the grants that a stack does not have yet.
pub fn add_grants(spec: &mut StackSpec, grants: &[Grant]) {
    for grant in grants {
        if !spec.granted().contains(grant) {
            spec.grants.get_or_insert_default().push(grant.to_string());
        }
    }
}

fn revoke_grants(spec: &mut StackSpec, grants: &[Grant]) -> Result<(), EditError> {
    for grant in grants {
        if !spec.granted().contains(grant) {
            return Err(EditError::NoGrant(grant.to_string()));
        }
        // An empty list must be written: without one, the stack keeps what it has.
        spec.grants.get_or_insert_default().retain(|text| *text != grant.to_string());
    }
    Ok(())
}
