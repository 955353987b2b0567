//! Keeps one checkout's untracked env file from silently replacing a stack's environment.
//!
//! A checkout owns a file if it has deployed the content that is running, and may then edit it. For
//! any other checkout, a difference is destructive if it is almost certainly a mistake, and
//! otherwise a question.

#[cfg(test)]
mod tests;

use std::path::Path;

use pontoon_compose::{EnvFileChange, env_file_changes, is_from_catalog, stored_file};
use pontoon_stack_types::plan::DestructiveChange;
use pontoon_stack_types::{Checkout, StackDeployment, StackVersion};

use super::{Findings, Transition};
use crate::shared::lines::cut;

const FILES_MAX: usize = 10;
/// The most variables that a message names.
const NAMES_MAX: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Intended,
    Unclear,
    Mistake,
}

pub(super) fn check(transition: &Transition<'_>) -> Findings {
    let mut findings = Findings::default();
    let old = transition.old.filter(|old| !transition.is_rollback && !old.has_only_databases());
    let Some(old) = old.filter(|old| !old.controls.leaves_out_app()) else { return findings };
    // A version with invalid files fails with its own error.
    let changes = env_file_changes(&transition.desired.name, old, transition.new);

    for change in changes.unwrap_or_default().iter().take(FILES_MAX) {
        let file = ChangedFile::new(transition, old, change);
        match file.verdict() {
            Verdict::Intended => {}
            Verdict::Unclear => findings.questions.push(file.message()),
            Verdict::Mistake => {
                let id = format!("env-file={}", cut(&change.file).replace(',', "_"));
                findings.destructive_changes.push(DestructiveChange::new(id, file.message()));
            }
        }
    }
    findings
}

struct ChangedFile<'f> {
    transition: &'f Transition<'f>,
    old: &'f StackVersion,
    change: &'f EnvFileChange,
    /// The deployments that had the running content. Empty if the stack runs without the file.
    suppliers: Vec<&'f StackDeployment>,
    content: Option<Vec<u8>>,
}

impl<'f> ChangedFile<'f> {
    fn new(
        transition: &'f Transition<'f>,
        old: &'f StackVersion,
        change: &'f EnvFileChange,
    ) -> Self {
        let running = stored_file(old, &change.file);
        let is_supplier = |deployment: &&StackDeployment| {
            running.is_some() && stored_file(&deployment.spec.version, &change.file) == running
        };
        let suppliers = transition.history.iter().filter(is_supplier).collect();
        let content = stored_file(transition.new, &change.file);
        Self { transition, old, change, suppliers, content }
    }

    fn verdict(&self) -> Verdict {
        let Transition { new, history, .. } = *self.transition;
        let file = &self.change.file;
        // The last deployment has brought this content. `env set` resends it even after a failure.
        let is_accepted = history
            .last()
            .is_some_and(|last| stored_file(&last.spec.version, file) == self.content);
        let version_with_file = if self.content.is_some() { new } else { self.old };
        if is_accepted || is_tracked(version_with_file, file) || new.origin.is_none() {
            return Verdict::Intended;
        }
        let Some(checkout) = new.checkout() else { return Verdict::Unclear };

        let mut owners = self.suppliers.iter().filter_map(|it| it.spec.version.checkout());
        if owners.any(|owner| is_same_source(owner, checkout)) {
            return Verdict::Intended;
        }

        // Other env files have to be named on purpose. Development tools share `.env`.
        let is_dot_env = Path::new(file).ends_with(".env") && self.content.is_some();
        let is_new_checkout = !history.iter().any(|earlier| may_be_from(earlier, checkout));
        let is_same_user = self.suppliers.iter().any(|earlier| is_by(earlier, checkout));
        if is_dot_env && is_new_checkout && !is_same_user && !checkout.is_ci {
            Verdict::Mistake
        } else {
            Verdict::Unclear
        }
    }

    fn message(&self) -> String {
        let stack = &self.transition.desired.name;
        let file = cut(&self.change.file);
        let names = list(&self.change.names);
        let import = format!("`pontoon env import {file} --stack {}`", stack.argument());

        let Some(supplier) = self.suppliers.first() else {
            let advice = match self.change.is_importable {
                true => format!(". To store them in the stack, run {import}"),
                false => String::new(),
            };
            return format!(
                "your {file} sets {names}, but {} was running without that file. If those values \
                 are for development, deploy without the file{advice}",
                stack.name
            );
        };

        let deployed = match user(supplier) {
            "" => format!("in deployment {}", supplier.spec.number),
            user => format!("that {} deployed in deployment {}", cut(user), supplier.spec.number),
        };
        let problem = match self.content {
            Some(_) => format!("your {file} changes {names}, compared with the one {deployed}"),
            None => {
                format!("this version has no {file}, so it loses {names} from the one {deployed}")
            }
        };
        match self.change.is_importable {
            true => format!(
                "{problem}. To give everyone the same values, run {import} in the checkout that \
                 has the right file, then deploy without the file"
            ),
            false => format!("{problem}. To keep the deployed values, get a copy of that file"),
        }
    }
}

/// Committed files are the same for everybody, and change with the commits. So do a catalog's.
fn is_tracked(version: &StackVersion, file: &str) -> bool {
    version.origin.as_ref().is_some_and(|origin| origin.is_followed || is_from_catalog(origin))
        || version.checkout().is_some_and(|it| it.tracked_env_files.iter().any(|path| path == file))
}

/// The CI jobs of one user count as one checkout, because each has a fresh runner. An ID alone
/// isn't enough, because dev containers from the same image can share one.
fn is_same_source(a: &Checkout, b: &Checkout) -> bool {
    a.user == b.user && (a.id == b.id || (a.is_ci && b.is_ci))
}

/// Older deployments have no checkout, so any checkout of their user may have made them.
fn may_be_from(deployment: &StackDeployment, checkout: &Checkout) -> bool {
    match deployment.spec.version.checkout() {
        Some(earlier) => earlier.id == checkout.id && earlier.user == checkout.user,
        None => is_by(deployment, checkout),
    }
}

/// An unknown user may be anybody.
fn is_by(deployment: &StackDeployment, checkout: &Checkout) -> bool {
    let is_followed = deployment.spec.version.origin.as_ref().is_some_and(|it| it.is_followed);
    !is_followed && (user(deployment).is_empty() || user(deployment) == checkout.user)
}

/// Who has supplied the files. Somebody else may have deployed them again, as with `env set`.
fn user(deployment: &StackDeployment) -> &str {
    deployment.spec.version.checkout().map_or(&deployment.spec.user, |checkout| &checkout.user)
}

fn list(names: &[String]) -> String {
    let shown = Vec::from_iter(names.iter().take(NAMES_MAX).map(|name| cut(name))).join(", ");
    match names.len().saturating_sub(NAMES_MAX) {
        0 => shown,
        rest => format!("{shown} and {rest} more"),
    }
}
