//! Reads `x-ports`, Uncloud's extension of Compose files: routes by hostname, and published ports.

use std::collections::BTreeSet;
use std::net::IpAddr;

use pontoon_docker_types::error::ServicePart;
use pontoon_docker_types::spec::PublishedPort;
use pontoon_model::ingress_label::{self, LABEL_ROUTES};

use super::{ServiceContext, StackService, ports};
use crate::error::ComposeResult;
use crate::fields::FieldReader;

const FORMS: &str = "write HOST:PORT/https, HOST:PORT/http or PORT:PORT/tcp@host";

/// An item of `x-ports`.
#[derive(Debug, PartialEq)]
enum ExtensionPort {
    Route { host: String, text: String },
    Published(PublishedPort),
}

/// Adds `x-ports` to what `ports` and the labels say.
pub(super) fn read(
    fields: &mut FieldReader<'_>,
    context: &mut ServiceContext<'_>,
    draft: &mut StackService,
) -> ComposeResult<()> {
    let Some(field) = fields.take("x-ports") else { return Ok(()) };
    let is_in_host = draft.spec.uses_host_network();
    let mut seen = BTreeSet::from_iter(draft.spec.endpoint.ports.clone());
    for item in field.items()? {
        match parse(&item.text()?).map_err(|why| item.error(why))? {
            ExtensionPort::Route { host, text } => {
                let added = draft.spec.routes.add(&text);
                added.map_err(|why| item.error(format!("the label {LABEL_ROUTES}: {why}")))?;
                draft.place.add(ServicePart::Route(host), &item);
            }
            ExtensionPort::Published(_) if is_in_host => {
                let why = "has no effect: with host networking, containers listen directly on the \
                     node's ports";
                context.notices.push(item.message(why));
            }
            ExtensionPort::Published(port) if !seen.insert(port.clone()) => {}
            ExtensionPort::Published(port) => {
                draft.place.add(ServicePart::Port(port.published_port), &item);
                draft.spec.endpoint.ports.push(port);
            }
        }
    }
    Ok(())
}

/// Parses `[HOST:][PORT:]PORT[/PROTOCOL]` or `[ADDRESS:]PORT:PORT[/PROTOCOL]@host`.
fn parse(text: &str) -> Result<ExtensionPort, String> {
    let (text, mode) = text.strip_suffix("@host").map_or((text, "ingress"), |rest| (rest, "host"));
    let (front, last) = text.rsplit_once(':').unwrap_or(("", text));
    let (target, protocol) = last.split_once('/').unwrap_or((last, ""));
    let is_number = |text: &str| !text.is_empty() && text.chars().all(|c| c.is_ascii_digit());
    let (name, published) = match front.rsplit_once(':') {
        Some(parts) => parts,
        None if is_number(front) => ("", front),
        None => (front, ""),
    };
    let number = |text: &str| {
        let port = text.parse::<u16>().ok().filter(|port| *port != 0);
        port.ok_or_else(|| format!("{text:?} is not a port; {FORMS}"))
    };
    let target = number(target)?;
    let published = (!published.is_empty()).then(|| number(published)).transpose()?;
    let is_route = mode == "ingress" && !name.is_empty();
    match protocol {
        "" | "https" if is_route => route(name, published, target, ("https", 443)),
        "http" if is_route => route(name, published, target, ("http", 80)),
        "http" | "https" if mode == "ingress" => {
            Err(format!("needs a host name, since the cluster has no domain; {FORMS}"))
        }
        "" | "tcp" | "udp" if !is_route => {
            let address = name.trim_matches(['[', ']']).parse::<IpAddr>();
            if !name.is_empty() && !address.is_ok_and(|address| address.is_unspecified()) {
                return Err(format!(
                    "the port would be open on all addresses of the nodes, not just the one you \
                     specified; if that is okay, remove {name}"
                ));
            }
            let port = ports::published_port((published.unwrap_or(0), target), protocol, mode, "");
            Ok(ExtensionPort::Published(port))
        }
        _ => Err(format!("the protocol {protocol:?} is not supported here; {FORMS}")),
    }
}

fn route(
    host: &str,
    published: Option<u16>,
    target: u16,
    (scheme, usual): (&str, u16),
) -> Result<ExtensionPort, String> {
    if let Some(port) = published.filter(|port| *port != usual) {
        return Err(format!("nodes serve {scheme} on port {usual}, not on {port}"));
    }
    let route = format!("{host}:{target}/{scheme}");
    ingress_label::parse(&route)
        .map(|_| ExtensionPort::Route { host: host.to_lowercase(), text: route })
}
