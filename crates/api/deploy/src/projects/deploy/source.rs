//! Makes a version from the input of a form, as `pontoon deploy` does from its options.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use pontoon_apiserver::ListOptions;
use pontoon_cluster::rpc::RpcError;
use pontoon_compose::load_kept;
use pontoon_model::resource::PERSISTENT_VOLUME_CLAIMS;
use pontoon_stack_types::catalog::{CatalogRequest, CatalogVersion};
use pontoon_stack_types::requests::TemplateOrder;
use pontoon_stack_types::{
    AppSettings, ProjectOrigin, Stack, StackSpec, StackVersion, VERSION_BYTES_MAX,
    image_repository, old_volume,
};
use pontoon_stacks::off_runtime;
use serde::Deserialize;
use serde_json::json;

use super::already_exists;
use crate::projects::caller::Caller;
use crate::projects::lists::{restored_variables, template_sources};
use crate::projects::session::parse;
use crate::projects::{catalog, templates};

/// The name of a pasted file.
pub(super) const FILE: &str = "compose.yaml";

type Variables = BTreeMap<String, String>;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum DeploySource {
    /// The text of a Compose file. Only this can replace the version of an existing stack.
    File(String),
    Image(Box<AppSettings>),
    Template(TemplateInput),
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub(super) struct TemplateInput {
    name: String,
    hosts: Vec<String>,
    /// The variables that have their own form field. Their values aren't interpolated.
    variables: Variables,
}

/// A version, and what the user has to know about it.
#[derive(Default)]
pub(super) struct Draft {
    pub version: StackVersion,
    pub notes: Vec<String>,
    /// The grants that only the user's consent can give.
    pub grants: Vec<String>,
    pub services: usize,
}

impl DeploySource {
    /// `present` has no uid if the stack is new.
    pub(super) async fn draft(
        &self,
        caller: &Caller,
        present: &Stack,
        variables: Variables,
    ) -> Result<Draft, RpcError> {
        let exists = present.metadata.uid.is_some();
        let spec = &present.spec;
        match self {
            Self::File(text) => {
                let mut draft = checked(caller, spec, of_file(text, spec, variables)).await?;
                if exists {
                    let end = if spec.git.is_some() { ", until the next commit" } else { "" };
                    let note = format!("This replaces the version of {}{end}.", caller.stack.name);
                    draft.notes.insert(0, note);
                }
                Ok(draft)
            }
            _ if exists => Err(already_exists(&caller.stack)),
            Self::Image(app) if app.image.is_empty() => Err(RpcError::bad_request("name an image")),
            Self::Image(app) => checked(caller, spec, of_image(app, variables)).await,
            Self::Template(input) => of_template(caller, input, variables).await,
        }
    }
}

fn of_file(text: &str, present: &StackSpec, variables: Variables) -> StackVersion {
    let earlier = &present.version;
    let version = StackVersion {
        files: [(FILE.to_owned(), text.to_owned())].into(),
        format: earlier.format,
        project_volumes: earlier.project_volumes.clone(),
        ..StackVersion::default()
    };
    let mut version = version.inheriting(earlier);
    version.variables.extend(variables);
    version
}

fn of_image(app: &AppSettings, variables: Variables) -> StackVersion {
    let project = image_repository(&app.image).to_owned();
    let hosts = app.hosts.iter().map(|host| host.to_lowercase()).collect();
    StackVersion {
        app: Some(AppSettings { hosts, ..app.clone() }),
        origin: Some(ProjectOrigin { project, ..ProjectOrigin::default() }),
        variables,
        ..StackVersion::default()
    }
}

/// Loads a version, because admission lets an invalid one through to fail in its deployment.
async fn checked(
    caller: &Caller,
    present: &StackSpec,
    version: StackVersion,
) -> Result<Draft, RpcError> {
    if version.bytes() > VERSION_BYTES_MAX {
        let limit = VERSION_BYTES_MAX >> 10;
        return Err(RpcError::bad_request(format!("a stack can be at most {limit} KiB")));
    }
    let next = StackSpec { version, ..StackSpec::default() };
    let project = pontoon_stacks::project_of(&next).unwrap_or_default();

    // Admission adds them to the version that is stored.
    let mut complete = next.version.clone();
    if let Some(restored) = restored_variables(caller, present, &project).await? {
        restored.add_variables(&mut complete);
    }
    let name = caller.stack.clone();
    let load = move || load_kept(&name, &complete).map_err(|why| why.to_string());
    let app = off_runtime(load).await.map_err(RpcError::bad_request)?;
    let services = app.outline().len();
    Ok(Draft { version: next.version, notes: app.notices, grants: Vec::new(), services })
}

async fn of_template(
    caller: &Caller,
    input: &TemplateInput,
    mut variables: Variables,
) -> Result<Draft, RpcError> {
    variables.extend(input.variables.clone());
    let hosts = input.hosts.iter().map(|host| host.to_lowercase()).collect();
    let spec = json!(StackSpec::default());
    let old_volume = find_old_volume(caller).await?;

    let sources = match catalog::may_use_added(caller) {
        true => template_sources(caller).await?,
        false => Vec::new(),
    };
    let all = off_runtime(move || Ok(pontoon_compose::templates(&sources))).await;
    let file = all.map_err(RpcError::unavailable)?.into_iter().find(|it| it.name == input.name);
    let Some(template) = file else {
        let request = CatalogRequest { spec, hosts, variables, old_volume };
        let CatalogVersion { version, missing_grants, notes } =
            catalog::version(caller, &input.name, request).await?;
        let version = parse(version).map_err(RpcError::unavailable)?;
        return Ok(Draft { version, notes, grants: missing_grants, ..Draft::default() });
    };

    let order = TemplateOrder {
        name: template.name,
        text: template.text,
        spec,
        hosts,
        variables,
        old_volume,
    };
    let version = templates::filled(caller, order).await.map_err(RpcError::bad_request)?;
    Ok(Draft { version, ..Draft::default() })
}

/// Only among the claims that the user may see.
async fn find_old_volume(caller: &Caller) -> Result<Option<String>, RpcError> {
    let namespace = caller.stack.namespace.as_str();
    if !caller.may("list", PERSISTENT_VOLUME_CLAIMS, namespace, "") {
        return Ok(None);
    }
    let options = ListOptions::default();
    let claims: Vec<PersistentVolumeClaim> =
        caller.host.objects.list_as(Some(namespace), &options).await?;
    Ok(old_volume(&caller.stack.name, &claims))
}

#[cfg(test)]
mod tests {
    use pontoon_compose::{DeploymentInputs, DesiredStack};
    use pontoon_model::stack::StackName;

    use super::*;

    #[test]
    fn an_image_gets_any_name_and_value() {
        let app = AppSettings { image: "registry.test:5000/a:1".to_owned(), ..Default::default() };
        let value = "é $HOME ${X} # 'a' \"b\"\n\\n";
        let variables = ["NULL", "true", "ON"].map(|name| (name.to_owned(), value.to_owned()));
        let version = of_image(&app, variables.clone().into());
        assert_eq!(version.origin.as_ref().unwrap().project, "registry.test:5000/a");

        let name = StackName::new("default", "shop");
        let desired = DesiredStack::of(&name, &version, &DeploymentInputs::default()).unwrap();
        let mut stored = desired.objects.iter().map(|object| &object.manifest["stringData"]);
        let stored = stored.find(|data| data.is_object()).unwrap();
        for (name, value) in variables {
            assert_eq!(stored[&name], value);
        }
    }
}
