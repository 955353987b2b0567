//! What a client shows of templates and stacks, and cannot work out itself.

use k8s_openapi::api::core::v1::ConfigMap;
use pontoon_admin_types::services::projects::StackProblems;
use pontoon_apiserver::ListOptions;
use pontoon_cluster::rpc::RpcError;
use pontoon_diagnosis::stack::findings;
use pontoon_model::names::{NAMESPACE_DEFAULT, NAMESPACE_SYSTEM};
use pontoon_model::resource::{CONFIG_MAPS, SECRETS, STACKS};
use pontoon_model::selector::ParsedLabelSelector;
use pontoon_model::stack::{LABEL_TEMPLATES, StackName};
use pontoon_model::status::Status;
use pontoon_stack_types::catalog::TemplateList;
use pontoon_stack_types::{RetainedVariables, Stack, StackSpec, UpdateReport};
use pontoon_stacks::{
    check_updates, off_runtime, project_of, read_history, read_retained_variables,
};
use serde_json::{Value, json};

use super::caller::Caller;

/// The sentences about what is wrong, by namespace and stack.
pub(super) async fn problems(caller: &Caller) -> Result<Value, RpcError> {
    let (objects, name) = (&caller.host.objects, caller.stack.name.as_str());
    let namespace = Some(caller.stack.namespace.as_str()).filter(|name| !name.is_empty());
    let stacks: Vec<Stack> = if name.is_empty() {
        caller.require("list", STACKS)?;
        objects.list_as(namespace, &ListOptions::default()).await?
    } else {
        caller.require("get", STACKS)?;
        match objects.get_as::<Stack>(namespace, name).await {
            Err(status) if status.is_not_found() => Vec::new(),
            stack => vec![stack?],
        }
    };

    let mut problems = StackProblems::new();
    for stack in &stacks {
        let StackName { namespace, name } = stack.full_name();
        let sentences = findings(stack).iter().map(|finding| finding.cause.sentence()).collect();
        problems.entry(namespace).or_default().insert(name, sentences);
    }
    Ok(json!(problems))
}

/// Checks the registries for newer images of the caller's stack.
pub(super) async fn updates(caller: &Caller) -> Result<UpdateReport, RpcError> {
    let Caller { host, stack: name, .. } = caller;
    let stack = host.objects.get_as::<Stack>(Some(&name.namespace), &name.name).await?;
    let history = read_history(&host.objects, &stack).await?;
    Ok(check_updates(host, &stack, &history).await)
}

/// The variables of removed stacks, for a caller who may read the stack with their name. Those of
/// a deleted namespace are only for users who could read them where they are stored.
pub(super) async fn retained_variables(caller: &Caller) -> Result<Vec<RetainedVariables>, Status> {
    let mut all = read_retained_variables(&caller.host.objects, &caller.stack).await?;
    let is_administrator = caller.may("list", SECRETS, NAMESPACE_SYSTEM, "");
    all.retain(|retained| is_administrator || !retained.is_namespace_deleted);
    Ok(all)
}

/// What a stack with this specification gets back when it is given this project.
pub(super) async fn restored_variables(
    caller: &Caller,
    spec: &StackSpec,
    project: &str,
) -> Result<Option<RetainedVariables>, Status> {
    if spec.version.preview.is_some() || project_of(spec).as_deref() == Some(project) {
        return Ok(None);
    }
    let all = retained_variables(caller).await?;
    Ok(RetainedVariables::for_project(&all, project).cloned())
}

/// The built-in templates, and the added ones if the user may list their ConfigMaps.
pub(super) async fn templates(caller: &Caller) -> Result<Value, RpcError> {
    let is_complete = caller.may("list", CONFIG_MAPS, NAMESPACE_DEFAULT, "");
    let sources = if is_complete { template_sources(caller).await? } else { Vec::new() };

    let list = off_runtime(move || {
        let templates = pontoon_compose::templates(&sources);
        let catalog = pontoon_compose::catalog_entries(&sources, &templates);
        Ok(json!(TemplateList { templates, is_complete: Some(is_complete), catalog }))
    });
    Ok(list.await.map_err(Status::internal)?)
}

/// The ConfigMaps of all added sources, whether the user may see them or not.
pub(super) async fn template_sources(caller: &Caller) -> Result<Vec<ConfigMap>, Status> {
    let labels = ParsedLabelSelector::parse(LABEL_TEMPLATES).ok();
    let options = ListOptions { labels, ..ListOptions::default() };
    caller.host.objects.list_as(Some(NAMESPACE_DEFAULT), &options).await
}
