//! Templates of stacks: Compose files whose section `x-template` says which variables to fill in.

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use k8s_openapi::api::core::v1::ConfigMap;
use pontoon_model::resource::STACKS;
use pontoon_model::stack::{LABEL_TEMPLATES, StackName};
use pontoon_stack_types::StackVersion;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::error::ComposeError;

const BUILT_IN: [(&str, &str); 5] = [
    ("postgres", include_str!("../templates/postgres.yaml")),
    ("mariadb", include_str!("../templates/mariadb.yaml")),
    ("redis", include_str!("../templates/redis.yaml")),
    ("blog", include_str!("../templates/blog.yaml")),
    ("feeds", include_str!("../templates/feeds.yaml")),
];
const TEXT_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Debug, Serialize)]
pub struct Template {
    pub name: String,
    /// `built-in`, or the name under which it was added.
    pub source: String,
    pub title: String,
    /// Tells its stacks from those of other templates and projects.
    pub project: String,
    pub description: String,
    /// What to do after the deployment. `STACK` stands for the stack's name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub note: String,
    pub variables: Vec<TemplateVariable>,
    pub text: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TemplateVariable {
    #[serde(skip_deserializing)]
    pub name: String,
    pub kind: VariableKind,
    pub description: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VariableKind {
    #[default]
    Text,
    /// It is generated.
    Password,
    /// The name of a site.
    Host,
}

#[derive(Deserialize)]
struct File {
    #[serde(rename = "x-template")]
    section: Section,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Section {
    title: Option<String>,
    description: String,
    note: String,
    variables: BTreeMap<String, TemplateVariable>,
}

impl Template {
    /// Reads the section `x-template` of a Compose file.
    ///
    /// # Errors
    /// If the section is missing or invalid, or the name is none for a stack.
    pub fn parse(name: &str, source: &str, text: &str) -> Result<Self, ComposeError> {
        if let Some(why) = (STACKS.validate_name)(name).first() {
            return Err(ComposeError::new(format!("the name of a template {why}")));
        }
        if text.len() > TEXT_BYTES_MAX {
            return Err(ComposeError::new(format!(
                "a template can be at most {TEXT_BYTES_MAX} bytes"
            )));
        }

        let file = pontoon_yaml::from_str::<File>(text, pontoon_yaml::Options::default());
        let section = file.map_err(|error| ComposeError::new(error.to_string()))?.section;
        let named = |(name, variable)| TemplateVariable { name, ..variable };
        let project = match &section.title {
            Some(title) => format!("the template {title:?}"),
            None => format!("the template {}", HEXLOWER.encode(&Sha256::digest(text)[..8])),
        };
        Ok(Self {
            project,
            name: name.to_owned(),
            source: source.to_owned(),
            title: section.title.unwrap_or_else(|| name.to_owned()),
            description: section.description,
            note: section.note,
            variables: section.variables.into_iter().map(named).collect(),
            text: text.to_owned(),
        })
    }

    /// The version of a stack with the variables and domains of `earlier`. A variable that it
    /// lacks gets its default, or else what `fill` returns.
    ///
    /// # Errors
    /// If that is nothing, or the file is invalid with these values.
    pub fn version(
        &self,
        stack: &StackName,
        earlier: &StackVersion,
        mut fill: impl FnMut(VariableKind) -> Option<String>,
    ) -> Result<StackVersion, ComposeError> {
        let files = [("compose.yaml".to_owned(), self.text.clone())].into();
        let version = StackVersion { files, format: earlier.format, ..StackVersion::default() };
        let mut version = version.inheriting(earlier);
        for TemplateVariable { name, kind, default, .. } in &self.variables {
            let known = version.variables.get(name).or(default.as_ref()).cloned();
            let option = if *kind == VariableKind::Host {
                "--host HOST".to_owned()
            } else {
                format!("--env {name}=VALUE")
            };
            let missing =
                || ComposeError::new(format!("the template {} needs {option}", self.name));
            version
                .variables
                .insert(name.clone(), known.or_else(|| fill(*kind)).ok_or_else(missing)?);
        }
        crate::load_kept(stack, &version).map(|_| version)
    }
}

/// The built-in templates, and the valid ones in these ConfigMaps. None replaces another, or
/// whoever may write a ConfigMap would choose what `postgres` runs.
#[must_use]
pub fn templates(sources: &[ConfigMap]) -> Vec<Template> {
    let added = sources.iter().flat_map(|map| {
        let source = map.metadata.labels.as_ref().and_then(|all| all.get(LABEL_TEMPLATES));
        let source = source.map_or("", String::as_str);
        map.data.iter().flatten().map(move |(name, text)| (name.as_str(), source, text.as_str()))
    });
    let all = BUILT_IN.into_iter().map(|(name, text)| (name, "built-in", text)).chain(added);

    let mut templates: Vec<Template> = Vec::new();
    for template in all.filter_map(|(name, source, text)| Template::parse(name, source, text).ok())
    {
        if templates.iter().all(|earlier| earlier.name != template.name) {
            templates.push(template);
        }
    }
    templates
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_built_in_template_deploys_with_a_password_and_perhaps_a_host() {
        let all = templates(&[]);
        assert_eq!(all.len(), BUILT_IN.len());
        for template in all {
            let fill = |kind| (kind != VariableKind::Text).then(|| "a.test".to_owned());
            let version = template
                .version(&StackName::new("default", "shop"), &StackVersion::default(), fill)
                .unwrap();
            let stack = crate::load_kept(&StackName::new("default", "shop"), &version).unwrap();
            assert_eq!(stack.notices, [""; 0], "{}", template.name);

            // A second deployment must not lock the application out of its database.
            assert_eq!(
                template.version(&StackName::new("default", "shop"), &version, |_| None).unwrap(),
                version
            );
        }
    }

    #[test]
    fn a_missing_value_and_a_mistake_are_named() {
        let parse = |section: &str| {
            Template::parse(
                "t",
                "",
                &format!("x-template: {section}\nservices: {{a: {{image: b}}}}"),
            )
        };
        let template = parse("{variables: {SITE: {kind: host}}}").unwrap();
        let error = template
            .version(&StackName::new("default", "shop"), &StackVersion::default(), |_| None)
            .unwrap_err();
        assert_eq!(error.to_string(), "the template t needs --host HOST");

        assert!(
            parse("{variables: {A: {kind: secret}}}").unwrap_err().to_string().contains("secret")
        );
    }
}
