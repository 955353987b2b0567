//! What a user should know about an edit, and can't see in its plan.

use std::fmt;

use pontoon_stack_types::failure::{pending_settings, running_instead};
use pontoon_stack_types::{Stack, StackDeployment, StackVersion};

use crate::domains::app_port;
use crate::{EditContext, StackEdit, target};

/// The most variables and domains that one message names.
const NAMES_MAX: usize = 30;

/// A warning. As with errors, its text names no command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EditNote {
    /// `PORT` would move an app without a Compose file away from the port that gets its requests.
    /// Following `PORT` instead would break the apps that ignore it.
    OtherPort { port: u16, wanted: u16 },
    /// A build has read the old variables.
    NoRebuild,
    /// A rollback takes this back because it chooses the version, as a variable `TAG` does.
    ShellVariableRolledBack(String),
    /// A rollback takes back this option of Compose, which later deployments would have kept.
    OptionRolledBack(&'static str),
}

impl fmt::Display for EditNote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OtherPort { port, wanted } => write!(
                f,
                "Pontoon still sends requests to port {port}, so this deploy will fail if your app \
                 listens on PORT={wanted}"
            ),
            Self::NoRebuild => f.write_str(
                "this doesn't rebuild your app. Build-time variables, such as VITE_* and \
                 NEXT_PUBLIC_*, only change with the next build",
            ),
            Self::ShellVariableRolledBack(name) => {
                write!(f, "{name} is also rolled back, because it was set from a shell variable")
            }
            Self::OptionRolledBack(option) => {
                write!(f, "{option} is also rolled back to its earlier value")
            }
        }
    }
}

impl StackEdit {
    /// The warnings about this edit of a stack with this version.
    #[must_use]
    pub fn notes(&self, version: &StackVersion, history: &[StackDeployment]) -> Vec<EditNote> {
        let has_recipe = version.builds.values().any(|built| !built.recipe.is_empty());
        let no_rebuild = has_recipe.then_some(EditNote::NoRebuild);
        match self {
            Self::SetVariables(variables) => {
                let wanted = variables.get("PORT").and_then(|port| port.parse::<u16>().ok());
                let ports = app_port(version).zip(wanted).filter(|(port, wanted)| port != wanted);
                let other_port = ports.map(|(port, wanted)| EditNote::OtherPort { port, wanted });
                other_port.into_iter().chain(no_rebuild).collect()
            }
            Self::UnsetVariables(_) => Vec::from_iter(no_rebuild),
            Self::RollBack { to, .. } => match target(history, *to) {
                Ok(target) => rolled_back(version, &target.spec.version),
                Err(_) => Vec::new(),
            },
            _ => Vec::new(),
        }
    }

    /// What the plan of this edit asks about a failed deployment's settings, for a manager that
    /// doesn't ask it itself.
    #[must_use]
    pub fn discard_question(&self, stack: &Stack, context: EditContext<'_>) -> Option<String> {
        let running = running_instead(&stack.spec, context.history)?;
        let running = self.changes_running_version().then_some(&running.spec.version)?;
        let failed = context.history.last()?.spec.number;

        let mut edited = stack.clone();
        self.apply(&mut edited, context).ok()?;
        discarded_settings(&stack.spec.version, &edited.spec.version, running, failed)
    }
}

/// Names the settings of a failed deployment that `old` has, and that `new` leaves behind.
#[must_use]
pub fn discarded_settings(
    old: &StackVersion,
    new: &StackVersion,
    running: &StackVersion,
    failed: u32,
) -> Option<String> {
    let still_pending = pending_settings(new, running);
    let mut names = pending_settings(old, running);
    names.retain(|name| !still_pending.contains(name));
    names.truncate(NAMES_MAX);
    let names = (!names.is_empty()).then(|| names.join(", "))?;
    Some(format!("deployment {failed} didn't succeed; this discards its changes to {names}"))
}

fn rolled_back(present: &StackVersion, target: &StackVersion) -> Vec<EditNote> {
    let mut notes = Vec::new();
    for (name, value) in &present.environment {
        if target.environment.get(name) != Some(value) && !present.variables.contains_key(name) {
            notes.push(EditNote::ShellVariableRolledBack(name.clone()));
        }
    }
    for (option, present, target) in [
        ("--file", &present.compose_files, &target.compose_files),
        ("--env-file", &present.env_files, &target.env_files),
        ("--profile", &present.profiles, &target.profiles),
    ] {
        if present != target {
            notes.push(EditNote::OptionRolledBack(option));
        }
    }
    notes
}
