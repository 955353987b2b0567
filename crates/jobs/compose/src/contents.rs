//! Reads the secrets and configs of a Compose file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use pontoon_docker_types::content_manifest;
use pontoon_docker_types::contents::ContentBody;
use pontoon_docker_types::spec::ReferenceKind;
use pontoon_model::registry_logins;
use serde::{Deserialize, Serialize};

use crate::error::{ComposeResult, plain_message};
use crate::fields::ComposeField;
use crate::names::content_name;
use crate::objects::{DeclaredObject, ProjectScope, read_common};

const EMPTY: &str =
    "is empty, but Swarm doesn't allow empty secrets or configs; add at least a newline";

/// A secret or a config.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AppContent {
    pub name: String,
    pub labels: BTreeMap<String, String>,
    /// The template driver.
    pub templating: Option<String>,
    #[serde(skip)]
    pub data: Vec<u8>,
}

impl AppContent {
    pub(crate) fn request(&self) -> ContentBody {
        ContentBody::new(&self.name, &self.labels, &self.data, self.templating.as_deref())
    }
}

/// Reads a secret or config, and checks it.
pub(crate) fn read_content(
    kind: ReferenceKind,
    scope: &ProjectScope<'_>,
    name: &str,
    field: &ComposeField<'_>,
    notices: &mut Vec<String>,
) -> ComposeResult<DeclaredObject<AppContent>> {
    let mut object = read(scope, name, field, notices)?;
    if let Some(content) = &object.request
        && let Err(error) = content_manifest(kind, &content.request())
    {
        object.problem = Some(field.error(plain_message(&error.message)));
        object.request = None;
    }
    if kind == ReferenceKind::Config
        && object.has_variable
        && scope.has_values_in_secrets()
        && object.is_hidden(scope)
    {
        hide_config(&mut object);
    }
    Ok(object)
}

fn hide_config(config: &mut DeclaredObject<AppContent>) {
    // A secret can have the same key in the file.
    config.name = content_name(&format!("{} config", config.name));
    if let Some(request) = &mut config.request {
        request.name.clone_from(&config.name);
    }
}

fn read(
    scope: &ProjectScope<'_>,
    name: &str,
    field: &ComposeField<'_>,
    notices: &mut Vec<String>,
) -> ComposeResult<DeclaredObject<AppContent>> {
    let mut fields = field.reader()?;
    let (wanted, labels, is_external) = read_common(scope, name, &mut fields)?;
    let mut object = DeclaredObject::external(field, content_name(&wanted), wanted);
    if is_external {
        return Ok(object);
    }
    if object.name == registry_logins::SECRET {
        return Err(field.error(
            "uses a name that is reserved for the namespace's registry credentials; choose \
             another name",
        ));
    }
    let unsupported = "is not supported: the cluster stores secrets and configs itself";
    let driver_problem = fields.take_filled("driver").map(|driver| driver.error(unsupported));
    let templating = fields.read("template_driver", ComposeField::text)?;
    let mut has_variable = false;
    let content = if let Some(file) = fields.take("file") {
        let path = scope.loader.host_path(file.node.place.directory(), &file.text()?);
        if field.path.starts_with("secrets.") {
            scope.loader.private_files.borrow_mut().insert(path.clone().into());
        }
        object.file = Some(PathBuf::from(&path));
        scope.loader.bytes(Path::new(&path)).map_err(|error| file.error(error))
    } else if let Some(variable) = fields.take("environment") {
        let name = variable.text()?;
        has_variable = true;
        let value = scope.loader.variables.get(&name).map(|value| value.as_bytes().to_vec());
        let spent = scope.loader.budget.spend(value.as_ref().map_or(0, Vec::len));
        spent.map_err(|why| variable.error(why))?;
        value.ok_or_else(|| variable.error(format!("the variable {name} is not set")))
    } else if let Some(content) = fields.take("content") {
        has_variable = content.node.place.template().is_some();
        Ok(content.text()?.into_bytes())
    } else {
        fields.finish(&[], notices)?;
        return Err(field.error("needs one of the fields `file`, `environment` and `external`"));
    };
    fields.finish(&[("driver_opts", "there are no drivers")], notices)?;
    let problem = match &content {
        Ok(content) if content.is_empty() => Some(field.error(EMPTY)),
        Ok(_) => driver_problem,
        Err(problem) => Some(problem.clone()),
    };
    if problem.is_some() {
        return Ok(DeclaredObject { problem, ..object });
    }
    let content = AppContent {
        name: object.name.clone(),
        labels: scope.labels(labels),
        templating,
        data: content?,
    };
    Ok(DeclaredObject { request: Some(content), has_variable, ..object })
}
