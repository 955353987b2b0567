//! `pontoon domain`.

mod certificate;
mod list;

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use pontoon_stack_types::requests::ServiceOutline;
use pontoon_stack_types::{DomainTarget, Stack, StackSpec};

use super::chosen::ChosenStack;
use super::deploy_change_and_check;
use super::plan::Deployer;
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
            set(chosen.deployer(plan), &host, Some(&target), !no_site_check).await
        }
        DomainCommand::Rm { host, plan } => {
            let chosen = ChosenStack::find(global, choice).await?;
            set(chosen.deployer(plan), &host, None, false).await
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

/// Removes a domain that came from `--host`, if the app has another one. Returns whether it did.
fn remove_host_option(spec: &mut StackSpec, host: &str) -> bool {
    let version = &mut spec.version;
    let Some(app) = &mut version.app else { return false };
    let mut hosts = app.hosts.clone();
    hosts.retain(|other| other != host);
    if hosts.len() == app.hosts.len() {
        return false;
    }

    // Without a host, the app would be published on a port, so an added domain takes its place.
    if hosts.is_empty() {
        let exposed = version.builds.values().flat_map(|build| build.ports.iter().copied());
        let port = app.port.or(exposed.filter(|port| *port != 443).min());
        let mut domains = version.domains.iter();
        let next = domains.find(|(other, target)| *other != host && Some(target.port) == port);
        let Some(next) = next.map(|(other, _)| other.clone()) else { return false };
        version.domains.remove(&next);
        hosts.push(next);
    }
    if let Some(of_commits) = spec.git.as_mut().and_then(|git| git.app.as_mut()) {
        of_commits.hosts.clone_from(&hosts);
    }
    app.hosts = hosts;
    true
}

/// Adds a domain, or removes it if there is no target.
async fn set(
    deployer: Deployer<'_>,
    host: &str,
    target: Option<&DomainTarget>,
    checks_site: bool,
) -> anyhow::Result<()> {
    let set = |stack: &mut Stack| {
        if target.is_none() && remove_host_option(&mut stack.spec, host) {
            stack.spec.version.domains.remove(host);
            return Ok(());
        }
        let version = &mut stack.spec.version;
        let before = version.domains.remove(host);
        let advice = match version.app {
            Some(_) => "to remove the app's only domain, add another one first",
            None => "if the domain comes from your Compose file, remove it from that file",
        };
        ensure!(
            before.is_some() || target.is_some(),
            "{host} was not added to {} as a domain; {advice}",
            deployer.client.name
        );
        version.domains.extend(target.map(|target| (host.to_owned(), target.clone())));
        Ok(())
    };
    deploy_change_and_check(deployer, set, checks_site.then_some(host)).await
}
