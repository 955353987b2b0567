//! `pontoon names`: the names that shell completion offers, one per line. Within a stack, services
//! and volumes have their short names.

use std::collections::BTreeSet;

use futures::future::join_all;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_admin_types::data::volumes::{VolumeList, short_name};
use pontoon_http::percent::encode;
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::stack::StackName;
use pontoon_stack_types::requests::{OutlineOrder, ServiceOutline};
use serde::Deserialize;

use super::project::SharedFiles;
use super::stack::client::API;
use super::stack_scope;
use crate::cli::{Global, NameKind, NamesOptions, StackChoice};
use crate::client::DaemonClient;
use crate::client::contexts::Contexts;
use crate::output;

/// Outside of a project, each stack costs a request, so only this many offer their services.
const STACKS_MAX: usize = 50;

#[derive(Deserialize)]
struct ObjectList {
    items: Vec<Object>,
}

#[derive(Deserialize)]
struct Object {
    metadata: ObjectMeta,
}

pub(super) async fn run(global: &Global, options: NamesOptions) -> anyhow::Result<()> {
    let choice = &options.choice;
    let connect = || DaemonClient::choose(global, &choice.cluster);
    let names = match options.kind {
        NameKind::Context => contexts()?,
        NameKind::Node => object_names(&connect().await?, "/api/v1/nodes").await?,
        NameKind::Stack => stacks(&connect().await?, choice).await?,
        NameKind::Service => services(&connect().await?, choice).await?,
        NameKind::Volume => volumes(&connect().await?, choice).await?,
    };
    for name in BTreeSet::from_iter(names) {
        output::print_line(&name)?;
    }
    Ok(())
}

fn contexts() -> anyhow::Result<Vec<String>> {
    let contexts = Contexts::read(&Contexts::path()?)?;
    Ok(contexts.names().into_iter().map(str::to_owned).collect())
}

fn namespace<'a>(client: &'a DaemonClient, choice: &'a StackChoice) -> &'a str {
    choice.namespace.given.as_deref().or(client.context_namespace()).unwrap_or(NAMESPACE_DEFAULT)
}

async fn object_names(client: &DaemonClient, path: &str) -> anyhow::Result<Vec<String>> {
    let list: ObjectList = serde_json::from_value(client.get(path).await?)?;
    Ok(list.items.into_iter().filter_map(|object| object.metadata.name).collect())
}

async fn stacks(client: &DaemonClient, choice: &StackChoice) -> anyhow::Result<Vec<String>> {
    object_names(client, &format!("{API}/namespaces/{}/stacks", namespace(client, choice))).await
}

async fn outline(client: &DaemonClient, stack: &StackName) -> anyhow::Result<Vec<ServiceOutline>> {
    SharedFiles::none(client).ask(stack, &OutlineOrder {}).await
}

async fn services(client: &DaemonClient, choice: &StackChoice) -> anyhow::Result<Vec<String>> {
    if let Some(scope) = stack_scope::find(client, choice).await? {
        let services = outline(client, &scope.stack).await?;
        return Ok(services.into_iter().map(|service| service.name).collect());
    }

    let names = stacks(client, choice).await?;
    let stacks = names.iter().map(|name| StackName::new(namespace(client, choice), name));
    let stacks = Vec::from_iter(stacks.take(STACKS_MAX));
    let outlines = join_all(stacks.iter().map(|stack| outline(client, stack))).await;
    // A stack whose files can't be read must not hide the services of the others.
    Ok(outlines.into_iter().flatten().flatten().map(|service| service.full_name).collect())
}

async fn volumes(client: &DaemonClient, choice: &StackChoice) -> anyhow::Result<Vec<String>> {
    let stack = stack_scope::find(client, choice).await?.map(|scope| scope.stack);
    let namespace = stack.as_ref().map_or(namespace(client, choice), |stack| &stack.namespace);
    let path = format!("/pontoon/v1/volumes?namespace={}", encode(namespace));
    let volumes = client.get_as::<VolumeList>(&path).await?.known.volumes;

    let stack = stack.as_ref().map(|stack| stack.name.as_str());
    let names = volumes.iter().filter_map(|volume| {
        let name = volume.name.as_deref().unwrap_or(&volume.claim);
        let Some(stack) = stack else { return Some(name) };
        short_name(name, stack).or((volume.stack.as_deref() == Some(stack)).then_some(name))
    });
    Ok(names.map(str::to_owned).collect())
}
