//! `pontoon domain`.

mod certificate;
mod list;

use std::collections::BTreeSet;

use anyhow::Context;
use pontoon_stack_edits::StackEdit;
use pontoon_stack_types::DomainTarget;
use pontoon_stack_types::requests::ServiceOutline;

use super::chosen::ChosenStack;
use super::edit::{deploy_edit, submit_edit};
use super::wait_for_edit;
use crate::cli::{DomainCommand, Global, StackAction};

pub(in crate::command) async fn run(
    global: &Global,
    options: StackAction<DomainCommand>,
) -> anyhow::Result<()> {
    let choice = options.choice;
    match options.command.unwrap_or(DomainCommand::Ls { all_namespaces: false }) {
        DomainCommand::Ls { all_namespaces } => list::run(global, &choice, all_namespaces).await,
        DomainCommand::Cert(options) => certificate::run(global, &choice, &options).await,
        DomainCommand::Add { host, target, no_site_check, plan } => {
            let advice = choice.clone();
            let service = target.as_ref().map(|target| target.service.as_str());
            let chosen = ChosenStack::with_service(global, choice, service).await?;
            let target = match target {
                Some(mut target) => {
                    target.service = chosen.service_name(&target.service).await?;
                    target
                }
                None => default_target(&chosen.services().await?).with_context(|| {
                    format!(
                        "specify the service and port, for example `pontoon domain add {host} \
                         web:8000 {}`",
                        advice.advice(&chosen.client().id())
                    )
                })?,
            };
            let deployer = chosen.deployer(plan);
            let edit = StackEdit::AddDomain { host: host.clone(), target };
            let Some(written) = submit_edit(deployer, &edit, |_| {}).await? else { return Ok(()) };
            wait_for_edit(deployer, written, (!no_site_check).then_some(host.as_str())).await
        }
        DomainCommand::Rm { host, plan } => {
            let chosen = ChosenStack::find(global, choice).await?;
            deploy_edit(chosen.deployer(plan), &StackEdit::RemoveDomain(host)).await
        }
    }
}

/// Where all the stack's domains lead. Without domains, the only port of its only service, or of
/// services that share one image, as those of a Procfile do.
fn default_target(services: &[ServiceOutline]) -> Option<DomainTarget> {
    let services = Vec::from_iter(services.iter().filter(|service| !service.is_added_database));
    let mut targets = BTreeSet::new();
    for service in &services {
        targets.extend(service.sites.iter().map(|site| (&service.name, site.port)));
    }
    if targets.is_empty() && services.windows(2).all(|pair| pair[0].image == pair[1].image) {
        for service in &services {
            targets.extend(service.ports.iter().map(|port| (&service.name, *port)));
        }
    }
    let (service, port) = targets.pop_first().filter(|_| targets.is_empty())?;
    Some(DomainTarget { service: service.clone(), port })
}
