//! The requests about stacks that exist. They read no files from the client.

use std::collections::BTreeMap;

use pontoon_compose::{load_kept, read_env_file};
use pontoon_model::resource::STACKS;
use pontoon_stack_types::requests::{EnvFileOrder, OutlineOrder, PromoteOrder, ServiceOutline};
use pontoon_stack_types::rollback::current;
use pontoon_stack_types::{Stack, StackDeployment};
use pontoon_stacks::{Promotion, completed_app, off_runtime, read_history};
use serde_json::{Value, json};

use super::caller::Caller;
use super::session::Session;

/// A stack of the caller's namespace, and its last successful deployment.
async fn read(caller: &Caller, name: &str) -> Result<(Stack, Option<StackDeployment>), String> {
    let objects = &caller.host.objects;
    let namespace = caller.stack.namespace.as_str();
    if !caller.may("get", STACKS, namespace, name) {
        return Err(format!("you don't have permission to read the stack {name}"));
    }
    let stack =
        objects.get_as::<Stack>(Some(namespace), name).await.map_err(|status| status.message)?;
    // The stack's status can be a moment behind a deployment that has just finished.
    let history = read_history(objects, &stack).await.map_err(|status| status.message)?;
    Ok((stack, current(&history).cloned()))
}

pub(super) async fn outline(
    session: Session,
    _: OutlineOrder,
) -> Result<Vec<ServiceOutline>, String> {
    let name = session.caller.stack.clone();
    let (stack, current) = read(&session.caller, &name.name).await?;
    let version = current.as_ref().map_or(&stack.spec.version, |current| &current.spec.version);
    if !version.has_source() {
        return Ok(Vec::new());
    }
    off_runtime(move || {
        let app = match &current {
            Some(current) => completed_app(current)?,
            None => load_kept(&name, &stack.spec.version).map_err(|why| why.to_string())?,
        };
        Ok(app.outline())
    })
    .await
}

pub(super) async fn env_file(
    _: Session,
    order: EnvFileOrder,
) -> Result<BTreeMap<String, String>, String> {
    off_runtime(move || read_env_file(&order.content.0).map_err(|why| why.to_string())).await
}

pub(super) async fn promote(session: Session, order: PromoteOrder) -> Result<Value, String> {
    let caller = &session.caller;
    // Adding an image to a stack needs the same permission as building one.
    drop(caller.build_server()?);
    let (target, running) = read(caller, &caller.stack.name).await?;
    if target.preview().is_some() {
        return Err(
            "you can't promote images to a preview; choose a regular stack with --to".to_owned()
        );
    }
    let (_, source) = read(caller, &order.source).await?;
    let source =
        source.ok_or_else(|| format!("no deploy of {} has succeeded yet", order.source))?;
    session
        .client
        .note(&format!("promoting deployment {} of {}", source.spec.number, order.source));

    // The files of a failed deploy must not come back with the new images.
    let version = match running.filter(|running| running.spec.version.has_source()) {
        Some(running) => running.spec.version.inheriting(&target.spec.version),
        None => target.spec.version,
    };
    let name = caller.stack.clone();
    let plan = move || Promotion::plan(&source, name, version).map_err(|why| why.to_string());
    let promotion = off_runtime(plan).await?;
    if !promotion.different_files.is_empty() {
        session.client.note(&format!(
            "warning: only images are promoted, but these files also differ between the two \
             stacks: {}. To update the files, run `pontoon deploy`",
            promotion.different_files.join(", ")
        ));
    }
    Ok(json!(promotion.copy_images(&caller.host).await.map_err(|why| why.to_string())?))
}
