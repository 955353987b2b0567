//! Reads the networks of a Compose file. All are overlay networks, since tasks can be on any node.

use pontoon_docker_types::network_manifest;
use pontoon_docker_types::networks::{IpamBody, NewNetworkBody, RangeBody};
use pontoon_model::networks::DRIVER_OVERLAY;

use crate::error::{ComposeResult, plain_message};
use crate::fields::ComposeField;
use crate::names::dns_name;
use crate::objects::{DeclaredObject, ProjectScope, read_common};

/// The prefix of options for the driver `bridge`. Overlay networks, which replace it, do not have
/// them.
const BRIDGE_OPTIONS: &str = "com.docker.network.bridge.";

pub(crate) type AppNetwork = NewNetworkBody;

pub(crate) fn read_network(
    scope: &ProjectScope<'_>,
    name: &str,
    field: &ComposeField<'_>,
    notices: &mut Vec<String>,
) -> ComposeResult<DeclaredObject<AppNetwork>> {
    let mut fields = field.reader()?;
    // `docker compose config` writes this for every network.
    if field.child("ipam").is_some_and(|ipam| ipam.entries().is_ok_and(|all| all.is_empty())) {
        fields.take("ipam");
    }
    let (wanted, labels, is_external) = read_common(scope, name, &mut fields)?;
    let mut object = DeclaredObject::external(field, dns_name(&wanted), wanted);
    if is_external {
        return Ok(object);
    }

    let mut network = AppNetwork::default();
    network.name.clone_from(&object.name);
    network.labels = Some(scope.labels(labels));
    // Called after each field that can be invalid, so the first problem has the right place.
    let mut check = |network: &AppNetwork, name: &str| {
        if let Err(error) = network_manifest(network) {
            let cause = field.child(name).unwrap_or_else(|| field.clone());
            object.problem.get_or_insert_with(|| cause.error(plain_message(&error.message)));
        }
    };

    let mut options = fields.value("driver_opts", ComposeField::labels)?;
    if options.extract_if(.., |option, _| option.starts_with(BRIDGE_OPTIONS)).count() > 0 {
        notices.push(
            field.message("has bridge driver options, which have no effect on an overlay network"),
        );
    }
    let driver = fields.read("driver", |driver| read_driver(driver, scope, notices))?;
    network.driver = driver.or_else(|| Some(DRIVER_OVERLAY.to_owned()));
    check(&network, "driver");
    network.options = Some(options);
    check(&network, "driver_opts");

    network.internal = fields.value("internal", ComposeField::flag)?;
    network.attachable = fields.value("attachable", ComposeField::flag)?;
    if let Some(field) = fields.take("enable_ipv6")
        && field.flag()?
    {
        notices.push(field.message("has no effect: overlay networks have only IPv4 addresses"));
    }
    network.enable_ipv4 = fields.read("enable_ipv4", ComposeField::flag)?.filter(|is_on| !is_on);
    check(&network, "enable_ipv4");
    if let Some(field) = fields.take("ipam").filter(|_| !scope.is_preview()) {
        network.ipam = Some(read_addresses(&field)?);
        check(&network, "ipam");
    }
    fields.finish(&[], notices)?;
    object.request = object.problem.is_none().then_some(network);
    Ok(object)
}

fn read_driver(
    field: &ComposeField<'_>,
    scope: &ProjectScope<'_>,
    notices: &mut Vec<String>,
) -> ComposeResult<String> {
    match field.text()?.as_str() {
        "" | "default" => {}
        // That is the default of Compose, and an overlay network does the same across nodes.
        "bridge" if scope.loader.has_compose_semantics() => {}
        "bridge" => {
            notices.push(field.message("has no effect: the network connects replicas on all nodes"))
        }
        other => return Ok(other.to_owned()),
    }
    Ok(DRIVER_OVERLAY.to_owned())
}

/// Reads `ipam`, without its IPv6 subnets.
fn read_addresses(field: &ComposeField<'_>) -> ComposeResult<IpamBody> {
    let mut fields = field.reader()?;
    let driver = fields.read("driver", ComposeField::text)?;
    let options = fields.read("options", ComposeField::labels)?;
    let mut ranges = Vec::new();
    for item in fields.value("config", ComposeField::items)? {
        let mut fields = item.reader()?;
        let mut text = |name| fields.take_filled(name).map(|field| field.text()).transpose();
        let range = RangeBody {
            subnet: text("subnet")?,
            ip_range: text("ip_range")?,
            gateway: text("gateway")?,
            auxiliary_addresses: fields
                .read("aux_addresses", ComposeField::labels)?
                .filter(|addresses| !addresses.is_empty()),
        };
        fields.finish(&[], &mut Vec::new())?;
        if range != RangeBody::default() && !range.is_ipv6() {
            ranges.push(range);
        }
    }
    fields.finish(&[], &mut Vec::new())?;
    Ok(IpamBody { driver, options, config: Some(ranges) })
}
