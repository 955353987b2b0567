//! The edits of the dashboard: those of the CLI, and those that need to understand a stack's files,
//! which a user of the CLI changes in an editor. Pure.

use std::collections::BTreeMap;

use pontoon_compose::{
    ComposeError, ServiceEditError, ServiceEditor, read_env_file, without_emptied_entries,
};
use pontoon_model::stack::StackName;
use pontoon_stack_edits::{EditContext, EditError, StackEdit, check_variable, request_deployment};
use pontoon_stack_types::failure::{resume_running, running_instead};
use pontoon_stack_types::{Stack, StackSpec, StackVersion};
use serde::{Deserialize, Serialize};

use crate::projects::is_unused;

/// Each variable takes a few loads of the project. Further ones aren't checked.
const CHECKED_VARIABLES_MAX: usize = 50;
/// So does each entry that is removed with its variable. If there are more, all of them stay.
const REMOVED_ENTRIES_MAX: usize = 20;

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Edit {
    /// The text of an env file.
    ImportVariables(String),
    SetServiceVariable {
        service: String,
        name: String,
        value: String,
    },
    UnsetServiceVariable {
        service: String,
        name: String,
    },
    SetImage {
        service: String,
        image: String,
    },
    /// Only if the file still has the text that the user has `seen`.
    ReplaceFile {
        path: String,
        seen: String,
        text: String,
    },
    #[serde(untagged)]
    Shared(StackEdit),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum RefusedEdit {
    #[error(transparent)]
    Stack(#[from] EditError),
    #[error(transparent)]
    Service(#[from] ServiceEditError),
    #[error("can't read the variables: {0}")]
    EnvFile(#[from] ComposeError),
    #[error("the text has no NAME=VALUE lines")]
    NoVariables,
    #[error("someone else has just changed {0}; cancel, and check your change again")]
    ChangedFile(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct FileChange {
    path: String,
    before: String,
    after: String,
}

/// A stack that is ready to be written.
pub(super) struct Edited {
    pub stack: Stack,
    pub files: Vec<FileChange>,
    pub notes: Vec<String>,
}

/// Whether a change to the stack's files would last. The next commit would undo it.
fn has_own_files(spec: &StackSpec) -> bool {
    let is_of_branch = spec.version.preview.as_ref().is_some_and(|preview| preview.is_of_branch);
    spec.git.is_none() && spec.version.app.is_none() && !is_of_branch
}

/// The stack's own files, if a change to them was rolled back. The stack may have the only copy.
fn failed_files(spec: &StackSpec, context: EditContext<'_>) -> Option<BTreeMap<String, String>> {
    let running = running_instead(spec, context.history)?;
    let files = &spec.version.files;
    (has_own_files(spec) && *files != running.spec.version.files).then(|| files.clone())
}

/// How often the files have `${NAME}` for these variables.
fn count_references(version: &StackVersion, variables: &[String]) -> usize {
    let count = |variable: &String| {
        let reference = format!("${{{variable}}}");
        version.files.values().map(|text| text.matches(&reference).count()).sum::<usize>()
    };
    variables.iter().take(CHECKED_VARIABLES_MAX).map(count).sum()
}

fn file_changes(old: BTreeMap<String, String>, new: &StackVersion) -> Vec<FileChange> {
    let change = |(path, before): (String, String)| {
        let after = new.files.get(&path).filter(|after| **after != before)?.clone();
        Some(FileChange { path, before, after })
    };
    old.into_iter().filter_map(change).collect()
}

impl Edit {
    pub(super) fn apply(
        &self,
        stack: Stack,
        context: EditContext<'_>,
    ) -> Result<Edited, RefusedEdit> {
        let name = stack.full_name();
        let failed = failed_files(&stack.spec, context);
        let mut edited = Edited { stack, files: Vec::new(), notes: Vec::new() };
        match self {
            Self::Shared(edit) => edited.apply_shared(edit, context)?,
            Self::ImportVariables(text) => {
                let variables = read_env_file(text.as_bytes())?;
                if variables.is_empty() {
                    return Err(RefusedEdit::NoVariables);
                }
                edited.apply_shared(&StackEdit::SetVariables(variables), context)?;
            }
            Self::SetServiceVariable { service, name: variable, value } => {
                check_variable(variable, value)?;
                let editor = |editor: ServiceEditor<'_>| editor.set_variable(variable, value);
                edited.change_service(&name, service, context, editor)?;
            }
            Self::UnsetServiceVariable { service, name: variable } => {
                edited.change_service(&name, service, context, |it| it.unset_variable(variable))?;
            }
            Self::SetImage { service, image } => edited.set_image(service, image, context)?,
            Self::ReplaceFile { path, seen, text } => {
                let mut version = edited.stack.spec.version.clone();
                if version.files.insert(path.clone(), text.clone()).as_ref() != Some(seen) {
                    return Err(RefusedEdit::ChangedFile(path.clone()));
                }
                request_deployment(&mut edited.stack.spec, context.request);
                edited.replace_version(version);
                return Ok(edited);
            }
        }
        if let Some(failed) = failed {
            edited.show_discarded(failed);
        }
        Ok(edited)
    }
}

impl Edited {
    fn apply_shared(
        &mut self,
        edit: &StackEdit,
        context: EditContext<'_>,
    ) -> Result<(), EditError> {
        let notes = edit.notes(&self.stack.spec.version, context.history);
        self.notes.extend(notes.iter().map(ToString::to_string));
        edit.apply(&mut self.stack, context)?;

        let name = self.stack.full_name();
        let spec = &self.stack.spec;
        match edit {
            StackEdit::SetVariables(variables) => {
                let checked = variables.keys().take(CHECKED_VARIABLES_MAX);
                for variable in checked.filter(|it| is_unused(&name, &spec.version, it)) {
                    self.notes.push(format!(
                        "{variable} has no effect on a service until the Compose file uses \
                         ${{{variable}}}"
                    ));
                }
            }
            // This takes back the line that setting a service's variable has added.
            StackEdit::UnsetVariables(variables)
                if has_own_files(spec)
                    && count_references(&spec.version, variables) <= REMOVED_ENTRIES_MAX =>
            {
                let checked = variables.iter().take(CHECKED_VARIABLES_MAX);
                let version = checked.fold(spec.version.clone(), |version, variable| {
                    without_emptied_entries(&name, version, variable)
                });
                self.replace_version(version);
            }
            _ => {}
        }
        Ok(())
    }

    /// A small change must not retry a deploy that has failed.
    fn begin(&mut self, context: EditContext<'_>) {
        resume_running(&mut self.stack.spec, context.history);
        request_deployment(&mut self.stack.spec, context.request);
    }

    fn change_service(
        &mut self,
        name: &StackName,
        service: &str,
        context: EditContext<'_>,
        change: impl FnOnce(ServiceEditor<'_>) -> Result<StackVersion, ServiceEditError>,
    ) -> Result<(), ServiceEditError> {
        self.begin(context);
        let spec = &self.stack.spec;
        let version =
            change(ServiceEditor::new(name, &spec.version, service, has_own_files(spec))?)?;
        self.replace_version(version);
        Ok(())
    }

    fn set_image(
        &mut self,
        service: &str,
        image: &str,
        context: EditContext<'_>,
    ) -> Result<(), ServiceEditError> {
        if self.stack.spec.version.app.as_ref().is_none_or(|app| app.image.is_empty()) {
            let name = self.stack.full_name();
            return self.change_service(&name, service, context, |it| it.set_image(image));
        }
        self.begin(context);
        image.clone_into(&mut self.stack.spec.version.app.get_or_insert_default().image);
        Ok(())
    }

    /// Compares the result with the files that have failed, since those are what it replaces.
    fn show_discarded(&mut self, failed: BTreeMap<String, String>) {
        let version = &self.stack.spec.version;
        if failed != version.files {
            self.files = file_changes(failed, version);
            let note = "this also discards the last change to the stack's files, which failed. To \
                        keep that change, cancel and copy the file. Deploy > File can deploy it \
                        together with other variables";
            self.notes.push(note.to_owned());
        }
    }

    fn replace_version(&mut self, version: StackVersion) {
        let old = std::mem::replace(&mut self.stack.spec.version, version);
        let spec = &self.stack.spec;
        self.files.extend(file_changes(old.files, &spec.version));

        if self.files.is_empty() {
            return;
        }
        if spec.git.is_some() {
            self.notes.push("the next commit replaces this change".to_owned());
        } else if spec.version.checkout().is_some() {
            let note = "also make this change in your own copy of the file, or your next \
                        `pontoon deploy` will undo it";
            self.notes.push(note.to_owned());
        }
    }
}
