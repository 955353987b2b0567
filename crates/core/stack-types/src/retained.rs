//! The environment variables that a removed stack leaves for the next deploy of its project.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use pontoon_model::docker_volumes::docker_name;
use pontoon_model::names::ANNOTATION_DOCKER_NAME;
use serde::{Deserialize, Serialize};

use super::{StackVersion, is_default};

/// The list below [`crate::requests::PROJECTS_PATH`] that has the [`RetainedVariables`] of the
/// removed stacks with one name, the newest first.
pub const RETAINED_LIST: &str = "retained-variables";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RetainedVariables {
    /// The [project](super::ProjectOrigin::project) or template that the stack ran. It is empty for
    /// a pasted file, and `None` if the stack never had an app.
    pub project: Option<String>,
    pub removed_at: Timestamp,
    /// As in [`StackVersion`].
    pub variables: BTreeMap<String, String>,
    pub environment: BTreeMap<String, String>,
    /// Who has set them without holding all grants. A removal must not make them trusted.
    #[serde(skip_serializing_if = "is_default")]
    pub set_by: Option<String>,
    /// See [`super::Stack::limited_writer`].
    #[serde(skip_serializing_if = "is_default")]
    pub limited_writer: Option<String>,
    /// Whether the stack's namespace has been deleted since. A new namespace with that name may
    /// belong to other people, so no deploy gets these variables.
    #[serde(skip_serializing_if = "is_default")]
    pub is_namespace_deleted: bool,
}

impl RetainedVariables {
    /// The record that a deploy of this project gets, from a list that has the newest first.
    pub fn for_project<'r>(
        all: impl IntoIterator<Item = &'r Self>,
        project: &str,
    ) -> Option<&'r Self> {
        let usable = Vec::from_iter(all.into_iter().filter(|it| !it.is_namespace_deleted));
        let own = usable.iter().find(|it| it.project.as_deref() == Some(project));
        own.or_else(|| usable.iter().find(|it| it.project.is_none())).copied()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.variables.is_empty() && self.environment.is_empty()
    }

    /// Gives a version the stack variables that it doesn't set itself.
    pub fn add_variables(&self, version: &mut StackVersion) {
        add_missing(&mut version.variables, &self.variables);
    }

    /// The same for saved shell variables. They only count before a project is read.
    pub fn add_shell_variables(&self, version: &mut StackVersion) {
        add_missing(&mut version.environment, &self.environment);
    }
}

/// A volume that a stack of this name has left behind, among the claims of its namespace. Its data
/// needs the passwords of that stack.
#[must_use]
pub fn old_volume(stack: &str, claims: &[PersistentVolumeClaim]) -> Option<String> {
    let mut names = claims.iter().filter_map(|claim| {
        let of_class =
            || claim.metadata.annotations.as_ref()?.get(ANNOTATION_DOCKER_NAME).map(String::as_str);
        docker_name(&claim.metadata).or_else(of_class)
    });
    names.find(|name| name.starts_with(&format!("{stack}_"))).map(str::to_owned)
}

fn add_missing(variables: &mut BTreeMap<String, String>, retained: &BTreeMap<String, String>) {
    for (name, value) in retained {
        variables.entry(name.clone()).or_insert_with(|| value.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(project: Option<&str>, key: &str) -> RetainedVariables {
        RetainedVariables {
            project: project.map(str::to_owned),
            variables: [("KEY".to_owned(), key.to_owned())].into(),
            ..RetainedVariables::default()
        }
    }

    #[test]
    fn a_project_gets_only_its_own_newest_record() {
        let mut all = vec![
            RetainedVariables { is_namespace_deleted: true, ..record(Some("shop"), "tenant") },
            record(Some("blog"), "other"),
            record(Some("shop"), "new"),
            record(Some("shop"), "old"),
        ];
        let key = |all: &[RetainedVariables], project| {
            RetainedVariables::for_project(all, project).map(|it| it.variables["KEY"].clone())
        };
        assert_eq!(key(&all, "shop").unwrap(), "new");
        assert_eq!(key(&all, "wiki"), None);
        assert_eq!(key(&all, ""), None);

        all.insert(0, record(None, "no app"));
        assert_eq!(key(&all, "shop").unwrap(), "new");
        assert_eq!(key(&all, "wiki").unwrap(), "no app");
    }

    #[test]
    fn a_given_value_wins() {
        let mut version = StackVersion::default();
        record(None, "first").add_variables(&mut version);
        record(None, "second").add_variables(&mut version);
        assert_eq!(version.variables["KEY"], "first");
    }
}
