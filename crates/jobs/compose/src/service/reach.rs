//! Reads the networks, name servers and host names of a service.

use std::collections::BTreeSet;

use pontoon_docker_types::spec::{DnsSettings, TaskNetwork, is_default};

use super::{DependencyCondition, ServiceContext, ServiceDependency, StackService, ports};
use crate::error::ComposeResult;
use crate::fields::{ComposeField, FieldReader, FieldsWithoutEffect};
use crate::merge::as_hosts;
use crate::networks::AppNetwork;
use crate::objects::DeclaredObject;
use crate::semantics;
use crate::short::pair;
use crate::yaml::YamlMap;

/// The network of services without `networks`.
pub(crate) const DEFAULT_NETWORK: &str = "default";
/// The `network_mode` of a service that nothing reaches.
pub(crate) const NO_NETWORK: &str = "none";
/// The host's own network, which has no names.
const HOST_NETWORK: &str = "host";
const FOREIGN_NETWORK: &str = "no service in the file has this container, and a Swarm service \
    can't use another stack's";
const ADDRESSES: &str = "the cluster assigns addresses automatically; connect to services by name";

/// Fields of a service's networks that have no effect here.
const NETWORK_WITHOUT_EFFECT: FieldsWithoutEffect = &[
    ("gw_priority", ""),
    ("interface_name", "interfaces are always named eth1, eth2 and so on"),
    ("ipv4_address", ADDRESSES),
    ("ipv6_address", ADDRESSES),
    ("link_local_ips", ADDRESSES),
    ("mac_address", ADDRESSES),
    ("priority", ""),
];

/// Reads the fields about the network.
pub(super) fn read(
    fields: &mut FieldReader<'_>,
    context: &mut ServiceContext<'_>,
    draft: &mut StackService,
) -> ComposeResult<()> {
    draft.spec.networks = read_networks(fields, context, draft)?;
    semantics::read_external_links(fields, context, draft);
    if let Some(field) = fields.take("ports") {
        let ports = ports::read(&field, context, draft)?;
        let has_ports = !ports.is_empty() || draft.spec.bound_ports().next().is_some();
        if draft.spec.uses_host_network() && has_ports {
            draft.spec.container.compose.iter_mut().for_each(|compose| compose.bound_ports.clear());
            let why = "has no effect: with host networking, containers listen directly on the \
                 node's ports";
            context.notices.push(field.message(why));
        } else {
            draft.spec.endpoint.ports = ports;
        }
    }
    let config = &mut draft.spec.container.config;
    let DnsSettings { nameservers, search, options } = &mut config.dns_config;
    for (name, texts) in [("dns", nameservers), ("dns_search", search), ("dns_opt", options)] {
        *texts = fields.value(name, ComposeField::texts)?;
        texts.retain(|text| !text.is_empty());
    }
    config.hosts = fields.value("extra_hosts", read_hosts)?;
    Ok(())
}

/// The internal network that a service with `network_mode: none` has for itself.
pub(crate) fn lone_network(service: &str) -> String {
    format!("{service}_{NO_NETWORK}")
}

/// Whether a field is an empty list or mapping.
fn is_empty(field: &ComposeField<'_>) -> bool {
    field.items().is_ok_and(|items| items.is_empty())
        || field.node.map().is_some_and(YamlMap::is_empty)
}

/// Reads `networks` and `network_mode`.
fn read_networks(
    fields: &mut FieldReader<'_>,
    context: &mut ServiceContext<'_>,
    draft: &mut StackService,
) -> ComposeResult<Vec<TaskNetwork>> {
    let field = fields.take("networks").filter(|field| !is_empty(field));
    let mut default = DEFAULT_NETWORK.to_owned();
    if let Some(mode) = fields.take_filled("network_mode") {
        if field.is_some() {
            return Err(mode.error("cannot be combined with `networks`; remove one of them"));
        }
        match mode.text()?.as_str() {
            "bridge" | "default" => {}
            NO_NETWORK => {
                default = lone_network(context.name);
                let why = "has no effect without a network";
                context.notices.extend(fields.take("ports").map(|ports| ports.message(why)));
            }
            HOST_NETWORK => {
                return Ok(vec![TaskNetwork {
                    target: HOST_NETWORK.to_owned(),
                    ..TaskNetwork::default()
                }]);
            }
            other if let Some(service) = other.strip_prefix("service:") => {
                draft.host = Some(host(service, &mode));
                return Ok(Vec::new());
            }
            other if let Some(container) = other.strip_prefix("container:") => {
                share_network(container, &mode, context, draft)?;
                return Ok(Vec::new());
            }
            other => {
                let why = "is not supported; use `host`, or the section `networks`";
                return Err(mode.error(format!("{other} {why}")));
            }
        }
    }
    let attachments = match &field {
        Some(field) => read_attachments(field, context, draft)?,
        None => vec![TaskNetwork { target: default, ..TaskNetwork::default() }],
    };
    let further = context.objects.aliases.get(context.name);
    let mut networks = Vec::new();
    for attachment in attachments {
        let TaskNetwork { target: name, mut aliases } = attachment;
        let Some(network) = context.objects.networks.get(&name) else {
            let why = format!("{name} is not declared in the section `networks` of the file");
            return Err(field.map_or_else(|| crate::ComposeError::new(&why), |f| f.error(&why)));
        };
        network.problem.clone().map_or(Ok(()), Err)?;
        aliases.extend(further.into_iter().flatten().cloned());
        aliases.retain(|alias| alias != context.name);
        aliases.push(context.name.to_owned());
        if network.name == HOST_NETWORK {
            aliases.clear();
        }
        draft.networks.insert(name);
        networks.push(TaskNetwork {
            target: network.name.clone(),
            aliases: with_domain(aliases, network),
        });
    }
    // The first network that has a name answers, so the stack's own networks come first.
    let is_shared = |name: &str| {
        draft.spec.container.compose.is_some() && !name.starts_with(&context.scope.scoped(""))
    };
    networks.sort_by_key(|network| (is_shared(&network.target), network.target.clone()));
    Ok(networks)
}

fn host(service: &str, mode: &ComposeField<'_>) -> ServiceDependency {
    ServiceDependency {
        service: service.to_owned(),
        condition: DependencyCondition::Started,
        is_required: true,
        restarts: false,
        place: mode.place(),
    }
}

/// Reads `network_mode: container:NAME`. For a container in the same file, it means `service:`.
fn share_network(
    container: &str,
    mode: &ComposeField<'_>,
    context: &ServiceContext<'_>,
    draft: &mut StackService,
) -> ComposeResult<()> {
    if let Some(service) = context.objects.containers.get(container) {
        draft.host = Some(host(service, mode));
        return Ok(());
    }
    let Some(compose) = &mut draft.spec.container.compose else {
        return Err(
            mode.error(format!("container:{container} is not supported: {FOREIGN_NETWORK}"))
        );
    };
    compose.network_of = Some(container.to_owned());
    Ok(())
}

/// Checks and completes a service that shares the network of a container in another stack.
pub(super) fn check_guest(field: &ComposeField<'_>, draft: &mut StackService) -> ComposeResult<()> {
    let Some(owner) = draft.spec.network_owner() else { return Ok(()) };
    let config = &draft.spec.container.config;
    let fields = [
        ("`ports` and `x-ports`", draft.is_public()),
        ("the `dns` fields", !is_default(&config.dns_config)),
        ("`extra_hosts`", !config.hosts.is_empty()),
        ("`sysctls`", config.sysctls.keys().any(|name| name.starts_with("net."))),
    ];
    if let Some((name, _)) = fields.into_iter().find(|(_, is_set)| *is_set) {
        return Err(field.error(format!("shares the network of {owner}; move {name} to {owner}")));
    }
    // An old and a new replica would listen on the same ports.
    draft.is_exclusive = true;
    // It has no address at which the node could check a port.
    draft.spec.options.ready_port = Some(0);
    Ok(())
}

/// Reads `networks`. The targets are the names in the file.
fn read_attachments(
    field: &ComposeField<'_>,
    context: &mut ServiceContext<'_>,
    draft: &mut StackService,
) -> ComposeResult<Vec<TaskNetwork>> {
    if field.node.map().is_none() {
        let plain = |target| TaskNetwork { target, ..TaskNetwork::default() };
        return Ok(field.texts()?.into_iter().map(plain).collect());
    }
    let mut attachments = Vec::new();
    for (name, field) in field.entries()? {
        let mut fields = field.reader()?;
        let aliases = fields.value("aliases", ComposeField::texts)?;
        if let Some(options) = fields.take("driver_opts").filter(|options| !is_empty(options)) {
            return Err(options.error("is not supported: network options can't be set per service"));
        }
        if let Some(compose) = &mut draft.spec.container.compose {
            semantics::read_address(&mut fields, name, context, compose)?;
        }
        fields.finish(NETWORK_WITHOUT_EFFECT, context.notices)?;
        attachments.push(TaskNetwork { target: name.to_owned(), aliases });
    }
    Ok(attachments)
}

/// Adds the names `ALIAS.NETWORK` if the network has a dot. The cluster answers them only for the
/// name that the network has there.
fn with_domain(aliases: Vec<String>, network: &DeclaredObject<AppNetwork>) -> Vec<String> {
    let domain = network.wanted.contains('.').then_some(&network.wanted);
    let qualified = aliases.iter().filter_map(|alias| Some(format!("{alias}.{}", domain?)));
    let known: BTreeSet<&String> = aliases.iter().collect();
    let qualified: Vec<String> = qualified.filter(|name| !known.contains(name)).collect();
    [aliases, qualified].concat()
}

/// Reads `extra_hosts` as lines of `/etc/hosts`, in the order of their names.
pub(super) fn read_hosts(field: &ComposeField<'_>) -> ComposeResult<Vec<String>> {
    let list = as_hosts(field.node.clone());
    let (mut items, mut lines) =
        (ComposeField::new(field.path.as_str(), &list).items()?, Vec::new());
    let mut seen = BTreeSet::new();
    items.sort_by_key(|item| item.node.text().map(|text| pair(text).0));
    for item in items {
        let text = item.text()?.to_ascii_lowercase();
        let parts = text.split_once('=').or_else(|| text.split_once(':'));
        let (name, addresses) =
            parts.ok_or_else(|| item.error(format!("{text:?} has no address")))?;
        for address in addresses.split(',') {
            let line = format!("{} {}", address.trim_matches(['[', ']', ' ']), name.trim());
            if seen.insert(line.clone()) {
                lines.push(line);
            }
        }
    }
    Ok(lines)
}
