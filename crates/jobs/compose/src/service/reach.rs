//! Reads the networks, name servers and host names of a service.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{DependencyCondition, ServiceContext, ServiceDependency, ServiceDraft, ports};
use crate::error::ComposeResult;
use crate::fields::{ComposeField, FieldReader, FieldsWithoutEffect};
use crate::merge::as_hosts;
use crate::objects::{DeclaredObject, JsonMembers, put};
use crate::short::pair;
use crate::yaml::YamlMap;

/// The network of services without `networks`.
pub(crate) const DEFAULT_NETWORK: &str = "default";
/// The `network_mode` of a service that nothing reaches.
pub(crate) const NO_NETWORK: &str = "none";
/// The host's own network, which has no names.
const HOST_NETWORK: &str = "host";
const SHARED_NETWORK: &str =
    "the container may be on another node; use `service:NAME`, or a network";
const ADDRESSES: &str = "the cluster chooses addresses; use names";

/// Fields of a service's networks that have no effect here.
const NETWORK_WITHOUT_EFFECT: FieldsWithoutEffect = &[
    ("gw_priority", ""),
    ("interface_name", "interfaces are eth1, eth2 and so on"),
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
    draft: &mut ServiceDraft,
) -> ComposeResult<()> {
    let networks = read_networks(fields, context, draft)?;
    let is_in_host = networks.iter().any(|network| network["Target"] == HOST_NETWORK);
    put(&mut draft.task, "Networks", networks);
    if let Some(field) = fields.take("ports") {
        let ports = ports::read(&field, context)?;
        if is_in_host && !ports.is_empty() {
            let why = "has no effect: containers open the ports of their node themselves";
            context.notices.push(field.message(why));
        } else {
            put(&mut draft.endpoint, "Ports", ports);
        }
    }
    let mut resolver = JsonMembers::new();
    for (name, member) in [("dns", "Nameservers"), ("dns_search", "Search"), ("dns_opt", "Options")]
    {
        let mut texts = fields.read(name, ComposeField::texts)?.unwrap_or_default();
        texts.retain(|text| !text.is_empty());
        put(&mut resolver, member, texts);
    }
    put(&mut draft.container, "DNSConfig", resolver);
    if let Some(field) = fields.take("extra_hosts") {
        put(&mut draft.container, "Hosts", read_hosts(&field)?);
    }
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
    draft: &mut ServiceDraft,
) -> ComposeResult<Vec<Value>> {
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
            HOST_NETWORK => return Ok(vec![json!({"Target": HOST_NETWORK})]),
            other if let Some(service) = other.strip_prefix("service:") => {
                let (service, condition) = (service.to_owned(), DependencyCondition::Started);
                let place = mode.place();
                draft.host =
                    Some(ServiceDependency { service, condition, is_required: true, place });
                return Ok(Vec::new());
            }
            other if other.starts_with("container:") => {
                return Err(mode.error(format!("{other} is not supported: {SHARED_NETWORK}")));
            }
            other => {
                let why = "is not supported; use `host`, or the section `networks`";
                return Err(mode.error(format!("{other} {why}")));
            }
        }
    }
    let mut attachments = Vec::new();
    match &field {
        Some(field) if field.node.map().is_some() => {
            for (name, field) in field.entries()? {
                let mut fields = field.reader()?;
                let aliases = fields.read("aliases", ComposeField::texts)?.unwrap_or_default();
                let options = fields.read("driver_opts", ComposeField::labels)?;
                fields.finish(NETWORK_WITHOUT_EFFECT, context.notices)?;
                attachments.push((name.to_owned(), aliases, json!(options)));
            }
        }
        Some(field) => {
            let names = field.texts()?.into_iter();
            attachments.extend(names.map(|name| (name, Vec::new(), Value::Null)));
        }
        None => attachments.push((default, Vec::new(), Value::Null)),
    }
    let further = context.objects.aliases.get(context.name);
    let mut networks = Vec::new();
    for (name, mut aliases, options) in attachments {
        let Some(network) = context.objects.networks.get(&name) else {
            let why = format!("{name} is not declared in the section `networks` of the file");
            return Err(field.map_or_else(|| crate::ComposeError::new(&why), |f| f.error(&why)));
        };
        network.problem.clone().map_or(Ok(()), Err)?;
        let mut attachment = JsonMembers::new();
        put(&mut attachment, "Target", network.name.as_str());
        put(&mut attachment, "DriverOpts", options);
        if network.name != HOST_NETWORK {
            aliases.extend(further.into_iter().flatten().cloned());
            aliases.retain(|alias| alias != context.name);
            aliases.push(context.name.to_owned());
            put(&mut attachment, "Aliases", with_domain(aliases, network));
        }
        draft.networks.insert(name);
        networks.push(Value::Object(attachment));
    }
    networks.sort_by_key(|network| network["Target"].as_str().map(str::to_owned));
    Ok(networks)
}

/// Adds the names `ALIAS.NETWORK` if the network has a dot. The cluster answers them only for the
/// name that the network has there.
fn with_domain(aliases: Vec<String>, network: &DeclaredObject) -> Vec<String> {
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
