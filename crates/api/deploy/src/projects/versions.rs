//! The orders that read a project.

use std::path::PathBuf;
use std::sync::Arc;

use pontoon_build_wire::wire_path;
use pontoon_compose::{has_compose_file, kept_name, load_kept, private_files};
use pontoon_model::resource::STACKS;
use pontoon_model::stack::StackName;
use pontoon_stack_types::requests::{
    BuiltVersion, CommitOrder, DockerfileOrder, GeneratedDockerfile, NameOrder, ONLY_FOR_APPS,
    ProjectScan, ScanOrder, UnusedVariablesOrder, VersionOrder,
};
use pontoon_stack_types::{AppSettings, Stack, StackSpec, StackVersion};
use pontoon_stacks::{
    Generated, Source, build_commit, git_request, ignore_development_file, off_runtime, project_of,
};
use serde_json::{Value, json};

use super::lists::restored_variables;
use super::session::{CheckoutBuilder, ClientBuilder, Session, parse};

/// Each variable takes two loads of the project. Further ones aren't checked.
const CHECKED_VARIABLES_MAX: usize = 200;

pub(super) async fn name(session: Session, order: NameOrder) -> Result<String, String> {
    let (tree, options) = session.open_project(order.project, &StackVersion::default()).await?;
    tree.load(&options, |options, tree| kept_name(options, tree).map_err(|why| why.to_string()))
        .await
}

pub(super) async fn of_project(
    session: Session,
    order: VersionOrder,
) -> Result<BuiltVersion, String> {
    let stack = session.caller.stack.clone();
    let mut earlier: StackVersion = parse(order.earlier)?;
    if let Some(preview) = &mut earlier.preview {
        // Whoever can push the branch would get the variables of the directory and of the shell.
        if preview.is_of_branch {
            return Err(format!(
                "{} deploys from a Git branch; push a commit, or use --preview",
                stack.name
            ));
        }
        let parent = StackName::new(&stack.namespace, &preview.parent);
        preview.parent_files = files_of_parent(&session, parent).await?;
    }

    let (tree, options) = session.open_project(order.project, &earlier).await?;
    let mut builder = ClientBuilder {
        session: &session,
        ignores_cache: order.ignores_cache,
        pulls: order.pulls,
        overwrite: order.overwrite,
    };
    let ignores_file = ignore_development_file(&tree, &options, &mut earlier, &mut builder).await?;

    let source = Source {
        stack: &stack,
        tree: &tree,
        options: &options,
        earlier: &earlier,
        commit: &order.commit,
    };
    if !ignores_file && !source.earlier.app.as_ref().is_some_and(AppSettings::names_source) {
        check_kind(&source, order.has_app_options).await?;
    }

    let version = source.build(&mut builder).await?;
    off_runtime(move || {
        let loaded = load_kept(&stack, &version).map_err(|why| why.to_string())?;
        let pulled_images = loaded.pulled_images();
        Ok(BuiltVersion { version: json!(version), pulled_images, env_files: loaded.env_files() })
    })
    .await
}

pub(super) async fn scan(session: Session, order: ScanOrder) -> Result<ProjectScan, String> {
    let stack = &session.caller.stack;
    let settings = parse(order.settings)?;
    let (tree, options) = session.open_project(order.project, &settings).await?;
    let source = Source { stack, tree: &tree, options: &options, earlier: &settings, commit: "" };

    let contexts = source.scan().await;
    Ok(ProjectScan { build_contexts: contexts.iter().map(|path| wire_path(path)).collect() })
}

/// The files with the variables and secrets of a preview's parent. Those of a repository are known
/// to whoever can push.
async fn files_of_parent(session: &Session, name: StackName) -> Result<Vec<PathBuf>, String> {
    if !session.caller.may("update", STACKS, &name.namespace, &name.name) {
        return Err(format!(
            "to deploy a preview, you need permission to update the parent stack {}",
            name.name
        ));
    }

    let parent = session.caller.host.objects.get_as::<Stack>(Some(&name.namespace), &name.name);
    let StackSpec { git, version, .. } = parent.await.map_err(|status| status.to_string())?.spec;
    if git.is_some() || !version.has_source() {
        return Ok(Vec::new());
    }

    let failed = |why| format!("could not read the parent stack's files: {why}");
    off_runtime(move || private_files(&name, &version).map_err(failed)).await
}

/// Refuses a command that does not fit what the directory has.
async fn check_kind(source: &Source<'_>, has_app_options: bool) -> Result<(), String> {
    let is_compose = source.tree.load(source.options, |options, tree| {
        has_compose_file(options, tree).map_err(|why| why.to_string())
    });
    if is_compose.await? && has_app_options { Err(ONLY_FOR_APPS.to_owned()) } else { Ok(()) }
}

pub(super) async fn of_commit(session: Session, order: CommitOrder) -> Result<Value, String> {
    let mut spec: StackSpec = parse(order.spec)?;
    let project = project_of(&spec).unwrap_or_default();
    let git = spec.git.take().ok_or("the request doesn't specify a repository")?;
    let restored = restored_variables(&session.caller, &spec, &project).await;
    let mut earlier = spec.version;
    if let Some(restored) = restored.map_err(|status| status.message)? {
        restored.add_variables(&mut earlier);
        restored.add_shell_variables(&mut earlier);
    }
    let request = git_request(&git, order.credentials, order.host_key);
    let (commit, checkout) = session.fetch(request).await?;

    let (stack, builder) = (&session.caller.stack, &mut CheckoutBuilder(&session));
    let version = build_commit(stack, &git, &earlier, &commit, &checkout.files, builder).await?;
    Ok(json!(version))
}

pub(super) async fn dockerfile(
    session: Session,
    order: DockerfileOrder,
) -> Result<GeneratedDockerfile, String> {
    let (stack, earlier) = (&session.caller.stack, parse(order.earlier)?);
    let (tree, options) = session.open(order.project).await?;
    let source = Source { stack, tree: &tree, options: &options, earlier: &earlier, commit: "" };
    let Generated { dockerfile, ignored, summary, warnings, .. } = source.generate().await?;

    for warning in warnings {
        session.client.note(&format!("warning: {warning}"));
    }
    Ok(GeneratedDockerfile { dockerfile, ignored, summary })
}

pub(super) async fn unused_variables(
    session: Session,
    order: UnusedVariablesOrder,
) -> Result<Vec<String>, String> {
    let version = Arc::new(parse::<StackVersion>(order.version)?);
    let mut unused = Vec::new();
    for name in order.names.into_iter().take(CHECKED_VARIABLES_MAX) {
        let (stack, version) = (session.caller.stack.clone(), Arc::clone(&version));
        let check = move || Ok(is_unused(&stack, &version, &name).then_some(name));
        unused.extend(off_runtime(check).await?);
    }
    Ok(unused)
}

/// Fails if a template's version doesn't use one of these new variables. A mistyped name would
/// leave a default in place, such as open sign-ups.
pub(super) fn check_used(
    stack: &StackName,
    version: &StackVersion,
    names: &[String],
) -> Result<(), String> {
    let mut names = names.iter().take(CHECKED_VARIABLES_MAX);
    let Some(name) = names.find(|name| is_unused(stack, version, name)) else { return Ok(()) };
    Err(format!(
        "the template doesn't use the variable {name}; check the name with `pontoon template show`"
    ))
}

pub(crate) fn is_unused(stack: &StackName, version: &StackVersion, name: &str) -> bool {
    // What only builds use is in no service.
    let forms = [format!("${name}"), format!("${{{name}")];
    let is_written =
        version.files.values().any(|text| forms.iter().any(|form| text.contains(form)));
    if is_written || !version.has_source() {
        return false;
    }

    let loaded = |value: &str| {
        let mut version = version.clone();
        version.variables.insert(name.to_owned(), value.to_owned());
        load_kept(stack, &version).ok()
    };
    loaded("1").is_some_and(|first| Some(first) == loaded("2"))
}

#[cfg(test)]
mod tests {
    use pontoon_compose::Template;

    use super::*;

    #[test]
    fn a_misspelled_template_variable_is_refused() {
        let text = "x-template: {title: Vault, description: Passwords}\n\
                    services: {web: {image: vault, environment: ['SIGNUPS=${SIGNUPS:-true}']}}";
        let stack = StackName { namespace: "default".to_owned(), name: "vault".to_owned() };
        let template = Template::parse("vault", "", text).unwrap();
        let version = template.version(&stack, &StackVersion::default(), |_| None).unwrap();

        let check = |name: &str| check_used(&stack, &version, &[name.to_owned()]);
        assert_eq!(check("SIGNUPS"), Ok(()));
        assert!(check("SINGUPS").unwrap_err().contains("SINGUPS"));
    }
}
