//! `pontoon template`, and the templates of `pontoon deploy`. Each added source is a ConfigMap.

mod catalog;
mod list;

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

use anyhow::{Context, anyhow, bail, ensure};
use http::Method;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use pontoon_build_wire::ProjectScope;
use pontoon_http::percent::encode;
use pontoon_model::stack::{LABEL_TEMPLATES, StackName};
use pontoon_model::validate::name::dns_label;
use pontoon_stack_edits::add_grants;
use pontoon_stack_types::catalog::{
    CATALOG_KEY, CatalogRequest, ImportOrder, ImportedSource, TemplateList,
};
use pontoon_stack_types::requests::{TemplateOrder, TemplateSourceOrder};
use pontoon_stack_types::{Stack, StackVersion};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::project::{self, SharedFiles};
use super::stack::client::{StackClient, new_request};
use super::stack::plan::Deployer;
use super::stack::written::Written;
use crate::cli::{
    Confirm, DeployOptions, Global, OutputFormat, Question, TemplateCommand, TemplateOptions,
};
use crate::client::Whole;
use crate::client::{DaemonClient, already_exists, explain_not_found};
use crate::output::{self, Stdout};

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PREFIX: &str = "pontoon-templates-";

/// What the client uses of a template.
#[derive(Serialize, Deserialize)]
struct Template {
    name: String,
    source: String,
    title: String,
    description: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    note: String,
    #[serde(flatten)]
    rest: serde_json::Map<String, serde_json::Value>,
    text: String,
}

enum Found {
    File(Template),
    /// An app of a catalog, which only the manager reads.
    App,
}

pub(super) async fn run(global: &Global, options: TemplateOptions) -> anyhow::Result<()> {
    let (client, output) = (&DaemonClient::choose(global, &options.cluster).await?, global.output);
    match options.command {
        TemplateCommand::Ls { words } => list::print(all(client).await?, &words, output),
        TemplateCommand::Show { name } => match (find(client, &name).await?, output) {
            (Found::File(template), OutputFormat::Json | OutputFormat::Yaml) => {
                output::print_document(output, &json!(template))
            }
            (Found::File(template), _) => Ok(Stdout.write_all(template.text.as_bytes())?),
            (Found::App, _) => catalog::show(client, &name, output).await,
        },
        TemplateCommand::Add { source, name } => add(client, output, &source, name).await,
        TemplateCommand::Rm { source, confirm } => remove(client, output, &source, confirm).await,
    }
}

async fn remove(
    client: &DaemonClient,
    output: OutputFormat,
    source: &str,
    confirm: Confirm,
) -> anyhow::Result<()> {
    let path = format!("{CONFIG_MAPS}/{PREFIX}{}", encode(source));
    if confirm.wants_checks() {
        client.get(&path).await.map_err(explain_not_found("source", source, "template ls"))?;
    }
    let effect = format!("This removes the templates of {source}. Deployed stacks are kept.");
    if confirm.ask(output, &Question::undoable(effect))?.is_dry_run() {
        return Ok(());
    }

    let removed = client.call(Method::DELETE, &path, None).await;
    removed.map_err(explain_not_found("source", source, "template ls"))?;
    let message = format!("removed the templates of {source}");
    output::print_result(output, &json!({ "source": source }), &message)
}

async fn all(client: &DaemonClient) -> anyhow::Result<TemplateList<Template>> {
    let list = project::list(client, "templates", &StackName::default()).await?;
    let list: TemplateList<Template> = serde_json::from_value(list)?;
    if list.is_complete == Some(false) {
        output::note(
            "showing only built-in templates, because you don't have permission to list ConfigMaps",
        );
    }
    Ok(list)
}

async fn find(client: &DaemonClient, name: &str) -> anyhow::Result<Found> {
    let TemplateList { templates, catalog, is_complete } = all(client).await?;
    let file = templates.into_iter().find(|template| template.name == name).map(Found::File);
    let found = file.or_else(|| catalog.iter().any(|app| app.name == name).then_some(Found::App));
    found.with_context(|| not_found(name, is_complete))
}

fn not_found(name: &str, is_list_complete: Option<bool>) -> String {
    match is_list_complete {
        Some(false) => format!(
            "template {name:?} not found among the built-in templates. To use added templates, ask \
             an administrator to run `pontoon user add YOUR_NAME --role view --namespace default`"
        ),
        _ => format!("template {name:?} not found; see `pontoon template ls`"),
    }
}

/// Makes a template the stack's version. Variables that the stack has stay as they are.
pub(super) async fn deploy(
    deployer: Deployer<'_>,
    options: &DeployOptions,
    name: &str,
) -> anyhow::Result<Option<Written>> {
    let client = deployer.client;
    let found = find(client.cluster, name).await?;
    let present = client.find_whole().await?.unwrap_or_default();
    let mut wanted = present.known.clone();
    add_grants(&mut wanted.spec, &options.grant);

    let spec = present.edited(&wanted)["spec"].take();
    let hosts = options.app.host.clone();
    let variables = options.env.iter().cloned().collect();
    let old_volume = old_volume(client).await;
    let (version, note) = match found {
        Found::File(Template { name, text, note, .. }) => {
            let order = TemplateOrder { name, text, spec, hosts, variables, old_volume };
            (SharedFiles::none(client.cluster).order(&client.id(), &order).await?, note)
        }
        Found::App => {
            let request = CatalogRequest { spec, hosts, variables, old_volume };
            (catalog::version(client, name, &request).await?, String::new())
        }
    };
    let version = Whole::<StackVersion>::new(version)?;

    let (earlier, request) = (&present.known.spec, new_request());
    let replace = |Stack { spec, .. }: &mut Stack| {
        // Another deployment may have generated passwords, which its data needs by now.
        ensure!(
            (&spec.version, &spec.git) == (&earlier.version, &earlier.git),
            "someone else changed {} during this deploy; try again",
            client.name
        );
        spec.version = version.known.clone();

        (spec.request, spec.rollback_to) = (request.clone(), None);
        super::deploy::apply_options(spec, options);
        Ok(())
    };
    let Some(written) = deployer.submit_version(&version, replace).await? else { return Ok(None) };

    if !note.is_empty() {
        output::note(&output::one_line(&note.replace("STACK", client.name)));
    }
    output::note(&format!(
        "to see the environment variables, run `pontoon env ls --show-values --stack {}`",
        client.argument()
    ));
    Ok(Some(written))
}

/// A volume that a stack of this name has left behind, as far as the user may see.
async fn old_volume(client: StackClient<'_>) -> Option<String> {
    let list = client
        .cluster
        .get(&format!("/api/v1/namespaces/{}/persistentvolumeclaims", client.namespace))
        .await
        .ok()?;
    let claims = Vec::<PersistentVolumeClaim>::deserialize(&list["items"]).ok()?;
    pontoon_stack_types::old_volume(client.name, &claims)
}

async fn add(
    client: &DaemonClient,
    output: OutputFormat,
    source: &str,
    name: Option<String>,
) -> anyhow::Result<()> {
    let mut scope = ProjectScope::default();
    let (order, own_name) = if source.contains("://") {
        (TemplateSourceOrder::Repository(source.to_owned()), source.to_owned())
    } else {
        let directory = project::in_directory(Path::new(source))?.directory;
        scope.allow(Path::new(source)).with_context(|| format!("open {source}"))?;
        (TemplateSourceOrder::Directory(directory.clone()), directory)
    };
    let last = own_name.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    let name = name
        .unwrap_or_else(|| last.trim_end_matches(".git").to_lowercase().replace(['.', '_'], "-"));
    if let Some(why) = dns_label(&name).first() {
        return Err(anyhow!("the name {name:?} is invalid: {why}; choose another with --name"));
    }

    client.announce();
    let order = ImportOrder { name: name.clone(), source: order };
    let ImportedSource { texts, catalog, apps, skipped } =
        SharedFiles::new(client, scope).order(&StackName::default(), &order).await?;
    let known = all(client).await?;
    let files = known.templates.iter().map(|template| (&template.name, &template.source));
    let mut known = files.chain(known.catalog.iter().map(|app| (&app.name, &app.source)));
    if let Some((template, other)) =
        known.find(|(template, source)| **source != name && texts.contains_key(*template))
    {
        bail!("template {template} already exists in {other}; rename your template file");
    }

    let metadata = json!({"name": format!("{PREFIX}{name}"), "labels": {LABEL_TEMPLATES: name}});
    let binary_data = BTreeMap::from_iter(catalog.map(|packed| (CATALOG_KEY, packed)));
    let object = json!({"metadata": metadata, "data": texts, "binaryData": binary_data});
    match client.post(CONFIG_MAPS, &object).await {
        Err(error) if already_exists(&error) => {
            client
                .call(Method::PUT, &format!("{CONFIG_MAPS}/{PREFIX}{name}"), Some(&object))
                .await?
        }
        created => created?,
    };

    let has_catalog = !apps.is_empty();
    let names = Vec::from_iter(texts.into_keys().chain(apps));
    let message = match has_catalog {
        true => format!(
            "added {name} (templates: {}, skipped: {}); search it with `pontoon template ls WORD`",
            names.len(),
            skipped.len()
        ),
        false => format!("{name} has the templates {}", names.join(", ")),
    };
    let result = json!({"source": name, "templates": names, "skipped": skipped});
    output::print_result(output, &result, &message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_who_cannot_see_added_templates_learns_how_to_get_access() {
        assert!(not_found("n8n", Some(false)).contains("--role view --namespace default"));
        assert!(not_found("n8n", Some(true)).ends_with("see `pontoon template ls`"));
    }
}
