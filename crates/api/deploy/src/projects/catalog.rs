//! The requests about the apps of catalogs. The CLI and the dashboard both use them.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use futures::future::BoxFuture;
use pontoon_build_wire::{BuildSummary, LocalBuild};
use pontoon_cluster::rpc::RpcError;
use pontoon_compose::{
    AppInputs, CatalogApp, Entropy, RenderedApp, catalog_origin, find_catalog_app,
};
use pontoon_model::grant::{self, GrantKind};
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::resource::{CONFIG_MAPS, STACKS};
use pontoon_stack_types::catalog::{CatalogDetails, CatalogRequest, CatalogVersion};
use pontoon_stack_types::{StackSpec, StackVersion};
use pontoon_stacks::{Checkout, DataOptions, Source, SourceBuilder, SourceTree, off_runtime};
use serde_json::json;

use super::caller::Caller;
use super::lists::{restored_variables, template_sources};
use super::session::parse;
use super::versions::check_used;

/// Whoever sees added templates in the CLI or in the dashboard may read an app.
pub(super) fn may_use_added(caller: &Caller) -> bool {
    let permissions = [("list", CONFIG_MAPS), ("list", STACKS), ("create", STACKS)];
    permissions.iter().any(|(verb, kind)| caller.may(verb, kind, NAMESPACE_DEFAULT, ""))
}

async fn find(caller: &Caller, name: &str) -> Result<CatalogApp, RpcError> {
    if !may_use_added(caller) {
        return Err(RpcError::forbidden(
            "to use added templates, you need permission to list stacks or ConfigMaps in the \
             default namespace",
        ));
    }

    let sources = template_sources(caller).await?;
    let wanted = name.to_owned();
    let found = off_runtime(move || Ok(find_catalog_app(&sources, &wanted))).await;
    found.map_err(RpcError::unavailable)?.ok_or_else(|| {
        RpcError::not_found(format!("template {name:?} not found; see `pontoon template ls`"))
    })
}

pub(super) async fn details(caller: &Caller, name: &str) -> Result<CatalogDetails, RpcError> {
    let app = find(caller, name).await?;
    let details = off_runtime(move || app.details().map_err(|why| why.to_string())).await;
    details.map_err(RpcError::bad_request)
}

/// Makes a version from an app, in the same way as from a repository with the rendered files.
pub(super) async fn version(
    caller: &Caller,
    name: &str,
    request: CatalogRequest,
) -> Result<CatalogVersion, RpcError> {
    let app = find(caller, name).await?;
    let mut spec: StackSpec = parse(request.spec).map_err(RpcError::bad_request)?;
    let origin = catalog_origin(name);
    let is_same = spec.version.origin.as_ref().is_some_and(|it| it.project == origin.project);
    if spec.git.is_some() || (spec.version.has_source() && !is_same) {
        return Err(RpcError::bad_request(format!(
            "the stack {} already runs a different app; choose another name with --name",
            caller.stack.name
        )));
    }

    let restored = restored_variables(caller, &spec, &origin.project).await?;
    if let Some(restored) = &restored {
        restored.add_variables(&mut spec.version);
    }
    // An old volume is then another app's, or an earlier release has removed its stack.
    let is_unknown = !is_same && restored.is_none_or(|it| it.project.is_none());

    let mut names = Vec::from_iter(request.variables.keys().cloned());
    let earlier = spec.version.variables.clone();
    let inputs = AppInputs { earlier, hosts: request.hosts, variables: request.variables };
    let entropy = Entropy { now: jiff::Timestamp::now(), fill: rand::fill };
    let rendered = off_runtime(move || app.render(inputs, entropy).map_err(|why| why.to_string()));
    let rendered = rendered.await.map_err(RpcError::bad_request)?;
    if let Some(volume) =
        request.old_volume.filter(|_| is_unknown && !rendered.generated.is_empty())
    {
        return Err(RpcError::bad_request(format!(
            "the volume {volume} has data that new secrets can't open; choose another stack name, \
             or set these environment variables to the data's values: {}",
            rendered.generated.join(", ")
        )));
    }

    let mut builder = NoBuilds { caller, notes: Vec::new() };
    let version = read_project(&rendered, &spec.version, &mut builder).await?;
    let version = StackVersion { origin: Some(origin), ..version };

    names
        .retain(|name| !rendered.used.contains(name) && !spec.version.variables.contains_key(name));
    let (stack, checked) = (caller.stack.clone(), version.clone());
    let used = off_runtime(move || check_used(&stack, &checked, &names)).await;
    used.map_err(RpcError::bad_request)?;

    // Passing a domain is asking for its grant. Everything else is the choice of a stranger.
    let mut granted = spec.granted();
    let hosts = rendered.hosts.iter().filter_map(|name| rendered.variables.get(name));
    let hosts = hosts.chain(version.domains.keys());
    granted.extend(hosts.map(|host| GrantKind::Domain.of(host.to_lowercase())));
    let needs = caller.host.reader.needs(&caller.stack, &version).await;
    let missing = grant::missing(&needs.map_err(RpcError::bad_request)?, &granted);
    Ok(CatalogVersion {
        version: json!(version),
        missing_grants: grant::texts(&missing),
        notes: builder.notes,
    })
}

async fn read_project(
    rendered: &RenderedApp,
    earlier: &StackVersion,
    builder: &mut NoBuilds<'_>,
) -> Result<StackVersion, RpcError> {
    let caller = builder.caller;
    let checkout = Checkout::empty(&caller.host).map_err(RpcError::unavailable)?;
    let root = checkout.files.clone();
    let files = rendered.files.clone();
    let write = move || {
        write_files(&root, &files).map_err(|why| format!("write the template's files: {why}"))
    };
    off_runtime(write).await.map_err(RpcError::bad_request)?;

    let earlier = &StackVersion { variables: rendered.variables.clone(), ..earlier.clone() };
    let source = Source {
        stack: &caller.stack,
        tree: &SourceTree::Confined(checkout.files.clone()),
        options: &rendered.options(),
        earlier,
        commit: "",
    };
    Ok(source.build(builder).await.map_err(RpcError::bad_request)?.inheriting(earlier))
}

/// The paths are relative, and have no `..`.
fn write_files(root: &Path, files: &BTreeMap<String, String>) -> io::Result<()> {
    for (path, content) in files {
        let path = root.join(path);
        std::fs::create_dir_all(path.parent().unwrap_or(root))?;
        std::fs::write(path, content)?;
    }
    Ok(())
}

/// Collects the notes of a project that may only use prebuilt images.
struct NoBuilds<'c> {
    caller: &'c Caller,
    notes: Vec<String>,
}

impl SourceBuilder for NoBuilds<'_> {
    fn note(&mut self, text: &str) {
        self.notes.push(text.to_owned());
    }

    fn data_options(&self) -> DataOptions {
        self.caller.data_options()
    }

    fn build(&mut self, _: LocalBuild) -> BoxFuture<'_, Result<BuildSummary, String>> {
        Box::pin(std::future::ready(Err("templates can only use prebuilt images".to_owned())))
    }
}
