//! The orders about templates.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use k8s_openapi::ByteString;
use pontoon_compose::{
    CatalogFiles, ImportedCatalog, ProjectFiles, ProjectOptions, Template, TemplateVariable,
    VariableKind,
};
use pontoon_git::GitRequest;
use pontoon_model::stack::{LABEL_TEMPLATES, StackName};
use pontoon_stack_types::catalog::{ImportOrder, ImportedSource};
use pontoon_stack_types::requests::{ProjectChoice, TemplateOrder, TemplateSourceOrder};
use pontoon_stack_types::{RetainedVariables, StackSpec, StackVersion};
use pontoon_stacks::{SourceTree, off_runtime};
use serde_json::{Value, json};

use super::caller::Caller;
use super::lists::{restored_variables, template_sources};
use super::session::{Session, parse};
use super::versions::check_used;

/// The size of a ConfigMap.
const SOURCE_BYTES_MAX: usize = 1 << 20;
const FILES_MAX: usize = 1_000;
const NOTHING_FOUND: &str = "no NAME.yaml file with an x-template section was found, and no valid \
    app in a blueprints directory";

/// Texts by the names of their templates.
type Texts = BTreeMap<String, String>;

pub(super) async fn version(session: Session, order: TemplateOrder) -> Result<Value, String> {
    filled(&session.caller, order).await.map(|version| json!(version))
}

pub(super) async fn filled(caller: &Caller, order: TemplateOrder) -> Result<StackVersion, String> {
    let stack = caller.stack.clone();
    let (name, text) = (order.name.clone(), order.text.clone());
    let parsed = move || Template::parse(&name, "", &text).map_err(|why| why.to_string());
    let template = off_runtime(parsed).await?;
    let spec: StackSpec = parse(order.spec.clone())?;
    let mut names = Vec::from_iter(order.variables.keys().cloned());
    names.retain(|name| !spec.version.variables.contains_key(name));
    let restored = restored_variables(caller, &spec, &template.project).await;
    let restored = restored.map_err(|status| status.message)?;

    let fill = move || {
        let version = fill_in(&stack, &template, order, restored.as_ref())?;
        check_used(&stack, &version, &names)?;
        Ok(version)
    };
    off_runtime(fill).await
}

/// Variables that the stack has, or had before it was removed, stay as they are.
fn fill_in(
    stack: &StackName,
    template: &Template,
    order: TemplateOrder,
    restored: Option<&RetainedVariables>,
) -> Result<StackVersion, String> {
    let TemplateOrder { name, spec, hosts, variables, old_volume, .. } = order;
    let StackSpec { version: mut earlier, git, .. } = parse(spec)?;
    let of_kind = |kind| template.variables.iter().filter(move |variable| variable.kind == kind);

    let sites = Vec::from_iter(of_kind(VariableKind::Host).map(|site| site.name.clone()));
    if !hosts.is_empty() && sites.is_empty() {
        return Err(format!(
            "the template {name} has no website, so it doesn't use a domain; leave out --host"
        ));
    }
    if hosts.len() > sites.len() {
        return Err(format!(
            "too many --host options: the template {name} takes {}. You can add more domains \
             after the deploy with `pontoon domain add`",
            sites.len()
        ));
    }

    let mut present = earlier.files.values().flat_map(|text| Template::parse(&name, "", text));
    let is_same = present.any(|other| other.title == template.title);
    if !is_same && (earlier.has_source() || git.is_some()) {
        return Err(format!(
            "the stack {} already runs a different app; choose another name with --name",
            stack.name
        ));
    }

    earlier.variables.extend(sites.into_iter().zip(hosts).chain(variables));
    if let Some(restored) = restored {
        restored.add_variables(&mut earlier);
    }
    // The volume is another app's, or an earlier release has removed its stack.
    let is_unknown = !is_same && restored.is_none_or(|it| it.project.is_none());
    let missing = of_kind(VariableKind::Password)
        .find(|password| is_unknown && !earlier.variables.contains_key(&password.name));
    if let Some((volume, TemplateVariable { name, .. })) = old_volume.zip(missing) {
        return Err(format!(
            "the volume {volume} has data that a new password can't open; choose another stack \
             name, or set the environment variable {name} to the data's password"
        ));
    }

    let password =
        |kind| (kind == VariableKind::Password).then(|| uuid::Uuid::new_v4().simple().to_string());
    template.version(stack, &earlier, password).map_err(|why| why.to_string())
}

pub(super) async fn import(session: Session, order: ImportOrder) -> Result<ImportedSource, String> {
    let (texts, catalog) = read(&session, order.source).await?;
    let mut imported = ImportedSource { texts, ..ImportedSource::default() };
    if let Some(files) = catalog {
        let mut others = template_sources(&session.caller).await.map_err(|why| why.to_string())?;
        others.retain(|map| {
            let labels = map.metadata.labels.as_ref();
            labels.and_then(|labels| labels.get(LABEL_TEMPLATES)) != Some(&order.name)
        });
        let catalog = off_runtime(move || files.import(&others).map_err(|why| why.to_string()));
        let ImportedCatalog { packed, apps, skipped } = catalog.await?;

        for (name, why) in &skipped {
            session.client.note(&format!("skipped {name}: {why}"));
        }
        imported.catalog = (!apps.is_empty()).then_some(ByteString(packed));
        imported.apps = apps;
        imported.skipped = skipped.into_iter().map(|(name, why)| (name, why.to_string())).collect();
    }
    match imported.texts.is_empty() && imported.apps.is_empty() {
        true => Err(NOTHING_FOUND.to_owned()),
        false => Ok(imported),
    }
}

/// Reads a source's template files, and its catalog if it has one.
async fn read(
    session: &Session,
    source: TemplateSourceOrder,
) -> Result<(Texts, Option<CatalogFiles>), String> {
    let read_all = |options: &ProjectOptions, tree: &SourceTree| {
        let catalog = CatalogFiles::read(&options.directory, tree).map_err(|why| why.to_string());
        Ok((read_directory(options, tree)?, catalog?))
    };
    let ((texts, notes), catalog) = match source {
        TemplateSourceOrder::Directory(directory) => {
            let project = ProjectChoice { directory, ..ProjectChoice::default() };
            let (tree, options) = session.open(project).await?;
            tree.load(&options, read_all).await?
        }
        TemplateSourceOrder::Repository(url) => {
            let (_, checkout) = session.fetch(GitRequest { url, ..GitRequest::default() }).await?;
            let options = ProjectOptions { directory: "/".into(), ..ProjectOptions::default() };
            SourceTree::Confined(checkout.files.clone()).load(&options, read_all).await?
        }
    };

    for note in notes {
        session.client.note(&note);
    }
    Ok((texts, catalog))
}

/// The templates of a directory, and notes about its other YAML files.
fn read_directory(
    ProjectOptions { directory, .. }: &ProjectOptions,
    tree: &SourceTree,
) -> Result<(Texts, Vec<String>), String> {
    let files = tree.names(directory);
    let files = files.map_err(|error| format!("read {}: {error}", directory.display()))?;

    let (mut texts, mut notes, mut bytes) = (Texts::new(), Vec::new(), 0);
    for file in files {
        let Some(name) = file.strip_suffix(".yaml").or(file.strip_suffix(".yml")) else { continue };
        let failed = |why: &dyn std::fmt::Display| format!("read {file}: {why}");
        match tree.read(&directory.join(&file)) {
            // As for a symlink out of the source.
            Err(why) if matches!(why.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
                notes.push(format!(
                    "skipped {file}, which is not a readable file inside the template directory \
                     or repository"
                ));
            }
            Err(why) => return Err(failed(&why)),
            Ok(content) => {
                let text = pontoon_text::decode(&content).map_err(|why| failed(&why))?;
                if text.contains("x-template") {
                    Template::parse(name, "", &text).map_err(|why| failed(&why))?;
                    bytes += text.len();
                    texts.insert(name.to_owned(), text.into_owned());
                } else {
                    notes.push(format!("skipped {file}, which has no x-template section"));
                }
            }
        }

        if bytes > SOURCE_BYTES_MAX || texts.len() + notes.len() > FILES_MAX {
            return Err(format!(
                "a template source can have at most {FILES_MAX} YAML files and 1 MiB in total; \
                 split the templates across several directories or repositories"
            ));
        }
    }
    Ok((texts, notes))
}
