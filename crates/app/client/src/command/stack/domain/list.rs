//! `pontoon domain ls`.

use std::collections::BTreeSet;

use anyhow::ensure;
use pontoon_admin_types::services::ingress::{HostCertificate, HostList, ListedHost};
use pontoon_model::stack::StackName;
use pontoon_stack_types::requests::{OutlineOrder, ServiceOutline};
use pontoon_stack_types::rollback::current;
use serde::Serialize;
use serde_json::json;

use crate::cli::{Global, OutputFormat, StackChoice};
use crate::client::{DaemonClient, is_not_found};
use crate::command::ingress::certificate_cell;
use crate::command::namespace_choice::{Subject, choose};
use crate::command::project::SharedFiles;
use crate::command::stack::client::StackClient;
use crate::command::stack_scope;
use crate::command::traffic::is_table;
use crate::command::transfer::with_options;
use crate::output::{self, TextTable, UsageError, or_dash};

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Domain {
    host: String,
    namespace: String,
    /// `None` for an Ingress or a route that no stack has created.
    stack: Option<String>,
    /// Such as `shop_web`, or the name of a Kubernetes Service.
    service: String,
    #[serde(skip)]
    short_service: String,
    /// `None` for a named port.
    port: Option<u16>,
    /// Where the domain is configured.
    source: &'static str,
    certificate: Option<HostCertificate>,
    no_certificate: Option<String>,
    #[serde(skip)]
    certificate_cell: String,
}

impl Domain {
    fn with_certificate(self, host: Option<&ListedHost>) -> Self {
        let Some(host) = host else { return Self { certificate_cell: "-".to_owned(), ..self } };
        Self {
            certificate: host.certificate.clone(),
            no_certificate: host.no_certificate.clone(),
            certificate_cell: certificate_cell(host),
            ..self
        }
    }
}

pub(super) async fn run(global: &Global, choice: &StackChoice, is_all: bool) -> anyhow::Result<()> {
    ensure!(
        !is_all || choice.stack.is_none(),
        UsageError("-A lists all stacks, so remove either -A or --stack".to_owned())
    );
    let client = &DaemonClient::choose(global, &choice.cluster).await?;
    let mut namespace = None;
    if !is_all {
        if let Some(stack) = stack_scope::for_list(client, choice, "domain ls -A").await? {
            return print(global.output, &of_stack(client, &stack).await?, true);
        }
        namespace = Some(choose(client, &choice.namespace, Subject::Listing).await?);
    }

    let mut domains = match hosts(client, namespace.as_deref()).await {
        Ok(hosts) => Vec::from_iter(hosts.iter().flat_map(of_host)),
        Err(error) => return Err(client.explain_old_manager(error).await),
    };
    // A daemon of 0.6.0 lists all namespaces.
    domains.retain(|domain| namespace.as_ref().is_none_or(|only| *only == domain.namespace));
    print(global.output, &domains, false)
}

async fn hosts(client: &DaemonClient, namespace: Option<&str>) -> anyhow::Result<Vec<ListedHost>> {
    let options =
        [("namespace", namespace.map(str::to_owned)), ("probe", Some("false".to_owned()))];
    let path = with_options("/pontoon/v1/ingress".to_owned(), &options);
    Ok(client.get_as::<HostList>(&path).await?.known.hosts)
}

/// The domains that a stack asks for, even if they aren't served.
async fn of_stack(cluster: &DaemonClient, id: &StackName) -> anyhow::Result<Vec<Domain>> {
    let client = StackClient { cluster, namespace: &id.namespace, name: &id.name };
    let mut files = SharedFiles::none(cluster);
    let (stack, history, services, hosts) = tokio::join!(
        client.get(),
        client.history(),
        files.ask(id, &OutlineOrder {}),
        hosts(cluster, Some(&id.namespace)),
    );
    // A missing stack explains the other errors.
    stack?;
    let history = history?;
    let version = current(&history).map(|current| current.spec.version.clone()).unwrap_or_default();
    let services: Vec<ServiceOutline> = services?;
    let hosts = match hosts {
        Err(error) if is_not_found(&error) => {
            output::note("to see certificates here, upgrade the cluster");
            Vec::new()
        }
        hosts => hosts?,
    };

    let mut domains = Vec::new();
    for service in &services {
        for site in &service.sites {
            let source = match &version.app {
                _ if version.domains.contains_key(&site.host) => "domain add",
                Some(_) => "--host",
                None => "Compose file",
            };
            let domain = Domain {
                host: site.host.clone(),
                namespace: id.namespace.clone(),
                stack: Some(id.name.clone()),
                service: service.full_name.clone(),
                short_service: service.name.clone(),
                port: Some(site.port),
                source,
                ..Domain::default()
            };
            domains.push(domain.with_certificate(hosts.iter().find(|one| one.host == site.host)));
        }
    }
    Ok(domains)
}

/// One entry for each service that a host leads to.
fn of_host(host: &ListedHost) -> Vec<Domain> {
    let mut seen = BTreeSet::new();
    let routes = host.routes.iter().filter(|route| seen.insert((&route.ingress, &route.backend)));
    let domains = routes.map(|route| {
        let (backend, port) = route.backend.rsplit_once(':').unwrap_or((&route.backend, ""));
        let (namespace, object) = route.ingress.split_once('/').unwrap_or_default();
        let short_service = route.service.as_deref().unwrap_or(backend).to_owned();
        let (service, source) = match &route.stack {
            Some(stack) => (format!("{stack}_{short_service}"), "stack"),
            None if object.contains('/') => (short_service.clone(), "Gateway route"),
            None => (short_service.clone(), "Ingress"),
        };
        let domain = Domain {
            host: host.host.clone(),
            namespace: namespace.to_owned(),
            stack: route.stack.clone(),
            service,
            short_service,
            port: port.parse().ok(),
            source,
            ..Domain::default()
        };
        domain.with_certificate(Some(host))
    });
    domains.collect()
}

fn print(format: OutputFormat, domains: &[Domain], is_one_stack: bool) -> anyhow::Result<()> {
    const HEADINGS: [&str; 7] =
        ["NAMESPACE", "STACK", "DOMAIN", "SERVICE", "PORT", "SOURCE", "CERTIFICATE"];
    let first = if is_one_stack { 2 } else { 0 };
    output::print(format, &json!({ "domains": domains }), |_| {
        let mut table = TextTable::new(&HEADINGS[first..]);
        for domain in domains {
            let cells = [
                domain.namespace.clone(),
                or_dash(domain.stack.as_ref()),
                domain.host.clone(),
                domain.short_service.clone(),
                or_dash(domain.port),
                domain.source.to_owned(),
                domain.certificate_cell.clone(),
            ];
            table.row(cells.into_iter().skip(first).collect());
        }
        table
    })?;

    if is_table(format) {
        let problems = domains.iter().filter_map(|domain| {
            Some(format!("{}: {}", domain.host, domain.certificate.as_ref()?.problem.as_ref()?))
        });
        BTreeSet::from_iter(problems).iter().for_each(|problem| output::note(problem));
    }
    Ok(())
}
