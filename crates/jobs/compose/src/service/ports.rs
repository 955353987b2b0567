//! Reads the published ports of a service.

use std::collections::BTreeSet;
use std::net::IpAddr;

use pontoon_docker_types::error::ServicePart;
use pontoon_docker_types::spec::PublishedPort;

use super::{ServiceContext, StackService};
use crate::error::ComposeResult;
use crate::fields::ComposeField;
use crate::short::{ShortPorts, pairs};
use crate::{limits, semantics};

const INGRESS: &str = "ingress";

/// Reads `ports`. A port that is repeated, as for IPv4 and IPv6, is published once.
pub(super) fn read(
    field: &ComposeField<'_>,
    context: &mut ServiceContext<'_>,
    draft: &mut StackService,
) -> ComposeResult<Vec<PublishedPort>> {
    let mut ports = Vec::new();
    for item in field.items()? {
        let earlier = ports.len();
        let (address, new) = read_port(&item, context)?;
        let is_bound = draft
            .spec
            .container
            .compose
            .as_mut()
            .is_some_and(|compose| semantics::bind_ports(compose, &address, &new));
        if !is_bound && is_published(&item, &address, context)? {
            ports.extend(new);
        }
        for port in &ports[earlier..] {
            draft.place.add(ServicePart::Port(port.published_port), &item);
        }
        limits::PORTS.check(
            context.scope.loader,
            field,
            ports.len() + draft.spec.bound_ports().count(),
        )?;
    }
    let mut seen = BTreeSet::new();
    ports.retain(|port| seen.insert(PublishedPort { name: String::new(), ..port.clone() }));
    ports.sort_by_key(|port| port.published_port);
    Ok(ports)
}

/// The TCP port in `expose`, if there is only one.
pub(super) fn only_exposed(field: &ComposeField<'_>) -> Option<u16> {
    let mut ports = field.texts().ok()?;
    ports.retain(|port| !port.ends_with("/udp"));
    let [port] = ports.as_slice() else { return None };
    port.trim_end_matches("/tcp").parse().ok()
}

/// The name of a port, which is free text in Compose, and a DNS label here.
fn port_name(text: &str) -> String {
    let name = text.to_ascii_lowercase().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    name.trim_matches('-').to_owned()
}

/// A port in Docker's API. The number 0 publishes any port.
pub(super) fn published_port(
    numbers: (u16, u16),
    protocol: &str,
    mode: &str,
    name: &str,
) -> PublishedPort {
    let (published_port, target_port) = numbers;
    let protocol = if protocol.is_empty() { "tcp".to_owned() } else { protocol.to_lowercase() };
    PublishedPort {
        name: port_name(name),
        protocol,
        target_port,
        published_port,
        publish_mode: mode.to_owned(),
    }
}

/// Returns the address of the host, and the ports.
fn read_port(
    item: &ComposeField<'_>,
    context: &mut ServiceContext<'_>,
) -> ComposeResult<(String, Vec<PublishedPort>)> {
    if let Some(text) = item.node.text() {
        let ShortPorts { address, ports: numbers, protocol } =
            ShortPorts::parse(text).map_err(|why| item.error(why))?;
        let ports = numbers.into_iter().map(|pair| published_port(pair, protocol, INGRESS, ""));
        return Ok((address.to_owned(), ports.collect()));
    }
    let mut fields = item.reader()?;
    let target = fields.read("target", ComposeField::text)?;
    let published = fields.read("published", ComposeField::text)?.unwrap_or_default();
    let protocol = fields.read("protocol", ComposeField::text)?;
    let mode = fields.read("mode", ComposeField::text)?;
    let name = fields.read("name", ComposeField::text)?.unwrap_or_default();
    let address = fields.read("host_ip", ComposeField::text)?.unwrap_or_default();
    fields.finish(&[("app_protocol", "")], context.notices)?;
    let target = target.ok_or_else(|| item.error("needs the field `target`"))?;

    let protocol = protocol.as_deref().unwrap_or("tcp");
    let mode = mode.as_deref().unwrap_or(INGRESS);
    let numbers = pairs(&published, &target).map_err(|why| item.error(why))?;
    let ports = numbers.into_iter().map(|pair| published_port(pair, protocol, mode, &name));
    Ok((address, ports.collect()))
}

/// Whether a port with this host address is published. Ports can only be published on all addresses
/// of the nodes, so one for a loopback address is omitted.
fn is_published(
    item: &ComposeField<'_>,
    address: &str,
    context: &mut ServiceContext<'_>,
) -> ComposeResult<bool> {
    match address.parse::<IpAddr>() {
        Err(_) if address.is_empty() => Ok(true),
        Ok(address) if address.is_unspecified() => Ok(true),
        Ok(address) if address.is_loopback() => {
            let why = "is not published, because that would expose a localhost port to other \
                machines; connect with `pontoon port-forward` instead";
            context.notices.push(item.message(why));
            Ok(false)
        }
        _ => Err(item.error(format!(
            "the port would be open on all addresses of the nodes, not just the one you \
             specified; if that is okay, remove {address}"
        ))),
    }
}
