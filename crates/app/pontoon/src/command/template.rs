//! `pontoon template`, and the templates of `pontoon deploy`. Each added source is a ConfigMap.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

use anyhow::{Context, anyhow, bail, ensure};
use http::Method;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim};
use pontoon_compose::{Template, TemplateVariable, VariableKind};
use pontoon_git::GitRequest;
use pontoon_http::percent::encode;
use pontoon_model::docker_volumes::docker_name;
use pontoon_model::names::ANNOTATION_DOCKER_NAME;
use pontoon_model::stack::{LABEL_TEMPLATES, Stack};
use pontoon_model::validate::name::dns_label;
use serde_json::json;

use super::stack::client::{StackClient, new_request};
use super::stack::plan::Deployer;
use crate::cli::{DeployOptions, Global, OutputFormat, TemplateCommand, TemplateOptions};
use crate::client::{DaemonClient, already_exists, explain_not_found, is_refusal};
use crate::output::{self, Stdout, TextTable};

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PREFIX: &str = "pontoon-templates-";

pub(super) async fn run(global: &Global, options: TemplateOptions) -> anyhow::Result<()> {
    let (client, output) = (&DaemonClient::choose(global, &options.cluster).await?, global.output);
    match options.command {
        TemplateCommand::Ls => {
            let all = all(client).await?;
            output::print(output, &json!({ "templates": all }), |_| {
                let mut table = TextTable::new(&["NAME", "TITLE", "SOURCE", "DESCRIPTION"]);
                for Template { name, title, source, description, .. } in all {
                    table.row(vec![name, title, source, description]);
                }
                table
            })
        }
        TemplateCommand::Show { name } => match (find(client, &name).await?, output) {
            (template, OutputFormat::Json | OutputFormat::Yaml) => {
                output::print_document(output, &json!(template))
            }
            (template, _) => Ok(Stdout.write_all(template.text.as_bytes())?),
        },
        TemplateCommand::Add { source, name } => add(client, output, &source, name).await,
        TemplateCommand::Rm { source } => {
            let removed = client
                .call(Method::DELETE, &format!("{CONFIG_MAPS}/{PREFIX}{}", encode(&source)), None)
                .await;
            removed.map_err(explain_not_found("source", &source, "template ls"))?;
            output::print_result(
                output,
                &json!({ "source": source }),
                &format!("removed the templates of {source}"),
            )
        }
    }
}

async fn all(client: &DaemonClient) -> anyhow::Result<Vec<Template>> {
    let sources: Vec<ConfigMap> = match client
        .get(&format!("{CONFIG_MAPS}?labelSelector={}", encode(LABEL_TEMPLATES)))
        .await
    {
        Err(error) if is_refusal(&error) => {
            output::note("your roles show only the built-in templates; the others are ConfigMaps");
            Vec::new()
        }
        list => serde_json::from_value(list?["items"].take())?,
    };
    Ok(pontoon_compose::templates(&sources))
}

async fn find(client: &DaemonClient, name: &str) -> anyhow::Result<Template> {
    let found = all(client).await?.into_iter().find(|template| template.name == name);
    found.with_context(|| format!("template {name:?} not found; see `pontoon template ls`"))
}

/// Makes a template the stack's version. Variables that the stack has stay as they are.
pub(super) async fn deploy(
    deployer: Deployer<'_>,
    options: &DeployOptions,
    name: &str,
) -> anyhow::Result<Option<Stack>> {
    let client = deployer.client;
    let (template, request, hosts) =
        (find(client.cluster, name).await?, new_request(), &options.app.host);
    let sites =
        Vec::from_iter(template.variables.iter().filter(|it| it.kind == VariableKind::Host));
    ensure!(
        hosts.len() <= sites.len(),
        "the template {name} takes {} hosts; `pontoon stack domain` adds others",
        sites.len()
    );

    let old_volume = old_volume(client).await;
    let replace = |stack: &mut Stack| {
        let spec = &mut stack.spec;
        let title = |text: &String| Template::parse(name, "", text).ok().map(|it| it.title);
        let is_same =
            spec.version.files.values().any(|text| title(text).as_ref() == Some(&template.title));
        ensure!(
            is_same || (!spec.version.has_source() && spec.git.is_none()),
            "the stack {} runs something else; choose another name with --name",
            client.name
        );

        let mut earlier = spec.version.clone();
        earlier.variables.extend(sites.iter().map(|it| it.name.clone()).zip(hosts.iter().cloned()));
        earlier.variables.extend(options.env.clone());
        let mut passwords =
            template.variables.iter().filter(|it| it.kind == VariableKind::Password);
        let missing = passwords.find(|it| !earlier.variables.contains_key(&it.name));
        if let Some((volume, TemplateVariable { name, .. })) = old_volume.as_ref().zip(missing)
            && !is_same
        {
            bail!(
                "the volume {volume} exists, and a new password would not open its data; \
                 give the old one with --env {name}=…, or choose another --name"
            );
        }

        let password = |kind| (kind == VariableKind::Password).then(new_request);
        spec.version = template.version(&client.id(), &earlier, password)?;
        (spec.request, spec.rollback_to) = (request.clone(), None);
        super::deploy::apply_options(spec, options);
        Ok(())
    };
    let Some(stack) = deployer.submit(replace).await? else { return Ok(None) };

    if !template.note.is_empty() {
        output::note(&output::one_line(&template.note.replace("STACK", client.name)));
    }
    output::note(&format!(
        "`pontoon stack show {} -o yaml` prints the variables",
        client.id().argument()
    ));
    Ok(Some(stack))
}

/// A volume that a stack of this name has left behind, as far as the user may see.
async fn old_volume(client: StackClient<'_>) -> Option<String> {
    let mut list = client
        .cluster
        .get(&format!("/api/v1/namespaces/{}/persistentvolumeclaims", client.namespace))
        .await
        .ok()?;
    let claims: Vec<PersistentVolumeClaim> = serde_json::from_value(list["items"].take()).ok()?;
    let mut names = claims.iter().filter_map(|claim| {
        let of_class =
            || claim.metadata.annotations.as_ref()?.get(ANNOTATION_DOCKER_NAME).map(String::as_str);
        docker_name(&claim.metadata).or_else(of_class)
    });
    names.find(|name| name.starts_with(&format!("{}_", client.name))).map(str::to_owned)
}

async fn add(
    client: &DaemonClient,
    output: OutputFormat,
    source: &str,
    name: Option<String>,
) -> anyhow::Result<()> {
    let checkout = tempfile::tempdir().context("create a temporary directory")?;
    let (directory, own_name) = if source.contains("://") {
        let (url, directory) = (source.to_owned(), checkout.path().to_owned());
        let request = GitRequest { url, directory, wants_files: true, ..GitRequest::default() };
        pontoon_git::run(&request).await.map_err(|why| anyhow!("read the repository: {why}"))?;
        (request.work_tree(), source.to_owned())
    } else {
        let directory =
            Path::new(source).canonicalize().with_context(|| format!("open {source}"))?;
        (directory.clone(), directory.to_string_lossy().into_owned())
    };
    let last = own_name.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    let name = name
        .unwrap_or_else(|| last.trim_end_matches(".git").to_lowercase().replace(['.', '_'], "-"));
    if let Some(why) = dns_label(&name).first() {
        return Err(anyhow!("the name {name:?} is invalid: {why}; choose another with --name"));
    }

    let (files, known) = (read(&directory, &name)?, all(client).await?);
    if let Some(other) = known.iter().find(|it| it.source != name && files.contains_key(&it.name)) {
        bail!("there is a template {} already, from {}; rename its file", other.name, other.source);
    }

    let metadata = json!({"name": format!("{PREFIX}{name}"), "labels": {LABEL_TEMPLATES: name}});
    let object = json!({"metadata": metadata, "data": files});
    match client.post(CONFIG_MAPS, &object).await {
        Err(error) if already_exists(&error) => {
            client
                .call(Method::PUT, &format!("{CONFIG_MAPS}/{PREFIX}{name}"), Some(&object))
                .await?
        }
        created => created?,
    };

    let names = Vec::from_iter(files.into_keys());
    let message = format!("{name} has the templates {}", names.join(", "));
    output::print_result(output, &json!({"source": name, "templates": names}), &message)
}

/// The templates in a directory by their names. A repository's symlinks may lead anywhere.
fn read(directory: &Path, source: &str) -> anyhow::Result<BTreeMap<String, String>> {
    let mut files = BTreeMap::new();
    for entry in
        std::fs::read_dir(directory).with_context(|| format!("read {}", directory.display()))?
    {
        let (entry, is_file) = entry.and_then(|it| Ok((it.path(), it.file_type()?.is_file())))?;
        let file = entry.file_name().unwrap_or_default().to_string_lossy();
        let Some(name) =
            file.strip_suffix(".yaml").or(file.strip_suffix(".yml")).filter(|_| is_file)
        else {
            continue;
        };

        let text = pontoon_model::text::decode(&std::fs::read(&entry)?)
            .with_context(|| format!("read {file}"))?
            .to_owned();
        if text.contains("x-template") {
            Template::parse(name, source, &text).with_context(|| format!("read {file}"))?;
            files.insert(name.to_owned(), text);
        } else {
            output::note(&format!("skipped {file}, which has no section x-template"));
        }
    }
    ensure!(!files.is_empty(), "found no file NAME.yaml with a section x-template");
    Ok(files)
}
